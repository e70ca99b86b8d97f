//! Objects with many clones, as snapshots of a disk leave them.

use bytes::Bytes;
use cairn_store::device::BlockingDevice;
use cairn_store::device::file::{Access, FileMedium, QueueKind};
use cairn_store::device::sim::SimDevice;
use cairn_store::fsck::{self, FsckOptions};
use cairn_store::{CreateOptions, Edit, Engine, Op, OpenOptions, ReadRequest, Store, Transaction};
use cairn_types::{ObjectId, ObjectKey, PgId, PoolId, SnapId};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

const BLOCK: u64 = 4096;
const BLOCKS: u64 = 1024;
const PG: PgId = PgId { pool: PoolId(1), seed: 0 };

/// An object, or its clone for a snapshot.
fn object(snap: SnapId) -> ObjectKey {
    let name = "rbd_data.1234567890ab.0000000000000000".into();
    ObjectKey::new(ObjectId {
        pool: PoolId(1),
        hash: 7,
        namespace: String::new(),
        key: String::new(),
        name,
        snap,
    })
}

fn write(offset: u64, byte: u8, len: u64) -> Op {
    let data = vec![byte; len as usize].into();
    Op::edit(PG, object(SnapId::HEAD), Edit::Write { offset, data, checksums: None })
}

/// Bytes of the index at a new checkpoint.
fn index_bytes(store: &Store) -> u64 {
    loop {
        let (done, answer) = channel();
        let look = |engine: &mut Engine<_>| {
            engine.request_checkpoint();
            engine.usage()
        };
        store.query(look, move |usage| drop(done.send(usage))).unwrap();
        let usage = answer.recv().unwrap().unwrap();
        if usage.index_used_bytes == usage.index_settled_bytes {
            return usage.index_settled_bytes;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn assert_clean(path: &Path) {
    let medium: Arc<dyn BlockingDevice> = FileMedium::open(path, Access::ReadOnly).unwrap();
    let report = fsck::check(&medium, &FsckOptions { deep: true, repair: false }, &mut |_, _| {}).unwrap();
    assert!(report.is_clean(), "{report}");
}

/// A disk that is written everywhere between its snapshots has a clone of each object for each. The index is a
/// hundredth of the store, so a clone may take only a little of it.
#[test]
fn a_clone_takes_little_of_the_index_and_gives_it_back() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let medium: Arc<dyn BlockingDevice> = FileMedium::create(&path, 1 << 30).unwrap();
    Engine::<SimDevice>::create(medium, &CreateOptions::default()).unwrap();
    let store = Store::open(&path, &OpenOptions::default(), QueueKind::Auto).unwrap();
    store.commit(Transaction { ops: vec![Op::CreateCollection(PG), write(0, 1, BLOCKS * BLOCK)] }).unwrap();
    let before = index_bytes(&store);
    let count = std::env::var("CAIRN_CLONES").map_or(300, |count| count.parse().unwrap());
    let at = |n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15) % BLOCKS * BLOCK;
    let (mut first, mut second) = (Duration::ZERO, Duration::ZERO);
    for n in 1..=count {
        let begun = Instant::now();
        let clone = Op::edit(PG, object(SnapId(n)), Edit::Clone { source: object(SnapId::HEAD) });
        store.commit(Transaction { ops: vec![clone, write(at(n), n as u8, BLOCK)] }).unwrap();
        first += begun.elapsed();
        let begun = Instant::now();
        store.commit(Transaction { ops: vec![write(at(n), n as u8, BLOCK)] }).unwrap();
        second += begun.elapsed();
    }
    let each = (index_bytes(&store) - before) / count;
    println!("{count} clones take {each} bytes of the index each");
    println!("first write {:.0?}, second write {:.0?}", first / count as u32, second / count as u32);
    assert!(each < 2_560, "{each} bytes of the index for each clone");

    // Clones go in any order, and the others keep their content.
    let content = |store: &Store, snap| -> Bytes {
        store
            .fetch(ReadRequest {
                pg: PG,
                object: object(snap),
                offset: 0,
                len: u64::MAX,
                bypass_cache: false,
            })
            .unwrap()
            .data
    };
    let last = content(&store, SnapId(count));
    for n in (1..count).rev().step_by(2).chain((1..count).rev().skip(1).step_by(2)) {
        store.commit(Transaction { ops: vec![Op::edit(PG, object(SnapId(n)), Edit::Remove)] }).unwrap();
    }
    assert!(content(&store, SnapId(count)) == last);
    store.commit(Transaction { ops: vec![Op::edit(PG, object(SnapId(count)), Edit::Remove)] }).unwrap();
    // What the object itself has written is in places of its own.
    let after = index_bytes(&store);
    assert!(after < before + 32 * 1024, "{before} bytes of the index before, {after} after");
    store.close().unwrap();
    assert_clean(&path);
}
