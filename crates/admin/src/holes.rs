//! What lost data in an image means for its backups and snapshots.

use crate::io::PoolIo;
use crate::vm::Found;
use cairn_client::{Client, image};
use cairn_types::{OsdMap, PgState, PoolId, Timestamp};

/// When data was given up, if an image may have holes that no operator has accepted.
pub(crate) fn holes_since(map: &OsdMap, pool: PoolId, id: &str) -> Option<Timestamp> {
    let losses = map.pools.iter().filter_map(|(of, entry)| Some((*of, entry.loss.as_ref()?)));
    let own = losses
        .filter(|(of, loss)| loss.images.as_ref().map_or(*of == pool, |images| images.contains_key(id)));
    own.map(|(_, loss)| loss.time).max()
}

/// When an image last lost data, accepted or not. A difference from an older snapshot does not show the loss.
pub(crate) async fn last_loss<P: PoolIo>(
    map: &OsdMap,
    found: &Found<P>,
) -> anyhow::Result<Option<Timestamp>> {
    let accepted = image::accepted_loss(&found.pool, &found.id).await?;
    Ok(holes_since(map, found.pool.pool_id(), &found.id).max(accepted))
}

/// Whether old snapshots or backups of an image may be the last with all its data, so that no schedule may prune them.
/// That begins before an operator gives anything up.
pub async fn forbids_pruning(client: &Client, pool: PoolId, id: &str) -> anyhow::Result<bool> {
    let is_undecided = client.mon().digest().await?.is_some_and(|digest| {
        digest.pools.get(&pool).is_some_and(|stat| stat.counts.unfound > 0)
            || digest
                .problems
                .iter()
                .any(|problem| problem.pg.pool == pool && problem.state.has(PgState::LOST))
    });
    let map = client.refresh().await?;
    Ok(is_undecided || holes_since(&map, pool, id).is_some())
}
