//! Read leases: how long a primary may answer reads, and how long another one may.
//!
//! A primary asks the acting set, and each member promises that no later interval writes before the lease has
//! expired. The primary counts from when it *sent* the request. The member counts from when it *received* the
//! request, and adds the largest clock drift. So the member's bound never ends earlier, without synchronised
//! clocks. A new primary receives the bounds of the copies that it peers with, and waits until they have
//! expired. At least one of these copies was a member of every interval that may have had a lease.
//!
//! A replica that answers reads asks the other members in the same way.

use crate::message::LeaseBound;
use cairn_core::Steady;
use cairn_types::OsdId;
use std::collections::{BTreeMap, BTreeSet};

/// Leases of one group as one OSD knows them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leases {
    /// Leases that others may still hold, and when they end by this OSD's clock.
    promised: BTreeMap<Option<OsdId>, Steady>,
    /// End of this OSD's own lease.
    readable_until: Steady,
    seq: u64,
    asked: Option<Asked>,
    /// Whether a client has read since the lease was last requested. An idle group sends no requests.
    pub wanted: bool,
}

#[derive(Clone, Debug)]
struct Asked {
    seq: u64,
    at: Steady,
    waiting: BTreeSet<OsdId>,
}

impl Leases {
    /// State after a start: earlier promises are forgotten, so a full lease is presumed.
    pub fn unknown(until: Steady) -> Leases {
        Leases { promised: BTreeMap::from([(None, until)]), ..Leases::default() }
    }

    pub fn promise(&mut self, holder: Option<OsdId>, until: Steady) {
        let bound = self.promised.entry(holder).or_default();
        *bound = (*bound).max(until);
    }

    pub fn forget(&mut self, holder: OsdId) {
        self.promised.remove(&Some(holder));
    }

    /// Leases to report to a primary.
    pub fn bounds(&mut self, now: Steady) -> Vec<LeaseBound> {
        self.promised.retain(|_, until| *until > now);
        let bound = |(holder, until): (&Option<OsdId>, &Steady)| LeaseBound {
            holder: *holder,
            // Rounded up, so that no bound ends early.
            remaining_ms: until.0.saturating_sub(now.0).div_ceil(1_000),
        };
        self.promised.iter().map(bound).collect()
    }

    /// Time until which an OSD other than `me` may answer reads.
    pub fn others_until(&self, me: OsdId) -> Steady {
        let others = self.promised.iter().filter(|(holder, _)| **holder != Some(me));
        others.map(|(_, until)| *until).max().unwrap_or_default()
    }

    /// Begins a request to `others`. Without any, the lease is granted at once.
    pub fn ask(&mut self, now: Steady, others: BTreeSet<OsdId>, lease_ms: u64) -> Option<u64> {
        self.wanted = false;
        if others.is_empty() {
            self.readable_until = now.plus_ms(lease_ms);
            return None;
        }
        self.seq += 1;
        self.asked = Some(Asked { seq: self.seq, at: now, waiting: others });
        Some(self.seq)
    }

    /// Time from which on an unanswered request is useless, so that it can be repeated.
    pub fn ask_again_at(&self, lease_ms: u64) -> Option<Steady> {
        self.asked.as_ref().map(|asked| asked.at.plus_ms(lease_ms))
    }

    /// Handles a member's promise. Returns true when all have promised and reads may resume.
    pub fn granted(&mut self, from: OsdId, seq: u64, lease_ms: u64) -> bool {
        let Some(asked) = self.asked.as_mut().filter(|asked| asked.seq == seq) else { return false };
        asked.waiting.remove(&from);
        if !asked.waiting.is_empty() {
            return false;
        }
        self.readable_until = self.readable_until.max(asked.at.plus_ms(lease_ms));
        self.asked = None;
        true
    }

    pub fn is_readable(&self, now: Steady) -> bool {
        now < self.readable_until
    }

    /// Voids this OSD's own lease in a new interval.
    pub fn reset(&mut self) {
        self.readable_until = Steady::default();
        self.asked = None;
        self.wanted = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_counts_from_the_question_and_needs_everyone() {
        let mut leases = Leases::default();
        let seq = leases.ask(Steady(100_000), [OsdId(1), OsdId(2)].into(), 50).unwrap();
        assert!(!leases.granted(OsdId(1), seq, 50));
        assert!(!leases.is_readable(Steady(101_000)));
        assert!(leases.granted(OsdId(2), seq, 50));
        assert!(leases.is_readable(Steady(149_000)) && !leases.is_readable(Steady(150_000)));
    }

    #[test]
    fn a_grant_of_an_older_question_counts_for_nothing() {
        let mut leases = Leases::default();
        let old = leases.ask(Steady(0), [OsdId(1)].into(), 50).unwrap();
        leases.reset();
        leases.ask(Steady(10_000), [OsdId(1)].into(), 50).unwrap();
        assert!(!leases.granted(OsdId(1), old, 50));
    }

    #[test]
    fn own_promises_to_oneself_are_not_waited_for() {
        let mut leases = Leases::default();
        leases.promise(Some(OsdId(3)), Steady(90_000));
        leases.promise(None, Steady(40_000));
        assert_eq!(leases.others_until(OsdId(3)), Steady(40_000));
        assert_eq!(leases.others_until(OsdId(1)), Steady(90_000));
        assert_eq!(leases.bounds(Steady(50_000)).len(), 1);
    }
}
