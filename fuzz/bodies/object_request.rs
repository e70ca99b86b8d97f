//! Client requests, hostile ones included, handled as OSDs do. A primary executes a request and sends the
//! change to a replica, which applies it to its store together with the group's log entry. Shared with
//! `crates/osd/tests/fuzz_smoke.rs`.
//!
//! The target checks that nothing panics, that the replica accepts every change that execution produces, and
//! that a store with the shortest log of any OSD accepts it too. Answers and changes must fit into a message,
//! and every execution must end.

use std::cell::RefCell;
use std::sync::OnceLock;

use bytes::Bytes;
use cairn_osd::core::{Config, LOG_BYTES_MIN, PeerMessage, Query, QueryAnswer};
use cairn_osd::message::{from_frame, to_frame};
use cairn_osd::object::{ANSWER_LEN_MAX, Executed, Sender, Stamp, View, execute};
use cairn_osd::persist::{Answering, PgWriter, Step};
use cairn_pg::{
    Blob, Body, EntryKind, LogChange, LogEntry, Message, ObjectKey, PersistToken, PgInfo, PgTransaction,
    RequestsChange, StoreChange, Version,
};
use cairn_store::device::Wait;
use cairn_store::device::sim::{SimDevice, SimOptions};
use cairn_store::engine::runner::Inline;
use cairn_store::{CreateOptions, Engine, Event, OpenOptions, Transaction};
use cairn_types::{
    EntityAddr, EntityKind, EntityName, Epoch, KeyHash, ObjectId, PgId, PoolId, SnapId, Timestamp,
};
use cairn_wire::ceph::Writer;
use cairn_wire::op::{Op, OpFlags, OpKind, OpReply, OpRequest, SnapContext, WatchAction};
use cairn_wire::{Frame, Lane, Payload, RequestId, Segment};

const PG: PgId = PgId { pool: PoolId(1), seed: 0 };
const INDEX_BYTES: u64 = 64 << 20;
const DATA_BYTES: u64 = 256 << 20;
/// Most requests per input.
const REQUESTS_MAX: usize = 6;
/// Most store queries per request. A listing needs one for each page.
const ROUNDS_MAX: usize = 300;

/// Lengths around every limit, and those that once crashed an OSD.
const LENS: [usize; 16] =
    [0, 1, 3, 12, 200, 1_000, 1_015, 1_019, 1_024, 1_025, 2_000, 4_096, 56_000, 65_536, 65_537, 70_000];
const DATA_LENS: [usize; 16] = [
    0,
    1,
    100,
    4_095,
    4_096,
    4_097,
    8_192,
    12_000,
    61_440,
    65_535,
    65_536,
    69_630,
    73_728,
    100_001,
    1 << 20,
    3 << 20,
];
const NUMBERS: [u64; 16] = [
    0,
    1,
    2,
    3,
    4,
    5,
    100,
    4_095,
    4_096,
    20_001,
    1_000_003,
    15 << 20,
    40_000_000,
    60_000_000,
    256_000_000,
    u64::MAX,
];
const BYTES: [u8; 8] = [0, 1, 2, 3, 4, 8, 22, 255];

/// Methods and the kinds of their arguments: `b` `u8`, `q` `u64`, `s` string, `t` time, `1` the count 1 as
/// `u32`, `m` an object map. `[` puts the remaining arguments into a section.
const CALLS: &[(&str, &str, &str)] = &[
    ("lock", "lock", "[sbssstb"),
    ("lock", "unlock", "[ss"),
    ("lock", "break_lock", "[sbqs"),
    ("lock", "set_cookie", "[sbsss"),
    ("lock", "assert_locked", "[sbss"),
    ("lock", "list_locks", ""),
    ("cairn", "lost_get", ""),
    ("cairn", "lost_set", "1qq"),
    ("cairn", "gaps_get", ""),
    ("cairn", "gaps_fill", "bbqq"),
    ("rbd", "create", "qbqs"),
    ("rbd", "set_size", "q"),
    ("rbd", "set_features", "qq"),
    ("rbd", "set_flags", "qq"),
    ("rbd", "set_access_timestamp", ""),
    ("rbd", "get_snapcontext", ""),
    ("rbd", "set_id", "s"),
    ("rbd", "dir_list", "sq"),
    ("rbd", "dir_add_image", "ss"),
    ("rbd", "dir_remove_image", "ss"),
    ("rbd", "dir_rename_image", "sss"),
    ("rbd", "metadata_list", "sq"),
    ("rbd", "metadata_set", "1ss"),
    ("rbd", "metadata_remove", "s"),
    ("rbd", "object_map_load", ""),
    ("rbd", "object_map_save", "m"),
    ("rbd", "object_map_resize", "qb"),
    ("rbd", "object_map_update", "qqbb"),
    ("rbd", "trash_add", "s[bsttb"),
    ("rbd", "trash_list", "sq"),
    ("rbd", "trash_remove", "s"),
    ("rbd", "trash_state_set", "sbb"),
    ("rbd", "snapshot_add", "sq"),
    ("rbd", "snapshot_trash_add", "q"),
    ("rbd", "object_map_snap_add", ""),
    ("rbd", "object_map_snap_remove", "m"),
    ("rbd", "copyup", "s"),
    ("rbd", "sparse_copyup", "1qqs"),
    ("rbd", "sparsify", "qb"),
    ("rbd", "assert_snapc_seq", "qb"),
    ("rbd", "add_child", "qsqs"),
    ("rbd", "remove_child", "qsqs"),
    ("rbd", "namespace_add", "s"),
    ("rbd", "namespace_list", "sq"),
    ("rbd", "dir_state_set", "b"),
    ("rbd", "migration_set", "[bqsss1qqqbbbs"),
    ("rbd", "migration_set_state", "bs"),
];

/// The input, followed by endless zeros.
struct Source<'a>(&'a [u8]);

impl Source<'_> {
    fn byte(&mut self) -> u8 {
        let (first, rest) = self.0.split_first().unwrap_or((&0, &[]));
        self.0 = rest;
        *first
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[usize::from(self.byte()) % all.len()]
    }

    /// One of four letters, repeated.
    fn text(&mut self) -> String {
        let (len, letter) = (self.one_of(&LENS), self.byte());
        char::from(b'a' + letter % 4).to_string().repeat(len)
    }

    fn key(&mut self) -> Bytes {
        self.text().into()
    }

    fn arguments(&mut self, kinds: &str, out: &mut Writer) {
        let Some(kind) = kinds.chars().next() else { return };
        let rest = &kinds[1..];
        match kind {
            'b' => _ = out.u8(self.one_of(&BYTES)),
            'q' => _ = out.u64(self.one_of(&NUMBERS)),
            's' => _ = out.string(&self.text()),
            't' => _ = out.u32(self.byte().into()).u32(0),
            '1' => _ = out.u32(1),
            'm' => {
                let objects = self.one_of(&NUMBERS[..12]);
                out.section(1, 1, |out| _ = out.u64(objects));
                // The section is prefixed with its length.
                let head = std::mem::take(out).finish();
                out.bytes(&head).put(&vec![0x55; objects.div_ceil(4) as usize]).u32(0);
            }
            _ => {
                out.section(2, 1, |out| self.arguments(rest, out));
                return;
            }
        }
        self.arguments(rest, out);
    }

    fn operation(&mut self) -> OpKind {
        let entry = |from: &mut Self| (from.key(), Bytes::from(from.text()));
        match self.byte() % 28 {
            0..=7 => {
                let (class, method, kinds) = self.one_of(CALLS);
                let mut input = Writer::default();
                self.arguments(kinds, &mut input);
                OpKind::Call { class: class.into(), method: method.into(), input: input.finish() }
            }
            8 | 9 => OpKind::Write { offset: self.one_of(&NUMBERS), len: self.one_of(&DATA_LENS) as u64 },
            10 => OpKind::Append { len: self.one_of(&DATA_LENS) as u64 },
            11 => OpKind::WriteFull { len: self.one_of(&DATA_LENS) as u64 },
            12 => OpKind::Zero { offset: self.one_of(&NUMBERS), len: self.one_of(&NUMBERS) },
            13 => OpKind::Truncate { size: self.one_of(&NUMBERS) },
            14 => OpKind::Delete,
            15 => OpKind::SetXattr { name: self.text(), value: self.text().into() },
            16 => OpKind::RemoveXattr { name: self.text() },
            17 | 18 => {
                // Many small entries with different keys, or a few of any size.
                let count = usize::from(self.byte()) * usize::from(self.byte());
                let (key, value) = entry(self);
                let numbered =
                    |n: usize| Bytes::from([&n.to_be_bytes()[4..], &key[..key.len().min(1_000)]].concat());
                let few = key.len() + value.len() > 300;
                let count = if few { count % 64 } else { count };
                OpKind::OmapSet { entries: (0..count).map(|n| (numbered(n), value.clone())).collect() }
            }
            19 => OpKind::OmapRemove { keys: vec![self.key(), self.key()].into() },
            20 => OpKind::OmapRemoveRange { first: Bytes::new(), end: vec![0, 0, self.byte(), 0].into() },
            21 => OpKind::OmapClear,
            22 => OpKind::OmapSetHeader { value: self.text().into() },
            23 => OpKind::OmapGetVals { after: self.key(), prefix: Bytes::new(), max: self.byte().into() },
            24 => OpKind::Create { exclusive: self.byte() > 200 },
            25 => {
                let action = match self.byte() % 3 {
                    0 => WatchAction::Watch { timeout_ms: 30_000 },
                    1 => WatchAction::Ping,
                    _ => WatchAction::Unwatch,
                };
                OpKind::Watch { cookie: self.byte().into(), action }
            }
            26 => OpKind::SparseRead { offset: self.one_of(&NUMBERS), len: 0 },
            _ => OpKind::ListWatchers,
        }
    }

    fn request(&mut self) -> Option<(OpRequest, Payload)> {
        let (mut ops, mut payload) = (Vec::new(), Payload::none());
        for _ in 0..1 + self.byte() % 5 {
            let op = Op { kind: self.operation(), fail_ok: self.byte() > 127 };
            // The limits apply to all operations of a request together.
            let times = self.one_of(&[1, 1, 1, 1, 1, 2, 9, 60]);
            for at in 0..times {
                let mut op = op.clone();
                if let OpKind::Write { offset, len } = &mut op.kind {
                    *offset = offset.saturating_add(at * *len);
                }
                let len = op.kind.segment_len() as usize;
                if payload.len() + len > cairn_wire::PAYLOAD_LEN_MAX {
                    break;
                }
                if len > 0 {
                    payload.push(Segment::new(0, data().slice(..len)).expect("bytes"));
                }
                ops.push(op);
            }
        }
        let request = OpRequest {
            request: RequestId { client: 1, incarnation: 1, tid: 1 },
            answered_below: 0,
            age_ms: 0,
            epoch: Epoch(1),
            pg: PG,
            object: ObjectId::clone(&object()),
            snaps: SnapContext::default(),
            mtime: Timestamp(1),
            flags: OpFlags::default(),
            ops: ops.into(),
        };
        // A client cannot send a request that is too long for a message.
        Frame::new(&request, payload.clone()).is_ok().then_some((request, payload))
    }
}

fn data() -> &'static Bytes {
    static DATA: OnceLock<Bytes> = OnceLock::new();
    DATA.get_or_init(|| (0..4_u32 << 20).map(|n| (n / 7) as u8).collect::<Vec<u8>>().into())
}

/// An object with the longest possible name.
fn object() -> ObjectKey {
    let name = "n".repeat(cairn_wire::op::OBJECT_NAME_LEN_MAX);
    ObjectKey::new(ObjectId {
        pool: PG.pool,
        hash: 7,
        namespace: name.clone(),
        key: name.clone(),
        name,
        snap: SnapId::HEAD,
    })
}

/// A replica of a group, with its store.
struct Replica {
    engine: Engine<SimDevice>,
    writer: PgWriter,
    info: PgInfo,
    next_token: u64,
}

impl Replica {
    fn new() -> Replica {
        let device = SimDevice::new(LOG_BYTES_MIN + INDEX_BYTES + DATA_BYTES, SimOptions::default());
        let create = CreateOptions {
            store: [7; 16],
            log_bytes: Some(LOG_BYTES_MIN),
            index_bytes: Some(INDEX_BYTES),
            ..CreateOptions::default()
        };
        Engine::<SimDevice>::create(device.handle().blocking(), &create).expect("a new store");
        let engine = Engine::open(device, &OpenOptions::default(), Box::new(Inline::default()));
        Replica {
            engine: engine.expect("the new store opens"),
            writer: PgWriter::new(PG),
            info: PgInfo::new(PG, Epoch(1), Epoch(1)),
            next_token: 1,
        }
    }

    fn events(&mut self, count: usize) -> Vec<Event> {
        let mut events = Vec::new();
        while events.len() < count {
            let wait = if self.engine.unfinished() > 0 { Wait::Event } else { Wait::No };
            self.engine.poll(wait, &mut events).expect("the store continues");
        }
        events
    }

    fn commit(&mut self, transaction: Transaction) {
        self.next_token += 1;
        self.engine.submit(self.next_token, transaction).expect("it is not busy");
        for event in self.events(1) {
            let Event::Committed { result, .. } = event else { panic!("{event:?}") };
            result.expect("the store takes it");
        }
    }

    fn answer(&mut self, query: Query) -> QueryAnswer {
        let mut answering = Answering::new(PG, query);
        loop {
            let mut step = answering.step(&mut self.engine).expect("the store continues");
            while let Step::Read(requests, reading) = step {
                let (first, count) = (self.next_token + 1, requests.len());
                self.next_token += count as u64;
                for (token, request) in (first..).zip(requests) {
                    self.engine.read(token, request).expect("it is not busy");
                }
                let mut got = Vec::new();
                for event in self.events(count) {
                    let Event::Read { token, result } = event else { panic!("{event:?}") };
                    got.push((token, result));
                }
                got.sort_by_key(|(token, _)| *token);
                let got = got.into_iter().map(|(_, result)| result).collect();
                step = reading.finish(got).expect("the store continues");
            }
            match step {
                Step::Done(answer) => return answer,
                Step::Again(next) => answering = next,
                Step::Read(..) => unreachable!("read above"),
            }
        }
    }

    /// Applies the change of a request as the primary sends it to this replica.
    fn apply(&mut self, change: Blob, clone: Option<SnapId>, deletes: bool) {
        let follows = self.info.last_update;
        let version = Version { epoch: Epoch(1), version: follows.version + 2 };
        let kind = if deletes { EntryKind::Delete } else { EntryKind::Modify };
        let result = data().slice(..ANSWER_LEN_MAX).into();
        let entry = LogEntry {
            version,
            prior_version: follows,
            object: object(),
            kind,
            request: None,
            result,
            answered_below: 0,
            len_change: 0,
            dirty: None,
            note: cairn_pg::EntryNote::None,
        };
        let cloned = Version { version: follows.version + 1, ..version };
        let clone = clone.map(|snap| ObjectKey::new(ObjectId { snap, ..ObjectId::clone(&object()) }));
        let preserves = clone.clone().map(|object| LogEntry {
            version: cloned,
            prior_version: Version::ZERO,
            object,
            kind: EntryKind::Modify,
            result: Default::default(),
            ..entry.clone()
        });
        let body = Body::RepOp {
            follows,
            entries: preserves.into_iter().chain([entry]).collect(),
            payload: Some(change),
            trim_to: follows,
            committed_to: follows,
        };
        let sent = PeerMessage::Pg { seq: 1, pgid: PG, message: Message { epoch: Epoch(1), body } };
        let frame = to_frame(sent).expect("a change fits into a message");
        let PeerMessage::Pg { message, .. } = from_frame(Lane::Client, frame).expect("a copy takes it")
        else {
            panic!("another message")
        };
        let Body::RepOp { entries, payload: Some(payload), .. } = message.body else {
            panic!("another message")
        };
        self.info.last_update = version;
        let txn = PgTransaction {
            token: PersistToken(version.version),
            objects: vec![StoreChange::Apply {
                payload,
                objects: clone
                    .map(|clone| (clone, Some(cloned)))
                    .into_iter()
                    .chain([(object(), (!deletes).then_some(version))])
                    .collect(),
            }],
            log: LogChange { append: entries, trim_to: Some(follows), ..LogChange::default() },
            requests: RequestsChange::default(),
            missing: Vec::new(),
            info: self.info.clone(),
            past_intervals: None,
        };
        let transaction = self.writer.transaction(&txn).expect("every copy applies what execution makes");
        self.commit(transaction);
    }

    fn request(&mut self, request: &OpRequest, payload: &Payload) {
        let sender = Sender {
            client: 1,
            addr: EntityAddr { socket: ([10, 0, 0, 1], 0).into(), nonce: 1 },
            entity: EntityName::new(EntityKind::Client, "any").expect("a name"),
            key: KeyHash([0; 32]),
            host: None,
            is_ceph: false,
        };
        let stamp = Stamp {
            now: Timestamp(1_800_000_000_000),
            user_version: self.info.last_update.version + 1,
            record_bytes_max: Config::default().record_bytes_max,
        };
        let snap = request.object.snap;
        let mut view = if snap == SnapId::HEAD { View::new() } else { View::of_snap(snap) };
        for _ in 0..ROUNDS_MAX {
            let (results, code, data) = match execute(request, payload, &sender, &view, &stamp) {
                Executed::ReadsNeeded(needed) => {
                    let query = Query::Reads { object: view.version_read(&object()), needed: needed.clone() };
                    let QueryAnswer::Reads(results) = self.answer(query) else { panic!("no answer") };
                    for (need, got) in needed.iter().zip(results) {
                        view.supply(need, got);
                    }
                    continue;
                }
                Executed::SnapsNeeded => return,
                Executed::Read { results, data, code, .. } => (results, code, data),
                Executed::Write { change, clone, results, code, deletes, .. } => {
                    self.apply(change, clone, deletes);
                    (results, code, Payload::none())
                }
            };
            let reply = OpReply {
                request: request.request,
                epoch: Epoch(1),
                code,
                user_version: 1,
                results: results.into(),
            };
            Frame::new(&reply, data).expect("an answer fits into a message");
            return;
        }
        panic!("it asks for ever: {request:?}");
    }
}

/// Runs the requests that the input encodes.
pub fn carry_out(input: &[u8]) {
    thread_local!(static REPLICA: RefCell<Option<Replica>> = const { RefCell::new(None) });
    // The store is reused, since creating one takes longer than most inputs. After a panic there is a new
    // one.
    let mut replica = REPLICA.take().unwrap_or_else(Replica::new);
    let mut source = Source(input);
    for _ in 0..REQUESTS_MAX {
        if source.0.is_empty() {
            break;
        }
        if let Some((request, payload)) = source.request() {
            replica.request(&request, &payload);
        }
    }
    let delete =
        OpRequest { ops: vec![OpKind::Delete.into()].into(), ..Source(&[]).request().expect("a request").0 };
    replica.request(&delete, &Payload::none());
    REPLICA.set(Some(replica));
}
