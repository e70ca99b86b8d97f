//! The fast paths for reads and writes, and the single flush of a large write.

use crate::model::{object, pg};
use bytes::Bytes;
use cairn_store::device::file::{FileMedium, QueueKind};
use cairn_store::device::sim::{
    Cut, Fault, FaultRule, Image, OpKind, SimDevice, SimHandle, SimOptions, SplitMix64,
};
use cairn_store::device::{Wait, Waker};
use cairn_store::engine::runner::Inline;
use cairn_store::{
    Change, CreateOptions, Edit, Engine, Event, FastWrite, JournalAppend, LocalStore, Op, OpenOptions,
    ReadError, ReadRequest, Transaction,
};
use cairn_types::Level;
use std::sync::Arc;
use std::time::Instant;

const BLOCK: usize = 4096;

struct Rig {
    engine: Engine<SimDevice>,
    medium: SimHandle,
    /// Results of reads.
    read: Vec<Result<Bytes, ReadError>>,
}

fn write(name: &str, data: Vec<u8>) -> Op {
    Op::edit(pg(0), object(name), Edit::Write { offset: 0, data: data.into(), checksums: None })
}

fn first_block() -> ReadRequest {
    ReadRequest { pg: pg(0), object: object("a"), offset: 0, len: BLOCK as u64, bypass_cache: false }
}

impl Rig {
    fn open(image: Image) -> Rig {
        let device = SimDevice::from_image(image, SimOptions::default());
        let options = OpenOptions { stops_at_refusal: true, read_cache_bytes: 0, ..OpenOptions::default() };
        let medium = device.handle();
        let mut engine = Engine::open(device, &options, Box::new(Inline::default())).unwrap();
        engine.never_wait();
        Rig { engine, medium, read: Vec::new() }
    }

    /// A store whose object `a` has one block of ones, in place.
    fn new(level: Level) -> Rig {
        let medium = SimDevice::new(64 << 20, SimOptions::default()).handle();
        Engine::<SimDevice>::create(medium.blocking(), &CreateOptions::default()).unwrap();
        let mut rig = Rig::open(medium.image());
        rig.engine.upgrade_to(level).unwrap();
        rig.engine.set_dirty_bytes(32 << 10);
        rig.commit(vec![Op::CreateCollection(pg(0)), write("a", vec![1; BLOCK])]);
        rig.checkpoint();
        rig
    }

    /// Returns the number of commits.
    fn poll(&mut self) -> usize {
        let (mut events, mut commits) = (Vec::new(), 0);
        self.engine.poll(Wait::No, &mut events).unwrap();
        for event in events {
            match event {
                Event::Committed { result, .. } => commits += result.map(|()| 1).unwrap(),
                Event::Read { result, .. } => self.read.push(result.map(|read| read.data)),
            }
        }
        commits
    }

    fn commit(&mut self, ops: Vec<Op>) {
        self.engine.submit(0, Transaction { ops }).unwrap();
        while self.poll() == 0 {}
    }

    fn checkpoint(&mut self) {
        self.engine.request_checkpoint();
        while self.engine.is_checkpointing() {
            self.poll();
        }
    }

    fn settle(&mut self) {
        while self.engine.unfinished() > 0 {
            self.poll();
        }
    }

    fn fetch(&mut self, request: ReadRequest) -> Result<Bytes, ReadError> {
        self.engine.read(0, request).unwrap();
        self.settle();
        self.read.pop().unwrap()
    }
}

/// The device after a random history whose writes are submitted in the given form.
fn history(seed: u64, form: fn(FastWrite) -> Change) -> Vec<u8> {
    let (mut rig, mut rng) = (Rig::new(Level(2 + (seed % 3) as u8)), SplitMix64::new(seed));
    for at in 0..400 {
        let (offset, len) = match (rng.below(300) * BLOCK as u64, rng.below(10)) {
            (offset, 0) => (offset + rng.below(5000), 1 + rng.below(9000) as usize),
            (offset, 1) => (offset, (14 + rng.below(40) as usize) * BLOCK),
            (offset, _) => (offset, (1 + rng.below(3) as usize) * BLOCK),
        };
        let (data, value) =
            (Bytes::from(vec![at as u8; len]), Bytes::from(vec![at as u8; 8 + at as usize / 100]));
        let is_whole = (offset as usize | len).is_multiple_of(BLOCK);
        let write = FastWrite {
            pg: pg(0),
            object: object(["a", "b"][rng.below(2) as usize]),
            offset,
            checksums: is_whole.then(|| data.chunks(BLOCK).map(crc32fast::hash).collect()),
            data,
            xattrs: ["_", "v"].map(|name| (name, value[..].into())),
            // The fast path declines those that drop entries.
            journal: JournalAppend {
                first: at / 50 * 50,
                at,
                values: value.repeat(2)[..].into(),
                header_len: 5,
            },
        };
        rig.engine.submit_change(0, form(write)).unwrap();
        match rng.below(60) {
            0 => rig.engine.request_checkpoint(),
            1 => rig.commit(vec![Op::edit(
                pg(0),
                object(&format!("{at}")),
                Edit::Clone { source: object("a") },
            )]),
            2..30 => rig.settle(),
            _ => {}
        }
    }
    rig.settle();
    rig.checkpoint();
    rig.medium.image().to_vec()
}

#[test]
fn a_fast_write_stores_the_same_bytes_as_its_transaction() {
    for seed in 0..4 {
        let general = history(seed, |write| Change::General(write.to_transaction()));
        assert!(history(seed, Change::Fast) == general, "seed {seed}");
    }
}

/// Reads the first block from a device that is so slow that `meanwhile` ends first.
fn read_across(meanwhile: impl FnOnce(&mut Rig)) -> Result<Bytes, ReadError> {
    let mut rig = Rig::new(Level::NEWEST);
    rig.medium.inject(FaultRule::nth(OpKind::Read, 0, Fault::Slow(1000)));
    rig.engine.read(0, first_block()).unwrap();
    rig.poll();
    meanwhile(&mut rig);
    rig.checkpoint();
    assert!(rig.read.is_empty());
    rig.settle();
    rig.read.pop().unwrap()
}

#[test]
fn a_block_that_is_overwritten_during_a_read_does_not_count_as_damaged() {
    assert_eq!(read_across(|rig| rig.commit(vec![write("a", vec![2; BLOCK])])).unwrap(), vec![2; BLOCK]);
}

#[test]
fn a_reused_block_is_not_returned_even_with_the_same_checksum() {
    let mut other = vec![1; BLOCK];
    // The polynomial of CRC-32.
    other.iter_mut().zip([0x41, 0x06, 0x71, 0xdb, 0x01]).for_each(|(byte, bits)| *byte ^= bits);
    assert_eq!(crc32fast::hash(&other), crc32fast::hash(&[1; BLOCK]));
    let read = read_across(|rig| {
        rig.commit(vec![Op::edit(pg(0), object("a"), Edit::Remove)]);
        rig.checkpoint();
        rig.commit(vec![write("b", other)]);
    });
    assert!(matches!(read, Err(ReadError::NoObject { .. })), "{read:?}");
}

#[test]
fn a_write_is_not_read_before_it_is_durable() {
    let mut rig = Rig::new(Level::NEWEST);
    rig.medium.inject(FaultRule::every(OpKind::Write, Fault::Slow(50)));
    rig.engine.submit(0, Transaction { ops: vec![write("a", vec![2; BLOCK])] }).unwrap();
    rig.poll();
    rig.engine.read(0, first_block()).unwrap();
    while rig.poll() == 0 {
        assert!(rig.read.is_empty());
    }
}

#[test]
fn a_damaged_or_unreadable_block_is_an_error() {
    let mut rig = Rig::new(Level::NEWEST);
    rig.medium.inject(FaultRule::nth(OpKind::Read, 0, Fault::Error(5)));
    assert!(rig.fetch(first_block()).is_err());
    assert_eq!(rig.fetch(first_block()).unwrap(), vec![1; BLOCK]);
    rig.medium.rot(rig.engine.superblock().data_offset, 0);
    assert!(matches!(rig.fetch(first_block()), Err(ReadError::Corrupt { .. })));
}

#[test]
fn data_and_record_share_one_flush_and_survive_only_together() {
    let mut rig = Rig::new(Level::NEWEST);
    let before = rig.medium.stats().flushes;
    rig.medium.inject(FaultRule::every(OpKind::Flush, Fault::Slow(50)));
    rig.engine.submit(0, Transaction { ops: vec![write("a", vec![2; 16 * BLOCK])] }).unwrap();
    assert_eq!((0..10).map(|_| rig.poll()).sum::<usize>(), 0);
    assert_eq!(rig.medium.unstable(), 2, "the data and the record");
    let whole = || ReadRequest { len: u64::MAX, ..first_block() };
    for cut in [Cut::LoseOnly(0), Cut::LoseOnly(1), Cut::TearOnly { index: 0, sectors: 9 }] {
        assert_eq!(Rig::open(rig.medium.power_cut(&cut)).fetch(whole()).unwrap(), vec![1; BLOCK], "{cut:?}");
    }
    rig.settle();
    assert_eq!(rig.medium.stats().flushes - before, 1);
    assert_eq!(Rig::open(rig.medium.power_cut(&Cut::LoseAll)).fetch(whole()).unwrap(), vec![2; 16 * BLOCK]);
}

#[derive(Debug)]
struct Bell(std::sync::mpsc::Sender<()>);

impl Waker for Bell {
    fn wake(&self) {
        let _ = self.0.send(());
    }
}

#[test]
fn every_step_of_a_request_wakes_the_callers_loop() {
    [QueueKind::Auto, QueueKind::Threads].into_iter().for_each(write_and_read_in_a_loop);
}

fn write_and_read_in_a_loop(kind: QueueKind) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    Engine::<SimDevice>::create(FileMedium::create(&path, 64 << 20).unwrap(), &CreateOptions::default())
        .unwrap();
    let (bell, rung) = std::sync::mpsc::channel();
    let mut store =
        LocalStore::open(&path, None, &OpenOptions::default(), kind, Arc::new(Bell(bell))).unwrap();
    store.engine().upgrade_to(Level::NEWEST).unwrap();
    let finish = |store: &mut LocalStore| loop {
        let mut events = Vec::new();
        store.turn(Instant::now(), &mut events).unwrap();
        match (events.pop(), store.fd()) {
            (Some(event), _) => break event,
            (None, Some(ring)) => {
                use rustix::event::{PollFd, PollFlags, Timespec, poll};
                assert_ne!(
                    poll(
                        &mut [PollFd::new(&ring, PollFlags::IN)],
                        Some(&Timespec { tv_sec: 100, tv_nsec: 0 })
                    ),
                    Ok(0)
                );
            }
            (None, None) => rung.recv_timeout(std::time::Duration::from_secs(100)).unwrap(),
        }
    };
    let ops = vec![Op::CreateCollection(pg(0)), write("a", vec![3; 32 * BLOCK])];
    store.submit(7, Change::General(Transaction { ops }));
    assert!(matches!(finish(&mut store), Event::Committed { token: 7, result: Ok(()) }));
    store.read(8, first_block());
    assert!(
        matches!(finish(&mut store), Event::Read { token: 8, result: Ok(read) } if read.data == vec![3; BLOCK])
    );
    store.close().unwrap();
}
