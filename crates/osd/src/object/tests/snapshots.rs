//! Snapshots: what is preserved, what is read at a snapshot, and rollbacks.

use super::harness::{Cluster, PG, object};
use crate::core::{Query, QueryAnswer};
use crate::object::unpack;
use bytes::Bytes;
use cairn_core::kit::Rng;
use cairn_pg::Progress;
use cairn_store::{Edit, Op as StoreOp, Transaction};
use cairn_types::{ObjectId, ObjectKey, SnapId};
use cairn_wire::op::{ObjectDiff, Op, OpKind, OpOutput, SnapContext};
use cairn_wire::{ErrorCode, Payload, Segment};
use std::collections::BTreeMap;

/// Live snapshots, newest first.
fn context(ids: &[u64]) -> SnapContext {
    let ids: Vec<SnapId> = ids.iter().copied().map(SnapId).collect();
    SnapContext { seq: ids.first().map_or(0, |newest| newest.0), ids: ids.into(), since: 0 }
}

fn at(object: &ObjectKey, snap: u64) -> ObjectKey {
    ObjectKey::new(ObjectId { snap: SnapId(snap), ..ObjectId::clone(object) })
}

/// Content of an object as a client reads it; `None` if it does not exist.
fn read(cluster: &mut Cluster, object: &ObjectKey) -> Option<Bytes> {
    let outcome = cluster.one(object, OpKind::Read { offset: 0, len: 0 });
    match outcome.code {
        ErrorCode::OK => {
            Some(outcome.data.segments().first().map(Segment::data).cloned().unwrap_or_default())
        }
        code => {
            assert_eq!(code, ErrorCode::NOENT);
            None
        }
    }
}

#[test]
fn an_object_is_preserved_once_for_all_snapshots_since_its_last_change() {
    let mut cluster = Cluster::new();
    let id = object("o");
    cluster.write(&id, 0, vec![1; 8192]);
    cluster.snaps = context(&[5, 3]);
    cluster.write(&id, 4096, vec![2; 4096]);
    cluster.write(&id, 0, vec![3; 10]);
    // The second write found the object preserved, and read nothing but its state.
    assert_eq!(cluster.write(&id, 0, vec![4; 10]).rounds, 1);
    assert_eq!(cluster.state(&at(&id, 5)).snaps(), [SnapId(5), SnapId(3)]);
    for snap in [1, 3, 5] {
        assert_eq!(read(&mut cluster, &at(&id, snap)).unwrap(), vec![1; 8192]);
    }
    assert_eq!(read(&mut cluster, &at(&id, 6)).unwrap()[..11], [&[4; 10][..], &[1]].concat());
    // A change through a snapshot is refused.
    let write = OpKind::Write { offset: 0, len: 1 };
    assert_eq!(cluster.one(&at(&id, 5), write).code, ErrorCode::ROFS);
}

/// An object whose `snap_seq` is 0 is taken to share nothing, so its discards would not be priced.
#[test]
fn a_rollback_that_names_no_snapshots_leaves_an_object_that_is_newer_than_its_clone() {
    let mut cluster = Cluster::new();
    let id = object("o");
    cluster.write(&id, 0, vec![1; 8192]);
    cluster.snaps = context(&[5]);
    cluster.ok(&id, OpKind::Delete);
    cluster.snaps = context(&[]);
    cluster.ok(&id, OpKind::Rollback { snap: SnapId(5) });
    assert_eq!(cluster.state(&id).info.snap_seq, 5);
    cluster.write(&id, 0, vec![2; 8192]);
    assert_eq!(read(&mut cluster, &at(&id, 5)).unwrap(), vec![1; 8192]);
}

#[test]
fn an_object_that_did_not_exist_then_is_not_found_at_a_snapshot() {
    let mut cluster = Cluster::new();
    let id = object("o");
    cluster.snaps = context(&[2]);
    cluster.write(&id, 0, vec![1; 10]);
    assert_eq!(read(&mut cluster, &at(&id, 2)), None);
    cluster.snaps = context(&[4, 2]);
    cluster.ok(&id, OpKind::Delete);
    assert_eq!(read(&mut cluster, &id), None);
    assert_eq!(read(&mut cluster, &at(&id, 4)).unwrap(), vec![1; 10]);
    assert_eq!(read(&mut cluster, &at(&id, 2)), None);
    // A client that does not know the newest snapshot creates the object again. What was preserved stays.
    cluster.snaps = context(&[2]);
    cluster.write(&id, 0, vec![7; 5]);
    cluster.snaps = context(&[4, 2]);
    cluster.write(&id, 0, vec![8; 5]);
    assert_eq!(read(&mut cluster, &at(&id, 4)).unwrap(), vec![1; 10]);
}

#[test]
fn a_request_with_too_few_snapshots_is_to_be_sent_again() {
    let mut cluster = Cluster::new();
    let id = object("o");
    cluster.snaps = context(&[1]);
    cluster.write(&id, 0, vec![1; 10]);
    let all = context(&[5, 4, 3, 2, 1]);
    cluster.snaps = all.newest(2);
    assert_eq!(cluster.snaps, SnapContext { since: 3, ..context(&[5, 4]) });
    let outcome = cluster.write(&id, 0, vec![2; 10]);
    assert_eq!((outcome.code, outcome.results.len()), (ErrorCode::RESTART, 0));
    cluster.snaps = all.clone();
    assert_eq!(cluster.write(&id, 0, vec![2; 10]).code, ErrorCode::OK);
    assert_eq!(cluster.state(&at(&id, 5)).snaps().len(), 4);
    // Now the newest are enough.
    cluster.snaps = SnapContext { seq: 6, ids: vec![SnapId(6)].into(), since: 5 };
    assert_eq!(cluster.write(&id, 0, vec![3; 10]).code, ErrorCode::OK);
}

#[test]
fn an_object_with_omap_entries_cannot_be_preserved() {
    let mut cluster = Cluster::new();
    let id = object("o");
    let entries = vec![(Bytes::from_static(b"k"), Bytes::from_static(b"v"))];
    cluster.ok(&id, OpKind::OmapSet { entries: entries.into() });
    cluster.snaps = context(&[1]);
    assert_eq!(cluster.write(&id, 0, vec![1]).code, ErrorCode::OPNOTSUPP);
}

/// Copies all versions of an object into another store as recovery does, oldest first.
#[test]
fn a_recovered_object_shares_its_blocks_with_its_clones() {
    let (mut from, to) = (Cluster::new(), Cluster::new());
    let id = object("o");
    from.write(&id, 0, vec![1; 64 << 12]);
    for snap in 1..=5 {
        from.snaps = context(&(1..=snap).rev().collect::<Vec<_>>());
        from.write(&id, 4096 * snap, vec![snap as u8; 4096]);
    }
    // A clone in between is removed, as schedules do.
    from.store.commit(Transaction { ops: vec![StoreOp::edit(PG, at(&id, 3), Edit::Remove)] }).unwrap();
    for version in [1, 2, 4, 5, SnapId::HEAD.0].map(|snap| at(&id, snap)) {
        let (begin, step_bytes, lost) = (Progress::START, 1 << 20, Vec::new());
        let query = Query::Object { object: version.clone(), from: begin, step_bytes, lost };
        let QueryAnswer::Object(Some((number, piece))) = from.query(query) else { panic!() };
        let mut transaction = Transaction::default();
        unpack(&piece, PG, &version, number, &mut transaction).unwrap();
        to.store.commit(transaction).unwrap();
        assert_eq!(to.content(&version), from.content(&version));
        assert_eq!(to.state(&version), from.state(&version));
    }
    let used = |cluster: &Cluster| cluster.store.usage().unwrap().used_bytes;
    assert_eq!(used(&to), used(&from));
    assert!(used(&to) <= (64 + 5) << 12, "{}", used(&to));
}

fn diff(cluster: &mut Cluster, object: &ObjectKey, since: u64) -> ObjectDiff {
    let outcome = cluster.ok(object, OpKind::Diff { since: SnapId(since) });
    match &outcome.results[0].output {
        OpOutput::Diff(diff) => ObjectDiff::clone(diff),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_blocks_that_were_written_since_a_snapshot_differ() {
    let mut cluster = Cluster::new();
    let id = object("o");
    let (none, head) = (Vec::new, SnapId::HEAD);
    let absent =
        ObjectDiff { existed: false, exists: false, data: none().into(), zeros: none().into(), until: head };
    assert_eq!(diff(&mut cluster, &id, 0), absent);
    cluster.snaps = context(&[2]);
    cluster.write(&id, 0, vec![1; 5 * 4096 + 100]);
    cluster.snaps = context(&[7, 5, 2]);
    cluster.write(&id, 4096 + 10, vec![2; 10]);
    cluster.ok(&id, OpKind::Zero { offset: 3 * 4096, len: 4096 });
    // The last block is not whole, and is shared all the same.
    let all = ObjectDiff { exists: true, ..absent.clone() };
    let changed = ObjectDiff {
        existed: true,
        data: vec![(4096, 4096)].into(),
        zeros: vec![(3 * 4096, 4096)].into(),
        ..all.clone()
    };
    assert_eq!(diff(&mut cluster, &id, 5), changed);
    assert_eq!(diff(&mut cluster, &id, 7), changed);
    let data = vec![(0, 3 * 4096), (4 * 4096, 4096 + 100)].into();
    assert_eq!(diff(&mut cluster, &id, 2), ObjectDiff { data, ..all.clone() });
    // It was created after snapshot 2, and did not change between 5 and 7.
    assert_eq!(diff(&mut cluster, &at(&id, 1), 0), ObjectDiff { until: SnapId(2), ..absent.clone() });
    let data = vec![(0, 5 * 4096 + 100)].into();
    assert_eq!(diff(&mut cluster, &at(&id, 5), 2), ObjectDiff { data, until: SnapId(7), ..all.clone() });
    assert_eq!(
        diff(&mut cluster, &at(&id, 7), 5),
        ObjectDiff { existed: true, until: SnapId(7), ..all.clone() }
    );
    cluster.ok(&id, OpKind::Truncate { size: 4096 });
    let zeros = vec![(4096, 4 * 4096 + 100)].into();
    assert_eq!(diff(&mut cluster, &id, 7), ObjectDiff { existed: true, zeros, ..all.clone() });
    cluster.ok(&id, OpKind::Delete);
    let zeros = vec![(0, 5 * 4096 + 100)].into();
    assert_eq!(diff(&mut cluster, &id, 7), ObjectDiff { existed: true, zeros, ..absent });
    for (object, since) in [(id.clone(), SnapId::HEAD), (at(&id, 5), SnapId(5)), (at(&id, 5), SnapId(7))] {
        assert_eq!(cluster.one(&object, OpKind::Diff { since }).code, ErrorCode::INVAL);
    }
}

/// Checks the differences between all snapshots, and those to the object now.
fn check_diffs(
    cluster: &mut Cluster,
    id: &ObjectKey,
    then: &BTreeMap<u64, Option<Vec<u8>>>,
    now: &Option<Vec<u8>>,
) {
    let mut all: Vec<(u64, &Option<Vec<u8>>)> = vec![(0, &None)];
    all.extend(then.iter().map(|(snap, content)| (*snap, content)));
    all.push((SnapId::HEAD.0, now));
    for (n, (snap, new)) in all.iter().enumerate().skip(1) {
        for (since, old) in &all[..n] {
            let diff = diff(cluster, &at(id, *snap), *since);
            assert_eq!((diff.existed, diff.exists), (old.is_some(), new.is_some()));
            let new = new.as_deref().unwrap_or_default();
            let mut content = old.as_deref().unwrap_or_default().to_vec();
            content.resize(content.len().max(new.len()), 0);
            let range = |(offset, len): &(u64, u64)| *offset as usize..(offset + len) as usize;
            diff.zeros.iter().for_each(|zeros| content[range(zeros)].fill(0));
            diff.data.iter().for_each(|data| content[range(data)].copy_from_slice(&new[range(data)]));
            let (content, rest) = content.split_at(new.len());
            assert!(content == new && rest.iter().all(|byte| *byte == 0), "from {since} to {snap}");
            let same = all[n..].iter().take_while(|(later, _)| *later <= diff.until.0);
            assert!(same.into_iter().all(|(_, later)| later.as_deref().unwrap_or_default() == new));
        }
    }
}

/// Random requests with snapshots, against a model that knows the object at each snapshot for ever.
#[test]
fn every_snapshot_keeps_its_content() {
    let mut rng = Rng::new(7);
    for _ in 0..30 {
        let mut cluster = Cluster::new();
        let id = object("o");
        let mut now: Option<Vec<u8>> = None;
        let mut then: BTreeMap<u64, Option<Vec<u8>>> = BTreeMap::new();
        let mut newest = 0;
        for step in 0..60_u8 {
            if rng.one_in(4) {
                newest += rng.between(1, 3);
                then.insert(newest, now.clone());
                if then.len() > 5 {
                    let gone = *then.keys().nth(rng.below(5) as usize).unwrap();
                    then.remove(&gone);
                }
            }
            let live: Vec<u64> = then.keys().rev().copied().collect();
            cluster.snaps = SnapContext { seq: newest, ..context(&live) };
            let (offset, len) = (rng.below(20_000), rng.between(1, 9_000));
            let exists = now.is_some();
            let content = now.get_or_insert_default();
            let end = (offset + len) as usize;
            let op = match rng.below(8) {
                0..=3 => {
                    content.resize(content.len().max(end), 0);
                    content[offset as usize..end].fill(step);
                    cluster.write(&id, offset, vec![step; len as usize]);
                    continue;
                }
                4 => {
                    let end = end.min(content.len());
                    content[(offset as usize).min(end)..end].fill(0);
                    OpKind::Zero { offset, len }
                }
                5 => {
                    content.resize(offset as usize, 0);
                    OpKind::Truncate { size: offset }
                }
                6 => OpKind::Delete,
                _ => {
                    let Some((snap, old)) = then.iter().nth(rng.below(5) as usize) else {
                        now = now.filter(|_| exists);
                        continue;
                    };
                    now = old.clone();
                    cluster.ok(&id, OpKind::Rollback { snap: SnapId(*snap) });
                    continue;
                }
            };
            if !exists || op == OpKind::Delete {
                now = None;
            }
            let outcome = cluster.run(&id, vec![Op::from(op)], Payload::none());
            assert!([ErrorCode::OK, ErrorCode::NOENT].contains(&outcome.code), "{:?}", outcome.code);
            assert_eq!(read(&mut cluster, &id).as_deref(), now.as_deref(), "step {step}");
            for (snap, old) in &then {
                let found = read(&mut cluster, &at(&id, *snap));
                assert!(found.as_deref() == old.as_deref(), "step {step}, snapshot {snap}");
            }
            if step % 4 == 0 {
                check_diffs(&mut cluster, &id, &then, &now);
            }
        }
    }
}
