//! Tells the other cluster that a VM was promoted here. Its images cannot: either side may have replaced all of them
//! since, and then a transfer would go through and prune the snapshots of the VM here.

use super::records::RecordStore;
use crate::io::{AdminIo, ClientIo, MonIo, PoolIo};
use cairn_client::image::ImageError;
use cairn_mon_api::hardware::Hold;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const OBJECT: &str = "cairn_vm_promotions";
/// Longest wait of a command for a pool that it does not need otherwise.
const POOL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Promotion {
    uuid: u128,
    snapshot: String,
}

fn key(uuid: u128) -> String {
    format!("{uuid:032x}")
}

/// The VM must no longer be held as a mirror.
pub async fn record<P: PoolIo>(pool: &P, uuid: u128, snapshot: &str) -> anyhow::Result<()> {
    RecordStore::new(pool, OBJECT).put(&key(uuid), &Promotion { uuid, snapshot: snapshot.to_owned() }).await
}

/// The snapshot at which the cluster of this pool has promoted a VM that it still uses.
pub async fn since<P: PoolIo>(pool: &P, uuid: u128) -> anyhow::Result<Option<String>> {
    Ok(RecordStore::new(pool, OBJECT).get::<Promotion>(&key(uuid)).await?.map(|it| it.snapshot))
}

/// Fails if the cluster of this pool uses the VM.
pub async fn check<A: AdminIo>(pool: &A::Pool, vm: &super::Subject<'_, A>) -> anyhow::Result<()> {
    match since(pool, vm.uuid()).await? {
        Some(since) => Err(ImageError::SplitBrain { image: vm.name.to_string(), since }.into()),
        None => Ok(()),
    }
}

/// Forgets the promotions of VMs that were removed or demoted.
pub async fn forget_promotions<P: PoolIo>(pool: &P) -> anyhow::Result<()> {
    let (store, mon) = (RecordStore::new(pool, OBJECT), pool.client().mon());
    let promotions: Vec<Promotion> = store.all("").await?;
    if promotions.is_empty() {
        return Ok(());
    }
    let vms = mon.vm_outlines().await?;
    for Promotion { uuid, .. } in promotions {
        let has_ended = match vms.iter().find(|vm| vm.uuid == uuid) {
            Some(vm) => mon.vm(&vm.name).await?.hardware.hold == Some(Hold::Mirror),
            None => true,
        };
        if has_ended {
            store.remove(&key(uuid)).await?;
        }
    }
    Ok(())
}

/// Forgets the promotion of a VM. Where that fails, the mgr makes up for it with [`forget_promotions`].
pub async fn end<P: PoolIo>(client: &impl ClientIo<Pool = P>, uuid: u128) {
    let end =
        async |pool| RecordStore::new(&client.pool_with_id(pool).await?, OBJECT).remove(&key(uuid)).await;
    if let Ok(map) = client.refresh().await {
        join_all(map.pools.keys().map(|pool| crate::io::within(client, POOL_TIMEOUT, end(*pool)))).await;
    }
}
