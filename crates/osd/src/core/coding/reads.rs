//! Clients' reads of coded sectors.
//!
//! A request that only returns data is executed on the replica, and its answer is filled from the shards after the
//! group has released the object. So no write waits for them. Other requests look at the data, and get it before.

use super::tasks::{Outcome, Owner};
use super::{Coding, CodingOp};
use crate::core::Osd;
use crate::core::client::{Op, no_output};
use crate::object::{ObjectState, ReadNeeded, ReadResult, View};
use bytes::Bytes;
use cairn_coding::task::{Context, Error};
use cairn_coding::{Coded, Generation, correct_diff, fill};
use cairn_pg::{OpId, Reply};
use cairn_store::ReadData;
use cairn_types::{ObjectKey, SnapId, union};
use cairn_wire::op::{OpKind, OpOutput};
use cairn_wire::{ErrorCode, Segment};
use smallvec::SmallVec;
use std::sync::Arc;

/// Most generations that are remembered as not found.
const UNFOUND_MAX: usize = 1_024;

static ZEROS: [u8; 64 << 10] = [0; _];

type Results = SmallVec<ReadResult, 2>;

fn only_returns_data(op: &Op) -> bool {
    op.request
        .ops
        .iter()
        .all(|op| matches!(op.kind, OpKind::Read { .. } | OpKind::SparseRead { .. } | OpKind::Stat))
}

/// The segments of an answer, with their offsets in the object.
fn parts(op: &Op) -> Vec<(u64, Bytes)> {
    let (Some(answer), mut offsets) = (&op.answer, Vec::new()) else { return Vec::new() };
    for (op, result) in op.request.ops.iter().zip(answer.remembered.results.iter()) {
        match (&op.kind, &result.output) {
            (OpKind::Read { offset, .. }, OpOutput::Data { len: 1.. }) => offsets.push(*offset),
            (_, OpOutput::Extents(extents)) => offsets.extend(extents.iter().map(|(offset, _)| offset)),
            _ => {}
        }
    }
    offsets.into_iter().zip(answer.data.segments().iter().map(|segment| segment.data().clone())).collect()
}

fn zeros(len: u64) -> Bytes {
    ZEROS.get(..len as usize).map_or_else(|| vec![0; len as usize].into(), Bytes::from_static)
}

/// What the replica would answer, if all that is needed is coded.
pub(in crate::core) fn holes_for(op: &Op, needed: &[ReadNeeded]) -> Option<Results> {
    let coded = op.view.state()?.coded()?;
    let hole = |need: &ReadNeeded| match *need {
        ReadNeeded::Data { offset, len } if coded.covers(offset..offset + len) => {
            Some(ReadResult::Data(ReadData { data: zeros(len), checksums: Vec::new() }))
        }
        _ => None,
    };
    needed.iter().map(hole).collect()
}

/// What the shards have to add to one result.
enum Addition {
    Data(Arc<Coded>, u64),
    Changes([(Option<Arc<Coded>>, u64); 2]),
}

impl Addition {
    fn of(view: &View, need: &ReadNeeded) -> Option<(Generation, Addition)> {
        let data = |state: &ObjectState, offset, len| {
            let coded = state.coded.clone().filter(|coded| coded.overlaps(offset..offset + len))?;
            Some((coded.generation, Addition::Data(coded, offset)))
        };
        match *need {
            ReadNeeded::Data { offset, len } => data(view.state()?, offset, len),
            ReadNeeded::Sample { at, offset, len } => data(view.state_at(at)?, offset, len),
            ReadNeeded::Changes { from, to } => {
                let both = [from, to].map(|at| {
                    at.and_then(|at| view.state_at(at))
                        .map_or((None, 0), |state| (state.coded.clone(), state.size))
                });
                Some((both.iter().find_map(|(coded, _)| coded.as_ref())?.generation, Addition::Changes(both)))
            }
            _ => None,
        }
    }

    async fn apply(&self, cx: &Context, object: &ObjectKey, result: &mut ReadResult) -> Result<(), Error> {
        match (self, result) {
            (Addition::Data(coded, offset), ReadResult::Data(read)) => {
                let mut part = [(*offset, read.data.clone())];
                fill(cx, object, coded, &mut part).await?;
                *read = ReadData { data: part[0].1.clone(), checksums: Vec::new() };
            }
            (Addition::Changes([old, new]), ReadResult::Changes(changes)) => {
                let both = [(old.0.as_deref(), old.1), (new.0.as_deref(), new.1)];
                correct_diff(cx, object, both, &mut changes.data, &mut changes.zeros).await?;
            }
            _ => {}
        }
        Ok(())
    }
}

impl Coding {
    /// Notes that an operation has its answer from the replica.
    pub fn note_read(&mut self, id: OpId, op: &Op) {
        let Some(coded) = op.view.state().and_then(|state| state.coded.as_ref()) else { return };
        if only_returns_data(op)
            && parts(op).iter().any(|(offset, data)| coded.overlaps(*offset..offset + data.len() as u64))
        {
            self.ops.insert(id, CodingOp::Read(coded.clone()));
        }
    }

    /// Notes that an operation is executed anew.
    pub fn forget(&mut self, id: OpId) {
        if !self.is_commit(id)
            && let Some(CodingOp::Bulk(write)) = self.ops.remove(&id)
        {
            self.end_bulk_write(*write);
        }
    }
}

impl Osd {
    /// Adds what is in shards to the results of the store. Returns `None` if a task goes on with the execution.
    pub(in crate::core) fn complete_from_shards(
        &mut self,
        id: OpId,
        needed: &[ReadNeeded],
        missing: &[(SnapId, ObjectKey)],
        mut results: Results,
    ) -> Option<Results> {
        let op = self.ops.get(&id)?;
        let (mut additions, mut generation) = (Vec::new(), None);
        for (at, (need, result)) in needed.iter().zip(&mut results).enumerate() {
            if let (&ReadNeeded::Extents { offset, len }, ReadResult::Extents(extents)) = (need, result) {
                if let Some(coded) = op.view.state().and_then(ObjectState::coded) {
                    *extents = union(extents, &coded.blocks().ranges_in(offset..offset + len));
                }
            } else if !only_returns_data(op)
                && let Some((of, addition)) = Addition::of(&op.view, need)
            {
                generation = Some(of);
                additions.push((at, addition));
            }
        }
        let Some(generation) = generation else { return Some(results) };
        let (object, needed, missing) = (op.object.clone(), needed.to_vec(), missing.to_vec());
        let task = self.new_task(op.pgid, Owner::Op(id, generation), |cx| async move {
            for (at, addition) in additions {
                addition.apply(&cx, &object, &mut results[at]).await?;
            }
            Ok(Outcome::Read(needed, missing, results.into()))
        });
        self.resume_task(task, None);
        None
    }

    pub(super) fn fill_answer(&mut self, id: OpId, coded: Arc<Coded>) {
        let Some(op) = self.ops.get(&id) else { return };
        self.fill_parts(id, coded, parts(op));
    }

    /// Gets the data of a fast-path read whose range is all coded.
    pub(in crate::core) fn read_from_shards(&mut self, id: OpId, coded: Arc<Coded>, offset: u64, len: u64) {
        self.fill_parts(id, coded, vec![(offset, zeros(len))]);
    }

    fn fill_parts(&mut self, id: OpId, coded: Arc<Coded>, mut parts: Vec<(u64, Bytes)>) {
        let Some(op) = self.ops.get(&id) else { return };
        let object = op.object.clone();
        let task = self.new_task(op.pgid, Owner::Op(id, coded.generation), |cx| async move {
            fill(&cx, &object, &coded, &mut parts).await?;
            Ok(Outcome::Filled(
                parts.into_iter().flat_map(|(offset, data)| Segment::new(offset, data)).collect(),
            ))
        });
        self.resume_task(task, None);
    }

    pub(super) fn shards_read(&mut self, id: OpId, generation: Generation, result: Result<Outcome, Error>) {
        let is_lost = matches!(result, Err(Error::Lost)) && self.is_lost_for_good(id, generation);
        let Some(op) = self.ops.get_mut(&id) else { return };
        let reply = match (result, &mut op.answer) {
            (Ok(Outcome::Read(needed, missing, results)), _) => {
                return self.supply(id, &needed, &missing, *results);
            }
            (_, None) if is_lost => {
                return self.executed_without_change(id, ErrorCode::IO, vec![no_output(ErrorCode::IO)]);
            }
            (_, None) => return self.executed_without_change(id, ErrorCode::BUSY, Vec::new()),
            (Ok(Outcome::Filled(data)), Some(answer)) => {
                answer.data = data;
                Reply::Done(Default::default())
            }
            _ if is_lost => Reply::Lost,
            _ => Reply::Busy,
        };
        let pgid = op.pgid;
        self.pg_replied(id, reply);
        self.end_backoffs(pgid);
    }

    /// A fold may have replaced the generation during the read. It has not if a later operation still finds it named.
    fn is_lost_for_good(&mut self, id: OpId, generation: Generation) -> bool {
        let (Some(op), unfound) = (self.ops.get(&id), &mut self.coding.unfound) else { return false };
        if let Some((.., newest)) =
            unfound.iter().find(|(object, of, _)| (object, *of) == (&op.object, generation))
        {
            return id > *newest;
        }
        unfound.truncate(UNFOUND_MAX - 1);
        unfound.push_front((op.object.clone(), generation, OpId(self.next_op)));
        false
    }
}
