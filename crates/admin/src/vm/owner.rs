//! For which VM an image was made. Its name cannot say that: it may be renamed, and others may have a similar one.

use crate::Admin;
use crate::dependants::References;
use crate::io::PoolIo;
use cairn_client::{OpError, image};
use cairn_ha::VmName;
use cairn_wire::Payload;
use cairn_wire::op::{OpFlags, OpKind, OpOutput};
use futures_util::{StreamExt, future, stream};
use std::time::Duration;

/// In the image's header, as metadata of RBD. The value is the UUID of the VM's hardware in hexadecimal digits.
const KEY: &str = "metadata_cairn.made_for";
/// The owner of an image that was only attached.
pub const NOBODY: u128 = 0;

/// Longest search in a pool, and the images that are read at a time.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
const SEARCH_WIDTH: usize = 32;

fn header(id: &str) -> String {
    format!("rbd_header.{id}")
}

/// `None` if that was never recorded.
pub async fn owner<P: PoolIo>(pool: &P, id: &str) -> Result<Option<u128>, OpError> {
    let get = OpKind::OmapGetValsByKeys { keys: vec![KEY.into()].into() };
    let answer = match pool.operate(&header(id), vec![get.into()], Payload::none(), OpFlags::default()).await
    {
        Err(error) if error.is_not_found() => return Ok(None),
        answer => answer?,
    };
    let Some(OpOutput::Entries { entries, .. }) = answer.results.first().map(|result| &result.output) else {
        return Err(OpError::BadAnswer { object: header(id) });
    };
    Ok(entries
        .first()
        .map(|(_, value)| u128::from_str_radix(&String::from_utf8_lossy(value), 16).unwrap_or(NOBODY)))
}

pub async fn set_owner<P: PoolIo>(pool: &P, id: &str, uuid: u128) -> Result<(), OpError> {
    let set = OpKind::OmapSet { entries: vec![(KEY.into(), format!("{uuid:032x}").into())].into() };
    // The first keeps it from creating the header of an image that was just removed.
    let ops = vec![OpKind::Stat.into(), set.into()];
    pool.operate(&header(id), ops, Payload::none(), OpFlags::FULL_TRY).await.map(drop)
}

/// The images that were made for a VM and that no VM has: detached, moved or replaced disks. It is only advice, so pools
/// that cannot be read are left out.
pub async fn unused_of(admin: &Admin, uuid: u128) -> Vec<String> {
    let (Ok(map), Ok(references)) = (admin.mon().osd_map().await, References::read(admin.mon()).await) else {
        return Vec::new();
    };
    let search = async |pool_name: &str| {
        admin.require("/pools", Some(pool_name)).ok()?;
        let pool = admin.pool(pool_name).await.ok()?;
        let check = async |name: String| {
            let id = image::id_of(&pool, &name).await.ok()?;
            let is_it =
                references.vms(&pool, &name, &id).is_empty() && owner(&pool, &id).await.ok()?? == uuid;
            is_it.then(|| format!("{pool_name}/{name}"))
        };
        let checked = stream::iter(image::list(&pool).await.ok()?).map(check).buffered(SEARCH_WIDTH);
        Some(checked.filter_map(future::ready).collect::<Vec<_>>().await)
    };
    let searches = map.pools.values().map(|pool| tokio::time::timeout(SEARCH_TIMEOUT, search(&pool.name)));
    future::join_all(searches).await.into_iter().flatten().flatten().flatten().collect()
}

/// Whether an image has a name that a new VM would give it. Only that is known of the VMs of 80fdb4b4.
pub fn is_named_after(image: &str, vm: &VmName) -> bool {
    image.strip_prefix(&vm.to_string()).is_some_and(|rest| {
        ["", ".iso", ".seed", ".uefi", ".tpm", ".drivers", ".kernel", ".initrd"].contains(&rest)
    })
}
