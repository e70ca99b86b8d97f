//! Locks on ranges of a disk. Overlapping changes take their turns in the order of arrival, so COMPARE AND WRITE is
//! atomic, and a write whose path has failed cannot land after its retry.

use super::TaskId;
use std::ops::Range;

struct Lock {
    task: TaskId,
    range: Range<u64>,
    /// Earlier locks that overlap it.
    behind: u32,
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}

#[derive(Default)]
pub struct Ranges(Vec<Lock>);

impl Ranges {
    /// Returns whether the task has the range at once.
    pub fn acquire(&mut self, task: TaskId, range: Range<u64>) -> bool {
        let behind = self.0.iter().filter(|lock| overlap(&lock.range, &range)).count() as u32;
        self.0.push(Lock { task, range, behind });
        behind == 0
    }

    /// Ends the lock of a task, or its wait, and tells which tasks get theirs.
    pub fn release(&mut self, task: TaskId, mut granted: impl FnMut(TaskId)) {
        let Some(at) = self.0.iter().position(|lock| lock.task == task) else { return };
        let released = self.0.remove(at);
        for lock in self.0[at..].iter_mut().filter(|lock| overlap(&lock.range, &released.range)) {
            lock.behind -= 1;
            if lock.behind == 0 {
                granted(lock.task);
            }
        }
    }
}
