//! Completes the clones that Ceph's clients cannot open yet. Like recovery, that fills no OSD beyond `backfillfull`.

use crate::{Admin, text};
use anyhow::{Context as _, bail};
use cairn_client::{Client, ObjectIo, Pool, image};
use cairn_types::{OsdMap, PoolId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest wait for one request. Many copies of 4 MiB run at once, maybe on busy hard disks.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two looks at the free space, and the most looks for the first report of a pool.
const ROOM_EVERY: Duration = Duration::from_secs(1);
const ROOM_TRIES: usize = 30;

/// All namespaces of all pools.
async fn namespaces(client: &Client, map: &OsdMap) -> anyhow::Result<Vec<Pool>> {
    let mut all = Vec::new();
    for (id, pool) in &map.pools {
        let io = client.pool_with_id(*id).await?.with_timeout(COPY_TIMEOUT);
        all.extend(image::namespaces(&io).await.with_context(|| format!("cannot list pool {}", pool.name))?);
    }
    Ok(all)
}

/// Number of the clones that are not complete.
pub async fn count(client: &Client, map: &OsdMap) -> anyhow::Result<u64> {
    let mut count = 0;
    for io in namespaces(client, map).await? {
        count += image::partial_clones(&io).await?.len() as u64;
    }
    Ok(count)
}

/// Bytes that each pool can take until an OSD is at `backfillfull`, as far as its OSDs have reported.
async fn room(admin: &Admin) -> anyhow::Result<BTreeMap<PoolId, u64>> {
    let digest = admin.mon().digest().await?.unwrap_or_default();
    let mut map = admin.mon().osd_map().await?;
    map.ratios.full = map.ratios.backfillfull;
    let pools = tokio::task::spawn_blocking(move || cairn_balance::space::of_pools(&map, &digest)).await??;
    Ok(pools.into_iter().map(|(id, space)| (id, space.writable_bytes)).collect())
}

/// Fails unless the copies for all clones fit.
pub async fn check_room(admin: &Admin) -> anyhow::Result<()> {
    let (map, mut needed) = (admin.mon().osd_map().await?, BTreeMap::<PoolId, u64>::new());
    for io in namespaces(admin.client().await?, &map).await? {
        *needed.entry(io.pool_id()).or_default() += image::completion_bytes(&io).await?;
    }
    needed.retain(|_, bytes| *bytes > 0);
    if needed.is_empty() {
        return Ok(());
    }
    let (mut free, mut tries) = (room(admin).await?, 1..ROOM_TRIES);
    while !needed.keys().all(|pool| free.contains_key(pool)) {
        tries
            .next()
            .context("cannot tell whether the copies for clones fit: no mgr reports the free space")?;
        tokio::time::sleep(ROOM_EVERY).await;
        free = room(admin).await?;
    }
    // Pools may share their OSDs.
    if needed.iter().map(|(pool, bytes)| *bytes as f64 / free[pool] as f64).sum::<f64>() <= 1.0 {
        return Ok(());
    }
    let describe = |(pool, bytes): (&PoolId, &u64)| {
        format!(
            "{} in pool {}, which has room for {}",
            text::bytes(*bytes),
            map.pools[pool].name,
            text::bytes(free[pool])
        )
    };
    bail!(
        "Ceph's clients need copies of what clones share with their parents, and these do not fit: {}. \
         Nothing was changed. Add disks, or remove clones or other data",
        needed.iter().map(describe).collect::<Vec<_>>().join("; ")
    )
}

/// Returns an error once a pool has no room. Guests write meanwhile, and snapshots cannot share coded blocks.
async fn until_full(admin: &Admin, io: &Pool) -> anyhow::Error {
    loop {
        tokio::time::sleep(ROOM_EVERY).await;
        if room(admin).await.is_ok_and(|room| room.get(&io.pool_id()) == Some(&0)) {
            return anyhow::anyhow!("pool {} is nearly full; add disks or remove data", io.pool_name());
        }
    }
}

pub async fn complete_clones(admin: &Admin) -> anyhow::Result<()> {
    let (map, mut failed) = (admin.mon().osd_map().await?, Vec::new());
    for io in namespaces(admin.client().await?, &map).await? {
        // OSDs must refuse new gaps from now on.
        io.catch_up(map.epoch).await?;
        if image::partial_clones(&io).await?.is_empty() {
            continue;
        }
        let told = |name: &str| tracing::info!(pool = io.pool_name(), name, "completing a clone");
        let completed = tokio::select! {
            completed = image::complete_clones(&io, told) => completed?,
            error = until_full(admin, &io) => return Err(error),
        };
        failed.extend(completed.iter().map(|(name, error)| format!("{}/{name}: {error}", io.pool_name())));
    }
    if failed.is_empty() { Ok(()) } else { bail!("{}", failed.join("; ")) }
}
