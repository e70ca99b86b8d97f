//! Execution of operations. A group releases an operation, the store is asked for the data it needs, and the
//! outcome goes back to the group. [`HostedPg`] explains why the store's answers are
//! consistent.

use super::client::{Answer, Remembered, is_listing, no_output};
use super::effect::Query;
use super::event::QueryAnswer;
use super::hosted_pg::HostedPg;
use super::trim::is_trim;
use super::{Effect, Osd, QueryToken};
use crate::object::{
    Executed, Footprint, ObjectState, ReadNeeded, ReadResult, SnapListing, Stamp, View, execute, fill_of,
    list_snaps,
};
use bytes::Bytes;
use cairn_pg::{
    Blob, Canary, EntryNote, Event as PgEvent, ListRange, ObjectChange, ObjectKey, OpId, OpKind as Kind,
    Outcome, PgTransaction, Position, Reach, ReadToken, StoreChange, Version,
};
use cairn_types::{ObjectId, PgId, SnapId};
use cairn_wire::op::{OMAP_ENTRIES_MAX, OpKind, OpOutput, OpRequest, OpResult};
use cairn_wire::rbd::gaps::GAPS_LEVEL;
use cairn_wire::{ErrorCode, Payload};
use smallvec::SmallVec;

/// Limit of objects in one listing. The caller continues after the last one.
const LISTED_MAX: u32 = OMAP_ENTRIES_MAX;

/// Purpose of a query to the store.
///
/// The store knows nothing of missing objects, and recovery goes on while it answers. So a query that looks for
/// objects keeps those that were `missing` when it was asked.
#[derive(Clone, Debug)]
pub(super) enum Asked {
    /// The data of a fast-path read, from the clone or head `at`, which has this size and these versions.
    FastRead { op: OpId, offset: u64, len: u64, at: SnapId, size: u64, version: Version, user_version: u64 },
    /// Data that an execution needs. `missing` has the first missing version at or after each snapshot whose version
    /// is looked for.
    Reads { op: OpId, needed: SmallVec<ReadNeeded, 2>, missing: Vec<(SnapId, ObjectKey)> },
    /// Objects for a client, at most `max`.
    Listing { op: OpId, max: usize, missing: Vec<ObjectKey> },
    /// An object for another copy.
    Object { pgid: PgId, token: ReadToken },
    /// Bases of a delta from another copy.
    Bases { pgid: PgId, token: ReadToken },
    /// Objects for a backfill.
    Objects { pgid: PgId, token: ReadToken },
    /// State of an object for a scrub.
    Scrub { pgid: PgId, token: ReadToken },
    /// State of the base of a revert.
    Revert(Box<cairn_pg::Reversion>),
    /// Clones for the turn with this number.
    Clones { turn: u64 },
    /// Sizes of objects, after a split.
    Sizes { pgid: PgId },
    /// A call of a task of erasure coding.
    Task(super::coding::Caller),
    /// The job of the shelves with this number.
    Shelf(u64),
}

/// A view that takes memory only once it is changed. The fast path never does that.
#[derive(Clone, Debug, Default)]
pub(super) struct LazyView(Option<Box<View>>);

impl std::ops::Deref for LazyView {
    type Target = View;

    fn deref(&self) -> &View {
        self.0.as_deref().unwrap_or(View::empty())
    }
}

impl std::ops::DerefMut for LazyView {
    fn deref_mut(&mut self) -> &mut View {
        self.0.get_or_insert_default()
    }
}

/// A clone of an object, or its head.
pub(super) fn version(head: &ObjectKey, snap: SnapId) -> ObjectKey {
    ObjectKey::new(ObjectId { snap, ..ObjectId::clone(head) })
}

/// Clone that takes the place of its object in a rollback, once it is known. Each copy takes its own.
fn replacement(request: &OpRequest, view: &View, head: &ObjectKey) -> Option<ObjectKey> {
    let snap = request.ops.iter().find_map(|op| match op.kind {
        OpKind::Rollback { snap } => Some(snap),
        _ => None,
    })?;
    let at = view.version(snap).map(|known| known.at).filter(|at| *at != SnapId::HEAD)?;
    Some(version(head, at))
}

/// Clones that a fill changes or takes blocks from, as far as they are known.
fn filled_clones(request: &OpRequest, view: &View, head: &ObjectKey) -> impl Iterator<Item = ObjectKey> {
    let fill = fill_of(request);
    let like = fill.as_ref().and_then(|fill| view.version(fill.like?));
    let versions = [fill.and(view.version_at()), like.map(|known| known.at)];
    versions.into_iter().flatten().filter(|at| *at != SnapId::HEAD).map(|at| version(head, at))
}

/// Snapshots that a request reads, or to which it rolls the object back; otherwise [`SnapId::HEAD`].
fn snaps_of(request: &OpRequest) -> [SnapId; 2] {
    let other = match request.ops.first().map(|op| &op.kind) {
        Some(OpKind::Rollback { snap } | OpKind::Diff { since: snap }) => *snap,
        _ => request.object.snap,
    };
    [request.object.snap, other]
}

/// The state to cache after a change. Without one, the next write waits until the change is durable. It has to if the
/// object gets blocks of a clone: until then, the check of a partial block would read the block that is being replaced.
pub(super) fn state_to_cache(change: &Footprint, after: ObjectState) -> Option<ObjectState> {
    (!change.takes_blocks).then_some(after)
}

impl Osd {
    pub(super) fn ask(&mut self, pgid: PgId, query: Query, asked: Asked) {
        let token = self.store_waits.ask(asked);
        self.out.push(Effect::Query { token, pgid, query });
    }

    /// Values for the next change of a group.
    pub(super) fn stamp(&self, group: &HostedPg) -> Stamp {
        Stamp {
            now: self.now.wall,
            user_version: group.pg.log().head().version + 1,
            record_bytes_max: self.config.record_bytes_max,
        }
    }

    /// Executes an operation that the group has released.
    pub(super) fn execute(&mut self, id: OpId, reach: Reach) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        op.reach = reach;
        op.stages.released_us = self.now.steady.0;
        let snap = op.request.object.snap;
        // Only the store's answer shows whether a missing clone is the one for this snapshot.
        let is_complete = || self.pgs.get(&op.pgid).is_some_and(|group| group.pg.missing().is_empty());
        self.coding.forget(id);
        *op.view = if op.conn.is_none() && snap != SnapId::HEAD {
            View::of_clone(snap)
        } else if snap != SnapId::HEAD && !(op.kind == Kind::Read && is_complete()) {
            View::of_snap(snap)
        } else if let Some((key, state)) = self.cache.version(op.pgid, &op.object, snap) {
            View::of_version(snap, key.snap, state.clone())
        } else if snap != SnapId::HEAD {
            View::of_snap(snap)
        } else {
            View::new()
        };
        (op.answer, op.after) = (None, None);
        op.watch.clear();
        self.step(id);
    }

    /// Continues an execution as far as the known data allows.
    pub(super) fn step(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        let Some(map) = self.maps.current() else { return };
        // Checked again, since a new map may have come while the operation waited. Once the OSD acts on a
        // map, it executes nothing more for the clients that the map blocklists.
        if op.conn.is_some() && op.sender.is_blocklisted(map) {
            return self.executed_without_change(id, ErrorCode::BLOCKLISTED, Vec::new());
        }
        if op.follows_refused {
            return self.executed_without_change(id, ErrorCode::BUSY, Vec::new());
        }
        // Without its clones, an object would look as if it had not existed at the snapshot.
        let removed = map.pools.get(&op.pgid.pool).map(|pool| &pool.removed_snaps);
        let is_removed = |snap| removed.is_some_and(|removed| removed.contains(snap));
        if op.conn.is_some() && snaps_of(&op.request).into_iter().any(is_removed) {
            return self.executed_without_change(id, ErrorCode::NODATA, Vec::new());
        }
        if self.reaches_further(id) {
            return self.executed(id, Outcome::ReachesFurther);
        }
        if is_listing(&op.request) {
            return self.list(id);
        }
        if matches!(op.request.ops.first().map(|op| &op.kind), Some(OpKind::ListSnaps)) {
            let (code, output) = match list_snaps(&op.view, is_removed) {
                SnapListing::Needs(needed) => return self.need(id, needed),
                SnapListing::Done(set) if set.versions.is_empty() => (ErrorCode::NOENT, OpOutput::None),
                SnapListing::Done(set) => (ErrorCode::OK, OpOutput::Snaps(Box::new(set))),
            };
            return self.executed_without_change(id, code, vec![OpResult { code, output }]);
        }
        if super::watch::is_notify(&op.request) {
            return match op.view.state().cloned() {
                Some(state) if !state.exists() => {
                    self.executed_without_change(id, ErrorCode::NOENT, vec![no_output(ErrorCode::NOENT)]);
                }
                Some(state) => {
                    let (pgid, object) = (op.pgid, op.object.clone());
                    self.sync_watches(pgid, &object, &state);
                    self.executed_without_change(id, ErrorCode::OK, Vec::new());
                }
                None => self.need(id, [ReadNeeded::Attrs].into()),
            };
        }
        if is_trim(op) {
            return self.execute_trim(id);
        }
        if self.coding.is_commit(id) {
            return self.execute_commit(id);
        }
        if op.conn.is_none() && !self.is_to_end(id) {
            return self.executed_without_change(id, ErrorCode::OK, Vec::new());
        }
        let Some(op) = self.ops.get(&id) else { return };
        let Some(group) = self.pgs.get(&op.pgid) else { return };
        let clones = replacement(&op.request, &op.view, &op.object).into_iter();
        let lacking = clones
            .chain(filled_clones(&op.request, &op.view, &op.object))
            .find(|clone| !group.pg.is_everywhere(clone));
        if let Some(clone) = lacking {
            return self.executed(id, Outcome::Lacks(clone));
        }
        // RBD clients cannot read gaps.
        let refuses_gaps = fill_of(&op.request).is_some()
            && op.view.version_at().is_none()
            && self
                .maps
                .current()
                .is_none_or(|map| map.ceph_since.is_some() || map.levels.cluster < GAPS_LEVEL);
        let stamp = self.stamp(group);
        let request = op.request.request;
        match execute(&op.request, &op.payload, &op.sender, &op.view, &stamp) {
            Executed::ReadsNeeded(needed) => self.need(id, needed),
            Executed::SnapsNeeded => self.executed_without_change(id, ErrorCode::RESTART, Vec::new()),
            Executed::Read { results, data, code, user_version, watch } => {
                let remembered = Remembered { code, user_version, results: results.into() };
                // An operation that could have written is not executed twice, either: a resend gets the same
                // answer.
                let outcome = match op.kind {
                    Kind::Read => Outcome::Answer(Bytes::new()),
                    Kind::Write | Kind::ReadWrite | Kind::Removal | Kind::Trim => {
                        let result = remembered.encode_for(request);
                        match self.lacks_room_for_entry(id, result.len()) {
                            None => Outcome::Failed(result),
                            Some(ErrorCode::BUSY) => {
                                return self.executed_without_change(id, ErrorCode::BUSY, Vec::new());
                            }
                            // NOSPC would not be remembered, either.
                            Some(_) => Outcome::Answer(Bytes::new()),
                        }
                    }
                };
                if let Some(op) = self.ops.get_mut(&id) {
                    op.answer = Some(Answer { remembered, data });
                    self.coding.note_read(id, op);
                    op.watch = watch;
                }
                self.executed(id, outcome);
            }
            Executed::Write { after, .. } if refuses_gaps && after.gaps.is_some() => {
                self.executed_without_change(id, ErrorCode::OPNOTSUPP, vec![no_output(ErrorCode::OPNOTSUPP)]);
            }
            Executed::Write { clone: Some(_), .. } if self.drop_removed_snaps(id) => self.step(id),
            Executed::Write { change, clone, results, code, deletes, mut after, user_version, watch } => {
                if self.checks_merged_blocks(id, &change) {
                    return;
                }
                let Some(change) = self.divert_to_shards(id, change, &mut after) else { return };
                let remembered = Remembered { code, user_version, results: results.into() };
                // A resend gets the answer from the group's log.
                let result = remembered.encode_for(request);
                if let Some(code) = self.lacks_room(id, &change, deletes, result.len()) {
                    // A BUSY reply without results means that the OSD is busy, not that another client holds
                    // a lock.
                    let results = if code == ErrorCode::BUSY { Vec::new() } else { vec![no_output(code)] };
                    return self.executed_without_change(id, code, results);
                }
                let Some(op) = self.ops.get(&id) else { return };
                let (before, footprint) = (op.view.state(), Footprint::of(&change));
                let mut change_of = ObjectChange {
                    object: op.view.version_read(&op.object),
                    len_before: before.filter(|before| before.exists()).map(ObjectState::size),
                    len_after: (!deletes).then(|| after.size()),
                    stored_version: before.map_or(Version::ZERO, ObjectState::stored_version),
                    dirty: before.and_then(|before| footprint.dirty(before.size(), after.size())),
                    note: match after.info().snap_seq {
                        seq @ 1.. if !before.is_some_and(ObjectState::exists) => EntryNote::Created(seq),
                        _ => EntryNote::None,
                    },
                };
                if change_of.object.snap != SnapId::HEAD {
                    // The size of a clone does not count.
                    change_of.len_after = change_of.len_before;
                }
                if let Some(op) = self.ops.get_mut(&id) {
                    op.answer = Some(Answer { remembered, data: Payload::none() });
                    op.after = state_to_cache(&footprint, after);
                    op.watch = watch;
                }
                let mut changes = SmallVec::new();
                if let Some(snap) = clone {
                    // Its size does not count, since it shares most of its data.
                    let object = version(&change_of.object, snap);
                    let (len_before, len_after) = (None, Some(0));
                    changes.push(ObjectChange {
                        object,
                        len_before,
                        len_after,
                        stored_version: Version::ZERO,
                        dirty: None,
                        note: EntryNote::None,
                    });
                }
                changes.push(change_of);
                self.executed(id, Outcome::Change { changes, payload: change, result });
            }
        }
    }

    /// Starts to check the blocks that a change rewrites in part, unless they are known to be intact. Returns whether it
    /// did. A store that cannot read such a block leaves it damaged for good, so at least this one must be able to.
    pub(super) fn checks_merged_blocks(&mut self, id: OpId, change: &Blob) -> bool {
        let Some(op) = self.ops.get(&id).filter(|_| !Canary::MergeUnchecked.is_on()) else {
            return false;
        };
        let blocks = Footprint::merged_blocks(change, op.view.state().map_or(0, ObjectState::size));
        let unknown = blocks.into_iter().filter(|offset| !op.view.is_intact(*offset));
        let needed: SmallVec<_, _> = unknown.map(|offset| ReadNeeded::Intact { offset }).collect();
        let checks = !needed.is_empty();
        if checks {
            self.need(id, needed);
        }
        checks
    }

    /// Drops removed snapshots from a request: nobody would delete a clone for them any more. Returns whether
    /// there were any. The client may not know of their removal yet.
    fn drop_removed_snaps(&mut self, id: OpId) -> bool {
        let (Some(op), Some(map)) = (self.ops.get_mut(&id), self.maps.current()) else { return false };
        let Some(pool) = map.pools.get(&op.pgid.pool) else { return false };
        let snaps = &mut op.request.snaps.ids;
        let before = snaps.len();
        let left = snaps.iter().copied().filter(|snap| !pool.removed_snaps.contains(*snap));
        *snaps = left.collect::<Vec<_>>().into();
        snaps.len() < before
    }

    pub(super) fn executed(&mut self, id: OpId, outcome: Outcome) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        let outcome = if op.view.is_unreadable {
            let (object, stored_version) = match op.view.unreadable_at {
                Some(snap) => (version(&op.object, snap), None),
                None => (op.view.version_read(&op.object), op.view.state().map(ObjectState::stored_version)),
            };
            Outcome::Unreadable { object, stored_version, otherwise: Box::new(outcome) }
        } else {
            outcome
        };
        op.view = LazyView::default();
        op.stages.executed_us = self.now.steady.0;
        let pgid = op.pgid;
        self.tell(pgid, PgEvent::Executed { op: id, outcome });
    }

    /// Finishes an execution that changed nothing. The answer is not remembered, so a resend is executed
    /// anew.
    pub(super) fn executed_without_change(&mut self, id: OpId, code: ErrorCode, results: Vec<OpResult>) {
        if let Some(op) = self.ops.get_mut(&id) {
            let remembered = Remembered { code, results: results.into(), ..Remembered::default() };
            op.answer = Some(Answer { remembered, data: Payload::none() });
        }
        self.executed(id, Outcome::Answer(Bytes::new()));
    }

    /// Reads the missing data that an execution needs.
    pub(super) fn need(&mut self, id: OpId, needed: SmallVec<ReadNeeded, 2>) {
        let Some(op) = self.ops.get(&id) else { return };
        if op.view.is_unreadable {
            // The store would give the same answer. The group recovers the object if it can.
            return self.executed_without_change(id, ErrorCode::IO, vec![no_output(ErrorCode::IO)]);
        }
        if let Some(zeros) = super::coding::holes_for(op, &needed) {
            return self.read_results(id, &needed, &[], QueryAnswer::Reads(zeros));
        }
        let Some(group) = self.pgs.get_mut(&op.pgid) else { return };
        // Which versions of an object there are is only known when none of them changes.
        let is_of_versions = op.request.object.snap != SnapId::HEAD
            || needed
                .iter()
                .any(|need| matches!(need, ReadNeeded::Version { .. } | ReadNeeded::Changes { .. }));
        // If these waited, small writes to one object would become durable one after the other.
        let only_checks = needed.iter().all(|need| matches!(need, ReadNeeded::Intact { .. }));
        let passes = op.kind == Kind::Read && op.reach.is_some();
        if !only_checks && !passes && group.is_unstable(&op.object)
            || is_of_versions && group.has_unstable_version(&op.object)
        {
            group.wait(&op.object, id);
            return;
        }
        let first_missing = |need: &ReadNeeded| {
            let &ReadNeeded::Version { snap } = need else { return None };
            let before = version(&op.object, SnapId(snap.0.saturating_sub(1)));
            Some((snap, group.pg.missing().after(Some(&before)).next()?.0.clone()))
        };
        let missing = needed.iter().filter_map(first_missing).collect();
        let (pgid, object) = (op.pgid, op.view.version_read(&op.object));
        let query = Query::Reads { object, needed: needed.clone() };
        self.ask(pgid, query, Asked::Reads { op: id, needed, missing });
    }

    pub(super) fn data_read(&mut self, token: QueryToken, read: cairn_store::ReadData) {
        match self.store_waits.answered(token) {
            Some(Asked::FastRead { op, offset, len, user_version, .. })
                if self.end_fast_read(op, (offset, len), user_version, &read).is_some() => {}
            asked => self.take_answer(asked, QueryAnswer::Reads([ReadResult::Data(read)].into())),
        }
        self.settle();
    }

    pub(super) fn queried(&mut self, token: QueryToken, answer: QueryAnswer) {
        let asked = self.store_waits.answered(token);
        self.take_answer(asked, answer);
    }

    fn take_answer(&mut self, asked: Option<Asked>, answer: QueryAnswer) {
        match (asked, answer) {
            (Some(Asked::FastRead { op: id, offset, len, at, size, version, user_version }), answer) => {
                if let Some(op) = self.ops.get_mut(&id) {
                    // A read looks at nothing else.
                    let mut state = ObjectState { exists: true, size, version, ..ObjectState::absent() };
                    state.info.user_version = user_version;
                    *op.view = View::of_version(op.request.object.snap, at, state);
                    self.read_results(id, &[ReadNeeded::Data { offset, len }], &[], answer);
                }
            }
            (Some(Asked::Reads { op, needed, missing }), answer) => {
                self.read_results(op, &needed, &missing, answer);
            }
            (Some(Asked::Listing { op, max, missing }), answer) => self.listed(op, max, missing, answer),
            (Some(Asked::Object { pgid, token }), answer) => {
                let object = if let QueryAnswer::Object(object) = answer { object } else { None };
                self.tell(pgid, PgEvent::ObjectRead { token, object });
            }
            (Some(Asked::Bases { pgid, token }), QueryAnswer::Bases { are_usable: true }) => {
                self.admit_delta(pgid, token);
            }
            (Some(Asked::Bases { pgid, token }), _) => {
                self.tell(pgid, PgEvent::BasesChecked { token, are_usable: false });
            }
            (Some(Asked::Objects { pgid, token }), QueryAnswer::Listed(objects)) => {
                self.tell(pgid, PgEvent::Listed { token, objects });
            }
            (Some(Asked::Revert(reversion)), answer) => self.base_read(&reversion, answer),
            (Some(Asked::Task(caller)), answer) => self.task_queried(caller, answer),
            (Some(Asked::Shelf(job)), answer) => self.shelf_queried(job, answer),
            (Some(Asked::Sizes { pgid }), answer) => self.objects_counted(pgid, answer),
            (Some(Asked::Clones { turn }), answer) => self.clones_found(turn, answer),
            (Some(Asked::Scrub { pgid, token }), QueryAnswer::Scrubbed(copy)) => {
                self.tell(pgid, PgEvent::ObjectScrubbed { token, copy });
            }
            // A backfill without its listing waits for the next interval, a scrub until it is given up.
            (Some(Asked::Objects { .. } | Asked::Scrub { .. }) | None, _) => {}
        }
    }

    fn read_results(
        &mut self,
        id: OpId,
        needed: &[ReadNeeded],
        missing: &[(SnapId, ObjectKey)],
        answer: QueryAnswer,
    ) {
        // After a new interval the operation was answered, or is being executed anew with another query.
        let Some(op) = self.ops.get_mut(&id) else { return };
        let QueryAnswer::Reads(results) = answer else {
            needed.iter().for_each(|need| op.view.supply(need, ReadResult::Unreadable));
            return self.step(id);
        };
        if let Some(results) = self.complete_from_shards(id, needed, missing, results) {
            self.supply(id, needed, missing, results);
        }
    }

    /// Continues an execution with the results of its reads.
    pub(super) fn supply(
        &mut self,
        id: OpId,
        needed: &[ReadNeeded],
        missing: &[(SnapId, ObjectKey)],
        results: SmallVec<ReadResult, 2>,
    ) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        let had_state = op.view.state().is_some();
        let mut lacking = None;
        for (need, got) in needed.iter().zip(results) {
            if let (ReadNeeded::Version { snap }, ReadResult::Version { at, .. }) = (need, &got) {
                // A missing clone before the version that the store has found is the right one. If that version
                // itself is missing, the store has a wrong copy.
                let found = version(&op.object, *at);
                lacking = lacking.or(missing.iter().find(|(of, first)| of == snap && *first <= found));
            }
            op.view.supply(need, got);
        }
        if let Some((_, lacking)) = lacking {
            return self.executed(id, Outcome::Lacks(lacking.clone()));
        }
        if !had_state {
            self.remember_read(id);
        }
        self.step(id);
    }

    /// Caches the state that an execution has read, unless a change may have passed it.
    fn remember_read(&mut self, id: OpId) {
        let Some((op, state)) = self.ops.get(&id).and_then(|op| Some((op, op.view.state()?.clone()))) else {
            return;
        };
        let (pgid, snap, object) = (op.pgid, op.request.object.snap, op.view.version_read(&op.object));
        let is_current = if snap == SnapId::HEAD {
            op.reach.is_none() || self.is_newest(pgid, &object, &state)
        } else {
            let is_stable = self.pgs.get(&pgid).is_some_and(|group| !group.has_unstable_version(&op.object));
            op.conn.is_some() && op.kind == Kind::Read && state.exists() && is_stable
        };
        if !is_current {
            return;
        }
        if object.snap == SnapId::HEAD && self.leads(pgid) {
            self.sync_watches(pgid, &object, &state);
        }
        self.remember(pgid, &object, state, snap);
    }

    fn remember(&mut self, pgid: PgId, object: &ObjectKey, state: ObjectState, found_for: SnapId) {
        self.cache.put(pgid, object, state, found_for);
        let groups = &self.pgs;
        let must_stay =
            |pgid: PgId, object: &ObjectKey| groups.get(&pgid).is_some_and(|group| group.is_unstable(object));
        self.cache.shrink(self.config.cache_bytes_max, must_stay);
    }

    /// Updates the cache for a transaction that is handed to the store.
    pub(super) fn handed_in(&mut self, pgid: PgId, txn: &PgTransaction) {
        let Some(group) = self.pgs.get_mut(&pgid) else { return };
        group.handed_in(txn);
        for change in &txn.objects {
            let executing = self.executing.and_then(|id| self.ops.get_mut(&id));
            if let (StoreChange::Apply { objects, .. }, Some(op)) = (change, executing)
                && let Some((object, version)) = objects.last()
                && *object == op.object
                && let Some(mut state) = op.after.take()
            {
                state.version = version.unwrap_or(Version::ZERO);
                self.remember(pgid, object, state, SnapId::HEAD);
                continue;
            }
            for object in change.changed() {
                self.cache.remove(pgid, object);
            }
        }
    }

    fn list(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        let Some(OpKind::ListObjects { after, max }) = op.request.ops.first().map(|op| &op.kind) else {
            return;
        };
        let max = (*max).clamp(1, LISTED_MAX) as usize;
        let Some(HostedPg { pg, .. }) = self.pgs.get(&op.pgid) else { return };
        let after = after.as_ref().map(|after| ObjectKey::new((**after).clone()));
        // Objects that are not recovered yet exist all the same.
        let missing = pg.missing().after(after.as_ref()).map(|(object, _)| object).take(max + 1);
        let arriving = pg.arriving().filter(|object| Some(*object) > after.as_ref());
        let missing = missing.chain(arriving).cloned().collect();
        let range =
            ListRange { begin: after.map_or(Position::Min, Position::At), end: Position::Max, limit: max };
        self.ask(op.pgid, Query::List { range }, Asked::Listing { op: id, max, missing });
    }

    fn listed(&mut self, id: OpId, max: usize, missing: Vec<ObjectKey>, answer: QueryAnswer) {
        let Some(op) = self.ops.get(&id) else { return };
        let QueryAnswer::Listed(objects) = answer else {
            return self.executed_without_change(id, ErrorCode::IO, vec![no_output(ErrorCode::IO)]);
        };
        let is_all = objects.len() < max;
        let end = objects.last().map(|(object, _)| object.clone()).filter(|_| !is_all);
        let mut all: Vec<ObjectKey> = objects.into_iter().map(|(object, _)| object).collect();
        all.extend(missing.into_iter().filter(|object| end.as_ref().is_none_or(|end| object <= end)));
        all.sort_unstable();
        all.dedup();
        let more = !is_all || all.len() > max;
        all.truncate(max);
        let mut next = all.last().filter(|_| more).map(|object| Box::new((**object).clone()));
        if !op.conn.is_some_and(|conn| self.clients.reads_pool(conn, op.pgid.pool)) {
            let namespace = &op.request.object.namespace;
            all.retain(|object| object.namespace == *namespace);
            next.iter_mut().for_each(|next| super::rights::hide_position(next, namespace));
        }
        // Clones belong to their heads, which may be gone.
        all.retain(|object| object.snap == SnapId::HEAD);
        let objects: Vec<_> = all.iter().map(|object| (**object).clone()).collect();
        let output = OpOutput::Listed { objects: objects.into(), next };
        self.executed_without_change(id, ErrorCode::OK, vec![OpResult { code: ErrorCode::OK, output }]);
    }

    /// Drops executions and cached objects of a group in a new interval: its changes may have been rolled
    /// back.
    pub(super) fn new_interval(&mut self, pgid: PgId) {
        self.cache.remove_pg(pgid);
        if let Some(group) = self.pgs.get_mut(&pgid) {
            group.forget_waiting();
        }
    }
}
