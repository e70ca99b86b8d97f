//! What an encrypted store shows on its device, and changes of its key area under power cuts.

use crate::sim_store::{self, BLOCK, PG, Sim, write};
use cairn_store::device::sim::{Cut, Image, SimDevice, SimOptions, Walker};
use cairn_store::engine::runner::Inline;
use cairn_store::format::superblock::Superblock;
use cairn_store::fsck::{self, FsckOptions};
use cairn_store::keys::{DiskKey, HolderKey, KeyArea, RecoveryKey};
use cairn_store::{Engine, Op, OpenOptions, StoreError};
use cairn_types::{KeyRecipients, Level};

const MARKER: &[u8] = b"a secret marker!";

fn device(image: Image) -> SimDevice {
    SimDevice::from_image(image, SimOptions::default())
}

fn open(device: SimDevice, key: Option<&DiskKey>) -> Result<Engine<SimDevice>, StoreError> {
    Engine::open_with_key(device, key, &OpenOptions::default(), Box::new(Inline::default()))
}

/// A store with the marker in names, in large and small writes, in the index and in the log.
fn filled(key: Option<&DiskKey>) -> Image {
    let medium = SimDevice::new(16 << 20, SimOptions::default()).handle();
    Engine::<SimDevice>::create_with_key(
        medium.blocking(),
        &sim_store::options(),
        key.zip(key.map(KeyArea::open).as_ref()),
    )
    .unwrap();
    let mut store = Sim::on(medium.image());
    store.engine.upgrade_to(Level::NEWEST).unwrap();
    store.run(vec![Op::CreateCollection(PG)]).unwrap();
    for round in 0..2 {
        store.checkpoint();
        for (offset, times) in [(0, 1 << 14), (100, 2), (BLOCK, 256)] {
            store.run(vec![write(&format!("a secret name {round}"), offset, MARKER.repeat(times))]).unwrap();
        }
    }
    store.device.image()
}

fn has(image: &Image, text: &[u8]) -> bool {
    image
        .to_vec()
        .split(|byte| *byte == 0 && !text.contains(&0))
        .any(|run| run.windows(text.len()).any(|part| part == text))
}

/// Recipients with so many holders that the area has several sectors.
fn recipients(recovery: &RecoveryKey) -> KeyRecipients {
    KeyRecipients::new(
        recovery.public(),
        (0..8).map(|n| (n.to_string(), HolderKey::generate().public())).collect(),
    )
}

fn seal(engine: &mut Engine<SimDevice>, key: &DiskKey, to: Option<&KeyRecipients>) {
    assert!(engine.set_key_area(KeyArea::new(key, engine.superblock().store, to, &[]).unwrap()).unwrap());
}

#[test]
fn neither_data_nor_names_nor_a_sealed_key_are_on_the_device() {
    let key = DiskKey::from_bytes(*b"the 32 bytes of the key of a dis");
    let (plain, encrypted) = (filled(None), filled(Some(&key)));
    for text in [MARKER, b"a secret name 0", b"a secret name 1"] {
        assert!(has(&plain, text) && !has(&encrypted, text), "{}", text.escape_ascii());
    }
    assert!(has(&encrypted, key.as_bytes()));
    assert_eq!(Sim::on(encrypted.clone()).read("a secret name 1", BLOCK, 16).unwrap(), MARKER);

    let device = device(encrypted);
    let medium = device.handle();
    seal(&mut open(device, None).unwrap(), &key, Some(&recipients(&RecoveryKey::generate())));
    assert!(!has(&medium.image(), key.as_bytes()));
}

#[test]
fn a_missing_or_wrong_key_changes_nothing() {
    let (key, other) = (DiskKey::generate(), DiskKey::generate());
    let device = device(filled(Some(&key)));
    let medium = device.handle();
    let mut engine = open(device, None).unwrap();
    assert!(engine.set_key_area(KeyArea::open(&other)).is_err());
    seal(&mut engine, &key, Some(&recipients(&RecoveryKey::generate())));
    drop(engine);
    let (before, options) = (medium.event_count(), FsckOptions { deep: true, repair: true });
    let check = |key| fsck::check_with_key(&medium.blocking(), key, &options, &mut |_, _| {});
    assert!(open(medium.reopen(), None).unwrap_err().locked().is_some() && check(None).is_err());
    for error in [open(medium.reopen(), Some(&other)).unwrap_err(), check(Some(&other)).unwrap_err()] {
        assert_eq!(error.to_string(), "this is not the key of the store");
    }
    assert_eq!(medium.event_count(), before);
    assert!(check(Some(&key)).unwrap().is_clean());
}

#[test]
fn a_power_cut_during_a_change_of_keys_leaves_the_old_or_the_new_ones() {
    let (key, recovery) = (DiskKey::generate(), [(); 2].map(|()| RecoveryKey::generate()));
    let areas = [None, Some(recipients(&recovery[0])), Some(recipients(&recovery[1])), None];
    let (mut image, mut cuts) = (filled(Some(&key)), 0);
    for (change, damaged_copy) in
        areas.windows(2).flat_map(|change| [None, Some(0), Some(1)].map(|copy| (change, copy)))
    {
        let device =
            SimDevice::from_image(image.clone(), SimOptions { record: true, ..SimOptions::default() });
        let medium = device.handle();
        let mut engine = open(device, Some(&key)).unwrap();
        if let Some(place) = damaged_copy.map(|copy: usize| engine.superblock().places()[copy]) {
            medium
                .blocking()
                .write_at(place + 512, &[0xa5; 512])
                .and_then(|()| medium.blocking().sync())
                .unwrap();
        }
        let begin = medium.recording().events.len();
        seal(&mut engine, &key, change[1].as_ref());
        let recording = medium.recording();
        let mut walker = Walker::new(&recording);
        (0..begin).for_each(|_| _ = walker.step());
        loop {
            let is_done = walker.position() == recording.events.len();
            for cut in (0..6).map(Cut::Sectors).chain([Cut::KeepAll, Cut::LoseAll]) {
                let after = self::device(walker.medium().cut(&cut));
                let superblock = Superblock::read(&*after.handle().blocking()).unwrap();
                let found = superblock.key_area().unwrap().recipients().cloned();
                assert!(change[usize::from(is_done)..].contains(&found), "{cut:?} at {}", walker.position());
                let recovered =
                    superblock.locked().and_then(|it| recovery.iter().find_map(|key| it.recover(key).ok()));
                open(after, recovered.as_ref())
                    .unwrap()
                    .stat(PG, &sim_store::object("a secret name 1"))
                    .unwrap();
                cuts += 1;
            }
            if walker.step().is_none() {
                break;
            }
        }
        if damaged_copy == Some(1) {
            image = medium.power_cut(&Cut::LoseAll);
        }
    }
    assert!(cuts >= 9 * 5 * 8, "{cuts}");
}
