//! Moves the images of a stopped VM that are not disks: UEFI variables, the state of its TPM, CDs, kernels and user data.

use super::images::existing;
use crate::actions::prelude::*;
use crate::name::ImageName;
use crate::vm::copies::NewImages;
use crate::vm::mirror::is_equal;
use crate::vm::owner::{NOBODY, is_named_after, owner};
use crate::vm::{Found, Subject, unclaimed};
use cairn_client::image::{Image, OpenMode};
use cairn_client::{ObjectIo, Pool};
use cairn_mon_api::hardware::{DiskKind, ImageId};
use cairn_mon_api::{MovedDisk, VmCommand};
use std::collections::BTreeSet;

/// Returns what has moved, in words. Each image is one transaction, so an interrupted move can be repeated.
pub(super) async fn move_others(vm: &Subject<'_>, pool: &Pool) -> anyhow::Result<Option<String>> {
    let (name, hardware) = (&vm.name, vm.whole.hardware.settled());
    let is_disk =
        |image: &ImageId| hardware.disks.iter().any(|it| it.kind == DiskKind::Disk && it.image == *image);
    let mut others = Vec::new();
    for image in BTreeSet::from_iter(hardware.images().filter(|it| it.pool != pool.id() && !is_disk(it))) {
        others.push(Found::get(vm.client, image).await?);
    }
    if others.is_empty() {
        return Ok(None);
    }
    let former = others.iter().map(Found::to_string).collect::<Vec<_>>().join(", ");
    if vm.whole.vm.placement.occupies().is_some() || vm.whole.vm.is_wanted() {
        bail!(
            "VM {name} has to be stopped to move {former}: run `cairn vm shutdown {name}`, and repeat this"
        );
    }
    for from in &others {
        let moved = Box::pin(move_one(vm, from, pool)).await;
        moved.with_context(|| format!("cannot move image {from} of VM {name}"))?;
    }
    Ok(Some(format!(
        "VM {name} now uses copies of {former} in pool {}. The old images stay.",
        pool.pool_name()
    )))
}

async fn move_one(vm: &Subject<'_>, from: &Found, pool: &Pool) -> anyhow::Result<()> {
    let (admin, reference) = (vm.admin, from.reference());
    admin.require(POOLS, Some(from.pool.pool_name()))?;
    let by_name = if is_named_after(&from.name, &vm.name) { vm.uuid() } else { NOBODY };
    let owner = owner(&from.pool, &from.id).await?.unwrap_or(by_name);
    let is_own = owner == vm.uuid() || vm.whole.hardware.written_images().any(|it| it.is_same(&reference));
    let original = from.open(OpenMode::ReadOnly).await?;
    // The monitors refuse the copy if a guest has run since the VM was read.
    let command = |to| {
        let (incarnation, from) = (vm.whole.vm.placement.incarnation, reference.clone());
        VmCommand::Moved(Box::new(MovedDisk { vm: vm.name.clone(), incarnation, from, to }))
    };
    unclaimed::spare(admin, std::iter::once(&reference)).await;
    if !is_own && let Some(copy) = equal_namesake(vm, &original, pool).await? {
        return Ok(admin.change(Request::Vm(command(copy))).await.map(drop)?);
    }
    let mut images = NewImages::new(admin);
    let copied = images.copy(&original, pool, &from.name).await;
    let copy = images.keep_if(copied).await?;
    images.hand_over(&vm.name, if is_own { owner } else { NOBODY }, command(copy)).await
}

/// VMs that share a CD or a kernel go on sharing it.
async fn equal_namesake(
    vm: &Subject<'_>,
    original: &Image<Pool>,
    pool: &Pool,
) -> anyhow::Result<Option<ImageId>> {
    let name = ImageName { pool: pool.pool_name().to_owned(), image: original.info().name };
    let Ok(namesake) = Image::open(pool, &name.image, OpenMode::ReadOnly).await else { return Ok(None) };
    if !is_equal(original, &namesake).await? {
        return Ok(None);
    }
    // It may be the disk of another VM.
    let found = existing(vm.admin, &vm.name, &name, DiskKind::Cdrom).await.ok().map(|disk| disk.image);
    Ok(found.filter(|found| !vm.whole.hardware.images().any(|own| own.is_same(found))))
}
