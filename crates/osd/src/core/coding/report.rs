//! Shards in the reports to the mgr. A PG is clean only with all of them, so whatever waits for that waits for them.

use super::agenda::Work;
use crate::core::Osd;
use cairn_types::{CodingStat, PgId, PgReport, PgState, ShardSet};

impl Osd {
    /// What this OSD knows of the erasure coding of a PG that it leads; `None` if that has no shard set.
    pub fn coding_stat(&self, pgid: PgId) -> Option<CodingStat> {
        let map = self.maps.current().filter(|map| map.shards.contains_key(&pgid))?;
        let agenda = self.coding.agendas.get(&pgid);
        let mut stat = agenda.map(|agenda| agenda.counted.stat.clone()).unwrap_or_default();
        if let Some(pass) = agenda
            .and_then(|agenda| agenda.passes.get(&Work::Convert))
            .filter(|pass| pass.sum.folded_bytes > 0)
        {
            // The first fold of a PG shows its progress.
            let folded = pass.sum.stat.coded_bytes.saturating_sub(stat.coded_bytes);
            stat.coded_bytes += folded;
            stat.replicated_bytes = stat.replicated_bytes.saturating_sub(folded);
        }
        stat.lost = agenda.map(|agenda| agenda.lost.lost.clone()).unwrap_or_default();
        let is_idle = self.is_agenda_current(pgid)
            && agenda.is_some_and(|agenda| {
                let is_folded = agenda.is_tidy || !self.conditions(map, pgid).wants_folding;
                is_folded
                    && agenda.basis.settled.is_some()
                    && agenda.written.0 == 0
                    && agenda.outdated().next().is_none()
                    && !agenda.passes.contains_key(&Work::Convert)
            });
        stat.busy_pgs = (!is_idle).into();
        Some(stat)
    }

    pub(in crate::core) fn with_coding(&self, mut report: PgReport) -> PgReport {
        report.coding = self.coding_stat(report.pg);
        let Some(map) = self.maps.current() else { return report };
        for set in map.shard_sets(report.pg) {
            let is_out = set.osds().any(|osd| map.osds.get(&osd).is_some_and(|info| !info.is_in()));
            let words = [
                (set.serving(map).count() < set.code.width(), PgState::UNDERSIZED | PgState::DEGRADED),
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
            .filter(|(pgid, _)| !self.groups.contains_key(pgid));
        others
            .filter(|(_, sets)| sets.iter().flat_map(ShardSet::osds).any(|osd| osd == self.whoami()))
            .count()
    }
}
