//! OSDs that peering must query before it can decide, and OSDs that block it.

use crate::info::{History, PgInfo};
use crate::interval::{Interval, PastIntervals, PgMap};
use cairn_types::{Epoch, OsdId};
use std::collections::{BTreeMap, BTreeSet};

/// OSDs whose answers peering needs (RADOS `PriorSet`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct PriorSet {
    /// OSDs to query; they are up.
    pub probe: BTreeSet<OsdId>,
    /// OSDs that are down and would have to be queried, since no other survivor of their interval is up.
    pub blocked_by: BTreeSet<OsdId>,
    /// OSDs whose disks are known to be lost, so that peering does not wait for them.
    pub lost: BTreeSet<OsdId>,
}

/// Past intervals that may have acknowledged writes that are unknown to later activations. `started` is never
/// before the newest activation that this copy knows: [`PastIntervals::trim`] forgets older intervals.
pub(crate) fn relevant(past: &PastIntervals, started: Epoch) -> impl Iterator<Item = &Interval> {
    past.closed.iter().filter(move |interval| interval.last >= started)
}

/// Returns whether the data that an OSD wrote in an interval is known to be lost: an operator declared it
/// lost, destroyed the OSD or removed it from the map.
fn is_lost(map: &PgMap, osd: OsdId, interval: &Interval) -> bool {
    map.osds.get(&osd).is_none_or(|state| state.lost_at > interval.first)
}

impl PriorSet {
    pub fn build(past: &PastIntervals, started: Epoch, map: &PgMap, me: OsdId) -> PriorSet {
        let mut set = PriorSet::default();
        set.probe.extend(map.up.iter().chain(&map.acting));
        for interval in relevant(past, started) {
            let (up, down): (Vec<OsdId>, Vec<OsdId>) =
                interval.acting.iter().partition(|osd| map.osd(**osd).up);
            let is_lost = |osd: &OsdId| is_lost(map, *osd, interval);
            set.lost.extend(interval.acting.iter().copied().filter(is_lost));
            if up.is_empty() {
                set.blocked_by.extend(down.into_iter().filter(|osd| !is_lost(osd)));
            }
            set.probe.extend(up);
        }
        set.probe.remove(&me);
        set
    }
}

/// First interval for which no answering copy has evidence, although not all of its disks are lost. Its
/// members that are up have disks younger than the interval, and one that is down may have its data. One lost
/// disk says nothing about the others, since each of them has all acknowledged changes.
pub(crate) fn without_witness<'a>(
    past: &'a PastIntervals,
    started: Epoch,
    map: &PgMap,
    infos: &BTreeMap<OsdId, &PgInfo>,
) -> Option<&'a Interval> {
    relevant(past, started).find(|interval| {
        let vouches = |osd: &OsdId| infos.get(osd).is_some_and(|info| info.born <= interval.first);
        let is_lost = |osd: &OsdId| is_lost(map, *osd, interval);
        !interval.acting.iter().any(vouches) && !interval.acting.iter().all(is_lost)
    })
}

/// Last epoch of the newest interval whose disks are all lost. What it has acknowledged is gone.
pub(crate) fn lost_through(
    past: &PastIntervals,
    started: Epoch,
    map: &PgMap,
    infos: &BTreeMap<OsdId, &PgInfo>,
) -> Option<Epoch> {
    let is_lost =
        |interval: &&Interval| interval.acting.iter().all(|osd| is_gone(map, *osd, interval, infos));
    relevant(past, started).filter(is_lost).map(|interval| interval.last).max()
}

/// Returns whether each interval has a member that answers for it, or has lost all its disks.
pub(crate) fn is_decided(
    past: &PastIntervals,
    started: Epoch,
    map: &PgMap,
    infos: &BTreeMap<OsdId, &PgInfo>,
) -> bool {
    relevant(past, started).all(|interval| {
        let mut left = interval.acting.iter().filter(|osd| !is_gone(map, **osd, interval, infos)).peekable();
        left.peek().is_none() || left.any(|osd| infos.contains_key(osd))
    })
}

/// Like [`is_lost`], but an answer counts for more than the map. A disk that was declared lost may be back, and the
/// number of a removed OSD may have a new one.
fn is_gone(map: &PgMap, osd: OsdId, interval: &Interval, infos: &BTreeMap<OsdId, &PgInfo>) -> bool {
    infos.get(&osd).map_or_else(|| is_lost(map, osd, interval), |info| info.born > interval.first)
}

/// Returns whether a copy took part in the newest activation, and in every interval since then that may have
/// served clients.
pub(crate) fn has_seen_all(past: &PastIntervals, max_started: Epoch, osd: OsdId, info: &PgInfo) -> bool {
    info.last_epoch_started >= max_started
        && relevant(past, max_started).all(|interval| interval.acting.contains(&osd))
}

/// Like [`has_seen_all`], for a primary that knows that the interval with these epochs has served nobody.
pub(crate) fn has_seen_all_but(
    unserved: (Epoch, Epoch),
    past: &PastIntervals,
    history: &History,
    osd: OsdId,
    info: &PgInfo,
) -> bool {
    let started = history.last_epoch_started;
    info.last_epoch_started >= started
        && relevant(past, started)
            .all(|interval| interval.acting.contains(&osd) || (interval.first, interval.last) == unserved)
}

/// Returns whether a member of a relevant interval is down and its disk is not known to be lost.
pub(crate) fn awaits_someone(past: &PastIntervals, started: Epoch, map: &PgMap) -> bool {
    relevant(past, started)
        .any(|interval| interval.acting.iter().any(|osd| !map.osd(*osd).up && !is_lost(map, *osd, interval)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interval::OsdState;
    use cairn_types::{PgId, PoolId};
    use std::sync::Arc;

    /// Map of epoch 9. For each OSD: whether it is up, and the epoch since which its disk is known to be
    /// lost.
    fn map(osds: &[(i32, bool, u32)]) -> PgMap {
        let osds = osds.iter().map(|&(osd, up, lost_at)| {
            let state = OsdState { up, up_from: Epoch(8), up_thru: Epoch(0), lost_at: Epoch(lost_at) };
            (OsdId(osd), state)
        });
        PgMap {
            since: Epoch(9),
            split_bits: 0,
            epoch: Epoch(9),
            up: vec![OsdId(0)].into(),
            up_primary: Some(OsdId(0)),
            acting: vec![OsdId(0)].into(),
            primary: Some(OsdId(0)),
            size: 3,
            min_size: 2,
            osds: Arc::new(osds.collect()),
        }
    }

    /// OSDs 1 and 2 acknowledged writes in epochs 4 and 5.
    fn past() -> PastIntervals {
        let acting = vec![OsdId(1), OsdId(2)].into();
        let interval = Interval { first: Epoch(4), last: Epoch(5), acting };
        PastIntervals { closed: vec![interval], current: None }
    }

    fn lacks_witness(map: &PgMap, born: &[(i32, u32)]) -> bool {
        let pgid = PgId { pool: PoolId(1), seed: 0 };
        let infos: Vec<(OsdId, PgInfo)> =
            born.iter().map(|&(osd, born)| (OsdId(osd), PgInfo::new(pgid, Epoch(1), Epoch(born)))).collect();
        let infos = infos.iter().map(|(osd, info)| (*osd, info)).collect();
        without_witness(&past(), Epoch(0), map, &infos).is_some()
    }

    #[test]
    fn a_new_disk_in_the_place_of_a_lost_one_does_not_speak_for_the_member_that_is_down() {
        let replaced = map(&[(0, true, 0), (1, true, 7), (2, false, 0)]);
        assert!(lacks_witness(&replaced, &[(0, 1), (1, 8)]));
        // The other OSD comes back, or is declared lost, too.
        let back = map(&[(0, true, 0), (1, true, 7), (2, true, 0)]);
        assert!(!lacks_witness(&back, &[(0, 1), (1, 8), (2, 1)]));
        let given_up = map(&[(0, true, 0), (1, true, 7), (2, false, 9)]);
        assert!(!lacks_witness(&given_up, &[(0, 1), (1, 8)]));
        // Either of these restarts peering.
        let me = OsdId(0);
        let prior = |map| PriorSet::build(&past(), Epoch(0), map, me);
        assert_ne!(prior(&replaced), prior(&given_up));
    }

    #[test]
    fn who_was_away_while_others_may_have_served_has_not_seen_all() {
        let pgid = PgId { pool: PoolId(1), seed: 0 };
        let info =
            |started| PgInfo { last_epoch_started: Epoch(started), ..PgInfo::new(pgid, Epoch(1), Epoch(1)) };
        let seen = |past: &PastIntervals, max, osd, started| {
            has_seen_all(past, Epoch(max), OsdId(osd), &info(started))
        };
        // OSDs 1 and 2 took part in the activation of epoch 4.
        assert!(seen(&past(), 4, 1, 4) && seen(&past(), 4, 2, 4));
        // OSD 1 missed the newest activation.
        assert!(!seen(&past(), 4, 1, 3));
        // An interval without OSD 1 may have served clients, and no member of it answers.
        let mut past = past();
        past.closed.push(Interval { first: Epoch(6), last: Epoch(7), acting: vec![OsdId(2)].into() });
        assert!(!seen(&past, 4, 1, 4) && seen(&past, 4, 2, 4));
    }

    /// Acting sets change at random while disks are lost and replaced and more activations become known.
    #[test]
    fn bounded_intervals_decide_as_all_of_them_would() {
        let mut state = 7_u64;
        let mut below = move |n: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % n
        };
        let pgid = PgId { pool: PoolId(1), seed: 0 };
        let (mut merged, mut blocked) = (0, 0);
        for _ in 0..300 {
            let (mut all, mut bounded) = (PastIntervals::default(), PastIntervals::default());
            let (mut lost_at, mut born) = ([0_u32; 4], [0_u32; 4]);
            let mut history = History::default();
            for epoch in 1..50 {
                if below(12) == 0 {
                    let osd = below(4) as usize;
                    (lost_at[osd], born[osd]) = (epoch, epoch);
                }
                let osds: Vec<(i32, bool, u32)> =
                    (0..4).map(|osd| (osd, below(3) > 0, lost_at[osd as usize])).collect();
                let map = map(&osds);
                if below(2) == 0 {
                    let acting = (0..4).map(OsdId).filter(|_| below(2) == 0).collect();
                    let interval = Interval { first: Epoch(epoch), last: Epoch(epoch), acting };
                    all.closed.push(interval.clone());
                    bounded.closed.push(interval);
                }
                bounded.merge(&map);
                if below(10) == 0 {
                    history.last_epoch_started =
                        Epoch(history.last_epoch_started.0.max(below(epoch.into()) as u32));
                    bounded.trim(&history);
                }
                merged = merged.max(all.closed.len() - bounded.closed.len());
                let started = history.last_epoch_started.max(Epoch(below(epoch.into()) as u32));
                let infos: Vec<(OsdId, PgInfo)> = osds
                    .iter()
                    .filter(|(_, is_up, _)| *is_up)
                    .map(|(osd, ..)| (OsdId(*osd), PgInfo::new(pgid, Epoch(1), Epoch(born[*osd as usize]))))
                    .collect();
                let infos: BTreeMap<OsdId, &PgInfo> = infos.iter().map(|(osd, info)| (*osd, info)).collect();
                let decide = |past: &PastIntervals| {
                    let seen = infos.iter().map(|(osd, info)| has_seen_all(past, started, *osd, info));
                    (
                        PriorSet::build(past, started, &map, OsdId(0)),
                        without_witness(past, started, &map, &infos).is_some(),
                        awaits_someone(past, started, &map),
                        seen.collect::<Vec<_>>(),
                    )
                };
                let decided = decide(&all);
                blocked += usize::from(decided.1);
                assert_eq!(decide(&bounded), decided, "{all:?} {bounded:?}");
            }
        }
        assert!(merged > 20 && blocked > 100, "{merged} {blocked}");
    }

    #[test]
    fn a_member_that_is_down_is_waited_for_although_another_is_lost() {
        let waits = map(&[(0, true, 0), (1, false, 7), (2, false, 0)]);
        let prior = PriorSet::build(&past(), Epoch(0), &waits, OsdId(0));
        assert_eq!(prior.blocked_by, BTreeSet::from([OsdId(2)]));
        assert!(awaits_someone(&past(), Epoch(0), &waits));
        let given_up = map(&[(0, true, 0), (1, true, 0), (2, false, 9)]);
        assert!(!awaits_someone(&past(), Epoch(0), &given_up));
    }
}
