//! Clients: the client core and the operations it is given.

use super::ageing::GUEST;
use super::bulk::BULK_CLIENTS;
use super::image::{ImageOp, ImageUser};
use super::net::{Packet, Purpose};
use super::session::MonSession;
use super::{Ev, Kind, World};
use crate::check::BlockId;
use crate::check::register::Value;
use crate::plan::Proc;
use crate::rng::Rng;
use crate::shape::BALLAST_BYTES;
use crate::timeline::Instant;
use bytes::Bytes;
use cairn_client::core::{ConnId, Effect, Event, Objecter, Submit};
use cairn_client::{OpAnswer, OpError};
use cairn_core::{Core, Now, Steady};
use cairn_crush::placement::object_hash;
use cairn_mon_api::{MapBatch, Need};
use cairn_mon_client::{
    Wants,
    core::{Event as SessionEvent, Outcome, Ticket},
};
use cairn_types::{Epoch, ObjectId, PgId, Pool, PoolId, SessionId, SnapId};
use cairn_wire::op::{Backoff, NotifyAck, Op, OpFlags, OpKind, OpReply, WatchEvent};
use cairn_wire::{ErrorCode, Lane, Message, Payload};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const BLOCK_BYTES: u64 = 4_096;
/// Most operations in flight per client.
const IN_FLIGHT_MAX: usize = 6;
/// Operations per 1,000 that use append-only objects.
const JOURNAL_PERMILLE: u64 = 200;
/// Operations per 1,000 that use ballast objects, in profiles that have any.
const BALLAST_PERMILLE: u64 = 700;
/// Number of ballast objects that a client deletes after an operation failed for lack of space.
const DELETES_WHEN_FULL: u32 = 12;
/// Size of one entry of an append-only object.
const ENTRY_BYTES: u64 = 8;
/// More than the size of any append-only object.
const JOURNAL_BYTES_MAX: u64 = 1 << 16;
/// Time after which a client asks for a session number again.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

/// An operation, as the checker needs to know it.
#[derive(Debug)]
pub(super) enum Asked {
    Write(Vec<(BlockId, Value)>),
    Read(Vec<BlockId>),
    /// An append to an append-only object: the object's number and the entry.
    Append(u32, u64),
    ReadJournal(u32),
    /// An operation of the image code.
    Image(ImageOp),
    /// Creates or deletes a ballast object.
    Ballast,
    /// Reads omap entries, each of which the checker treats as a block.
    ReadOmap(Vec<BlockId>),
    /// An operation with any answer.
    Anything,
    /// An operation that must be carried out even if the stores are full.
    Lock,
    /// An operation of the client that has a model.
    Verified(super::verifier::Deed),
    /// An operation whose answer a test checks.
    #[cfg(test)]
    Scripted,
}

/// A client's process.
pub(super) struct ClientProc {
    pub life: u64,
    pub session: Option<MonSession>,
    /// The session number that the monitors assigned.
    pub id: Option<SessionId>,
    core: Option<Objecter<u64>>,
    /// The image code; `None` for clients that do not use images.
    pub images: Option<Box<ImageUser>>,
    pub rng: Rng,
    asked: BTreeMap<u64, (Asked, Instant)>,
    next_token: u64,
    tickets: u64,
    wakeup: Option<Steady>,
    generation: u64,
    /// Epoch of the map with which the OSD sent its latest answer.
    answered_by: Epoch,
    /// The client is fenced and will restart with a new session.
    pub is_out: bool,
    /// Number of ballast objects still to delete to free space.
    deletes: u32,
}

impl ClientProc {
    /// When the oldest operation without an answer was sent.
    pub fn oldest_sent(&self) -> Option<Instant> {
        self.asked.values().map(|(_, sent)| *sent).min()
    }

    pub fn submit(
        &mut self,
        object: ObjectId,
        ops: Vec<Op>,
        data: Payload,
        asked: Asked,
        sent: Instant,
    ) -> Submit<u64> {
        let done = self.asked_now(asked, sent);
        Submit { object, snaps: None, ops, data, flags: OpFlags::default(), timeout: None, done }
    }

    /// Registers an operation and returns its token.
    pub fn asked_now(&mut self, asked: Asked, sent: Instant) -> u64 {
        self.next_token += 1;
        self.asked.insert(self.next_token, (asked, sent));
        self.next_token
    }

    pub fn next_ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Describes the unanswered operations.
    pub fn unanswered(&self) -> String {
        let waits = self.core.iter().flat_map(Objecter::unanswered);
        format!("{} answers: {}", self.in_flight(), waits.collect::<Vec<_>>().join(", "))
    }

    pub fn in_flight(&self) -> usize {
        self.asked.len()
    }

    /// A pool, as the client's newest map has it.
    pub fn pool(&self, pool: PoolId) -> Option<&Pool> {
        self.core.as_ref()?.map()?.pools.get(&pool)
    }

    /// The cluster's level, as the client's newest map has it.
    pub fn level(&self) -> Option<cairn_types::Level> {
        Some(self.core.as_ref()?.map()?.levels.cluster)
    }

    /// Epoch of the client's newest map.
    pub fn epoch(&self) -> Epoch {
        self.core.as_ref().and_then(Objecter::map).map_or(Epoch(0), |map| map.epoch)
    }
}

fn object(pool: PoolId, kind: &str, number: u32) -> ObjectId {
    named(pool, format!("{kind}.{number}"))
}

pub(super) fn named(pool: PoolId, name: String) -> ObjectId {
    ObjectId {
        pool,
        hash: object_hash("", "", &name),
        namespace: String::new(),
        key: String::new(),
        name,
        snap: SnapId::HEAD,
    }
}

/// Fills a whole block with a value, so that a torn block shows.
pub(super) fn fill(value: Value, len: u64, out: &mut Vec<u8>) {
    let (end, bytes) = (out.len() + len as usize, value.0.to_le_bytes());
    while out.len() < end {
        out.extend_from_slice(&bytes[..bytes.len().min(end - out.len())]);
    }
}

/// The value of a block that was read; `None` if the block is torn. Space beyond the object's end reads as
/// zeros.
pub(super) fn value_of(block: &[u8]) -> Option<Value> {
    let mut first = [0; 8];
    let known = block.len().min(8);
    first[..known].copy_from_slice(&block[..known]);
    let is_whole = block.chunks(8).all(|piece| *piece == first[..piece.len()]);
    is_whole.then_some(Value(u64::from_le_bytes(first)))
}

pub(super) fn bytes_of(data: &Payload) -> Vec<u8> {
    data.segments().iter().map(|segment| &segment.data()[..]).collect::<Vec<_>>().concat()
}

impl World {
    pub(super) fn make_clients(&mut self, seed: u64) {
        for n in 0..self.shape.clients {
            let client = ClientProc {
                life: 0,
                session: None,
                id: None,
                core: None,
                images: None,
                rng: Rng::fork(seed, &format!("client {n}")),
                asked: BTreeMap::new(),
                next_token: 0,
                tickets: 0,
                wakeup: None,
                generation: 0,
                answered_by: Epoch(0),
                is_out: false,
                deletes: 0,
            };
            self.clients.insert(n, client);
        }
    }

    pub(super) fn start_client(&mut self, n: u16) {
        if self.pool.is_none() {
            return;
        }
        let session = self.new_session(Proc::Client(n), u64::from(n));
        let Some(client) = self.clients.get_mut(&n) else { return };
        client.life += 1;
        client.session = Some(session);
        client.wakeup = None;
        client.is_out = false;
        self.ask_session(n);
    }

    fn ask_session(&mut self, n: u16) {
        let Some(client) = self.clients.get_mut(&n) else { return };
        let ticket = client.next_ticket();
        self.tell_session(Proc::Client(n), SessionEvent::Session(ticket, SESSION_TIMEOUT));
    }

    /// Ends the client's process. Its operations in flight are never answered.
    pub(super) fn stop_client(&mut self, n: u16) {
        let Some(client) = self.clients.get_mut(&n) else { return };
        (client.session, client.core, client.id, client.images) = (None, None, None, None);
        client.asked.clear();
    }

    pub(super) fn client_session(&mut self, n: u16, ticket: Ticket, outcome: Outcome) {
        if self.image_monitors_said(n, ticket, &outcome) {
            return;
        }
        let Outcome::Session(number) = outcome else { return self.ask_session(n) };
        let (Some(pool), uses_images) = (self.pool, self.uses_images(n)) else { return };
        let Some(client) = self.clients.get_mut(&n) else { return };
        client.id = Some(SessionId(number));
        // Every other client takes a host for its own. Its faults are those of another host, which is harder.
        let own = n
            .is_multiple_of(2)
            .then(|| [10, 0, 0, (usize::from(n / 2) % self.shape.hosts.len()) as u8].into());
        client.core = Some(Objecter::new(number, None).with_own_addresses(own.into_iter().collect()));
        client.images = uses_images.then(|| Box::new(ImageUser::new(number, pool)));
        let life = client.life;
        self.client_wants(n, Epoch(0));
        self.line.after_us(1_000, Ev::ClientThink { client: n, life });
    }

    fn client_wants(&mut self, n: u16, have: Epoch) {
        let wants = Wants { osd_map: Some((have, Need::Newest)), ..Wants::default() };
        self.session_wants(Proc::Client(n), wants);
    }

    pub(super) fn client_maps(&mut self, n: u16, batch: MapBatch) {
        let MapBatch { full, increments, .. } = batch;
        self.tell_client(n, Event::Maps { full: full.map(Box::new), increments });
    }

    pub(super) fn client_connected(&mut self, n: u16, conn: ConnId) {
        self.tell_client(n, Event::Connected(conn));
    }

    pub(super) fn client_closed(&mut self, n: u16, conn: ConnId) {
        self.tell_client(n, Event::Closed(conn));
    }

    pub(super) fn client_reply(&mut self, n: u16, conn: ConnId, reply: OpReply, data: Payload) {
        if let Some(client) = self.clients.get_mut(&n) {
            client.answered_by = reply.epoch;
        }
        self.tell_client(n, Event::Reply { conn, reply, data });
    }

    pub(super) fn client_watch_event(&mut self, n: u16, conn: ConnId, event: WatchEvent) {
        self.tell_client(n, Event::WatchEvent { conn, event });
    }

    pub(super) fn client_backoff(&mut self, n: u16, conn: ConnId, backoff: Backoff) {
        self.tell_client(n, Event::Backoff { conn, backoff });
    }

    pub(super) fn client_wake(&mut self, n: u16, life: u64, generation: u64) {
        let Some(client) = self.clients.get_mut(&n) else { return };
        if client.life == life && client.generation == generation {
            client.wakeup = None;
            self.tell_client(n, Event::Tick);
        }
    }

    /// Lets the client send an operation, and schedules the next.
    pub(super) fn client_think(&mut self, n: u16, life: u64) {
        if self.uses_images(n) {
            return self.image_think(n, life);
        }
        let Some(client) = self.clients.get_mut(&n).filter(|client| client.life == life) else { return };
        if client.core.is_none() || self.calm {
            return;
        }
        if self.shape.verifies && n == GUEST {
            return self.verifier_think(life);
        }
        if let Some(ageing) = self.shape.ageing.filter(|_| n == GUEST) {
            return self.guest_think(life, ageing);
        }
        if self.shape.bulk.is_some() && n < BULK_CLIENTS {
            return self.bulk_think(n, life);
        }
        let mut pause_us = client.rng.between(200, 40_000);
        if client.rng.permille(20) {
            pause_us = client.rng.between(100_000, 1_500_000);
        }
        let floods = self.shape.floods;
        if floods {
            pause_us = client.rng.between(2_000, 6_000);
        }
        self.line.after_us(pause_us, Ev::ClientThink { client: n, life });
        let Some(pool) = self.pool else { return };
        if client.asked.len() >= IN_FLIGHT_MAX {
            return;
        }
        let journal = client.rng.permille(JOURNAL_PERMILLE) && !floods;
        let ballast = self.shape.ballast > 0 && client.rng.permille(BALLAST_PERMILLE);
        let submit = if ballast {
            self.ballast_operation(n, pool, None)
        } else if journal {
            self.journal_operation(n, pool)
        } else {
            // Without erasure coding, the flag changes nothing.
            let flags = if n == 1 { OpFlags::BULK } else { OpFlags::default() };
            self.block_operation(n, pool)
                .map(|submit| Submit { flags: OpFlags(submit.flags.0 | flags.0), ..submit })
        };
        if let Some(submit) = submit {
            self.tell_client(n, Event::Submit(submit));
        }
    }

    /// Appends to an append-only object, or reads all of it.
    fn journal_operation(&mut self, n: u16, pool: PoolId) -> Option<Submit<u64>> {
        let sent = self.line.now();
        let client = self.clients.get_mut(&n)?;
        let number = client.rng.below(u64::from(self.shape.objects)) as u32;
        let (asked, op, data) = if client.rng.permille(700) && n >= self.shape.readers {
            let entry = self.checks.new_number();
            self.checks.journal(number).append_sent(entry);
            let data = Payload::of(0, Bytes::copy_from_slice(&entry.to_le_bytes()));
            (Asked::Append(number, entry), OpKind::Append { len: ENTRY_BYTES }, data)
        } else {
            (Asked::ReadJournal(number), OpKind::Read { offset: 0, len: JOURNAL_BYTES_MAX }, Payload::none())
        };
        let pool = self.shape.pool_of(pool, number);
        Some(client.submit(object(pool, "journal", number), vec![op.into()], data, asked, sent))
    }

    /// Creates or deletes a ballast object. It deletes object `gone` if given, or any object if space ran out
    /// lately.
    pub(super) fn ballast_operation(
        &mut self,
        n: u16,
        pool: PoolId,
        gone: Option<u32>,
    ) -> Option<Submit<u64>> {
        let client = self.clients.get_mut(&n)?;
        let number = gone.unwrap_or(client.rng.below(u64::from(self.shape.ballast)) as u32);
        let deletes = gone.is_some() || client.deletes > 0;
        client.deletes = client.deletes.saturating_sub(1);
        let (op, data) = if deletes {
            (OpKind::Delete, Payload::none())
        } else {
            let bytes = vec![client.rng.next() as u8; BALLAST_BYTES as usize];
            (OpKind::WriteFull { len: BALLAST_BYTES }, Payload::of(0, Bytes::from(bytes)))
        };
        let sent = self.line.now();
        let submit =
            client.submit(object(pool, "ballast", number), vec![op.into()], data, Asked::Ballast, sent);
        let flags = if deletes { OpFlags::FULL_TRY } else { OpFlags::default() };
        Some(Submit { flags, ..submit })
    }

    /// Deletes all ballast objects.
    pub(super) fn drop_ballast(&mut self) {
        let Some(pool) = self.pool else { return };
        let first = self.clients.iter().find(|(_, client)| client.core.is_some()).map(|(n, _)| *n);
        for number in 0..self.shape.ballast {
            if let Some(n) = first
                && let Some(submit) = self.ballast_operation(n, pool, Some(number))
            {
                self.tell_client(n, Event::Submit(submit));
            }
        }
    }

    /// Writes or reads some blocks of an object.
    fn block_operation(&mut self, n: u16, pool: PoolId) -> Option<Submit<u64>> {
        let client = self.clients.get_mut(&n)?;
        let by = client.id?;
        let number = client.rng.below(u64::from(self.shape.objects)) as u32;
        let first = client.rng.below(u64::from(self.shape.blocks)) as u32;
        let count = if client.rng.permille(750) || self.shape.floods {
            1
        } else {
            client.rng.between(1, u64::from(self.shape.blocks - first)) as u32
        };
        let blocks: Vec<BlockId> =
            (first..first + count).map(|block| BlockId { object: number, block }).collect();
        let (offset, len) = (u64::from(first) * BLOCK_BYTES, u64::from(count) * BLOCK_BYTES);
        // The last object is read often and written seldom, so that its data is on the disk and not in the
        // log.
        let is_cold = number > 0 && number + 1 == self.shape.objects;
        let write_permille = if is_cold { 40 } else { 500 };
        let is_write = (client.rng.permille(write_permille) || self.shape.floods) && n >= self.shape.readers;
        let sent = self.line.now();
        let (asked, ops, data) = if is_write {
            let mut bytes = Vec::with_capacity(len as usize);
            let mut writes = Vec::new();
            for block in blocks {
                let value = self.checks.write_sent(block, by, sent);
                fill(value, BLOCK_BYTES, &mut bytes);
                writes.push((block, value));
            }
            let whole = offset == 0 && count == self.shape.blocks;
            let ops = match client.rng.below(if whole { 10 } else { 6 }) {
                // Free the space and allocate it again.
                6 => vec![
                    OpKind::Create { exclusive: false }.into(),
                    OpKind::Delete.into(),
                    OpKind::Write { offset, len }.into(),
                ],
                7 => vec![
                    OpKind::Create { exclusive: false }.into(),
                    OpKind::Truncate { size: 0 }.into(),
                    OpKind::Write { offset, len }.into(),
                ],
                8 => vec![OpKind::WriteFull { len }.into()],
                0 => vec![OpKind::Zero { offset, len }.into(), OpKind::Write { offset, len }.into()],
                _ => vec![OpKind::Write { offset, len }.into()],
            };
            (Asked::Write(writes), ops, Payload::of(offset, Bytes::from(bytes)))
        } else {
            (Asked::Read(blocks), vec![OpKind::Read { offset, len }.into()], Payload::none())
        };
        let pool = self.shape.pool_of(pool, number);
        Some(client.submit(object(pool, "object", number), ops, data, asked, sent))
    }

    /// Sends the request of `cairn pg mark-unfound-lost`, through any client.
    pub(super) fn give_up_unfound(&mut self, pgid: PgId) {
        let now = self.now();
        let is_able = |(_, client): &(_, &mut ClientProc)| client.core.is_some() && !client.is_out;
        let Some((&n, client)) = self.clients.iter_mut().find(is_able) else { return };
        let group = ObjectId { hash: pgid.seed, ..named(pgid.pool, String::new()) };
        let ops = vec![OpKind::GiveUpUnfound { is_forced: false }.into()];
        let submit = client.submit(group, ops, Payload::none(), Asked::Anything, now);
        self.tell_client(n, Event::Submit(submit));
    }

    /// Restarts a fenced client with a new session.
    pub(super) fn client_renew(&mut self, n: u16, life: u64) {
        if self.lives(Proc::Client(n), life) {
            self.stop(Proc::Client(n), false);
            self.start(Proc::Client(n));
        }
    }

    pub(super) fn tell_client(&mut self, n: u16, event: Event<u64>) {
        let who = Proc::Client(n);
        let at = self.now();
        let now = Now { steady: Steady(self.steady_us(who)), wall: self.wall(who) };
        let Some(client) = self.clients.get_mut(&n) else { return };
        let Some(core) = &mut client.core else { return };
        self.log.say(at, Some(who), || format!("{event:?}"));
        let mut effects = Vec::new();
        core.handle(now, event, &mut effects);
        let have = core.map().map_or(Epoch(0), |map| map.epoch);
        let wakeup = core.next_wakeup();
        for effect in effects {
            self.log.say(at, Some(who), || format!("  → {effect:?}"));
            self.carry_out_client(n, effect, have);
        }
        let Some(client) = self.clients.get_mut(&n) else { return };
        if client.wakeup != wakeup {
            client.wakeup = wakeup;
            client.generation += 1;
            let (life, generation) = (client.life, client.generation);
            if let Some(wakeup) = wakeup {
                let at = self.when_steady(who, wakeup.0);
                self.line.at(at, Ev::ClientWake { client: n, life, generation });
            }
        }
    }

    fn carry_out_client(&mut self, n: u16, effect: Effect<u64>, have: Epoch) {
        let who = Proc::Client(n);
        match effect {
            Effect::Connect { conn, osd: _, addr } => {
                // A client identifies an OSD by its certificate. The OSD may have a newer incarnation.
                self.connect(who, Self::listener(&addr), None, Purpose::Objects(conn));
            }
            Effect::Disconnect(conn) => {
                if let Some(key) = self.object_conn(n, conn) {
                    self.close(who, key);
                }
            }
            Effect::Send(conn, frame) => {
                let Some(key) = self.object_conn(n, conn) else { return };
                let packet = match frame.kind() {
                    NotifyAck::KIND => frame.message().map(|ack| Packet::NotifyAck(Box::new(ack))),
                    _ => frame
                        .message()
                        .map(|request| Packet::Request(Box::new(request), frame.into_payload())),
                };
                match packet {
                    Ok(packet) => self.send(who, key, Lane::Client, packet),
                    Err(error) => self.fail(Kind::Crash, format!("{who} sends what cannot be read: {error}")),
                }
            }
            Effect::Done(token, result) => self.client_answer(n, token, result),
            Effect::NeedMap(_) => self.client_wants(n, have),
            Effect::BadMap(error) => self.fail(Kind::Safety, format!("{who} was given a bad map: {error}")),
            Effect::NewMap(map) => {
                if let Err(why) = self.checks.map(&who.to_string(), &map) {
                    self.fail(Kind::Safety, why);
                }
            }
            Effect::Watching { .. }
            | Effect::Notified { .. }
            | Effect::WatchRenewed(_)
            | Effect::WatchEnded(..) => self.image_effect(n, effect),
        }
    }

    fn journal_read(&mut self, number: u32, answer: Result<OpAnswer, OpError>, sent: Instant) {
        let now = self.now();
        let bytes = match answer {
            Ok(answer) => bytes_of(&answer.data),
            Err(OpError::Code { code: ErrorCode::NOENT, .. }) => Vec::new(),
            Err(OpError::Code { code: ErrorCode::IO, .. }) if self.osds.values().any(|node| node.hurt) => {
                return;
            }
            Err(OpError::Blocklisted { .. }) => return,
            Err(error) => return self.fail(Kind::Safety, format!("journal.{number}: {error}")),
        };
        let entries: Vec<u64> = bytes
            .chunks(ENTRY_BYTES as usize)
            .map(|entry| entry.try_into().map_or(u64::MAX, u64::from_le_bytes))
            .collect();
        if let Err(why) = self.checks.journal(number).read(&entries, sent, now) {
            self.fail(Kind::Safety, format!("journal.{number}: {why}"));
        }
    }

    fn client_answer(&mut self, n: u16, token: u64, result: Result<OpAnswer, OpError>) {
        let now = self.now();
        let Some(client) = self.clients.get_mut(&n) else { return };
        let Some((asked, sent)) = client.asked.remove(&token) else {
            return self.fail(Kind::Safety, format!("client.{n} was answered twice"));
        };

        let by = client.answered_by;
        self.checks.waited(sent, now);
        if let Asked::Write(_) | Asked::Read(_) = &asked {
            self.checks.waited_for_blocks(sent, now, matches!(asked, Asked::Write(_)));
        }
        if let Err(OpError::Code { code: ErrorCode::NOSPC, .. }) = &result
            && self.shape.ballast > 0
            && !matches!(asked, Asked::Lock)
        {
            client.deletes = DELETES_WHEN_FULL;
            self.refused_full += 1;
            // The operation changed nothing.
            return match asked {
                Asked::Write(writes) => {
                    writes.into_iter().for_each(|(block, value)| self.checks.write_refused(block, value));
                }
                Asked::Append(number, entry) => {
                    if let Err(why) = self.checks.journal(number).append_refused(entry) {
                        self.fail(Kind::Safety, format!("journal.{number}: {why}"));
                    }
                }
                _ => {}
            };
        }
        match (asked, result) {
            (Asked::Verified(deed), result) => self.verifier_answer(deed, result),
            #[cfg(test)]
            (Asked::Scripted, result) => self.verifier.scripted_answer = Some(result),
            (Asked::Ballast | Asked::Lock, Ok(_) | Err(OpError::Code { code: ErrorCode::NOENT, .. })) => {}
            (Asked::Image(op), result) => self.image_answer(n, op, result),
            (Asked::Write(writes), Ok(_)) => {
                for (block, value) in writes {
                    self.checks.write_answered(block, value, now);
                    self.checks.fence(block, by, now);
                }
            }
            (Asked::Read(blocks), Ok(answer)) => {
                let bytes = bytes_of(&answer.data);
                let block_bytes =
                    blocks.first().map_or(BLOCK_BYTES, |block| self.block_bytes(*block)) as usize;
                for (at, block) in blocks.into_iter().enumerate() {
                    let from = (at * block_bytes).min(bytes.len());
                    let to = (from + block_bytes).min(bytes.len());
                    self.checks.fence(block, by, now);
                    match value_of(&bytes[from..to]) {
                        Some(value) => self.checks.read(block, value, sent, now),
                        None => self.fail(Kind::Safety, format!("{block:?} was read torn")),
                    }
                }
            }
            // The object has not been written yet.
            (Asked::Read(blocks), Err(OpError::Code { code: ErrorCode::NOENT, .. })) => {
                for block in blocks {
                    self.checks.read(block, Value::INITIAL, sent, now);
                }
            }
            (Asked::Append(number, entry), Ok(_)) => self.checks.journal(number).append_answered(entry, now),
            (Asked::ReadJournal(number), answer) => self.journal_read(number, answer, sent),
            (Asked::ReadOmap(blocks), Ok(answer)) => self.omap_read(blocks, answer, by, sent),
            (Asked::ReadOmap(blocks), Err(OpError::Code { code: ErrorCode::NOENT, .. })) => {
                for block in blocks {
                    self.checks.read(block, Value::INITIAL, sent, now);
                }
            }
            (Asked::Anything, Ok(_) | Err(OpError::Code { .. } | OpError::Invalid { .. })) => {}
            // The operation would change more than one request may; it changed nothing.
            (
                Asked::Write(writes),
                Err(OpError::Code { code: ErrorCode::MSGSIZE, .. } | OpError::Invalid { .. }),
            ) if self.shape.bulk.is_some() => {
                writes.into_iter().for_each(|(block, value)| self.checks.write_refused(block, value));
            }
            // The operator has fenced the client. Its operations in flight may have been carried out.
            (_, Err(OpError::Blocklisted { .. })) => {
                let Some(client) = self.clients.get_mut(&n).filter(|client| !client.is_out) else { return };
                client.is_out = true;
                let life = client.life;
                self.line.after_us(1_000, Ev::ClientRenew { client: n, life });
            }
            // A damaged disk may cause I/O errors. They are no wrong answers.
            (_, Err(OpError::Code { code: ErrorCode::IO, .. }))
                if self.osds.values().any(|node| node.hurt) => {}
            (asked, Err(error)) => {
                let asked: String = format!("{asked:?}").chars().take(200).collect();
                self.fail(Kind::Safety, format!("client.{n}: {error}: {asked}"));
            }
        }
    }
}
