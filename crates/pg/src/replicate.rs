//! Primary-copy replication: one order of changes, the same transaction on every copy, and an answer when all
//! copies have it durably.

use crate::Canary;
use crate::blob::Blob;
use crate::event::{ClientOp, ObjectChange, OpId, OpKind};
use crate::log::{EntryKind, EntryNote, LogEntry};
use crate::message::Body;
use crate::missed::REVERT_LEVEL;
use crate::missing::{MissingItem, MissingSet};
use crate::passing::{Reach, overlap};
use crate::removal::only_deleted;
use crate::result::ResultBytes;
use crate::state::State;
use crate::version::Version;
use crate::{Draft, OnDurable, Pg, StoreChange};
use bytes::Bytes;
use cairn_types::{Epoch, ObjectKey, OsdId};
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};

/// Most writes that are searched without an index.
const FAST_WRITES_MAX: usize = 32;

/// Changes that are not durable everywhere yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replication {
    /// Changes in the order of their versions.
    in_flight: VecDeque<InFlight>,
    /// Number of the last of them that the fast path has begun. The queues of their objects count them only if an event
    /// comes before their end.
    fast_writes: usize,
    /// Number of operations to be answered.
    arrivals: usize,
    /// Changes among `in_flight` that were sent as `Redo`. Until they are durable, only one copy may have their
    /// object.
    redone: BTreeSet<Version>,
}

#[derive(Clone, Debug)]
struct InFlight {
    /// Versions of the first and the last entry.
    first: Version,
    last: Version,
    object: ObjectKey,
    reach: Reach,
    waiting: SmallVec<OsdId, 4>,
    /// Operations to be answered: the first arrival, and resends that came meanwhile.
    ops: SmallVec<OpId, 1>,
    result: ResultBytes,
}

impl Pg {
    /// Epoch in the versions of new entries. Only a faulty peer leaves the log ahead of a primary's map.
    pub(crate) fn epoch_of_changes(&self) -> Epoch {
        self.epoch().max(self.log.head().epoch)
    }

    /// Whether all changes up to a version are durable on all copies that take them.
    pub fn has_committed(&self, version: Version) -> bool {
        self.replication.all_committed_before().is_none_or(|first| first > version)
    }

    /// The OSDs on which the oldest change is not durable yet.
    pub fn unconfirmed_by(&self) -> &[OsdId] {
        self.replication.in_flight.front().map_or(&[], |change| &change.waiting)
    }
}

impl Replication {
    /// Adds a resend to the change with this version, if that is still in flight. Returns whether it was.
    pub fn attach(&mut self, version: Version, op: OpId) -> bool {
        let at = self.in_flight.partition_point(|in_flight| in_flight.last < version);
        let Some(in_flight) = self.in_flight.get_mut(at).filter(|in_flight| in_flight.first <= version)
        else {
            return false;
        };
        in_flight.ops.push(op);
        self.arrivals += 1;
        true
    }

    /// Whether a change in flight concerns a read.
    pub fn overlaps(&self, read: &ClientOp) -> bool {
        self.in_flight.iter().any(|change| overlap(change.reach, read.reach) && change.object == read.object)
    }

    /// Whether an operation has to wait for a write that no queue counts.
    #[inline]
    pub fn has_fast_write_before(&self, op: &ClientOp) -> bool {
        let concerns = |write: &InFlight| {
            (op.kind != OpKind::Read || overlap(write.reach, op.reach)) && write.object == op.object
        };
        op.kind != OpKind::Write && self.in_flight.iter().rev().take(self.fast_writes).any(concerns)
    }

    /// Number of operations that wait until copies are durable.
    pub fn arrivals(&self) -> usize {
        self.arrivals
    }

    /// Number of changes that were applied again and are not durable on all copies.
    pub fn redone(&self) -> usize {
        self.redone.len()
    }

    /// Version before which all changes are durable on all copies; `None` if none is in flight.
    fn all_committed_before(&self) -> Option<Version> {
        self.in_flight.front().map(|in_flight| in_flight.first)
    }

    pub fn take_ops(&mut self) -> impl Iterator<Item = OpId> + use<> {
        self.redone.clear();
        self.fast_writes = 0;
        std::mem::take(&mut self.in_flight).into_iter().flat_map(|in_flight| in_flight.ops)
    }
}

/// Entry of a copy's missing set after rolled-back changes were applied again. `last` is the last of them.
fn missing_after_redo(last: &LogEntry, missing: &MissingSet) -> Option<MissingItem> {
    let have = missing.get(&last.object).map_or(Version::ZERO, |item| item.have);
    let is_there = last.kind == EntryKind::Delete || last.is_redo_of(have);
    // The only copy with this result may be lost too, and the next revert then needs the summary.
    let missed = missing.get(&last.object).and_then(|item| item.missed.clone());
    (!is_there).then(|| MissingItem { missed, ..MissingItem::new(last.version, have) })
}

impl Pg {
    /// Orders a change: adds log entries, hands it to the own store, and sends it to every other copy.
    pub(crate) fn submit(
        &mut self,
        op: &ClientOp,
        kind: Option<(SmallVec<ObjectChange, 1>, Blob)>,
        result: Bytes,
    ) {
        let ClientOp { id, request, answered_below, ref object, .. } = *op;
        let epoch = self.epoch_of_changes();
        let follows = self.log.head();
        let mut next = follows.version;
        let mut version = || {
            next += 1;
            Version { epoch, version: next }
        };
        let (changes, payload) = match kind {
            Some((changes, payload)) => (changes, Some(payload)),
            None => (SmallVec::new(), None),
        };
        let lacking = only_deleted(&changes).map(|object| self.end_recovery(object)).unwrap_or_default();
        let count = changes.len();
        let mut entries: Vec<LogEntry> = Vec::with_capacity(count.max(1));
        for change in changes {
            // The last entry stands for the request: with it, a log has all of its changes.
            let is_last = entries.len() + 1 == count;
            let len = |len: Option<u64>| len.unwrap_or(0) as i64; // far below 2^63
            entries.push(LogEntry {
                version: version(),
                prior_version: self.log.object_version(&change.object).unwrap_or(change.stored_version),
                object: change.object,
                kind: if change.len_after.is_none() { EntryKind::Delete } else { EntryKind::Modify },
                len_change: len(change.len_after) - len(change.len_before),
                request: is_last.then_some(request),
                result: if is_last { result.clone().into() } else { ResultBytes::default() },
                answered_below,
                dirty: change.dirty,
                note: if self.level >= REVERT_LEVEL { change.note } else { EntryNote::None },
            });
        }
        entries.iter_mut().for_each(|entry| self.fit_to_level(entry));
        if entries.is_empty() {
            entries.push(LogEntry {
                version: version(),
                prior_version: Version::ZERO,
                object: object.clone(),
                kind: EntryKind::Error,
                len_change: 0,
                request: Some(request),
                result: result.clone().into(),
                answered_below,
                dirty: None,
                note: EntryNote::None,
            });
        }
        let first = entries.first().map(|entry| entry.version).unwrap_or_default();
        let last = entries.last().map(|entry| entry.version).unwrap_or_default();
        let trim_to = self.trim_point();
        let committed_to = self.info.committed_to;

        let mut waiting = SmallVec::from([self.whoami]);
        // No backfill ends between a head and its new clone, which is the last before it.
        let changed = entries.first().map_or(object, |entry| &entry.object);
        for (osd, within) in self.peers_within(changed) {
            if within {
                waiting.push(osd);
            }
            let entries = entries.clone();
            if lacking.contains(&osd) {
                // The group is not clean before that replica has recorded that it misses nothing.
                self.replication.redone.insert(last);
                self.send(osd, Body::Redo { follows, entries, within, trim_to, committed_to });
                continue;
            }
            let payload = payload.clone().filter(|_| within);
            self.send(osd, Body::RepOp { follows, entries, payload, trim_to, committed_to });
        }
        self.ops.began_write(object);
        let (object, reach, ops) = (object.clone(), entries.last().and_then(LogEntry::reach), [id].into());
        self.await_copies(InFlight { first, last, object, reach, waiting, ops, result: result.into() });
        let mut draft = Draft::default();
        draft.then.push(OnDurable::Committed(last));
        self.summarize_before_trim(trim_to);
        self.append(entries, payload, trim_to, draft);
    }

    /// Lets an operation be answered when its entries are durable on the copies that it waits for.
    #[inline(always)]
    fn await_copies(&mut self, mut change: InFlight) {
        if Canary::AckWithOneReplicaNotDurable.is_on() && change.waiting.len() > 1 {
            change.waiting.pop();
        }
        self.replication.arrivals += 1;
        self.replication.in_flight.push_back(change);
    }

    #[inline]
    pub(crate) fn await_copies_of_fast_write(&mut self, id: OpId, entry: &LogEntry) {
        if self.replication.fast_writes == FAST_WRITES_MAX {
            self.adopt_fast_writes();
        }
        let waiting = match self.fast_copies[..] {
            [own, second, third] => [own, second, third].into(),
            _ => self.fast_copies.clone(),
        };
        self.replication.fast_writes += 1;
        self.await_copies(InFlight {
            first: entry.version,
            last: entry.version,
            object: entry.object.clone(),
            reach: entry.reach(),
            waiting,
            ops: [id].into(),
            result: entry.result.clone(),
        });
    }

    pub(crate) fn adopt_fast_writes(&mut self) {
        let count = std::mem::take(&mut self.replication.fast_writes);
        for write in self.replication.in_flight.iter().rev().take(count) {
            self.ops.began_write(&write.object);
        }
    }

    /// Other copies that receive changes of the object with their payload.
    pub fn takers(&self, object: &ObjectKey) -> impl Iterator<Item = OsdId> + use<> {
        self.peers_within(object).into_iter().filter_map(|(osd, within)| within.then_some(osd))
    }

    /// Other copies, and whether each should have the object by now.
    fn peers_within(&self, object: &ObjectKey) -> SmallVec<(OsdId, bool), 4> {
        let peers = self.peering.peers.iter();
        peers.map(|(osd, peer)| (*osd, peer.sent_through.covers(object))).collect()
    }

    /// Orders rolled-back changes of an object again, with new log entries for their requests and answers. A
    /// copy has their result in its store. For copies that have something else the object becomes missing.
    pub(crate) fn submit_redo(&mut self, object: ObjectKey, undone: Vec<LogEntry>) {
        self.backfill.will_redo(&object);
        self.scrub.recovered(&object);
        let epoch = self.epoch_of_changes();
        let follows = self.log.head();
        // Above the old versions, since the user versions that clients see are derived from these.
        let before = undone.iter().map(|entry| entry.version.version).fold(follows.version, u64::max);
        let versions = (before + 1..).map(|version| Version { epoch, version });
        let mut prior_version = undone.first().map(|entry| entry.prior_version).unwrap_or_default();
        let entries: Vec<LogEntry> = undone
            .into_iter()
            .zip(versions)
            .map(|(entry, version)| {
                let request = entry.request.filter(|_| !Canary::ForgetRedoneRequests.is_on());
                let kind = match entry.kind {
                    EntryKind::Delete => EntryKind::Delete,
                    _ => EntryKind::Redone(entry.version),
                };
                let entry = LogEntry { version, prior_version, request, kind, ..entry };
                prior_version = entry.leaves();
                entry
            })
            .collect();
        let Some(last) = entries.last().cloned() else { return };
        let trim_to = self.trim_point();
        let committed_to = self.info.committed_to;

        // All copies must confirm, even those that do not have the object yet. So of several entries the last
        // becomes durable last.
        let mut waiting: SmallVec<OsdId, 4> = SmallVec::from([self.whoami]);
        for (osd, within) in self.peers_within(&object) {
            waiting.push(osd);
            let entries = entries.clone();
            self.send(osd, Body::Redo { follows, entries, within, trim_to, committed_to });
            if let Some(peer) = self.peering.peers.get_mut(&osd).filter(|_| within) {
                let item = missing_after_redo(&last, &peer.missing);
                peer.missing.set(&object, item);
            }
        }
        for entry in &entries {
            self.ops.began_write(&object);
            let (first, object, waiting) = (entry.version, object.clone(), waiting.clone());
            let in_flight = InFlight {
                first,
                last: first,
                object,
                reach: None,
                waiting,
                ops: SmallVec::new(),
                result: entry.result.clone(),
            };
            self.replication.in_flight.push_back(in_flight);
            self.replication.redone.insert(entry.version);
        }
        self.ops.mark_ready(&object);
        // The object is pulled only after all copies have received the entries.
        self.recovery.begin_redone(object);
        let mut draft = Draft::default();
        draft.then.push(OnDurable::Committed(last.version));
        self.append_redo(entries, true, trim_to, draft);
    }

    /// Handles reapplied changes as a replica.
    pub(crate) fn on_redo(
        &mut self,
        from: OsdId,
        entries: Vec<LogEntry>,
        within: bool,
        trim_to: Version,
        committed_to: Version,
    ) {
        if let Some(draft) = self.begin_replica(from, &entries, committed_to) {
            self.append_redo(entries, within, trim_to, draft);
        }
    }

    /// Appends entries whose result is in the store already, or follows by recovery or backfill.
    fn append_redo(&mut self, entries: Vec<LogEntry>, within: bool, trim_to: Version, mut draft: Draft) {
        let Some(last) = entries.last() else { return };
        self.summarize_before_trim(trim_to);
        if within {
            let (object, version) = (last.object.clone(), last.version);
            let item = missing_after_redo(last, &self.missing);
            if last.kind == EntryKind::Delete {
                draft.objects.push(StoreChange::Remove(object.clone()));
            } else if item.is_none() {
                draft.objects.push(StoreChange::Relabel { object: object.clone(), version });
            }
            self.missing.set(&object, item.clone());
            draft.missing.push((object, item));
        }
        self.append(entries, None, trim_to, draft);
    }

    /// Appends entries to the log and applies their change to the store, in one transaction.
    fn append(&mut self, entries: Vec<LogEntry>, payload: Option<Blob>, trim_to: Version, mut draft: Draft) {
        if let Some(payload) = payload {
            let version = |entry: &LogEntry| (entry.kind == EntryKind::Modify).then_some(entry.version);
            let objects = entries.iter().map(|entry| (entry.object.clone(), version(entry))).collect();
            draft.objects.push(StoreChange::Apply { payload, objects });
        }
        for entry in &entries {
            // Pieces may be left from a copy that could not read the rest. They belong to an older version.
            if entry.kind != EntryKind::Error && !Canary::KeepOldPieces.is_on() {
                self.discard_pieces(&entry.object, &mut draft);
            }
            self.log.append(entry.clone());
        }
        draft.log.append = entries;
        if trim_to > self.log.tail() {
            self.trim_log(trim_to, &mut draft);
        }
        self.persist(draft);
    }

    /// Drops log entries up to and including `to`. Their requests that clients have not confirmed are
    /// remembered.
    fn trim_log(&mut self, to: Version, draft: &mut Draft) {
        if !Canary::ForgetTrimmedRequests.is_on() {
            let clock_ms = self.request_clock.now_ms(self.now);
            let mut limits = self.config.requests;
            limits.total_max = limits.total_max.min(self.config.log_max_entries / 2);
            let forgets = Canary::ForgetWaitingResends.is_on();
            let waiting = if forgets { BTreeSet::new() } else { self.ops.requests() };
            draft.requests = self.requests.on_trim(&self.log, to, clock_ms, &limits, &waiting);
        }
        self.note_trimmed(to);
        self.log.trim(to);
        draft.log.trim_to = Some(to);
    }

    /// Shortens a log that no write shortens. It may be too long after peering has merged two logs, or when the
    /// store got more groups. Each copy does this by itself.
    pub(crate) fn shorten_log(&mut self) {
        if !matches!(self.state, State::Active | State::ReplicaActive) {
            return;
        }
        // Only the primary knows whether another copy needs the longer log.
        while let Some(to) = self.log.trim_point(self.config.log_max_entries, self.config.log_bytes_max)
            && to <= self.info.committed_to
        {
            self.summarize_before_trim(to);
            let mut draft = Draft::default();
            self.trim_log(to, &mut draft);
            self.persist(draft);
        }
    }

    /// Version up to which the log may be trimmed. Copies that are absent or behind recover by log. So it is
    /// trimmed only when it is long, less if a copy needs it, and never beyond what all copies have durably.
    #[inline(always)]
    pub(crate) fn trim_point(&self) -> Version {
        let shortest = self.config.log_min_entries.min(self.config.log_max_entries);
        if Canary::TrimLogTooFar.is_on() || self.log.trim_point(shortest, self.config.log_bytes_max).is_some()
        {
            return self.trim_point_of_long_log();
        }
        self.log.tail()
    }

    #[inline(never)]
    fn trim_point_of_long_log(&self) -> Version {
        if Canary::TrimLogTooFar.is_on() {
            let excess = self.log.len().saturating_sub(2);
            return excess
                .checked_sub(1)
                .and_then(|at| self.log.iter().nth(at))
                .map_or(self.log.tail(), |e| e.version);
        }
        let behind = self.degraded_copies() > 0
            || !self.missing.is_empty()
            || self.peering.has_backfill_targets()
            || self.map.as_ref().is_some_and(|map| map.acting.len() < map.size);
        let keep = if behind { self.config.log_max_entries } else { self.config.log_min_entries };
        let Some(to) = self.log.trim_point(keep, self.config.log_bytes_max) else { return self.log.tail() };
        match self.replication.all_committed_before() {
            Some(first) if to >= first => self.log.tail(),
            _ => to,
        }
    }

    /// Handles a change as a replica.
    pub(crate) fn on_rep_op(
        &mut self,
        from: OsdId,
        mut entries: Vec<LogEntry>,
        payload: Option<Blob>,
        trim_to: Version,
        committed_to: Version,
    ) {
        if let Some(draft) = self.begin_replica(from, &entries, committed_to) {
            // The entry of a fast-path write was made here.
            entries.iter_mut().for_each(|entry| self.fit_to_level(entry));
            self.summarize_before_trim(trim_to);
            self.append(entries, payload, trim_to, draft);
        }
    }

    /// Begins a replica's transaction for new entries, with a reply when it is durable. Returns `None` if
    /// this copy does not accept them.
    fn begin_replica(&mut self, from: OsdId, entries: &[LogEntry], committed_to: Version) -> Option<Draft> {
        if self.state != State::ReplicaActive {
            return None;
        }
        self.heard_committed(committed_to);
        let version = entries.last()?.version;
        let mut draft = Draft::default();
        let reply = Body::RepOpReply { version };
        if Canary::AckBeforePersist.is_on() {
            self.send(from, reply);
        } else {
            draft.then.push(OnDurable::send(from, reply));
        }
        Some(draft)
    }

    /// Records that `osd` has all changes up to `version` durably.
    pub(crate) fn committed(&mut self, osd: OsdId, version: Version) {
        if self.state != State::Active {
            return;
        }
        let mut ended = 0;
        for change in self.replication.in_flight.iter_mut().take_while(|change| change.last <= version) {
            if let Some(place) = change.waiting.iter().position(|waiting| *waiting == osd) {
                change.waiting.swap_remove(place);
            }
            ended += usize::from(change.waiting.is_empty());
        }
        if ended == 0 {
            return;
        }
        for _ in 0..ended {
            self.end_change();
        }
        // With fewer copies than `min_size`, their agreement commits nothing.
        if self.peering.is_started() {
            self.info.committed_to = match self.replication.all_committed_before() {
                Some(first) => self.log.before(first),
                None => self.log.head(),
            };
        }
    }

    /// Answers the oldest change that is durable on all its copies.
    #[inline(always)]
    fn end_change(&mut self) {
        let Replication { in_flight, fast_writes, .. } = &mut self.replication;
        let Some(at) = in_flight.iter().position(|change| change.waiting.is_empty()) else { return };
        let is_fast = in_flight.len() - at <= *fast_writes;
        *fast_writes -= usize::from(is_fast);
        let ended = if at == 0 { in_flight.pop_front() } else { in_flight.remove(at) };
        let Some(InFlight { last, object, ops, result, .. }) = ended else { return };
        self.replication.arrivals -= ops.len();
        if let Some((newest, earlier)) = ops.split_last() {
            earlier.iter().for_each(|op| self.reply_done(*op, result.clone()));
            self.reply_done(*newest, result);
        }
        if is_fast {
            return;
        }
        self.ops.ended_write(&object);
        if self.replication.redone.remove(&last) {
            self.recovery.end_redone(&object);
        }
    }
}
