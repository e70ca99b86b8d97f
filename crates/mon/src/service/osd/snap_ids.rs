//! The ids of a pool's snapshots, and the namespaces that own them. `docs/internals/certificates.md` has the reasons.
//!
//! Releasing an id deletes the snapshot's data in all namespaces of the pool. Ceph's clients name no namespace, so the
//! owner of an id, or the origin of a release, may be unknown. In a pool with tenants such a release is *deferred*,
//! until the mgr has seen that no image uses the id.

use super::limits::NAMESPACE_LEN_MAX;
use super::timing::EPOCHS_KEPT_MIN;
use super::{Draft, Refusal, Working, clip};
use cairn_mon_api::{PoolCommand, Reply};
use cairn_types::{OsdFlag, PoolFlag, PoolId, SharedMap, SnapId};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};

/// Largest number of snapshots in a pool. Each may add 16 bytes to the map, which every daemon and client
/// receives when a snapshot is removed.
const SNAPS_MAX: usize = 16_384;
/// Epochs beyond which a full cluster makes no snapshots. Each snapshot is an epoch, and OSDs store all epochs since
/// their groups were last clean, in the reserve of a full index.
const FULL_EPOCHS_MAX: u32 = 2 * EPOCHS_KEPT_MIN;

/// What is known about an id that has not been released.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapRecord {
    /// The namespace that got the id; empty for the default one.
    pub owner: Option<String>,
    /// Somebody has released it, who may not be its owner.
    pub is_deferred: bool,
}

/// The records of all pools.
pub type SnapRecords = SharedMap<(PoolId, SnapId), SnapRecord>;

pub(super) fn allocate(draft: &mut Draft<'_>, name: &str, namespace: Option<&str>) -> Result<Reply, Refusal> {
    let epoch = draft.epoch();
    let epochs = epoch.0 - draft.base.osd_maps().first().0;
    if epochs > FULL_EPOCHS_MAX && draft.base.osd_map().flags.has(OsdFlag::Full) {
        return Err(Refusal::MapsFillOsds { epochs });
    }
    if namespace.is_some_and(|name| name.len() > NAMESPACE_LEN_MAX) {
        return Err(Refusal::TooMany { what: "bytes in the name of a namespace", limit: NAMESPACE_LEN_MAX });
    }
    let (id, pool) = draft.pool(name)?;
    if pool.snap_seq.0 - pool.removed_snaps.count() >= SNAPS_MAX as u64 {
        return Err(Refusal::TooMany { what: "snapshots in a pool", limit: SNAPS_MAX });
    }
    let snap = SnapId(pool.snap_seq.0 + 1);
    pool.snap_seq = snap;
    pool.flags = pool.flags.with(PoolFlag::SelfManagedSnaps, true);
    pool.last_change = epoch;
    if let Some(namespace) = namespace {
        let record = SnapRecord { owner: Some(namespace.to_owned()), is_deferred: false };
        draft.next.snap_records.insert((id, snap), record);
    }
    Ok(Reply::Snap { snap })
}

pub(super) fn release(
    draft: &mut Draft<'_>,
    name: &str,
    snap: SnapId,
    namespace: Option<&str>,
) -> Result<Reply, Refusal> {
    let (id, pool) = draft.pool(name)?;
    if snap == SnapId(0) || snap > pool.snap_seq {
        return Err(Refusal::NoSnap { pool: name.to_owned(), snap });
    }
    // A repeated request changes nothing.
    if pool.removed_snaps.contains(snap) {
        return Ok(Reply::Done);
    }
    let owner = draft.next.snap_records.get(&(id, snap)).and_then(|record| record.owner.clone());
    let is_in_doubt = match (owner.as_deref(), namespace) {
        (Some(owner), Some(namespace)) if owner != namespace => {
            let why = format!(
                "snapshot id {} of pool '{name}' belongs to another namespace than '{}', and stays",
                snap.0,
                clip(namespace)
            );
            return Err(Refusal::OfService { code: ErrorCode::PERM, why });
        }
        // No tenant writes the headers of the default namespace.
        (Some(_), Some(_)) | (None, Some("")) => false,
        (None, Some(_)) => true,
        (Some("") | None, None) => has_tenants(draft.next, id),
        (Some(_), None) => true,
    };
    if is_in_doubt && draft.next.level() >= PoolCommand::SNAP_OWNERS_LEVEL {
        draft.next.snap_records.insert((id, snap), SnapRecord { owner, is_deferred: true });
        return Ok(Reply::Done);
    }
    remove(draft, name, snap)
}

/// Completes the deferred releases of ids that no image uses.
pub(super) fn release_unused(
    draft: &mut Draft<'_>,
    pool: PoolId,
    snaps: &[SnapId],
) -> Result<Reply, Refusal> {
    let name = draft.next.pool_name(pool)?;
    for snap in snaps {
        if draft.next.snap_records.get(&(pool, *snap)).is_some_and(|record| record.is_deferred) {
            remove(draft, &name, *snap)?;
        }
    }
    Ok(Reply::Done)
}

pub(super) fn deferred(records: &SnapRecords) -> Vec<(PoolId, SnapId)> {
    records.iter().filter(|(_, record)| record.is_deferred).map(|(id, _)| *id).collect()
}

fn has_tenants(next: &Working, pool: PoolId) -> bool {
    next.osd_map.auth.values().any(|entity| cairn_ceph::namespaces::is_tenant_of(&entity.rights, pool))
}

fn remove(draft: &mut Draft<'_>, name: &str, snap: SnapId) -> Result<Reply, Refusal> {
    let epoch = draft.epoch();
    let (id, pool) = draft.pool(name)?;
    pool.removed_snaps.insert(snap);
    pool.snap_removed_at = epoch;
    pool.last_change = epoch;
    draft.next.snap_records.remove(&(id, snap));
    Ok(Reply::Done)
}
