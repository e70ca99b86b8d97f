//! One OSD: its core and its store, connected as in the daemon.

use crate::cluster::Shape;
use crate::meter::{Disk, Rounds};
use cairn_core::Now;
use cairn_osd::core::{Config, Effect, Event, Osd, Query, QueryToken, Setup, Superblock};
use cairn_osd::daemon::Memory;
use cairn_osd::object::ReadNeeded;
use cairn_osd::persist::{Answering, Purpose, Step, Writer, create_host, load_host, look};
use cairn_store::device::Wait;
use cairn_store::device::sim::{SimDevice, SimHandle, SimOptions};
use cairn_store::engine::runner::Inline;
use cairn_store::{Change, CreateOptions, Engine, OpenOptions, ReadRequest, Transaction};
use cairn_types::{EntityAddr, PgId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

pub struct Node {
    pub osd: Osd,
    /// Events that the core has not seen yet.
    pub inbox: VecDeque<Event>,
    pub medium: SimHandle,
    engine: Engine<Disk>,
    options: OpenOptions,
    rounds: Arc<Rounds>,
    writer: Writer,
    writes: VecDeque<Purpose>,
    finished: Vec<cairn_store::Event>,
}

impl Node {
    pub fn new(now: Now, superblock: Superblock, shape: Shape) -> Node {
        let device = SimDevice::new(shape.store_bytes, SimOptions::default());
        let medium = device.handle();
        Engine::<Disk>::create(medium.blocking(), &CreateOptions::default()).expect("create");
        let mut options = OpenOptions { stops_at_refusal: true, ..OpenOptions::default() };
        let (mut config, rounds) = (Config::default(), Arc::<Rounds>::default());
        let (read_cache_bytes, index_cache_bytes) = (Some(0), Some(shape.index_cache_bytes));
        Memory { read_cache_bytes, index_cache_bytes, ..Memory::default() }.apply(&mut options, &mut config);
        let disk = Disk::new(device, Arc::clone(&rounds));
        let mut engine = Engine::open(disk, &options, Box::new(Inline::default())).expect("open");
        engine.never_wait();
        engine.submit(0, create_host(&superblock)).expect("submit");
        while engine.unfinished() > 0 {
            engine.poll(Wait::Event, &mut Vec::new()).expect("poll");
        }
        let host = load_host(&mut engine).expect("load");
        let addr =
            |port| EntityAddr { socket: ([10, 0, 0, superblock.whoami.0 as u8], port).into(), nonce: 1 };
        let setup = Setup {
            superblock,
            maps: host.maps,
            groups: host.groups,
            removing: host.removing,
            public: addr(1),
            cluster: addr(2),
            usage: look(&mut engine),
        };
        let (osd, (writes, finished)) = (Osd::new(now, setup, config).expect("start"), Default::default());
        Node {
            osd,
            inbox: [Event::Start].into(),
            medium,
            engine,
            options,
            rounds,
            writer: host.writer,
            writes,
            finished,
        }
    }

    /// Carries out an effect that concerns the store.
    pub fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::PersistWrite(write) => {
                let (change, purpose) = self.writer.fast_write(write);
                self.writes.push_back(purpose);
                self.engine.submit_change(0, change).expect("submit");
            }
            Effect::Persist { pgid, txn, .. } => {
                let write = self.writer.group(pgid, &txn).expect("a valid change");
                self.commit(write);
            }
            Effect::KeepMaps { full, increments, remove_before } => {
                self.engine.upgrade_to(Writer::level(full.as_deref(), &increments)).expect("upgrade");
                for write in self.writer.maps_in_steps(full.as_deref(), &increments, remove_before) {
                    self.commit(write);
                }
            }
            Effect::SaveSuperblock(superblock) => self.commit(Writer::superblock(&superblock)),
            Effect::Query { token, pgid, query } => self.ask(token, pgid, query),
            Effect::AskUsage => self.inbox.push_back(Event::Usage(look(&mut self.engine))),
            other => panic!("{other:?} in a healthy cluster"),
        }
    }

    fn commit(&mut self, (transaction, purpose): (Transaction, Purpose)) {
        self.writes.push_back(purpose);
        self.engine.submit_change(0, Change::General(transaction)).expect("submit");
    }

    fn ask(&mut self, token: QueryToken, pg: PgId, query: Query) {
        if let Query::Reads { object, needed } = &query
            && let [ReadNeeded::Data { offset, len }] = needed[..]
        {
            let request = ReadRequest { pg, object: object.clone(), offset, len, bypass_cache: false };
            return self.engine.read(token.0, request).expect("read");
        }
        let Ok(Step::Done(answer)) = Answering::new(pg, query).step(&mut self.engine) else {
            panic!("the loads cause only lookups and single reads");
        };
        self.inbox.push_back(Event::Queried { token, answer });
    }

    /// Lets the store finish all requests.
    pub fn turn_store(&mut self) {
        while self.engine.unfinished() > 0 {
            self.engine.poll(Wait::Event, &mut self.finished).expect("poll");
        }
        let mut persisted = Vec::with_capacity(self.writes.len());
        let mut read = Vec::with_capacity(self.finished.len() - self.writes.len());
        for event in self.finished.drain(..) {
            match event {
                cairn_store::Event::Committed { result, .. } => {
                    match result.map(|()| self.writes.pop_front()).expect("commit") {
                        Some(Purpose::Pg(pgid, token)) => persisted.push((pgid, token)),
                        Some(Purpose::Superblock) => self.inbox.push_back(Event::SuperblockSaved),
                        _ => {}
                    }
                }
                cairn_store::Event::Read { token, result } => {
                    read.push((QueryToken(token), result.expect("read")));
                }
            }
        }
        if !read.is_empty() {
            self.inbox.push_back(Event::DataRead(read));
        }
        if !persisted.is_empty() {
            self.inbox.push_back(Event::PersistedAll(persisted));
        }
    }

    pub fn counters(&self) -> cairn_store::engine::Counters {
        self.engine.counters()
    }

    /// Number of times that the device was waited for, if reads come one by one.
    pub fn read_rounds(&self) -> u64 {
        self.rounds.ended.load(Relaxed) + self.medium.stats().reads - self.rounds.reads.load(Relaxed)
    }

    /// Memory of the store's decoded entries, in MiB.
    pub fn cached_mib(&self) -> u64 {
        self.engine.usage().cached_bytes >> 20
    }

    /// Opens the store as after a kill, and loads the groups. Returns the MiB that it reads, and the seconds.
    pub fn restart(self) -> (u64, f64) {
        let device = SimDevice::from_image(self.medium.image(), SimOptions::default());
        let (medium, began) = (device.handle(), Instant::now());
        let mut engine = Engine::open(device, &self.options, Box::new(Inline::default())).expect("open");
        load_host(&mut engine).expect("load");
        (medium.stats().read_bytes >> 20, began.elapsed().as_secs_f64())
    }

    /// Does the work that the store has put off.
    pub fn checkpoint(&mut self) {
        self.engine.request_checkpoint();
        while self.engine.is_checkpointing() {
            self.engine.poll(Wait::Event, &mut self.finished).expect("poll");
        }
    }
}
