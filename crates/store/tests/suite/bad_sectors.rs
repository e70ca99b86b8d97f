//! One bad sector in a store's metadata costs nothing, and a scrub finds it.

use crate::sim_store::{self, BLOCK, PG, Sim, blocks, object, write};
use cairn_store::device::sim::{Cut, Fault, FaultRule, Image, OpKind, SimDevice, SimHandle, SimOptions};
use cairn_store::fsck::{self, FsckOptions};
use cairn_store::{CreateOptions, Edit, MetadataDamage, Op, OpenOptions, ReadError};
use cairn_types::Level;

const OBJECTS: u8 = 40;
const LOG_BYTES: u64 = 512 << 10;
const INDEX_OFFSET: u64 = 2 * BLOCK + LOG_BYTES;
const INDEX_BYTES: u64 = 4 << 20;
const ONE_REPAIRED: MetadataDamage = MetadataDamage { repaired: 1, lost: 0 };

/// A store that was filled before its upgrade.
fn filled(data_bytes: u64) -> Sim {
    let options =
        CreateOptions { log_bytes: Some(LOG_BYTES), index_bytes: Some(INDEX_BYTES), ..sim_store::options() };
    let mut store = Sim::on(sim_store::image(&options, data_bytes));
    for n in 0..OBJECTS {
        store.run(vec![write(&format!("object {n}"), 0, blocks(n + 1, 1))]).unwrap();
    }
    store.checkpoint();
    store.engine.upgrade_to(Level::NEWEST).unwrap();
    store.checkpoint();
    assert!(!store.engine.is_converting());
    store
}

fn closed(store: Sim) -> Image {
    let device = store.device.clone();
    drop(store);
    device.image()
}

fn check_content(store: &mut Sim) {
    for n in 0..OBJECTS {
        assert_eq!(store.read(&format!("object {n}"), 0, BLOCK).unwrap(), blocks(n + 1, 1));
    }
}

fn scrub(store: &mut Sim) -> MetadataDamage {
    store.engine.begin_scrub(PG, &object("object 0"));
    store.finish();
    store.engine.metadata_damage()
}

fn damage(device: &SimHandle, offset: u64, is_unreadable: bool) {
    device.scribble(offset, &[0xa5; 512]);
    if is_unreadable {
        device.inject(FaultRule::every(OpKind::Read, Fault::Unreadable).within(offset..offset + 512));
    }
}

/// Offsets of the blocks behind the log whose content passes a test.
fn blocks_with(image: &Image, test: impl Fn(&[u8]) -> bool) -> Vec<u64> {
    let mut block = [0; BLOCK as usize];
    let offsets = (INDEX_OFFSET - BLOCK..image.len_bytes()).step_by(BLOCK as usize);
    offsets
        .filter(|offset| {
            image.read(*offset, &mut block);
            test(&block)
        })
        .collect()
}

fn blocks_naming(image: &Image, name: &str) -> Vec<u64> {
    blocks_with(image, |block| block.windows(name.len()).any(|text| text == name.as_bytes()))
}

#[test]
fn any_block_of_the_metadata_of_a_stopped_store_may_be_damaged() {
    let store = filled(1 << 20);
    let (killed, closed) = (store.device.power_cut(&Cut::LoseAll), closed(store));
    for image in [killed, closed] {
        let mut places = blocks_with(&image, |block| block != [0; BLOCK as usize]);
        places.retain(|offset| *offset < INDEX_OFFSET + INDEX_BYTES);
        assert!(places.len() > 30, "{places:?}");
        for (offset, is_unreadable) in places.into_iter().chain([0]).flat_map(|at| [(at, false), (at, true)])
        {
            println!("{offset} {is_unreadable}");
            let device = SimDevice::from_image(image.clone(), SimOptions::default());
            damage(&device.handle(), offset, is_unreadable);
            let mut store = Sim::on_device(device);
            check_content(&mut store);
            assert_eq!(scrub(&mut store).lost, 0);
            let report = sim_store::fsck(self::closed(store)).unwrap();
            assert!(report.is_clean(), "{report}");
        }
    }
}

#[test]
fn a_scrub_finds_and_repairs_what_caches_hide() {
    let mut store = filled(1 << 20);
    assert_eq!(scrub(&mut store), MetadataDamage::default());
    let pages = blocks_naming(&store.device.image(), "object 17");
    assert_eq!(pages.len(), 2);
    let front = (0..4).filter(|block| *block != 2).map(|block| INDEX_OFFSET + block * BLOCK);
    let places =
        front.flat_map(|at| [at, at + INDEX_BYTES / 2]).chain(pages).chain([0, INDEX_OFFSET - BLOCK]);
    for ((offset, is_unreadable), repaired) in places.flat_map(|at| [(at, false), (at, true)]).zip(1..) {
        damage(&store.device, offset, is_unreadable);
        for _ in 0..2 {
            assert_eq!(scrub(&mut store), MetadataDamage { repaired, lost: 0 }, "{offset}");
        }
    }
}

#[test]
fn damage_of_both_copies_is_reported_while_the_store_serves() {
    let mut store = filled(1 << 20);
    blocks_naming(&store.device.image(), "object 17")
        .into_iter()
        .for_each(|at| damage(&store.device, at, false));
    assert_eq!(scrub(&mut store), MetadataDamage { repaired: 0, lost: 1 });
    check_content(&mut store);
    let read = sim_store::open(store.device.image())
        .map_err(ReadError::Store)
        .and_then(|mut store| store.read("object 17", 0, BLOCK));
    assert!(matches!(&read, Err(ReadError::Store(error)) if error.is_disk_fault()), "{read:?}");
}

#[test]
fn fsck_finds_and_repairs_a_damaged_copy() {
    let image = closed(filled(1 << 20));
    for offset in blocks_naming(&image, "object 17") {
        let device = SimDevice::from_image(image.clone(), SimOptions::default()).handle();
        damage(&device, offset, true);
        let report =
            fsck::check(&device.blocking(), &FsckOptions { deep: false, repair: true }, &mut |_, _| {})
                .unwrap();
        assert!(report.is_clean() && report.repaired.len() == 1, "{report}");
    }
}

#[test]
fn a_scrub_makes_a_damaged_record_needless() {
    for is_unreadable in [false, true] {
        let mut store = filled(1 << 20);
        for name in ["first", "second"] {
            store.run(vec![write(name, 0, blocks(200, 1))]).unwrap();
        }
        let mut log = vec![0; LOG_BYTES as usize];
        store.device.image().read(0, &mut log);
        damage(
            &store.device,
            512 * log.chunks(512).position(|sector| sector == [200; 512]).unwrap() as u64,
            is_unreadable,
        );
        let unscrubbed = Sim::on(store.device.image()).read("first", 0, BLOCK);
        assert!(matches!(unscrubbed, Err(ReadError::Corrupt { .. })), "{unscrubbed:?}");
        assert_eq!(scrub(&mut store), ONE_REPAIRED);
        assert_eq!(
            Sim::on(store.device.power_cut(&Cut::LoseAll)).read("first", 0, BLOCK).unwrap(),
            blocks(200, 1)
        );
    }
}

#[test]
fn an_unreadable_sector_in_the_free_part_of_the_log_does_no_harm() {
    let image = closed(filled(1 << 20));
    for offset in (BLOCK..LOG_BYTES).step_by(23 * 512) {
        let device = SimDevice::from_image(image.clone(), SimOptions::default());
        damage(&device.handle(), offset, true);
        check_content(&mut Sim::on_device(device));
    }
}

#[test]
fn a_small_write_into_an_unreadable_block_leaves_it_damaged() {
    let image = closed(filled(1 << 20));
    let options = OpenOptions { keeps_damage: true, stops_at_refusal: true, ..OpenOptions::default() };
    let mut store = sim_store::open_with(image.clone(), &options).unwrap();
    let at = blocks_with(&image, |block| block == blocks(8, 1))[0];
    store.device.inject(FaultRule::every(OpKind::Read, Fault::Unreadable).within(at..at + 512));
    store.run(vec![write("object 7", 512, vec![9; 512])]).unwrap();
    store.device.clear_faults();
    assert!(matches!(store.read("object 7", 0, BLOCK), Err(ReadError::Corrupt { .. })));

    store.device.inject(FaultRule::every(OpKind::Read, Fault::Error(5)));
    assert!(store.run(vec![write("object 8", 512, vec![1; 512])]).is_err(), "a dead disk spoils nothing");
    assert_eq!(Sim::on(store.device.image()).read("object 8", 0, BLOCK).unwrap(), blocks(9, 1));
}

#[test]
fn an_index_that_grows_keeps_its_mirror() {
    let mut store = filled(32 << 20);
    for n in 0..50_u32 {
        let entries = (0..60).map(|key| (format!("{n} {key}").into(), vec![7; 900].into())).collect();
        store.run(vec![Op::edit(PG, object("omap"), Edit::OmapSet(entries))]).unwrap();
        store.checkpoint();
    }
    assert!(matches!(store.engine.index_capacity(), cairn_store::Capacity::Growing { taken_bytes: 1.. }));
    assert_eq!(scrub(&mut store), MetadataDamage::default());
    let image = store.device.power_cut(&Cut::LoseAll);
    for offset in blocks_naming(&image, "49 33") {
        let device = SimDevice::from_image(image.clone(), SimOptions::default());
        damage(&device.handle(), offset, true);
        assert_eq!(
            Sim::on_device(device).engine.omap_get(PG, &object("omap"), &["49 33".into()]).unwrap().len(),
            1
        );
    }
}
