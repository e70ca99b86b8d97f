//! When images are deleted from the trash: by their own time, by a task, or by a purge schedule.
//! `docs/internals/ceph.md` has the commands and the stored forms.

mod command;
mod schedule;
#[cfg(test)]
mod tests;

pub use command::{Command, Level, Refusal, unknown_command};
pub use schedule::Schedule;

use cairn_types::Timestamp;
use cairn_wire::rbd::Trashed;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time after which a deletion that nobody continues counts as interrupted. librbd marks an entry before it opens the
/// image, and fails if another client is there first.
pub const INTERRUPTED_AFTER: Duration = Duration::from_secs(120);
/// Sources of entries that may be purged: a user, and a parent that waits for its clones. The image of a live
/// migration is in the trash, too.
const PURGED_SOURCES: [u8; 2] = [0, 4];

/// An order to delete an image from the trash as soon as that is possible.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Task {
    /// A UUID.
    pub id: String,
    pub image: String,
    /// When the image went to the trash. The task does not cover a later stay there.
    pub removed: Timestamp,
    /// Why the last attempt has failed.
    pub failure: Option<String>,
}

/// What to do with an image in the trash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Nothing.
    Keep,
    /// Look again after this time.
    Wait(Duration),
    /// Delete it with its snapshots.
    Delete,
    /// Delete it unless a user has snapshots of it, as Ceph does.
    Purge,
}

/// Whether a task or a schedule may delete an entry.
pub fn is_purgeable(entry: &Trashed) -> bool {
    PURGED_SOURCES.contains(&entry.source)
}

/// Judges an entry. `marked_for`: for how long it has been seen as being deleted, without anybody at work.
pub fn judge(
    entry: &Trashed,
    has_task: bool,
    schedules: &[Schedule],
    marked_for: Duration,
    now: Timestamp,
) -> Verdict {
    let from = |time: Timestamp, verdict| match time.since_ms(now) {
        0 => verdict,
        ms => Verdict::Wait(Duration::from_millis(ms)),
    };
    match entry.state {
        Trashed::IS_DELETED if marked_for >= INTERRUPTED_AFTER => Verdict::Delete,
        Trashed::IS_DELETED => Verdict::Wait(INTERRUPTED_AFTER - marked_for),
        Trashed::KEPT if entry.kept_until > entry.removed => from(entry.kept_until, Verdict::Delete),
        Trashed::KEPT if !is_purgeable(entry) => Verdict::Keep,
        Trashed::KEPT if has_task => Verdict::Purge,
        Trashed::KEPT => {
            let first_run = schedules.iter().map(|schedule| schedule.next_after(entry.removed)).min();
            first_run.map_or(Verdict::Keep, |time| from(time, Verdict::Purge))
        }
        _ => Verdict::Keep,
    }
}
