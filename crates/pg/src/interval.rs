//! Intervals: runs of epochs in which up set, acting set and their members' incarnations stay the same. Also
//! records which past intervals may have accepted writes.

use crate::info::History;
use cairn_types::{Epoch, OsdId, OsdSet, PgPlacement};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// State of one OSD in a map.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OsdState {
    pub up: bool,
    /// Epoch in which it last came up.
    pub up_from: Epoch,
    /// Newest epoch in which it told the monitors that it was alive.
    pub up_thru: Epoch,
    /// Epoch in which an operator declared its data lost; 0 if never.
    pub lost_at: Epoch,
}

/// State of the group in the map, over a run of epochs of one interval.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PgMap {
    /// First epoch of the run.
    pub since: Epoch,
    /// Last epoch of the run; `osds` has the states in this epoch.
    pub epoch: Epoch,
    /// Up set from CRUSH; only OSDs that are up.
    pub up: OsdSet,
    /// First OSD of the up set, unless primary affinity chose another.
    pub up_primary: Option<OsdId>,
    /// Acting set: the up set unless PG temp overrides it; only OSDs that are up.
    pub acting: OsdSet,
    /// Primary of the acting set.
    pub primary: Option<OsdId>,
    /// Number of copies that the pool should have.
    pub size: usize,
    /// Least number of copies with which writes are acknowledged.
    pub min_size: usize,
    /// See [`cairn_types::PgId::split_bits`].
    pub split_bits: u8,
    /// States of all OSDs, shared by the groups of one daemon.
    pub osds: Arc<BTreeMap<OsdId, OsdState>>,
}

impl PgMap {
    /// State of `osd`; an unknown one is down.
    pub fn osd(&self, osd: OsdId) -> OsdState {
        self.osds.get(&osd).copied().unwrap_or_default()
    }

    fn placement(&self) -> PgPlacement {
        PgPlacement {
            acting: self.acting.clone(),
            up: self.up.clone(),
            primary: self.primary,
            up_primary: self.up_primary,
            size: self.size,
            min_size: self.min_size,
            split_bits: self.split_bits,
            up_from: self.up.iter().chain(&self.acting).map(|osd| self.osd(*osd).up_from).collect(),
        }
    }

    /// Returns whether this map continues the interval of `before`, the map of the preceding epoch.
    pub fn is_same_interval(&self, before: &PgMap) -> bool {
        self.placement() == before.placement()
    }
}

/// Past interval that may have accepted writes: it was activated and may have acknowledged some.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Interval {
    pub first: Epoch,
    pub last: Epoch,
    pub acting: OsdSet,
}

/// Number of past intervals above which those with the same acting set are merged. Otherwise their number
/// would keep growing for a group that cannot activate while OSDs come and go.
const INTERVALS_MERGED_ABOVE: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CurrentInterval {
    /// First known epoch of the interval.
    pub first: Epoch,
    /// Whether it began before the first known map. Its start then cannot be compared with `up_thru`, and it
    /// must be presumed to have been active.
    pub truncated: bool,
    /// Placement of the group, the same in all epochs of the interval.
    pub placement: PgPlacement,
}

impl CurrentInterval {
    fn of(map: &PgMap, truncated: bool) -> CurrentInterval {
        CurrentInterval { first: map.since, truncated, placement: map.placement() }
    }

    /// Closes the interval. `last_map` is its last map; without it the interval must be presumed to have been
    /// active. Returns `None` if the interval accepted no writes.
    fn close(&self, last: Epoch, last_map: Option<&PgMap>, ignore_up_thru: bool) -> Option<Interval> {
        let PgPlacement { acting, primary, min_size, .. } = &self.placement;
        let writable = acting.len() >= (*min_size).max(1) && primary.is_some();
        let active = match (*primary, last_map) {
            (Some(primary), Some(map)) if !self.truncated => {
                let state = map.osd(primary);
                state.up_thru >= self.first && state.up_from <= self.first
            }
            _ => true,
        };
        let maybe_went_rw = writable && active && !ignore_up_thru;
        maybe_went_rw.then(|| Interval { first: self.first, last, acting: acting.clone() })
    }
}

/// Past intervals that may have accepted writes since the group was last known to be active or clean, and the
/// current interval.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PastIntervals {
    /// Past intervals, oldest first.
    pub closed: Vec<Interval>,
    /// Current interval; `None` before the first map.
    pub current: Option<CurrentInterval>,
}

impl PastIntervals {
    /// Processes the next map. `previous` is the map before it, `created` the group's first epoch. Returns
    /// whether `map` begins a new interval.
    pub(crate) fn advance(
        &mut self,
        previous: Option<&PgMap>,
        map: &PgMap,
        created: Epoch,
        forget: bool,
    ) -> bool {
        let Some(current) = &self.current else {
            self.current = Some(CurrentInterval::of(map, map.since > created));
            return true;
        };
        if current.placement == map.placement() && previous.is_none_or(|p| map.since.0 <= p.epoch.0 + 1) {
            return false;
        }
        // After a gap in the maps, the events inside it are unknown, and the new interval may have begun
        // there.
        let follows = previous.filter(|p| p.epoch.0 + 1 == map.since.0);
        self.closed.extend(current.close(Epoch(map.since.0 - 1), follows, forget));
        if self.closed.len() > INTERVALS_MERGED_ABOVE {
            self.merge(map);
        }
        self.current = Some(CurrentInterval::of(map, follows.is_none()));
        true
    }

    /// Forgets intervals that ended before the group was last known to be active or clean. Every later acting
    /// set has had all changes acknowledged in them, so peering does not need them. Returns whether there
    /// were any.
    pub(crate) fn trim(&mut self, history: &History) -> bool {
        let before = self.closed.len();
        let needed_from = history.last_epoch_clean.max(history.last_epoch_started);
        self.closed.retain(|interval| interval.last >= needed_from);
        before != self.closed.len()
    }

    /// Merges the intervals that have the same acting set.
    ///
    /// For each interval peering checks whether a member is up whose disk is as old as the interval, and
    /// whether the disks of the others were lost (declared lost, or replaced) since it began. For two
    /// intervals with the same acting set the results are equal, as long as no member's disk was lost between
    /// their beginnings: a later loss affects both. The end of an interval determines how long it is needed,
    /// so the merged one keeps the later end.
    pub(crate) fn merge(&mut self, map: &PgMap) {
        let mut merged: Vec<Interval> = Vec::new();
        for interval in std::mem::take(&mut self.closed).into_iter().rev() {
            let same = merged.iter_mut().find(|later| {
                let lost_between = |osd: &OsdId| {
                    let lost_at = map.osd(*osd).lost_at;
                    lost_at > interval.first && lost_at <= later.first
                };
                later.acting.len() == interval.acting.len()
                    && later.acting.iter().all(|osd| interval.acting.contains(osd) && !lost_between(osd))
            });
            match same {
                Some(later) => later.first = interval.first,
                None => merged.push(interval),
            }
        }
        merged.reverse();
        self.closed = merged;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(epoch: u32, acting: &[i32], up_thru: u32) -> PgMap {
        let osds = (0..4).map(|id| {
            let state = OsdState { up: true, up_from: Epoch(1), up_thru: Epoch(up_thru), lost_at: Epoch(0) };
            (OsdId(id), state)
        });
        let acting: OsdSet = acting.iter().copied().map(OsdId).collect();
        PgMap {
            since: Epoch(epoch),
            split_bits: 0,
            epoch: Epoch(epoch),
            up: acting.clone(),
            up_primary: acting.first().copied(),
            primary: acting.first().copied(),
            acting,
            size: 3,
            min_size: 2,
            osds: Arc::new(osds.collect()),
        }
    }

    fn run(maps: &[PgMap]) -> PastIntervals {
        let mut past = PastIntervals::default();
        let mut previous = None;
        for map in maps {
            past.advance(previous, map, Epoch(1), false);
            previous = Some(map);
        }
        past
    }

    #[test]
    fn an_interval_whose_primary_recorded_up_thru_may_have_gone_rw() {
        let past = run(&[map(1, &[0, 1, 2], 0), map(2, &[0, 1, 2], 1), map(3, &[1, 2], 1)]);
        assert_eq!(past.closed.len(), 1);
        assert_eq!((past.closed[0].first, past.closed[0].last), (Epoch(1), Epoch(2)));
    }

    #[test]
    fn an_interval_without_up_thru_or_below_min_size_did_not() {
        let past = run(&[map(1, &[0, 1, 2], 0), map(2, &[1, 2], 0), map(3, &[2], 9), map(4, &[2, 3], 9)]);
        assert!(past.closed.is_empty(), "{past:?}");
    }

    #[test]
    fn a_hole_in_the_maps_is_presumed_to_hide_a_write() {
        let past = run(&[map(1, &[0, 1, 2], 0), map(5, &[0, 1, 2], 0), map(6, &[1, 2], 0)]);
        assert_eq!(past.closed.len(), 2, "{past:?}");
    }

    #[test]
    fn a_group_that_never_activates_keeps_one_interval_for_each_acting_set() {
        let sets: [&[i32]; 3] = [&[0, 1], &[1, 2], &[2, 0, 1]];
        let maps: Vec<PgMap> =
            (1..2_000_u32).map(|epoch| map(epoch, sets[epoch as usize % 3], epoch)).collect();
        let past = run(&maps);
        assert!(past.closed.len() <= INTERVALS_MERGED_ABOVE, "{}", past.closed.len());
        assert_eq!(past.closed.iter().map(|interval| interval.first).min(), Some(Epoch(1)));
    }
}
