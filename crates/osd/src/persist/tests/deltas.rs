//! Deltas between two real stores.

use crate::core::{Query, QueryAnswer};
use crate::object::tests::harness::{Cluster, PG, object};
use crate::object::{BadChange, Footprint, unpack};
use cairn_core::kit::Rng;
use cairn_pg::{Base, Patch, Piece, Progress, Version};
use cairn_store::{Edit, Op, Transaction};
use cairn_types::{ObjectKey, SnapId, subtract};
use cairn_wire::op::{OpKind, SnapContext};
use cairn_wire::{Payload, Segment};
use std::os::unix::fs::FileExt;

const BLOCK: u64 = 4096;

fn snapshot(cluster: &mut Cluster) {
    let seq = cluster.snaps.seq + 1;
    cluster.snaps =
        SnapContext { seq, ids: (1..=seq).rev().map(SnapId).collect::<Vec<_>>().into(), since: 0 };
}

fn delta(cluster: &Cluster, id: &ObjectKey, from: Progress, step_bytes: usize) -> (Version, Piece) {
    match cluster.query(Query::Delta { object: id.clone(), from, step_bytes, patch: None }) {
        QueryAnswer::Object(Some(found)) => found,
        other => panic!("{other:?}"),
    }
}

fn has(cluster: &Cluster, id: &ObjectKey, bases: &[Base], reads_data: bool) -> bool {
    let answer = cluster.query(Query::Bases { object: id.clone(), bases: bases.to_vec(), reads_data });
    matches!(answer, QueryAnswer::Bases { are_usable: true })
}

fn used(cluster: &Cluster) -> u64 {
    cluster.store.usage().unwrap().used_bytes
}

/// Copies all versions into a new store, and compares them. Returns it with the bytes of data that were sent.
fn backfill(from: &Cluster, step_bytes: usize) -> (Cluster, u64) {
    let (to, mut sent) = (Cluster::new(), 0);
    for id in from.store.list(PG, None, 1_000).unwrap().into_iter().map(ObjectKey::new) {
        let mut next = Some(Progress::START);
        while let Some(at) = next {
            let (version, piece) = delta(from, &id, at, step_bytes);
            assert!(piece.bases.is_empty() || has(&to, &id, &piece.bases, true));
            let mut transaction = Transaction::default();
            unpack(&piece, PG, &id, version, &mut transaction).unwrap();
            to.store.commit(transaction).unwrap();
            sent += piece.data.data.len() as u64;
            next = piece.next;
        }
        let extents = |cluster: &Cluster| cluster.store.extents(PG, &id, 0, u64::MAX).unwrap();
        assert!(to.content(&id) == from.content(&id), "{id}");
        assert_eq!((to.state(&id), extents(&to)), (from.state(&id), extents(from)));
    }
    (to, sent)
}

#[test]
fn nineteen_snapshots_move_what_is_stored() {
    for changed in [1, 10, 50, 400] {
        let (mut from, id) = (Cluster::new(), object("o"));
        from.write(&id, 0, vec![0xff; 4 << 20]);
        for round in 0..19 {
            snapshot(&mut from);
            let offsets = (0..changed).map(|n| (n * (1024 / changed) + round) % 1024 * BLOCK);
            for offsets in offsets.collect::<Vec<_>>().chunks(16) {
                let ops = offsets.iter().map(|&offset| OpKind::Write { offset, len: BLOCK }.into());
                let block = |offset: &u64| Segment::new(*offset, vec![round as u8; 4096].into()).unwrap();
                from.run(&id, ops.collect(), offsets.iter().map(block).collect::<Payload>());
            }
        }
        let (to, sent) = backfill(&from, 1 << 20);
        let stored = (1024 + 19 * changed) * BLOCK;
        assert_eq!([sent, used(&from), used(&to)], [stored; 3]);
        // What is not written directly is written in place later.
        let written = to.store.counters().unwrap().log_bytes + stored;
        println!("{changed} blocks: {:.2} device bytes per stored byte", written as f64 / stored as f64);
        assert!(written * 10 <= stored * 13, "{written} for {stored}");
    }
}

#[test]
fn holes_sizes_and_rollbacks_keep_their_sharing() {
    for seed in 0..12 {
        let (mut from, id, mut rng) = (Cluster::new(), object("o"), Rng::new(seed));
        let unit = if seed % 2 == 0 { BLOCK } else { 512 };
        from.write(&id, 0, vec![0xff; 300 << 12]);
        snapshot(&mut from);
        for round in 0..60 {
            let (offset, len) =
                (rng.below((5 << 20) / unit) / rng.between(1, 5) * unit, rng.between(1, 20) * unit);
            match rng.below(12) {
                0..3 => snapshot(&mut from),
                3..5 => drop(from.ok(&id, OpKind::Zero { offset, len })),
                5 => drop(from.ok(&id, OpKind::Truncate { size: offset })),
                6 => drop(from.ok(&id, OpKind::Rollback { snap: SnapId(rng.between(1, from.snaps.seq)) })),
                _ => drop(from.write(&id, offset, vec![round; len as usize])),
            }
        }
        let (to, _) = backfill(&from, [1, 20_000, 1 << 20][seed as usize % 3]);
        // A block in which a version ends is sent with it.
        let ends = if unit == BLOCK { 0 } else { from.snaps.seq * BLOCK };
        assert!((used(&from)..=used(&from) + ends).contains(&used(&to)), "seed {seed}");
    }
}

#[test]
fn a_rollback_over_many_snapshots_keeps_its_sharing() {
    let (mut from, id) = (Cluster::new(), object("o"));
    from.write(&id, 0, vec![1; 100 << 12]);
    for round in 0..40 {
        snapshot(&mut from);
        from.write(&id, 2 * round * BLOCK, vec![2; 4096]);
    }
    snapshot(&mut from);
    from.ok(&id, OpKind::Rollback { snap: SnapId(1) });
    assert_eq!(used(&backfill(&from, 1 << 20).0), 140 * BLOCK);
}

#[test]
fn equal_blocks_are_shared_again_but_not_those_with_only_an_equal_checksum() {
    let (mut from, id, mut data) = (Cluster::new(), object("o"), vec![1; 100 << 12]);
    from.write(&id, 0, data.clone());
    snapshot(&mut from);
    // The polynomial of CRC-32.
    data[5 << 12..].iter_mut().zip([0x41, 0x06, 0x71, 0xdb, 0x01]).for_each(|(byte, bits)| *byte ^= bits);
    assert_eq!(crc32fast::hash(&data[5 << 12..6 << 12]), crc32fast::hash(&[1; 4096]));
    from.write(&id, 0, data);
    let (to, sent) = backfill(&from, 1 << 20);
    assert_eq!([used(&from), used(&to), sent], [200, 101, 101].map(|blocks| blocks * BLOCK));
}

fn with_one_clone() -> (Cluster, ObjectKey, Piece) {
    let (mut cluster, id) = (Cluster::new(), object("o"));
    cluster.write(&id, 0, (0..32).flat_map(|block| [block + 100; 4096]).collect::<Vec<u8>>());
    snapshot(&mut cluster);
    cluster.write(&id, BLOCK, vec![2; 4096]);
    let (_, piece) = delta(&cluster, &id, Progress::START, 1 << 20);
    (cluster, id, piece)
}

#[test]
fn an_absent_or_different_clone_is_no_base() {
    let other = Edit::Write { offset: 0, data: vec![3; 4096].into(), checksums: None };
    let newer = Edit::SetXattrs(vec![("_v".to_owned(), vec![9; 12].into())]);
    for edit in
        [Edit::Remove, Edit::Zero { offset: 0, len: BLOCK }, Edit::Truncate { size: BLOCK }, other, newer]
    {
        let (cluster, id, Piece { bases, .. }) = with_one_clone();
        assert!(has(&cluster, &id, &bases, false));
        cluster.store.commit(Transaction { ops: vec![Op::edit(PG, bases[0].of(&id), edit)] }).unwrap();
        assert!(!has(&cluster, &id, &bases, false));
    }
}

#[test]
fn a_damaged_clone_is_no_base() {
    let (cluster, id, Piece { bases, .. }) = with_one_clone();
    let file =
        std::fs::File::options().read(true).write(true).open(cluster.dir.path().join("store")).unwrap();
    let mut block = [0; 4096];
    let at = (0..).step_by(4096).find(|at| {
        file.read_exact_at(&mut block, *at).unwrap();
        block == [107; 4096]
    });
    file.write_all_at(b"rotten", at.unwrap()).unwrap();
    file.sync_all().unwrap();
    assert!(!has(&cluster, &id, &bases, true));
    assert!(!has(&cluster, &id, &bases, false), "the store remembers the damage");
}

#[test]
fn bases_are_as_recorded_and_impossible_ones_are_refused() {
    let (_, id, piece) = with_one_clone();
    let base = piece.bases[0].clone();
    assert_eq!((&base.ranges[..], base.digest), (&[(0, BLOCK), (2 * BLOCK, 30 * BLOCK)][..], 0xaf78_66ee));
    let ranges = [(0, 0), (0, 512), (8704, BLOCK), (BLOCK, BLOCK), (32 * BLOCK, BLOCK), (BLOCK, u64::MAX)];
    let bad = ranges.map(|range| vec![Base { ranges: vec![range], ..base.clone() }]);
    let more = [vec![Base { clone: SnapId(u64::MAX), ..base.clone() }], vec![base.clone(), base.clone()]];
    for bases in bad.into_iter().chain(more) {
        let result =
            unpack(&Piece { bases, ..piece.clone() }, PG, &id, base.version, &mut Transaction::default());
        assert_eq!(result, Err(BadChange::Malformed));
    }
}

#[test]
fn a_patch_makes_an_outdated_head_equal() {
    let mut patches = 0;
    for seed in 0..24 {
        let (mut from, id, mut rng) = (Cluster::new(), object("o"), Rng::new(seed));
        let (unit, step_bytes) =
            (if seed % 2 == 0 { BLOCK } else { 512 }, [1, 20_000, 1 << 20][seed as usize % 3]);
        from.write(&id, 0, vec![1; 201 * unit as usize]);
        from.ok(&id, OpKind::OmapSet { entries: vec![("old".into(), "1".into())].into() });
        let (to, _) = backfill(&from, 1 << 20);
        let all = [(0, u64::from(u32::MAX))];
        for round in 2..8 {
            let (have, mut clean) = (to.state(&id).stored_version(), all.to_vec());
            for _ in 0..rng.between(1, 4) {
                let (offset, len, before) =
                    (rng.below(300) * unit, rng.between(1, 20) * unit, from.state(&id).size());
                let outcome = match rng.below(8) {
                    0 | 1 => from.ok(&id, OpKind::Zero { offset, len }),
                    2 => from.ok(&id, OpKind::Truncate { size: offset }),
                    3 => from.ok(&id, OpKind::OmapClear),
                    _ => from.write(&id, offset, vec![round; len as usize]),
                };
                let Some(change) = outcome.change else { continue };
                let dirty = Footprint::of(&change).dirty(before, from.state(&id).size()).unwrap();
                let dirty = dirty.with(before, from.state(&id).size());
                clean = subtract(&clean, &[(dirty.begin.into(), (dirty.end - dirty.begin).into())]);
            }
            let (patch, mut next) =
                (Some(Patch { have, dirty: subtract(&all, &clean) }), Some(Progress::START));
            while let Some(at) = next {
                let query = Query::Delta { object: id.clone(), from: at, step_bytes, patch: patch.clone() };
                let QueryAnswer::Object(Some((version, piece))) = from.query(query) else {
                    panic!("seed {seed}")
                };
                assert!(piece.bases.is_empty() || has(&to, &id, &piece.bases, false), "seed {seed}");
                let mut transaction = Transaction::default();
                unpack(&piece, PG, &id, version, &mut transaction).unwrap();
                to.store.commit(transaction).unwrap();
                patches += piece.bases.len();
                next = piece.next;
            }
            assert!(to.content(&id) == from.content(&id), "seed {seed}");
            let rest = |of: &Cluster| {
                (of.state(&id), of.omap(&id), of.store.extents(PG, &id, 0, u64::MAX).unwrap(), used(of))
            };
            assert_eq!(rest(&to), rest(&from), "seed {seed}");
        }
    }
    assert!(patches > 100, "{patches}");
}
