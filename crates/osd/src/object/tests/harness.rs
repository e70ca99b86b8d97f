//! A store with one group, and the loop that a driver runs.

use crate::core::{LOG_BYTES_MIN, Query, QueryAnswer};
use crate::object::{Executed, ObjectState, ReadNeeded, ReadResult, Sender, Stamp, View, apply, execute};
use crate::persist::{Answering, Step};
use bytes::Bytes;
use cairn_pg::{Blob, Version};
use cairn_store::device::file::{FileDevice, FileMedium, QueueKind};
use cairn_store::{CreateOptions, Engine, Op as StoreOp, OpenOptions, ReadRequest, Store, Transaction};
use cairn_types::{
    EntityAddr, EntityKind, EntityName, Epoch, KeyHash, ObjectId, ObjectKey, PgId, PoolId, SnapId, Timestamp,
};
use cairn_wire::op::{Op, OpFlags, OpKind, OpOutput, OpRequest, OpResult, SnapContext};
use cairn_wire::{ErrorCode, Payload, RequestId, Segment};

pub const PG: PgId = PgId { pool: PoolId(1), seed: 0 };
pub const NOW: Timestamp = Timestamp(1_800_000_000_250);
/// Record size that an OSD's smallest store accepts.
pub const RECORD_BYTES_MAX: usize = (4 << 20) - 48;

pub fn object(name: &str) -> ObjectKey {
    let (namespace, key) = (String::new(), String::new());
    ObjectKey::new(ObjectId {
        pool: PG.pool,
        hash: 7,
        namespace,
        key,
        name: name.to_owned(),
        snap: SnapId::HEAD,
    })
}

pub fn sender(client: u64) -> Sender {
    let addr = EntityAddr { socket: "10.1.2.3:0".parse().unwrap(), nonce: 0x0102_0304_0506_0708 };
    let entity = EntityName::new(EntityKind::Client, "admin").unwrap();
    Sender { client, addr, entity, key: KeyHash([0; 32]), host: None, is_ceph: false }
}

pub fn request(object: &ObjectKey, ops: Vec<Op>) -> OpRequest {
    OpRequest {
        request: RequestId { client: 1, incarnation: 1, tid: 1 },
        answered_below: 1,
        age_ms: 0,
        epoch: Epoch(1),
        pg: PG,
        object: ObjectId::clone(object),
        snaps: SnapContext::default(),
        mtime: Timestamp(1_700_000_000_000),
        flags: OpFlags::default(),
        ops: ops.into(),
    }
}

/// Outcome of a request.
#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    pub code: ErrorCode,
    pub results: Vec<OpResult>,
    pub data: Payload,
    pub change: Option<Blob>,
    pub watch: Vec<crate::object::WatchChange>,
    pub user_version: u64,
    /// Number of executions that ended for lack of data.
    pub rounds: usize,
}

impl Outcome {
    /// Output of an operation that returns bytes.
    pub fn bytes(&self, op: usize) -> Bytes {
        match &self.results[op].output {
            OpOutput::Bytes(bytes) => bytes.clone(),
            other => panic!("{other:?}"),
        }
    }
}

pub struct Cluster {
    pub store: Store,
    pub dir: tempfile::TempDir,
    pub version: u64,
    pub client: u64,
    pub is_ceph: bool,
    pub now: Timestamp,
    /// Snapshots that requests name.
    pub snaps: SnapContext,
}

impl Cluster {
    pub fn new() -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        let medium = FileMedium::create(&path, 256 << 20).unwrap();
        let (log_bytes, index_bytes) = (Some(LOG_BYTES_MIN), Some(64 << 20));
        let options = CreateOptions { store: [3; 16], log_bytes, index_bytes, ..CreateOptions::default() };
        Engine::<FileDevice>::create(medium, &options).unwrap();
        let store = Store::open(&path, &OpenOptions::default(), QueueKind::Threads).unwrap();
        store.commit(Transaction { ops: vec![StoreOp::CreateCollection(PG)] }).unwrap();
        Cluster {
            store,
            dir,
            version: 100,
            client: 4100,
            is_ceph: false,
            now: NOW,
            snaps: SnapContext::default(),
        }
    }

    pub fn state(&self, object: &ObjectKey) -> ObjectState {
        ObjectState::from_stored(self.store.stat(PG, object).ok()).unwrap()
    }

    /// Reads the data for a need as a driver does.
    pub fn supply(&self, object: &ObjectKey, need: &ReadNeeded) -> ReadResult {
        match need {
            ReadNeeded::Attrs => ReadResult::Attrs(self.state(object)),
            &ReadNeeded::Data { offset, len } => {
                let object = object.clone();
                ReadResult::Data(
                    self.store
                        .fetch(ReadRequest { pg: PG, object, offset, len, bypass_cache: false })
                        .unwrap(),
                )
            }
            &ReadNeeded::Extents { offset, len } => {
                ReadResult::Extents(self.store.extents(PG, object, offset, len).unwrap())
            }
            &ReadNeeded::Version { snap } => {
                let first = ObjectId { snap: SnapId(snap.0 - 1), ..ObjectId::clone(object) };
                let next = self.store.list(PG, Some(&first), 1).unwrap().pop();
                match next.filter(|next| next.name == object.name) {
                    Some(next) => ReadResult::Version { at: next.snap, state: self.state(&next.into()) },
                    None => ReadResult::Version { at: SnapId::HEAD, state: ObjectState::absent() },
                }
            }
            ReadNeeded::Sample { .. } => unreachable!("only the core lists clones"),
            ReadNeeded::Changes { .. } | ReadNeeded::Intact { .. } => {
                let query = Query::Reads { object: object.clone(), needed: [need.clone()].into() };
                let QueryAnswer::Reads(mut answers) = self.query(query) else { panic!("no answer") };
                answers.remove(0)
            }
            ReadNeeded::OmapKeys(keys) => {
                ReadResult::OmapKeys(self.store.omap_get(PG, object, keys.clone()).unwrap())
            }
            ReadNeeded::OmapRange { after, prefix, max } => {
                let all = self.omap(object).into_iter();
                let mut entries: Vec<_> =
                    all.filter(|(key, _)| key > after && key.starts_with(prefix)).collect();
                let more = entries.len() > *max as usize;
                entries.truncate(*max as usize);
                ReadResult::OmapRange { entries, more }
            }
        }
    }

    /// Answers a query of the core as a driver does.
    pub fn query(&self, query: Query) -> QueryAnswer {
        let mut answering = Answering::new(PG, query);
        loop {
            let (done, step) = std::sync::mpsc::channel();
            let tell = move |step| done.send(step).unwrap();
            self.store.query(move |engine| answering.step(engine), tell).unwrap();
            let mut step = step.recv().unwrap().unwrap().unwrap();
            while let Step::Read(requests, reading) = step {
                let reads = requests.into_iter().map(|request| self.store.fetch(request)).collect();
                step = reading.finish(reads).unwrap();
            }
            match step {
                Step::Done(answer) => return answer,
                Step::Again(next) => answering = next,
                Step::Read(..) => unreachable!("read above"),
            }
        }
    }

    pub fn omap(&self, object: &ObjectKey) -> Vec<(Bytes, Bytes)> {
        self.store.omap_list(PG, object, None, 1 << 20).unwrap_or_default()
    }

    pub fn content(&self, object: &ObjectKey) -> Bytes {
        let (pg, object) = (PG, object.clone());
        let read =
            self.store.fetch(ReadRequest { pg, object, offset: 0, len: u64::MAX >> 1, bypass_cache: false });
        read.map(|read| read.data).unwrap_or_default()
    }

    /// Executes a request to its end, commits its change, and checks that the object is as the execution
    /// predicted.
    pub fn run(&mut self, object: &ObjectKey, ops: Vec<Op>, payload: Payload) -> Outcome {
        let request = OpRequest { snaps: self.snaps.clone(), ..request(object, ops) };
        let sender = Sender { is_ceph: self.is_ceph, ..sender(self.client) };
        self.version += 1;
        let record_bytes_max = RECORD_BYTES_MAX;
        let stamp = Stamp { now: self.now, user_version: self.version, record_bytes_max };
        let mut view = if object.snap == SnapId::HEAD { View::new() } else { View::of_snap(object.snap) };
        let head = object.head();
        let mut rounds = 0;
        loop {
            match execute(&request, &payload, &sender, &view, &stamp) {
                Executed::ReadsNeeded(needed) => {
                    assert!(!needed.is_empty());
                    rounds += 1;
                    assert!(rounds < 200, "{request:?} never has enough: {needed:?}");
                    for need in needed {
                        let results = self.supply(&view.version_read(&head), &need);
                        view.supply(&need, results);
                    }
                }
                Executed::SnapsNeeded => {
                    let (code, results, data) = (ErrorCode::RESTART, Vec::new(), Payload::none());
                    let (watch, user_version) = (Vec::new(), 0);
                    return Outcome { code, results, data, change: None, watch, user_version, rounds };
                }
                Executed::Read { results, data, code, user_version, watch } => {
                    return Outcome { code, results, data, change: None, watch, user_version, rounds };
                }
                Executed::Write { change, clone, results, code, deletes, after, user_version, watch } => {
                    let version = Version { epoch: Epoch(3), version: self.version };
                    let mut transaction = Transaction::default();
                    let clone = clone.map(|snap| {
                        (ObjectKey::new(ObjectId { snap, ..ObjectId::clone(object) }), Some(version))
                    });
                    let head = (object.clone(), (!deletes).then_some(version));
                    let objects: Vec<_> = clone.into_iter().chain([head]).collect();
                    apply(&change, PG, &objects, &mut transaction).unwrap();
                    self.store.commit(transaction).unwrap();
                    let stored = self.state(object);
                    assert_eq!(stored.exists(), !deletes);
                    if !deletes {
                        assert_eq!(stored.stored_version(), version);
                        assert_eq!(stored.info().user_version, user_version);
                    }
                    assert_eq!(stored, ObjectState { version: stored.version, ..after });
                    let (change, data) = (Some(change), Payload::none());
                    return Outcome { code, results, data, change, watch, user_version, rounds };
                }
            }
        }
    }

    /// Executes one operation without data.
    pub fn one(&mut self, object: &ObjectKey, kind: OpKind) -> Outcome {
        self.run(object, vec![kind.into()], Payload::none())
    }

    /// Executes one operation that must succeed.
    pub fn ok(&mut self, object: &ObjectKey, kind: OpKind) -> Outcome {
        let outcome = self.one(object, kind.clone());
        assert_eq!(outcome.code, ErrorCode::OK, "{kind:?}");
        outcome
    }

    pub fn write(&mut self, object: &ObjectKey, offset: u64, data: impl Into<Bytes>) -> Outcome {
        let data = data.into();
        let op = OpKind::Write { offset, len: data.len() as u64 };
        let segment = Segment::new(offset, data).unwrap();
        self.run(object, vec![op.into()], segment.into())
    }

    /// Calls a method of a class.
    pub fn call(&mut self, object: &ObjectKey, name: &str, input: impl Into<Bytes>) -> Outcome {
        let (class, method) = name.split_once('.').unwrap();
        let (class, method) = (class.to_owned(), method.to_owned());
        self.one(object, OpKind::Call { class, method, input: input.into() })
    }

    /// Calls a method that must succeed, and returns its answer.
    pub fn answer(&mut self, object: &ObjectKey, name: &str, input: impl Into<Bytes>) -> Bytes {
        let outcome = self.call(object, name, input);
        assert_eq!(outcome.code, ErrorCode::OK, "{name}");
        outcome.bytes(0)
    }
}

/// Decodes hexadecimal digits, ignoring blanks.
pub fn hex(digits: &str) -> Bytes {
    let digits: Vec<u8> = digits.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(byte).collect::<Vec<u8>>().into()
}
