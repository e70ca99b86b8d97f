//! Slots for recovery and backfill. They limit how many groups move objects at a time, and in which order.

use cairn_pg::{Reservation, SlotPriority};
use cairn_types::PgId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Position in the queue: by priority, then by the order of requests.
type Place = (Reverse<SlotPriority>, u64);

/// Slots of one kind: the groups that hold one and those that wait.
#[derive(Clone, Debug, Default)]
struct Slots {
    held: BTreeMap<PgId, SlotPriority>,
    waiting: BTreeMap<PgId, Place>,
    queue: BTreeSet<(Place, PgId)>,
}

impl Slots {
    fn leave_queue(&mut self, pgid: PgId) -> Option<Place> {
        let place = self.waiting.remove(&pgid)?;
        self.queue.remove(&(place, pgid));
        Some(place)
    }

    fn release(&mut self, pgid: PgId) -> bool {
        self.leave_queue(pgid).is_some() | self.held.remove(&pgid).is_some()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Reserver {
    slots: BTreeMap<Reservation, Slots>,
    asked: u64,
    /// The groups that were backfilled to this OSD when that was last asked.
    backfilled: Vec<PgId>,
}

impl Reserver {
    fn slots(&mut self, what: Reservation) -> &mut Slots {
        self.slots.entry(what).or_default()
    }

    /// Returns whether all slots are free and no group waits.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.slots.is_empty()
            || self.slots.values().all(|slots| slots.held.is_empty() && slots.waiting.is_empty())
    }

    /// Returns whether some group has a slot of this kind.
    pub fn is_held(&self, what: Reservation) -> bool {
        self.slots.get(&what).is_some_and(|slots| !slots.held.is_empty())
    }

    /// The groups that hold a slot with at most this priority.
    pub fn held_up_to(&self, what: Reservation, most: SlotPriority) -> smallvec::SmallVec<PgId, 4> {
        let held = self.slots.get(&what).into_iter().flat_map(|slots| &slots.held);
        held.filter(|(_, own)| **own <= most).map(|(pgid, _)| *pgid).collect()
    }

    /// The groups that are backfilled to this OSD, or none if they are the same as at the last call.
    pub fn backfilled_if_changed(&mut self) -> Vec<PgId> {
        let held =
            self.slots.get(&Reservation::RemoteBackfill).into_iter().flat_map(|slots| slots.held.keys());
        if held.clone().eq(&self.backfilled) {
            return Vec::new();
        }
        self.backfilled = held.copied().collect();
        self.backfilled.clone()
    }

    /// Requests a slot for a group, or changes the priority of its request. [`Reserver::grant`] grants it.
    pub fn ask(&mut self, what: Reservation, pgid: PgId, priority: SlotPriority) {
        self.asked += 1;
        let asked = self.asked;
        let slots = self.slots(what);
        if let Some(held) = slots.held.get_mut(&pgid) {
            *held = priority;
            return;
        }
        let since = slots.leave_queue(pgid).map_or(asked, |(_, since)| since);
        let place = (Reverse(priority), since);
        slots.waiting.insert(pgid, place);
        slots.queue.insert((place, pgid));
    }

    /// Releases a group's slot or withdraws its request.
    pub fn release(&mut self, what: Reservation, pgid: PgId) {
        self.slots(what).release(pgid);
    }

    /// Releases all slots and requests of a group.
    pub fn forget(&mut self, pgid: PgId) {
        for slots in self.slots.values_mut() {
            slots.release(pgid);
        }
    }

    /// Revokes the slot or the request of a group. Returns false if it has neither.
    pub fn refuse(&mut self, what: Reservation, pgid: PgId) -> bool {
        self.slots(what).release(pgid)
    }

    /// Revokes the slots and requests of a kind that have at most the priority `most`. Returns their groups.
    pub fn refuse_up_to(&mut self, what: Reservation, most: SlotPriority) -> BTreeSet<PgId> {
        let slots = self.slots(what);
        let waiting = slots.waiting.iter().map(|(pgid, (Reverse(priority), _))| (pgid, priority));
        let all = slots.held.iter().chain(waiting);
        let refused: BTreeSet<PgId> = all.filter(|(_, own)| **own <= most).map(|(pgid, _)| *pgid).collect();
        for pgid in &refused {
            slots.release(*pgid);
        }
        refused
    }

    /// Grants a slot to the next group, if one of `slots_max` is free and the group has at least the priority
    /// `least`. A group on its last copy does not wait for less urgent ones, which may take hours.
    pub fn grant(&mut self, what: Reservation, slots_max: usize, least: SlotPriority) -> Option<PgId> {
        let slots = self.slots(what);
        let &((Reverse(priority), _), pgid) = slots.queue.first()?;
        let is_urgent = |priority: SlotPriority| priority >= SlotPriority::LastCopy;
        let rivals = slots.held.values().filter(|held| is_urgent(**held) || !is_urgent(priority));
        if priority < least || rivals.count() >= slots_max {
            return None;
        }
        slots.leave_queue(pgid);
        slots.held.insert(pgid, priority);
        Some(pgid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_pg::Reservation::{LocalBackfill, RemoteBackfill};
    use cairn_pg::SlotPriority::{Degraded, Inactive, Misplaced};
    use cairn_types::PoolId;

    fn pg(seed: u32) -> PgId {
        PgId { pool: PoolId(1), seed }
    }

    #[test]
    fn slots_go_to_the_most_urgent_and_then_in_order() {
        let mut reserver = Reserver::default();
        for seed in [3, 1, 2, 3] {
            reserver.ask(LocalBackfill, pg(seed), Degraded);
        }
        reserver.ask(LocalBackfill, pg(7), Misplaced);
        reserver.ask(LocalBackfill, pg(8), Inactive);
        reserver.ask(RemoteBackfill, pg(9), Degraded);
        assert_eq!(reserver.grant(LocalBackfill, 1, Misplaced), Some(pg(8)));
        assert_eq!(reserver.grant(LocalBackfill, 1, Misplaced), None, "no slot is left");
        assert_eq!(reserver.grant(RemoteBackfill, 1, Misplaced), Some(pg(9)));
        // A group that becomes more urgent keeps its place among its new equals.
        reserver.ask(LocalBackfill, pg(2), Inactive);
        reserver.forget(pg(1));
        for (done, next) in [(8, 2), (2, 3)] {
            reserver.release(LocalBackfill, pg(done));
            assert_eq!(reserver.grant(LocalBackfill, 1, Misplaced), Some(pg(next)));
        }
        reserver.release(LocalBackfill, pg(3));
        assert_eq!(reserver.grant(LocalBackfill, 1, Degraded), None, "not urgent enough");
        assert_eq!(reserver.grant(LocalBackfill, 1, Misplaced), Some(pg(7)));
    }

    #[test]
    fn a_last_copy_waits_only_for_its_like() {
        let mut reserver = Reserver::default();
        reserver.ask(LocalBackfill, pg(1), Degraded);
        assert_eq!(reserver.grant(LocalBackfill, 1, Misplaced), Some(pg(1)));
        for (seed, priority) in [(2, Degraded), (3, SlotPriority::LastCopy), (4, SlotPriority::LastCopy)] {
            reserver.ask(LocalBackfill, pg(seed), priority);
        }
        assert_eq!([(); 2].map(|()| reserver.grant(LocalBackfill, 1, Misplaced)), [Some(pg(3)), None]);
    }

    #[test]
    fn a_refusal_takes_back_slots_and_places() {
        let mut reserver = Reserver::default();
        for seed in [1, 2, 3] {
            reserver.ask(RemoteBackfill, pg(seed), Degraded);
        }
        assert_eq!(reserver.grant(RemoteBackfill, 1, Misplaced), Some(pg(1)));
        assert!(reserver.refuse(RemoteBackfill, pg(2)) && !reserver.refuse(RemoteBackfill, pg(2)));
        assert_eq!(reserver.refuse_up_to(RemoteBackfill, Degraded), BTreeSet::from([pg(1), pg(3)]));
        reserver.ask(RemoteBackfill, pg(4), Degraded);
        assert_eq!(reserver.grant(RemoteBackfill, 1, Misplaced), Some(pg(4)));
    }

    #[test]
    fn a_refusal_spares_what_is_more_urgent() {
        let mut reserver = Reserver::default();
        for (seed, priority) in [(1, Inactive), (2, Inactive), (3, Degraded), (4, Misplaced)] {
            reserver.ask(RemoteBackfill, pg(seed), priority);
        }
        assert_eq!(reserver.grant(RemoteBackfill, 1, Misplaced), Some(pg(1)));
        assert_eq!(reserver.refuse_up_to(RemoteBackfill, Degraded), BTreeSet::from([pg(3), pg(4)]));
        reserver.ask(RemoteBackfill, pg(1), Degraded);
        assert_eq!(reserver.refuse_up_to(RemoteBackfill, Degraded), BTreeSet::from([pg(1)]));
        assert_eq!(reserver.refuse_up_to(RemoteBackfill, Inactive), BTreeSet::from([pg(2)]));
    }
}
