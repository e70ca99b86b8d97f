//! The index of level 4: its cost on a store with much data, its deltas, and the conversion to it.

use crate::sim_store::{self, BLOCK, PG, Sim, blocks, fsck, object, open_with, write};
use cairn_core::kit::seeds;
use cairn_store::device::Wait;
use cairn_store::device::sim::{
    Cut, Fault, FaultRule, Image, OpKind, SimDevice, SimOptions, SplitMix64, Walker,
};
use cairn_store::{Canary, CreateOptions, Edit, Event, Op, OpenOptions, ReadError, ReadRequest};
use cairn_types::Level;
use std::collections::BTreeMap;

const MIB: u64 = 1 << 20;
/// Each object of a filled store has the checksums of about one page.
const OBJECT_BLOCKS: u64 = 1024;

fn name(number: u64) -> String {
    format!("object {number}")
}

/// A store of a level, whose objects are zeros.
fn filled(objects: u64, level: Level) -> Sim {
    let options =
        CreateOptions { log_bytes: Some(16 * MIB), index_bytes: Some(256 * MIB), ..sim_store::options() };
    let mut store = Sim::on(sim_store::image(&options, (objects * 4 + 64) * MIB));
    store.engine.upgrade_to(level).unwrap();
    let zeros = blocks(0, OBJECT_BLOCKS);
    (0..objects).for_each(|number| store.run(vec![write(&name(number), 0, zeros.clone())]).unwrap());
    store.checkpoint();
    store
}

/// A store that keeps the places of its blocks in memory, and hardly any checksums.
fn with_little_memory(image: Image) -> Sim {
    open_with(image, &OpenOptions { cache_bytes: 256 << 10, page_cache_bytes: 0, ..OpenOptions::default() })
        .unwrap()
}

/// A write with a new version of its object, as an OSD makes it.
fn versioned(number: u64, block: u64, stamp: u8) -> Vec<Op> {
    let version = Edit::SetXattrs(vec![("version".into(), vec![stamp; 8].into())]);
    vec![write(&name(number), block * BLOCK, blocks(stamp, 1)), Op::edit(PG, object(&name(number)), version)]
}

#[test]
fn an_overwrite_reads_nothing_and_its_checkpoint_writes_few_pages() {
    const OBJECTS: u64 = 200;
    let index_pages = |level| {
        let (mut store, mut rng) = (filled(OBJECTS, level), SplitMix64::new(1));
        let before = store.device.stats();
        for number in 0..OBJECTS {
            store.run(versioned(number, rng.below(OBJECT_BLOCKS), 1)).unwrap();
        }
        let written = store.device.stats();
        assert_eq!(written.reads, before.reads);
        store.checkpoint();
        (store.device.stats().written_bytes - written.written_bytes) / BLOCK - OBJECTS
    };
    let [old, new] = [Level(3), Level(4)].map(index_pages);
    assert!(old > 2 * OBJECTS && new < old / 3, "{old} pages before level 4, and {new} from then on");
}

#[test]
fn a_read_fetches_its_checksum_beside_its_data() {
    let mut store = with_little_memory(filled(100, Level(4)).device.image());
    (0..100).for_each(|number| _ = store.read(&name(number), 0, BLOCK).unwrap());
    let (before, mut events) = (store.device.blocking_reads(), Vec::new());
    let request =
        ReadRequest { pg: PG, object: object(&name(5)), offset: BLOCK, len: BLOCK, bypass_cache: false };
    let reads = store.device.stats().reads;
    store.engine.read(0, request).unwrap();
    assert_eq!(store.device.stats().reads - reads, 2, "both are queued at once");
    while events.is_empty() {
        store.engine.poll(Wait::Event, &mut events).unwrap();
    }
    assert!(matches!(&events[..], [Event::Read { result: Ok(read), .. }] if read.data == blocks(0, 1)));
    assert_eq!(store.device.blocking_reads(), before);
}

#[test]
fn damage_is_found_by_a_checksum_that_comes_late() {
    let mut store = filled(100, Level(4));
    store.run(versioned(5, 7, 0xb7)).unwrap();
    // Enough changes of its page that the checksum is folded.
    (100..400).for_each(|block| store.run(versioned(5, block, 1)).unwrap());
    store.checkpoint();
    let (image, mut content) = (store.device.image(), [0; BLOCK as usize]);
    let mut places = (0..image.len_bytes()).step_by(BLOCK as usize).skip((272 * MIB / BLOCK) as usize);
    let place = places.find(|offset| {
        image.read(*offset, &mut content);
        content == [0xb7; BLOCK as usize]
    });
    let mut store = with_little_memory(image);
    (0..100).for_each(|number| _ = store.read(&name(number), 0, BLOCK).unwrap());
    store.device.rot(place.unwrap(), 3);
    assert!(matches!(store.read(&name(5), 7 * BLOCK, BLOCK), Err(ReadError::Corrupt { .. })));
    assert_eq!(store.read(&name(5), 8 * BLOCK, BLOCK).unwrap(), blocks(0, 1));
}

/// Steps of a churn between two restarts, and on average between two requested checkpoints.
#[derive(Clone, Copy)]
struct Gaps {
    restarts: u64,
    checkpoints: u64,
}

const FREQUENT: Gaps = Gaps { restarts: 150, checkpoints: 6 };
/// The log begins the checkpoints, so changes are listed ahead of them.
const RARE: Gaps = Gaps { restarts: 1_200, checkpoints: 100_000 };

/// Overwrites, discards and removals, with checkpoints and restarts.
fn churn(seed: u64, gaps: Gaps, canary: Option<Canary>) -> Result<(), String> {
    const OBJECTS: u64 = 24;
    let (mut store, mut rng) = (filled(OBJECTS, Level(4)), SplitMix64::new(seed));
    let mut stamps: BTreeMap<(u64, u64), u8> = BTreeMap::new();
    let mut versions: BTreeMap<u64, u8> = BTreeMap::new();
    Canary::set(canary);
    for step in 1..=10 * gaps.restarts {
        let (number, block, stamp) = (rng.below(OBJECTS), rng.below(8) * 128, step as u8);
        let ops = match rng.below(40) {
            0 => {
                stamps.retain(|(of, _), _| *of != number);
                versions.remove(&number);
                let again = Edit::Truncate { size: OBJECT_BLOCKS * BLOCK };
                [Edit::Remove, again].map(|edit| Op::edit(PG, object(&name(number)), edit)).into()
            }
            1..4 => {
                stamps.insert((number, block), 0);
                vec![Op::edit(PG, object(&name(number)), Edit::Zero { offset: block * BLOCK, len: BLOCK })]
            }
            _ => {
                stamps.insert((number, block), stamp);
                versions.insert(number, stamp);
                versioned(number, block, stamp)
            }
        };
        store.run(ops).map_err(|error| error.to_string())?;
        if rng.one_in(gaps.checkpoints) {
            store.checkpoint();
        }
        if !step.is_multiple_of(gaps.restarts) {
            continue;
        }
        store = sim_store::open(store.device.power_cut(&Cut::LoseAll)).map_err(|error| error.to_string())?;
        for (&(number, block), &stamp) in &stamps {
            let read = store.read(&name(number), block * BLOCK, BLOCK).map_err(|error| error.to_string())?;
            let stat = store.engine.stat(PG, &object(&name(number))).map_err(|error| error.to_string())?;
            if read != blocks(stamp, 1)
                || stat.xattrs.get("version").map(|it| it[0]) != versions.get(&number).copied()
            {
                return Err(format!("block {block} of object {number} is outdated at step {step}"));
            }
        }
    }
    let report = fsck(store.device.image()).map_err(|error| error.to_string())?;
    if report.is_clean() { Ok(()) } else { Err(report.to_string()) }
}

#[test]
fn deltas_outlast_restarts_and_never_hide_a_newer_value() {
    for seed in seeds::range(1..4) {
        assert_eq!(churn(seed, FREQUENT, None), Ok(()), "seed {seed}");
        assert_eq!(churn(seed, RARE, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn deltas_that_count_after_their_fold_are_found() {
    assert!((1..10).any(|seed| churn(seed, FREQUENT, Some(Canary::FoldedDeltasCount)).is_err()));
}

/// More shards than one round converts, a quarter of them with a clone, in a store that is nine tenths full.
const SHARDS: u64 = 1_100;

fn shard(number: u64) -> (String, u64) {
    (name(number / 100), number % 100 * MIB)
}

fn nearly_full_at_level_3() -> Sim {
    let options = CreateOptions { index_bytes: Some(8 * MIB), ..sim_store::options() };
    let mut store = Sim::on(sim_store::image(&options, SHARDS * BLOCK / 9 * 10 / BLOCK * BLOCK));
    store.engine.upgrade_to(Level(3)).unwrap();
    for number in 0..SHARDS {
        let (name, offset) = shard(number);
        store.run(vec![write(&name, offset, blocks(number as u8, 1))]).unwrap();
    }
    for number in 0..3 {
        let clone = Edit::Clone { source: object(&name(number)) };
        store.run(vec![Op::edit(PG, object(&format!("clone {number}")), clone)]).unwrap();
    }
    store.checkpoint();
    store
}

fn convert(store: &mut Sim) {
    while store.engine.is_converting() || store.engine.is_checkpointing() {
        store.engine.poll(Wait::Event, &mut Vec::new()).unwrap();
    }
}

#[test]
fn a_conversion_goes_on_after_a_power_cut_at_each_step() {
    let options = SimOptions { record: true, ..SimOptions::default() };
    let mut store = Sim::on_device(SimDevice::from_image(nearly_full_at_level_3().device.image(), options));
    store.engine.upgrade_to(Level(4)).unwrap();
    assert!(store.engine.is_converting());
    convert(&mut store);
    assert!(store.engine.counters().checkpoints > 2);
    let recording = store.device.recording();
    let mut walker = Walker::new(&recording);
    while walker.step().is_some() {
        let cut = [Cut::LoseAll, Cut::Sectors(walker.position() as u64), Cut::KeepAll];
        let image = walker.medium().cut(&cut[walker.position() % 3]);
        assert!(fsck(image.clone()).unwrap().is_clean(), "step {}", walker.position());
        let mut store = Sim::on(image);
        store.engine.upgrade_to(Level(4)).unwrap();
        convert(&mut store);
        for number in (0..SHARDS).step_by(7) {
            let (name, offset) = shard(number);
            assert_eq!(store.read(&name, offset, BLOCK).unwrap(), blocks(number as u8, 1));
        }
        assert_eq!(store.read("clone 2", MIB, BLOCK).unwrap(), blocks(201, 1));
    }
}

#[test]
fn a_store_is_written_during_its_conversion_and_closed_before_its_end() {
    let mut store = with_little_memory(nearly_full_at_level_3().device.image());
    store.engine.upgrade_to(Level(4)).unwrap();
    store.engine.request_last_checkpoint();
    store.finish();
    assert!(store.engine.is_converting());

    let mut store = with_little_memory(store.device.image());
    for number in (0..SHARDS).rev().step_by(20) {
        let (name, offset) = shard(number);
        store.submit(vec![write(&name, offset + 1, vec![0xee; 10])]);
        store.engine.poll(Wait::No, &mut Vec::new()).unwrap();
    }
    store.finish();
    convert(&mut store);
    for number in 0..SHARDS {
        let (name, offset) = shard(number);
        let second = if (SHARDS - 1 - number).is_multiple_of(20) { 0xee } else { number as u8 };
        assert_eq!(store.read(&name, offset, 2).unwrap(), [number as u8, second][..]);
    }
    assert!(fsck(store.device.image()).unwrap().is_clean());
}

#[test]
fn a_read_waits_only_for_the_writes_that_it_overlaps() {
    let mut store = filled(1, Level(4));
    store.engine.never_wait();
    let mut is_answered_first = |block| {
        // From memory, so that only a wait lets the record come first.
        store.run(versioned(0, block, 1)).unwrap();
        store.submit(versioned(0, 3, 2));
        let mut events = Vec::new();
        store.device.inject(FaultRule::nth(OpKind::Write, 0, Fault::Slow(10)));
        store.engine.poll(Wait::No, &mut events).unwrap();
        let request = ReadRequest {
            pg: PG,
            object: object(&name(0)),
            offset: block * BLOCK,
            len: BLOCK,
            bypass_cache: false,
        };
        store.engine.read(0, request).unwrap();
        while events.len() < 2 {
            store.engine.poll(Wait::Event, &mut events).unwrap();
        }
        matches!(events[0], Event::Read { .. })
    };
    assert_eq!([2, 3, 4].map(&mut is_answered_first), [true, false, true]);
}
