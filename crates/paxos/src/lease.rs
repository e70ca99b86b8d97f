//! Leases. A follower promises not to help another monitor become leader for a while, which lets the leader
//! answer reads alone. `docs/internals/paxos.md` explains why this is safe.

use std::collections::BTreeMap;

use cairn_core::Steady;
use cairn_types::MonId;

use crate::Canary;
use crate::ballot::Ballot;
use crate::node::{Node, Role};

/// The leases this monitor has granted, timed by its own clock.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Grants {
    /// End of the wait after a restart. Leases granted before the restart are forgotten, so no candidate gets
    /// help before this time.
    boot_until: Steady,
    /// Expiry per leader. A lease granted to a new leader must not shorten the lease of an older one.
    holders: BTreeMap<MonId, (Ballot, Steady)>,
}

impl Grants {
    pub(crate) fn blocked_until(moment: Steady) -> Self {
        Grants { boot_until: moment, holders: BTreeMap::new() }
    }

    pub(crate) fn grant(&mut self, now: Steady, ballot: Ballot, until: Steady) {
        self.holders.retain(|_, (_, until)| *until > now);
        let held = self.holders.entry(ballot.leader).or_insert((ballot, until));
        *held = (held.0.max(ballot), held.1.max(until));
    }

    pub(crate) fn release(&mut self, ballot: Ballot) {
        if self.holders.get(&ballot.leader).is_some_and(|(held, _)| *held <= ballot) {
            self.holders.remove(&ballot.leader);
        }
    }

    /// Checks whether a granted lease forbids a promise to `candidate`. The candidate's own lease does not: a
    /// leader answers no reads while it campaigns.
    pub(crate) fn forbids(&self, now: Steady, candidate: MonId) -> bool {
        now < self.boot_until || self.lessee(now, candidate).is_some()
    }

    /// A monitor other than `candidate` that holds a valid lease.
    pub(crate) fn lessee(&self, now: Steady, candidate: MonId) -> Option<MonId> {
        self.holders
            .iter()
            .find(|(holder, (_, until))| **holder != candidate && *until > now)
            .map(|(holder, _)| *holder)
    }
}

impl Node {
    /// Checks whether a valid lease forbids helping `candidate`.
    pub(crate) fn lease_forbids(&self, candidate: MonId) -> bool {
        !Canary::LeaseNotWaitedOut.is_on() && self.grants.forbids(self.now, candidate)
    }

    /// The time, by this monitor's clock, until which it may answer reads from its own state without asking
    /// its peers. `None` if it may not. The application must have applied everything handed to it.
    #[must_use]
    pub fn lease_until(&self) -> Option<Steady> {
        let Role::Leader(lead) = &self.role else { return None };
        let next = self.state.decided.next();
        // An acknowledged write that is missing here would be in the next slot. No earlier ballot can have
        // decided it there: a majority of that slot's voters promised to this leader and reported what they
        // had accepted, and all of that is decided. A later ballot needs a majority, which includes at least
        // one voter whose lease is counted here.
        if self.state.decided < lead.recovered_upto && !Canary::ReadBeforeRecovery.is_on() {
            return None;
        }
        if !self.may_propose_at(lead, next) {
            return None;
        }
        if Canary::ReadWithoutLease.is_on() {
            return Some(Steady(u64::MAX));
        }
        let heard = self.ledger.configs.at(next)?.reached_by_majority(|mon| lead.heard.get(&mon).copied())?;
        let lease = if Canary::DriftIgnored.is_on() { self.timing.lease } else { self.timing.leader_lease() };
        Some(heard + lease)
    }

    /// Checks whether a read may be answered at `now`. `now` must be read from the clock after the read was
    /// received.
    #[must_use]
    pub fn can_read(&self, now: Steady) -> bool {
        self.lease_until().is_some_and(|until| now.max(self.now) < until)
    }

    /// Reads that were received before the returned time may be answered at `now`, also if the lease has ended since:
    /// no other leader had decided anything by then. A round trip that is longer than the lease only delays them.
    #[must_use]
    pub fn confirmed_until(&self, now: Steady) -> Option<Steady> {
        let lag_max = self.election_timeout().saturating_sub(self.timing.leader_lease());
        self.lease_until().filter(|until| now.max(self.now).since(*until) <= lag_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ballot(round: u64, leader: u32) -> Ballot {
        Ballot { round, leader: MonId(leader) }
    }

    #[test]
    fn an_older_lease_is_honoured_beside_a_newer_one() {
        let mut grants = Grants::default();
        grants.grant(Steady(0), ballot(1, 1), Steady(10));
        grants.grant(Steady(5), ballot(2, 2), Steady(15));
        assert_eq!(grants.lessee(Steady(9), MonId(2)), Some(MonId(1)));
        assert!(!grants.forbids(Steady(10), MonId(2)));
        assert!(grants.forbids(Steady(10), MonId(3)));
    }

    #[test]
    fn a_late_resignation_does_not_end_a_newer_lease() {
        let mut grants = Grants::default();
        grants.grant(Steady(0), ballot(3, 1), Steady(10));
        grants.release(ballot(2, 1));
        assert!(grants.forbids(Steady(1), MonId(2)));
        grants.release(ballot(3, 1));
        assert!(!grants.forbids(Steady(1), MonId(2)));
    }
}
