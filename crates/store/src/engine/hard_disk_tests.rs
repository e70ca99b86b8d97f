//! A store on a hard disk with its log and index on flash, in the device's own time.

use super::fixture::{self, PG};
use super::runner::Inline;
use super::{CreateOptions, Engine, OpenOptions};
use crate::device::Wait;
use crate::device::sim::{Cut, Image, Platter, SimDevice, SimHandle, SimOptions, SplitMix64};
use crate::txn::{Op, Transaction};
use crate::{Event, ReadRequest};
use bytes::Bytes;
use cairn_types::Level;

const OBJECT_BYTES: u64 = 4 << 20;
const INDEX_BYTES: u64 = 512 << 20;

struct Store {
    engine: Engine<SimDevice>,
    medium: SimHandle,
    options: SimOptions,
    objects: u64,
    rng: SplitMix64,
}

impl Store {
    fn open(image: Image, options: SimOptions, objects: u64) -> Store {
        let device = SimDevice::from_image(image, options);
        let medium = device.handle();
        let mut engine = Engine::open(device, &OpenOptions::default(), Box::new(Inline::default())).unwrap();
        engine.never_wait();
        Store { engine, medium, options, objects, rng: SplitMix64::new(objects) }
    }

    /// Its objects are written already, with zeros, which take no memory here.
    fn filled(data_bytes: u64, log_bytes: u64, stretch: u64) -> Store {
        let flash_bytes = log_bytes + INDEX_BYTES + 8192;
        let options = SimOptions { platter: Some(Platter { flash_bytes, stretch }), ..SimOptions::default() };
        let medium = SimDevice::new(flash_bytes + data_bytes + (64 << 20), options).handle();
        let create = CreateOptions {
            log_bytes: Some(log_bytes),
            index_bytes: Some(INDEX_BYTES),
            has_flash_log: true,
            ..CreateOptions::default()
        };
        Engine::<SimDevice>::create(medium.blocking(), &create).unwrap();
        let mut store = Store::open(medium.image(), options, data_bytes / OBJECT_BYTES);
        store.engine.upgrade_to(Level(4)).unwrap();
        fixture::commit(&mut store.engine, vec![Op::CreateCollection(PG)]);
        let zeros = Bytes::from(vec![0; OBJECT_BYTES as usize]);
        for object in 0..store.objects {
            fixture::commit(&mut store.engine, vec![fixture::write(&object.to_string(), 0, zeros.clone())]);
        }
        store
    }

    /// Writes random blocks at depth 32. Returns the time of each answer, in microseconds from the start.
    fn write(&mut self, count: usize) -> Vec<u64> {
        let (began, mut events, mut answers) = (self.medium.now_us(), Vec::new(), Vec::new());
        while answers.len() < count {
            while self.engine.unfinished() < 32.min(count - answers.len()) {
                let (object, block) = (self.rng.below(self.objects), self.rng.below(OBJECT_BYTES / 4096));
                let ops = vec![fixture::write(&object.to_string(), block * 4096, vec![0; 4096])];
                self.engine.submit(0, Transaction { ops }).unwrap();
            }
            self.engine.poll(Wait::Event, &mut events).unwrap();
            answers.extend(events.drain(..).map(|_| self.medium.now_us() - began));
        }
        answers
    }

    fn rest(&mut self) {
        self.engine.rest();
        while !self.engine.state.pending.is_empty() {
            self.engine.poll(Wait::Event, &mut Vec::new()).unwrap();
        }
    }
}

fn longest_pause_us(answers: &[u64]) -> u64 {
    answers.array_windows().map(|[one, next]| next - one).chain(answers.first().copied()).max().unwrap()
}

#[test]
fn a_burst_has_the_latency_of_flash_and_is_placed_in_one_pass() {
    let mut store = Store::filled(10 << 30, 1 << 30, 1);
    let answers = store.write(100_000);
    assert!(longest_pause_us(&answers) <= 200, "{} µs", longest_pause_us(&answers));
    let began = store.medium.now_us();
    store.rest();
    let each_us = (store.medium.now_us() - began) / 100_000;
    eprintln!("the longest write takes {} µs, and placing one {each_us} µs", longest_pause_us(&answers));
    assert!(each_us <= 2_000);
}

#[test]
fn a_lasting_load_slows_down_evenly_also_after_a_power_cut() {
    let mut store = Store::filled(1 << 30, 64 << 20, 1_000);
    for _ in 0..2 {
        let answers = store.write(25_000);
        // Once the burst is over, no second is far from the disk's 240 writes.
        let counts: Vec<_> = answers[10_000..]
            .chunk_by(|one, next| one / 1_000_000 == next / 1_000_000)
            .map(<[_]>::len)
            .collect();
        assert!(longest_pause_us(&answers) < 300_000, "{} µs", longest_pause_us(&answers));
        assert!(counts[1..counts.len() - 1].iter().all(|count| (140..280).contains(count)), "{counts:?}");
        store = Store::open(store.medium.power_cut(&Cut::LoseAll), store.options, store.objects);
    }
}

#[test]
fn a_damaged_block_in_the_log_holds_up_no_other() {
    let mut store = Store::filled(8 << 20, 64 << 20, 1);
    for block in 0..8 {
        fixture::commit(
            &mut store.engine,
            vec![fixture::write("0", block * 8192, vec![1 + block as u8; 4096])],
        );
    }
    let evicted = store.engine.state.pending.evicted();
    let third = evicted.live(evicted.numbers().start + 2).unwrap();
    store.medium.rot(store.engine.superblock.log_offset + u64::from(third.position) + 7, 0);
    store.rest();
    for block in 0..8 {
        let request = ReadRequest {
            pg: PG,
            object: fixture::object("0"),
            offset: block * 8192,
            len: 4096,
            bypass_cache: true,
        };
        store.engine.read(0, request).unwrap();
        let mut events = Vec::new();
        while events.is_empty() {
            store.engine.poll(Wait::Event, &mut events).unwrap();
        }
        assert!(
            matches!(&events[0], Event::Read { result, .. } if result.is_ok() == (block != 2)),
            "{block}: {events:?}"
        );
    }
}
