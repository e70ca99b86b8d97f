//! Tests a full store: every rejection says so, nothing is lost, and deletion is enough to recover.

use cairn_store::device::Wait;
use cairn_store::device::sim::{Cut, SimDevice, SimOptions, SplitMix64, Walker};
use cairn_store::engine::runner::Inline;
use cairn_store::{CreateOptions, Edit, Engine, Op, OpenOptions, TransactionError};

use crate::sim_store::{BLOCK, PG, Sim, blocks, fsck, image, object, open_with, options, write};

/// Number of blocks reserved for transactions that free space.
const RESERVE_BLOCKS: u64 = 16;
const DATA_BYTES: u64 = 4 << 20;
/// Number of blocks available for writes.
const ROOM: u64 = DATA_BYTES / BLOCK - RESERVE_BLOCKS;

fn remove(name: &str) -> Op {
    Op::edit(PG, object(name), Edit::Remove)
}

fn assert_clean(store: &Sim) {
    let report = fsck(store.device.image()).unwrap();
    assert!(report.is_clean(), "{report}");
}

/// Checks that every block of an object is filled with `byte`.
fn assert_content(store: &mut Sim, name: &str, byte: u8, count: u64) {
    assert!(store.read(name, 0, u64::MAX).unwrap() == blocks(byte, count), "{name}");
}

/// Checks that the store is empty and that a checkpoint releases all its space.
fn assert_empty(store: &mut Sim) {
    store.checkpoint();
    let usage = store.engine.usage();
    assert_eq!((usage.objects, usage.used_bytes, usage.free_bytes), (0, 0, DATA_BYTES));
    assert_clean(store);
}

#[test]
fn a_full_store_rejects_only_writes_that_do_not_fit() {
    let mut store = Sim::on(image(&options(), DATA_BYTES));
    store.run(vec![write("first", 0, blocks(1, ROOM - 40))]).unwrap();
    // A part of it would fit. The blocks reserved by the transaction itself must not count as space that a
    // checkpoint frees.
    let error = store.run(vec![write("second", 0, blocks(2, 60))]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the store is full: 245760 bytes needed, 163840 free; remove objects or add disks"
    );
    store.run(vec![write("second", 0, blocks(2, 40))]).unwrap();
    assert_eq!(store.engine.usage().free_bytes, RESERVE_BLOCKS * BLOCK);
    assert_eq!(
        store.run(vec![write("second", 17, b"no new block".to_vec())]).map_err(|error| error.to_string()),
        Ok(())
    );
    assert_content(&mut store, "first", 1, ROOM - 40);
}

#[test]
fn a_completely_full_store_recovers_by_deletion() {
    let mut store = Sim::on(image(&options(), DATA_BYTES));
    let mut rng = SplitMix64::new(1);
    // Many transactions in flight with writes of every kind, until nothing fits any more.
    let mut objects: Vec<(String, u8, u64)> = Vec::new();
    let mut refused = 0;
    for round in 0..20 {
        let batch: Vec<(String, u8, u64)> = (0..100)
            .map(|number| {
                let count = [1, 2, 7, 16, 40][rng.below(5) as usize];
                (format!("object-{round}-{number}"), (round * 7 + number) as u8, count)
            })
            .collect();
        for (name, byte, count) in &batch {
            store.submit(vec![write(name, 0, blocks(*byte, *count))]);
        }
        for (object, result) in batch.into_iter().zip(store.finish()) {
            match result {
                Ok(()) => objects.push(object),
                Err(error @ TransactionError::NoSpace { .. }) => {
                    refused += 1;
                    let error = error.to_string();
                    assert!(error.starts_with("the store is full: "), "{error}");
                    assert!(error.ends_with(" free; remove objects or add disks"), "{error}");
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
    assert_eq!(store.engine.usage().free_bytes, RESERVE_BLOCKS * BLOCK, "to the last byte");
    assert!(refused > 1000, "{refused} refused");
    // After it is opened again, the store is as full as before, and intact.
    let mut store = Sim::on(store.device.image());
    assert_eq!(store.engine.usage().free_bytes, RESERVE_BLOCKS * BLOCK);
    for (name, byte, count) in &objects {
        assert_content(&mut store, name, *byte, *count);
    }
    assert_clean(&store);
    // Submit both without waiting: a write after a removal gets the freed space.
    let (gone, kept) = objects.split_at(objects.len() / 2);
    for (name, _, count) in gone {
        store.submit(vec![remove(name)]);
        store.submit(vec![write(&format!("{name}-again"), 0, blocks(9, *count))]);
    }
    store.finish().into_iter().for_each(|result| result.unwrap());
    assert_eq!(store.engine.usage().free_bytes, RESERVE_BLOCKS * BLOCK);
    for (name, byte, count) in kept {
        assert_content(&mut store, name, *byte, *count);
    }
    for (name, _, _) in kept {
        store.submit(vec![remove(name)]);
    }
    for (name, _, _) in gone {
        store.submit(vec![remove(&format!("{name}-again"))]);
    }
    store.finish().into_iter().for_each(|result| result.unwrap());
    assert_empty(&mut store);
    store.run(vec![write("whole", 0, blocks(3, ROOM))]).unwrap();
    assert_content(&mut store, "whole", 3, ROOM);
}

#[test]
fn fragmented_free_space_is_used_completely() {
    let mut store = Sim::on(image(&options(), DATA_BYTES));
    let name = |number: u64| format!("single-{number}");
    for number in 0..ROOM {
        store.submit(vec![write(&name(number), 0, blocks(number as u8, 1))]);
    }
    store.finish().into_iter().for_each(|result| result.unwrap());
    for number in (0..ROOM).step_by(2) {
        store.submit(vec![remove(&name(number))]);
    }
    store.finish().into_iter().for_each(|result| result.unwrap());
    store.checkpoint();
    let free = store.engine.usage().free_bytes / BLOCK - RESERVE_BLOCKS;
    assert_eq!(free, ROOM / 2);
    let error = store.run(vec![write("large", 0, blocks(1, free + 1))]).unwrap_err();
    assert!(matches!(error, TransactionError::NoSpace { .. }), "{error}");
    // Long enough for newly allocated blocks, no two of which are adjacent.
    store.run(vec![write("large", 0, blocks(0xaa, free))]).unwrap();
    assert_eq!(store.engine.usage().free_bytes, RESERVE_BLOCKS * BLOCK);
    let mut store = Sim::on(store.device.image());
    assert_content(&mut store, "large", 0xaa, free);
    (1..ROOM).step_by(2).for_each(|number| assert_content(&mut store, &name(number), number as u8, 1));
    assert_clean(&store);
    let error = store.run(vec![write("more", 0, blocks(1, 1))]).unwrap_err();
    assert!(matches!(error, TransactionError::NoSpace { .. }), "{error}");
    for number in (1..ROOM).step_by(2) {
        store.submit(vec![remove(&name(number))]);
    }
    store.submit(vec![remove("large")]);
    store.finish().into_iter().for_each(|result| result.unwrap());
    assert_empty(&mut store);
}

#[test]
fn a_full_store_of_clones_survives_a_power_cut_and_can_be_emptied() {
    let mut store = Sim::on(image(&options(), DATA_BYTES));
    store.run(vec![write("base", 0, blocks(5, 60))]).unwrap();
    let clone = |target: &str| Op::edit(PG, object(target), Edit::Clone { source: object("base") });
    for number in 0..20 {
        store.run(vec![clone(&format!("clone-{number}"))]).unwrap();
    }
    store.run(vec![write("filler", 0, blocks(6, ROOM - 60))]).unwrap();
    let error = store.run(vec![write("clone-0", 0, blocks(7, 1))]).unwrap_err();
    assert!(matches!(error, TransactionError::NoSpace { .. }), "a shared block is not written over: {error}");
    // The partial blocks at the edges of a zeroed range need blocks of their own. They come from the reserve,
    // while it lasts.
    let mut cut = 0;
    for number in 0..20 {
        let ops =
            vec![Op::edit(PG, object(&format!("clone-{number}")), Edit::Zero { offset: 100, len: 50_000 })];
        match store.run(ops) {
            Ok(()) => cut += 1,
            Err(TransactionError::NoSpace { .. }) => break,
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(cut, RESERVE_BLOCKS / 2, "two edges each");
    // A removal needs no space.
    for number in 0..20 {
        store.run(vec![remove(&format!("clone-{number}"))]).unwrap();
    }
    assert_content(&mut store, "base", 5, 60);
    store.checkpoint();
    assert_eq!(store.engine.usage().free_bytes, RESERVE_BLOCKS * BLOCK);
    store.run(vec![remove("filler")]).unwrap();
    store.run(vec![write("base", 0, blocks(7, 1))]).unwrap();
    store.run(vec![remove("base")]).unwrap();
    assert_empty(&mut store);
}

#[test]
fn a_full_index_is_reported_and_recovers_by_deletion() {
    let mut store = Sim::on(image(&options(), DATA_BYTES));
    let value = blocks(3, 1);
    let mut objects = Vec::new();
    let mut refused = 0;
    for round in 0..10 {
        for number in 0..40 {
            let entries = vec![(format!("key-{number}").into(), value.clone())];
            store.submit(vec![Op::edit(
                PG,
                object(&format!("object-{round}-{number}")),
                Edit::OmapSet(entries),
            )]);
        }
        for (number, result) in store.finish().into_iter().enumerate() {
            match result {
                Ok(()) => objects.push((format!("object-{round}-{number}"), format!("key-{number}"))),
                Err(error) => {
                    refused += 1;
                    assert_eq!(error.to_string(), "the index of the store is full; remove objects");
                }
            }
        }
    }
    assert!(refused > 200 && objects.len() > 40, "{refused} refused, {} kept", objects.len());
    let usage = store.engine.usage();
    assert!(usage.index_used_bytes <= usage.index_bytes);
    let mut store = Sim::on(store.device.image());
    for (name, key) in &objects {
        let found = store.engine.omap_get(PG, &object(name), &[key.clone().into()]).unwrap();
        assert_eq!(found, [(key.clone().into(), value.clone())]);
    }
    assert_clean(&store);
    for (at, (name, key)) in objects.iter().enumerate() {
        let op = match at % 3 {
            0 => Op::edit(PG, object(name), Edit::OmapRemove(vec![key.clone().into()])),
            1 => Op::edit(PG, object(name), Edit::OmapClear),
            _ => remove(name),
        };
        store.submit(vec![op]);
    }
    store.finish().into_iter().for_each(|result| result.unwrap());
    store.checkpoint();
    let entries = vec![("again".into(), value.clone())];
    store.run(vec![Op::edit(PG, object("again"), Edit::OmapSet(entries))]).unwrap();
    assert_clean(&store);
}

/// An OSD notes each change in the omap of one object, including removals.
#[test]
fn removals_may_use_the_reserve_of_the_index() {
    let mut store = Sim::on(image(&options(), DATA_BYTES));
    let note = |number: u64, len: usize| {
        let (key, value) = (format!("{number:08}").into_bytes(), vec![7; len]);
        Op::edit(PG, object("log"), Edit::OmapSet(vec![(key.into(), value.into())]))
    };
    store.run(vec![Op::edit(PG, object("log"), Edit::Touch)]).unwrap();
    for number in 0..200 {
        store.run(vec![write(&format!("o{number}"), 0, blocks(1, 1))]).unwrap();
    }
    let mut number = 0;
    let error = loop {
        number += 1;
        if let Err(error) = store.run(vec![note(number, 1 << 10)]) {
            break error;
        }
    };
    assert!(matches!(error, TransactionError::IndexFull), "{error}");
    let usage = store.engine.usage();
    let left = usage.index_bytes - usage.index_reserve_bytes - usage.index_settled_bytes;
    assert!(left < 2 << 10, "{left} bytes that not only removals may take");
    for at in 0..200 {
        number += 1;
        store.run(vec![remove(&format!("o{at}")), note(number, 300)]).unwrap();
    }
    number += 1;
    store.run(vec![Op::edit(PG, object("log"), Edit::OmapClear)]).unwrap();
    store.run(vec![note(number, 1 << 10)]).unwrap();
    assert_clean(&store);
}

#[test]
fn queued_transactions_count_with_their_maximum_size() {
    let mut store = Sim::on(image(&options(), DATA_BYTES));
    store.submit(vec![write("a", 1, blocks(1, 2))]);
    let usage = store.engine.usage();
    assert_eq!((usage.used_bytes, usage.queued_bytes), (0, 3 * BLOCK), "of three blocks a part each");
    assert!(usage.index_used_bytes > usage.index_settled_bytes);
    store.finish().into_iter().for_each(|result| result.unwrap());
    let usage = store.engine.usage();
    assert_eq!((usage.used_bytes, usage.queued_bytes), (3 * BLOCK, 0));
}

/// A store of `count` objects of one shard, each of which has it in common with a clone.
fn with_clones(index_bytes: u64, count: u64) -> Sim {
    let create = CreateOptions { index_bytes: Some(index_bytes), ..options() };
    let mut store = Sim::on(image(&create, (count + 1) << 20));
    for number in 0..count {
        let (name, clone) = (format!("head-{number}"), object(&format!("clone-{number}")));
        let clone = Op::edit(PG, clone, Edit::Clone { source: object(&name) });
        store.run(vec![write(&name, 0, blocks(1, 256)), clone]).unwrap();
    }
    store.checkpoint();
    store
}

fn discard(number: u64) -> Op {
    Op::edit(PG, object(&format!("head-{number}")), Edit::Zero { offset: BLOCK, len: BLOCK })
}

#[test]
fn a_discard_of_shared_blocks_counts_as_the_copy_that_it_makes() {
    let mut store = with_clones(2 << 20, 64);
    let before = store.engine.usage().index_settled_bytes;
    store.submit(vec![discard(0)]);
    let expected = store.engine.usage().index_used_bytes;
    store.finish().pop().unwrap().unwrap();
    store.checkpoint();
    let after = store.engine.usage().index_settled_bytes;
    assert!(before + 4_000 < after && after <= expected, "{before}, then {after}; at most {expected}");

    let error = (1..64).find_map(|number| store.run(vec![discard(number)]).err()).expect("a full index");
    assert!(matches!(error, TransactionError::IndexFull), "{error}");
    let usage = store.engine.usage();
    assert!(usage.index_settled_bytes <= usage.index_bytes - usage.index_reserve_bytes, "{usage:?}");
}

/// The entries of an omap with `count` values of 300 bytes, in transactions.
fn notes(count: u64, byte: u8) -> impl Iterator<Item = Vec<Op>> {
    (0..count / 50).map(move |part| {
        let entry = |n: u64| ((part * 50 + n).to_be_bytes().to_vec().into(), vec![byte; 300].into());
        vec![Op::edit(PG, object("notes"), Edit::OmapSet((0..50).map(entry).collect()))]
    })
}

fn assert_notes(store: &mut Sim, count: u64, byte: u8) {
    let found = store.engine.omap_list(PG, &object("notes"), None, usize::MAX).unwrap();
    assert_eq!(found.len() as u64, count);
    assert!(found.iter().all(|(_, value)| value[..] == [byte; 300]));
}

/// A store as an OSD opens it. The log is long enough for one checkpoint to change every page of the index.
fn of_an_osd(index_bytes: u64) -> Sim {
    let create = CreateOptions { log_bytes: Some(8 << 20), index_bytes: Some(index_bytes), ..options() };
    open_with(image(&create, DATA_BYTES), &OpenOptions { stops_at_refusal: true, ..Default::default() })
        .unwrap()
}

/// The index library doubles its file, so how much of a region it reaches by itself depends on the size.
#[test]
fn a_store_that_would_stop_uses_all_pages_of_its_index() {
    for index_mib in 4..=8 {
        let mut store = of_an_osd(index_mib << 20);
        let limit = store.engine.usage().index_bytes;
        let count = limit * 5 / 4 / 316 / 50 * 50;
        for byte in 1..=4 {
            notes(count, byte).for_each(|ops| store.run(ops).unwrap());
            store.checkpoint();
            assert_notes(&mut store, count, byte);
            let bytes = store.engine.usage().index_settled_bytes;
            assert!((count * 316..count * 316 + 1_000).contains(&bytes), "{index_mib} MiB: {bytes} bytes");
            assert_notes(&mut Sim::on(store.device.power_cut(&Cut::LoseAll)), count, byte);
        }
        assert_clean(&store);

        // A store that enforces the limit can still remove.
        let mut store = Sim::on(store.device.image());
        let error = store.run(vec![write("more", 0, blocks(1, 1))]).unwrap_err();
        assert!(matches!(error, TransactionError::IndexFull), "{error}");
        store.run(vec![remove("notes")]).unwrap();
        assert_empty(&mut store);
    }
}

/// The checkpoint is written twice: the first attempt outgrows the region.
#[test]
fn a_power_cut_while_the_index_takes_its_last_pages_loses_nothing() {
    let mut store = of_an_osd(4 << 20);
    let count = store.engine.usage().index_bytes * 5 / 4 / 316 / 50 * 50;
    notes(count, 1).for_each(|ops| store.run(ops).unwrap());
    store.checkpoint();
    notes(count, 2).for_each(|ops| store.run(ops).unwrap());
    let device =
        SimDevice::from_image(store.device.image(), SimOptions { record: true, ..SimOptions::default() });
    let handle = device.handle();
    let mut engine = Engine::open(device, &OpenOptions::default(), Box::new(Inline::default())).unwrap();
    engine.request_checkpoint();
    while engine.is_checkpointing() {
        engine.poll(Wait::Event, &mut Vec::new()).unwrap();
    }
    let recording = handle.recording();
    let mut walker = Walker::new(&recording);
    while walker.step().is_some() {
        for cut in [Cut::KeepAll, Cut::Sectors(walker.position() as u64)] {
            let mut store = Sim::on(walker.medium().cut(&cut));
            store.checkpoint();
            assert_notes(&mut store, count, 2);
        }
    }
    assert!(walker.position() > 20, "{} events", walker.position());
}
