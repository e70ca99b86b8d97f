//! An object under snapshots for a long time: what they cost, and that scrubs make it contiguous again.

use crate::sim_store::{BLOCK, PG, Sim, fsck, image, open_with, options};
use bytes::Bytes;
use cairn_core::kit::seeds;
use cairn_store::device::Wait;
use cairn_store::device::sim::{
    Cut, Fault, FaultRule, Image, OpKind, SimDevice, SimOptions, SplitMix64, Walker,
};
use cairn_store::{Attempts, Canary, CreateOptions, Edit, Event, Op, OpenOptions, ReadRequest};
use cairn_types::{Level, ObjectId, ObjectKey, SnapId};
use std::collections::BTreeMap;

const HEAD: u64 = SnapId::HEAD.0;
const MIB: u64 = 1 << 20;

fn version(snap: u64) -> ObjectKey {
    ObjectKey::new(ObjectId { snap: SnapId(snap), ..ObjectId::clone(&crate::sim_store::object("disk")) })
}

fn request(snap: u64, offset: u64, len: u64) -> ReadRequest {
    ReadRequest { pg: PG, object: version(snap), offset, len, bypass_cache: true }
}

/// Blocks that each repeat a number.
fn content(stamps: &[u64]) -> Bytes {
    stamps.iter().map(|stamp| stamp.to_le_bytes().repeat(512)).collect::<Vec<_>>().concat().into()
}

fn cold(image: Image) -> Sim {
    open_with(image, &OpenOptions { cache_bytes: 256 << 10, page_cache_bytes: 0, ..OpenOptions::default() })
        .unwrap()
}

/// A store with one object, and the number in each block of each version.
struct Disk {
    store: Sim,
    rng: SplitMix64,
    blocks: u64,
    versions: BTreeMap<u64, Vec<u64>>,
    snaps: u64,
}

impl Disk {
    fn new(blocks: u64, seed: u64) -> Disk {
        let store = Sim::on(image(&CreateOptions { index_bytes: Some(16 * MIB), ..options() }, 256 * MIB));
        let versions = [(HEAD, vec![0; blocks as usize])].into();
        let mut disk = Disk { store, rng: SplitMix64::new(seed), blocks, versions, snaps: 0 };
        disk.write(0, blocks);
        disk.finish();
        disk
    }

    /// Upgraded, with 19 snapshots and `writes` single blocks for each MiB after each.
    fn aged(mib: u64, writes: u64) -> Disk {
        let mut disk = Disk::new(256 * mib, 1);
        disk.store.engine.upgrade_to(Level::NEWEST).unwrap();
        disk.age(19, writes * mib);
        disk
    }

    fn age(&mut self, snapshots: u64, writes: u64) {
        for _ in 0..snapshots {
            self.snapshot();
            (0..writes).for_each(|_| self.scatter());
            self.finish();
        }
        self.store.checkpoint();
    }

    fn edit(&mut self, snap: u64, edit: Edit) {
        self.store.submit(vec![Op::edit(PG, version(snap), edit)]);
    }

    fn finish(&mut self) {
        self.store.finish().into_iter().for_each(Result::unwrap);
    }

    fn set(&mut self, snap: u64, first: u64, stamps: &[u64]) {
        self.versions.get_mut(&snap).unwrap()[first as usize..][..stamps.len()].copy_from_slice(stamps);
    }

    fn write(&mut self, first: u64, count: u64) {
        let stamps: Vec<u64> = (0..count).map(|_| self.rng.next_u64()).collect();
        self.edit(HEAD, Edit::Write { offset: first * BLOCK, data: content(&stamps), checksums: None });
        self.set(HEAD, first, &stamps);
    }

    fn scatter(&mut self) {
        let block = self.rng.below(self.blocks);
        self.write(block, 1);
    }

    fn copy(&mut self, from: u64, to: u64) {
        self.edit(to, Edit::Clone { source: version(from) });
        self.versions.insert(to, self.versions[&from].clone());
    }

    fn snapshot(&mut self) {
        self.snaps += 1;
        self.copy(HEAD, self.snaps);
    }

    fn remove(&mut self, snap: u64) {
        if self.versions.remove(&snap).is_some() {
            self.edit(snap, Edit::Remove);
        }
    }

    fn any_version(&mut self) -> u64 {
        *self.versions.keys().nth(self.rng.below(self.versions.len() as u64) as usize).unwrap()
    }

    fn scrub_head(&mut self) {
        self.store.engine.begin_scrub(PG, &version(HEAD));
        for offset in (0..self.blocks * BLOCK).step_by(MIB as usize / 2) {
            self.store.fetch(request(HEAD, offset, MIB / 2)).unwrap();
        }
        self.finish();
        self.store.engine.end_scrub(PG);
    }

    fn reads_per_mib(&mut self) -> u64 {
        self.store.checkpoint();
        let before = self.store.device.stats().reads;
        self.store.fetch(request(HEAD, 0, u64::MAX)).unwrap();
        (self.store.device.stats().reads - before) * 256 / self.blocks
    }

    fn check(&mut self) {
        self.finish();
        for (snap, stamps) in &self.versions {
            assert!(
                self.store.fetch(request(*snap, 0, u64::MAX)).unwrap() == content(stamps),
                "version {snap}"
            );
        }
        let report = fsck(self.store.device.image()).unwrap();
        assert!(report.is_clean(), "{report}");
    }
}

#[test]
fn snapshots_take_metadata_for_what_is_written_after_them() {
    for (mib, writes) in [(4, 1), (40, 1), (4, 13)] {
        let bytes = |writes| Disk::aged(mib, writes).store.engine.usage().index_settled_bytes;
        let (idle, busy) = (bytes(0), bytes(writes));
        assert!(idle < 4_200 + mib * (1_100 + 19 * 48), "{idle} bytes for {mib} MiB");
        assert!(busy - idle < 19 * mib * writes * 32, "{busy} bytes for {mib} MiB, {idle} without writes");
    }
}

#[test]
fn a_scrub_makes_the_head_contiguous_and_keeps_what_it_shares() {
    for (mib, keeps_snapshots) in [(1, false), (10, false), (2, true)] {
        let mut disk = Disk::aged(mib, 13);
        (1..=19).filter(|_| !keeps_snapshots).for_each(|snap| disk.remove(snap));
        disk.finish();
        let used = disk.store.engine.usage().used_bytes;
        assert!(disk.reads_per_mib() > 100);
        disk.scrub_head();
        assert!(disk.reads_per_mib() <= 2);
        assert_eq!(disk.store.engine.usage().used_bytes, used);
        let written = disk.store.device.stats().written_bytes;
        disk.scrub_head();
        assert_eq!(disk.store.device.stats().written_bytes, written, "the second scrub has nothing to move");
        disk.check();
    }
}

#[test]
fn blocks_that_are_freed_one_by_one_are_discarded() {
    let mut disk = Disk::new(256, 1);
    for block in (0..256).step_by(2).chain((1..256).step_by(2)) {
        disk.edit(HEAD, Edit::Zero { offset: block * BLOCK, len: BLOCK });
        disk.finish();
        disk.store.checkpoint();
    }
    assert!(disk.store.device.stats().discards >= 3);
}

#[test]
fn the_upgrade_and_moves_survive_a_power_cut_at_each_step() {
    let mut disk = Disk::new(64, 3);
    disk.age(2, 20);
    // Only the log has this clone, so a replay after the upgrade gives it another form.
    disk.snapshot();
    disk.finish();
    let steps: [fn(&mut Disk); 2] = [|disk| disk.store.engine.upgrade().unwrap(), Disk::scrub_head];
    for step in steps {
        let options = SimOptions { record: true, ..SimOptions::default() };
        disk.store = Sim::on_device(SimDevice::from_image(disk.store.device.image(), options));
        step(&mut disk);
        disk.store.checkpoint();
        let recording = disk.store.device.recording();
        let mut walker = Walker::new(&recording);
        while walker.step().is_some() {
            for cut in [Cut::LoseAll, Cut::Sectors(walker.position() as u64), Cut::KeepAll] {
                let image = walker.medium().cut(&cut);
                assert!(fsck(image.clone()).unwrap().is_clean());
                disk.store = Sim::on(image);
                disk.check();
            }
        }
        if disk.snaps == 3 {
            (1..=3).for_each(|snap| disk.remove(snap));
            disk.age(2, 20);
        }
    }
    assert_eq!(disk.reads_per_mib(), 4, "the head was moved");
}

/// Random changes of all versions, with the upgrade, power cuts and moves in between.
fn history(seed: u64, canary: Option<Canary>) {
    Canary::set(canary);
    let mut disk = Disk::new(300, seed);
    // More than a family has members, or few.
    let kept = if seed.is_multiple_of(2) { 70 } else { 3 };
    for step in 0..1_500 {
        let (first, count) = (disk.rng.below(260), 1 + disk.rng.below(40));
        let (one, other) = (disk.any_version(), disk.any_version());
        match disk.rng.below(200) {
            _ if step == 200 => disk.store.engine.upgrade().unwrap(),
            _ if step == 700 => disk.store.engine.upgrade_to(Level::NEWEST).unwrap(),
            0..20 if disk.versions.len() > kept && one != HEAD => disk.remove(one),
            0..20 => disk.snapshot(),
            20 => disk.copy(one, HEAD),
            21..25 => {
                let to = if disk.rng.one_in(8) { disk.rng.below(260) } else { first };
                let (source_offset, len, target_offset) = (first * BLOCK, count * BLOCK, to * BLOCK);
                disk.edit(
                    other,
                    Edit::CloneRange { source: version(one), source_offset, len, target_offset },
                );
                let stamps = disk.versions[&one][first as usize..][..count as usize].to_vec();
                disk.set(other, to, &stamps);
            }
            25..28 => {
                disk.edit(HEAD, Edit::Zero { offset: first * BLOCK, len: count * BLOCK });
                disk.set(HEAD, first, &vec![0; count as usize]);
            }
            28..31 => disk.write(first, count),
            31..34 => disk.store.engine.request_checkpoint(),
            34..36 => {
                disk.finish();
                disk.store = cold(disk.store.device.power_cut(&Cut::Sectors(step)));
                disk.store.device.inject(FaultRule::every(OpKind::Write, Fault::Slow(4)));
            }
            36..46 => {
                // Its move is under way during the next steps.
                disk.finish();
                disk.store.engine.begin_scrub(PG, &version(HEAD));
                disk.store.fetch(request(HEAD, first * BLOCK, MIB / 4)).unwrap();
                disk.store.engine.end_scrub(PG);
            }
            46 => disk.check(),
            _ => disk.scatter(),
        }
    }
    disk.check();
    (1..=disk.snaps).chain([HEAD]).for_each(|snap| disk.remove(snap));
    disk.finish();
    disk.store.checkpoint();
    let usage = disk.store.engine.usage();
    assert_eq!((usage.free_bytes, usage.index_settled_bytes), (usage.data_bytes, 0));
}

#[test]
fn versions_keep_their_content_and_give_all_space_back() {
    for seed in seeds::range(1..7) {
        println!("CAIRN_SEED={seed}");
        history(seed, None);
    }
}

#[test]
fn a_move_that_ignores_a_write_is_found() {
    assert!((1..7).any(|seed| std::panic::catch_unwind(|| history(seed, Some(Canary::StaleMove))).is_err()));
}

#[test]
fn nothing_waits_for_a_read_of_a_cold_store() {
    for mib in [2, 20] {
        let mut disk = Disk::aged(mib, 4);
        let mut store = cold(disk.store.device.image());
        // The comparison of the index with its mirror has no thread of its own here.
        store.engine.poll(Wait::No, &mut Vec::new()).unwrap();
        let before = store.device.blocking_reads();
        let mut attempts = Attempts::default();
        while store.engine.attempt(&mut attempts, |engine| engine.list(PG, None, 100)).is_none() {
            store.engine.poll(Wait::Event, &mut Vec::new()).unwrap();
        }
        let blocks: Vec<u64> = (0..50).map(|_| disk.rng.below(disk.blocks)).collect();
        for block in &blocks {
            let edit =
                Edit::Write { offset: block * BLOCK + 512, data: vec![7; 512].into(), checksums: None };
            store.submit(vec![Op::edit(PG, version(HEAD), edit)]);
        }
        store.finish().into_iter().for_each(Result::unwrap);
        for block in blocks {
            let stored = |snap| content(&[disk.versions[&snap][block as usize]]).to_vec();
            assert!(store.fetch(request(7, block * BLOCK, BLOCK)).unwrap() == stored(7));
            let mut merged = stored(HEAD);
            merged[512..1_024].fill(7);
            assert!(store.fetch(request(HEAD, block * BLOCK, BLOCK)).unwrap() == merged);
        }
        assert_eq!(store.device.blocking_reads(), before);
    }
}

#[test]
fn a_read_overtakes_one_that_misses_the_index() {
    let mut store = cold(Disk::aged(2, 1).store.device.image());
    store.fetch(request(HEAD, 0, BLOCK)).unwrap();
    store.device.inject(FaultRule::nth(OpKind::Read, 0, Fault::Slow(50)));
    store.engine.read(1, request(3, MIB, BLOCK)).unwrap();
    store.engine.read(2, request(HEAD, 0, BLOCK)).unwrap();
    let mut events = Vec::new();
    while store.engine.unfinished() > 0 {
        store.engine.poll(Wait::Event, &mut events).unwrap();
    }
    assert!(matches!(
        &events[..],
        [Event::Read { token: 2, result: Ok(_) }, Event::Read { token: 1, result: Ok(_) }]
    ));
}
