//! Deletion of what removed snapshots leave: clones that preserve an object for none that still exists.
//!
//! The groups take turns, one page of a search each ([`super::backlog`]). Every replica moves the entries of its clone
//! index ([`super::clones`]). The primary also deletes clones, each with an operation of its own, which is ordered with
//! those of clients. It waits until the group is clean, unless space is short.

use super::Osd;
use super::backlog::{Conditions, DUE_MAX, Next, RETRY_MS};
use super::client::{Op, Remembered};
use super::clones::{ClonePage, CloneSearch, CloneUse, move_entries};
use super::effect::Query;
use super::event::QueryAnswer;
use super::execute::Asked;
use crate::object::{ReadNeeded, Sender, removal};
use cairn_core::Steady;
use cairn_pg::{
    Canary, Event as PgEvent, IndexChange, ObjectChange, ObjectKey, OpId, Outcome, PersistToken, Pg, State,
    StateFlags,
};
use cairn_types::{EntityAddr, EntityName, KeyHash, OsdFlag, OsdMap, PgId, Pool, SnapId, SnapRanges};
use cairn_wire::op::{OpFlags, OpKind, OpRequest};
use cairn_wire::{ErrorCode, Payload};
use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Time after which a clone with unreadable attributes is checked again, milliseconds.
const UNREADABLE_RETRY_MS: u64 = 60_000;

/// Progress of the deletions.
#[derive(Clone, Debug, Default)]
pub(super) struct Trims {
    /// Time at which to look for a group that has something to do.
    look_at: Option<Steady>,
    turn: Option<Turn>,
    /// Number of the last turn.
    turns: u64,
    /// Group that had the last turn. The next one is looked for behind it, so that none starves.
    last: Option<PgId>,
}

/// Work on one page of one group.
#[derive(Clone, Debug)]
struct Turn {
    pgid: PgId,
    search: CloneSearch,
    /// Transaction that must be durable before the search, which need not see it earlier.
    waits_for: Option<PersistToken>,
    /// Clones that have changed since the turn began, until the page arrives. It may be wrong about them.
    changed: Option<BTreeSet<ObjectKey>>,
    /// Clones of the page that were not checked yet.
    clones: VecDeque<ObjectKey>,
    /// Operation that checks a clone, and the number of the clone.
    op: Option<(OpId, SnapId)>,
    next: Option<CloneSearch>,
}

impl Trims {
    pub fn wake_at(&self) -> Option<Steady> {
        self.look_at
    }

    /// Whether it is the turn of a group.
    pub fn has_turn(&self, pgid: PgId) -> bool {
        self.turn.as_ref().is_some_and(|turn| turn.pgid == pgid)
    }

    /// Ends the turn of a group, if it has it.
    pub fn end_turn(&mut self, pgid: PgId, now: Steady) {
        if self.turn.take_if(|turn| turn.pgid == pgid).is_some() {
            self.look_at = Some(now);
        }
    }
}

/// Returns whether an operation checks a clone.
pub(super) fn is_trim(op: &Op) -> bool {
    op.kind == cairn_pg::OpKind::Trim
}

/// Returns whether a group in this state deletes clones. Recovery goes first, unless it may be waiting for this very
/// space. An absent OSD is waited for, too, since each deletion shortens the time for which it can catch up by the log.
fn is_due(state: StateFlags, is_space_short: bool) -> bool {
    state.clean || state.recovery_toofull || state.backfill_toofull || is_space_short
}

fn is_active(pg: &Pg) -> bool {
    matches!(pg.state(), State::Active | State::ReplicaActive)
}

impl Osd {
    fn removed_snaps<'a>(&self, pool: &'a Pool) -> Cow<'a, SnapRanges> {
        let mut removed = Cow::Borrowed(&pool.removed_snaps);
        if Canary::TrimAheadOfMap.is_on() {
            for snap in pool.removed_snaps.beyond(&SnapRanges::default()) {
                removed.to_mut().insert(SnapId(snap.0.saturating_sub(1)));
            }
        }
        removed
    }

    /// Notes the snapshots that were removed since the map `before`.
    pub(super) fn trims_on_map(&mut self, before: Option<&OsdMap>) {
        let Some(map) = self.maps.current() else { return };
        for (id, pool) in map.pools.iter().filter(|(_, pool)| pool.snap_seq != SnapId(0)) {
            self.trims.look_at = Some(self.now.steady);
            let old = before.and_then(|map| map.pools.get(id));
            let Some(old) = old.filter(|old| old.snap_removed_at != pool.snap_removed_at) else { continue };
            let (removed, old) = (self.removed_snaps(pool), self.removed_snaps(old));
            let new: Vec<SnapId> = removed.beyond(&old).take(DUE_MAX + 1).collect();
            for (_, group) in self.pgs.iter_mut().filter(|(pgid, _)| pgid.pool == *id) {
                new.iter().for_each(|snap| group.backlog.add(*snap));
            }
        }
    }

    /// Notes a transaction that changes clones or their entries.
    pub(super) fn clones_change(&mut self, pgid: PgId, token: PersistToken, change: &IndexChange) {
        let pool = self.maps.current().and_then(|map| map.pools.get(&pgid.pool));
        let (Some(group), Some(pool)) = (self.pgs.get_mut(&pgid), pool) else { return };
        group.backlog.pending = Some(token);
        // Recovery brings clones whose snapshots were removed long ago.
        for (snap, _) in change.add.iter().filter(|(snap, _)| pool.removed_snaps.contains(*snap)) {
            group.backlog.add(*snap);
            self.trims.look_at.get_or_insert(self.now.steady.plus_ms(RETRY_MS));
        }
        let turn = self.trims.turn.as_mut().filter(|turn| turn.pgid == pgid);
        if let Some(changed) = turn.and_then(|turn| turn.changed.as_mut()) {
            changed.extend(change.add.iter().chain(&change.remove).map(|(_, clone)| clone.clone()));
        }
    }

    /// Gives the turn to the next group when it is time.
    pub(super) fn tick_trims(&mut self) {
        if self.trims.look_at.take_if(|at| *at <= self.now.steady).is_none() || self.trims.turn.is_some() {
            return;
        }
        let mut order: Vec<PgId> = self.pgs.keys().copied().collect();
        let had_turn = order.partition_point(|pgid| Some(*pgid) <= self.trims.last);
        order.rotate_left(had_turn);
        for pgid in order {
            let (Some(conditions), Some(group)) = (self.trim_conditions(pgid), self.pgs.get_mut(&pgid))
            else {
                continue;
            };
            match group.backlog.next(conditions) {
                Next::Nothing => {}
                Next::Wait => self.trims.look_at = Some(self.now.steady.plus_ms(RETRY_MS)),
                Next::Search(search) => {
                    let (waits_for, changed) = (group.backlog.pending, Some(BTreeSet::new()));
                    let (clones, op, next) = Default::default();
                    self.trims.turn = Some(Turn { pgid, search, waits_for, changed, clones, op, next });
                    (self.trims.last, self.trims.turns) = (Some(pgid), self.trims.turns + 1);
                    return self.search_clones();
                }
            }
        }
    }

    /// `None` if the pool has never had a snapshot.
    fn trim_conditions(&self, pgid: PgId) -> Option<Conditions> {
        let (map, group, usage) = (self.maps.current()?, self.pgs.get(&pgid)?, self.fullness.usage());
        let pool = map.pools.get(&pgid.pool).filter(|pool| pool.snap_seq != SnapId(0))?;
        let is_space_short = map.flags.has(OsdFlag::Full)
            || map.ratios.nearfull.reached_by(usage.used_bytes(), usage.total_bytes());
        let (pg, history) = (&group.pg, &group.pg.info().history);
        Some(Conditions {
            now: self.now.steady,
            interval: history.same_interval_since,
            removed_at: pool.snap_removed_at,
            trimmed: history.snaps_trimmed,
            is_primary: self.leads(pgid),
            is_active: is_active(pg),
            may_delete: pg.is_serving()
                && group.stats.as_ref().is_some_and(|stats| is_due(stats.state, is_space_short)),
            lacks_objects: !pg.missing().is_empty(),
            has_room: self.left().at_least.index > 0,
        })
    }

    /// Continues a turn that waits for this transaction.
    pub(super) fn trims_on_persisted(&mut self, pgid: PgId, token: PersistToken) {
        let turn = self.trims.turn.as_mut().filter(|turn| turn.pgid == pgid);
        if turn.is_some_and(|turn| turn.waits_for.take_if(|last| *last <= token).is_some()) {
            self.search_clones();
        }
    }

    fn search_clones(&mut self) {
        let Some(Turn { pgid, search, waits_for: None, .. }) = &self.trims.turn else { return };
        let pool = self.maps.current().and_then(|map| map.pools.get(&pgid.pool));
        let removed = pool.map(|pool| self.removed_snaps(pool).into_owned()).unwrap_or_default();
        let query = Query::Clones { search: search.clone(), removed };
        self.ask(*pgid, query, Asked::Clones { turn: self.trims.turns });
    }

    /// Handles the page of the turn with this number.
    pub(super) fn clones_found(&mut self, number: u64, answer: QueryAnswer) {
        let Some(turn) = self.trims.turn.as_mut().filter(|_| number == self.trims.turns) else { return };
        let (pgid, now) = (turn.pgid, self.now.steady);
        let Some(group) = self.pgs.get_mut(&pgid).filter(|group| is_active(&group.pg)) else {
            return self.trims.end_turn(pgid, now);
        };
        let QueryAnswer::Clones(Some(ClonePage { mut clones, next })) = answer else {
            group.backlog.begin_build();
            return self.trims.end_turn(pgid, now);
        };
        let changed = turn.changed.take().unwrap_or_default();
        let (is_building, is_of_index) =
            (group.backlog.is_building(), matches!(turn.search, CloneSearch::Index { .. }));
        for found in clones.extract_if(.., |found| changed.contains(&found.clone)) {
            if found.usage != CloneUse::KeptFor(found.under) {
                group.backlog.retry(found.under, 0);
            }
        }
        let completes = is_building && next.is_none();
        let mut change = IndexChange { completes, ..move_entries(&clones, is_building) };
        if Canary::ForgetKeptClones.is_on() {
            change.add.retain(|(snap, clone)| *snap == clone.snap);
        }
        clones.retain(|found| found.usage == CloneUse::ToCheck && !is_building);
        if group.pg.state() == State::Active {
            turn.clones = clones.into_iter().map(|found| found.clone).collect();
        } else {
            group.backlog.has_left_clones |= !clones.is_empty();
        }
        turn.next = next;
        if (is_building || is_of_index) && change != IndexChange::default() {
            self.drive(pgid, PgEvent::Index(change));
        }
        self.continue_turn();
    }

    /// Checks the next clone, or ends the turn.
    fn continue_turn(&mut self) {
        let is_up = self.is_up();
        let Some(turn) = &mut self.trims.turn else { return };
        let (pgid, now) = (turn.pgid, self.now.steady);
        let Some(group) = self.pgs.get_mut(&pgid) else { return };
        while let Some(clone) = turn.clones.pop_front() {
            if is_up && group.pg.is_serving() && group.pg.may_delete(&clone) {
                let op = self.check_clone(pgid, &clone).map(|op| (op, clone.snap));
                return self.trims.turn.iter_mut().for_each(|turn| turn.op = op);
            }
            group.backlog.retry(clone.snap, RETRY_MS);
        }
        let interval = group.pg.info().history.same_interval_since;
        if let Some(removed_at) = group.backlog.advance(turn.next.take(), now, interval) {
            // Only a primary acts on it.
            self.tell(pgid, PgEvent::SnapsTrimmed(removed_at));
        }
        self.trims.end_turn(pgid, now);
    }

    fn check_clone(&mut self, pgid: PgId, clone: &ObjectKey) -> Option<OpId> {
        self.own_op(pgid, clone, OpKind::Delete)
    }

    /// Hands a group an operation of this OSD on one version of an object.
    pub(super) fn own_op(&mut self, pgid: PgId, object: &ObjectKey, kind: OpKind) -> Option<OpId> {
        let id = self.watches.own_request(self.up_from()?, self.whoami());
        let request = OpRequest {
            request: id,
            answered_below: id.tid,
            age_ms: 0,
            epoch: self.maps.epoch(),
            pg: pgid,
            object: (**object).clone(),
            snaps: Default::default(),
            mtime: self.now.wall,
            flags: OpFlags::FULL_TRY,
            ops: vec![kind.into()].into(),
        };
        let sender = Sender {
            client: id.client,
            addr: EntityAddr { socket: ([0, 0, 0, 0], 0).into(), nonce: 0 },
            entity: EntityName::from(self.whoami()),
            key: KeyHash([0; 32]),
            host: None,
            is_ceph: false,
        };
        Some(self.take_in(None, Box::new(request), Payload::none(), Arc::new(sender)))
    }

    /// Executes the check of a clone: deletes it if none of its snapshots exists any more.
    pub(super) fn execute_trim(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        let (Some(group), Some(map)) = (self.pgs.get_mut(&op.pgid), self.maps.current()) else { return };
        let clone = ObjectKey::new(op.request.object.clone());
        if !group.pg.may_delete(&clone) {
            return self.executed(id, Outcome::Lacks(clone));
        }
        if op.view.is_unreadable {
            // The group recovers it if the log has its version, and otherwise the next scrub does.
            group.backlog.retry(clone.snap, UNREADABLE_RETRY_MS);
        }
        let Some(state) = op.view.state() else { return self.need(id, [ReadNeeded::Attrs].into()) };
        let removed = map.pools.get(&op.pgid.pool).map(|pool| self.removed_snaps(pool));
        let is_removed = |snap: &SnapId| removed.as_ref().is_some_and(|removed| removed.contains(*snap));
        if !state.exists() || !state.snaps().iter().all(is_removed) {
            return self.executed_without_change(id, ErrorCode::OK, Vec::new());
        }
        // The sizes of clones do not count, since they share most of their data.
        let change = ObjectChange {
            object: clone,
            len_before: Some(0),
            len_after: None,
            stored_version: state.stored_version(),
            dirty: None,
            note: cairn_pg::EntryNote::None,
        };
        let result = Remembered::default().encode();
        self.executed(id, Outcome::Change { changes: [change].into(), payload: removal(), result });
    }

    /// Handles the end of the check of a clone. `is_done`: it was carried out.
    pub(super) fn trim_done(&mut self, id: OpId, is_done: bool) {
        let Some(turn) = &mut self.trims.turn else { return };
        let Some((_, snap)) = turn.op.take_if(|(op, _)| *op == id) else { return };
        if !is_done && let Some(group) = self.pgs.get_mut(&turn.pgid) {
            group.backlog.retry(snap, RETRY_MS);
        }
        self.continue_turn();
    }
}
