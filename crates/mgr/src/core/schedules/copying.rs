//! Which snapshot the copy of an image in another cluster gets next: the newest that there is when the one before has
//! arrived.

use super::{Done, Effect, Job, SENDING_MAX, Scheduler, Sent, Transfer, pause};
use cairn_core::{Now, Steady};
use cairn_mon_api::schedules::{Destination, ImageCopy, ImagePath};
use cairn_types::{PoolId, Timestamp};
use std::time::Duration;

/// Time after which a transfer gives up its turn and runs beside the others. A first one may take days.
pub(super) const LONG: Duration = Duration::from_secs(60);
/// Most transfers, the long ones included.
pub(super) const TRANSFERS_MAX: usize = 3 * SENDING_MAX;
/// Most transfers of whole images. The others are left for copies that only need changes.
pub(super) const FIRST_MAX: usize = 2 * SENDING_MAX;

/// A transfer in progress.
#[derive(Debug)]
pub(super) struct Sending {
    transfer: Transfer,
    is_first: bool,
    pub long_at: Steady,
}

impl Transfer {
    /// Whether both write the same copy. A schedule may be renamed during a transfer.
    fn collides(&self, other: &Transfer) -> bool {
        let ids = self.id.as_ref().zip(other.id.as_ref());
        self.image == other.image
            || ids.is_some_and(|(own, other)| own.pool == other.pool && own.id == other.id)
            || self.to == other.to && self.image.image == other.image.image
    }
}

/// The copy of an image.
#[derive(Debug)]
pub(super) struct Copying {
    to: Destination,
    pool: Option<PoolId>,
    /// Time since which it has a snapshot to send.
    waits_since: Option<Steady>,
    /// Time of the newest snapshot that it has.
    newest: Option<Timestamp>,
    /// Time of the snapshot that is being sent. After an interruption the same one is sent again, because a transfer only
    /// goes on then.
    sending: Option<Timestamp>,
    failures: u32,
    retry_at: Steady,
}

impl Copying {
    pub fn new(copy: &ImageCopy) -> Copying {
        let ImageCopy { to, pool, newest, sending, .. } = copy.clone();
        Copying { to, pool, waits_since: None, newest, sending, failures: 0, retry_at: Steady(0) }
    }

    /// Takes over the current name and number of its pool.
    pub fn follow(&mut self, copy: &ImageCopy) {
        (self.to, self.pool) = (copy.to.clone(), copy.pool);
    }

    /// Snapshots without which everything would have to be sent again.
    pub fn needed(&self) -> impl Iterator<Item = Timestamp> {
        self.newest.into_iter().chain(self.sending)
    }

    /// Returns the snapshot to send next.
    fn next(&self, last: Option<Done>) -> Option<Timestamp> {
        // An image without a snapshot of its own is a copy itself.
        let newest = last?.newest?;
        Some(self.sending.unwrap_or(newest)).filter(|next| self.newest != Some(*next))
    }
}

impl Job {
    /// Time of the next attempt to send a snapshot, after one that failed.
    pub(super) fn retry_copy_at(&self, now: Now) -> Option<Steady> {
        let copy = self.copy.as_ref()?;
        copy.next(self.last).map(|_| copy.retry_at).filter(|at| *at > now.steady)
    }
}

impl Scheduler {
    /// Begins transfers. Those that have waited longest come first, and of these the one with the oldest copy.
    pub(super) fn begin_sending(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut waiting = Vec::new();
        for (image, job) in self.jobs.iter_mut().filter(|(image, _)| !self.sending.contains_key(*image)) {
            let Some(copy) = job.copy.as_mut().filter(|copy| copy.retry_at <= now.steady) else { continue };
            let Some(snap) = copy.next(job.last) else { continue };
            copy.waits_since.get_or_insert(now.steady);
            waiting.push((copy, image, &job.id, job.keep, snap));
        }
        waiting.sort_by_key(|(copy, ..)| (copy.waits_since, copy.newest));
        for (copy, image, id, keep, snap) in waiting {
            let others = || self.sending.values();
            if others().filter(|other| other.long_at > now.steady).count() >= SENDING_MAX
                || others().len() >= TRANSFERS_MAX
            {
                break;
            }
            let is_first = copy.newest.is_none();
            let transfer = Transfer {
                image: image.clone(),
                snap,
                to: copy.to.clone(),
                keep,
                id: id.clone(),
                pool: copy.pool,
            };
            if is_first && others().filter(|other| other.is_first).count() >= FIRST_MAX
                || others().any(|other| other.transfer.collides(&transfer))
            {
                continue;
            }
            (copy.sending, copy.waits_since) = (Some(snap), None);
            effects.push(Effect::Send(transfer.clone()));
            self.sending.insert(image.clone(), Sending { transfer, is_first, long_at: now.steady + LONG });
        }
    }

    pub(super) fn end_sending(&mut self, now: Now, image: &ImagePath, sent: Sent) {
        self.sending.remove(image);
        let Some(job) = self.jobs.get_mut(image) else { return };
        let Some(copy) = &mut job.copy else { return };
        match sent {
            Sent::Arrived => {
                copy.newest = copy.sending.take().or(copy.newest);
                copy.failures = 0;
            }
            Sent::Outdated => {
                // The next run tells what can be sent.
                if let Some(last) = job.last.as_mut().filter(|last| last.newest == copy.sending) {
                    last.newest = None;
                }
                copy.sending = None;
            }
            Sent::Failed => {
                copy.retry_at = now.steady + pause(copy.failures, job.every_ms);
                copy.failures += 1;
            }
        }
    }
}
