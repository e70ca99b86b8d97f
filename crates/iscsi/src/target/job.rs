//! The I/O of commands on blocks, one step after the other.

use super::{Io, Outcome, Stage, Step, Target, TaskId};
use crate::Canary;
use crate::scsi::command::Job;
use crate::scsi::{BLOCK, Failure, Sense, pages};
use crate::target::Effect;
use bytes::Bytes;
use std::ops::Range;

/// Bytes of one step of VERIFY or WRITE SAME. Their sessions do not count this memory.
const STEP_LEN: u64 = 256 << 10;
const EXTENTS_MAX: usize = 1024;

fn first_step(range: &Range<u64>) -> Range<u64> {
    range.start..range.end.min(range.start + STEP_LEN)
}

fn read(range: &Range<u64>) -> Io {
    Io::Read { offset: range.start, len: (range.end - range.start) as u32 }
}

fn compare(found: &[Bytes], expected: &[u8], before: u32) -> Result<(), Failure> {
    let differs = found.iter().flatten().zip(expected).position(|(found, expected)| found != expected);
    differs.map_or(Ok(()), |at| Err(Failure::Miscompare(before + at as u32)))
}

enum Next {
    Step,
    /// The next step needs the same range.
    StepInPlace,
    Reply(Vec<Bytes>),
}

impl Job {
    /// The bytes that the next step changes, or relies on.
    fn locks(&self) -> Option<Range<u64>> {
        match self {
            Job::Read(_) | Job::Verify { .. } | Job::Status { .. } => None,
            Job::CompareAndWrite { .. } if Canary::CompareWithoutLock.is_on() => None,
            Job::Write { offset, data } | Job::CompareAndWrite { offset, data, .. } => {
                Some(*offset..offset + data.len() as u64)
            }
            Job::Fill { range, .. } => Some(first_step(range)),
            Job::Discard(ranges) => ranges.last().cloned(),
        }
    }

    pub(super) fn changes(&self) -> bool {
        self.locks().is_some()
    }

    fn io(&self) -> Io {
        match self {
            Job::Read(range) => read(range),
            Job::Verify { range, .. } => read(&first_step(range)),
            Job::Write { offset, data } => Io::Write { offset: *offset, data: data.clone() },
            Job::CompareAndWrite { offset, data, .. } => read(&(*offset..offset + data.len() as u64)),
            Job::Fill { range, block } => {
                let count = (first_step(range).end - range.start) / BLOCK;
                Io::Write { offset: range.start, data: block.repeat(count as usize).into() }
            }
            Job::Discard(ranges) => {
                let range = ranges.last().expect("a job without ranges has ended");
                Io::Discard { offset: range.start, len: range.end - range.start }
            }
            Job::Status { range, allocation } => Io::Status {
                offset: range.start,
                len: range.end - range.start,
                extents_max: (allocation.saturating_sub(8) / 16).clamp(2, EXTENTS_MAX),
            },
        }
    }

    fn advance(&mut self, outcome: Outcome) -> Result<Next, Failure> {
        let is_complete = match (&mut *self, outcome) {
            (Job::Read(_), Outcome::Data(parts)) => return Ok(Next::Reply(parts)),
            (Job::Status { range, allocation }, Outcome::Extents(extents)) => {
                return Ok(Next::Reply(vec![pages::lba_status(range.start, &extents, *allocation).into()]));
            }
            (Job::CompareAndWrite { offset, expected, data }, Outcome::Data(parts)) => {
                compare(&parts, expected, 0)?;
                *self = Job::Write { offset: *offset, data: std::mem::take(data) };
                return Ok(Next::StepInPlace);
            }
            (Job::Verify { range, expected, done }, Outcome::Data(parts)) => {
                compare(&parts, expected.get(*done as usize..).unwrap_or_default(), *done)?;
                (*done, range.start) = (*done + STEP_LEN as u32, first_step(range).end);
                range.is_empty()
            }
            (Job::Write { .. }, Outcome::Done) => true,
            (Job::Fill { range, .. }, Outcome::Done) => {
                range.start = first_step(range).end;
                range.is_empty()
            }
            (Job::Discard(ranges), Outcome::Done) => {
                ranges.pop();
                ranges.is_empty()
            }
            (_, Outcome::NoSpace) => return Err(Sense::SPACE_ALLOCATION_FAILED.into()),
            (Job::Write { .. } | Job::Fill { .. } | Job::Discard(_), _) => {
                return Err(Sense::WRITE_ERROR.into());
            }
            _ => return Err(Sense::READ_ERROR.into()),
        };
        Ok(if is_complete { Next::Reply(Vec::new()) } else { Next::Step })
    }
}

impl Target {
    /// Begins the next step of a job, as soon as it has its range.
    pub(super) fn begin_step(&mut self, id: TaskId, lun: u8, job: Job) {
        let (Some(task), Some(unit)) = (self.tasks.get_mut(&id), self.units.get_mut(&lun)) else { return };
        if job.locks().is_none_or(|range| unit.ranges.acquire(id, range)) {
            self.out.push(Effect::Io(id, lun, job.io()));
            task.stage = Stage::Running(job);
        } else {
            task.stage = Stage::Blocked(job);
        }
    }

    pub(super) fn run_granted(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        if let (Stage::Blocked(job), Some(lun)) =
            (std::mem::replace(&mut task.stage, Stage::Waiting), task.command.lun())
        {
            self.out.push(Effect::Io(id, lun, job.io()));
            task.stage = Stage::Running(job);
        }
    }

    pub(super) fn release_range(&mut self, id: TaskId, lun: u8) {
        if let Some(unit) = self.units.get_mut(&lun) {
            unit.ranges.release(id, |granted| self.agenda.push(Step::Granted(granted)));
        }
    }

    pub(super) fn take_outcome(&mut self, id: TaskId, outcome: Outcome) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let Some(lun) = task.command.lun() else { return };
        task.steps += 1;
        let mut job = match std::mem::replace(&mut task.stage, Stage::Waiting) {
            Stage::Running(job) => job,
            Stage::Saving(change) => {
                return self.saved(id, lun, (outcome == Outcome::Done).then_some(*change));
            }
            _ => unreachable!("only a task with I/O gets an outcome"),
        };
        let changes = job.changes();
        let next = if task.abort.is_some() { Err(Failure::Aborted) } else { job.advance(outcome) };
        if let Ok(Next::StepInPlace) = next {
            self.out.push(Effect::Io(id, lun, job.io()));
            task.stage = Stage::Running(job);
            return;
        }
        if changes {
            self.release_range(id, lun);
        }
        match next {
            Ok(Next::Reply(data)) => self.finish(id, Ok(data)),
            Ok(_) => self.begin_step(id, lun, job),
            Err(failure) => self.finish(id, Err(failure)),
        }
    }
}
