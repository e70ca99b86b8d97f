//! Tests the store on a file, with many threads.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{channel, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_store::device::BlockingDevice;
use cairn_store::device::file::{Access, FileMedium, QueueKind};
use cairn_store::device::sim::SimDevice;
use cairn_store::fsck::{self, FsckOptions};
use cairn_store::limits::QUEUE_TRANSACTIONS_MAX;
use cairn_store::{
    CreateOptions, Edit, Engine, Op, OpenOptions, RawError, ReadRequest, Store, StoreError, Transaction,
};
use cairn_types::{ObjectId, ObjectKey, PgId, PoolId, SnapId};

const BLOCK: u64 = 4096;
const PG: PgId = PgId { pool: PoolId(1), seed: 0 };
const KINDS: [QueueKind; 2] = [QueueKind::Auto, QueueKind::Threads];

fn object(name: &str) -> ObjectKey {
    ObjectKey::new(ObjectId {
        pool: PoolId(1),
        hash: crc32fast::hash(name.as_bytes()),
        namespace: String::new(),
        key: String::new(),
        name: name.to_owned(),
        snap: SnapId::HEAD,
    })
}

fn made(dir: &tempfile::TempDir, len_bytes: u64) -> PathBuf {
    let path = dir.path().join("store");
    let medium: Arc<dyn BlockingDevice> = FileMedium::create(&path, len_bytes).unwrap();
    let options = CreateOptions { store: [3; 16], log_bytes: Some(1 << 20), ..CreateOptions::default() };
    Engine::<SimDevice>::create(medium, &options).unwrap();
    path
}

fn open(path: &Path, kind: QueueKind) -> Store {
    Store::open(path, &OpenOptions::default(), kind).unwrap()
}

fn write(name: &str, offset: u64, data: impl Into<Bytes>) -> Transaction {
    let (object, data) = (object(name), data.into());
    Transaction { ops: vec![Op::edit(PG, object, Edit::Write { offset, data, checksums: None })] }
}

fn make_collection(store: &Store) {
    store.commit(Transaction { ops: vec![Op::CreateCollection(PG)] }).unwrap();
}

fn content(store: &Store, name: &str) -> Bytes {
    let request = ReadRequest { pg: PG, object: object(name), offset: 0, len: u64::MAX, bypass_cache: false };
    store.fetch(request).unwrap().data
}

fn assert_clean(path: &Path) {
    let medium: Arc<dyn BlockingDevice> = FileMedium::open(path, Access::ReadOnly).unwrap();
    let options = FsckOptions { deep: true, repair: false };
    let report = fsck::check(&medium, &options, &mut |_, _| {}).unwrap();
    assert!(report.is_clean(), "{report}");
}

#[test]
fn an_idle_store_writes_logged_data_in_place() {
    for kind in KINDS {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&made(&dir, 64 << 20), kind);
        make_collection(&store);
        store.commit(write("object", 0, vec![1; BLOCK as usize])).unwrap();
        let is_in_place = || {
            let (done, answer) = channel();
            store
                .query(|engine| engine.counters().writeback_bytes, move |bytes| drop(done.send(bytes)))
                .unwrap();
            answer.recv().unwrap().unwrap() == BLOCK
        };
        // Each query interrupts the pause, so leave long intervals.
        let mut looks = 0;
        while !is_in_place() {
            looks += 1;
            assert!(looks < 40, "{kind:?}");
            std::thread::sleep(Duration::from_millis(500));
        }
        assert_eq!(content(&store, "object"), vec![1; BLOCK as usize]);
    }
}

#[test]
fn writers_and_readers_share_a_store_and_it_opens_again() {
    for kind in KINDS {
        let dir = tempfile::tempdir().unwrap();
        let path = made(&dir, 64 << 20);
        let store = open(&path, kind);
        make_collection(&store);
        std::thread::scope(|scope| {
            for writer in 0..4_u8 {
                let store = store.clone();
                scope.spawn(move || {
                    let name = format!("object-{writer}");
                    for round in 0..60_u8 {
                        let byte = writer * 60 + round;
                        // Small writes, and some that go to newly allocated blocks.
                        let len = if round % 10 == 9 { 32 * BLOCK } else { 2 * BLOCK };
                        store.commit(write(&name, 0, vec![byte; len as usize])).unwrap();
                        let read = content(&store, &name);
                        assert!(read[..len as usize].iter().all(|found| *found == byte), "{kind:?} {name}");
                    }
                });
            }
            for _ in 0..2 {
                let store = store.clone();
                scope.spawn(move || {
                    for round in 0..200 {
                        let name = format!("object-{}", round % 4);
                        let request = ReadRequest {
                            pg: PG,
                            object: object(&name),
                            offset: 0,
                            len: 2 * BLOCK,
                            bypass_cache: false,
                        };
                        // A read never mixes two writes.
                        if let Ok(read) = store.fetch(request) {
                            assert!(read.data.iter().all(|byte| *byte == read.data[0]));
                        }
                    }
                });
            }
        });
        assert_eq!(store.counters().unwrap().transactions, 241);
        let before: BTreeMap<u8, Bytes> =
            (0..4).map(|writer| (writer, content(&store, &format!("object-{writer}")))).collect();
        store.close().unwrap();
        assert!(matches!(store.usage(), Err(StoreError::Closed)));
        assert_clean(&path);

        let store = open(&path, kind);
        assert_eq!(store.collections().unwrap(), [PG]);
        assert_eq!(store.list(PG, None, 10).unwrap().len(), 4);
        assert_eq!(store.usage().unwrap().log_used_bytes, 0, "closing makes a checkpoint");
        for (writer, data) in before {
            assert_eq!(content(&store, &format!("object-{writer}")), data);
        }
    }
}

#[test]
fn completions_come_in_order_and_may_submit_more() {
    let dir = tempfile::tempdir().unwrap();
    let path = made(&dir, 64 << 20);
    let store = open(&path, QueueKind::Auto);
    make_collection(&store);
    let order = Arc::new(Mutex::new(Vec::new()));
    let (done, finished) = channel();
    for number in 0..300_u64 {
        let (order, done, again) = (Arc::clone(&order), done.clone(), store.clone());
        store
            .submit(write("object", number * BLOCK, vec![1; BLOCK as usize]), move |result| {
                result.unwrap();
                order.lock().unwrap().push(number);
                again
                    .submit(write("second", number * 16, vec![2; 16]), move |result| {
                        done.send(result.is_ok()).unwrap();
                    })
                    .unwrap();
            })
            .unwrap();
    }
    drop(done);
    assert_eq!(finished.iter().filter(|is_ok| *is_ok).count(), 300);
    assert!(order.lock().unwrap().is_sorted());
    let counters = store.counters().unwrap();
    assert!(counters.records < counters.transactions, "what waits shares records: {counters:?}");
    let refused =
        store.commit(Transaction { ops: vec![Op::edit(PG, object("none"), Edit::Remove)] }).unwrap_err();
    assert!(refused.to_string().contains("does not exist"), "{refused}");
}

#[test]
fn queries_run_on_the_store_thread_and_fail_after_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&made(&dir, 16 << 20), QueueKind::Auto);
    make_collection(&store);
    store.commit(write("a", 0, "content")).unwrap();
    let (answers, received) = channel();
    let reads = answers.clone();
    let clone = store.clone();
    let question = |engine: &mut Engine<_>| engine.stat(PG, &object("a")).unwrap().size;
    store
        .query(question, move |size| {
            let request = ReadRequest {
                pg: PG,
                object: object("a"),
                offset: 0,
                len: size.unwrap(),
                bypass_cache: false,
            };
            clone.read(request, move |read| reads.send(read.unwrap().data).unwrap()).unwrap();
        })
        .unwrap();
    assert_eq!(received.recv().unwrap(), "content");
    store.close().unwrap();
    let refused = store.query(
        |engine| engine.usage(),
        move |usage| {
            answers.send(Bytes::from(usage.unwrap_err().to_string())).unwrap();
        },
    );
    assert!(matches!(refused, Err(StoreError::Closed)));
    assert_eq!(received.recv().unwrap(), "the store is closed");
}

#[test]
fn more_requests_than_the_engine_takes_wait_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let path = made(&dir, 64 << 20);
    let store = open(&path, QueueKind::Auto);
    make_collection(&store);
    // A completion that blocks the thread, so that the queue fills up.
    let (go, gate) = sync_channel::<()>(0);
    let (entered, held) = sync_channel(1);
    let (again, (told, follow_up)) = (store.clone(), channel());
    store
        .submit(write("object", 0, vec![1; 16]), move |_| {
            entered.send(()).unwrap();
            gate.recv().unwrap();
            again.query(|engine| engine.unfinished(), move |count| told.send(count).unwrap()).unwrap();
        })
        .unwrap();
    held.recv().unwrap();
    let (done, answers) = channel();
    for number in 0..3 * QUEUE_TRANSACTIONS_MAX {
        let done = done.clone();
        store
            .submit(write("object", 0, vec![2; 16]), move |result| {
                done.send(result.map(|()| number)).unwrap()
            })
            .unwrap();
    }
    drop(done);
    go.send(()).unwrap();
    assert!(answers.iter().map(Result::unwrap).eq(0..3 * QUEUE_TRANSACTIONS_MAX));
    assert_eq!(follow_up.recv().unwrap().unwrap(), 0, "the query of a completion comes before them");
}

#[test]
fn closing_completes_pending_requests_and_releases_the_device() {
    for kind in KINDS {
        let dir = tempfile::tempdir().unwrap();
        let path = made(&dir, 64 << 20);
        let store = open(&path, kind);
        make_collection(&store);
        assert!(Store::open(&path, &OpenOptions::default(), kind).is_err(), "it is open");
        let answered = Arc::new(AtomicUsize::new(0));
        for number in 0..500 {
            let answered = Arc::clone(&answered);
            store
                .submit(write("object", number * BLOCK, vec![7; BLOCK as usize]), move |result| {
                    result.unwrap();
                    answered.fetch_add(1, Ordering::SeqCst);
                })
                .unwrap();
        }
        store.close().unwrap();
        store.close().unwrap();
        assert_eq!(answered.load(Ordering::SeqCst), 500);
        assert!(matches!(store.submit(Transaction::default(), |_| {}), Err(StoreError::Closed)));
        // The old handle still exists.
        let second = open(&path, kind);
        assert_eq!(content(&second, "object"), vec![7; 500 * BLOCK as usize]);
        drop(second);
        drop(open(&path, kind));
        assert_clean(&path);
    }
}

#[test]
fn a_panic_on_its_thread_stops_the_store_and_is_reported_to_all_callers() {
    let dir = tempfile::tempdir().unwrap();
    let path = made(&dir, 64 << 20);
    let store = open(&path, QueueKind::Auto);
    make_collection(&store);
    let (go, gate) = sync_channel::<()>(0);
    store
        .submit(write("object", 0, vec![1; 16]), move |_| {
            gate.recv().unwrap();
            panic!("a completion that is wrong");
        })
        .unwrap();
    let (done, answers) = channel();
    for number in 0..20 {
        let done = done.clone();
        store.submit(write("object", number, vec![2; 16]), move |result| done.send(result).unwrap()).unwrap();
    }
    drop(done);
    go.send(()).unwrap();
    // A record may have been in flight and acknowledged at the same moment. Rejected transactions state the
    // reason.
    let answers: Vec<_> = answers.iter().collect();
    assert_eq!(answers.len(), 20);
    for error in answers.into_iter().filter_map(Result::err) {
        assert!(error.to_string().contains("a completion that is wrong"), "{error}");
    }
    for _ in 0..2 {
        let error = store.commit(write("object", 0, vec![3; 16])).unwrap_err();
        assert!(error.to_string().contains("a completion that is wrong"), "{error}");
    }
    assert!(matches!(store.usage(), Err(StoreError::Poisoned(_))));
    assert!(matches!(store.close(), Err(StoreError::Poisoned(_))));
    // What was in flight may have become durable. Later transactions have not.
    let first = content(&open(&path, QueueKind::Auto), "object")[0];
    assert!(first == 1 || first == 2, "{first}");
}

#[test]
fn a_file_without_a_store_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("none");
    let failure = |path: &Path| Store::open(path, &OpenOptions::default(), QueueKind::Auto).unwrap_err();
    assert!(failure(&path).to_string().contains("none"));
    std::fs::write(&path, vec![0; 8 << 20]).unwrap();
    assert!(matches!(failure(&path), StoreError::NotAStore));
}

#[test]
fn an_object_with_more_omap_entries_than_fit_in_a_transaction_is_cleared_and_removed() {
    const ENTRIES: u32 = 80_000;
    let dir = tempfile::tempdir().unwrap();
    let path = made(&dir, 512 << 20);
    let store = open(&path, QueueKind::Auto);
    make_collection(&store);
    let fill = || {
        for first in (0..ENTRIES).step_by(1000) {
            let entries = (first..first + 1000)
                .map(|key| (Bytes::copy_from_slice(&key.to_be_bytes()), Bytes::from_static(b"value")))
                .collect();
            store
                .commit(Transaction { ops: vec![Op::edit(PG, object("index"), Edit::OmapSet(entries))] })
                .unwrap();
        }
    };
    let listed = || store.omap_list(PG, &object("index"), None, usize::MAX).map(|all| all.len());
    fill();
    assert_eq!(listed().unwrap(), ENTRIES as usize);
    store.commit(Transaction { ops: vec![Op::edit(PG, object("index"), Edit::OmapClear)] }).unwrap();
    assert_eq!(listed().unwrap(), 0);
    fill();
    store.commit(Transaction { ops: vec![Op::edit(PG, object("index"), Edit::Remove)] }).unwrap();
    assert!(listed().is_err(), "it is gone");
    store.close().unwrap();
    assert_clean(&path);
    let index_bytes = open(&path, QueueKind::Auto).usage().unwrap().index_used_bytes;
    assert!(index_bytes < 4096, "{index_bytes} bytes of entries are left");
}

#[test]
fn the_device_can_be_measured_while_the_store_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let path = made(&dir, 256 << 20);
    let store = open(&path, QueueKind::Auto);
    make_collection(&store);
    store.commit(write("before", 0, vec![1; 8 << 20])).unwrap();
    let (free, is_over) = (store.usage().unwrap().free_bytes, AtomicBool::new(false));
    let (speeds, writes) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut writes = 0_u64;
            while !is_over.load(Ordering::Relaxed) {
                store.commit(write("during", writes % 256 * BLOCK, vec![writes as u8; 4096])).unwrap();
                writes += 1;
            }
            writes
        });
        let speeds = store.measure_device(Duration::from_millis(120), || true).unwrap();
        is_over.store(true, Ordering::Relaxed);
        (speeds, writer.join().unwrap())
    });
    let loads: Vec<_> = speeds.iter().map(|speed| (speed.is_write, speed.block_bytes)).collect();
    let each = |is_write| [(is_write, 4096), (is_write, 4096), (is_write, 1 << 20)];
    assert_eq!(loads, [each(true), each(false)].concat());
    assert!(speeds.iter().all(|speed| speed.ops > 0 && !speed.elapsed.is_zero()), "{speeds:?}");
    // The measurement does not affect stored data, and its space is free again.
    assert_eq!(content(&store, "before"), vec![1; 8 << 20]);
    let last = content(&store, "during");
    let newest = (writes - 1) % 256 * BLOCK;
    assert_eq!(last[newest as usize], (writes - 1) as u8);
    store.request_checkpoint().unwrap();
    while store.is_checkpointing().unwrap() {
        std::thread::sleep(Duration::from_millis(5));
    }
    let kept = writes.min(256) * BLOCK;
    assert_eq!(store.usage().unwrap().free_bytes, free - kept);
    // When the result is no longer wanted, the measurement ends at once.
    let stopped = store.measure_device(Duration::from_secs(60), || false);
    assert!(matches!(stopped, Err(RawError::Stopped)), "{stopped:?}");
    store.close().unwrap();
    drop(store);
    assert_clean(&path);
}
