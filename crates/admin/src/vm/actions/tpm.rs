//! A TPM that was taken out of a VM comes back with its keys. Its name cannot lead to it after a rename or a restore.

use super::disk::{home_pool, name_of};
use super::images::{Images, existing};
use crate::actions::prelude::*;
use crate::vm::Found;
use crate::vm::records::RecordStore;
use cairn_ha::VmName;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{DiskKind, ImageId, TPM_STATE_LEN};
use cairn_types::Timestamp;

const KEY: &str = "former_tpm";

/// Notes the TPM that a VM is about to lose, in the pool of that image.
pub(super) async fn remember(admin: &Admin, hardware: &Hardware) -> anyhow::Result<()> {
    if let Some(tpm) = &hardware.tpm
        && let Some(found) = Found::find(admin.client().await?, tpm).await?
    {
        RecordStore::of_vm(&found.pool, hardware.uuid)
            .put(KEY, &(Timestamp(now_ms()), found.reference()))
            .await?;
    }
    Ok(())
}

/// The last one that was taken out, unless its image was removed.
async fn former(admin: &Admin, uuid: u128) -> anyhow::Result<Option<ImageId>> {
    let (client, mut newest) = (admin.client().await?, None::<(Timestamp, ImageId)>);
    for pool in Vec::from_iter(client.refresh().await?.pools.keys().copied()) {
        newest = newest.max(RecordStore::of_vm(&client.pool_with_id(pool).await?, uuid).get(KEY).await?);
    }
    let Some((_, image)) = newest else { return Ok(None) };
    Ok(Found::find(client, &image).await?.map(|found| found.reference()))
}

/// The image for `--tpm on`. A new one comes with the means to remove it again.
pub(super) async fn find_or_make<'a>(
    admin: &'a Admin,
    name: &'a VmName,
) -> anyhow::Result<(ImageId, Option<Images<'a>>)> {
    let whole = admin.mon().vm(name).await?;
    if let Some(tpm) = whole.hardware.tpm.as_ref().or(whole.current().tpm.as_ref()) {
        return Ok((tpm.clone(), None));
    }
    let uuid = whole.hardware.uuid;
    if let Some(tpm) = former(admin, uuid).await.context("cannot look for a former TPM")? {
        return Ok((existing(admin, name, &name_of(admin, &tpm).await?, DiskKind::Disk).await?.image, None));
    }
    let mut images = Images::new(admin, &home_pool(admin, &whole.hardware).await?, name).await?;
    Ok((images.further(".tpm", TPM_STATE_LEN, uuid).await?, Some(images)))
}
