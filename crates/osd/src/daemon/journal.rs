//! What an OSD's log says about its decisions. The core repeats them for as long as they hold, so only changes are told.

use cairn_mon_api::{DaemonNews, Evidence, FailureReport, PathReport};
use cairn_types::{Epoch, Network, OsdId, OsdMap, OsdReport, PathFault, PgState};
use std::collections::BTreeMap;

/// What was told last.
#[derive(Default)]
pub(super) struct Journal {
    up_from: Option<Epoch>,
    /// The incarnation of each OSD that was reported as failed.
    accused: BTreeMap<OsdId, Epoch>,
    faults: BTreeMap<(OsdId, Network), PathFault>,
    /// Led PGs that do not serve, that are degraded, and that lack space.
    pgs: [usize; 3],
    has_slow_ops: bool,
    lacks_room: bool,
}

impl Journal {
    pub fn map(&mut self, whoami: OsdId, map: &OsdMap, is_up: bool) {
        let up_from = map.osds.get(&whoami).filter(|_| is_up).map(|info| info.up_from);
        match (std::mem::replace(&mut self.up_from, up_from), up_from) {
            (Some(_), None) => tracing::warn!("marked down in {}; `cairn log` has the reason", map.epoch),
            (before, Some(epoch)) if before != up_from => tracing::info!("up since {epoch}"),
            _ => {}
        }
    }

    pub fn news(&mut self, news: &DaemonNews) {
        match *news {
            DaemonNews::Failure(FailureReport { target, evidence: Evidence::Alive, .. }) => {
                if self.accused.remove(&target).is_some() {
                    tracing::info!("{target} answers again");
                }
            }
            DaemonNews::Failure(FailureReport { target, up_from, evidence, .. }) => {
                if self.accused.insert(target, up_from) != Some(up_from) {
                    tracing::warn!("reporting {target} to the monitors: {evidence}");
                }
            }
            DaemonNews::Path(PathReport { target, network, fault: Some(fault), .. }) => {
                if self.faults.insert((target, network), fault) != Some(fault) {
                    tracing::warn!("the {network} network to {target} is faulty: {fault}");
                }
            }
            DaemonNews::Path(PathReport { target, network, fault: None, .. })
                if self.faults.remove(&(target, network)).is_some() =>
            {
                tracing::info!("the {network} network to {target} works again");
            }
            _ => {}
        }
    }

    pub fn report(&mut self, report: &OsdReport) {
        let count = |test: &dyn Fn(PgState) -> bool| report.pgs.iter().filter(|pg| test(pg.state)).count();
        let pgs @ [inactive, degraded, too_full] = [
            count(&|state| !state.has(PgState::ACTIVE)),
            count(&|state| state.has_any(PgState::DEGRADED | PgState::UNDERSIZED)),
            count(&|state| state.has_any(PgState::BACKFILL_TOOFULL | PgState::RECOVERY_TOOFULL)),
        ];
        if std::mem::replace(&mut self.pgs, pgs).map(|count| count > 0) != pgs.map(|count| count > 0) {
            let mut awaited: Vec<_> =
                report.pgs.iter().flat_map(|pg| &pg.blocked_by).map(|osd| osd.0).collect();
            awaited.sort_unstable();
            awaited.dedup();
            let (epoch, led) = (report.epoch, report.pgs.len());
            tracing::info!(%epoch, led, inactive, degraded, too_full, waiting_for_osds = ?awaited, "PGs have changed");
        }
        let slow = report.stat.slow_ops;
        match (std::mem::replace(&mut self.has_slow_ops, slow > 0), slow) {
            (false, 1..) => tracing::warn!("{slow} operations are slow; see `cairn osd slow-ops`"),
            (true, 0) => tracing::info!("no operation is slow any more"),
            _ => {}
        }
        let pool = report.stat.lacks_room_for;
        match (std::mem::replace(&mut self.lacks_room, pool.is_some()), pool) {
            (false, Some(pool)) => tracing::warn!("holding back writes to pool {pool} for lack of space"),
            (true, None) => tracing::info!("writes find space again"),
            _ => {}
        }
    }
}
