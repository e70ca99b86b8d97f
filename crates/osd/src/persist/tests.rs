//! Stored data is read back unchanged after the store is closed and opened again.

use super::*;
use crate::core::{Query, QueryAnswer, Superblock};
use crate::object::{ReadNeeded, ReadResult};
use cairn_pg::{
    Blob, EntryKind, Interval, KeptRequest, LogEntry, MissingItem, ObjectKey, PersistToken, PersistedPg,
    PgInfo, PgTransaction, Piece, Position, Progress, RequestId, StoreChange, Version,
};
use cairn_store::device::BlockingDevice;
use cairn_store::device::file::{FileMedium, QueueKind};
use cairn_store::device::sim::SimDevice;
use cairn_store::{CreateOptions, Engine, OpenOptions, Store, Transaction};
use cairn_types::{
    CrushBlob, Fsid, ObjectId, OsdId, OsdMap, OsdMapIncremental, OsdUuid, PoolId, SnapId, Timestamp,
};
use proptest::prelude::*;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::channel;

mod damage;
mod deltas;

const PG: PgId = PgId { pool: PoolId(3), seed: 0x18 };

fn made(dir: &tempfile::TempDir) -> PathBuf {
    let path = dir.path().join("store");
    let medium: Arc<dyn BlockingDevice> = FileMedium::create(&path, 64 << 20).unwrap();
    Engine::<SimDevice>::create(medium, &CreateOptions::default()).unwrap();
    path
}

fn open(path: &Path) -> Store {
    Store::open(path, &OpenOptions::default(), QueueKind::Auto).unwrap()
}

fn ask<T: Send + 'static>(
    store: &Store,
    question: impl FnOnce(&mut Engine<cairn_store::device::file::FileDevice>) -> T + Send + 'static,
) -> T {
    let (sender, answer) = channel();
    store.query(question, move |got| sender.send(got).unwrap()).unwrap();
    answer.recv().unwrap().unwrap()
}

fn load(store: &Store) -> Result<LoadedPg, PersistError> {
    ask(store, |engine| load_pg(engine, PG))
}

fn object(n: u32) -> ObjectKey {
    ObjectKey::new(ObjectId {
        pool: PG.pool,
        hash: n.wrapping_mul(0x9e37_79b9),
        namespace: String::new(),
        key: String::new(),
        name: format!("object {n}"),
        snap: SnapId::HEAD,
    })
}

fn v(epoch: u32, version: u64) -> Version {
    Version { epoch: Epoch(epoch), version }
}

/// Part of a random transaction. What it changes depends on the state at that time.
#[derive(Clone, Debug)]
enum Part {
    Reset,
    Rewind(usize),
    Prepend(u64),
    Append(u32, u8),
    Trim(usize),
    Keep(u64),
    Drop(usize),
    Missing(u32, Option<u64>),
    Past(u32),
    Backfill(Option<u32>),
    /// First piece of an object, its last piece, or the removal of all pieces.
    Piece(u32, Option<bool>),
}

fn part() -> impl Strategy<Value = Part> {
    prop_oneof![
        1 => Just(Part::Reset),
        1 => (0..8usize).prop_map(Part::Rewind),
        1 => (1..6u64).prop_map(Part::Prepend),
        12 => (0..6u32, 1..4u8).prop_map(|(object, count)| Part::Append(object, count)),
        4 => (0..12usize).prop_map(Part::Trim),
        2 => (1..9u64).prop_map(Part::Keep),
        1 => (0..4usize).prop_map(Part::Drop),
        6 => (0..6u32, proptest::option::of(0..9u64)).prop_map(|(object, need)| Part::Missing(object, need)),
        2 => (0..4u32).prop_map(Part::Past),
        1 => proptest::option::of(0..6u32).prop_map(Part::Backfill),
        4 => (0..6u32, any::<Option<bool>>()).prop_map(|(object, is_last)| Part::Piece(object, is_last)),
    ]
}

/// Valid transaction made of these parts: the log stays in order, and the info matches it.
fn transaction(state: &PersistedPg, epoch: u32, parts: &[Part]) -> PgTransaction {
    let mut txn = PgTransaction {
        token: PersistToken(u64::from(epoch)),
        objects: Vec::new(),
        log: cairn_pg::LogChange::default(),
        requests: cairn_pg::RequestsChange::default(),
        missing: Vec::new(),
        info: state.info.clone(),
        past_intervals: None,
    };
    let mut next = state.log.head().version;
    let entries: Vec<Version> = state.log.iter().map(|entry| entry.version).collect();
    for part in parts {
        match part {
            Part::Reset => txn.log.reset_to = Some(v(epoch - 1, next)),
            Part::Rewind(cut) => {
                txn.log.rewind_to = entries.iter().rev().nth(*cut).copied().or(txn.log.rewind_to);
            }
            // Entries can be prepended only where the log was trimmed.
            Part::Prepend(count) if txn.log.reset_to.is_none() && !entries.is_empty() => {
                let tail = state.log.tail();
                let from = tail.version.saturating_sub(*count);
                let older = (from..tail.version).map(|n| entry(v(tail.epoch.0, n + 1), n as u32, epoch));
                txn.log.prepend = Some((v(tail.epoch.0.min(1), from), older.collect()));
            }
            Part::Prepend(_) => {}
            Part::Append(object, count) => {
                for _ in 0..*count {
                    next += 1;
                    txn.log.append.push(entry(v(epoch, next), *object, epoch));
                }
            }
            Part::Trim(keep) => {
                let versions = entries.iter().chain(txn.log.append.iter().map(|entry| &entry.version));
                txn.log.trim_to = versions.rev().nth(*keep).copied().or(txn.log.trim_to);
            }
            Part::Keep(n) => {
                let request = RequestId { client: *n, incarnation: 0, tid: u64::from(epoch) };
                let (version, result) =
                    (v(epoch, *n), (n % 2 == 0).then(|| bytes::Bytes::from_static(b"answer")));
                let (answered_below, kept_ms) = (*n, u64::from(epoch));
                // One request for each version, as in the log.
                txn.requests.keep.retain(|kept| kept.version != version);
                txn.requests.keep.push(KeptRequest { version, request, answered_below, result, kept_ms });
            }
            Part::Drop(at) => {
                txn.requests.drop = state.requests.iter().take(*at).map(|kept| kept.version).collect();
                txn.requests.forgotten_ms = Some(u64::from(epoch));
            }
            Part::Missing(n, need) => {
                let item = need.map(|need| {
                    let undone = (0..need % 3).map(|at| entry(v(epoch, need + 2 + at), *n, epoch)).collect();
                    MissingItem { undone, ..MissingItem::new(v(epoch, need + 1), Version::ZERO) }
                });
                txn.missing.push((object(*n), item));
            }
            Part::Past(n) => {
                let interval = |n| Interval {
                    first: Epoch(n),
                    last: Epoch(n + 1),
                    acting: vec![OsdId(1), OsdId(2)].into(),
                };
                let closed = (0..*n).map(interval).collect();
                txn.past_intervals = Some(cairn_pg::PastIntervals { closed, current: None });
            }
            Part::Piece(n, is_last) => {
                let (object, version, half) = (object(*n), v(epoch, 1), Progress::Data(4096));
                let first = Piece { next: Some(half.clone()), ..Piece::whole(Blob::default()) };
                let last = Piece { from: half, ..Piece::whole(Blob::default()) };
                txn.objects.push(match is_last {
                    Some(true) => StoreChange::Put { object, version, piece: last },
                    Some(false) => StoreChange::Put { object, version, piece: first },
                    None => StoreChange::Discard(object),
                });
            }
            Part::Backfill(to) => {
                txn.info.last_backfill = to.map_or(Position::Min, |n| Position::At(object(n)));
            }
        }
    }
    let mut after = state.clone();
    after.apply(&txn);
    txn.info.last_update = after.log.head();
    txn.info.log_tail = after.log.tail();
    txn.info.history.same_interval_since = Epoch(epoch);
    txn
}

fn entry(version: Version, n: u32, salt: u32) -> LogEntry {
    LogEntry {
        version,
        prior_version: Version::ZERO,
        object: object(n),
        kind: if n.is_multiple_of(3) { EntryKind::Delete } else { EntryKind::Modify },
        len_change: 0,
        request: n.is_multiple_of(2).then_some(RequestId {
            client: 7,
            incarnation: salt,
            tid: version.version,
        }),
        result: bytes::Bytes::from(vec![b'r'; (salt % 40) as usize]).into(),
        answered_below: u64::from(salt),
        dirty: None,
        note: cairn_pg::EntryNote::None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_group_is_loaded_as_its_transactions_mean(
        script in prop::collection::vec((prop::collection::vec(part(), 0..5), any::<bool>()), 1..40)
    ) {
        let dir = tempfile::tempdir().unwrap();
        let path = made(&dir);
        let mut store = open(&path);
        let mut model = PersistedPg::new(PgInfo::new(PG, Epoch(1), Epoch(1)));
        let mut writer = PgWriter::new(PG);
        for (step, (parts, reopen)) in script.iter().enumerate() {
            let txn = transaction(&model, step as u32 + 2, parts);
            let mut out = Transaction::default();
            writer.begin(&mut out);
            writer.write(&txn, &mut out);
            store.commit(out).unwrap();
            model.apply(&txn);
            if *reopen && step % 4 == 0 {
                store.close().unwrap();
                store = open(&path);
                match load(&store).unwrap() {
                    LoadedPg::Pg(loaded, continued) => {
                        writer = continued;
                        prop_assert_eq!(&loaded, &model);
                    }
                    LoadedPg::Litter => panic!("the group is there"),
                }
            }
        }
        store.close().unwrap();
        match load(&open(&path)).unwrap() {
            LoadedPg::Pg(loaded, _) => prop_assert_eq!(loaded, model),
            LoadedPg::Litter => panic!("the group is there"),
        }
    }
}

#[test]
fn an_ordinary_write_adds_one_entry_to_the_journal() {
    let mut writer = PgWriter::new(PG);
    let mut model = PersistedPg::new(PgInfo::new(PG, Epoch(1), Epoch(1)));
    for epoch in 2..12 {
        let txn = transaction(&model, epoch, &[Part::Append(1, 1)]);
        writer.write(&txn, &mut Transaction::default());
        model.apply(&txn);
    }
    let txn = transaction(&model, 12, &[Part::Append(1, 1), Part::Trim(10)]);
    let mut out = Transaction::default();
    writer.begin(&mut out);
    out.ops.clear();
    writer.write(&txn, &mut out);
    let [cairn_store::Op::Journal(_, change)] = &out.ops[..] else { panic!("{:?}", out.ops) };
    assert_eq!((change.entries.len(), change.end - change.first), (1, 10));
}

#[test]
fn a_removed_group_is_litter_until_it_is_swept_out() {
    let dir = tempfile::tempdir().unwrap();
    let path = made(&dir);
    let store = open(&path);
    let model = PersistedPg::new(PgInfo::new(PG, Epoch(1), Epoch(1)));
    let mut out = Transaction::default();
    let mut writer = PgWriter::new(PG);
    writer.begin(&mut out);
    writer.write(&transaction(&model, 2, &[Part::Append(1, 1)]), &mut out);
    out.ops.push(cairn_store::Op::edit(PG, object(1), cairn_store::Edit::Touch));
    store.commit(out).unwrap();
    store.commit(begin_removal(PG)).unwrap();
    store.close().unwrap();
    let store = open(&path);
    assert!(matches!(load(&store).unwrap(), LoadedPg::Litter));
}

fn superblock(born: Option<u32>) -> Superblock {
    Superblock {
        fsid: Fsid([7; 16]),
        uuid: OsdUuid([8; 16]),
        whoami: OsdId(4),
        born: born.map(Epoch),
        clean: born.map(|born| (Epoch(born), Epoch(born + 3))),
        incarnations: born.map(u64::from).into_iter().collect(),
    }
}

fn map(epoch: u32) -> OsdMap {
    let mut map = OsdMap::new(Fsid([7; 16]), Timestamp(u64::from(epoch)), CrushBlob::new(1, Vec::new()));
    map.epoch = Epoch(epoch);
    map
}

fn increment(epoch: u32) -> OsdMapIncremental {
    OsdMapIncremental::empty(Epoch(epoch), Fsid([7; 16]), Timestamp(u64::from(epoch)))
}

#[test]
fn maps_that_exceed_a_record_together_are_stored_without_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    // As an OSD has it at the level with upmaps.
    let options = OpenOptions { stops_at_refusal: true, ..OpenOptions::default() };
    let store = Store::open(&made(&dir), &options, QueueKind::Auto).unwrap();
    ask(&store, |engine| engine.upgrade()).unwrap();
    store.commit(create_host(&superblock(None))).unwrap();
    let large = |epoch| OsdMapIncremental {
        crush: Some(CrushBlob::new(epoch, vec![7; 200 << 10])),
        ..increment(epoch)
    };
    let mut writer = Writer::default();
    let mut steps = writer.maps_in_steps(Some(&map(1)), &[large(2)], Some(Epoch(1)));
    steps.extend(writer.maps_in_steps(Some(&map(25)), &(3..=25).map(large).collect::<Vec<_>>(), None));
    assert_eq!(steps.len(), 24);
    for (n, (step, _)) in steps.into_iter().enumerate() {
        store.commit(step).unwrap();
        let (first, changes) = ask(&store, load_host).unwrap().maps.unwrap();
        assert_eq!((first.epoch, changes.len()), (Epoch(1), n + 1));
    }
    let batch = ask(&store, move |engine| read_maps(engine, &writer.maps, Epoch(1))).unwrap();
    assert_eq!(batch.increments.len(), 5, "more would not fit into a message");
}

#[test]
fn the_host_comes_back_with_the_longest_run_of_maps_that_has_no_hole() {
    let dir = tempfile::tempdir().unwrap();
    let path = made(&dir);
    let store = open(&path);
    assert!(matches!(ask(&store, load_host).unwrap_err(), PersistError::NoSuperblock));
    store.commit(create_host(&superblock(None))).unwrap();
    let host = ask(&store, load_host).unwrap();
    assert_eq!(
        (host.superblock, host.maps, &host.writer.maps),
        (superblock(None), None, &MapsKept::default())
    );

    let mut kept = host.writer.maps;
    let mut keep = |full: Option<u32>, increments: std::ops::RangeInclusive<u32>, before: Option<u32>| {
        let increments: Vec<OsdMapIncremental> = increments.map(increment).collect();
        let full = full.map(map);
        let out = maps_transaction(&mut kept, full.as_ref(), &increments, before.map(Epoch));
        store.commit(out).unwrap();
    };
    #[allow(clippy::reversed_empty_ranges, reason = "none")]
    let none = 1..=0;
    keep(Some(5), 6..=20, None);
    keep(Some(30), 31..=40, None);
    keep(Some(35), none.clone(), None);
    let last = superblock(Some(9));
    store.commit(Transaction { ops: vec![superblock_op(&last)] }).unwrap();
    let host = ask(&store, load_host).unwrap();
    let (first, changes) = host.maps.unwrap();
    assert_eq!((host.superblock, &first), (last, &map(30)));
    assert_eq!(changes, (31..=40).map(increment).collect::<Vec<_>>());

    keep(None, none, Some(35));
    store.close().unwrap();
    let host = ask(&open(&path), load_host).unwrap();
    let (first, changes) = host.maps.unwrap();
    assert_eq!(first, map(35));
    assert_eq!(changes, (36..=40).map(increment).collect::<Vec<_>>());
    assert_eq!(host.writer.maps, kept);
}

#[test]
fn what_an_object_that_is_gone_has_is_not_answered_as_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&made(&dir));
    let mut out = Transaction::default();
    PgWriter::new(PG).begin(&mut out);
    store.commit(out).unwrap();
    let needed = [
        ReadNeeded::Extents { offset: 0, len: 10 },
        ReadNeeded::OmapKeys(vec![b"key".to_vec().into()]),
        ReadNeeded::OmapRange { after: b"a".to_vec().into(), prefix: b"b".to_vec().into(), max: 5 },
        ReadNeeded::OmapRange { after: b"".to_vec().into(), prefix: b"".to_vec().into(), max: 5 },
    ];
    let query = Query::Reads { object: object(1), needed: needed.into_iter().collect() };
    let answered = ask(&store, |engine| Answering::new(PG, query).step(engine)).unwrap();
    let Step::Done(QueryAnswer::Reads(results)) = answered else { panic!("{answered:?}") };
    assert_eq!(results.len(), 4);
    assert!(results.iter().all(|results| matches!(results, ReadResult::Unreadable)), "{results:?}");
    // Data is read by a separate request.
    let query =
        Query::Reads { object: object(1), needed: vec![ReadNeeded::Data { offset: 0, len: 10 }].into() };
    let (requests, reading) = Answering::new(PG, query).fast_reads().unwrap();
    let (sender, answer) = channel();
    let request = requests.into_iter().next().unwrap();
    store.read(request, move |got| sender.send(got).unwrap()).unwrap();
    let answered = reading.finish(vec![answer.recv().unwrap()]).unwrap();
    let Step::Done(QueryAnswer::Reads(results)) = answered else { panic!("{answered:?}") };
    assert!(matches!(results[..], [ReadResult::Unreadable]), "{results:?}");
}

#[test]
fn every_level_has_its_recorded_layout() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    cairn_core::kit::Schema::compare(&folder, "stored", |schema| {
        schema.add::<host::Stored>("superblock");
        schema.add::<OsdMap>("map");
        schema.add::<OsdMapIncremental>("increment");
        schema.add::<PgInfo>("info");
        schema.add::<LogEntry>("log entry");
        schema.add::<cairn_pg::PastIntervals>("past intervals");
        schema.add::<KeptRequest>("remembered request");
        schema.add::<(ObjectKey, MissingItem)>("missing object");
        schema.add::<crate::core::Remembered>("remembered answer");
    });
}

#[test]
fn a_map_keeps_the_old_form_until_the_level_rises_and_a_newer_one_is_not_called_damaged() {
    let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), CrushBlob::new(1, Vec::new()));
    assert_eq!(form::encode(&map)[0], 10);
    map.levels.cluster = cairn_types::Level(2);
    let mut bytes = form::encode(&map).to_vec();
    assert_eq!((bytes[0], form::decode::<OsdMap>(&bytes).unwrap()), (130, map));
    bytes[0] = 129 + cairn_types::Level::NEWEST.0;
    let source = form::decode::<OsdMap>(&bytes).unwrap_err();
    let error = PersistError::Form { what: "the map of e1".to_owned(), source }.to_string();
    assert!(error.starts_with("a newer cairn has written") && error.ends_with("install the newer one again"));
}
