//! Recovery by log: missing objects are pulled to the primary and then pushed to the copies that miss them.
//! An object that an operation waits for comes first.
//!
//! All copies of a version have the same content. So an object can come from several copies: if one cannot
//! read a part, another continues there. Copies that count the object as missing because of damage come last.

use crate::Canary;
use crate::delta::Deltas;
use crate::effect::{Effect, MonitorRequest};
use crate::event::{ListRange, ReadToken, SlotKind};
use crate::message::Body;
use crate::missing::{MissingItem, MissingSet};
use crate::patch::{Patch, outdated_head};
use crate::peering::{Peer, unsettled};
use crate::piece::{Piece, Progress};
use crate::revert::Revert;
use crate::unreadable::Unreadable;
use crate::version::{Position, Version};
use crate::{Draft, OnDurable, Pg, State, StoreChange};
use cairn_types::{ObjectKey, OsdId};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// Recovery in progress, and pending reads of the driver.
#[derive(Clone, Debug)]
pub(crate) struct Recovery {
    /// Limit of objects recovered at once, besides those that an operation waits for.
    pub limit: usize,
    /// Objects in progress.
    pub moving: BTreeMap<ObjectKey, Moving>,
    /// Objects that an operation waits for.
    urgent: BTreeSet<ObjectKey>,
    /// Objects that no known copy has.
    pub unfound: BTreeSet<ObjectKey>,
    /// Parts (offset, length) of damaged objects that no copy has. The objects are recovered without them.
    pub lost: BTreeMap<ObjectKey, Vec<(u64, u64)>>,
    /// Copies that cannot send the next piece of the object.
    tried: BTreeMap<ObjectKey, BTreeSet<OsdId>>,
    /// Whether a copy has refused for lack of space, and recovery has not ended since. Backfills do not wait then:
    /// they may be what frees the space, or what lets the group serve.
    pub lacks_space: bool,
    pub deltas: Deltas,
    pub revert: Option<Box<Revert>>,
    pub unreadable: Unreadable,
    reads: BTreeMap<ReadToken, Purpose>,
    next_read: u64,
}

/// Stage of an object's recovery.
#[derive(Clone, Debug)]
pub(crate) enum Moving {
    /// The piece at `next` was requested from `from`, or will be when the previous one is durable here.
    Pulling { from: OsdId, need: Version, next: Progress },
    /// `from` was asked whether it can read the result of its rolled-back changes, which has this version.
    Redoing { from: OsdId, version: Version },
    /// Rolled-back changes were applied again and are not durable everywhere.
    Redone,
    /// A scrub compares the copies, or the object is being reverted.
    Held,
    /// The last piece has arrived and is not durable yet.
    Storing,
    /// A backfill sends this version when the older ones have arrived.
    Queued { version: Version },
    /// A piece is being read here for these copies.
    Reading { targets: BTreeSet<OsdId>, version: Version },
    /// A piece was sent to `targets`. Those in `waiting` have not confirmed that it is durable. The next
    /// piece begins at `next`. `is_refused`: one of them cannot use the delta.
    Pushing {
        targets: BTreeSet<OsdId>,
        waiting: BTreeSet<OsdId>,
        version: Version,
        next: Option<Progress>,
        is_refused: bool,
    },
}

/// Piece to read.
pub(crate) struct Wanted {
    pub from: Progress,
    /// A store with this limit must be able to store the piece in one transaction.
    pub step_bytes: u32,
    /// Ranges to leave out.
    pub lost: Vec<(u64, u64)>,
    pub is_delta: bool,
    pub patch: Option<Patch>,
}

impl Wanted {
    /// Piece with all its data, for this copy.
    pub fn all_from(from: Progress) -> Wanted {
        Wanted { from, step_bytes: u32::MAX, lost: Vec::new(), is_delta: false, patch: None }
    }
}

/// Purpose of a read.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    Push(ObjectKey),
    /// To answer a pull.
    Pull {
        to: OsdId,
        object: ObjectKey,
        need: Version,
    },
    /// To recover the object here from the undamaged parts of its own copy.
    PullHere {
        object: ObjectKey,
        need: Version,
    },
    /// To check whether changes that were rolled back here can be applied again.
    Redo(ObjectKey),
    /// To find the objects to scrub.
    Scrub,
    /// To compare the copies of an object for a scrub.
    ScrubObject {
        to: OsdId,
        object: ObjectKey,
        round: u64,
    },
    /// To find the end of the next step of the backfill.
    BackfillNext,
    /// For the primary's side of the comparison.
    BackfillMine,
    /// For the target's side of the comparison.
    BackfillScan {
        to: OsdId,
        begin: Position,
        end: Position,
    },
}

impl Recovery {
    pub fn new(limit: usize) -> Recovery {
        Recovery {
            limit: limit.max(1),
            moving: BTreeMap::new(),
            urgent: BTreeSet::new(),
            unfound: BTreeSet::new(),
            lost: BTreeMap::new(),
            tried: BTreeMap::new(),
            lacks_space: false,
            deltas: Deltas::default(),
            revert: None,
            unreadable: Unreadable::default(),
            reads: BTreeMap::new(),
            next_read: 0,
        }
    }

    /// Starts anew in a new interval. Tokens continue to count, so that answers to old reads are recognised.
    pub fn reset(&mut self) {
        *self = Recovery { next_read: self.next_read, ..Recovery::new(self.limit) };
    }

    /// Records that rolled-back changes of an object are applied again. Other recovery of the object has to
    /// wait.
    pub fn begin_redone(&mut self, object: ObjectKey) {
        self.tried.remove(&object);
        self.moving.insert(object, Moving::Redone);
    }

    /// Records that the changes are durable everywhere.
    pub fn end_redone(&mut self, object: &ObjectKey) {
        if matches!(self.moving.get(object), Some(Moving::Redone)) {
            self.moving.remove(object);
        }
    }

    /// Returns whether nothing is in progress.
    pub fn is_idle(&self) -> bool {
        self.moving.is_empty()
    }

    /// Returns whether no known copy has any of these objects.
    pub fn is_unfound(&self, missing: &MissingSet) -> bool {
        let unfound = &self.unfound;
        missing.len() <= unfound.len() && missing.iter().all(|(object, _)| unfound.contains(object))
    }

    pub fn next_token(&mut self) -> ReadToken {
        self.next_read += 1;
        ReadToken(self.next_read)
    }

    pub fn token(&mut self, purpose: Purpose) -> ReadToken {
        let token = self.next_token();
        self.reads.insert(token, purpose);
        token
    }

    /// Purpose of an answered read; `None` if it belongs to an earlier interval.
    pub fn finish_read(&mut self, token: ReadToken) -> Option<Purpose> {
        self.reads.remove(&token)
    }
}

impl Pg {
    /// Number of copies of objects that members miss or that are not durable yet. It includes objects that
    /// are being stored here, and changes that were rolled back and are applied again.
    pub(crate) fn degraded_copies(&self) -> usize {
        let missing: usize = self.peering.peers.values().map(|peer| peer.missing.len()).sum();
        let moving = self.recovery.moving.values();
        missing
            + moving.filter(|moving| matches!(moving, Moving::Storing)).count()
            + self.replication.redone()
    }

    /// Returns whether a copy that should have the object misses it.
    pub fn is_degraded(&self, object: &ObjectKey) -> bool {
        self.missing.contains(object) || self.peering.peers.values().any(|peer| peer.missing.contains(object))
    }

    /// Returns whether every copy that should have the object has it, and none is on its way.
    pub fn is_everywhere(&self, object: &ObjectKey) -> bool {
        !self.is_degraded(object) && !self.is_moving(object) && !self.backfill.blocks(object)
    }

    /// Returns whether the object is being transferred, so that it must not change.
    pub fn is_moving(&self, object: &ObjectKey) -> bool {
        self.recovery.moving.contains_key(object)
    }

    /// Returns whether the object was pulled and is not durable here yet.
    pub(crate) fn is_arriving(&self, object: &ObjectKey) -> bool {
        matches!(self.recovery.moving.get(object), Some(Moving::Storing))
    }

    /// Objects that were pulled and are not durable here yet. They are no longer missing, but a query of the store
    /// may not find them.
    pub fn arriving(&self) -> impl Iterator<Item = &ObjectKey> {
        self.recovery.moving.keys().filter(|object| self.is_arriving(object))
    }

    /// Returns whether nothing is missing on any copy.
    pub(crate) fn is_recovered(&self) -> bool {
        self.missing.is_empty() && self.degraded_copies() == 0 && self.recovery.moving.is_empty()
    }

    pub(crate) fn recover_first(&mut self, object: &ObjectKey) {
        if !self.is_moving(object) {
            self.recovery.urgent.insert(object.clone());
        }
    }

    /// Returns whether every object that some copy has is recovered.
    pub(crate) fn is_recovered_but_unfound(&self) -> bool {
        self.recovery.moving.is_empty() && self.replication.redone() == 0 && self.misses_only_unfound()
    }

    fn misses_only_unfound(&self) -> bool {
        self.recovery.is_unfound(&self.missing)
            && self.peering.peers.values().all(|peer| self.recovery.is_unfound(&peer.missing))
    }

    /// Returns whether the object is being sent to other copies.
    pub fn is_being_pushed(&self, object: &ObjectKey) -> bool {
        matches!(
            self.recovery.moving.get(object),
            Some(Moving::Queued { .. } | Moving::Reading { .. } | Moving::Pushing { .. })
        )
    }

    /// Returns whether the object can be sent to this copy now. What a step of a backfill has left out waits
    /// until the target has recorded it as missing.
    pub(crate) fn may_push(&self, peer: &Peer, object: &ObjectKey) -> bool {
        peer.missing.contains(object) && (peer.last_backfill.covers(object) || !self.backfill.has_compared())
    }

    /// Starts as many recoveries as allowed. An object that an operation waits for needs no slot.
    pub(crate) fn recover(&mut self) {
        if self.state != State::Active {
            return;
        }
        while let Some(object) = self.recovery.urgent.pop_first() {
            self.start_recovery(&object);
        }
        if self.recovery.lacks_space {
            self.recovery.lacks_space = !self.misses_only_unfound();
        } else if !self.recovery.is_idle() && self.is_relocating() && !self.misses_only_unfound() {
            // Only the holder of a slot learns that a piece waits for space.
            self.has_recovery_slots();
        }
        while self.recovery.moving.len() < self.recovery.limit {
            let Some(next) = self.next_to_recover() else {
                if self.recovery.moving.is_empty() {
                    self.release_slots(SlotKind::Recovery);
                }
                return;
            };
            // Clients' writes may wait for a step of the backfill, and the step for this object.
            let is_in_step = self.backfill.is_moving() && !self.recovery.lacks_space;
            if !is_in_step && !self.has_recovery_slots() {
                return;
            }
            self.start_recovery(&next);
        }
    }

    /// Returns whether all copies that miss objects have granted a slot. If not, the slots are requested.
    fn has_recovery_slots(&mut self) -> bool {
        let unfound = &self.recovery.unfound;
        let lacks = |peer: &Peer| peer.missing.oldest_first().any(|object| !unfound.contains(object));
        let peers = self.peering.peers.iter();
        let others = peers.filter_map(|(osd, peer)| lacks(peer).then_some(*osd)).collect();
        self.has_slots(SlotKind::Recovery, others, self.slot_priority())
    }

    /// Returns whether a backfill or a change of the acting set follows the recovery.
    fn is_relocating(&self) -> bool {
        self.peering.has_backfill_targets() || self.map.as_ref().is_some_and(|map| unsettled(map).is_some())
    }

    fn next_to_recover(&self) -> Option<ObjectKey> {
        let idle = |object: &&ObjectKey| {
            !self.is_moving(object)
                && !self.is_unfound(object)
                && !self.is_moving(&self.first_to_recover(object))
        };
        let of_peer = |peer: &Peer| {
            let mut missing = peer.missing.oldest_first().filter(idle);
            missing.find(|object| self.may_push(peer, object)).cloned()
        };
        let own = self.missing.oldest_first().find(idle).cloned();
        own.or_else(|| self.peering.peers.values().find_map(of_peer))
    }

    pub(crate) fn start_recovery(&mut self, object: &ObjectKey) {
        if self.is_moving(object) || self.recovery.unfound.contains(object) {
            return;
        }
        let object = &self.first_to_recover(object);
        if self.is_moving(object) {
            return;
        }
        if let Some(need) = self.missing.get(object).map(|item| item.need) {
            self.backfill.will_change(object);
            let source = self.find_source(object, need);
            if source.is_none() {
                // A copy that appears later may have these parts.
                self.recovery.lost.remove(object);
            }
            match source {
                Some(from) => {
                    // Another copy may have sent the beginning.
                    let received = self.partial.get(object).and_then(Option::as_ref);
                    let next = received.filter(|(version, _)| *version == need).map(|(_, next)| next.clone());
                    let next = next.unwrap_or(Progress::START);
                    self.recovery.moving.insert(object.clone(), Moving::Pulling { from, need, next });
                    self.pull_next(object);
                }
                None if self.begin_redo(object) => {}
                None => {
                    self.recovery.unfound.insert(object.clone());
                    self.suspect_read_errors(object, need);
                    self.refuse_unfound(object);
                    // An operation may wait for this version of its object.
                    self.ops.mark_ready(object);
                }
            }
            return;
        }
        let missing = |(osd, peer): (&OsdId, &Peer)| {
            let item = peer.missing.get(object).filter(|_| self.may_push(peer, object))?;
            Some((*osd, item.need))
        };
        let missing: Vec<(OsdId, Version)> = self.peering.peers.iter().filter_map(missing).collect();
        if let Some((_, version)) = missing.first().copied() {
            self.read_to_push(object.clone(), version, missing.into_iter().map(|(osd, _)| osd).collect());
        }
    }

    /// Copy that should have the object: members first, then strays, then damaged copies. Its answer shows
    /// whether it really does.
    pub(crate) fn find_source(&self, object: &ObjectKey, need: Version) -> Option<OsdId> {
        let tried = self.recovery.tried.get(object);
        let untried = |osd: &OsdId| !tried.is_some_and(|tried| tried.contains(osd));
        let members = self.peering.peers.iter();
        let member = members
            .filter(|(_, peer)| !peer.missing.contains(object) && peer.last_backfill.covers(object))
            .map(|(osd, _)| *osd)
            .find(untried);
        let mut strays = self.peering.strays().filter(|(_, info)| info.last_backfill.covers(object));
        let intact = member.or_else(|| strays.find_map(|(osd, _)| Some(osd).filter(untried)));
        intact.or_else(|| {
            let peers = self.peering.peers.iter().map(|(osd, peer)| (*osd, &peer.missing));
            let all = peers.chain([(self.whoami, &self.missing)]);
            let may_have_parts = |(osd, missing): (OsdId, &MissingSet)| {
                missing.get(object).is_some_and(|item| item.may_be_damaged(need)).then_some(osd)
            };
            all.filter_map(may_have_parts).find(untried)
        })
    }

    /// Requests the next piece of an object that is being pulled.
    pub(crate) fn pull_next(&mut self, object: &ObjectKey) {
        let Some(Moving::Pulling { from, need, next }) = self.recovery.moving.get(object).cloned() else {
            return;
        };
        if from == self.whoami {
            let (purpose, lost) =
                (Purpose::PullHere { object: object.clone(), need }, self.lost_parts(object));
            self.read(
                purpose,
                object.clone(),
                Wanted { lost, is_delta: self.wants_delta(object), ..Wanted::all_from(next) },
            );
        } else {
            self.send(from, self.pull(object, need, next, self.wants_delta(object)));
        }
    }

    /// Request for the piece that begins at `from`.
    pub(crate) fn pull(&self, object: &ObjectKey, need: Version, from: Progress, is_delta: bool) -> Body {
        let lost = self.lost_parts(object);
        let have = if is_delta { outdated_head(&self.missing, object) } else { Version::ZERO };
        Body::Pull { object: object.clone(), need, from, step_bytes: self.step_bytes(), lost, is_delta, have }
    }

    fn lost_parts(&self, object: &ObjectKey) -> Vec<(u64, u64)> {
        self.recovery.lost.get(object).cloned().unwrap_or_default()
    }

    /// Largest piece that this copy accepts, bytes.
    pub(crate) fn step_bytes(&self) -> u32 {
        u32::try_from(self.config.step_bytes).unwrap_or(u32::MAX)
    }

    pub(crate) fn read_to_push(&mut self, object: ObjectKey, version: Version, targets: BTreeSet<OsdId>) {
        self.recovery.deltas.refused.remove(&object);
        self.read_piece_to_push(object, version, targets, Progress::START);
    }

    fn read_piece_to_push(
        &mut self,
        object: ObjectKey,
        version: Version,
        targets: BTreeSet<OsdId>,
        from: Progress,
    ) {
        let peers = targets.iter().filter_map(|osd| self.peering.peers.get(osd));
        let mut heads = targets.iter().filter_map(|osd| {
            let missed = outdated_head(&self.peering.peers.get(osd)?.missing, &object);
            Some(self.backfill.outdated_head(*osd, &object).unwrap_or(missed))
        });
        let have = heads.next().filter(|have| heads.all(|other| other == *have));
        let patch = have.and_then(|have| self.patch(&object, version, have));
        let step_bytes = peers.map(|peer| peer.step_bytes).min().unwrap_or(u32::MAX);
        self.recovery.moving.insert(object.clone(), Moving::Reading { targets, version });
        let wanted =
            Wanted { step_bytes, is_delta: self.wants_delta(&object), patch, ..Wanted::all_from(from) };
        self.read(Purpose::Push(object.clone()), object, wanted);
    }

    pub(crate) fn read(&mut self, purpose: Purpose, object: ObjectKey, wanted: Wanted) {
        let Wanted { from, step_bytes, lost, is_delta, patch } = wanted;
        let token = self.recovery.token(purpose);
        let step_bytes = self.config.step_bytes.min(step_bytes as usize);
        let is_delta = is_delta && lost.is_empty();
        let patch = patch.filter(|_| is_delta);
        self.out.push(Effect::ReadObject { token, object, from, step_bytes, lost, is_delta, patch });
    }

    pub(crate) fn read_for_pull(&mut self, to: OsdId, object: ObjectKey, need: Version, wanted: Wanted) {
        // A redo asks for the result of rolled-back changes, and a revert for an outdated version.
        let is_useless = |item: &MissingItem| item.have != need && !item.may_be_damaged(need);
        if self.missing.get(&object).is_some_and(is_useless) {
            self.send(to, Body::PullFailed { object, need });
            return;
        }
        self.read(Purpose::Pull { to, object: object.clone(), need }, object, wanted);
    }

    /// Reports to the primary that a pull failed. If this copy should have the object, its loss is durable
    /// here first, so that the object is pushed here, too. `label` is stored with the loss.
    pub(crate) fn pull_failed(
        &mut self,
        to: OsdId,
        object: ObjectKey,
        need: Version,
        label: Option<StoreChange>,
    ) {
        let is_member = self.state == State::ReplicaActive && self.info.last_backfill.covers(&object);
        let logged = self.log.object_version(&object);
        let is_current = logged.map_or(need <= self.log.tail(), |version| version == need);
        let failed = Body::PullFailed { object: object.clone(), need };
        let mut draft =
            Draft { then: SmallVec::from([OnDurable::send(to, failed.clone())]), ..Draft::default() };
        if self.missing.get(&object).is_some_and(|item| item.have == need) {
            // This was the result of rolled-back changes. It must not count as present when they are applied
            // again.
            self.missing.forget_stored(&object);
            let item = self.missing.get(&object).cloned();
            draft.missing.push((object, item));
            self.persist(draft);
        } else if is_member && is_current && !self.missing.contains(&object) {
            draft.objects.extend(label);
            self.lost_here(object, need, draft);
        } else {
            self.send(to, failed);
        }
    }

    pub(crate) fn list(&mut self, purpose: Purpose, begin: Position, end: Position, limit: usize) {
        let token = self.recovery.token(purpose);
        self.out.push(Effect::List { token, range: ListRange { begin, end, limit } });
    }

    pub(crate) fn on_object_read(&mut self, token: ReadToken, found: Option<(Version, Piece)>) {
        match self.recovery.finish_read(token) {
            Some(Purpose::Push(object)) => self.push(object, found),
            Some(Purpose::Redo(object)) => self.redo_read(&object, found.map(|(version, _)| version)),
            Some(Purpose::Pull { to, object, need }) => match found {
                Some((version, piece)) if version == need => {
                    self.send(to, Body::Push { object, version, piece })
                }
                _ => self.pull_failed(to, object, need, None),
            },
            Some(Purpose::PullHere { object, need }) => match found {
                Some((version, piece)) if version == need => {
                    self.on_piece(self.whoami, object, version, piece)
                }
                _ => self.on_pull_failed(self.whoami, &object, need),
            },
            _ => {}
        }
        self.work();
    }

    pub(crate) fn on_listed(&mut self, token: ReadToken, objects: Vec<(ObjectKey, Version)>) {
        match self.recovery.finish_read(token) {
            Some(Purpose::Scrub) => self.scrub_listed(objects),
            Some(purpose) => self.backfill_listed(purpose, objects),
            None => {}
        }
        self.work();
    }

    fn push(&mut self, object: ObjectKey, found: Option<(Version, Piece)>) {
        let Some(Moving::Reading { targets, version }) = self.recovery.moving.remove(&object) else { return };
        match found {
            Some((stored, piece)) if stored == version => {
                for osd in &targets {
                    self.send(*osd, Body::Push { object: object.clone(), version, piece: piece.clone() });
                }
                let (waiting, next) = (targets.clone(), piece.next);
                // A deletion may go ahead now.
                self.ops.mark_ready(&object);
                let pushing = Moving::Pushing { targets, waiting, version, next, is_refused: false };
                self.recovery.moving.insert(object, pushing);
            }
            // The object cannot be read here, so it is missing here, too, and is pulled from another copy.
            _ => {
                if self.backfill.blocks(&object) {
                    self.recovery.unreadable.unsent.insert(object.clone());
                }
                self.backfill_lost(&object);
                self.ops.mark_ready(&object);
                self.lost_here(object, version, Draft::default());
            }
        }
    }

    /// Marks an object as missing because its stored data is unusable.
    pub(crate) fn lost_here(&mut self, object: ObjectKey, need: Version, mut draft: Draft) {
        let item = MissingItem::new(need, Version::ZERO);
        self.missing.insert(object.clone(), item.clone());
        draft.missing.push((object.clone(), Some(item)));
        self.persist(draft);
        self.out.push(Effect::Damaged(object));
    }

    /// Returns whether this is the piece that was requested.
    pub(crate) fn is_pulling(
        &self,
        from: OsdId,
        object: &ObjectKey,
        version: Version,
        piece: &Piece,
    ) -> bool {
        matches!(self.recovery.moving.get(object),
            Some(Moving::Pulling { from: source, need, next })
                if *source == from && *need == version && *next == piece.from)
    }

    /// Handles a piece of a pulled object.
    pub(crate) fn on_pulled(&mut self, from: OsdId, object: ObjectKey, version: Version, piece: Piece) {
        if self.next_of_base(from, &object, version) == Some(&piece.from) && piece.bases.is_empty() {
            return self.on_piece_of_base(version, piece);
        }
        if !self.is_pulling(from, &object, version, &piece) {
            return self.redo_pulled(from, &object, version);
        }
        let (moving, then) = match &piece.next {
            // The next piece is requested when this one is durable, so that only one piece of an object is in
            // memory.
            Some(next) => {
                let next = next.clone();
                (Moving::Pulling { from, need: version, next }, OnDurable::PullNext(object.clone()))
            }
            None => (Moving::Storing, OnDurable::Recovered(object.clone())),
        };
        self.recovery.moving.insert(object.clone(), moving);
        // Those that could not send this piece may have the next one.
        self.recovery.tried.remove(&object);
        self.backfill.will_change(&object);
        let is_early = piece.next.is_none() && Canary::ReadBeforeDurable.is_on();
        let draft = Draft { then: SmallVec::from([then]), ..Draft::default() };
        self.put(object.clone(), version, piece, draft);
        if is_early {
            self.recovered_here(&object);
        }
    }

    pub(crate) fn recovered_here(&mut self, object: &ObjectKey) {
        self.recovery.moving.remove(object);
        self.recovery.tried.remove(object);
        self.recovery.lost.remove(object);
        self.recovery.unreadable.unsent.remove(object);
        self.scrub.recovered(object);
        self.ops.mark_ready(object);
        self.start_recovery(object);
    }

    /// Begins the recovery of an object anew that was unfound, because more is known about its copies.
    pub(crate) fn retry(&mut self, object: &ObjectKey) {
        if self.recovery.unfound.remove(object) {
            self.recovery.tried.remove(object);
        }
    }

    pub(crate) fn on_pull_failed(&mut self, from: OsdId, object: &ObjectKey, need: Version) {
        if self.on_marked_missing(from, object, need) {
            return;
        }
        if self.next_of_base(from, object, need).is_some() {
            return self.on_base_failed();
        }
        let asked = matches!(self.recovery.moving.get(object),
            Some(Moving::Pulling { from: source, need: asked, .. }) if *source == from && *asked == need);
        if asked {
            self.recovery.moving.remove(object);
            self.recovery.tried.entry(object.clone()).or_default().insert(from);
            if let Some(peer) =
                self.peering.peers.get_mut(&from).filter(|peer| peer.last_backfill.covers(object))
            {
                let missed = peer.missing.get(object).and_then(|item| item.missed.clone());
                peer.missing
                    .insert(object.clone(), MissingItem { missed, ..MissingItem::new(need, Version::ZERO) });
            }
            self.start_recovery(object);
        } else {
            self.redo_pull_failed(from, object, need);
        }
    }

    /// Handles a pushed piece as a replica.
    pub(crate) fn on_push(&mut self, from: OsdId, object: ObjectKey, version: Version, piece: Piece) {
        if self.state != State::ReplicaActive {
            return;
        }
        let wanted = self.missing.get(&object).is_some_and(|item| item.need == version);
        let is_of_use = wanted || !self.info.last_backfill.covers(&object);
        if !is_of_use || !self.continues(&object, version, &piece) {
            return;
        }
        let mut draft = Draft::default();
        let reply = Body::PushReply { object: object.clone(), version, next: piece.next.clone() };
        draft.then.push(OnDurable::send(from, reply));
        self.put(object, version, piece, draft);
    }

    pub(crate) fn on_push_reply(
        &mut self,
        from: OsdId,
        object: &ObjectKey,
        version: Version,
        next: Option<Progress>,
        is_stored: bool,
    ) {
        let Some(Moving::Pushing { targets, waiting, version: pushed, next: expected, is_refused }) =
            self.recovery.moving.get_mut(object)
        else {
            return;
        };
        if *pushed != version || *expected != next || !waiting.remove(&from) {
            return;
        }
        *is_refused |= !is_stored;
        let (is_refused, is_complete) = (*is_refused, is_stored && next.is_none());
        if is_complete {
            targets.remove(&from);
        }
        let targets = waiting.is_empty().then(|| std::mem::take(targets));
        if is_complete && let Some(peer) = self.peering.peers.get_mut(&from) {
            peer.missing.remove(object);
        }
        match (targets, next) {
            (None, _) => {}
            // Other targets may have stored the delta, and a piece with all data may end elsewhere.
            (Some(targets), _) if is_refused => {
                self.recovery.deltas.refused.insert(object.clone());
                self.read_piece_to_push(object.clone(), version, targets, Progress::START);
            }
            (Some(targets), Some(next)) => {
                self.read_piece_to_push(object.clone(), version, targets, next);
            }
            (Some(_), None) => {
                self.recovery.deltas.refused.remove(object);
                self.recovery.moving.remove(object);
                self.ops.mark_ready(object);
                self.backfill_pushed(object);
            }
        }
    }

    /// Retries unfound objects, because an OSD that may have them has appeared.
    pub(crate) fn retry_unfound(&mut self) {
        self.recovery.unfound.clear();
        self.recovery.tried.clear();
        self.mark_all_ops_ready();
    }

    /// Retries pulls with other copies if their OSD went down.
    pub(crate) fn retry_pulls(&mut self) {
        let Some(map) = &self.map else { return };
        let known: BTreeSet<OsdId> =
            self.peering.peers.keys().copied().chain(self.peering.strays().map(|(osd, _)| osd)).collect();
        self.recovery.moving.retain(|object, moving| match moving {
            Moving::Pulling { from, .. }
                if *from != self.whoami && (!known.contains(from) || !map.osd(*from).up) =>
            {
                self.recovery.urgent.insert(object.clone());
                false
            }
            _ => true,
        });
    }

    /// Acting set that must not wait for the end of recovery and backfills, which may never come.
    fn early_acting_set(&self) -> Option<Vec<OsdId>> {
        let map = self.map.as_ref()?;
        if self.recovery.lacks_space && !self.peering.has_backfill_targets() {
            // This may leave the full copy behind. As a stray it keeps its objects until the group is clean.
            return unsettled(map);
        }
        if self.has_min_size() || Canary::AwaitBlockedRecovery.is_on() {
            return None;
        }
        let complete = self.peering.peers.iter().filter(|(_, peer)| peer.last_backfill == Position::Max);
        let acting: Vec<OsdId> = [self.whoami].into_iter().chain(complete.map(|(osd, _)| *osd)).collect();
        (acting.len() >= map.min_size).then_some(acting)
    }

    /// Finishes recovery. If the acting set is temporary, returns it to CRUSH as far as CRUSH has `size`
    /// OSDs. Otherwise marks the group as clean.
    pub(crate) fn finish_recovery(&mut self) {
        if self.state != State::Active {
            return;
        }
        if !self.is_recovered() || self.peering.has_backfill_targets() {
            if let Some(pg_temp) = self.early_acting_set().filter(|_| !self.has_monitor_request()) {
                self.ask_monitor(MonitorRequest::PgTemp(pg_temp));
            }
            return;
        }
        let Some(map) = &self.map else { return };
        if let Some(pg_temp) = unsettled(map) {
            if !self.has_monitor_request() {
                self.ask_monitor(MonitorRequest::PgTemp(pg_temp));
            }
            return;
        }
        if map.acting.len() < map.size || !self.has_min_size() {
            return;
        }
        if !self.peering.marked_clean {
            self.peering.marked_clean = true;
            self.info.history.last_epoch_clean = self.epoch();
            let history = self.info.history;
            self.merge_history(&history);
            self.past_dirty |= self.past.trim(&self.info.history);
            self.persist(Draft::default());
            self.share_history();
        }
        let strays: Vec<OsdId> = self.peering.strays().map(|(osd, _)| osd).collect();
        for osd in strays {
            self.send(osd, Body::RemoveCopy);
            self.peering.forget_stray(osd);
        }
    }
}
