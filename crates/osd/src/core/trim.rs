//! Deletion of what removed snapshots leave: clones that preserve an object for none that still exists.
//!
//! The primary goes through the objects of a group, one group after the other. It waits until the group is clean,
//! unless space is short. It checks each clone with an operation of its own, which is ordered with those of
//! clients. A new map with more removed snapshots, or a new interval, begins again; nothing is lost by that.

use super::Osd;
use super::client::{Op, Remembered};
use super::effect::Query;
use super::event::QueryAnswer;
use super::execute::Asked;
use crate::object::{ReadNeeded, Sender, removal};
use cairn_core::Steady;
use cairn_pg::{
    Canary, Event as PgEvent, ListRange, ObjectChange, ObjectKey, OpId, Outcome, Position, StateFlags,
};
use cairn_types::{EntityAddr, EntityName, Epoch, KeyHash, OsdFlag, PgId, SnapId};
use cairn_wire::op::{OpFlags, OpKind, OpRequest};
use cairn_wire::{ErrorCode, Payload};
use smallvec::smallvec;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

/// Objects in one listing. A listing takes some milliseconds of the store's thread.
const PAGE_LEN: usize = 256;
/// Time after which groups that were not clean are looked at again, milliseconds.
const RETRY_MS: u64 = 5_000;

/// Progress of the deletions.
#[derive(Clone, Debug, Default)]
pub(super) struct Trims {
    /// Time at which to look for a group that has something to delete.
    look_at: Option<Steady>,
    current: Option<Trim>,
    /// Group that had the last turn. The next one is looked for behind it, so that none starves.
    last: Option<PgId>,
}

/// Deletions in one group.
#[derive(Clone, Debug)]
struct Trim {
    pgid: PgId,
    /// Interval of the group. In a later one this is void.
    interval: Epoch,
    /// Epoch of the newest removal of a snapshot that counts.
    removed_at: Epoch,
    /// Clones of the last page that were not checked yet.
    clones: VecDeque<ObjectKey>,
    /// Last object of the page, if there are more.
    last: Option<ObjectKey>,
    /// Operation that checks a clone.
    op: Option<OpId>,
    /// Whether a clone could not be checked.
    is_incomplete: bool,
}

impl Trims {
    pub fn wake_at(&self) -> Option<Steady> {
        self.look_at
    }
}

/// Returns whether an operation checks a clone.
pub(super) fn is_trim(op: &Op) -> bool {
    op.conn.is_none() && op.request.object.snap != SnapId::HEAD
}

/// Returns whether a group in this state deletes clones. Recovery goes first, unless it may be waiting for this very
/// space. An absent OSD is waited for, too, since each deletion shortens the time for which it can catch up by the log.
fn is_due(state: StateFlags, is_space_short: bool) -> bool {
    state.clean || state.recovery_toofull || state.backfill_toofull || is_space_short
}

impl Osd {
    /// Looks for something to delete after a new map.
    pub(super) fn trims_on_map(&mut self) {
        let Some(map) = self.maps.current() else { return };
        if map.pools.values().any(|pool| !pool.removed_snaps.is_empty()) {
            self.trims.look_at.get_or_insert(self.now.steady);
        }
    }

    /// Begins with the next group when it is time.
    pub(super) fn tick_trims(&mut self) {
        if self.trims.look_at.is_none_or(|at| at > self.now.steady) {
            return;
        }
        self.trims.look_at = None;
        if self.trims.current.as_ref().is_some_and(|trim| self.is_valid(trim)) {
            return;
        }
        self.trims.current = None;
        let Some(map) = self.maps.current() else { return };
        let usage = self.fullness.usage();
        let is_space_short = map.flags.has(OsdFlag::Full)
            || map.ratios.nearfull.reached_by(usage.used_bytes(), usage.total_bytes());
        let mut waits = false;
        let mut next = None;
        let behind = self.trims.last.map_or(Bound::Unbounded, Bound::Excluded);
        let before = self.groups.iter().take_while(|(pgid, _)| Some(**pgid) <= self.trims.last);
        for (pgid, group) in self.groups.range((behind, Bound::Unbounded)).chain(before) {
            let removed_at = map.pools.get(&pgid.pool).map_or(Epoch(0), |pool| pool.snap_removed_at);
            if removed_at <= group.pg.info().history.snaps_trimmed || !self.leads(*pgid) {
                continue;
            }
            // A listing lacks the objects that are not recovered yet.
            let lacks = !group.pg.missing().is_empty() || group.pg.arriving().next().is_some();
            let is_due = group.stats.as_ref().is_some_and(|stats| is_due(stats.state, is_space_short));
            if is_due && group.pg.is_serving() {
                next = Some((*pgid, removed_at, group.pg.info().history.same_interval_since, lacks));
                break;
            }
            waits = true;
        }
        match next {
            Some((pgid, removed_at, interval, is_incomplete)) => {
                let (clones, last, op) = (VecDeque::new(), None, None);
                self.trims.last = Some(pgid);
                self.trims.current =
                    Some(Trim { pgid, interval, removed_at, clones, last, op, is_incomplete });
                self.list_clones(pgid, None);
            }
            None if waits => self.trims.look_at = Some(self.now.steady.plus_ms(RETRY_MS)),
            None => {}
        }
    }

    /// Returns whether the group is still in the interval in which the deletions began.
    fn is_valid(&self, trim: &Trim) -> bool {
        let group = self.groups.get(&trim.pgid);
        self.leads(trim.pgid)
            && group.is_some_and(|group| group.pg.info().history.same_interval_since == trim.interval)
    }

    fn list_clones(&mut self, pgid: PgId, after: Option<ObjectKey>) {
        let begin = after.map_or(Position::Min, Position::At);
        let range = ListRange { begin, end: Position::Max, limit: PAGE_LEN };
        self.ask(pgid, Query::List { range }, Asked::Clones { pgid });
    }

    /// Handles a page of a group's objects.
    pub(super) fn clones_listed(&mut self, pgid: PgId, answer: QueryAnswer) {
        let Some(trim) = self.trims.current.as_mut().filter(|trim| trim.pgid == pgid) else { return };
        let QueryAnswer::Listed(objects) = answer else {
            // An object is damaged. It may be repaired by the next time.
            self.trims.current = None;
            self.trims.look_at = Some(self.now.steady.plus_ms(RETRY_MS));
            return;
        };
        trim.last = objects.last().filter(|_| objects.len() == PAGE_LEN).map(|(object, _)| object.clone());
        trim.clones =
            objects.into_iter().map(|(object, _)| object).filter(|o| o.snap != SnapId::HEAD).collect();
        self.continue_trim();
    }

    /// Checks the next clone, or lists the next objects, or ends the group.
    fn continue_trim(&mut self) {
        let Some(trim) = self.trims.current.take() else { return };
        if !self.is_valid(&trim) {
            self.trims.look_at = Some(self.now.steady);
            return;
        }
        let trim = self.trims.current.insert(trim);
        let pgid = trim.pgid;
        let pg = self.groups.get(&pgid).map(|group| &group.pg);
        let would_wait = |clone: &mut ObjectKey| pg.is_some_and(|pg| !pg.may_delete(clone));
        while trim.clones.pop_front_if(would_wait).is_some() {
            trim.is_incomplete = true;
        }
        if let Some(clone) = trim.clones.pop_front() {
            let op = self.check_clone(pgid, &clone);
            if let Some(trim) = &mut self.trims.current {
                trim.op = op;
            }
        } else if let Some(last) = trim.last.take() {
            self.list_clones(pgid, Some(last));
        } else {
            let (removed_at, is_incomplete) = (trim.removed_at, trim.is_incomplete);
            self.trims.current = None;
            if is_incomplete {
                self.trims.look_at = Some(self.now.steady.plus_ms(RETRY_MS));
            } else {
                self.trims.look_at = Some(self.now.steady);
                self.tell(pgid, PgEvent::SnapsTrimmed(removed_at));
            }
        }
    }

    fn check_clone(&mut self, pgid: PgId, clone: &ObjectKey) -> Option<OpId> {
        let id = self.watches.own_request(self.up_from()?, self.whoami());
        let request = OpRequest {
            request: id,
            answered_below: id.tid,
            age_ms: 0,
            epoch: self.maps.epoch(),
            pg: pgid,
            object: (**clone).clone(),
            snaps: Default::default(),
            mtime: self.now.wall,
            flags: OpFlags::FULL_TRY,
            ops: vec![OpKind::Delete.into()].into(),
        };
        let sender = Sender {
            client: id.client,
            addr: EntityAddr { socket: ([0, 0, 0, 0], 0).into(), nonce: 0 },
            entity: EntityName::from(self.whoami()),
            key: KeyHash([0; 32]),
            host: None,
        };
        Some(self.take_in(None, Box::new(request), Payload::none(), Arc::new(sender)))
    }

    /// Executes the check of a clone: deletes it if none of its snapshots exists any more.
    pub(super) fn execute_trim(&mut self, id: OpId) {
        let Some(op) = self.ops.get(&id) else { return };
        let (Some(group), Some(map)) = (self.groups.get(&op.pgid), self.maps.current()) else { return };
        let clone = ObjectKey::new(op.request.object.clone());
        if !group.pg.may_delete(&clone) {
            return self.executed(id, Outcome::Lacks(clone));
        }
        let Some(state) = op.view.state() else { return self.need(id, smallvec![ReadNeeded::Attrs]) };
        let removed = map.pools.get(&op.pgid.pool).map(|pool| &pool.removed_snaps);
        let is_ahead = self.config.pg.canary(Canary::TrimAheadOfMap);
        let is_removed = |snap: &SnapId| {
            removed.is_some_and(|removed| {
                removed.contains(*snap) || is_ahead && removed.contains(SnapId(snap.0 + 1))
            })
        };
        if !state.exists() || !state.snaps().iter().all(is_removed) {
            return self.executed_without_change(id, ErrorCode::OK, Vec::new());
        }
        // The sizes of clones do not count, since they share most of their data.
        let change = ObjectChange {
            object: clone,
            len_before: Some(0),
            len_after: None,
            stored_version: state.stored_version(),
        };
        let result = Remembered::default().encode();
        self.executed(id, Outcome::Change { changes: smallvec![change], payload: removal(), result });
    }

    /// Handles the end of the check of a clone. `is_done`: it was carried out.
    pub(super) fn trim_done(&mut self, id: OpId, is_done: bool) {
        if let Some(trim) = self.trims.current.as_mut().filter(|trim| trim.op == Some(id)) {
            trim.is_incomplete |= !is_done;
            self.continue_trim();
        }
    }
}
