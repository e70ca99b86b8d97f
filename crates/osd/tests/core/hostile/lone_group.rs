//! Copy of one group of an OSD, with a driver that carries out its effects at once, late or never.

use super::garble_message;
use super::liar::{Heard, Liar};
use crate::core::world::Node;
use crate::store::{State, Write};
use bytes::Bytes;
use cairn_core::kit::Rng;
use cairn_core::{Core, Now};
use cairn_osd::core::{Event as OsdEvent, PeerMessage, Query, QueryAnswer};
use cairn_osd::message::{from_frame, to_frame};
use cairn_pg::{
    Blob, Body, ClientOp, Effect, Event, Message, MonitorRequest, ObjectChange, ObjectKey, OpId, OpKind,
    OsdState, Outcome, Pg, PgMap, RequestId, Version,
};
use cairn_types::{Epoch, OsdId, PgId};
use cairn_wire::fuzzing::garble;
use cairn_wire::op::OpRequest;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Number of events for each copy.
const LIFE: u64 = 48;
/// Limit of consecutive events that the copy causes itself. More of them are a loop.
const OWN_EVENTS_MAX: usize = 2_000;
/// First id for operations that the OSD never had.
const FIRST_OP: u64 = 1 << 40;
const COPIES: usize = 3;

pub struct LoneGroup {
    pg: Pg,
    stored: State,
    now: Now,
    todo: VecDeque<Event>,
    whoami: OsdId,
    epoch: Epoch,
    osds: BTreeMap<OsdId, OsdState>,
    next_op: u64,
    is_removed: bool,
}

impl LoneGroup {
    pub fn of(node: &Node, pgid: PgId, now: Now) -> Option<LoneGroup> {
        let osd = node.osd.as_ref()?;
        let pg = osd.groups().find(|group| group.pgid() == pgid)?.clone();
        let map = osd.map()?;
        let told = |write: &Write| match write {
            Write::Group(of, txn) if *of == pgid => Some(Event::Persisted(txn.token)),
            _ => None,
        };
        let osds = map.osds.iter().map(|(osd, info)| {
            let (up, up_from, up_thru, lost_at) = (info.up, info.up_from, info.up_thru, info.lost_at);
            (*osd, OsdState { up, up_from, up_thru, lost_at })
        });
        Some(LoneGroup {
            pg,
            stored: node.store.view.only(pgid),
            now,
            todo: node.store.pending.iter().filter_map(told).collect(),
            whoami: osd.whoami(),
            epoch: map.epoch,
            osds: osds.collect(),
            next_op: FIRST_OP,
            is_removed: false,
        })
    }

    /// Sends changed messages to the copy while its store, clock and map advance.
    pub fn live(mut self, liar: &mut Liar, heard: &VecDeque<Heard>) {
        for _ in 0..LIFE {
            match liar.rng.below(24) {
                0 => self.next_map(&mut liar.rng),
                1 => self.tick(&mut liar.rng),
                2..=5 => self.go_on(4, &mut liar.rng),
                _ => {
                    let lie = liar.pick(heard).and_then(|heard| self.lie(&mut liar.rng, heard));
                    if let Some(mut lie) = lie {
                        if let Event::Message { message, .. } = &mut lie {
                            liar.date(&mut message.epoch, self.epoch);
                        }
                        liar.lies += 1;
                        self.tell(lie, &mut liar.rng);
                    }
                }
            }
            if self.is_removed {
                return;
            }
        }
        self.go_on(OWN_EVENTS_MAX, &mut liar.rng);
        self.next_map(&mut liar.rng);
        self.go_on(OWN_EVENTS_MAX, &mut liar.rng);
    }

    fn lie(&mut self, rng: &mut Rng, heard: &Heard) -> Option<Event> {
        match (&heard.event, heard.from) {
            (OsdEvent::Peer { message, .. }, Some(from))
                if !matches!(message, PeerMessage::Leases { .. }) =>
            {
                let (seq, _, message) = super::general(message)?;
                let to = PeerMessage::Pg { seq, pgid: self.pg.pgid(), message };
                let PeerMessage::Pg { message, .. } = garble_message(rng, &to)? else { return None };
                let others: Vec<OsdId> =
                    self.osds.keys().copied().filter(|osd| *osd != self.whoami).collect();
                let from = if rng.one_in(8) { rng.choose(&others).copied()? } else { from };
                Some(Event::Message { from, message })
            }
            (OsdEvent::Peer { message: PeerMessage::Leases { requests, grants }, .. }, Some(from)) => {
                // OSDs send these for all their groups together.
                let request =
                    requests.first().map(|lease| (lease.epoch, Body::LeaseRequest { seq: lease.seq }));
                let grant = grants.first().map(|lease| (lease.epoch, Body::LeaseGrant { seq: lease.seq }));
                let (epoch, body) = if rng.one_in(2) { request.or(grant)? } else { grant.or(request)? };
                let message = garble(&Message { epoch, body }, |bound| rng.below(bound))?;
                Some(Event::Message { from, message })
            }
            (OsdEvent::ClientRequest { request, .. }, _) => Some(Event::Op(self.operation(rng, request))),
            _ => None,
        }
    }

    /// Operation that the OSD makes of a client's request. The client chooses its numbers.
    fn operation(&mut self, rng: &mut Rng, request: &OpRequest) -> ClientOp {
        self.next_op += 1;
        let number = |rng: &mut Rng, near: u64| match rng.below(8) {
            0 => 0,
            1 => u64::MAX - rng.below(2),
            2 => rng.next(),
            _ => near,
        };
        let RequestId { client, incarnation, tid } = request.request;
        let tid = if rng.one_in(3) { tid } else { self.next_op };
        ClientOp {
            reach: None,
            id: OpId(self.next_op),
            epoch: if rng.one_in(8) {
                Epoch(rng.below(u64::from(self.epoch.0) + 1) as u32)
            } else {
                self.epoch
            },
            request: RequestId { client: number(rng, client), incarnation, tid: number(rng, tid) },
            answered_below: number(rng, request.answered_below),
            age_ms: number(rng, request.age_ms),
            object: ObjectKey::new(request.object.clone()),
            kind: [OpKind::Read, OpKind::Write, OpKind::ReadWrite][rng.below(3) as usize],
        }
    }

    fn tell(&mut self, event: Event, rng: &mut Rng) {
        let mut effects = Vec::new();
        self.pg.handle(self.now, event, &mut effects);
        effects.into_iter().for_each(|effect| self.carry_out(effect, rng));
    }

    fn go_on(&mut self, events: usize, rng: &mut Rng) {
        for n in 1.. {
            let Some(event) = self.todo.pop_front() else { return };
            assert!(n < OWN_EVENTS_MAX, "it spins: {event:?}");
            self.tell(event, rng);
            if n >= events {
                return;
            }
        }
    }

    fn tick(&mut self, rng: &mut Rng) {
        if let Some(at) = self.pg.next_wakeup() {
            self.now.steady = self.now.steady.max(at);
            self.tell(Event::Tick, rng);
        }
    }

    /// Makes a new map: another OSD goes down or comes up, or the group moves.
    fn next_map(&mut self, rng: &mut Rng) {
        self.epoch = self.epoch.next();
        let others: Vec<OsdId> = self.osds.keys().copied().filter(|osd| *osd != self.whoami).collect();
        if let Some(state) = rng.choose(&others).copied().and_then(|osd| self.osds.get_mut(&osd))
            && rng.one_in(2)
        {
            state.up = !state.up;
            if state.up {
                state.up_from = self.epoch;
            }
        }
        let mut up: Vec<OsdId> =
            self.osds.iter().filter(|(_, state)| state.up).map(|(osd, _)| *osd).collect();
        let first = rng.below(up.len() as u64) as usize;
        up.rotate_left(first);
        up.truncate(COPIES);
        let mut acting = up.clone();
        if rng.one_in(4) {
            acting.reverse();
        }
        let map = PgMap {
            since: self.epoch,
            split_bits: 0,
            epoch: self.epoch,
            up_primary: up.first().copied(),
            primary: acting.first().copied(),
            up: up.into(),
            acting: acting.into(),
            size: COPIES,
            min_size: 2,
            osds: Arc::new(self.osds.clone()),
        };
        self.tell(Event::Map(map), rng);
        self.tell(Event::ActOnMap, rng);
    }

    /// Outcome of an execution that creates or removes the object.
    fn outcome(&self, rng: &mut Rng, object: &ObjectKey) -> Outcome {
        let group = self.stored.groups.get(&self.pg.pgid());
        let stored = group.and_then(|group| group.objects.get(object));
        let len_before = stored.map(|object| object.data.len() as u64);
        let removes = len_before.is_some() && rng.one_in(4);
        let change = ObjectChange {
            object: object.clone(),
            len_before,
            len_after: (!removes).then_some(len_before.unwrap_or_default()),
            stored_version: stored.map_or(Version::ZERO, |object| object.version()),
            dirty: None,
            note: cairn_pg::EntryNote::None,
        };
        // Format of `docs/internals/format/objects.md`: version, whether the object is removed, and one step.
        let meta: &'static [u8] = if removes { &[1, 1, 12] } else { &[1, 0, 1] };
        Outcome::Change {
            changes: [change].into_iter().collect(),
            payload: Blob::from(Bytes::from_static(meta)),
            result: Bytes::from_static(b"done"),
        }
    }

    fn carry_out(&mut self, effect: Effect, rng: &mut Rng) {
        let pgid = self.pg.pgid();
        match effect {
            Effect::Persist(txn) => {
                self.todo.push_back(Event::Persisted(txn.token));
                self.stored.apply(&Write::Group(pgid, Box::new(txn)));
            }
            Effect::Send {
                message: Message { body: Body::LeaseRequest { .. } | Body::LeaseGrant { .. }, .. },
                ..
            } => {}
            Effect::Send { message, .. } => {
                let lane = message.body.lane();
                let frame =
                    to_frame(PeerMessage::Pg { seq: 1, pgid, message }).expect("it fits into a message");
                from_frame(lane, frame).expect("whoever gets it takes it");
            }
            Effect::Execute(op) => {
                let outcome = match (op.kind, rng.below(8)) {
                    (OpKind::Read, _) | (_, 0) => Outcome::Answer(Bytes::from_static(b"read")),
                    (_, 1) => Outcome::Failed(Bytes::from_static(b"refused")),
                    _ => self.outcome(rng, &op.object),
                };
                self.todo.push_back(Event::Executed { op: op.id, outcome });
            }
            Effect::ReadObject { token, object, from, step_bytes, lost, .. } => {
                let query = Query::Object { object, from, step_bytes, lost };
                let QueryAnswer::Object(object) = self.stored.query(pgid, &query) else { return };
                self.todo.push_back(Event::ObjectRead { token, object });
            }
            Effect::CheckBases { token, object, bases, reads_data } => {
                let query = Query::Bases { object, bases, reads_data };
                let QueryAnswer::Bases { are_usable } = self.stored.query(pgid, &query) else { return };
                self.todo.push_back(Event::BasesChecked { token, are_usable });
            }
            Effect::List { token, range } => {
                let QueryAnswer::Listed(objects) = self.stored.query(pgid, &Query::List { range }) else {
                    return;
                };
                self.todo.push_back(Event::Listed { token, objects });
            }
            Effect::ScrubObject { token, object } => {
                let query = Query::Scrub { object };
                let QueryAnswer::Scrubbed(copy) = self.stored.query(pgid, &query) else { return };
                self.todo.push_back(Event::ObjectScrubbed { token, copy });
            }
            Effect::Reserve { reservation, .. } => self.todo.push_back(if rng.one_in(4) {
                Event::ReservationRefused(reservation)
            } else {
                Event::Reserved(reservation)
            }),
            Effect::Monitor(MonitorRequest::UpThru(epoch)) => {
                self.osds.entry(self.whoami).and_modify(|state| state.up_thru = epoch);
            }
            // As an OSD does, drops events that are void.
            Effect::Reply { op, .. } => {
                self.todo.retain(|event| !matches!(event, Event::Executed { op: of, .. } if *of == op));
            }
            Effect::Release(what) => self.todo.retain(|event| match event {
                Event::Reserved(of) | Event::ReservationRefused(of) => *of != what,
                _ => true,
            }),
            Effect::NewInterval => self.todo.retain(|event| {
                !matches!(
                    event,
                    Event::Executed { .. }
                        | Event::ObjectRead { .. }
                        | Event::ObjectScrubbed { .. }
                        | Event::Listed { .. }
                )
            }),
            Effect::Remove => self.is_removed = true,
            Effect::Monitor(MonitorRequest::PgTemp(_))
            | Effect::Contradiction { .. }
            | Effect::Scrubbed(_)
            | Effect::Damaged(_)
            | Effect::Revert(_)
            | Effect::Stats(_) => {}
        }
    }
}
