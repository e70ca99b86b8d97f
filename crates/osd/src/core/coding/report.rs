//! Shards in the reports to the mgr. A PG is clean only with all of them, so whatever waits for that waits for them.

use super::work_queue::Work;
use crate::core::Osd;
use cairn_coding::Count;
use cairn_types::{CodingStat, PgId, PgReport, PgState, ShardSet};

impl Osd {
    fn space_of(&self, pgid: PgId) -> Option<Count> {
        self.coding
            .work_queues
            .get(&pgid)?
            .estimate(self.pgs.get(&pgid)?.pg.info().tally.at_least_zero().bytes)
    }

    /// What this OSD knows of the erasure coding of a PG that it leads; `None` if that has no shard set.
    pub fn coding_stat(&self, pgid: PgId) -> Option<CodingStat> {
        let map = self.maps.current().filter(|map| map.shards.contains_key(&pgid))?;
        let work_queue = self.coding.work_queues.get(&pgid);
        let (mut stat, space) = (CodingStat::default(), self.space_of(pgid).unwrap_or_default().space);
        (stat.replicated_bytes, stat.coded_bytes) = (space.replicated_bytes, space.coded_bytes);
        stat.lost = work_queue.map(|work_queue| work_queue.lost.lost.clone()).unwrap_or_default();
        let is_idle = self.is_work_queue_current(pgid)
            && work_queue.is_some_and(|work_queue| {
                let is_folded = work_queue.is_tidy || !self.conditions(map, pgid).wants_folding;
                is_folded
                    && work_queue.basis.settled.is_some()
                    && work_queue.written.0 == 0
                    && work_queue.outdated().next().is_none()
                    && !work_queue.passes.contains_key(&Work::Convert)
            });
        stat.busy_pgs = (!is_idle).into();
        Some(stat)
    }

    pub(in crate::core) fn with_coding(&self, mut report: PgReport) -> PgReport {
        report.coding = self.coding_stat(report.pg);
        if let Some(count) = self.space_of(report.pg).filter(|_| self.is_level_4()) {
            (report.stored_bytes, report.space) = (count.stored_bytes, Some(count.space));
        }
        let Some(map) = self.maps.current() else { return report };
        for set in map.used_shard_sets(report.pg) {
            let is_out = set.osds().any(|osd| map.osds.get(&osd).is_some_and(|info| !info.is_in()));
            let words = [
                (!set.is_whole(map), PgState::UNDERSIZED | PgState::DEGRADED),
                (set.has_target(), PgState::REMAPPED | PgState::BACKFILLING),
                (is_out, PgState::REMAPPED),
            ];
            for (_, word) in words.into_iter().filter(|(applies, _)| *applies) {
                report.state = PgState(report.state.0 & !PgState::CLEAN.0) | word;
            }
        }
        report
    }

    /// Number of PGs of which this OSD has shards, but no replica.
    pub(in crate::core) fn pgs_with_shards_only(&self) -> usize {
        let others = self
            .maps
            .current()
            .into_iter()
            .flat_map(|map| map.shards.iter())
            .filter(|(pgid, _)| !self.pgs.contains_key(pgid));
        others
            .filter(|(_, sets)| sets.iter().flat_map(ShardSet::osds).any(|osd| osd == self.whoami()))
            .count()
    }
}
