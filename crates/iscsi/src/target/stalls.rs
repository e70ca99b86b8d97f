//! How long a target has waited for the cluster.
//!
//! What counts is the time for which one step has been the oldest of its disk. So a long queue that moves is no stall,
//! and a command that hangs is one, whatever others complete meanwhile.

use super::{Stage, Target, TaskId};
use cairn_core::Steady;
use std::collections::BTreeMap;
use std::time::Duration;

/// A task, and the number of steps that it has done.
pub(super) type Step = (TaskId, u32);

impl Target {
    /// Since when a disk makes no progress, as exactly as this is called. `throttled_for` says how long the requests
    /// that a disk has now may wait for its limits.
    pub fn stalled_since(&mut self, throttled_for: impl Fn(u8) -> Duration) -> Option<Steady> {
        let mut oldest = BTreeMap::new();
        for (id, task) in &self.tasks {
            let waits = matches!(task.stage, Stage::Waiting | Stage::Running(_) | Stage::Saving(_));
            let Some(lun) = task.command.lun().filter(|_| waits) else { continue };
            oldest.entry(lun).or_insert_with(|| match self.oldest.get(&lun) {
                Some(known) if known.0 == (*id, task.steps) => *known,
                _ => ((*id, task.steps), self.now + throttled_for(lun)),
            });
        }
        self.oldest = oldest;
        self.oldest.values().map(|(_, since)| *since).min()
    }
}
