//! Cluster status.

use super::health::{self, View};
use cairn_mon_api::{MgrStatus, MonStatus, OsdStatus, PgStatus, PoolStatus, Status, Usage};
use cairn_types::{Digest, PgState, PoolStat, saturating_sum};
use std::collections::BTreeMap;

/// Returns the current status of the cluster.
pub fn status(view: View<'_>) -> Status {
    let state = view.state;
    let (osd_map, mon_map, mgr_map) = (state.osd_map(), state.mon_map(), state.mgr_map());
    let none = Digest::default();
    let digest = view.digest.unwrap_or(&none);
    let sum = |number: fn(&PoolStat) -> u64| {
        let pools = digest.pools.iter().filter(|(id, _)| osd_map.pools.contains_key(id));
        saturating_sum(pools.map(|(_, stat)| number(stat)))
    };
    let up = digest.osds.iter().filter(|(osd, _)| osd_map.is_up(**osd)).map(|(_, stat)| stat);
    let usage = up.fold(Usage::default(), |sum, stat| Usage {
        total_bytes: sum.total_bytes.saturating_add(stat.total_bytes),
        used_bytes: sum.used_bytes.saturating_add(stat.used_bytes),
        avail_bytes: sum.avail_bytes.saturating_add(stat.total_bytes.saturating_sub(stat.used_bytes)),
    });
    Status {
        fsid: osd_map.fsid,
        time: view.now,
        health: health::health(view),
        mon: MonStatus {
            epoch: mon_map.epoch,
            total: mon_map.mons.len() as u64,
            quorum: view.quorum.members.clone(),
            leader: view.quorum.leader.clone(),
            changing: mon_map.change.is_some(),
        },
        mgr: MgrStatus {
            active: mgr_map.active.as_ref().map(|(name, _)| name.clone()),
            standbys: mgr_map.standbys.keys().cloned().collect(),
        },
        osd: OsdStatus {
            epoch: osd_map.epoch,
            total: osd_map.osds.len() as u64,
            up: osd_map.up_count() as u64,
            r#in: osd_map.in_count() as u64,
            flags: osd_map.flags.iter().map(|flag| flag.to_string()).collect(),
        },
        pool: PoolStatus {
            total: osd_map.pools.len() as u64,
            objects: sum(|pool| pool.objects),
            stored_bytes: sum(|pool| pool.stored_bytes),
        },
        pg: PgStatus {
            total: osd_map.pools.values().map(|pool| u64::from(pool.pg_num)).sum(),
            states: states(osd_map.pools.values().map(|pool| u64::from(pool.pg_num)).sum(), digest),
            copies: sum(|pool| pool.counts.copies),
            degraded: sum(|pool| pool.counts.degraded),
            misplaced: sum(|pool| pool.counts.misplaced),
            unfound: sum(|pool| pool.counts.unfound),
        },
        usage,
        io: digest.io,
        movement: digest.movement,
    }
}

fn states(total: u64, digest: &Digest) -> BTreeMap<PgState, u64> {
    let mut states = digest.pg_states.clone();
    states.retain(|_, count| *count > 0);
    let silent = total.saturating_sub(digest.pg_total());
    if silent > 0 {
        *states.entry(PgState::UNKNOWN).or_default() += silent;
    }
    states
}
