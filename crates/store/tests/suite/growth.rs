//! An index that outgrows its region, and a device that outgrows its store.

use crate::sim_store::{BLOCK, PG, Sim, blocks, fsck, image, object, open, options, write};
use cairn_store::device::sim::{Cut, Image, SimDevice, SimOptions, Walker};
use cairn_store::format::superblock::Superblock;
use cairn_store::{Capacity, Edit, Op, StoreError, TransactionError};

const MIB: u64 = 1 << 20;
const ENTRIES: u64 = 64;

/// 64 KB of entries, all over the omap, so that a checkpoint copies many pages.
fn entries(round: u64) -> Vec<Op> {
    let entries = (0..ENTRIES).map(|n| (format!("{n}.{round}").into(), vec![round as u8; 1_000].into()));
    vec![Op::edit(PG, object("omap"), Edit::OmapSet(entries.collect()))]
}

fn rounds(store: &mut Sim) -> u64 {
    store.engine.omap_list(PG, &object("omap"), None, usize::MAX).unwrap().len() as u64 / ENTRIES
}

fn taken(store: &Sim) -> u64 {
    let Capacity::Growing { taken_bytes } = store.engine.index_capacity() else { panic!("not upgraded") };
    taken_bytes
}

fn assert_clean(image: Image) {
    let report = fsck(image).unwrap();
    assert!(report.is_clean(), "{report}");
}

/// An upgraded store in which every other block is free.
fn riddled(data_bytes: u64) -> Sim {
    let mut store = Sim::on(image(&options(), data_bytes));
    store.engine.upgrade().unwrap();
    let count = data_bytes / BLOCK - 32;
    store.run(vec![write("data", 0, blocks(1, count))]).unwrap();
    for block in (0..count).step_by(2) {
        store
            .run(vec![Op::edit(PG, object("data"), Edit::Zero { offset: block * BLOCK, len: BLOCK })])
            .unwrap();
    }
    store.checkpoint();
    store
}

/// Opens a store, does `work`, and checks what a power cut leaves at its steps.
fn cut_everywhere(image: Image, work: impl FnOnce(&mut Sim), check: impl Fn(&mut Sim)) -> Sim {
    let mut store =
        Sim::on_device(SimDevice::from_image(image, SimOptions { record: true, ..SimOptions::default() }));
    work(&mut store);
    let recording = store.device.recording();
    let mut walker = Walker::new(&recording);
    while walker.step().is_some() {
        // Between two flushes, one page more or less makes no other case.
        if walker.medium().unstable() <= 2 || walker.position().is_multiple_of(23) {
            let mut found = Sim::on(walker.medium().cut(&Cut::Sectors(walker.position() as u64)));
            check(&mut found);
            found.checkpoint();
            assert_clean(found.device.image());
        }
    }
    store
}

#[test]
fn the_index_takes_the_free_space_however_scattered_and_gives_it_back() {
    let mut store = riddled(40 * MIB);
    let data = store.read_in(PG, "data").unwrap();
    let (stored, error) = (0..).find_map(|round| Some((round, store.run(entries(round)).err()?))).unwrap();
    assert!(matches!(error, TransactionError::IndexFull), "{error}");
    let usage = store.engine.usage();
    assert!(6 * usage.index_settled_bytes > 20 * MIB && taken(&store) > MIB, "{usage:?}");
    let error = store.run(vec![write("more", 0, blocks(2, 256))]).unwrap_err();
    assert!(matches!(error, TransactionError::NoSpace { .. }), "{error}");

    let mut store = Sim::on(store.device.power_cut(&Cut::LoseAll));
    assert_eq!(rounds(&mut store), stored);
    assert_clean(store.device.image());
    store.run(vec![Op::edit(PG, object("omap"), Edit::Remove)]).unwrap();
    store.checkpoint();
    let mut store = Sim::on(store.device.image());
    assert_eq!(taken(&store), 0);
    (0..19).for_each(|mib| store.run(vec![write("more", mib * MIB, blocks(2, 256))]).unwrap());
    assert!(store.read_in(PG, "data").unwrap() == data);
    assert_clean(store.device.image());
}

#[test]
fn growing_and_shrinking_survive_power_cuts() {
    let mut store = Sim::on(image(&options(), 32 * MIB));
    store.engine.upgrade().unwrap();
    let (mut stored, mut before) = (0, store.device.image());
    while taken(&store) == 0 {
        store.run(entries(stored)).unwrap();
        (stored, before) = (stored + 1, store.device.image());
        store.checkpoint();
    }
    let grow = |store: &mut Sim| {
        for round in stored.. {
            store.checkpoint();
            if taken(store) > 0 {
                return;
            }
            store.run(entries(round)).unwrap();
        }
    };
    let mut store = cut_everywhere(before, grow, |found| assert!(rounds(found) >= stored));
    store.run(vec![Op::edit(PG, object("omap"), Edit::OmapClear)]).unwrap();
    store.run(entries(0)).unwrap();
    store.checkpoint();
    cut_everywhere(store.device.image(), |_| {}, |found| assert_eq!((rounds(found), taken(found)), (1, 0)));
}

#[test]
fn a_store_takes_the_rest_of_a_device_that_has_grown() {
    let mut store = Sim::on(image(&options(), MIB + 3 * BLOCK));
    store.run(vec![write("old", 0, blocks(1, 200))]).unwrap();
    store.checkpoint();
    store.run(vec![write("new", 0, blocks(2, 400))]).unwrap_err();
    let image = store.device.image();
    let check = |found: &mut Sim| {
        found.run(vec![write("new", 0, blocks(2, 400))]).unwrap();
        assert!(found.read_in(PG, "old").unwrap() == blocks(1, 200));
        assert_eq!(found.engine.usage().data_bytes, 201 * MIB + 3 * BLOCK);
    };
    cut_everywhere(image.resized(image.len_bytes() + 200 * MIB), |_| {}, check);
}

#[test]
fn a_store_of_a_later_level_is_refused() {
    let mut image = image(&options(), MIB);
    let mut superblock = Superblock::read(&*Sim::on(image.clone()).device.blocking()).unwrap();
    superblock.features.incompat = 0b111100;
    image.write(0, &superblock.encode());
    assert!(matches!(open(image), Err(StoreError::IncompatFeatures(bits)) if bits.mask() == 0b100000));
}
