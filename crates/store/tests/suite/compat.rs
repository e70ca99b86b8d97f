//! Tests the adapters for programs of earlier releases.

#![allow(deprecated)]

use bytes::Bytes;
use cairn_store::device::file::{FileDevice, FileMedium, QueueKind};
use cairn_store::device::sim::{Image, SimDevice};
use cairn_store::format::codec::Reader;
use cairn_store::limits::{QUEUE_BYTES_MAX, QUEUE_TRANSACTIONS_MAX};
use cairn_store::{
    CreateOptions, Edit, Engine, Op, OpenOptions, ReadRequest, Store, StoreError, SubmitError, Transaction,
};
use cairn_types::{ObjectId, PgId, PoolId, SnapId};
use std::sync::mpsc::{Sender, channel};
use tempfile::TempDir;

const PG: PgId = PgId { pool: PoolId(1), seed: 0 };

// Programs may share a device between threads.
const _: fn(&FileDevice) -> &dyn Sync = |device| device;

fn object() -> ObjectId {
    let (namespace, key) = (String::new(), String::new());
    ObjectId { pool: PG.pool, hash: 1, namespace, key, name: "a".into(), snap: SnapId::HEAD }
}

fn new_store() -> (TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let options = CreateOptions { store: [3; 16], log_bytes: Some(1 << 20), ..CreateOptions::default() };
    Engine::<SimDevice>::create(FileMedium::create(&path, 64 << 20).unwrap(), &options).unwrap();
    let store = Store::open(&path, &OpenOptions::default(), QueueKind::Auto).unwrap();
    store.commit(Transaction { ops: vec![Op::CreateCollection(PG)] }).unwrap();
    (dir, store)
}

fn write(data: impl Into<Bytes>) -> Transaction {
    let edit = Edit::Write { offset: 0, data: data.into(), checksums: None };
    Transaction { ops: vec![Op::edit(PG, object().into(), edit)] }
}

fn read() -> ReadRequest {
    ReadRequest { pg: PG, object: object().into(), offset: 0, len: 100, bypass_cache: false }
}

/// Keeps the store from answering later requests until the result is dropped.
fn pause(store: &Store) -> Sender<()> {
    let (resume, resumed) = channel();
    store.query(move |_| resumed.recv(), drop).unwrap();
    resume
}

#[test]
fn constructors_of_former_variants_edit_an_object() {
    let (_dir, store) = new_store();
    let commit = |op| store.commit(Transaction { ops: vec![op] }).unwrap();
    let stat = || store.stat(PG, &object()).unwrap();
    let omap = || store.omap_list(PG, &object(), None, 10).unwrap();

    commit(Op::Touch(PG, object()));
    assert_eq!(stat().size, 0);
    commit(Op::SetXattrs(PG, object(), vec![("a".into(), "1".into()), ("b".into(), "2".into())]));
    commit(Op::RemoveXattr(PG, object(), "a".into()));
    assert_eq!(stat().xattrs, [("b".into(), "2".into())].into());
    commit(Op::OmapSet(PG, object(), vec![("k".into(), "3".into()), ("l".into(), "4".into())]));
    commit(Op::OmapRemove(PG, object(), vec!["k".into()]));
    assert_eq!(omap(), [("l".into(), "4".into())]);
    commit(Op::OmapSetHeader(PG, object(), "header".into()));
    assert_eq!(stat().omap_header, "header");
    commit(Op::OmapClear(PG, object()));
    assert_eq!((omap(), stat().omap_header), (Vec::new(), Bytes::new()));
    commit(Op::Remove(PG, object()));
    assert_eq!(store.list(PG, None, 10).unwrap(), []);
}

#[test]
fn too_many_requests_are_returned_until_others_complete() {
    let (_dir, store) = new_store();
    store.commit(write("old")).unwrap();
    let (answer, answers) = channel();
    let paused = pause(&store);
    for _ in 0..QUEUE_TRANSACTIONS_MAX {
        let answer = answer.clone();
        store.try_read(read(), move |result| answer.send(result).unwrap()).unwrap();
    }
    assert!(matches!(store.try_read(read(), drop).unwrap_err().error, SubmitError::Busy));
    let rejected = store.try_submit(write("new"), drop).unwrap_err();
    assert!(matches!(rejected.error, SubmitError::Busy));

    drop((paused, answer));
    let data: Vec<Bytes> = answers.iter().map(|result| result.unwrap().data).collect();
    assert_eq!(data, vec!["old"; QUEUE_TRANSACTIONS_MAX]);
    let (done, committed) = channel();
    store.try_submit(rejected.request, move |result| done.send(result).unwrap()).unwrap();
    committed.recv().unwrap().unwrap();
    assert_eq!(store.fetch(read()).unwrap().data, "new");
}

#[test]
fn too_many_bytes_are_returned() {
    let (_dir, store) = new_store();
    let _paused = pause(&store);
    store.try_submit(write("x"), drop).unwrap();
    let error = store.try_submit(write(vec![0; QUEUE_BYTES_MAX]), drop).unwrap_err().error;
    assert!(matches!(error, SubmitError::Busy));
}

#[test]
fn a_closed_store_returns_the_request() {
    let (_dir, store) = new_store();
    store.close().unwrap();
    let rejected = store.try_submit(write("data"), drop).unwrap_err();
    assert!(matches!(rejected.error, SubmitError::Store(StoreError::Closed)));
    assert_eq!(rejected.request.payload_bytes(), 4);
}

#[test]
fn an_image_has_the_bytes_that_it_was_made_from() {
    let (image, mut content) = (Image::from_bytes(b"cairn"), [0; 5]);
    image.read(0, &mut content);
    assert_eq!((image.len_bytes(), &content), (5, b"cairn"));
}

#[test]
fn a_string_is_utf8_within_its_limit() {
    let string = |bytes: &'static [u8], limit| Reader::new(bytes.into()).string(limit).ok();
    assert_eq!(string(b"\x02\0\0\0abc", 2).as_deref(), Some("ab"));
    assert_eq!(string(b"\x02\0\0\0abc", 1), None);
    assert_eq!(string(b"\x01\0\0\0\xff", 2), None);
}
