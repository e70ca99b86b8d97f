//! The store of an OSD: the real engine on a simulated device, with the content that an OSD stores.

use super::osd::OsdProc;
use super::{Ev, Kind, World};
use crate::plan::{DiskFault, Proc};
use crate::rng::Rng;
use crate::shape::Shape;
use cairn_coding::shelf::Verb;
use cairn_osd::core::QueryAnswer;
use cairn_osd::core::{Event as OsdEvent, Query, QueryToken, Superblock, Usage};
use cairn_osd::object::ReadResult;
use cairn_osd::persist::{
    Answering, Host, PersistError, Purpose, Reading, Step, Writer, create_host, load_host, look, sweep,
};
use cairn_store::Change;
use cairn_store::device::Wait;
use cairn_store::device::sim::{
    Cut, Fault, FaultRule, Image, OpKind, Platter, SimDevice, SimHandle, SimOptions,
};
use cairn_store::engine::runner::Inline;
use cairn_store::format::superblock::Superblock as StoreSuperblock;
use cairn_store::fsck::{self, FsckOptions};
use cairn_store::{
    Attempts, CreateOptions, Engine, Event, OpenOptions, ReadData, ReadError, StoreError, SubmitError,
    Transaction,
};
use cairn_types::Level;
use cairn_types::{OsdId, PgId};
use std::collections::{BTreeMap, VecDeque};

const EIO: i32 = 5;

struct Gathering {
    token: QueryToken,
    reading: Reading,
    got: Vec<Option<Result<ReadData, ReadError>>>,
}

/// The store of an OSD.
pub(super) struct Disk {
    medium: SimHandle,
    platter: Option<Platter>,
    engine: Option<Engine<SimDevice>>,
    pub writer: Writer,
    next_token: u64,
    jobs: BTreeMap<u64, Purpose>,
    /// Transactions that wait until the engine accepts them, oldest first.
    waiting: VecDeque<(u64, Change)>,
    gatherings: BTreeMap<u64, Gathering>,
    /// For each read, its gathering and its position there.
    reads: BTreeMap<u64, (u64, usize)>,
    /// Whether a poll is scheduled.
    pub polls: bool,
    /// Number of polls in a row that found nothing to do.
    idle: u32,
    /// Microseconds added to each latency.
    pub slow_us: u64,
    /// Factor by which each latency is multiplied.
    pub times: u64,
    /// Whether the disk answers nothing, without an error.
    pub hangs: bool,
    /// Whether the log was damaged. The store may then refuse to open after a crash.
    pub may_lack_record: bool,
    /// Requests that wait until the disk answers again.
    held: Vec<Ev>,
    /// Queries that wait for a page of the index.
    lookups: Vec<(QueryToken, Box<Answering>, Attempts)>,
    /// The level that maps have asked of the store.
    pub level: Level,
}

/// The blocks of these small stores stand for some that are far apart.
const STRETCH: u64 = 1_000;

fn options(shuffle: u64, platter: Option<Platter>) -> SimOptions {
    SimOptions { shuffle: Some(shuffle), platter, ..SimOptions::default() }
}

fn open_options() -> OpenOptions {
    OpenOptions {
        cache_bytes: 1 << 20,
        page_cache_bytes: 1 << 20,
        // Without it, the time of a read tells how busy its disk is.
        read_cache_bytes: 0,
        buffer_bytes: 8 << 20,
        stops_at_refusal: true,
        keeps_damage: true,
        ..OpenOptions::default()
    }
}

impl Disk {
    /// Creates an empty store for an OSD.
    pub fn create(superblock: &Superblock, shape: &Shape, shuffle: u64) -> Result<Disk, String> {
        // The device is sparse in memory.
        let number = superblock.whoami.0.unsigned_abs();
        let own = shape.disk_bytes.get(number as usize).copied();
        let data_bytes = own.unwrap_or_else(|| shape.data_bytes - shape.uneven_bytes * u64::from(number));
        let has_flash_log = shape.hard_disks.is_some_and(|disks| disks.has_flash_log);
        let flash_bytes = if has_flash_log { shape.log_bytes + shape.index_bytes + 8_192 } else { 0 };
        let platter = shape.hard_disks.map(|_| Platter { flash_bytes, stretch: STRETCH });
        let device =
            SimDevice::new(shape.log_bytes + shape.index_bytes + data_bytes, options(shuffle, platter));
        let medium = device.handle();
        let create = CreateOptions {
            cluster: superblock.fsid.0,
            osd: superblock.whoami.0,
            store: superblock.uuid.0,
            log_bytes: Some(shape.log_bytes),
            index_bytes: Some(shape.index_bytes),
            force: false,
            has_flash_log,
        };
        let key = cairn_store::keys::DiskKey::from_bytes([superblock.whoami.0 as u8; 32]);
        Engine::<SimDevice>::create_with_key(
            medium.blocking(),
            &create,
            shape.encrypts.then_some((&key, &cairn_store::keys::KeyArea::open(&key))),
        )
        .map_err(|error| error.to_string())?;
        let mut engine = open(device).map_err(|error| error.to_string())?;
        finish(&mut engine, create_host(superblock)).map_err(|error| error.to_string())?;
        drop(engine);
        Ok(Disk {
            medium,
            platter,
            engine: None,
            writer: Writer::default(),
            next_token: 1,
            jobs: BTreeMap::new(),
            waiting: VecDeque::new(),
            gatherings: BTreeMap::new(),
            reads: BTreeMap::new(),
            polls: false,
            idle: 0,
            slow_us: 0,
            times: 1,
            hangs: false,
            may_lack_record: false,
            held: Vec::new(),
            lookups: Vec::new(),
            level: Level::FIRST,
        })
    }

    /// Opens the store, reads the state that an OSD needs to start, and begins a new incarnation.
    pub fn start(&mut self, drawn: u32) -> Result<Host, PersistError> {
        let mut engine = Engine::open(self.medium.reopen(), &open_options(), Box::new(Inline::default()))?;
        engine.never_wait();
        // From 16 KiB to 2 MiB, so that most of these small stores evict blocks.
        engine.set_dirty_bytes(16 << 10 << (drawn % 8));
        let mut host = load_host(&mut engine)?;
        host.superblock.incarnations.begin(drawn);
        finish(&mut engine, Writer::superblock(&host.superblock).0)?;
        self.writer = std::mem::take(&mut host.writer);
        self.engine = Some(engine);
        self.jobs.clear();
        self.waiting.clear();
        self.gatherings.clear();
        self.reads.clear();
        self.polls = false;
        self.held.clear();
        self.lookups.clear();
        Ok(host)
    }

    /// Injects a fault into the device.
    pub fn hurt(&mut self, fault: DiskFault, [drawn, more]: [u64; 2]) {
        match fault {
            DiskFault::WriteError => {
                self.medium.inject(FaultRule::nth(OpKind::Write, drawn % 8, Fault::Error(EIO)))
            }
            DiskFault::ReadError => {
                self.medium.inject(FaultRule::nth(OpKind::Read, drawn % 4, Fault::Error(EIO)))
            }
            DiskFault::Lie => {
                self.medium.inject(FaultRule::every(OpKind::Flush, Fault::Lie));
                self.medium.inject(FaultRule::every(OpKind::Write, Fault::Volatile));
            }
            DiskFault::BitRot => {
                // Damages an allocated data block or a block of the index. The log is left out: a record that
                // rots before its checkpoint ends the log, like a torn record. A separate scenario covers
                // what this means for a cluster.
                let image = self.medium.image();
                let mut page = [0; 4_096];
                let mut rng = Rng::new(more);
                let Ok(superblock) = StoreSuperblock::read(&*self.medium.blocking()) else { return };
                if rng.permille(300) {
                    let blocks = (superblock.index_offset / 4_096, superblock.data_offset / 4_096 - 1);
                    let offset = rng.between(blocks.0, blocks.1) * 4_096;
                    self.medium.rot(offset + drawn % 4_096, (drawn >> 32) as u32 % 8);
                    return;
                }
                for block in 0..superblock.data_blocks {
                    let offset = superblock.data_offset + block * 4_096;
                    image.read(offset, &mut page);
                    if page != [0; 4_096] && rng.permille(500) {
                        self.medium.rot(offset + rng.below(4_096), (drawn >> 32) as u32 % 8);
                    }
                }
            }
            DiskFault::BadSector { is_unreadable, is_written } => {
                let (image, mut rng, mut sector) = (self.medium.image(), Rng::new(more), [0; 512]);
                let offset = loop {
                    let offset = 512 * rng.below(image.len_bytes() / 512);
                    image.read(offset, &mut sector);
                    if !is_written || sector != [0; 512] {
                        break offset;
                    }
                };
                let layout = StoreSuperblock::read(&*self.medium.blocking());
                self.may_lack_record |=
                    layout.is_ok_and(|it| offset.wrapping_sub(it.log_offset) < it.log_bytes);
                self.medium.scribble(offset, &sector.map(|byte| !byte));
                if is_unreadable {
                    self.medium.inject(
                        FaultRule::every(OpKind::Read, Fault::Unreadable).within(offset..offset + 512),
                    );
                }
            }
            DiskFault::Slow(us) => self.slow_us = us,
            DiskFault::Slower { times, .. } => self.times = times,
            DiskFault::Hang { .. } => self.hangs = true,
        }
    }

    /// Ends all faults of the device. Damage that is done remains.
    pub fn heal(&mut self) {
        self.medium.clear_faults();
    }

    /// Lets reads of data blocks fail until the device heals.
    #[cfg(test)]
    pub fn fail_data_reads(&self) {
        let layout = StoreSuperblock::read(&*self.medium.blocking()).unwrap();
        let data = layout.data_offset..layout.data_offset + layout.data_blocks * 4_096;
        self.medium.inject(FaultRule::every(OpKind::Read, Fault::Error(5)).within(data));
    }

    /// Damages the first data block with this content.
    #[cfg(test)]
    pub fn rot_block(&self, content: &[u8]) {
        self.medium.rot(self.offset_of_block(content), 0);
    }

    /// Lets reads of the first data block with this content fail until the device heals.
    #[cfg(test)]
    pub fn fail_reads_of_block(&self, content: &[u8]) {
        let offset = self.offset_of_block(content);
        self.medium.inject(FaultRule::every(OpKind::Read, Fault::Error(5)).within(offset..offset + 4_096));
    }

    #[cfg(test)]
    fn offset_of_block(&self, content: &[u8]) -> u64 {
        let (image, mut page) = (self.medium.image(), [0; 4_096]);
        let layout = StoreSuperblock::read(&*self.medium.blocking()).unwrap();
        let found = (0..layout.data_blocks).map(|block| layout.data_offset + block * 4_096).find(|offset| {
            image.read(*offset, &mut page);
            page == content
        });
        found.expect("the block is in its place")
    }

    /// The findings of the offline check. Most important is space that is allocated and not used.
    pub fn findings(&self) -> Result<Vec<String>, String> {
        let image = self.medium.power_cut(&Cut::KeepAll);
        let device = SimDevice::from_image(image, SimOptions::default()).handle().blocking();
        let report = fsck::check(&device, &FsckOptions::default(), &mut |_, _| {});
        let report = report.map_err(|error| error.to_string())?;
        Ok(report.findings.iter().map(|finding| format!("{finding:?}")).collect())
    }

    pub fn hash_content(&self, hasher: &mut impl std::hash::Hasher) {
        let (image, mut page) = (self.medium.power_cut(&Cut::KeepAll), [0; 4_096]);
        for block in 0..image.len_bytes() / 4_096 {
            image.read(block * 4_096, &mut page);
            hasher.write(if page == [0; 4_096] { &[0] } else { &page });
        }
    }

    /// Ends the process. Its queued writes still reach the disk.
    pub fn kill(&mut self, shuffle: u64) {
        let image = self.medium.power_cut(&Cut::KeepAll);
        self.engine = None;
        self.medium = SimDevice::from_image(image, options(shuffle, self.platter)).handle();
    }

    /// Cuts the power. Unflushed writes are lost, torn or kept.
    pub fn power_cut(&mut self, drawn: u64, shuffle: u64) {
        let unstable = self.medium.unstable().max(1) as u64;
        let index = (drawn >> 8) % unstable;
        let cut = match drawn % 8 {
            0 => Cut::KeepAll,
            1 => Cut::LoseAll,
            2 => Cut::KeepFirst(index as usize),
            3 => Cut::LoseOnly(index as usize),
            4 => Cut::KeepOnly(index as usize),
            5 => Cut::TearOnly { index: index as usize, sectors: (drawn >> 40) % 8 },
            6 => Cut::Subset(drawn),
            _ => Cut::Sectors(drawn),
        };
        let image: Image = self.medium.power_cut(&cut);
        // Closing an index properly writes to it. Those writes must not reach the new image.
        self.engine = None;
        self.medium = SimDevice::from_image(image, options(shuffle, self.platter)).handle();
    }

    /// The fill level of the store.
    pub fn usage(&mut self) -> Option<Usage> {
        let mut usage = look(self.engine.as_mut()?);
        // Count transactions that the engine has not accepted yet as used space.
        for (_, transaction) in &self.waiting {
            let (data, index) = transaction.takes_at_most();
            usage.data.used_at_most_bytes += data;
            usage.index.used_at_most_bytes += index;
        }
        Some(usage)
    }

    /// Share of the index's limit that was in use at the last checkpoint, in percent.
    pub fn index_percent(&self) -> u64 {
        let usage = self.engine.as_ref().map(Engine::usage);
        usage.map_or(0, |usage| 100 * usage.index_settled_bytes / usage.index_bytes)
    }

    pub fn engine(&mut self) -> Option<&mut Engine<SimDevice>> {
        self.engine.as_mut()
    }

    /// Upgrades the store if that is due. A failure stops it, which the next poll reports.
    pub fn upgrade(&mut self) {
        if let Some(engine) = self.engine.as_mut() {
            let _ = engine.upgrade_to(self.level);
        }
    }

    pub fn commit(&mut self, (transaction, purpose): (Transaction, Purpose)) {
        self.commit_change((Change::General(transaction), purpose));
    }

    pub fn commit_change(&mut self, (transaction, purpose): (Change, Purpose)) {
        let token = self.next_token;
        self.next_token += 1;
        self.jobs.insert(token, purpose);
        self.waiting.push_back((token, transaction));
        self.give();
    }

    fn give(&mut self) {
        let Some(engine) = &mut self.engine else { return };
        while let Some((token, transaction)) = self.waiting.pop_front() {
            match engine.submit_change(token, transaction.clone()) {
                Ok(()) => {}
                Err(SubmitError::Busy) => return self.waiting.push_front((token, transaction)),
                // The engine has stopped; the next poll reports it.
                Err(_) => return,
            }
        }
    }

    /// Whether a transaction of the group is not yet durable.
    pub fn is_writing(&self, pgid: PgId) -> bool {
        self.jobs.values().any(|purpose| matches!(purpose, Purpose::Pg(group, _) if *group == pgid))
    }

    fn is_busy(&self) -> bool {
        let works = |engine: &Engine<SimDevice>| engine.unfinished() > 0 || engine.is_busy();
        !self.waiting.is_empty() || self.engine.as_ref().is_some_and(works)
    }
}

/// Commits a transaction and waits until it is durable.
fn finish(engine: &mut Engine<SimDevice>, transaction: Transaction) -> Result<(), StoreError> {
    engine.submit(0, transaction).map_err(|_| StoreError::Closed)?;
    let mut events = Vec::new();
    while engine.unfinished() > 0 {
        engine.poll(Wait::Event, &mut events)?;
    }
    Ok(())
}

fn open(device: SimDevice) -> Result<Engine<SimDevice>, StoreError> {
    Engine::open(device, &open_options(), Box::new(Inline::default()))
}

impl World {
    /// Schedules a poll of the store, if none is scheduled.
    pub(super) fn wake_store(&mut self, osd: OsdId) {
        let Some(node) = self.osds.get(&osd) else { return };
        if node.disk.polls || node.disk.hangs || node.core.is_none() {
            return;
        }
        let (life, slow_us, times) = (node.life, node.disk.slow_us, node.disk.times);
        let latency_us = match self.rng_disk.below(40) {
            0 => self.rng_disk.between(1_000, 20_000),
            _ => self.rng_disk.between(20, 250),
        };
        if let Some(node) = self.osds.get_mut(&osd) {
            node.disk.polls = true;
        }
        self.line.after_us(latency_us * times + slow_us, Ev::StorePoll { osd, life });
    }

    /// Lets a disk that hung answer again, and restarts its OSD if that has ended.
    pub(super) fn disk_answers(&mut self, osd: OsdId) {
        let Some(node) = self.osds.get_mut(&osd) else { return };
        if std::mem::take(&mut node.disk.hangs) {
            let held = std::mem::take(&mut node.disk.held);
            for event in held {
                self.line.after_us(100, event);
            }
            self.wake_store(osd);
            self.start(Proc::Osd(osd));
        }
    }

    fn living_osd(&mut self, osd: OsdId, life: u64) -> Option<&mut OsdProc> {
        self.osds.get_mut(&osd).filter(|node| node.life == life && node.core.is_some())
    }

    pub(super) fn store_poll(&mut self, osd: OsdId, life: u64) {
        let now_us = self.now().0;
        let Some(node) = self.living_osd(osd, life) else { return };
        let disk = &mut node.disk;
        disk.polls = false;
        disk.medium.advance_to(now_us);
        if disk.hangs {
            return;
        }
        let Some(engine) = &mut disk.engine else { return };
        let mut events = Vec::new();
        let result = engine.poll(Wait::No, &mut events);
        disk.give();
        disk.idle = if disk.is_busy() || !events.is_empty() { 0 } else { disk.idle + 1 };
        // Background work of the engine takes a few more polls.
        let again = disk.is_busy() || disk.idle < 8;
        let rests = !again && disk.engine.as_ref().is_some_and(Engine::wants_rest);
        let asked = disk.next_token;
        if let Err(error) = result {
            return self.store_failed(osd, &error.to_string());
        }
        let mut events = events.into_iter().peekable();
        loop {
            // As in the daemon, the core learns of a record's writes together.
            let mut all = Vec::new();
            while let Some(Event::Committed { token, result: Ok(()) }) = events.peek()
                && let Some(node) = self.living_osd(osd, life)
                && let Some(&Purpose::Pg(pgid, persisted)) = node.disk.jobs.get(token)
            {
                node.disk.jobs.remove(token);
                all.push((pgid, persisted));
                events.next();
            }
            if !all.is_empty() {
                self.tell_osd(osd, OsdEvent::PersistedAll(all));
            }
            let Some(event) = events.next() else { break };
            match event {
                Event::Committed { token, result } => {
                    self.committed(osd, life, token, result.map_err(|e| e.to_string()))
                }
                Event::Read { token, result } => self.gathered(osd, life, token, result),
            }
        }
        let lookups = self.living_osd(osd, life).map(|node| std::mem::take(&mut node.disk.lookups));
        lookups.into_iter().flatten().for_each(|lookup| self.store_look_up(osd, life, lookup));
        if again {
            self.wake_store(osd);
        }
        if rests {
            // The daemon waits for 250 ms. Here it is often less, since clients pause only for short times.
            let after_us = self.rng_disk.between(5_000, 250_000);
            self.line.after_us(after_us, Ev::StoreRest { osd, life, asked });
        }
    }

    /// Lets the store do its idle work, if nothing was requested since the check was scheduled.
    pub(super) fn store_rest(&mut self, osd: OsdId, life: u64, asked: u64) {
        let Some(node) = self.living_osd(osd, life) else { return };
        let disk = &mut node.disk;
        let is_quiet = disk.next_token == asked && !disk.is_busy() && !disk.hangs;
        let Some(engine) = disk.engine.as_mut().filter(|engine| is_quiet && engine.wants_rest()) else {
            return;
        };
        engine.rest();
        disk.idle = 0;
        self.wake_store(osd);
    }

    pub(super) fn store_failed(&mut self, osd: OsdId, why: &str) {
        let hurt = self.osds.get(&osd).is_some_and(|node| node.hurt);
        if !hurt {
            self.fail(Kind::Crash, format!("the store of {osd} has stopped: {why}"));
        }
        self.tell_osd(osd, OsdEvent::StoreFailed);
    }

    fn committed(&mut self, osd: OsdId, life: u64, token: u64, result: Result<(), String>) {
        let Some(node) = self.living_osd(osd, life) else { return };
        let Some(job) = node.disk.jobs.remove(&token) else { return };
        if let Err(error) = result {
            return self.store_failed(osd, &format!("{job:?}: {error}"));
        }
        match job {
            Purpose::Pg(pgid, token) => self.tell_osd(osd, OsdEvent::Persisted { pgid, token }),
            Purpose::Superblock => self.tell_osd(osd, OsdEvent::SuperblockSaved),
            Purpose::Shelf => self.tell_osd(osd, OsdEvent::ShelfPersisted),
            Purpose::Maps => {}
            Purpose::Removal(pgid) => {
                self.line.after_us(100, Ev::StoreSweep { osd, life, pgid });
            }
        }
    }

    pub(super) fn store_sweep(&mut self, osd: OsdId, life: u64, pgid: PgId) {
        let Some(node) = self.living_osd(osd, life) else { return };
        if node.disk.hangs {
            return node.disk.held.push(Ev::StoreSweep { osd, life, pgid });
        }
        let Some(engine) = node.disk.engine() else { return };
        match sweep(engine, pgid) {
            Ok(Some(transaction)) => {
                node.disk.commit((transaction, Purpose::Removal(pgid)));
                self.wake_store(osd);
            }
            Ok(None) => self.tell_osd(osd, OsdEvent::PgRemoved { pgid }),
            Err(error) => self.store_failed(osd, &error.to_string()),
        }
    }

    pub(super) fn ask_store(&mut self, osd: OsdId, token: QueryToken, pgid: PgId, query: Query) {
        let Some(life) = self.life(Proc::Osd(osd)) else { return };
        let times = self.osds.get(&osd).map_or(1, |node| node.disk.times);
        let latency_us = self.rng_disk.between(10, 200) * times;
        self.shard_requests += u64::from(cairn_coding::shelf::Shelf::of(pgid).is_some());
        if let Query::Coding(query) = &query {
            match &**query {
                cairn_osd::core::CodingQuery::Scan { .. } => self.verifier.scans += 1,
                cairn_osd::core::CodingQuery::Shelf(request) => match &request.verb {
                    Verb::Read(blocks) => self.verifier.shard_blocks_read += blocks.len(),
                    Verb::Sum(..) => self.verifier.shard_sums += 1,
                    _ => {}
                },
                _ => {}
            }
        }
        let answering = Box::new(Answering::new(pgid, query));
        self.line.after_us(latency_us, Ev::StoreQuery { osd, life, token, answering });
    }

    pub(super) fn store_query(
        &mut self,
        osd: OsdId,
        life: u64,
        token: QueryToken,
        answering: Box<Answering>,
    ) {
        let Some(node) = self.living_osd(osd, life) else { return };
        if node.disk.hangs {
            return node.disk.held.push(Ev::StoreQuery { osd, life, token, answering });
        }
        self.store_look_up(osd, life, (token, answering, Attempts::default()));
    }

    fn store_look_up(
        &mut self,
        osd: OsdId,
        life: u64,
        (token, answering, mut attempts): (QueryToken, Box<Answering>, Attempts),
    ) {
        let Some(node) = self.living_osd(osd, life) else { return };
        let Some(engine) = node.disk.engine() else { return };
        match engine.attempt(&mut attempts, |engine| answering.clone().step(engine)) {
            Some(step) => self.store_stepped(osd, life, token, step),
            None => {
                node.disk.lookups.push((token, answering, attempts));
                self.wake_store(osd);
            }
        }
    }

    fn store_stepped(&mut self, osd: OsdId, life: u64, token: QueryToken, step: Result<Step, StoreError>) {
        let Some(node) = self.living_osd(osd, life) else { return };
        match step {
            Ok(Step::Done(QueryAnswer::Reads(ref results)))
                if let [ReadResult::Data(read)] = &results[..] =>
            {
                self.tell_osd(osd, OsdEvent::DataRead(vec![(token, read.clone())]))
            }
            Ok(Step::Done(answer)) => self.tell_osd(osd, OsdEvent::Queried { token, answer }),
            Ok(Step::Again(answering)) => {
                let answering = Box::new(answering);
                self.line.after_us(50, Ev::StoreQuery { osd, life, token, answering });
            }
            Ok(Step::Read(requests, reading)) => {
                let disk = &mut node.disk;
                let gathering = disk.next_token;
                let got = requests.iter().map(|_| None).collect();
                disk.gatherings.insert(gathering, Gathering { token, reading, got });
                disk.next_token += 1;
                let mut refused = None;
                for (at, request) in requests.into_iter().enumerate() {
                    let read = disk.next_token;
                    disk.next_token += 1;
                    disk.reads.insert(read, (gathering, at));
                    let Some(engine) = &mut disk.engine else { return };
                    if let Err(error) = engine.read(read, request) {
                        refused = Some(error.to_string());
                    }
                }
                match refused {
                    Some(why) => self.store_failed(osd, &why),
                    None => self.wake_store(osd),
                }
            }
            Err(error) => self.store_failed(osd, &error.to_string()),
        }
    }

    fn gathered(&mut self, osd: OsdId, life: u64, read: u64, result: Result<ReadData, ReadError>) {
        let Some(node) = self.living_osd(osd, life) else { return };
        let disk = &mut node.disk;
        let Some((key, at)) = disk.reads.remove(&read) else { return };
        let Some(gathering) = disk.gatherings.get_mut(&key) else { return };
        gathering.got[at] = Some(result);
        if gathering.got.iter().any(Option::is_none) {
            return;
        }
        let Some(Gathering { token, reading, got }) = disk.gatherings.remove(&key) else { return };
        let step = reading.finish(got.into_iter().flatten().collect());
        self.store_stepped(osd, life, token, step);
    }

    pub(super) fn store_usage(&mut self, osd: OsdId, life: u64) {
        let Some(node) = self.living_osd(osd, life) else { return };
        if let Some(usage) = node.disk.usage() {
            // Measuring the usage may have requested a checkpoint.
            self.wake_store(osd);
            self.check_index(osd, usage);
            self.tell_osd(osd, OsdEvent::Usage(usage));
        }
    }
}
