//! Scrub: all copies of an object are read completely and compared.
//!
//! The driver requests one object after another ([`crate::Event::Scrub`]), and so sets the pace. For each
//! object:
//!
//! 1. All copies read it, while clients use it. If they are equal, that is all.
//! 2. Otherwise it may have changed meanwhile. Writes to it are held until all copies have read it again.
//! 3. A copy that is damaged, or that differs from the others, counts the object as missing, durably.
//!    Recovery then replaces it, and combines copies that are damaged in different places.
//!
//! Parts that no copy has are *lost*: the object is recovered without them and says so, until they are written
//! again. The group is `inconsistent` then. So it is if it is unknown which copy is right; nothing is changed in
//! that case.
//!
//! An object of which clients have found before that every copy is damaged is unfound. Its copies are compared in
//! the same way when no OSD is left that could have another one ([`crate::Event::SalvageUnfound`]). Only that gives
//! up parts of an undersized group, or after read errors of a device, which first get time to pass. They give up nothing
//! if the object can be [reinstated](crate::unreadable).

use crate::Canary;
use crate::effect::{Effect, Scrubbed};
use crate::event::ReadToken;
use crate::message::Body;
use crate::missing::MissingItem;
use crate::recovery::{Moving, Purpose};
use crate::revert::FIRST_ROUND;
use crate::version::{Position, Version};
use crate::{Draft, Pg, State, StoreChange};
use cairn_core::Steady;
use cairn_types::{ObjectKey, OsdId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Objects in one listing.
const PAGE_LEN: usize = 128;
/// Most lost ranges that a recovery leaves out: more than every second block of the largest object.
pub const LOST_MAX: usize = 2_048;
/// Most objects that wait to be compared because a read found damage. A later read names the others again.
const SUSPECTS_MAX: usize = 64;
/// Time that read errors of devices get to pass, and the shortest pause between two attempts, milliseconds.
const READ_ERROR_GRACE_MS: u64 = 600_000;
const READ_AGAIN_MS: u64 = 5_000;

/// State of one copy of an object, as a complete read found it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum CopyState {
    /// The object does not exist.
    Absent,
    /// The object changed while it was read.
    Changed,
    /// Its version, attributes or omap cannot be read.
    Unreadable,
    /// The object was read.
    Read {
        /// Stored version.
        version: Version,
        /// Size, bytes.
        len: u64,
        /// Checksum of data, attributes and omap. It is the same for zeros and holes. If a part is damaged, only
        /// [`CopyState::READ_ERROR`] has a meaning.
        digest: u32,
        /// Ranges of the data that cannot be read: (offset, length), ascending.
        damaged: Vec<(u64, u64)>,
        /// Whether parts of the object are lost on every copy.
        has_lost: bool,
    },
}

impl CopyState {
    /// Digest of a damaged copy whose device has failed a read. Earlier releases ignore it, so it needs no level.
    pub const READ_ERROR: u32 = u32::MAX;

    pub(crate) fn has_read_error(&self) -> bool {
        !self.is_intact() && matches!(self, CopyState::Read { digest: CopyState::READ_ERROR, .. })
    }

    /// Returns whether the object is undamaged, or does not exist.
    fn is_intact(&self) -> bool {
        match self {
            CopyState::Absent => true,
            CopyState::Changed | CopyState::Unreadable => false,
            CopyState::Read { damaged, .. } => damaged.is_empty(),
        }
    }

    /// Returns whether the object says that parts of it are lost.
    fn has_lost(&self) -> bool {
        matches!(self, CopyState::Read { has_lost: true, .. })
    }

    /// Stored version, [`Version::ZERO`] if the object does not exist.
    fn version(&self) -> Option<Version> {
        match self {
            CopyState::Absent => Some(Version::ZERO),
            CopyState::Changed | CopyState::Unreadable => None,
            CopyState::Read { version, .. } => Some(*version),
        }
    }

    fn len(&self) -> u64 {
        if let CopyState::Read { len, .. } = self { *len } else { 0 }
    }
}

/// Scrub of a group, driven by its primary.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scrub {
    pub is_running: bool,
    /// Objects of the last listing that were not compared yet.
    page: VecDeque<ObjectKey>,
    /// Last object of that listing, if there are more.
    more_after: Option<ObjectKey>,
    is_listing: bool,
    /// The object that was last taken from a listing.
    pub in_turn: Option<ObjectKey>,
    comparison: Option<Comparison>,
    /// Number of the latest comparison. Answers to earlier ones are void.
    round: u64,
    /// Whether this scrub has found an object that cannot be repaired.
    found_inconsistent: bool,
    /// Whether the last complete scrub found one.
    was_inconsistent: bool,
    /// Unfound objects of which no other OSD can have a copy. Their copies are compared next.
    to_salvage: VecDeque<ObjectKey>,
    /// Unfound objects whose copies were compared.
    salvaged: BTreeMap<ObjectKey, Salvage>,
    /// Objects that a replica could not read.
    suspects: BTreeSet<ObjectKey>,
    /// The object that this copy has read last, and its version, unless it was damaged.
    intact: Option<(ObjectKey, Version)>,
}

/// Attempts to recover what is left of an unfound object.
#[derive(Clone, Copy, Debug)]
struct Salvage {
    since: Steady,
    /// When the next one is due. There is none if no copy has the needed version.
    next: Option<Steady>,
    /// Since when each of them has met a read error.
    failing_since: Option<Steady>,
}

/// Comparison of the copies of one object.
#[derive(Clone, Debug)]
struct Comparison {
    object: ObjectKey,
    stage: Stage,
    /// Copies that have not answered.
    waiting: BTreeSet<OsdId>,
    found: BTreeMap<OsdId, CopyState>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The copies read the object, which may change.
    Open,
    /// Writes are held, and those in flight become durable.
    Draining,
    /// The copies read the object again.
    Held,
    /// The copies read an object that none of them could send, only to find read errors that they share.
    Check,
    /// Damaged copies record that they miss the object in this version.
    Marking(Version),
}

impl Scrub {
    /// Whether copies are being compared, or are to be as soon as possible.
    pub fn has_work(&self) -> bool {
        self.comparison.is_some() || !self.suspects.is_empty() || !self.to_salvage.is_empty()
    }

    /// Starts anew in a new interval. Rounds continue to count.
    pub fn reset(&mut self) {
        *self = Scrub { round: self.round, ..Scrub::default() };
    }

    /// Has the copies of an object compared soon.
    pub fn suspect(&mut self, object: ObjectKey) {
        if self.suspects.len() < SUSPECTS_MAX {
            self.suspects.insert(object);
        }
    }

    /// Notes that an object is recovered or given up. It may be damaged again, and then has to be salvaged again.
    pub fn recovered(&mut self, object: &ObjectKey) {
        self.salvaged.remove(object);
    }

    /// Returns whether an object is damaged or differs on its copies, and cannot be repaired.
    pub fn is_inconsistent(&self) -> bool {
        self.found_inconsistent || self.was_inconsistent
    }
}

/// What has to be done with the copies of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Verdict {
    /// Version that the copies should have.
    need: Version,
    /// Copies that are damaged or have something else.
    wrong: BTreeSet<OsdId>,
    /// Ranges that no copy has.
    lost: Vec<(u64, u64)>,
}

/// Compares the copies of an object. `None` if it is unknown which one is right.
fn judge(found: &BTreeMap<OsdId, CopyState>, logged: Option<Version>) -> Option<Verdict> {
    // Damage does not change a version, so no older copy may replace a damaged one.
    let newest = |is_intact: bool| {
        found.values().filter(|copy| copy.is_intact() == is_intact).filter_map(CopyState::version).max()
    };
    let logged =
        logged.or(newest(false).filter(|damaged| newest(true).is_some_and(|intact| intact < *damaged)));
    let fits = |copy: &&CopyState| logged.is_none_or(|version| copy.version() == Some(version));
    let mut votes: BTreeMap<&CopyState, usize> = BTreeMap::new();
    for copy in found.values().filter(|copy| copy.is_intact()).filter(fits) {
        *votes.entry(copy).or_default() += 1;
    }
    let most = votes.values().max().copied().unwrap_or_default();
    let mut best = votes.iter().filter(|(_, count)| **count == most).map(|(copy, _)| *copy);
    match (best.next(), best.next()) {
        (Some(right), None) => {
            let version = right.version().filter(|version| *version != Version::ZERO)?;
            let wrong = found.iter().filter(|(_, copy)| *copy != right).map(|(osd, _)| *osd);
            Some(Verdict { need: version, wrong: wrong.collect(), lost: Vec::new() })
        }
        (Some(_), Some(_)) => None,
        (None, _) => {
            let (need, lost) = common_damage(found.values().filter(fits))?;
            let wrong = found.keys().copied().collect();
            (lost.len() <= LOST_MAX).then_some(Verdict { need, wrong, lost })
        }
    }
}

/// Version of damaged copies, and the ranges that all of them have lost. Nothing is given up because a single disk
/// cannot read it.
fn common_damage<'a>(copies: impl Iterator<Item = &'a CopyState>) -> Option<(Version, Vec<(u64, u64)>)> {
    let mut lost: Option<(Version, Vec<(u64, u64)>)> = None;
    let mut count = 0;
    for copy in copies {
        let CopyState::Read { version, damaged, .. } = copy else { continue };
        count += 1;
        lost = Some(match lost {
            None => (*version, damaged.clone()),
            Some((other, _)) if other != *version => return None,
            Some((_, lost)) => (*version, common(&lost, damaged)),
        });
    }
    lost.filter(|(_, lost)| count > 1 || lost.is_empty())
}

/// Parts that two ascending lists of ranges have in common.
fn common(a: &[(u64, u64)], b: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let (mut a, mut b) = (a.iter().peekable(), b.iter().peekable());
    let mut found = Vec::new();
    while let (Some(&&(a_from, a_len)), Some(&&(b_from, b_len))) = (a.peek(), b.peek()) {
        let (a_end, b_end) = (a_from.saturating_add(a_len), b_from.saturating_add(b_len));
        let (from, end) = (a_from.max(b_from), a_end.min(b_end));
        if from < end {
            found.push((from, end - from));
        }
        let _ = if a_end <= b_end { a.next() } else { b.next() };
    }
    found
}

impl Pg {
    /// Compares the copies of the next object. Does nothing while a comparison is in progress.
    pub(crate) fn scrub_next(&mut self) {
        if self.state != State::Active || self.scrub.is_listing || self.scrub.comparison.is_some() {
            return;
        }
        if !self.scrub.is_running {
            self.scrub.is_running = true;
            self.scrub.page.clear();
            self.scrub.more_after = None;
            self.scrub.found_inconsistent = false;
            return self.list_to_scrub(Position::Min);
        }
        while let Some(object) = self.scrub.page.pop_front() {
            // Recovery reads the others anyway.
            if self.is_everywhere(&object) {
                self.scrub.in_turn = Some(object.clone());
                return self.read_copies(object, Stage::Open);
            }
        }
        match self.scrub.more_after.take() {
            Some(last) => self.list_to_scrub(Position::At(last)),
            None => self.end_scrub(),
        }
    }

    /// Whether a scrub has compared all objects before this one. Suspects are compared out of turn.
    pub fn is_scrubbed_in_turn(&self, object: &ObjectKey) -> bool {
        self.scrub.is_running && self.scrub.in_turn.as_ref() == Some(object)
    }

    /// Lets the next step of a scrub go on after an object up to which it has come in an earlier interval.
    pub fn resume_scrub(&mut self, after: ObjectKey) {
        if self.state == State::Active && !self.scrub.is_listing && self.scrub.comparison.is_none() {
            self.scrub.is_running = true;
            self.scrub.page.clear();
            self.scrub.more_after = Some(after);
            // Only a scrub in one piece can tell that nothing is inconsistent any more.
            self.scrub.found_inconsistent = self.info.history.is_inconsistent();
        }
    }

    fn list_to_scrub(&mut self, begin: Position) {
        self.scrub.is_listing = true;
        self.list(Purpose::Scrub, begin, Position::Max, PAGE_LEN);
    }

    pub(crate) fn scrub_listed(&mut self, objects: Vec<(ObjectKey, Version)>) {
        self.scrub.is_listing = false;
        self.scrub.more_after =
            objects.last().filter(|_| objects.len() == PAGE_LEN).map(|(object, _)| object.clone());
        self.scrub.page = objects.into_iter().map(|(object, _)| object).collect();
        self.scrub_next();
    }

    fn end_scrub(&mut self) {
        self.scrub.is_running = false;
        self.scrub.was_inconsistent = std::mem::take(&mut self.scrub.found_inconsistent);
        // The time always grows, even if the clock was set back.
        let last = self.info.history.last_scrub;
        self.info.history.last_scrub = self.wall.max(Timestamp(last.0 + 1));
        if self.scrub.was_inconsistent {
            self.note_inconsistent();
        }
        self.persist(Draft::default());
        self.share_history();
        self.out.push(Effect::Scrubbed(Scrubbed::All));
    }

    /// Notes in the history that an object cannot be repaired. Returns whether that is new.
    fn note_inconsistent(&mut self) -> bool {
        let history = &mut self.info.history;
        if history.is_inconsistent() || Canary::ForgetLostData.is_on() {
            return false;
        }
        history.inconsistent_until = Timestamp(history.last_scrub.0.saturating_add(1));
        true
    }

    /// Lets every copy that should have the object read it.
    fn read_copies(&mut self, object: ObjectKey, stage: Stage) {
        self.scrub.round += 1;
        let round = self.scrub.round;
        let peers = self.peering.peers.iter().filter(|(_, peer)| peer.last_backfill.covers(&object));
        let mut waiting: BTreeSet<OsdId> = peers.map(|(osd, _)| *osd).collect();
        for osd in waiting.iter().copied().chain([self.whoami]) {
            self.ask_to_read(osd, object.clone(), round);
        }
        waiting.insert(self.whoami);
        self.scrub.comparison = Some(Comparison { object, stage, waiting, found: BTreeMap::new() });
    }

    /// Lets a copy, which may be this one, read an object completely.
    pub(crate) fn ask_to_read(&mut self, osd: OsdId, object: ObjectKey, round: u64) {
        if osd == self.whoami {
            self.read_copy(osd, object, round);
        } else {
            self.send(osd, Body::ScrubObject { object, round });
        }
    }

    fn read_copy(&mut self, to: OsdId, object: ObjectKey, round: u64) {
        let token = self.recovery.token(Purpose::ScrubObject { to, object: object.clone(), round });
        self.out.push(Effect::ScrubObject { token, object });
    }

    /// Ends a comparison that has all answers, if it reinstates its object or was only to check that. Returns whether it
    /// did.
    fn ends_with_check(&mut self) -> bool {
        let Some(Comparison { object, stage, found, .. }) = &self.scrub.comparison else { return false };
        let reinstates = *stage != Stage::Open && self.may_reinstate(object, found);
        let (object, is_check) = (object.clone(), *stage == Stage::Check);
        self.recovery.unreadable.to_check.remove(&object);
        if reinstates {
            self.end_comparison(BTreeSet::new(), true);
            self.reinstate(object);
        } else if is_check {
            self.scrub.comparison = None;
            self.recovery.moving.remove(&object);
            self.ops.mark_ready(&object);
        }
        reinstates || is_check
    }

    /// Begins the next comparison for [`crate::unreadable`], unless another one is in progress.
    fn check_next(&mut self) {
        while self.scrub.comparison.is_none()
            && let Some(object) = self.recovery.unreadable.to_check.first().cloned()
        {
            if self.is_unfound(&object) && !self.is_moving(&object) {
                self.recovery.moving.insert(object.clone(), Moving::Held);
                self.read_copies(object, Stage::Check);
            } else {
                self.recovery.unreadable.to_check.remove(&object);
            }
        }
    }

    /// Handles a copy's answer.
    pub(crate) fn on_object_scrubbed(&mut self, from: OsdId, round: u64, copy: CopyState) {
        if round >= FIRST_ROUND {
            return self.on_source_read(from, round, copy);
        }
        let Some(comparison) = self.scrub.comparison.as_mut().filter(|_| round == self.scrub.round) else {
            return;
        };
        let is_reading = matches!(comparison.stage, Stage::Open | Stage::Held | Stage::Check);
        if !is_reading || !comparison.waiting.remove(&from) {
            return;
        }
        comparison.found.insert(from, copy);
        if !comparison.waiting.is_empty() || self.ends_with_check() {
            return;
        }
        let Some(comparison) = &self.scrub.comparison else { return };
        let mut copies = comparison.found.values();
        let first = copies.next();
        let is_same = first.is_some_and(CopyState::is_intact) && copies.all(|copy| Some(copy) == first);
        let has_lost = first.is_some_and(CopyState::has_lost);
        let (object, stage) = (comparison.object.clone(), comparison.stage);
        let need = self.missing.get(&object).map(|item| item.need);
        let is_gone = comparison.found.values().all(|copy| copy.is_intact() && copy.version() != need);
        let has_read_error = comparison.found.values().any(CopyState::has_read_error);
        let is_gone = is_gone && stage == Stage::Held && self.is_unfound(&object);
        if let Some(salvage) = self.scrub.salvaged.get_mut(&object) {
            // Whatever this comparison decides, errors that come and go may fail the recovery.
            let pause_ms = (self.now.ms_since(salvage.since) / 10).clamp(READ_AGAIN_MS, READ_ERROR_GRACE_MS);
            salvage.next = (!is_gone && !Canary::SalvageOnce.is_on()).then(|| self.now.plus_ms(pause_ms));
            salvage.failing_since = has_read_error.then(|| salvage.failing_since.unwrap_or(self.now));
        }
        if let Some(deletion) = self.abandoned_deletion(&object).filter(|_| is_gone) {
            // A deletion does not wait for recovery, so it may have removed the only copy.
            self.end_comparison(BTreeSet::new(), false);
            self.submit_redo(object, vec![deletion]);
        } else if is_same {
            self.end_comparison(BTreeSet::new(), has_lost);
        } else if stage == Stage::Held {
            self.repair_copies(object);
        } else if !self.is_everywhere(&object) {
            // An operation has found the damage, too, and it is being repaired.
            self.end_comparison(BTreeSet::new(), false);
        } else {
            if let Some(comparison) = &mut self.scrub.comparison {
                comparison.stage = Stage::Draining;
            }
            self.recovery.moving.insert(object, Moving::Held);
        }
    }

    /// Handles the state of this OSD's copy.
    pub(crate) fn on_copy_read(&mut self, token: ReadToken, copy: CopyState) {
        if let Some(Purpose::ScrubObject { to, object, round }) = self.recovery.finish_read(token) {
            if round < FIRST_ROUND {
                self.scrub.intact =
                    copy.version().filter(|_| copy.is_intact()).map(|version| (object, version));
            }
            if to == self.whoami {
                self.on_object_scrubbed(to, round, copy);
            } else {
                self.send(to, Body::ObjectScrubbed { round, copy });
            }
        }
        self.work();
    }

    /// Continues a comparison that waits for writes, or begins one of an unfound or suspect object.
    pub(crate) fn continue_scrub(&mut self) {
        self.check_next();
        self.salvage_next();
        while self.scrub.comparison.is_none()
            && let Some(object) = self.scrub.suspects.pop_first()
        {
            if self.is_everywhere(&object) {
                self.read_copies(object, Stage::Open);
            }
        }
        let waits = |comparison: &&Comparison| comparison.stage == Stage::Draining;
        let Some(object) = self.scrub.comparison.as_ref().filter(waits).map(|one| one.object.clone()) else {
            return;
        };
        if self.ops.is_quiet(&object.head()) {
            self.read_copies(object, Stage::Held);
        }
    }

    fn repair_copies(&mut self, object: ObjectKey) {
        let is_unfound = self.is_unfound(&object);
        let Some(comparison) = &mut self.scrub.comparison else { return };
        let has_read_error = comparison.found.values().any(CopyState::has_read_error);
        let may_give_up = match self.scrub.salvaged.get(&object).filter(|_| is_unfound) {
            _ if Canary::GiveUpAtReadError.is_on() => true,
            Some(salvage) => {
                salvage.failing_since.is_none_or(|since| self.now.ms_since(since) >= READ_ERROR_GRACE_MS)
            }
            // A replica that is down may have the parts.
            None => !has_read_error && self.map.as_ref().is_some_and(|map| map.acting.len() >= map.size),
        };
        let logged = self.log.object_version(&object);
        // Copies that are older than the log cannot miss anything newer.
        let verdict = judge(&comparison.found, logged)
            .filter(|verdict| logged == Some(verdict.need) || verdict.need <= self.log.tail());
        let Some(Verdict { need, mut wrong, mut lost }) = verdict else {
            return self.end_comparison(BTreeSet::new(), true);
        };
        if !lost.is_empty() && !may_give_up {
            return self.end_comparison(BTreeSet::new(), !is_unfound);
        }
        if Canary::LeaveDamagedCopies.is_on() {
            wrong.clear();
        }
        if Canary::GiveUpReadableParts.is_on() {
            let damaged = comparison.found.values().find_map(|copy| match copy {
                CopyState::Read { damaged, .. } => damaged.first(),
                _ => None,
            });
            lost.extend(damaged);
        }
        comparison.stage = Stage::Marking(need);
        let misses = |osd: &OsdId| match self.peering.peers.get(osd) {
            Some(peer) => peer.missing.contains(&object),
            None => self.missing.contains(&object),
        };
        let wrong: BTreeSet<OsdId> = wrong.into_iter().filter(|osd| !misses(osd)).collect();
        comparison.waiting = wrong.iter().copied().filter(|osd| *osd != self.whoami).collect();
        for osd in comparison.waiting.clone() {
            self.send(osd, Body::MarkMissing { object: object.clone(), need });
        }
        let mut draft = Draft::default();
        if !lost.is_empty() {
            // What was received before does not say that parts are lost.
            self.discard_pieces(&object, &mut draft);
            self.recovery.lost.insert(object.clone(), lost);
        }
        if wrong.contains(&self.whoami) {
            draft.objects.extend(self.outvoted_label(&object, need));
            self.lost_here(object, need, draft);
        } else if !draft.objects.is_empty() {
            self.persist(draft);
        }
        self.check_marked();
    }

    /// Handles the answer of a copy that counts the object as missing now. Returns false if it was not asked
    /// for that.
    pub(crate) fn on_marked_missing(&mut self, from: OsdId, object: &ObjectKey, need: Version) -> bool {
        let is_asked = |one: &&mut Comparison| one.stage == Stage::Marking(need) && one.object == *object;
        let comparison = self.scrub.comparison.as_mut().filter(is_asked);
        if !comparison.is_some_and(|comparison| comparison.waiting.remove(&from)) {
            return false;
        }
        if let Some(peer) = self.peering.peers.get_mut(&from) {
            peer.missing.insert(object.clone(), MissingItem::new(need, Version::ZERO));
        }
        self.check_marked();
        true
    }

    fn check_marked(&mut self) {
        let Some(comparison) = self.scrub.comparison.as_ref().filter(|one| one.waiting.is_empty()) else {
            return;
        };
        let missing = |osd: &OsdId| match self.peering.peers.get(osd) {
            Some(peer) => peer.missing.contains(&comparison.object),
            None => self.missing.contains(&comparison.object),
        };
        let repaired = comparison.found.keys().copied().filter(missing).collect();
        let has_lost = self.recovery.lost.contains_key(&comparison.object);
        self.end_comparison(repaired, has_lost);
    }

    fn end_comparison(&mut self, damaged: BTreeSet<OsdId>, is_inconsistent: bool) {
        let Some(Comparison { object, stage, found, .. }) = self.scrub.comparison.take() else { return };
        if stage != Stage::Open {
            self.recovery.moving.remove(&object);
            self.ops.mark_ready(&object);
        }
        self.retry(&object);
        self.scrub.found_inconsistent |= is_inconsistent;
        if is_inconsistent && self.note_inconsistent() {
            self.persist(Draft::default());
            self.share_history();
        }
        let len = found.values().map(CopyState::len).max().unwrap_or_default();
        self.out.push(Effect::Scrubbed(Scrubbed::Object { object, len, damaged, is_inconsistent }));
    }

    // Unfound objects.

    /// Unfound objects of which damaged copies may still have parts.
    fn salvageable(&self) -> impl Iterator<Item = &ObjectKey> {
        let may_have_parts = |(object, need): &(&ObjectKey, Version)| {
            let peers = self.peering.peers.values().map(|peer| &peer.missing);
            let mut all = peers.chain([&self.missing]);
            self.scrub.salvaged.get(*object).is_none_or(|salvage| salvage.next.is_some())
                && (self.abandoned_deletion(object).is_some()
                    || all.any(|missing| missing.get(object).is_some_and(|item| item.may_be_damaged(*need))))
        };
        self.unfound(None).filter(may_have_parts).map(|(object, _)| object)
    }

    /// Returns whether damaged copies may still have parts of an unfound object.
    pub fn may_have_parts(&self) -> bool {
        self.state == State::Active && self.scrub.to_salvage.is_empty() && self.salvageable().next().is_some()
    }

    /// Begins to compare the copies of the objects that are unfound now. An OSD that fails later may have others.
    pub(crate) fn salvage(&mut self) {
        let is_due = |object: &&ObjectKey| {
            self.scrub.salvaged.get(*object).is_none_or(|salvage| salvage.next <= Some(self.now))
        };
        self.scrub.to_salvage = self.salvageable().filter(is_due).take(PAGE_LEN).cloned().collect();
        self.work();
    }

    /// Compares the copies of the next unfound object, unless another comparison is in progress.
    fn salvage_next(&mut self) {
        while self.scrub.comparison.is_none()
            && let Some(object) = self.scrub.to_salvage.pop_front()
        {
            // An OSD with a copy may have appeared, or an operator has given the object up.
            if self.is_unfound(&object) && !self.is_moving(&object) {
                let first = Salvage { since: self.now, next: None, failing_since: None };
                self.scrub.salvaged.entry(object.clone()).or_insert(first).next = None;
                self.recovery.moving.insert(object.clone(), Moving::Held);
                self.read_copies(object, Stage::Held);
            }
        }
    }

    // Copy's side.

    pub(crate) fn on_mark_missing(&mut self, from: OsdId, object: ObjectKey, need: Version) {
        let label = self.outvoted_label(&object, need);
        self.pull_failed(from, object, need, label);
    }

    /// A copy that is to miss a version which it has just read without damage is outvoted. Its checksums would
    /// pass wrong data to a recovery. It is not removed, because reads may be under way.
    fn outvoted_label(&mut self, object: &ObjectKey, need: Version) -> Option<StoreChange> {
        let is_outvoted = self.scrub.intact.take() == Some((object.clone(), need));
        (is_outvoted && !Canary::TrustOutvotedCopy.is_on())
            .then(|| StoreChange::Relabel { object: object.clone(), version: Version::OUTVOTED })
    }

    pub(crate) fn scrub_copy(&mut self, from: OsdId, object: ObjectKey, round: u64) {
        // A revert also asks strays.
        if self.state == State::Stray && round >= FIRST_ROUND {
            self.send_missed(from, &object);
        }
        if matches!(self.state, State::ReplicaActive | State::Stray) {
            self.read_copy(from, object, round);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::Epoch;

    fn version(version: u64) -> Version {
        Version { epoch: Epoch(3), version }
    }

    fn copy(at: u64, digest: u32, damaged: &[(u64, u64)]) -> CopyState {
        let (version, damaged) = (version(at), damaged.to_vec());
        CopyState::Read { version, len: 1 << 20, digest, damaged, has_lost: false }
    }

    fn verdict(copies: &[CopyState], logged: Option<Version>) -> Option<(Version, Vec<i32>)> {
        let found = (0..).map(OsdId).zip(copies.iter().cloned()).collect();
        let verdict = judge(&found, logged).filter(|verdict| verdict.lost.is_empty())?;
        Some((verdict.need, verdict.wrong.into_iter().map(|osd| osd.0).collect()))
    }

    #[test]
    fn a_copy_that_is_damaged_or_alone_is_wrong() {
        let (good, bad) = (copy(5, 1, &[]), copy(5, 0, &[(4096, 4096)]));
        assert_eq!(verdict(&[good.clone(), bad.clone()], None), Some((version(5), vec![1])));
        let others = [CopyState::Absent, good.clone(), good.clone(), CopyState::Unreadable];
        assert_eq!(verdict(&others, None), Some((version(5), vec![0, 3])));
        let differs = [good.clone(), copy(5, 2, &[]), good.clone()];
        assert_eq!(verdict(&differs, None), Some((version(5), vec![1])));
    }

    #[test]
    fn the_log_decides_about_versions() {
        let copies = [copy(4, 1, &[]), copy(5, 2, &[]), copy(4, 1, &[])];
        assert_eq!(verdict(&copies, Some(version(5))), Some((version(5), vec![0, 2])));
        assert_eq!(verdict(&copies, None), Some((version(4), vec![1])));
    }

    #[test]
    fn no_older_copy_replaces_damaged_ones() {
        let (one, other) = (copy(5, 0, &[(0, 4096)]), copy(5, 0, &[(4096, 4096)]));
        for old in [copy(4, 1, &[]), CopyState::Absent] {
            let copies = [one.clone(), other.clone(), old.clone()];
            assert_eq!(verdict(&copies, None), Some((version(5), vec![0, 1, 2])));
            assert_eq!(verdict(&[one.clone(), old], None), None);
        }
    }

    #[test]
    fn nothing_is_guessed() {
        let (one, other) = (copy(5, 1, &[]), copy(5, 2, &[]));
        assert_eq!(verdict(&[one.clone(), other.clone()], None), None);
        assert_eq!(verdict(&[one.clone(), CopyState::Absent], None), None);
        assert_eq!(verdict(&[one, CopyState::Absent, CopyState::Absent], None), None);
    }

    #[test]
    fn damaged_copies_complement_each_other() {
        let copies = [copy(5, 0, &[(0, 4096), (16384, 4096)]), copy(5, 0, &[(4096, 12288)])];
        assert_eq!(verdict(&copies, None), Some((version(5), vec![0, 1])));
        let same_block = [copy(5, 0, &[(0, 4096), (16384, 4096)]), copy(5, 0, &[(8192, 12288)])];
        let found = (0..).map(OsdId).zip(same_block).collect();
        let verdict_of_both = judge(&found, None).expect("a verdict");
        assert_eq!((verdict_of_both.wrong.len(), &verdict_of_both.lost[..]), (2, &[(16384, 4096)][..]));
        assert_eq!(verdict(&[CopyState::Unreadable, CopyState::Unreadable], None), None);
        // A single disk may read it again later.
        let alone = BTreeMap::from([(OsdId(0), copy(5, 0, &[(0, 4096)]))]);
        assert_eq!(judge(&alone, None), None);
    }
}
