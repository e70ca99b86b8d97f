//! Tests bits that flip at rest: in data, in the log, in the index, and in the superblocks.

use cairn_store::device::sim::{Fault, FaultRule, Image, OpKind, SimDevice, SplitMix64};
use cairn_store::{Damage, Edit, Op, OpenOptions, ReadError, StoreError, TransactionError};

use crate::sim_store::{BLOCK, PG, Sim, blocks, fsck, image, object, open, open_with, options, write};

const DATA_BYTES: u64 = 4 << 20;

/// A store with one object of 40 blocks, all in place, and an empty log.
fn in_place() -> Sim {
    let mut store = Sim::on(image(&options(), DATA_BYTES));
    let data: Vec<u8> = (0..40 * BLOCK).map(|at| (at / BLOCK) as u8).collect();
    store.run(vec![write("victim", 0, data), write("other", 0, blocks(0xbb, 1))]).unwrap();
    store.checkpoint();
    Sim::on(store.device.image())
}

/// Device offset of the block that is filled with one byte value.
fn find(image: &Image, byte: u8) -> u64 {
    let mut block = [0; BLOCK as usize];
    let end = image.len_bytes() / BLOCK;
    let found = (0..end).rev().find(|at| {
        image.read(at * BLOCK, &mut block);
        block.iter().all(|found| *found == byte)
    });
    found.expect("the block is somewhere") * BLOCK
}

#[test]
fn a_damaged_block_is_reported_and_never_returned() {
    let mut store = in_place();
    let at = find(&store.device.image(), 25);
    store.device.rot(at + 1000, 3);
    let expected = crc32fast::hash(&[25; BLOCK as usize]);
    let found = {
        let mut block = vec![25; BLOCK as usize];
        block[1000] ^= 8;
        crc32fast::hash(&block)
    };
    let sentence = format!(
        "object {} is damaged at byte 102400: the block at device offset {at} has checksum {found:08x}, expected {expected:08x}",
        object("victim")
    );
    for (offset, len) in [(0, u64::MAX), (25 * BLOCK, BLOCK), (25 * BLOCK + 3000, 1)] {
        let error = store.read("victim", offset, len).unwrap_err();
        assert!(matches!(error, ReadError::Corrupt { offset: 102_400, .. }));
        assert_eq!(error.to_string(), sentence);
    }
    // The blocks around it are intact, and the store continues.
    assert_eq!(store.read("victim", 0, 25 * BLOCK).unwrap().len() as u64, 25 * BLOCK);
    assert!(store.read("victim", 26 * BLOCK, BLOCK).unwrap() == blocks(26, 1));
    store.run(vec![write("other", 0, blocks(0xcc, 1))]).unwrap();
    // A partial change of the block is impossible, because the rest of its content is unknown.
    let error = store.run(vec![write("victim", 25 * BLOCK + 7, vec![1; 9])]).unwrap_err();
    assert!(matches!(error, TransactionError::Read(ReadError::Corrupt { .. })));
    assert_eq!(error.to_string(), sentence);
    let report = fsck(store.device.image()).unwrap();
    assert_eq!(report.findings.len(), 1, "{report}");
    assert!(report.to_string().contains(&format!("device offset {at} has checksum {found:08x}")), "{report}");
    // A copy shares the damage, and the error names the copy.
    store.run(vec![Op::edit(PG, object("copy"), Edit::Clone { source: object("victim") })]).unwrap();
    let error = store.read("copy", 25 * BLOCK, 1).unwrap_err().to_string();
    assert!(error.starts_with(&format!("object {} is damaged at byte 102400", object("copy"))), "{error}");
    // Overwriting the whole block fixes it.
    store.run(vec![Op::edit(PG, object("copy"), Edit::Remove)]).unwrap();
    store.run(vec![write("victim", 25 * BLOCK, blocks(0xdd, 1))]).unwrap();
    assert!(store.read("victim", 25 * BLOCK, BLOCK).unwrap() == blocks(0xdd, 1));
    store.checkpoint();
    assert!(fsck(store.device.image()).unwrap().is_clean());
}

#[test]
fn nothing_after_a_rejected_transaction_is_applied_if_requested() {
    let options = OpenOptions { stops_at_refusal: true, ..OpenOptions::default() };
    for stops in [false, true] {
        let image = in_place().device.image();
        let mut store = if stops { open_with(image, &options).unwrap() } else { Sim::on(image) };
        store.device.rot(find(&store.device.image(), 25) + 1000, 3);
        store.submit(vec![write("victim", 25 * BLOCK + 7, vec![1; 9])]);
        store.submit(vec![write("other", 0, blocks(0xcc, 1))]);
        let results = store.finish();
        assert!(matches!(results[0], Err(TransactionError::Read(ReadError::Corrupt { .. }))), "{results:?}");
        assert_eq!(results[1].is_err(), stops, "{results:?}");
        let mut again = Sim::on(store.device.image());
        let kept = blocks(if stops { 0xbb } else { 0xcc }, 1);
        assert!(again.read("other", 0, BLOCK).unwrap() == kept);
    }
}

#[test]
fn a_partial_change_can_leave_a_damaged_block_damaged() {
    let options = OpenOptions { stops_at_refusal: true, keeps_damage: true, ..OpenOptions::default() };
    let mut store = open_with(in_place().device.image(), &options).unwrap();
    let rotten = find(&store.device.image(), 25) + 1000;
    store.device.rot(rotten, 3);
    let parts =
        vec![write("victim", 25 * BLOCK + 7, vec![1; 9]), write("victim", 24 * BLOCK + 7, vec![1; 9])];
    store.run(parts).unwrap();
    store.run(vec![Op::edit(PG, object("victim"), Edit::Truncate { size: 25 * BLOCK + 9 })]).unwrap();
    store.checkpoint();
    let device = store.device.clone();
    for mut store in [Sim::on(store.device.image()), store] {
        let error = store.read("victim", 25 * BLOCK, 9).unwrap_err();
        assert!(matches!(error, ReadError::Corrupt { offset: 102_400, .. }), "{error}");
        assert_eq!(store.read("victim", 24 * BLOCK + 6, 3).unwrap()[..], [24, 1, 1]);
    }
    // The content from before the changes is not accepted either.
    device.rot(rotten, 3);
    let mut store = Sim::on(device.image());
    let error = store.read("victim", 25 * BLOCK, 9).unwrap_err();
    assert!(matches!(error, ReadError::Corrupt { offset: 102_400, .. }), "{error}");
    store.run(vec![write("victim", 25 * BLOCK, vec![7; BLOCK as usize])]).unwrap();
    assert_eq!(store.read("victim", 25 * BLOCK, 9).unwrap()[..], [7; 9]);
}

#[test]
fn a_block_that_was_checked_is_merged_although_it_rots_afterwards() {
    let options = OpenOptions { keeps_damage: true, read_cache_bytes: 1 << 20, ..OpenOptions::default() };
    let mut store = open_with(in_place().device.image(), &options).unwrap();
    let rotten = find(&store.device.image(), 25) + 1000;
    store.device.rot(rotten, 3);
    let error = store.engine.check_block(PG, &object("victim"), 25 * BLOCK + 7).unwrap_err();
    assert!(matches!(error, ReadError::Corrupt { offset: 102_400, .. }), "{error}");
    store.engine.check_block(PG, &object("victim"), 99 * BLOCK).expect("a hole");

    store.device.rot(rotten, 3);
    store.engine.check_block(PG, &object("victim"), 25 * BLOCK + 7).unwrap();
    store.device.rot(rotten, 3);
    store.run(vec![write("victim", 25 * BLOCK + 7, vec![1])]).unwrap();
    assert_eq!(Sim::on(store.device.image()).read("victim", 25 * BLOCK + 6, 3).unwrap()[..], [25, 1, 25]);
}

#[test]
fn a_checked_block_does_not_depend_on_the_read_cache() {
    for read_cache_bytes in [0, 2 * BLOCK as usize] {
        let options = OpenOptions { keeps_damage: true, read_cache_bytes, ..OpenOptions::default() };
        let mut store = open_with(in_place().device.image(), &options).unwrap();
        let rotten = find(&store.device.image(), 25) + 1000;
        // The check may find the block in the cache.
        store.read("victim", 25 * BLOCK, 9).unwrap();
        store.engine.check_block(PG, &object("victim"), 25 * BLOCK + 7).unwrap();
        for block in (10..25).chain(10..25) {
            store.read("victim", block * BLOCK, 9).unwrap();
        }
        store.device.rot(rotten, 3);
        store.run(vec![write("victim", 25 * BLOCK + 7, vec![1])]).unwrap();
        let read = Sim::on(store.device.image()).read("victim", 25 * BLOCK + 6, 3);
        assert_eq!(read.unwrap()[..], [25, 1, 25], "a cache of {read_cache_bytes} bytes");
    }
}

#[test]
fn a_partial_change_of_a_shared_damaged_block_damages_only_its_object() {
    let options = OpenOptions { stops_at_refusal: true, keeps_damage: true, ..OpenOptions::default() };
    let mut store = open_with(in_place().device.image(), &options).unwrap();
    store.run(vec![Op::edit(PG, object("copy"), Edit::Clone { source: object("victim") })]).unwrap();
    let rotten = find(&store.device.image(), 25) + 1000;
    store.device.rot(rotten, 3);
    store.run(vec![write("victim", 25 * BLOCK + 7, vec![1; 9])]).unwrap();
    // The copy has lost nothing if the block can be read again. The other lacks the change for good.
    store.device.rot(rotten, 3);
    store.checkpoint();
    let device = store.device.clone();
    for mut store in [Sim::on(device.image()), store] {
        assert_eq!(store.read("copy", 25 * BLOCK + 6, 3).unwrap()[..], [25; 3]);
        let error = store.read("victim", 25 * BLOCK, 9).unwrap_err();
        assert!(matches!(error, ReadError::Corrupt { offset: 102_400, .. }), "{error}");
        assert_eq!(store.read("victim", 24 * BLOCK, 3).unwrap()[..], [24; 3]);
    }
}

#[test]
fn an_object_does_not_share_a_block_that_was_found_damaged() {
    let mut store = open_with(in_place().device.image(), &OpenOptions::default()).unwrap();
    store.run(vec![Op::edit(PG, object("copy"), Edit::Clone { source: object("victim") })]).unwrap();
    store.device.rot(find(&store.device.image(), 25) + 1000, 3);
    store.read("copy", 25 * BLOCK, 9).unwrap_err();
    // Its content comes back from elsewhere, where both objects share the block.
    let (pg, like) = (PG, object("victim"));
    let dedupe = Op::edit(pg, object("copy"), Edit::Dedupe { like, ranges: vec![(24 * BLOCK, 2 * BLOCK)] });
    store.run(vec![write("copy", 25 * BLOCK, vec![25; BLOCK as usize]), dedupe]).unwrap();
    assert_eq!(store.read("copy", 25 * BLOCK, 9).unwrap()[..], [25; 9]);
    store.read("victim", 25 * BLOCK, 9).unwrap_err();
}

#[test]
fn a_damaged_object_can_be_removed() {
    let mut store = in_place();
    let at = find(&store.device.image(), 25);
    store.device.rot(at, 0);
    store.run(vec![Op::edit(PG, object("victim"), Edit::Truncate { size: 30 * BLOCK })]).unwrap();
    store.run(vec![Op::edit(PG, object("victim"), Edit::Remove)]).unwrap();
    store.checkpoint();
    assert!(fsck(store.device.image()).unwrap().is_clean());
    assert!(store.read("other", 0, BLOCK).unwrap() == blocks(0xbb, 1));
}

#[test]
fn a_misdirected_write_is_detected_at_both_positions() {
    use cairn_store::device::sim::{Fault, FaultRule, OpKind};
    let mut store = in_place();
    let (from, to) = (find(&store.device.image(), 5), find(&store.device.image(), 0xbb));
    store.device.inject(FaultRule::nth(OpKind::Write, 0, Fault::Misdirect(to)).within(from..from + BLOCK));
    store.run(vec![write("victim", 5 * BLOCK, blocks(0xee, 1))]).unwrap();
    store.checkpoint();
    for (name, offset) in [("victim", 5 * BLOCK), ("other", 0)] {
        let error = store.read(name, offset, BLOCK).unwrap_err();
        assert!(matches!(error, ReadError::Corrupt { .. }), "{name}: {error}");
    }
}

/// A store with three records after the checkpoint, each with a write of one block. Returns the device offset
/// and the length of each record.
fn in_the_log() -> (Image, Vec<(u64, u64)>) {
    let mut store = in_place();
    let mut records = Vec::new();
    for byte in 1..=3 {
        let used = store.engine.usage().log_used_bytes;
        store.run(vec![write("logged", 0, blocks(0xf0 + byte, 1))]).unwrap();
        records.push(store.engine.usage().log_used_bytes - used);
    }
    let image = store.device.image();
    // The records are adjacent, and the first one is found by its payload.
    let (start, log_bytes) = (BLOCK, options().log_bytes.unwrap());
    let mut ring = vec![0; log_bytes as usize];
    image.read(start, &mut ring);
    let payload = ring.windows(64).position(|bytes| bytes == [0xf1; 64]).expect("the payload") as u64;
    let mut at = start + payload / 512 * 512;
    let places = records.into_iter().map(|len| {
        at += len;
        (at - len, len)
    });
    (image.clone(), places.collect())
}

#[test]
fn a_damaged_record_before_others_is_not_the_end_of_the_log() {
    let (image, records) = in_the_log();
    assert!(open(image.clone()).unwrap().read("logged", 0, BLOCK).unwrap() == blocks(0xf3, 1));
    let mut rng = SplitMix64::new(1);
    for (&(offset, _), byte) in records.iter().zip([0xf1, 0xf2]) {
        let mut first = [0; 1024];
        image.read(offset, &mut first);
        let payload = first.windows(64).position(|bytes| bytes == [byte; 64]).unwrap() as u64;
        for within in [0, 8, 44, 60, payload - 1].into_iter().chain((0..20).map(|_| rng.below(payload))) {
            let device = Sim::on(image.clone()).device;
            device.rot(offset + within, 1);
            let error = open(device.image()).err().expect("what was acknowledged is lost");
            assert!(matches!(error, StoreError::Damaged(Damage::Record { .. })), "byte {within}: {error}");
            let StoreError::Damaged(Damage::Record { seq, .. }) = error else { unreachable!() };
            assert_eq!(
                error.to_string(),
                format!(
                    "the store is damaged: log record {seq} at device offset {offset} does not apply: it is damaged, although a later record exists; check it with `cairn store fsck`, or destroy and recreate the OSD"
                )
            );
            // The check does not take it for the end of the log either.
            assert_eq!(fsck(device.image()).unwrap_err().to_string(), error.to_string());
        }
    }
}

#[test]
fn damaged_payload_of_a_record_costs_only_its_block() {
    let mut store = in_place();
    let data: Vec<u8> = (0..3 * BLOCK).map(|at| 0xe0 + (at / BLOCK) as u8).collect();
    store.run(vec![write("victim", 0, data), write("new", 0, blocks(0xf1, 1))]).unwrap();
    store.run(vec![write("other", 0, blocks(0xf2, 1))]).unwrap();
    let (image, mut ring) = (store.device.image(), vec![0; options().log_bytes.unwrap() as usize]);
    image.read(BLOCK, &mut ring);
    let sector = BLOCK + 512 * ring.chunks(512).position(|bytes| bytes == [0xe1; 512]).unwrap() as u64;
    for is_unreadable in [false, true] {
        let device = SimDevice::from_image(image.clone(), Default::default());
        device.handle().rot(sector, 1);
        if is_unreadable {
            device
                .handle()
                .inject(FaultRule::every(OpKind::Read, Fault::Unreadable).within(sector..sector + 512));
        }
        let mut store = Sim::on_device(device);
        assert_eq!(store.engine.metadata_damage().repaired, 1);
        for _ in 0..2 {
            assert!(matches!(
                store.read("victim", BLOCK, BLOCK),
                Err(ReadError::Corrupt { offset: BLOCK, .. })
            ));
            for (name, block, byte) in
                [("victim", 0, 0xe0), ("victim", 2, 0xe2), ("new", 0, 0xf1), ("other", 0, 0xf2)]
            {
                assert!(store.read(name, block * BLOCK, BLOCK).unwrap() == blocks(byte, 1), "{name} {block}");
            }
            assert_eq!(fsck(store.device.image()).unwrap().findings.len(), 1);
            store.checkpoint();
            store = Sim::on(store.device.image());
        }
        store.run(vec![write("victim", BLOCK, blocks(0xe1, 1))]).unwrap();
        assert!(fsck(store.device.image()).unwrap().is_clean());
    }
}

#[test]
fn a_missing_record_before_others_is_not_the_end_of_the_log() {
    let (image, records) = in_the_log();
    let (offset, len) = records[0];
    for byte in [0, 0xdd] {
        let device = Sim::on(image.clone()).device;
        device.scribble(offset, &vec![byte; len as usize]);
        let error = open(device.image()).err().expect("what was acknowledged is lost");
        assert!(matches!(error, StoreError::Damaged(Damage::Record { .. })), "{error}");
    }
}

/// Damage to the last record looks like a record that a power cut tore. Everything before it counts.
#[test]
fn a_damaged_last_record_is_the_end_of_the_log() {
    let (image, records) = in_the_log();
    let (offset, len) = records[2];
    for within in [0, 44, 60, len / 2] {
        let device = Sim::on(image.clone()).device;
        device.rot(offset + within, 1);
        let mut store = open(device.image()).unwrap();
        assert!(store.read("logged", 0, BLOCK).unwrap() == blocks(0xf2, 1));
        // Later writes must not bring the damaged record back.
        store.run(vec![write("logged", 0, blocks(0xf4, 1))]).unwrap();
        let mut store = open(store.device.image()).unwrap();
        assert!(store.read("logged", 0, BLOCK).unwrap() == blocks(0xf4, 1));
        assert!(fsck(store.device.image()).unwrap().is_clean());
    }
}

/// If a write of the index's first block is lost, the index returns to its previous state. The log has the
/// changes since then. But a block that was allocated again in the meantime is in two places of that history.
#[test]
fn an_outdated_index_is_rejected_if_blocks_were_reused() {
    let mut store = in_place();
    let room = DATA_BYTES / BLOCK - 16 - 41;
    store.run(vec![write("filler", 0, blocks(0xcc, room))]).unwrap();
    store.checkpoint();
    let older = store.device.image();
    store.run(vec![Op::edit(PG, object("victim"), Edit::Remove)]).unwrap();
    store.checkpoint();
    store.run(vec![write("heir", 0, blocks(0xdd, 40))]).unwrap();
    assert!(Sim::on(store.device.image()).read("heir", 0, u64::MAX).unwrap() == blocks(0xdd, 40));
    let mut index = vec![0; options().index_bytes.unwrap() as usize];
    let start = 2 * BLOCK + options().log_bytes.unwrap();
    older.read(start, &mut index);
    let device = Sim::on(store.device.image()).device;
    device.scribble(start, &index);
    let error = open(device.image()).err().expect("a block would be given out while it is in use");
    assert!(
        error.to_string().contains("does not apply: it uses a block that was freed since the checkpoint"),
        "{error}"
    );
}

#[test]
fn index_damage_is_reported_or_harmless() {
    let store = in_place();
    let image = store.device.image();
    let start = 2 * BLOCK + options().log_bytes.unwrap();
    let mut rng = SplitMix64::new(7);
    let (mut errors, mut whole) = (0, 0);
    for _ in 0..400 {
        let device = Sim::on(image.clone()).device;
        // The head and the checksum table are only a few of the region's blocks, so choose them more often.
        let within = if rng.one_in(4) { 8192 } else { 256 << 10 };
        device.rot(start + rng.below(within), rng.below(8) as u32);
        let read = open(device.image()).map_err(|error| error.to_string()).and_then(|mut store| {
            let read = store.read("victim", 25 * BLOCK, BLOCK);
            read.map_err(|error| error.to_string())
        });
        match read {
            Ok(found) => {
                assert!(found == blocks(25, 1));
                whole += 1;
            }
            Err(error) => {
                assert!(error.contains("index"), "{error}");
                errors += 1;
            }
        }
    }
    assert!(errors > 20 && whole > 20, "{errors} errors, {whole} without effect");
}

#[test]
fn one_superblock_copy_is_sufficient() {
    let image = in_place().device.image();
    let places = [0, BLOCK + options().log_bytes.unwrap()];
    for place in places {
        let device = Sim::on(image.clone()).device;
        device.rot(place + 40, 2);
        assert!(open(device.image()).unwrap().read("victim", BLOCK, BLOCK).unwrap() == blocks(1, 1));
        let report = fsck(device.image()).unwrap().to_string();
        let sentence =
            format!("the superblock copy at device offset {place} is damaged or differs from the other");
        assert!(report.contains(&sentence), "{report}");
    }
    let device = Sim::on(image).device;
    places.into_iter().for_each(|place| device.rot(place + 40, 2));
    assert_eq!(
        open(device.image()).err().unwrap().to_string(),
        "this is not a cairn store: no superblock found; check the path, or replace the OSD if this was its disk"
    );
}
