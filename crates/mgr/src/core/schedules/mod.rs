//! Decides when images get their scheduled snapshots (`mod.rs`), which of these are removed (`thinning`), and which one
//! the copy of an image in another cluster gets next (`copying`).
//!
//! Time is divided into intervals of equal length, such as the quarters of each hour. An image gets one snapshot in each
//! of them, at its beginning. If that is missed, the snapshot is made as soon as possible, and what was missed in earlier
//! intervals is not made up for. A copy gets the newest snapshot that there is when the one before has arrived.

mod copying;
mod thinning;
pub mod vms;

use cairn_core::{Core, Now, Steady};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::schedules::{Destination, ImagePath, Keep, Schedule};
use cairn_types::{PoolId, SharedMap, Timestamp};
use copying::{Copying, Sending};
use std::collections::BTreeMap;
use std::time::Duration;
use thinning::SINCE_MONDAY_MS;
pub use thinning::surplus;

/// Most images that get a snapshot at the same time.
pub const RUNNING_MAX: usize = 8;
/// Most snapshots that are sent to other clusters at the same time, apart from transfers that take long.
pub const SENDING_MAX: usize = 4;
/// Pause after the first attempt that fails. It doubles with each.
const RETRY: Duration = Duration::from_secs(5);
/// Longest pause before another attempt.
const RETRY_MAX: Duration = Duration::from_secs(300);
/// Time after which the wall clock is read again, because it may have been set.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// An input of the scheduler.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A wake-up.
    Tick,
    /// The schedules that this mgr has to carry out: all, or none if it is a standby.
    Schedules(SharedMap<ImagePath, Schedule>),
    /// A run has ended.
    Ended {
        image: ImagePath,
        /// What it has done. `None` if it failed.
        done: Option<Done>,
    },
    /// A transfer has ended.
    Sent {
        image: ImagePath,
        /// Its result.
        sent: Sent,
    },
}

/// The result of a run that succeeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Done {
    /// Time of the run.
    pub at: Timestamp,
    /// Time of the newest snapshot that can be sent. `None` if the image is a copy itself.
    pub newest: Option<Timestamp>,
}

/// The result of a transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sent {
    /// The copy has the snapshot.
    Arrived,
    /// The snapshot is gone, or is not to be sent any more.
    Outdated,
    /// It failed, and is tried again.
    Failed,
}

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Makes a snapshot, and removes those that no rule keeps.
    Run(Run),
    /// Sends a snapshot to another cluster.
    Send(Transfer),
}

/// What is to be done for an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    pub image: ImagePath,
    /// Time of its new snapshot, in whole seconds as in its name.
    pub at: Timestamp,
    /// Which snapshots stay.
    pub keep: Keep,
    /// Whether the image has a copy in another cluster.
    pub has_copy: bool,
    /// Times of snapshots that stay in any case, because the copy has them or is to get them.
    pub needed: Vec<Timestamp>,
    /// The image by id, if the schedule has it.
    pub id: Option<ImageId>,
}

/// A snapshot to be sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transfer {
    pub image: ImagePath,
    /// Time of the snapshot.
    pub snap: Timestamp,
    /// Where the copy is.
    pub to: Destination,
    /// Which snapshots of the copy stay.
    pub keep: Keep,
    /// The image by id, if the schedule has it.
    pub id: Option<ImageId>,
    /// Number of the pool in the other cluster, if the schedule has it.
    pub pool: Option<PoolId>,
}

/// Pause after an attempt that failed, and a number of others before it.
fn pause(failures: u32, every_ms: u64) -> Duration {
    RETRY.saturating_mul(1 << failures.min(16)).min(RETRY_MAX).min(Duration::from_millis(every_ms))
}

/// The schedule of an image.
#[derive(Debug)]
struct Job {
    every_ms: u64,
    keep: Keep,
    /// Time since which the schedule is as it is.
    since: Timestamp,
    last: Option<Done>,
    failures: u32,
    retry_at: Steady,
    copy: Option<Copying>,
    id: Option<ImageId>,
}

impl Job {
    fn new(schedule: &Schedule) -> Job {
        let Schedule { every_ms, keep, since, last, newest, ref copy, .. } = *schedule;
        Job {
            // The monitors accept no shorter interval than this.
            every_ms: every_ms.max(1_000),
            keep,
            since,
            last: last.map(|at| Done { at, newest }),
            failures: 0,
            retry_at: Steady(0),
            copy: copy.as_ref().map(Copying::new),
            id: schedule.id.clone(),
        }
    }

    /// Number of the interval in which a time is. Intervals begin at midnight on Monday, if they divide a week.
    fn interval(&self, at: Timestamp) -> u64 {
        at.0.saturating_add(SINCE_MONDAY_MS) / self.every_ms
    }

    /// Whether the current interval has no snapshot. If the clock was set back, that is a new interval, too.
    fn is_due(&self, now: Timestamp) -> bool {
        self.last.is_none_or(|last| self.interval(last.at) != self.interval(now))
    }

    /// Time of the next attempt; `None` if it only waits for others to end.
    fn next_at(&self, now: Now) -> Option<Steady> {
        if self.is_due(now.wall) {
            Some(self.retry_at).filter(|at| *at > now.steady)
        } else {
            let left_ms = self.every_ms - (now.wall.0 + SINCE_MONDAY_MS) % self.every_ms;
            Some(now.steady.plus_ms(left_ms))
        }
    }
}

/// Carries out the schedules of a cluster.
#[derive(Debug, Default)]
pub struct Scheduler {
    jobs: BTreeMap<ImagePath, Job>,
    /// The runs, each with [`Job::since`] at its beginning.
    running: BTreeMap<ImagePath, Timestamp>,
    sending: BTreeMap<ImagePath, Sending>,
    wake_at: Option<Steady>,
}

impl Scheduler {
    /// Whether there is nothing to do now or later.
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.running.is_empty() && self.sending.is_empty()
    }

    fn replace(&mut self, schedules: &SharedMap<ImagePath, Schedule>) {
        let mut before = std::mem::take(&mut self.jobs);
        for (image, schedule) in schedules {
            // The monitors may not have recorded the last results yet.
            let id = |image: &ImageId| (image.pool, image.id.clone());
            let is_same =
                |job: &Job| job.id.is_none() || job.id.as_ref().map(id) == schedule.id.as_ref().map(id);
            let known = before.remove(image).filter(|job| job.since == schedule.since && is_same(job));
            let mut job = known.unwrap_or_else(|| Job::new(schedule));
            job.id.clone_from(&schedule.id);
            if let Some((copying, copy)) = job.copy.as_mut().zip(schedule.copy.as_ref()) {
                copying.follow(copy);
            }
            self.jobs.insert(image.clone(), job);
        }
    }

    fn end(&mut self, now: Now, image: &ImagePath, done: Option<Done>) {
        let since = self.running.remove(image);
        let Some(job) = self.jobs.get_mut(image) else { return };
        if since != Some(job.since) {
            // Another run was asked for meanwhile. Its snapshot needs another name, and names have whole seconds.
            job.retry_at = now.steady.plus_ms(1_000);
        } else if done.is_some() {
            (job.last, job.failures) = (done, 0);
        } else {
            job.retry_at = now.steady + pause(job.failures, job.every_ms);
            job.failures += 1;
        }
    }

    /// Begins what is due. Those that have waited longest come first.
    fn begin(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let waits = |(image, job): &(&ImagePath, &Job)| {
            !self.running.contains_key(*image) && job.retry_at <= now.steady && job.is_due(now.wall)
        };
        let mut due: Vec<_> = self.jobs.iter().filter(waits).collect();
        due.sort_by_key(|(_, job)| job.last.map(|last| last.at));
        due.truncate(RUNNING_MAX.saturating_sub(self.running.len()));
        let at = Timestamp(now.wall.0 / 1_000 * 1_000);
        let run = |(image, job): (&ImagePath, &Job)| {
            let needed = job.copy.iter().flat_map(Copying::needed).collect();
            Run {
                image: image.clone(),
                at,
                keep: job.keep,
                has_copy: job.copy.is_some(),
                needed,
                id: job.id.clone(),
            }
        };
        let runs: Vec<Run> = due.into_iter().map(run).collect();
        self.running.extend(runs.iter().map(|run| (run.image.clone(), self.jobs[&run.image].since)));
        effects.extend(runs.into_iter().map(Effect::Run));
    }
}

impl Core for Scheduler {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Tick => {}
            Event::Schedules(schedules) => self.replace(&schedules),
            Event::Ended { image, done } => self.end(now, &image, done),
            Event::Sent { image, sent } => self.end_sending(now, &image, sent),
        }
        self.begin(now, effects);
        self.begin_sending(now, effects);
        let runs = self.jobs.iter().filter(|(image, _)| !self.running.contains_key(*image));
        let runs = runs.filter_map(|(_, job)| job.next_at(now));
        let copies = self.jobs.iter().filter(|(image, _)| !self.sending.contains_key(*image));
        let copies = copies.filter_map(|(_, job)| job.retry_copy_at(now));
        let long = self.sending.values().map(|sending| sending.long_at).filter(|at| *at > now.steady);
        self.wake_at = runs.chain(copies).chain(long).min().map(|at| at.min(now.steady + CLOCK_INTERVAL));
    }

    fn next_wakeup(&self) -> Option<Steady> {
        self.wake_at
    }
}

#[cfg(test)]
mod tests;
