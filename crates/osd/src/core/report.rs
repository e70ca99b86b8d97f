//! Reports to the mgr.

use super::{Effect, Osd};
use cairn_core::Steady;
use cairn_pg::{StateFlags, Tally};
use cairn_types::{Level, LoadReport, OsdCounters, OsdReport, OsdStat, PgCounts, PgReport, PgState};
use std::collections::{BTreeSet, VecDeque};

/// Age of an operation from which on its PG reports whom it waits for, milliseconds.
const BLOCKED_MS: u64 = 5_000;
/// Time for which read errors are reported, milliseconds.
const READ_ERRORS_SHOWN_MS: u64 = 600_000;

/// The store's count of read errors at each report at which it had risen.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadErrors {
    counts: VecDeque<(Steady, u64)>,
    forgotten: u64,
}

impl ReadErrors {
    fn recent(&mut self, now: Steady, count: u64) -> u64 {
        if count > self.counts.back().map_or(self.forgotten, |(_, last)| *last) {
            self.counts.push_back((now, count));
        }
        while let Some(&(at, old)) = self.counts.front()
            && now.ms_since(at) >= READ_ERRORS_SHOWN_MS
        {
            self.forgotten = old;
            self.counts.pop_front();
        }
        count.saturating_sub(self.forgotten)
    }
}

impl Osd {
    pub(super) fn is_level_4(&self) -> bool {
        self.maps.current().is_some_and(|map| map.levels.cluster >= Level(4))
    }

    /// Counters since this OSD started.
    pub fn counters(&self) -> &OsdCounters {
        &self.counters
    }

    /// Sends a report to the mgr if it is due.
    pub(super) fn tick_report(&mut self) {
        if self.report_at.is_none_or(|at| at > self.now.steady) {
            return;
        }
        self.report_at = Some(self.now.steady.next_round_ms(self.config.report_interval_ms));
        self.fullness.ask(&mut self.out);
        self.salvage_unfound();
        self.count_objects();
        self.slow_ops.tick(self.now.steady);
        let osds = self.maps.current().map_or(0, |map| map.osds.len());
        let load = self.meters.take_report(self.now.steady, LoadReport::parts_max(osds));
        let Some(up_from) = self.up_from() else { return };
        let slow_before = self.now.steady.0.saturating_sub(self.config.slow_op_ms * 1_000);
        let slow_ops = self.ops.values().filter(|op| op.arrived_us < slow_before).count() as u32;
        let damage = self.fullness.usage().damage;
        // Mgrs and monitors pass it on, and older ones would reject the whole report.
        let is_level_4 = self.is_level_4();
        let read_errors = self.read_errors.recent(self.now.steady, self.fullness.usage().read_errors);
        let stat = OsdStat {
            total_bytes: self.fullness.usage().total_bytes(),
            used_bytes: self.fullness.usage().used_bytes(),
            pgs: (self.pgs.len() + self.pgs_with_shards_only()) as u32,
            slow_ops,
            commit_us: self.store_waits.mean_commit_us(self.now.steady.0),
            damaged_objects: self.damaged_objects,
            metadata_percent: self.fullness.usage().metadata_percent(),
            metadata_bytes: self.fullness.usage().metadata_bytes(),
            metadata_repairs: damage.repaired,
            lost_index_blocks: damage.lost,
            read_errors: if is_level_4 { read_errors } else { 0 },
            lacks_room_for: self.admission.lacks_room_for(self.now.steady).filter(|_| is_level_4),
        };
        let blocked_before = self.now.steady.0.saturating_sub(BLOCKED_MS * 1_000);
        let blocked = self.ops.values().filter(|op| op.arrived_us < blocked_before);
        let blocked: BTreeSet<_> = blocked.map(|op| op.pgid).collect();
        let pgs = self
            .led()
            .filter_map(|group| report(group, blocked.contains(&group.pg.pgid())))
            .map(|report| self.with_coding(report))
            .collect();
        let report = OsdReport {
            osd: self.whoami(),
            up_from,
            epoch: self.maps.epoch(),
            stat,
            counters: self.counters.clone(),
            pgs,
            unheard: self.unheard(),
            load: if is_level_4 { load } else { LoadReport::default() },
        };
        self.out.push(Effect::Report(Box::new(report)));
    }
}

fn report(group: &super::hosted_pg::HostedPg, has_blocked_op: bool) -> Option<PgReport> {
    let (stats, map) = (group.pg.stats()?, group.map.as_ref()?);
    let Tally { objects, bytes, .. } = group.pg.info().tally.at_least_zero();
    // The tally may come from another OSD, so the number of objects can be anything.
    let copies = |count: usize| objects.saturating_mul(count as u64);
    // Copies without an OSD and copies that need a backfill, in addition to those known to be missing.
    let absent = copies(map.size.saturating_sub(map.acting.len()));
    let elsewhere = map.acting.iter().filter(|osd| !map.up.contains(osd)).count();
    let counts = PgCounts {
        copies: copies(map.size),
        degraded: absent
            .saturating_add(stats.degraded_copies as u64)
            .min(copies(map.size).max(map.size as u64)),
        misplaced: copies(elsewhere),
        unfound: stats.unfound as u64,
    };
    Some(PgReport {
        pg: stats.pgid,
        epoch: stats.epoch,
        state: state(stats.state),
        up: stats.up,
        acting: stats.acting,
        last_epoch_clean: group.pg.info().history.last_epoch_clean,
        last_scrub: group.pg.info().history.last_scrub,
        objects,
        stored_bytes: bytes,
        coding: None,
        space: None,
        counts,
        blocked_by: if stats.state.active && has_blocked_op {
            group.pg.unconfirmed_by().into()
        } else {
            stats.blocked_by
        },
    })
}

fn state(flags: StateFlags) -> PgState {
    let words = [
        (flags.active, PgState::ACTIVE),
        (flags.peered, PgState::PEERED),
        (flags.peering, PgState::PEERING),
        (flags.down, PgState::DOWN),
        (flags.incomplete, PgState::INCOMPLETE),
        (flags.clean, PgState::CLEAN),
        (flags.undersized, PgState::UNDERSIZED),
        (flags.degraded, PgState::DEGRADED),
        (flags.remapped, PgState::REMAPPED),
        (flags.recovery_wait, PgState::RECOVERY_WAIT),
        (flags.recovering, PgState::RECOVERING),
        (flags.recovery_toofull, PgState::RECOVERY_TOOFULL),
        (flags.recovery_unfound, PgState::RECOVERY_UNFOUND),
        (flags.backfill_wait, PgState::BACKFILL_WAIT),
        (flags.backfilling, PgState::BACKFILLING),
        (flags.backfill_toofull, PgState::BACKFILL_TOOFULL),
        (flags.backfill_unfound, PgState::BACKFILL_UNFOUND),
        (flags.scrubbing, PgState::SCRUBBING),
        (flags.inconsistent, PgState::INCONSISTENT),
        (flags.lost, PgState::LOST),
    ];
    words.into_iter().filter(|(set, _)| *set).fold(PgState::UNKNOWN, |state, (_, word)| state | word)
}
