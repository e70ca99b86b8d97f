//! Decides when images and VMs get their scheduled snapshots and backups (`timetable`), which of these are removed
//! (`thinning`), and which one the copy of an image in another cluster gets next (`copying`).

mod copying;
mod thinning;
mod timetable;

use cairn_core::{Core, Now, Steady};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::schedules::{Destination, ImagePath, Keep, Schedule};
use cairn_mon_api::vm_schedules::{LastRun, Plan, VmJob, VmSchedule};
use cairn_types::{PoolId, SharedMap, Timestamp};
use copying::{Copying, Sending};
use std::collections::BTreeMap;
use std::time::Duration;
pub use thinning::surplus;
use timetable::{Entry, Subject, Timetable};

/// Most images, and most VMs, that get a snapshot at the same time.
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
    /// The schedules that this mgr has to carry out: all, or none if it is a standby. They come together, because any
    /// event begins what is due, and must not do so with outdated ones.
    Schedules(SharedMap<ImagePath, Schedule>, SharedMap<VmJob, VmSchedule>),
    /// The run of a VM has ended, and whether it has made its snapshot or backup.
    VmEnded(VmJob, bool),
    /// The run of an image has ended.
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
    /// Makes the snapshot, mirror or backup of a VM.
    RunVm(VmRun),
}

/// What is to be done for a VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VmRun {
    /// The VM, and the target if it gets a backup.
    pub job: VmJob,
    /// The settings of its schedule.
    pub plan: Plan,
    /// What is recorded if it succeeds.
    pub turn: LastRun,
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
    RETRY.saturating_mul(1 << failures.min(16)).min(RETRY_MAX).min(Duration::from_millis(every_ms.max(1_000)))
}

/// The schedule of an image.
#[derive(Debug)]
struct Job {
    every_ms: u64,
    keep: Keep,
    /// Time since which the schedule is as it is.
    since: Timestamp,
    last: Option<Done>,
    copy: Option<Copying>,
    id: Option<ImageId>,
}

impl Job {
    fn new(schedule: &Schedule) -> Job {
        let Schedule { every_ms, keep, since, last, newest, ref copy, .. } = *schedule;
        Job {
            every_ms,
            keep,
            since,
            last: last.map(|at| Done { at, newest }),
            copy: copy.as_ref().map(Copying::new),
            id: schedule.id.clone(),
        }
    }
}

/// Carries out the schedules of a cluster.
#[derive(Debug, Default)]
pub struct Scheduler {
    jobs: BTreeMap<ImagePath, Job>,
    plans: BTreeMap<VmJob, Plan>,
    timetable: Timetable,
    sending: BTreeMap<ImagePath, Sending>,
    wake_at: Option<Steady>,
}

impl Scheduler {
    /// Whether there is nothing to do for images, now or later.
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty() && !self.timetable.runs_for_images() && self.sending.is_empty()
    }

    fn replace(&mut self, schedules: &SharedMap<ImagePath, Schedule>) {
        let mut before = std::mem::take(&mut self.jobs);
        for (image, schedule) in schedules {
            // The monitors may not have recorded the last results yet.
            let id = |image: &ImageId| (image.pool, image.id.clone());
            let is_same =
                |job: &Job| job.id.is_none() || job.id.as_ref().map(id) == schedule.id.as_ref().map(id);
            let known = before.remove(image).filter(|job| job.since == schedule.since && is_same(job));
            let subject = Subject::Image(image.clone());
            if known.is_none() {
                self.timetable.remove(&subject);
            }
            self.timetable.set(subject, Entry::of_image(schedule));
            let mut job = known.unwrap_or_else(|| Job::new(schedule));
            job.id.clone_from(&schedule.id);
            if let Some((copying, copy)) = job.copy.as_mut().zip(schedule.copy.as_ref()) {
                copying.follow(copy);
            }
            self.jobs.insert(image.clone(), job);
        }
        for image in before.into_keys() {
            self.timetable.remove(&Subject::Image(image));
        }
    }

    fn replace_vms(&mut self, schedules: &SharedMap<VmJob, VmSchedule>) {
        let mut before = std::mem::take(&mut self.plans);
        for (job, schedule) in schedules {
            before.remove(job);
            self.timetable.set(Subject::Vm(job.clone()), Entry::of_vm(job, schedule));
            self.plans.insert(job.clone(), schedule.plan.clone());
        }
        for job in before.into_keys() {
            self.timetable.remove(&Subject::Vm(job));
        }
    }

    fn end(&mut self, now: Now, image: &ImagePath, done: Option<Done>) {
        if self.timetable.end(now, &Subject::Image(image.clone()), done.is_some())
            && let Some(job) = self.jobs.get_mut(image)
        {
            job.last = done;
        }
    }

    fn run(&self, subject: Subject, turn: LastRun) -> Effect {
        match subject {
            Subject::Image(image) => {
                let Job { keep, copy, id, .. } = &self.jobs[&image];
                let needed = copy.iter().flat_map(Copying::needed).collect();
                Effect::Run(Run {
                    image,
                    at: turn.at,
                    keep: *keep,
                    has_copy: copy.is_some(),
                    needed,
                    id: id.clone(),
                })
            }
            Subject::Vm(job) => Effect::RunVm(VmRun { plan: self.plans[&job].clone(), job, turn }),
        }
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
            Event::Schedules(images, vms) => {
                self.replace(&images);
                self.replace_vms(&vms);
            }
            Event::VmEnded(job, is_done) => _ = self.timetable.end(now, &Subject::Vm(job), is_done),
            Event::Ended { image, done } => self.end(now, &image, done),
            Event::Sent { image, sent } => self.end_sending(now, &image, sent),
        }
        for (subject, turn) in self.timetable.begin(now) {
            effects.push(self.run(subject, turn));
        }
        self.begin_sending(now, effects);
        let runs = self.timetable.next_at(now).into_iter();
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
