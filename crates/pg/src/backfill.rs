//! Backfill: a copy that the log cannot bring up to date is compared with the primary's, a step of objects at
//! a time, in object order.
//!
//! A step proceeds as follows:
//!
//! 1. List the next objects to find the end of the step.
//! 2. Hold writes to its range until those in flight are durable.
//! 3. List the range on both sides.
//! 4. Remove surplus objects from the target and push those that differ. Writes to all other objects resume,
//!    from now on with their payload.
//! 5. When all pushes are durable, the target records that its copy is complete up to the end of the step.
//!
//! If the target has many objects that the primary lacks, its list ends early, and so does the step.
//!
//! A target without space must not hold up writes, and may be full of objects that only a backfill removes. So its
//! step is given up, and a sweep removes what it has of no use. Neither changes how far it is complete.
//!
//! An object that no copy has does not hold up the others: the target records it as missing, too. So it does
//! with an object whose recovery waits for space on another copy.

use crate::Canary;
use crate::event::{SlotKind, SlotPriority};
use crate::message::Body;
use crate::missing::MissingItem;
use crate::recovery::{Moving, Purpose};
use crate::slots::SlotState;
use crate::steps::{first_step, in_steps, missing_bytes, removal_bytes};
use crate::version::{Position, Version};
use crate::{Draft, OnDurable, Pg, State, StoreChange};
use cairn_types::{ObjectKey, OsdId, SnapId};
use std::collections::{BTreeMap, BTreeSet};

type Listing = Vec<(ObjectKey, Version)>;

/// Objects of one side in a range, from its beginning on.
#[derive(Clone, Debug)]
struct Page {
    /// Position up to which the list is complete.
    end: Position,
    objects: Listing,
}

impl Page {
    fn up_to(&self, end: &Position) -> BTreeMap<ObjectKey, Version> {
        self.objects.iter().filter(|(object, _)| end.covers(object)).cloned().collect()
    }
}

/// Backfill of a group, one target at a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backfill {
    step: Step,
    target: Option<OsdId>,
    /// Last target without space. The others are tried first.
    refused_by: Option<OsdId>,
    /// Whether that target has refused since its last sweep began.
    wants_sweep: bool,
    /// Objects of the step that the target misses without knowing it yet.
    left_out: BTreeSet<ObjectKey>,
    /// What the target has listed for the step.
    theirs: BTreeMap<ObjectKey, Version>,
}

#[derive(Clone, Debug, Default)]
enum Step {
    #[default]
    Idle,
    /// Finding the end of the step.
    Next { begin: Position },
    /// Waiting until writes to the range are durable.
    Drain { begin: Position, end: Position },
    /// Listing both sides. `is_stale`: an object was recovered meanwhile, so the lists may lack it.
    Compare { begin: Position, end: Position, mine: Option<Page>, theirs: Option<Page>, is_stale: bool },
    /// Pushing the objects that differ. `lost`: objects that could not be read here; the step is repeated for
    /// them.
    Push { end: Position, left: BTreeSet<ObjectKey>, lost: BTreeSet<ObjectKey> },
    /// Waiting for the target to record the end of the step.
    Record { end: Position },
    /// Listing both sides from `begin` on, to remove outdated objects from a target without space.
    Sweep { begin: Position, mine: Option<Page>, theirs: Option<Page>, is_stale: bool },
}

impl Backfill {
    /// Returns whether a step is in progress, as opposed to waiting for a slot.
    pub fn is_moving(&self) -> bool {
        !matches!(self.step, Step::Idle | Step::Sweep { .. })
    }

    /// Returns whether the step has decided what the target receives, and what it will miss.
    pub fn has_compared(&self) -> bool {
        matches!(self.step, Step::Push { .. } | Step::Record { .. })
    }

    /// Version of the head that an OSD has of an object which the step sends to it.
    pub fn outdated_head(&self, osd: OsdId, object: &ObjectKey) -> Option<Version> {
        let is_sent = matches!(&self.step, Step::Push { left, .. } if left.contains(object));
        self.theirs.get(&object.head()).copied().filter(|_| is_sent && self.target == Some(osd))
    }

    /// Notes a `Redo` of the object. The target learns from it whether it misses the object.
    pub fn will_redo(&mut self, object: &ObjectKey) {
        self.will_change(object);
        self.left_out.remove(object);
    }

    /// Marks the lists of the step as stale if they cover an object that is being recovered here.
    pub fn will_change(&mut self, object: &ObjectKey) {
        if let Step::Compare { begin, end, is_stale, .. } = &mut self.step {
            *is_stale |= !begin.covers(object) && end.covers(object);
        } else if let Step::Sweep { is_stale, .. } = &mut self.step {
            *is_stale = true;
        }
    }

    /// Records that the target of the next slot has no space.
    pub fn refused(&mut self, by: OsdId) {
        (self.refused_by, self.wants_sweep) = (Some(by), true);
    }

    /// Returns whether writes to the object have to wait for the step.
    pub fn blocks(&self, object: &ObjectKey) -> bool {
        match &self.step {
            Step::Drain { begin, end } | Step::Compare { begin, end, .. } => {
                !begin.covers(object) && end.covers(object)
            }
            Step::Push { left, lost, .. } => left.contains(object) || lost.contains(object),
            Step::Idle | Step::Next { .. } | Step::Record { .. } | Step::Sweep { .. } => false,
        }
    }
}

impl Pg {
    /// Continues with the next step if possible. Recovery by log comes first, unless it lacks space.
    pub(crate) fn continue_backfill(&mut self) {
        if self.state != State::Active {
            return;
        }
        match &self.backfill.step {
            Step::Idle if self.backfill.wants_sweep => self.begin_sweep(),
            Step::Idle if self.peering.has_backfill_targets() && self.is_backfill_next() => {
                self.begin_backfill();
            }
            Step::Drain { begin, end } if self.is_drained(begin, end) && self.is_backfill_next() => {
                let (begin, end) = (begin.clone(), end.clone());
                self.compare(begin, end);
            }
            _ => {}
        }
    }

    fn is_backfill_next(&self) -> bool {
        self.recovery.lacks_space || self.is_recovered_but_unfound()
    }

    /// Returns whether listings of `(begin, end]` would be complete on both sides.
    fn is_drained(&self, begin: &Position, end: &Position) -> bool {
        self.ops.is_quiet_in(begin, end)
            && self.arriving().all(|object| begin.covers(object) || !end.covers(object))
            && !self.backfill.target.is_some_and(|target| self.is_sending_beyond(target))
    }

    /// Returns the target to where the step began, so that it gets no more changes of the step's objects.
    fn undo_step(&mut self, target: OsdId) {
        if let Some(peer) = self.peering.peers.get_mut(&target) {
            peer.sent_through = peer.last_backfill.clone();
            for object in std::mem::take(&mut self.backfill.left_out) {
                peer.missing.remove(&object);
            }
        }
        self.mark_all_ops_ready();
    }

    /// Returns whether the target has recorded all that it is known to miss, but for what this step leaves out.
    fn has_recorded_missing(&self, target: OsdId) -> bool {
        let peer = self.peering.peers.get(&target);
        peer.is_some_and(|peer| {
            let mut beyond = peer.missing.iter().filter(|(object, _)| !peer.last_backfill.covers(object));
            beyond.all(|(object, _)| self.backfill.left_out.contains(object))
        })
    }

    /// Ends a step whose pieces may wait for space for ever, and with them the writes to their objects.
    pub(crate) fn give_up_step(&mut self) {
        if self.slots.state(SlotKind::Backfill) != SlotState::TooFull {
            return;
        }
        let (Step::Push { left, lost, .. }, Some(target)) = (&self.backfill.step, self.backfill.target)
        else {
            return;
        };
        let waits = |object| {
            matches!(self.recovery.moving.get(object), Some(Moving::Pushing { .. } | Moving::Queued { .. }))
        };
        if !lost.is_empty() || !left.iter().all(waits) || !self.has_recorded_missing(target) {
            return;
        }
        self.recovery.moving.retain(|object, _| !left.contains(object));
        self.undo_step(target);
        self.backfill.step = Step::Idle;
    }

    fn begin_sweep(&mut self) {
        self.backfill.wants_sweep = false;
        self.backfill.target = self.backfill.refused_by;
        let peer = self.backfill.target.and_then(|target| self.peering.peers.get(&target));
        if let Some(begin) = peer.map(|peer| peer.last_backfill.clone()) {
            self.sweep(begin);
        }
    }

    fn sweep(&mut self, begin: Position) {
        self.backfill.step = Step::Idle;
        let Some(target) = self.backfill.target else { return };
        // A listing lacks what is not recovered here yet. The target may have the only copy of it.
        let lacks = !self.missing.is_empty() || self.arriving().next().is_some();
        if begin == Position::Max || lacks || !self.has_recorded_missing(target) {
            return;
        }
        self.send(target, Body::BackfillScan { begin: begin.clone(), end: Position::Max });
        self.list(Purpose::BackfillMine, begin.clone(), Position::Max, self.config.backfill_scan_max);
        self.backfill.step = Step::Sweep { begin, mine: None, theirs: None, is_stale: false };
    }

    fn swept(&mut self) {
        let Some(target) = self.backfill.target else { return };
        let Step::Sweep { mine: Some(mine), theirs: Some(theirs), is_stale, .. } = &self.backfill.step else {
            return;
        };
        let peer = self.peering.peers.get(&target).filter(|_| !is_stale && self.missing.is_empty());
        let Some(through) = peer.map(|peer| peer.last_backfill.clone()) else {
            self.backfill.step = Step::Idle;
            return;
        };
        let end = mine.end.clone().min(theirs.end.clone());
        let (mine, mut theirs) = (mine.up_to(&end), theirs.up_to(&end));
        theirs.retain(|object, version| mine.get(object) != Some(version));
        if !theirs.is_empty() {
            let remove = theirs.into_keys().collect();
            self.send(target, Body::BackfillProgress { through, remove, missing: Vec::new() });
        }
        self.sweep(end);
    }

    fn begin_backfill(&mut self) {
        let targets = self.peering.backfill_targets();
        let after = targets.iter().find(|osd| self.backfill.refused_by.is_some_and(|by| **osd > by));
        let Some(target) = after.or(targets.first()).copied() else { return };
        if self.has_slots(SlotKind::Backfill, vec![target], self.slot_priority()) {
            self.backfill.target = Some(target);
            self.next_step();
        }
    }

    /// Urgency of the group's recovery.
    pub(crate) fn slot_priority(&self) -> SlotPriority {
        let is_undersized = self.map.as_ref().is_some_and(|map| map.acting.len() < map.size);
        if !self.has_min_size() {
            SlotPriority::Inactive
        } else if self.level >= cairn_types::Level(4) && self.has_one_copy(|missing| missing.is_empty()) {
            SlotPriority::LastCopy
        } else if is_undersized || self.degraded_copies() > 0 || !self.missing.is_empty() {
            SlotPriority::Degraded
        } else {
            SlotPriority::Misplaced
        }
    }

    /// Returns whether the pool has several copies, and at most one OSD has this object.
    pub fn is_last_copy(&self, object: &ObjectKey) -> bool {
        self.has_one_copy(|missing| !missing.contains(object))
    }

    fn has_one_copy(&self, counts: impl Fn(&crate::MissingSet) -> bool) -> bool {
        let filled = self.peering.peers.values().filter(|peer| peer.last_backfill == Position::Max);
        let copies =
            filled.map(|peer| &peer.missing).chain([&self.missing]).filter(|missing| counts(missing));
        self.map.as_ref().is_some_and(|map| map.size > 1) && copies.count() <= 1
    }

    /// Returns whether a backfill is sending the object, and the group has too few copies until that ends.
    pub fn is_restoring(&self, object: &ObjectKey) -> bool {
        matches!(&self.backfill.step, Step::Push { left, .. } if left.contains(object))
            && matches!(self.slot_priority(), SlotPriority::Degraded | SlotPriority::LastCopy)
    }

    fn next_step(&mut self) {
        if self.slots.state(SlotKind::Backfill) != SlotState::Held {
            // The slot was revoked: the target has no space.
            self.backfill.step = Step::Idle;
            return;
        }
        let Some(peer) = self.backfill.target.and_then(|target| self.peering.peers.get(&target)) else {
            return;
        };
        let begin = peer.last_backfill.clone();
        self.backfill.step = Step::Next { begin: begin.clone() };
        self.list(Purpose::BackfillNext, begin, Position::Max, self.config.backfill_chunk);
    }

    fn compare(&mut self, begin: Position, end: Position) {
        let Some(target) = self.backfill.target else { return };
        self.send(target, Body::BackfillScan { begin: begin.clone(), end: end.clone() });
        let limit = self.config.backfill_scan_max;
        self.list(Purpose::BackfillMine, begin.clone(), end.clone(), limit);
        self.backfill.step = Step::Compare { begin, end, mine: None, theirs: None, is_stale: false };
    }

    /// Part of a list up to `end` that fits into one message and whose removal fits into one transaction.
    fn page(&self, end: Position, objects: Listing) -> Page {
        let may_have_more = objects.len() >= self.config.backfill_scan_max;
        let cost = |(object, _): &(ObjectKey, Version)| removal_bytes(object);
        let (mut objects, more) = first_step(objects, self.config.step_bytes, cost);
        let more = more || may_have_more;
        // A head and its clones stay together.
        while more && objects.len() > 1 && objects.last().is_some_and(|(last, _)| last.snap != SnapId::HEAD) {
            objects.pop();
        }
        let last = objects.last().filter(|_| more);
        Page { end: last.map_or(end, |(last, _)| Position::At(last.clone())), objects }
    }

    pub(crate) fn backfill_listed(&mut self, purpose: Purpose, objects: Listing) {
        match purpose {
            Purpose::BackfillNext => {
                let Step::Next { begin } = &self.backfill.step else { return };
                let end = match objects.last() {
                    Some((last, _)) if objects.len() >= self.config.backfill_chunk => {
                        Position::At(last.head())
                    }
                    _ => Position::Max,
                };
                self.backfill.step = Step::Drain { begin: begin.clone(), end };
            }
            Purpose::BackfillMine if matches!(self.backfill.step, Step::Sweep { .. }) => {
                let page = self.page(Position::Max, objects);
                if let Step::Sweep { mine, .. } = &mut self.backfill.step {
                    *mine = Some(page);
                    self.swept();
                }
            }
            Purpose::BackfillMine => {
                let Step::Compare { end, .. } = &self.backfill.step else { return };
                let page = self.page(end.clone(), objects);
                if let Step::Compare { mine, .. } = &mut self.backfill.step {
                    *mine = Some(page);
                    self.compared();
                }
            }
            Purpose::BackfillScan { to, begin, end } => {
                let Page { end, objects } = self.page(end, objects);
                self.send(to, Body::BackfillObjects { begin, end, objects });
            }
            Purpose::Push(_)
            | Purpose::Pull { .. }
            | Purpose::PullHere { .. }
            | Purpose::Redo(_)
            | Purpose::Scrub
            | Purpose::ScrubObject { .. } => {}
        }
    }

    pub(crate) fn on_backfill_objects(
        &mut self,
        from: OsdId,
        begin: &Position,
        end: Position,
        objects: Listing,
    ) {
        if self.backfill.target != Some(from) {
            return;
        }
        if let Step::Compare { begin: b, end: e, theirs, .. } = &mut self.backfill.step
            && b == begin
            && end <= *e
        {
            *theirs = Some(Page { end, objects });
            self.compared();
        } else if let Step::Sweep { begin: b, theirs, .. } = &mut self.backfill.step
            && b == begin
        {
            *theirs = Some(Page { end, objects });
            self.swept();
        }
    }

    fn compared(&mut self) {
        let Some(target) = self.backfill.target else { return };
        let Step::Compare { begin, mine: Some(mine), theirs: Some(theirs), is_stale, .. } =
            &self.backfill.step
        else {
            return;
        };
        if *is_stale || self.is_sending_beyond(target) {
            return self.next_step();
        }
        let (begin, mut end) = (begin.clone(), mine.end.clone().min(theirs.end.clone()));
        // Objects that are missing here or on their way to another copy cannot be sent, and one message can name
        // only so many of them.
        let own = self.missing.iter().map(|(object, item)| (object, item.need));
        let moving = mine.objects.iter().filter(|(object, _)| self.is_moving(object));
        let unsendable: BTreeMap<&ObjectKey, Version> = (moving.map(|(object, version)| (object, *version)))
            .chain(own)
            .filter(|(object, _)| !begin.covers(object) && end.covers(object))
            .collect();
        let (unsendable, more) = first_step(unsendable, self.config.step_bytes, |(object, need)| {
            missing_bytes(object, &MissingItem::new(*need, Version::ZERO))
        });
        if let Some((last, _)) = unsendable.last().filter(|_| more) {
            end = Position::At((*last).clone());
        }
        let (mut mine, mut theirs) = (mine.up_to(&end), theirs.up_to(&end));
        let mut lacks: Vec<(ObjectKey, MissingItem)> = Vec::new();
        for (object, need) in unsendable {
            mine.remove(object);
            // The target may have exactly the needed version.
            let have = theirs.remove(object).unwrap_or(Version::ZERO);
            if have != need {
                lacks.push((object.clone(), MissingItem::new(need, have)));
            }
        }
        let remove: Vec<ObjectKey> =
            theirs.keys().filter(|object| !mine.contains_key(object)).cloned().collect();
        let mut push: Vec<(ObjectKey, Version)> =
            mine.into_iter().filter(|(object, version)| theirs.get(object) != Some(version)).collect();
        if Canary::LeaveClonesOut.is_on() {
            push.retain(|(object, _)| object.snap == SnapId::HEAD);
        }

        if let Some(peer) = self.peering.peers.get_mut(&target) {
            peer.sent_through = end.clone();
            for (object, item) in lacks {
                if !peer.missing.contains(&object) {
                    self.backfill.left_out.insert(object.clone());
                }
                peer.missing.insert(object, item);
            }
        }
        self.mark_all_ops_ready();
        // Removals are sent before any write that may create such an object again.
        if push.is_empty() {
            self.record(target, end, remove);
            return;
        }
        if !remove.is_empty() {
            let missing = Vec::new();
            self.send(target, Body::BackfillProgress { through: begin, remove, missing });
        }
        self.backfill.theirs = theirs;
        let left = push.iter().map(|(object, _)| object.clone()).collect();
        self.backfill.step = Step::Push { end, left, lost: BTreeSet::new() };
        let mut last_head = None;
        for (object, version) in push {
            let head = object.head();
            if last_head.replace(head.clone()) == Some(head) {
                self.recovery.moving.insert(object, Moving::Queued { version });
            } else {
                self.read_to_push(object, version, BTreeSet::from([target]));
            }
        }
    }

    /// Asks the target to record that it is complete up to `end`, once `remove` is deleted and except for
    /// unfound objects.
    fn record(&mut self, target: OsdId, end: Position, remove: Vec<ObjectKey>) {
        let Some(peer) = self.peering.peers.get(&target) else { return };
        let is_in_step = |object: &ObjectKey| !peer.last_backfill.covers(object) && end.covers(object);
        let missing = peer.missing.iter().filter(|(object, _)| is_in_step(object));
        let missing = missing.map(|(object, item)| (object.clone(), item.clone())).collect();
        self.send(target, Body::BackfillProgress { through: end.clone(), remove, missing });
        self.backfill.step = Step::Record { end };
    }

    pub(crate) fn backfill_pushed(&mut self, object: &ObjectKey) {
        if let Step::Push { left, .. } = &mut self.backfill.step {
            let next = left.remove(object).then(|| self.queued_behind(object).next()).flatten();
            if let Some(((next, version), target)) = next.zip(self.backfill.target) {
                self.read_to_push(next, version, BTreeSet::from([target]));
            }
            self.check_pushed();
        }
    }

    /// Handles an object of the step that cannot be read here: it is recovered first, and the step is
    /// repeated. Its newer versions wait for that.
    pub(crate) fn backfill_lost(&mut self, object: &ObjectKey) {
        let newer: Vec<ObjectKey> = self.queued_behind(object).map(|(newer, _)| newer).collect();
        if let Step::Push { left, lost, .. } = &mut self.backfill.step {
            if left.contains(object) {
                for version in newer.iter().chain([object]) {
                    self.recovery.moving.remove(version);
                    lost.extend(left.take(version));
                }
            }
            self.check_pushed();
        }
    }

    fn check_pushed(&mut self) {
        let Step::Push { end, left, lost } = &self.backfill.step else { return };
        let Some(target) = self.backfill.target.filter(|_| left.is_empty()) else { return };
        if !lost.is_empty() {
            // The target has older versions of these objects, so it cannot apply their changes.
            self.undo_step(target);
            return self.next_step();
        }
        let end = end.clone();
        self.record(target, end, Vec::new());
    }

    /// Returns whether the target is still being sent objects that it has missed since an earlier attempt at the
    /// step. They stop being missing when they arrive.
    fn is_sending_beyond(&self, target: OsdId) -> bool {
        let Some(peer) = self.peering.peers.get(&target) else { return false };
        let mut missing = peer.missing.iter().filter(|(object, _)| !peer.last_backfill.covers(object));
        missing.any(|(object, _)| match self.recovery.moving.get(object) {
            Some(Moving::Reading { targets, .. } | Moving::Pushing { targets, .. }) => {
                targets.contains(&target)
            }
            _ => false,
        })
    }

    pub(crate) fn on_backfill_ack(&mut self, from: OsdId, through: &Position) {
        let recorded = matches!(&self.backfill.step, Step::Record { end } if end == through);
        if !recorded || self.backfill.target != Some(from) {
            return;
        }
        let Some(peer) = self.peering.peers.get_mut(&from) else { return };
        peer.last_backfill = through.clone();
        self.backfill.left_out.clear();
        let misses_some = !peer.missing.is_empty();
        let has = |object: &ObjectKey| through.covers(object) && !peer.missing.contains(object);
        if self.recovery.unfound.iter().any(has) {
            self.retry_unfound();
        }
        if misses_some || !self.recovery.unfound.is_empty() {
            self.mark_all_ops_ready();
        }
        if *through == Position::Max {
            // The next target waits for its turn.
            self.release_slots(SlotKind::Backfill);
            self.backfill = Backfill::default();
        } else {
            self.next_step();
        }
    }

    // Target's side.

    pub(crate) fn on_backfill_scan(&mut self, begin: Position, end: Position) {
        if self.state == State::ReplicaActive
            && let Some(to) = self.primary()
        {
            // Pieces of a step that was given up must not be stored behind the listing.
            self.recovery.deltas.cancel(|object| !self.info.last_backfill.covers(object));
            let purpose = Purpose::BackfillScan { to, begin: begin.clone(), end: end.clone() };
            self.list(purpose, begin, end, self.config.backfill_scan_max);
        }
    }

    pub(crate) fn on_backfill_progress(
        &mut self,
        from: OsdId,
        through: Position,
        remove: Vec<ObjectKey>,
        missing: Vec<(ObjectKey, MissingItem)>,
    ) {
        if self.state != State::ReplicaActive {
            return;
        }
        let mut draft = Draft::default();
        // The primary does not know how much this store can remove at once.
        for (n, step) in in_steps(remove, self.config.step_bytes, removal_bytes).into_iter().enumerate() {
            if n > 0 {
                self.persist(std::mem::take(&mut draft));
            }
            draft.objects.extend(step.into_iter().map(StoreChange::Remove));
        }
        self.info.last_backfill = self.info.last_backfill.clone().max(through.clone());
        for (object, item) in missing {
            self.missing.insert(object.clone(), item.clone());
            draft.missing.push((object, Some(item)));
        }
        draft.then.push(OnDurable::send(from, Body::BackfillAck { through }));
        self.persist(draft);
    }
}
