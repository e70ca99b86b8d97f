//! Damaged objects, as a scrub and other copies read them.

use crate::core::{Query, QueryAnswer};
use crate::object::tests::harness::{Cluster, PG, object};
use crate::object::{LOST_XATTR, VERSION_XATTR, encode_version, unpack};
use cairn_pg::{CopyState, ObjectKey, Piece, Progress, Version};
use cairn_store::{Edit, Op, Transaction};
use cairn_types::{Epoch, ObjectId, SnapId};
use cairn_wire::op::{OpKind, OpOutput, SnapContext};
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

const BLOCK: u64 = 4096;
const VERSION: Version = Version { epoch: Epoch(2), version: 7 };

fn put(cluster: &Cluster, id: &ObjectKey, op: Op) {
    let version = vec![(VERSION_XATTR.to_owned(), encode_version(VERSION))];
    cluster
        .store
        .commit(Transaction { ops: vec![op, Op::edit(PG, id.clone(), Edit::SetXattrs(version))] })
        .unwrap();
}

fn write(id: &ObjectKey, data: Vec<u8>) -> Op {
    Op::edit(PG, id.clone(), Edit::Write { offset: 0, data: data.into(), checksums: None })
}

fn scrub(cluster: &Cluster, id: &ObjectKey) -> CopyState {
    match cluster.query(Query::Scrub { object: id.clone() }) {
        QueryAnswer::Scrubbed(copy) => copy,
        other => panic!("{other:?}"),
    }
}

fn piece(cluster: &Cluster, id: &ObjectKey, offset: u64) -> Option<Piece> {
    piece_without(cluster, id, offset, Vec::new())
}

fn piece_without(cluster: &Cluster, id: &ObjectKey, offset: u64, lost: Vec<(u64, u64)>) -> Option<Piece> {
    let from = Progress::Data(offset);
    match cluster.query(Query::Object { object: id.clone(), from, step_bytes: 1 << 20, lost }) {
        QueryAnswer::Object(found) => found.map(|(_, piece)| piece),
        other => panic!("{other:?}"),
    }
}

#[test]
fn zeros_and_holes_have_the_same_digest() {
    let cluster = Cluster::new();
    let (zeros, hole, ones) = (object("zeros"), object("hole"), object("ones"));
    put(&cluster, &zeros, write(&zeros, vec![0; 700_001]));
    put(&cluster, &hole, Op::edit(PG, hole.clone(), Edit::Truncate { size: 700_001 }));
    put(&cluster, &ones, write(&ones, vec![1; 700_001]));
    assert_eq!(scrub(&cluster, &zeros), scrub(&cluster, &hole));
    assert_ne!(scrub(&cluster, &zeros), scrub(&cluster, &ones));
    assert_eq!(scrub(&cluster, &object("none")), CopyState::Absent);
}

/// An OSD of 80fdb4b4 hashes the data itself.
#[test]
fn the_digest_is_the_checksum_of_the_content() {
    let (cluster, id) = (Cluster::new(), object("a"));
    let content: Vec<u8> = (0..700_001_u32).map(|at| (at % 251) as u8).collect();
    put(&cluster, &id, write(&id, content.clone()));
    let CopyState::Read { digest, .. } = scrub(&cluster, &id) else { panic!("it can be read") };
    assert_eq!(digest, crc32fast::hash(&[vec![0; 4], content].concat()));
}

#[test]
fn a_shared_block_is_read_once_and_its_damage_found_in_every_version() {
    let (cluster, head) = (Cluster::new(), object("a"));
    cluster.store.query(|engine| engine.upgrade().unwrap(), drop).unwrap();
    put(&cluster, &head, write(&head, (1..=256_u64).flat_map(|n| n.to_le_bytes().repeat(512)).collect()));
    let clones =
        (1..=19).map(|snap| ObjectKey::new(ObjectId { snap: SnapId(snap), ..ObjectId::clone(&head) }));
    let versions: Vec<ObjectKey> = clones.chain([head.clone()]).collect();
    for (block, clone) in (0..19).zip(&versions) {
        put(&cluster, clone, Op::edit(PG, clone.clone(), Edit::Clone { source: head.clone() }));
        let edit = Edit::Write { offset: block * BLOCK, data: vec![9; 4_096].into(), checksums: None };
        put(&cluster, &head, Op::edit(PG, head.clone(), edit));
    }
    let damage = |id: &ObjectKey| match scrub(&cluster, id) {
        CopyState::Read { damaged, .. } => damaged,
        other => panic!("{other:?}"),
    };
    assert!(versions.iter().all(|id| damage(id).is_empty()));
    assert_eq!(cluster.store.counters().unwrap().read_bytes, (256 + 19) * BLOCK);

    let path = cluster.dir.path().join("store");
    let (stored, file) = (std::fs::read(&path).unwrap(), OpenOptions::new().write(true).open(&path).unwrap());
    let block = 201_u64.to_le_bytes().repeat(512);
    let at =
        stored.as_chunks::<{ BLOCK as usize }>().0.iter().position(|found| found[..] == block[..]).unwrap()
            as u64;
    file.write_all_at(b"rotten", at * BLOCK).and_then(|()| file.sync_all()).unwrap();
    versions.iter().for_each(|id| assert_eq!(damage(id), [(200 * BLOCK, BLOCK)], "{id}"));
}

#[test]
fn damaged_blocks_are_named_and_the_others_can_be_sent() {
    let cluster = Cluster::new();
    let id = object("a");
    let content: Vec<u8> = (0..256_u64).flat_map(|block| (block + 1).to_le_bytes().repeat(512)).collect();
    put(&cluster, &id, write(&id, content.clone()));
    let path = cluster.dir.path().join("store");
    let (stored, file) = (std::fs::read(&path).unwrap(), OpenOptions::new().write(true).open(&path).unwrap());
    for damaged in [3, 4, 200] {
        let block = &content[damaged * BLOCK as usize..][..BLOCK as usize];
        let mut blocks = stored.as_chunks::<{ BLOCK as usize }>().0.iter();
        let at = blocks.position(|found| found == block).expect("it is in place") as u64;
        file.write_all_at(b"rotten", at * BLOCK + 99).unwrap();
    }
    file.sync_all().unwrap();

    let CopyState::Read { version, len, damaged, .. } = scrub(&cluster, &id) else {
        panic!("it can be read")
    };
    assert_eq!((version, len), (VERSION, 256 * BLOCK));
    assert_eq!(damaged, [(3 * BLOCK, 2 * BLOCK), (200 * BLOCK, BLOCK)]);

    let mut from = 0;
    for (end, next) in [(3, 5), (200, 201), (256, 256)] {
        let piece = piece(&cluster, &id, from).expect("the blocks before the damage");
        assert_eq!(piece.next, (end < 256).then_some(Progress::Data(end * BLOCK)));
        let sent: Vec<u8> = piece.data.data.segments().iter().flat_map(|part| part.data().to_vec()).collect();
        assert_eq!(sent, content[from as usize..(end * BLOCK) as usize]);
        if end < 256 {
            assert!(self::piece(&cluster, &id, end * BLOCK).is_none(), "the damaged block");
        }
        from = next * BLOCK;
    }

    // A copy without the blocks that nobody has says which these are.
    let lost = vec![(3 * BLOCK, 2 * BLOCK), (200 * BLOCK, BLOCK)];
    let whole = piece_without(&cluster, &id, 0, lost).expect("all other blocks");
    assert_eq!(whole.next, None);
    let copy = object("copy");
    let mut change = Transaction::default();
    unpack(&whole, PG, &copy, VERSION, &mut change).unwrap();
    cluster.store.commit(change).unwrap();
    let CopyState::Read { damaged, has_lost, .. } = scrub(&cluster, &copy) else { panic!("it can be read") };
    assert!(damaged.is_empty() && has_lost);

    // It also says so to whoever has got the beginning from a copy that knows nothing of it.
    let (mixed, mut change) = (object("mixed"), Transaction::default());
    for piece in [piece(&cluster, &id, 0), piece(&cluster, &copy, 3 * BLOCK)] {
        unpack(&piece.expect("a piece"), PG, &mixed, VERSION, &mut change).unwrap();
    }
    cluster.store.commit(change).unwrap();
    assert_eq!(scrub(&cluster, &mixed), scrub(&cluster, &copy));
}

/// What was lost is a hole, so the two versions look the same there.
#[test]
fn a_part_that_the_older_version_has_lost_differs() {
    let (mut cluster, id) = (Cluster::new(), object("o"));
    cluster.write(&id, BLOCK, vec![1; BLOCK as usize]);
    cluster.snaps = SnapContext { seq: 1, ids: vec![SnapId(1)].into(), since: 0 };
    cluster.write(&id, BLOCK, vec![2; BLOCK as usize]);
    let clone = ObjectKey::new(ObjectId { snap: SnapId(1), ..ObjectId::clone(&id) });
    let lost = vec![(LOST_XATTR.to_owned(), vec![1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 16, 0, 0].into())];
    cluster.store.commit(Transaction { ops: vec![Op::edit(PG, clone, Edit::SetXattrs(lost))] }).unwrap();
    let outcome = cluster.ok(&id, OpKind::Diff { since: SnapId(1) });
    let OpOutput::Diff(diff) = &outcome.results[0].output else { panic!("a diff") };
    assert_eq!((&diff.data[..], &diff.zeros[..]), (&[(BLOCK, BLOCK)][..], &[(0, BLOCK)][..]));
}
