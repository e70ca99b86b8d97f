//! Unfound objects, of which no known copy exists: reports to operators, and requests to give them up.
//! [`cairn_pg`] does the group's part. This module finds the OSDs that had a copy before, from the stored
//! maps.

use super::client::{Remembered, no_output};
use super::effect::Query;
use super::event::QueryAnswer;
use super::execute::Asked;
use super::hosted_pg::HostedPg;
use super::view::Moved;
use super::{ConnId, Effect, Osd};
use crate::object::{Circumstances, ObjectState, ReadNeeded, ReadResult, Sender, revert};
use cairn_pg::{Event as PgEvent, ObjectKey, REVERT_LEVEL, Reversion, Reverted, State, Witness};
use cairn_types::{Epoch, OsdId, PgId};
use cairn_wire::op::{
    OMAP_ENTRIES_MAX, OpKind, OpOutput, OpReply, OpRequest, OpResult, Revert, Unfound, UnfoundObject,
    UnfoundWitness, WitnessState,
};
use cairn_wire::{ErrorCode, List, Payload};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Limit of objects given up by one request. Each is a transaction on every copy.
const GIVEN_UP_MAX: usize = 64;
/// Limit of OSDs named in one answer.
const WITNESSES_MAX: usize = 256;

/// Returns `Some` if the request gives up unfound objects: whether it does so without asking all OSDs first.
fn gives_up(request: &OpRequest) -> Option<bool> {
    match request.ops.first().map(|op| &op.kind) {
        Some(OpKind::GiveUpUnfound { is_forced }) => Some(*is_forced),
        Some(OpKind::RevertUnfound(revert)) => Some(revert.is_forced),
        _ => None,
    }
}

fn revert_of(request: &OpRequest) -> Option<&Revert> {
    match request.ops.first().map(|op| &op.kind) {
        Some(OpKind::RevertUnfound(revert)) => Some(revert),
        _ => None,
    }
}

fn ok(output: OpOutput) -> List<OpResult> {
    vec![OpResult { code: ErrorCode::OK, output }].into()
}

fn result_of(output: OpOutput) -> bytes::Bytes {
    Remembered { results: ok(output), ..Remembered::default() }.encode()
}

impl Osd {
    /// Handles a request about unfound objects. Returns any other request.
    pub(super) fn unfound_request(
        &mut self,
        conn: ConnId,
        request: Box<OpRequest>,
        sender: &Arc<Sender>,
    ) -> Option<Box<OpRequest>> {
        let is_forced = gives_up(&request);
        let is_listing = matches!(request.ops.first().map(|op| &op.kind), Some(OpKind::ListUnfound { .. }));
        if is_forced.is_none() && !is_listing {
            return Some(request);
        }
        let epoch = self.maps.epoch();
        let state = self.pgs.get(&request.pg).map(|group| group.pg.state());
        if !self.leads(request.pg) {
            self.refuse(conn, &request, ErrorCode::STALE, epoch);
        } else if state != Some(State::Active) {
            self.refuse(conn, &request, ErrorCode::BUSY, epoch);
        } else if let Some(is_forced) = is_forced {
            self.give_up_unfound(conn, request, sender, is_forced);
        } else {
            self.list_unfound(conn, &request);
        }
        None
    }

    fn list_unfound(&mut self, conn: ConnId, request: &OpRequest) {
        let Some(OpKind::ListUnfound { after, max }) = request.ops.first().map(|op| &op.kind) else { return };
        let max = (*max).clamp(1, OMAP_ENTRIES_MAX) as usize;
        let witnesses = self.witnesses(request.pg);
        let Some(group) = self.pgs.get(&request.pg) else { return };
        let after = after.as_ref().map(|after| ObjectKey::new((**after).clone()));
        let mut page: Vec<UnfoundObject> = Vec::new();
        for (object, need) in group.pg.unfound(after.as_ref()).take(max + 1) {
            page.push(UnfoundObject { object: (**object).clone(), need: (need.epoch, need.version) });
        }
        let more = page.len() > max;
        page.truncate(max);
        let next = page.last().filter(|_| more).map(|last| Box::new(last.object.clone()));
        let total = group.pg.unfound_count() as u64;
        let witness = |(osd, witness): &(OsdId, Witness)| {
            let state = match witness {
                Witness::Asked => WitnessState::Asked,
                Witness::Silent => WitnessState::Silent,
                Witness::Down => WitnessState::Down,
            };
            UnfoundWitness { osd: *osd, state }
        };
        let unfound = Unfound {
            total,
            searched: (group.pg.missing().len() as u64).saturating_sub(total),
            objects: page.into(),
            next,
            witnesses: witnesses.iter().take(WITNESSES_MAX).map(witness).collect(),
        };
        let reply = OpReply {
            request: request.request,
            epoch: self.maps.epoch(),
            code: ErrorCode::OK,
            user_version: 0,
            results: ok(OpOutput::Unfound(Box::new(unfound))),
        };
        self.out.push(Effect::Reply { conn, reply, payload: Payload::none() });
    }

    fn give_up_unfound(
        &mut self,
        conn: ConnId,
        request: Box<OpRequest>,
        sender: &Arc<Sender>,
        is_forced: bool,
    ) {
        let pgid = request.pg;
        let witnesses = self.witnesses(pgid);
        let Some(group) = self.pgs.get(&pgid) else { return };
        let is_known = group.pg.log().find_request(&request.request).is_some();
        let objects: BTreeSet<ObjectKey> =
            group.pg.unfound(None).take(GIVEN_UP_MAX).map(|(object, _)| object.clone()).collect();
        let may_have_it = witnesses.iter().any(|(_, witness)| *witness != Witness::Asked);
        if may_have_it && !is_forced && !is_known && !objects.is_empty() {
            let silent = witnesses.iter().filter(|(_, witness)| *witness == Witness::Silent);
            self.tell(pgid, PgEvent::FindCopies(silent.map(|(osd, _)| *osd).collect()));
            return self.refuse(conn, &request, ErrorCode::CANCELED, self.maps.epoch());
        }
        if let Some(object) = revert_of(&request).map(|revert| ObjectKey::new(revert.object.clone())) {
            let epoch = self.maps.epoch();
            if self.maps.current().is_none_or(|map| map.levels.cluster < REVERT_LEVEL) {
                return self.refuse(conn, &request, ErrorCode::OPNOTSUPP, epoch);
            }
            if !is_known && !group.pg.missing().contains(&object) {
                return self.refuse(conn, &request, ErrorCode::NOENT, epoch);
            }
            // Such an object has lost nothing, and is never deleted.
            let is_whole = group.pg.abandoned_changes(&object).is_some();
            let op = self.register(Some(conn), request, Payload::none(), sender.clone());
            let event = if is_whole {
                PgEvent::DeleteUnfound {
                    op,
                    objects: [object].into(),
                    result: result_of(OpOutput::Number(0)),
                }
            } else {
                PgEvent::RevertUnfound { op, object }
            };
            return self.tell(pgid, event);
        }
        let left = (group.pg.unfound_count() - objects.len()) as u64;
        let deleted =
            objects.iter().filter(|object| group.pg.abandoned_changes(object).is_none()).count() as u64;
        let result = result_of(OpOutput::GivenUp { deleted, left });
        let op = self.register(Some(conn), request, Payload::none(), sender.clone());
        self.tell(pgid, PgEvent::DeleteUnfound { op, objects, result });
    }

    /// Reads the state of what is left of an object.
    pub(super) fn read_base(&mut self, pgid: PgId, reversion: Box<Reversion>) {
        let Some(object) = reversion.base.clone() else {
            return self.finish_revert(&reversion, Ok(ObjectState::absent()));
        };
        let query = Query::Reads { object, needed: [ReadNeeded::Attrs].into() };
        self.ask(pgid, query, Asked::Revert(reversion));
    }

    pub(super) fn base_read(&mut self, reversion: &Reversion, answer: QueryAnswer) {
        let result = if let QueryAnswer::Reads(mut results) = answer { results.pop() } else { None };
        let base = if let Some(ReadResult::Attrs(state)) = result { Ok(state) } else { Err(ErrorCode::IO) };
        self.finish_revert(reversion, base);
    }

    fn finish_revert(&mut self, reversion: &Reversion, base: Result<ObjectState, ErrorCode>) {
        // After a new interval, the operator has an answer already.
        let Some(op) = self.ops.get(&reversion.op) else { return };
        let pool = self.maps.current().and_then(|map| map.pools.get(&op.pgid.pool));
        let (Some(group), Some(pool)) = (self.pgs.get(&op.pgid), pool) else { return };
        let (pg, len) = (op.pgid, revert_of(&op.request).and_then(|revert| revert.len));
        let around = Circumstances { pg, stamp: self.stamp(group), len, removed: &pool.removed_snaps };
        let (reverted, result) = match base.and_then(|state| revert(reversion, state, &around)) {
            Ok(Some((change, lost_bytes))) => {
                (Reverted::Kept(change), result_of(OpOutput::Number(lost_bytes)))
            }
            Ok(None) => {
                let left = group.pg.unfound_count().saturating_sub(1) as u64;
                (Reverted::Deleted, result_of(OpOutput::GivenUp { deleted: 1, left }))
            }
            Err(code) => {
                let results = vec![no_output(code)].into();
                (Reverted::Refused, Remembered { code, user_version: 0, results }.encode())
            }
        };
        self.tell(pg, PgEvent::Reverted { op: reversion.op, reverted, result });
    }

    /// Lets groups recover what is left of damaged objects, if no other OSD may have a copy.
    pub(super) fn salvage_unfound(&mut self) {
        let may_have_parts = |(pgid, group): (&PgId, &HostedPg)| group.pg.may_have_parts().then_some(*pgid);
        let damaged: Vec<PgId> = self.pgs.iter().filter_map(may_have_parts).collect();
        for pgid in damaged {
            if self.witnesses(pgid).iter().all(|(_, witness)| *witness == Witness::Asked) {
                self.tell(pgid, PgEvent::SalvageUnfound);
            }
        }
    }

    /// OSDs that may have the group's unfound objects.
    fn witnesses(&mut self, pgid: PgId) -> Vec<(OsdId, Witness)> {
        let Some(group) = self.pgs.get(&pgid) else { return Vec::new() };
        if group.pg.unfound_count() == 0 && !group.pg.depends_on_others() {
            return Vec::new();
        }
        // Computed once in an interval, since there may be thousands of epochs.
        let interval = group.pg.info().history.same_interval_since;
        if group.had_copy.as_ref().is_none_or(|(of, _)| *of != interval) {
            let had_copy = self.had_copy(pgid);
            if let Some(group) = self.pgs.get_mut(&pgid) {
                group.had_copy = Some((interval, had_copy));
            }
        }
        let group = self.pgs.get(&pgid);
        let had_copy = group.and_then(|group| Some((group, &group.had_copy.as_ref()?.1)));
        had_copy.map(|(group, had_copy)| group.pg.witnesses(had_copy)).unwrap_or_default()
    }

    /// OSDs that had a copy of the group or were to have one, with the last epoch of each.
    fn had_copy(&mut self, pgid: PgId) -> BTreeMap<OsdId, Epoch> {
        let mut had_copy = BTreeMap::new();
        let Some(mut view) = self.maps.oldest_view() else { return had_copy };
        loop {
            let pgid = view.ancestor(pgid);
            let map = view.group(pgid, &mut self.places);
            let members: Vec<OsdId> =
                map.into_iter().flat_map(|map| [&map.up[..], &map.acting].concat()).collect();
            // Skips the epochs that do not change the group.
            loop {
                let Some(change) = self.maps.change_after(view.epoch) else {
                    had_copy.extend(members.into_iter().map(|osd| (osd, Epoch(u32::MAX))));
                    return had_copy;
                };
                let is_moved = match change.moves() {
                    Moved::Nobody => false,
                    Moved::Only(groups) => groups.contains(&pgid),
                    Moved::Everybody => true,
                };
                if is_moved {
                    had_copy.extend(members.iter().map(|osd| (*osd, view.epoch)));
                }
                view.follow(&change);
                if is_moved {
                    break;
                }
            }
        }
    }
}
