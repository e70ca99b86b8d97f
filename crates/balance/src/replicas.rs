//! Moves of replicas from fuller to emptier OSDs.
//!
//! After each move both OSDs are emptier than the source was. So the descending list of all loads falls with every
//! move, and moves come to an end.

use crate::Canary;
use crate::model::Pg;
use crate::plan::Round;
use std::collections::{BTreeMap, BTreeSet};

/// Share by which the target must stay below the source's former load. Smaller changes of sizes move nothing.
const GAIN_MIN: f64 = 0.01;
/// The same for a move to where CRUSH wants the replica, which also shrinks the map.
const LIFT_GAIN_MIN: f64 = 0.002;
/// PGs below this share of their OSD's mean stay. Moving them would gain little, and skew a pool that is still small.
const SIZE_MIN: f64 = 1.0 / 16.0;

/// OSDs by their load. The bits of a float that is not negative sort like its value.
type ByLoad = BTreeSet<(u64, i32)>;

#[derive(Clone, Copy)]
struct Move {
    pg: usize,
    from: i32,
    to: i32,
}

impl Round<'_> {
    pub(crate) fn move_replicas(&mut self) {
        let key = |round: &Self, osd: i32| (round.model.osd(osd).load().max(0.0).to_bits(), osd);
        let mut all: ByLoad = (0..self.model.osds.len() as i32).map(|osd| key(self, osd)).collect();
        let mut sources = all.clone();
        let mut is_paced = false;
        while let Some((_, from)) = sources.pop_last().filter(|_| !self.is_full()) {
            // Once a fuller OSD has to wait, emptier ones must not use up the budget.
            let Some(best) = self.best_move(&all, from, is_paced) else { continue };
            if self.can_afford(best) {
                sources.remove(&key(self, best.to));
                all.remove(&key(self, best.to));
                all.remove(&key(self, from));
                self.carry_out(best);
                all.extend([key(self, best.to), key(self, from)]);
                sources.insert(key(self, best.to));
            } else {
                is_paced = true;
            }
            sources.insert(key(self, from));
        }
        if !is_paced {
            self.lift_pins();
        }
    }

    fn lift_pins(&mut self) {
        for index in 0..self.model.pgs.len() {
            let pg = &self.model.pgs[index];
            if !pg.has_upmap || self.is_full() || !self.may_change(index) {
                continue;
            }
            let pinned = pg.set.iter().filter(|osd| !pg.by_crush.contains(osd));
            let mut moves =
                pinned.flat_map(|&from| pg.by_crush.iter().map(move |&to| Move { pg: index, from, to }));
            let is_good = |one: &Move| {
                self.fits(*one, self.model.osd(one.from).load() * (1.0 - LIFT_GAIN_MIN))
                    && !self.is_tiny(pg, one.from)
                    && self.can_afford(*one)
                    && self.is_legal(*one, &mut Vec::new())
            };
            if let Some(one) = moves.find(is_good) {
                self.carry_out(one);
            }
        }
    }

    fn may_change(&self, index: usize) -> bool {
        let pg = &self.model.pgs[index];
        !pg.must_stay()
            && (pg.has_upmap || self.upmaps < self.limits.upmaps)
            && (!Canary::NoHysteresis.is_on() || !self.has_changed(index))
    }

    fn is_tiny(&self, pg: &Pg<'_>, on: i32) -> bool {
        let osd = self.model.osd(on);
        pg.projected * (osd.pgs.len() as f64) < osd.projected * SIZE_MIN
    }

    /// The move away from an OSD that leaves its target emptiest.
    fn best_move(&self, all: &ByLoad, from: i32, only_misplaced: bool) -> Option<Move> {
        let mut by_scope: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for &index in &self.model.osd(from).pgs {
            let pg = &self.model.pgs[index];
            if self.may_change(index) && !self.is_tiny(pg, from) && !(only_misplaced && pg.is_stored_on(from))
            {
                by_scope.entry(self.model.pools[pg.pool].scope).or_default().push(index);
            }
        }
        let limit = if Canary::NoHysteresis.is_on() {
            f64::INFINITY
        } else {
            self.model.osd(from).load() * (1.0 - GAIN_MIN)
        };
        let targets =
            by_scope.iter().filter_map(|(scope, pgs)| self.best_target(all, from, *scope, pgs, limit));
        let (_, to) = targets.min_by(|a, b| a.0.total_cmp(&b.0))?;
        self.best_pg(from, to, by_scope.into_values().flatten(), limit)
    }

    /// The emptiest OSD that can take one of these PGs and stay below `limit`, with its load afterwards.
    fn best_target(
        &self,
        all: &ByLoad,
        from: i32,
        scope: usize,
        pgs: &[usize],
        limit: f64,
    ) -> Option<(f64, i32)> {
        let scope = &self.model.scopes[scope];
        let smallest = pgs.iter().map(|pg| self.model.pgs[*pg].projected).fold(f64::INFINITY, f64::min);
        // An oversized rack has thousands of empty OSDs that can take nothing. One of them answers for all.
        let mut is_closed = vec![false; scope.domains];
        let (mut best, mut lowest, mut set) = (None, limit, Vec::new());
        for &(before, to) in all {
            if f64::from_bits(before) >= lowest {
                break;
            }
            let Some(domain) = scope.domain_of[to as usize].filter(|domain| !is_closed[*domain]) else {
                continue;
            };
            let load = self.model.osd(to).load_with(smallest);
            if load >= lowest || to == from {
                continue;
            }
            let mut moves = pgs.iter().map(|&pg| Move { pg, from, to });
            if moves.clone().any(|one| self.fits(one, limit) && self.is_legal(one, &mut set)) {
                (best, lowest) = (Some((load, to)), load);
            } else {
                is_closed[domain] = !moves.any(|one| self.is_legal(one, &mut set));
            }
        }
        best
    }

    fn best_pg(&self, from: i32, to: i32, pgs: impl Iterator<Item = usize>, limit: f64) -> Option<Move> {
        // Pools grow at different rates, so each should be even by itself, too.
        let mut surplus = vec![0.0; self.model.pools.len()];
        for (osd, sign) in [(self.model.osd(from), 1.0), (self.model.osd(to), -1.0)] {
            let pgs = osd.pgs.iter().map(|pg| &self.model.pgs[*pg]);
            pgs.for_each(|pg| surplus[pg.pool] += sign * pg.projected / osd.capacity);
        }
        let rank = |one: &Move| {
            let pg = &self.model.pgs[one.pg];
            let towards_crush = i32::from(pg.by_crush.contains(&to)) - i32::from(pg.by_crush.contains(&from));
            (-self.added_copies(*one), surplus[pg.pool].max(0.0_f64).to_bits(), towards_crush, pg.has_upmap)
        };
        let moves = pgs.map(|pg| Move { pg, from, to }).filter(|one| self.fits(*one, limit));
        let mut ranked: Vec<_> = moves.map(|one| (rank(&one), one)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, one)| one).rfind(|one| self.is_legal(*one, &mut Vec::new()))
    }

    fn fits(&self, one: Move, limit: f64) -> bool {
        let (pg, target) = (&self.model.pgs[one.pg], self.model.osd(one.to));
        target.load_with(pg.projected) < limit && (pg.bytes < target.room || pg.is_stored_on(one.to))
    }

    fn is_legal(&self, one: Move, set: &mut Vec<i32>) -> bool {
        let pg = &self.model.pgs[one.pg];
        set.clear();
        set.extend(moved(pg, one));
        !pg.set.contains(&one.to) && self.model.rule(pg).check(set).is_ok()
    }

    /// By how many replicas a move changes what has to be copied: -1, 0 or 1.
    fn added_copies(&self, one: Move) -> i32 {
        let pg = &self.model.pgs[one.pg];
        i32::from(pg.is_stored_on(one.from)) - i32::from(pg.is_stored_on(one.to))
    }

    fn can_afford(&self, one: Move) -> bool {
        let is_first = self.misplaced_bytes < 1.0;
        let is_within = self.misplaced_bytes + self.model.pgs[one.pg].bytes <= self.misplaced_bytes_max;
        self.added_copies(one) <= 0 || self.limits.misplaced.0 > 0 && (is_first || is_within)
    }

    fn carry_out(&mut self, one: Move) {
        let pg = &self.model.pgs[one.pg];
        self.misplaced_bytes += f64::from(self.added_copies(one)) * pg.bytes;
        for (id, sign) in [(one.from, -1.0), (one.to, 1.0)] {
            let osd = &mut self.model.osds[id as usize];
            osd.projected += sign * pg.projected;
            // A stored replica frees its space only after the move.
            if !pg.is_stored_on(id) {
                osd.room -= sign * pg.bytes;
            }
        }
        self.model.osds[one.from as usize].pgs.retain(|pg| *pg != one.pg);
        self.model.osds[one.to as usize].pgs.push(one.pg);
        let set = moved(pg, one).collect();
        self.assign(one.pg, set);
    }
}

fn moved(pg: &Pg<'_>, one: Move) -> impl Iterator<Item = i32> {
    pg.set.iter().map(move |&osd| if osd == one.from { one.to } else { osd })
}
