//! Bursts of small writes, whose blocks stay in the log across checkpoints.

use crate::sim_store::{self, BLOCK, PG, Sim, blocks, object, write};
use cairn_core::kit::seeds;
use cairn_store::device::Wait;
use cairn_store::device::sim::{Cut, Fault, FaultRule, Image, OpKind, SimDevice, SimOptions, SplitMix64};
use cairn_store::engine::runner::Late;
use cairn_store::fsck::{self, FsckOptions};
use cairn_store::{
    Canary, CreateOptions, Edit, Engine, Event, Op, OpenOptions, ReadError, ReadRequest, Transaction,
};
use cairn_types::Level;
use std::collections::VecDeque;

const BLOCKS: u64 = 300;
const LEN: u64 = BLOCKS * BLOCK;

/// A store with one object of ones.
fn store(log_bytes: u64, level: Level) -> Sim {
    let options = CreateOptions { log_bytes: Some(log_bytes), ..sim_store::options() };
    let mut store = Sim::on(sim_store::image(&options, 4 * LEN));
    store.engine.upgrade_to(level).unwrap();
    store.engine.set_dirty_bytes(log_bytes as usize / 16);
    store.run(vec![write("disk", 0, blocks(1, BLOCKS))]).unwrap();
    store.checkpoint();
    store
}

/// Writes each block once, in a scattered order, and makes a checkpoint. Returns the content.
fn burst(store: &mut Sim) -> Vec<u8> {
    let content: Vec<u8> = (0..LEN).map(|at| (at / BLOCK % 200 + 2) as u8).collect();
    for offset in (0..BLOCKS).map(|step| step * 7 % BLOCKS * BLOCK) {
        store.run(vec![write("disk", offset, blocks(content[offset as usize], 1))]).unwrap();
    }
    store.checkpoint();
    content
}

fn rest(store: &mut Sim) {
    store.engine.rest();
    (0..10_000).for_each(|_| store.engine.poll(Wait::Event, &mut Vec::new()).unwrap());
    assert_eq!(store.engine.usage().dirty_bytes, 0);
}

#[test]
fn a_burst_stays_in_the_log_until_the_store_is_idle() {
    let mut store = store(8 << 20, Level::NEWEST);
    let content = burst(&mut store);
    let in_log = store.engine.usage().dirty_bytes;
    assert!(in_log >= 256 * BLOCK && store.engine.counters().writeback_bytes == LEN - in_log, "{in_log}");
    assert!(sim_store::fsck(store.device.image()).unwrap().is_clean());

    let mut store = Sim::on(store.device.power_cut(&Cut::LoseAll));
    assert!(store.engine.usage().dirty_bytes == in_log && store.engine.wants_rest());
    assert!(store.read("disk", 0, LEN).unwrap() == content);
    assert_eq!(store.read("disk", 7 * BLOCK, BLOCK).unwrap(), blocks(9, 1));
    rest(&mut store);
    store.checkpoint();
    assert_eq!(store.engine.usage().log_used_bytes, 0);
    assert!(Sim::on(store.device.power_cut(&Cut::LoseAll)).read("disk", 0, LEN).unwrap() == content);
}

#[test]
fn below_level_3_a_checkpoint_leaves_nothing_in_the_log() {
    let mut store = store(8 << 20, Level(2));
    burst(&mut store);
    assert_eq!((store.engine.counters().writeback_bytes, store.engine.usage().log_used_bytes), (LEN, 0));
}

#[test]
fn a_bad_sector_of_the_log_costs_one_block_and_a_passing_error_none() {
    let faults = [Fault::Error(5), Fault::FlipBit(20_000)];
    for (fault, count, lost) in
        [(Some(faults[0]), u64::MAX, 1), (None, 0, 1), (Some(faults[0]), 3, 0), (Some(faults[1]), 3, 0)]
    {
        let mut store = store(8 << 20, Level::NEWEST);
        let content = burst(&mut store);
        // Within the payload of the burst's first record.
        let mut log = vec![0; 64 << 10];
        store.device.blocking().read_at(0, &mut log).unwrap();
        let sector = 512 * log.chunks(512).position(|sector| sector == [2; 512]).unwrap() as u64;
        match fault {
            Some(fault) => store.device.inject(FaultRule {
                count,
                ..FaultRule::every(OpKind::Read, fault).within(sector..sector + 1)
            }),
            None => store.device.rot(sector, 0),
        }
        rest(&mut store);
        store.checkpoint();
        let mut store = Sim::on(store.device.image());
        assert!(
            store.read("disk", lost * BLOCK, LEN).unwrap() == content[(lost * BLOCK) as usize..],
            "{fault:?}"
        );
        assert_eq!(
            matches!(store.read("disk", 0, BLOCK), Err(ReadError::Corrupt { .. })),
            lost == 1,
            "{fault:?}"
        );
    }
}

/// A disk takes seconds to give up on a sector.
#[test]
fn a_bad_sector_of_the_log_is_read_few_times_and_never_waited_for() {
    let mut store = store(8 << 20, Level::NEWEST);
    burst(&mut store);
    let mut log = vec![0; 1 << 20];
    store.device.blocking().read_at(0, &mut log).unwrap();
    // The 29th record has block 196.
    let sector = 512 * log.chunks(512).position(|sector| sector == [198; 512]).unwrap() as u64;
    let rule = FaultRule::every(OpKind::Read, Fault::Error(5)).within(sector..sector + 1);
    store.device.inject(FaultRule { count: u64::from(cairn_store::limits::RELOAD_TRIES) + 2, ..rule });
    let before = store.device.blocking_reads();
    rest(&mut store);
    let waits = store.device.blocking_reads() - before;
    let has_failures_left = store.device.blocking().read_at(sector, &mut [0; 512]).is_err();
    assert_eq!((has_failures_left, waits), (true, 0));
}

#[test]
fn a_device_that_fails_all_reads_for_a_while_loses_no_block() {
    let mut store = store(8 << 20, Level::NEWEST);
    let content = burst(&mut store);
    store.device.inject(FaultRule::every(OpKind::Read, Fault::Error(5)));
    store.engine.rest();
    assert!((0..10_000).any(|_| store.engine.poll(Wait::Event, &mut Vec::new()).is_err()));
    store.device.clear_faults();
    store.checkpoint();
    assert!(Sim::on(store.device.image()).read("disk", 0, LEN).unwrap() == content);
}

#[test]
fn a_repair_writes_evicted_blocks_in_place() {
    let mut store = store(8 << 20, Level::NEWEST);
    let content = burst(&mut store);
    let device = SimDevice::from_image(store.device.image(), SimOptions::default()).handle();
    device.rot(20, 0);
    let report =
        fsck::check(&device.blocking(), &FsckOptions { deep: true, repair: true }, &mut |_, _| {}).unwrap();
    assert!(report.is_clean() && report.repaired.len() == 1, "{report}");
    let mut store = Sim::on(device.image());
    assert!(store.engine.usage().dirty_bytes == 0 && store.read("disk", 0, LEN).unwrap() == content);
}

/// Ranges that a transaction fills, each with its byte.
type Fills = Vec<(u64, u64, u8)>;

fn random_fills(rng: &mut SplitMix64) -> Fills {
    let offset = rng.below(BLOCKS - 20) * BLOCK;
    let fill = |rng: &mut SplitMix64| match (rng.below(40), 1 + rng.below(255) as u8) {
        (0, _) => (offset, 3 * BLOCK, 0),
        (1, byte) => (offset, 16 * BLOCK, byte),
        (2..6, byte) => (offset + rng.below(BLOCK), 1 + rng.below(BLOCK), byte),
        (6..10, byte) => (offset, 3 * BLOCK, byte),
        (_, byte) => (offset, BLOCK, byte),
    };
    (0..=rng.below(12) / 10 * 2).map(|_| fill(rng)).collect()
}

fn apply(content: &mut [u8], fills: &Fills) {
    fills.iter().for_each(|&(offset, len, byte)| content[offset as usize..][..len as usize].fill(byte));
}

/// The content after a power cut, if it has all that was acknowledged and a prefix of the rest.
fn survivor(image: Image, acknowledged: &[u8], open: &VecDeque<Fills>) -> Result<Vec<u8>, String> {
    let mut store = sim_store::open(image).map_err(|error| error.to_string())?;
    let found = store.read("disk", 0, LEN).map_err(|error| error.to_string())?;
    let (mut content, mut open) = (acknowledged.to_vec(), open.iter());
    while content != found {
        apply(&mut content, open.next().ok_or("content that never was")?);
    }
    Ok(content)
}

/// Writes and reads through many laps of the log, and goes on after power cuts.
fn churn(seed: u64, canary: Option<Canary>) -> Result<(), String> {
    let mut rng = SplitMix64::new(seed);
    let mut image = store(512 << 10 << rng.below(3), Level::NEWEST).device.image();
    let mut content = vec![1; LEN as usize];
    for _ in 0..4 {
        let device = SimDevice::from_image(
            image.clone(),
            SimOptions { shuffle: Some(rng.next_u64()), ..SimOptions::default() },
        );
        let (medium, looks) = (device.handle(), 1 << rng.below(12));
        let runner = Box::new(Late::new(rng.next_u64(), looks));
        Canary::set(canary);
        let mut engine =
            Engine::open(device, &OpenOptions::default(), runner).map_err(|error| error.to_string())?;
        engine.never_wait();
        engine.set_dirty_bytes([BLOCK as usize, 128 << 10, 128 << 10, 32 << 20][rng.below(4) as usize]);
        let (mut open, mut events, mut stalled) = (VecDeque::new(), Vec::new(), 0);
        let (mut survived, mut cuts) = (Vec::new(), 0);
        while cuts < 12 {
            match rng.below(300) {
                0 => engine.request_checkpoint(),
                1..3 => engine.rest(),
                3..30 if engine.unfinished() < 20 => {
                    let (offset, len) = (rng.below(BLOCKS) * BLOCK, BLOCK << rng.below(5));
                    engine
                        .read(
                            0,
                            ReadRequest { pg: PG, object: object("disk"), offset, len, bypass_cache: false },
                        )
                        .unwrap();
                }
                30..250 if open.len() < 8 => {
                    let fills = random_fills(&mut rng);
                    let ops = fills.iter().map(|&(offset, len, byte)| match byte {
                        0 => Op::edit(PG, object("disk"), Edit::Zero { offset, len }),
                        _ => write("disk", offset, vec![byte; len as usize]),
                    });
                    engine.submit(0, Transaction { ops: ops.collect() }).unwrap();
                    open.push_back(fills);
                }
                250..253 => {
                    image = medium.power_cut(&[Cut::Subset, Cut::Sectors][cuts % 2](rng.next_u64()));
                    (survived, cuts) = (survivor(image.clone(), &content, &open)?, cuts + 1);
                }
                _ => {}
            }
            engine.poll(Wait::No, &mut events).map_err(|error| error.to_string())?;
            for event in events.drain(..) {
                match event {
                    Event::Committed { result, .. } => {
                        result.map_err(|error| error.to_string())?;
                        apply(&mut content, &open.pop_front().unwrap());
                    }
                    Event::Read { result, .. } => drop(result.map_err(|error| error.to_string())?),
                }
            }
            stalled = if open.is_empty() || engine.is_busy() { 0 } else { stalled + 1 };
            if stalled > 1 {
                return Err("transactions wait for nothing".into());
            }
        }
        content = survived;
    }
    let report = sim_store::fsck(image).map_err(|error| error.to_string())?;
    if report.is_clean() { Ok(()) } else { Err(report.to_string()) }
}

#[test]
fn a_power_cut_at_any_boundary_of_a_burst_loses_nothing() {
    for seed in seeds::range(1..11) {
        assert_eq!(churn(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_log_that_overwrites_evicted_blocks_is_found() {
    assert!((1..100).any(|seed| churn(seed, Some(Canary::TrimEvicted)).is_err()));
}
