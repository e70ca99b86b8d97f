//! Completes the releases of snapshot ids that the monitors have deferred, once no image uses them.

use cairn_admin::session::{OPERATION_TIMEOUT, unexpected};
use cairn_client::{Client, image};
use cairn_mon_api::{PoolCommand, Query, Reading, Request};
use cairn_types::{PoolId, SnapId};
use std::collections::{BTreeMap, BTreeSet};

/// Rounds that an id must have waited. A new id is in no header for a moment, and librbd releases an id before it
/// takes it out of the header.
const WAIT_ROUNDS: u64 = 3;
/// Rounds after which an id that was in use is checked again. Each check reads all headers of the pool.
const AGAIN_ROUNDS: u64 = 60;
/// Ids in one request.
const BATCH: usize = 1024;

/// The round in which each deferred id is checked next.
#[derive(Default)]
pub struct Deferred(BTreeMap<(PoolId, SnapId), u64>);

impl Deferred {
    pub async fn round(&mut self, client: &Client, round: u64) -> anyhow::Result<()> {
        if client.map().is_none_or(|map| map.levels.cluster < PoolCommand::SNAP_OWNERS_LEVEL) {
            return Ok(());
        }
        let ids = match client.mon().read(Query::DeferredSnaps).await? {
            Reading::DeferredSnaps(ids) => ids,
            other => return Err(unexpected(&other)),
        };
        for (pool, snaps) in self.due(ids, round) {
            if let Err(error) = release_unused(client, pool, snaps).await {
                tracing::warn!(%pool, "cannot free the space of removed snapshots yet: {error:#}");
            }
        }
        Ok(())
    }

    fn due(&mut self, ids: Vec<(PoolId, SnapId)>, round: u64) -> BTreeMap<PoolId, BTreeSet<SnapId>> {
        let mut due: BTreeMap<PoolId, BTreeSet<SnapId>> = BTreeMap::new();
        let before = std::mem::take(&mut self.0);
        for (pool, snap) in ids {
            let mut next = before.get(&(pool, snap)).copied().unwrap_or(round + WAIT_ROUNDS);
            if next <= round {
                due.entry(pool).or_default().insert(snap);
                next = round + AGAIN_ROUNDS;
            }
            self.0.insert((pool, snap), next);
        }
        due
    }
}

async fn release_unused(client: &Client, pool: PoolId, snaps: BTreeSet<SnapId>) -> anyhow::Result<()> {
    let io = client.pool_with_id(pool).await?.with_timeout(OPERATION_TIMEOUT);
    let used = image::snap_ids_in_use(&io).await?;
    for unused in Vec::from_iter(snaps.difference(&used).copied()).chunks(BATCH) {
        client.mon().change(Request::Pool(PoolCommand::RemoveUnusedSnaps((pool, unused.to_vec())))).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_waits_for_its_first_check_and_is_then_checked_rarely() {
        let (mut deferred, id) = (Deferred::default(), (PoolId(1), SnapId(7)));
        let checks = (10..100).filter(|round| !deferred.due(vec![id], *round).is_empty());
        assert_eq!(Vec::from_iter(checks), [13, 73]);
    }
}
