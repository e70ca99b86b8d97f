//! Collections that split.

use super::fixture::{PG, checkpoint, commit, object, store};
use super::runner::Inline;
use super::{Engine, OpenOptions};
use crate::device::sim::SimDevice;
use crate::state::PlanError;
use crate::{Edit, Op, ReadError, Transaction, TransactionError};
use cairn_types::{ObjectId, ObjectKey, PgId};

fn pg(seed: u32) -> PgId {
    PgId { seed, ..PG }
}

fn at(hash: u32) -> ObjectKey {
    ObjectId { hash, ..ObjectId::clone(&object("o")) }.into()
}

fn part(parent: u32, child: u32, bits: u8) -> Op {
    Op::SplitCollection { parent: pg(parent), child: pg(child), bits }
}

fn halve(engine: &mut Engine<SimDevice>, parent: u32, bits: u8) {
    let child = parent | 1 << (bits - 1);
    let own = Op::edit(pg(child), at(0), Edit::Touch);
    commit(
        engine,
        vec![Op::CreateCollection(pg(child)), own, part(parent, child, bits), part(parent, parent, bits)],
    );
}

fn fill_and_split(engine: &mut Engine<SimDevice>) {
    engine.upgrade().unwrap();
    commit(engine, (0..8).map(|hash| Op::edit(PG, at(hash), Edit::Truncate { size: hash.into() })).collect());
    halve(engine, 0, 1);
    checkpoint(engine);
    halve(engine, 1, 2);
}

fn hashes(engine: &mut Engine<SimDevice>, seed: u32, after: Option<u32>) -> Vec<u32> {
    let Some(next) = engine.list(pg(seed), after.map(at).as_deref(), 1).unwrap().pop() else {
        return Vec::new();
    };
    [vec![next.hash], hashes(engine, seed, Some(next.hash))].concat()
}

#[test]
fn each_part_has_its_objects_from_the_index_and_from_the_log() {
    let (mut engine, medium) = store(64 << 20);
    fill_and_split(&mut engine);
    drop(engine);
    let mut engine =
        Engine::open(medium.reopen(), &OpenOptions::default(), Box::new(Inline::default())).unwrap();
    assert_eq!(hashes(&mut engine, 0, None), [0, 4, 2, 6]);
    assert_eq!(hashes(&mut engine, 1, None), [0, 1, 5]);
    assert_eq!(hashes(&mut engine, 3, None), [0, 3, 7]);
    // A backfill may have stopped at what is now a sibling's object.
    assert_eq!(hashes(&mut engine, 1, Some(2)), [1, 5]);
    assert!(hashes(&mut engine, 1, Some(3)).is_empty());
    assert_eq!(engine.stat(pg(3), &at(7)).unwrap().size, 7);
    assert!(matches!(engine.stat(PG, &at(7)), Err(ReadError::NoObject { .. })));
}

#[test]
fn a_parent_goes_and_returns_without_the_objects_of_its_children() {
    let (mut engine, _) = store(64 << 20);
    fill_and_split(&mut engine);
    let removals = [0, 2, 4, 6].map(|hash| Op::edit(PG, at(hash), Edit::Remove));
    commit(&mut engine, removals.into_iter().chain([Op::RemoveCollection(PG)]).collect());
    assert_eq!(engine.state.collection_of(&engine.state.key(pg(3), &at(7))), Some(pg(3)));
    commit(&mut engine, vec![Op::CreateCollection(PG), part(0, 0, 1)]);
    assert!(hashes(&mut engine, 0, None).is_empty());
    assert_eq!(hashes(&mut engine, 3, None), [0, 3, 7]);
}

#[test]
fn nothing_reaches_into_a_sibling() {
    let (mut engine, _) = store(64 << 20);
    fill_and_split(&mut engine);
    let mut refusal = |op| match engine.state.plan(&Transaction { ops: vec![op] }, 1 << 20) {
        Err(PlanError::Refused(error)) => error,
        other => panic!("{other:?}"),
    };
    assert!(matches!(refusal(Op::edit(PG, at(7), Edit::Remove)), TransactionError::OutsideSpan { .. }));
    for split in [part(0, 3, 2), part(1, 1, 1), part(1, 1, 33)] {
        assert!(matches!(refusal(split), TransactionError::BadSplit { .. }));
    }
}
