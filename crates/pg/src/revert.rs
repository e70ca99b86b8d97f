//! Revert of an unfound object: it goes back to the newest content that is left, and the bytes that have changed since
//! become lost.
//!
//! 1. All known copies read what they store of the object and of its head.
//! 2. The log tells from which of these versions the fewest bytes were [missed](crate::missed).
//! 3. The primary fetches that version into the object's place. The object stays missing.
//! 4. The driver makes the change that marks the lost ranges.
//! 5. The primary stores its result like that of a rolled-back change, and [applies that again](crate::redo).
//!
//! So other copies get only a log entry, and then recover the object. A revert that is interrupted can be repeated.

use crate::Canary;
use crate::blob::Blob;
use crate::effect::{Effect, Reply, StoreChange};
use crate::event::{ClientOp, OpId, Timer};
use crate::log::{EntryKind, EntryNote, LogEntry};
use crate::message::Body;
use crate::missed::{Missed, Origin};
use crate::missing::MissingItem;
use crate::patch::DirtyRange;
use crate::piece::{Piece, Progress};
use crate::recovery::{Moving, Purpose, Wanted};
use crate::scrub::{CopyState, LOST_MAX};
use crate::version::Version;
use crate::{Draft, OnDurable, Pg};
use bytes::Bytes;
use cairn_types::{ObjectId, ObjectKey, OsdId, SnapId};
use std::collections::{BTreeMap, BTreeSet};

/// Longest duration of a revert, milliseconds. A stray that fails meanwhile does not end the interval.
const TIMEOUT_MS: u64 = 60_000;
/// First round of [`Body::ScrubObject`] that belongs to a revert. Scrubs count from 0.
pub(crate) const FIRST_ROUND: u64 = 1 << 63;

/// What the driver needs to revert an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reversion {
    /// Request of the operator.
    pub op: OpId,
    /// The unfound object.
    pub object: ObjectKey,
    /// What this store has left of it: the object itself, or an older clone.
    pub base: Option<ObjectKey>,
    /// Changes since then; `None` if they are unknown.
    pub missed: Option<Missed>,
    /// Lower bound of the object's size, bytes.
    pub least_len: u64,
}

/// The driver's answer to a [`Reversion`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reverted {
    /// This change makes the object from its base. Only this store applies it.
    Kept(Blob),
    /// Nothing of use is left, so the object is deleted.
    Deleted,
    /// The object stays unfound.
    Refused,
}

/// Revert in progress.
#[derive(Clone, Debug)]
pub(crate) struct Revert {
    /// Tells its transactions from those of an earlier one.
    id: u64,
    op: ClientOp,
    need: Version,
    /// Copies that have not answered, by OSD and round, with the name that they read.
    waiting: BTreeMap<(OsdId, u64), ObjectKey>,
    sources: Vec<Source>,
    /// What strays have missed of the object and of its head.
    summaries: BTreeMap<(OsdId, ObjectKey), Missed>,
    /// Source that is being fetched, and the position of its next piece.
    fetching: Option<(Source, Progress)>,
    reversion: Reversion,
}

/// Version of the object or of its head that a copy stores.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Source {
    osd: OsdId,
    object: ObjectKey,
    version: Version,
    damaged: Vec<(u64, u64)>,
}

impl Revert {
    pub fn op(&self) -> OpId {
        self.op.id
    }

    /// Summaries that strays have sent for an object or its head.
    pub fn summaries<'a>(&'a self, object: &'a ObjectKey) -> impl Iterator<Item = &'a Missed> {
        self.summaries.values().filter(move |_| self.reversion.object == *object)
    }
}

impl Pg {
    pub(crate) fn begin_revert(&mut self, op: ClientOp, object: ObjectKey) {
        if self.answers_at_once(&op) {
            return;
        }
        let is_free = self.recovery.revert.is_none() && self.may_give_up(&object);
        let Some(need) = self.missing.get(&object).map(|item| item.need).filter(|_| is_free) else {
            self.out.push(Effect::Reply { op: op.id, reply: Reply::Busy });
            if self.missing.contains(&object) {
                self.recover_first(&object);
            }
            return self.work();
        };
        let strays =
            self.peering.strays().filter(|(osd, _)| self.map.as_ref().is_some_and(|map| map.osd(*osd).up));
        let osds: BTreeSet<OsdId> =
            strays.map(|(osd, _)| osd).chain(self.replicas()).chain([self.whoami]).collect();
        let mut waiting = BTreeMap::new();
        for name in BTreeSet::from([object.clone(), object.head()]) {
            let round = FIRST_ROUND + self.recovery.next_token().0;
            for &osd in &osds {
                self.ask_to_read(osd, name.clone(), round);
                waiting.insert((osd, round), name.clone());
            }
        }
        let least_len =
            self.log.least_lens(&BTreeSet::from([object.clone()])).into_values().sum::<i64>() as u64;
        self.recovery.moving.insert(object.clone(), Moving::Held);
        self.timers.insert(Timer::Revert, self.now.plus_ms(TIMEOUT_MS));
        let reversion = Reversion { op: op.id, object, base: None, missed: None, least_len };
        let (id, sources, summaries) = (self.recovery.next_token().0, Vec::new(), BTreeMap::new());
        self.recovery.revert =
            Some(Box::new(Revert { id, op, need, waiting, sources, summaries, fetching: None, reversion }));
    }

    /// The primary lacks the missing set of a stray, and the log may not lead back to the version that it stores.
    pub(crate) fn send_missed(&mut self, primary: OsdId, object: &ObjectKey) {
        if let Some(missed) = self.missing.get(object).and_then(|item| item.missed.clone()) {
            self.send(primary, Body::Missed((object.clone(), missed)));
        }
    }

    pub(crate) fn on_missed(&mut self, from: OsdId, object: ObjectKey, missed: Missed) {
        let Some(revert) = &mut self.recovery.revert else { return };
        if revert.waiting.iter().any(|((osd, _), name)| *osd == from && *name == object) {
            revert.summaries.insert((from, object), missed);
        }
    }

    /// Handles what a copy stores.
    pub(crate) fn on_source_read(&mut self, osd: OsdId, round: u64, copy: CopyState) {
        let Some(revert) = &mut self.recovery.revert else { return };
        let Some(object) = revert.waiting.remove(&(osd, round)) else { return };
        if let CopyState::Read { version, damaged, .. } = copy
            && version > Version::OUTVOTED
            && damaged.len() <= LOST_MAX
        {
            revert.sources.push(Source { osd, object, version, damaged });
        }
        if revert.waiting.is_empty() {
            self.choose_base();
        }
    }

    fn choose_base(&mut self) {
        let Some(Revert { id, need, sources, reversion, .. }) = self.recovery.revert.as_deref() else {
            return;
        };
        let (id, object) = (*id, reversion.object.clone());
        let missed = self.missed(&object, *need, &|version| sources.iter().any(|it| it.version == version));
        let (version, clone) = match missed.as_ref().map(|missed| missed.origin) {
            Some(Origin::Stored(version)) => (Some(version), None),
            Some(Origin::Clone(snap)) => {
                (None, Some(ObjectKey::new(ObjectId { snap, ..ObjectId::clone(&object) })))
            }
            // None of its data can be trusted, but its attributes and omap are better than none.
            None if object.snap == SnapId::HEAD => (sources.iter().map(|it| it.version).max(), None),
            Some(Origin::Nothing) | None => (None, None),
        };
        let is_in_place = |source: &Source| source.osd == self.whoami && source.object == object;
        let cost =
            |source: &&Source| (source.damaged.iter().map(|(_, len)| len).sum::<u64>(), !is_in_place(source));
        let source = sources.iter().filter(|it| Some(it.version) == version).min_by_key(cost);
        let base = source.map(|_| object.clone()).or(clone.clone());
        let fetching = source.filter(|it| !is_in_place(it) || !it.damaged.is_empty()).cloned();
        if let Some(clone) = clone.filter(|clone| self.missing.contains(clone)) {
            self.recover_first(&clone);
            return self.abort_revert();
        }
        if let Some(revert) = &mut self.recovery.revert {
            (revert.reversion.base, revert.reversion.missed) = (base, missed);
            revert.fetching = fetching.map(|source| (source, Progress::START));
        }
        // A read need not see earlier changes before they are durable.
        self.when_durable(OnDurable::Revert(id));
    }

    /// Requests the next piece of the base, or the change.
    pub(crate) fn continue_revert(&mut self, id: u64) {
        let Some(revert) = self.recovery.revert.as_ref().filter(|revert| revert.id == id) else { return };
        let Some((Source { osd, object, version: need, damaged: lost }, from)) = revert.fetching.clone()
        else {
            return self.out.push(Effect::Revert(Box::new(revert.reversion.clone())));
        };
        if osd == self.whoami {
            let purpose = Purpose::PullHere { object: object.clone(), need };
            self.read(purpose, object, Wanted { lost, ..Wanted::all_from(from) });
        } else {
            let (step_bytes, have) = (self.step_bytes(), Version::ZERO);
            self.send(osd, Body::Pull { object, need, from, step_bytes, lost, is_delta: false, have });
        }
    }

    /// Position of the next piece, if a revert fetches this version from this OSD.
    pub(crate) fn next_of_base(
        &self,
        from: OsdId,
        object: &ObjectKey,
        version: Version,
    ) -> Option<&Progress> {
        let (source, next) = self.recovery.revert.as_ref()?.fetching.as_ref()?;
        ((source.osd, &source.object, source.version) == (from, object, version)).then_some(next)
    }

    pub(crate) fn on_piece_of_base(&mut self, version: Version, piece: Piece) {
        let Some(revert) = &mut self.recovery.revert else { return };
        let (object, need, mut draft) = (revert.reversion.object.clone(), revert.need, Draft::default());
        revert.fetching = revert.fetching.take().map(|(source, _)| source).zip(piece.next.clone());
        draft.then.push(OnDurable::Revert(revert.id));
        if piece.next.is_none() {
            // The needed version is missing only for its damage.
            let have = if version == need { Version::ZERO } else { version };
            let missed = self.missing.get(&object).and_then(|item| item.missed.clone());
            let item = MissingItem { missed, ..MissingItem::new(need, have) };
            self.missing.insert(object.clone(), item.clone());
            draft.missing.push((object.clone(), Some(item)));
        }
        self.add_piece(object, version, piece, &mut draft);
        self.persist(draft);
    }

    /// Goes on without the source that was being fetched.
    pub(crate) fn on_base_failed(&mut self) {
        if let Some(revert) = &mut self.recovery.revert
            && let Some((failed, _)) = revert.fetching.take()
        {
            revert.sources.retain(|source| *source != failed);
            self.choose_base();
        }
    }

    fn end_revert(&mut self) -> Option<Box<Revert>> {
        let revert = self.recovery.revert.take()?;
        let (object, mut draft) = (&revert.reversion.object, Draft::default());
        self.timers.remove(&Timer::Revert);
        self.recovery.moving.remove(object);
        self.ops.mark_ready(object);
        self.discard_pieces(object, &mut draft);
        if !draft.objects.is_empty() {
            self.persist(draft);
        }
        Some(revert)
    }

    pub(crate) fn abort_revert(&mut self) {
        if let Some(revert) = self.end_revert() {
            self.out.push(Effect::Reply { op: revert.op.id, reply: Reply::Busy });
        }
    }

    pub(crate) fn on_reverted(&mut self, op: OpId, reverted: Reverted, result: Bytes) {
        if self.recovery.revert.as_ref().is_none_or(|revert| revert.op.id != op) {
            return;
        }
        let Some(revert) = self.end_revert() else { return };
        let Revert { op, need, reversion: Reversion { object, .. }, .. } = *revert;
        match reverted {
            Reverted::Refused => self.reply_done(op.id, result),
            // An OSD that may have the object has appeared.
            _ if !self.may_give_up(&object) => self.out.push(Effect::Reply { op: op.id, reply: Reply::Busy }),
            Reverted::Kept(payload) if !Canary::RevertDeletes.is_on() => {
                self.keep_reverted(&op, object, need, payload, result);
            }
            Reverted::Kept(_) | Reverted::Deleted => {
                self.delete_unfound(&op, BTreeSet::from([object]), result)
            }
        }
        self.work();
    }

    fn keep_reverted(
        &mut self,
        op: &ClientOp,
        object: ObjectKey,
        need: Version,
        payload: Blob,
        result: Bytes,
    ) {
        // No log ever has this version: the entry gets a higher one.
        let version = Version { epoch: self.epoch_of_changes(), version: self.log.head().version + 1 };
        let entry = LogEntry {
            version,
            prior_version: need,
            object: object.clone(),
            kind: EntryKind::Modify,
            len_change: 0,
            request: None,
            result: result.into(),
            answered_below: op.answered_below,
            // If the result is lost too, the next revert finds the same ranges in the log.
            dirty: Some(DirtyRange::default()),
            note: EntryNote::None,
        };
        let item = MissingItem { undone: vec![entry.clone()], ..MissingItem::new(need, version) };
        self.missing.insert(object.clone(), item.clone());
        self.persist(Draft {
            objects: vec![StoreChange::Apply { payload, objects: [(object.clone(), Some(version))].into() }],
            missing: vec![(object.clone(), Some(item))],
            ..Draft::default()
        });
        self.recovery.unfound.remove(&object);
        self.submit_redo(object, vec![LogEntry { request: Some(op.request), ..entry }]);
        self.replication.attach(self.log.head(), op.id);
    }
}
