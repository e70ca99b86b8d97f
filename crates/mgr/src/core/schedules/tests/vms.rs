//! Decides when whole VMs get their scheduled snapshots and backups. Intervals are as for images.

use super::thinning::SINCE_MONDAY_MS;
use super::{CLOCK_INTERVAL, RETRY, RUNNING_MAX, pause};
use cairn_core::{Core, Now, Steady};
use cairn_mon_api::vm_schedules::{LastRun, Plan, VmJob, VmSchedule};
use cairn_types::{DAY_MS, SharedMap, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// Most backups that are written to one target at the same time.
const BACKUPS_MAX: usize = 2;
/// Most first runs of mirrors. They may take days, so they have their own places.
const FIRST_MIRRORS_MAX: usize = 4;
/// Longest pause after a backup has failed. Each attempt may read whole disks.
const BACKUP_RETRY_MAX: Duration = Duration::from_secs(3_600);

/// An input of the scheduler.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A wake-up.
    Tick,
    /// The schedules that this mgr has to carry out: all, or none if it is a standby.
    Schedules(SharedMap<VmJob, VmSchedule>),
    /// A run has ended, and whether it has made its snapshot or backup.
    Ended(VmJob, bool),
}

/// What the driver is to do for a VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// The VM, and the target if it gets a backup.
    pub job: VmJob,
    /// The settings of its schedule.
    pub plan: Plan,
    /// What is recorded if it succeeds. Attempts in one interval have the same time, so they share one snapshot.
    pub turn: LastRun,
}

/// Runs that compete for places. A target or a cluster that hangs delays only its own.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Lane {
    Snapshots,
    FirstMirrors(String),
    Mirrors(String),
    Backups(String),
}

impl Lane {
    fn of(job: &VmJob, schedule: &VmSchedule) -> Lane {
        match (&job.backup, &schedule.plan.to) {
            (Some(target), _) => Lane::Backups(target.clone()),
            (None, Some((to, _))) if schedule.last.is_none() => Lane::FirstMirrors(to.peer.clone()),
            (None, Some((to, _))) => Lane::Mirrors(to.peer.clone()),
            (None, None) => Lane::Snapshots,
        }
    }

    fn places(&self) -> usize {
        match self {
            Lane::Snapshots | Lane::Mirrors(_) => RUNNING_MAX,
            Lane::FirstMirrors(_) => FIRST_MIRRORS_MAX,
            Lane::Backups(_) => BACKUPS_MAX,
        }
    }
}

#[derive(Debug)]
struct Entry {
    schedule: VmSchedule,
    /// The newest attempt of this mgr, and when it began.
    tried: Option<(LastRun, Steady)>,
    failures: u32,
    retry_at: Steady,
}

impl Entry {
    /// The number of the interval in which a time is, and the milliseconds that are left of it.
    fn interval(&self, at: Timestamp) -> (u64, u64) {
        let Plan { every_ms, at_ms, .. } = self.schedule.plan;
        let (ms, every_ms) = (at.0.saturating_add(SINCE_MONDAY_MS - at_ms % DAY_MS), every_ms.max(1_000));
        (ms / every_ms, every_ms - ms % every_ms)
    }

    fn is_current(&self, turn: &LastRun, now: Timestamp) -> bool {
        turn.requests == self.schedule.requests && self.interval(turn.at).0 == self.interval(now).0
    }

    fn is_due(&self, now: Timestamp) -> bool {
        !self.schedule.last.is_some_and(|last| self.is_current(&last, now))
    }
}

/// Carries out the schedules of VMs.
#[derive(Debug, Default)]
pub struct VmScheduler {
    entries: BTreeMap<VmJob, Entry>,
    running: BTreeMap<VmJob, Lane>,
    wake_at: Option<Steady>,
}

impl VmScheduler {
    fn replace(&mut self, schedules: &SharedMap<VmJob, VmSchedule>) {
        let mut before = std::mem::take(&mut self.entries);
        for (job, schedule) in schedules {
            let mut entry =
                Entry { schedule: schedule.clone(), tried: None, failures: 0, retry_at: Steady(0) };
            if let Some(known) = before.remove(job).filter(|known| known.schedule.since == schedule.since) {
                // The monitors may not have recorded the last result yet.
                (entry.schedule.last, entry.tried) = (known.schedule.last, known.tried);
                if known.schedule.requests == schedule.requests || known.failures == 0 {
                    (entry.failures, entry.retry_at) = (known.failures, known.retry_at);
                }
            }
            self.entries.insert(job.clone(), entry);
        }
    }

    fn end(&mut self, now: Now, job: &VmJob, is_done: bool) {
        self.running.remove(job);
        let Some(entry) = self.entries.get_mut(job) else { return };
        // Names of snapshots have whole seconds.
        entry.retry_at = now.steady.plus_ms(1_000);
        let Some((turn, _)) = entry.tried else { return };
        if is_done {
            (entry.schedule.last, entry.failures) = (Some(turn), 0);
        } else if turn.requests == entry.schedule.requests {
            let every_ms = entry.schedule.plan.every_ms;
            let steep = (RETRY * 4_u32.pow(entry.failures.min(8))).min(BACKUP_RETRY_MAX);
            entry.retry_at = match job.backup {
                Some(_) => now.steady + steep.min(Duration::from_millis(every_ms)),
                None => now.steady + pause(entry.failures, every_ms),
            };
            entry.failures += 1;
        }
    }

    /// Begins what is due. The oldest attempt comes first, so that runs that fail cannot starve the others.
    fn begin(&mut self, now: Now, effects: &mut Vec<Run>) {
        let mut due: Vec<_> =
            self.entries.iter_mut().filter(|(job, _)| !self.running.contains_key(job)).collect();
        due.retain(|(_, entry)| entry.retry_at <= now.steady && entry.is_due(now.wall));
        due.sort_by_key(|(_, entry)| {
            (entry.tried.map(|(_, at)| at), entry.schedule.last.map(|last| last.at))
        });
        for (job, entry) in due {
            let lane = Lane::of(job, &entry.schedule);
            // The backups of a VM in a target share a lock and a snapshot, whatever job makes them.
            let is_locked = self.running.keys().any(|other| other.vm == job.vm && other.backup == job.backup);
            if is_locked || self.running.values().filter(|other| **other == lane).count() >= lane.places() {
                continue;
            }
            let new =
                LastRun { at: Timestamp(now.wall.0 / 1_000 * 1_000), requests: entry.schedule.requests };
            let turn = entry
                .tried
                .map(|(turn, _)| turn)
                .filter(|turn| entry.is_current(turn, now.wall))
                .unwrap_or(new);
            entry.tried = Some((turn, now.steady));
            self.running.insert(job.clone(), lane);
            effects.push(Run { job: job.clone(), plan: entry.schedule.plan.clone(), turn });
        }
    }
}

impl Core for VmScheduler {
    type Event = Event;
    type Effect = Run;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Run>) {
        match event {
            Event::Tick => {}
            Event::Schedules(schedules) => self.replace(&schedules),
            Event::Ended(job, is_done) => self.end(now, &job, is_done),
        }
        self.begin(now, effects);
        let waiting = self.entries.iter().filter(|(job, _)| !self.running.contains_key(job));
        let times = waiting.filter_map(|(_, entry)| {
            if entry.is_due(now.wall) {
                Some(entry.retry_at).filter(|at| *at > now.steady)
            } else {
                Some(now.steady.plus_ms(entry.interval(now.wall).1))
            }
        });
        self.wake_at = times.min().map(|at| at.min(now.steady + CLOCK_INTERVAL));
    }

    fn next_wakeup(&self) -> Option<Steady> {
        self.wake_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::kit::Driver;
    use cairn_mon_api::schedules::Keep;

    const AT_MS: u64 = 150 * 60_000;

    fn job(vm: &str, backup: Option<&str>) -> VmJob {
        VmJob::own(vm.parse().unwrap(), backup.map(str::to_owned))
    }

    fn nightly(jobs: &[VmJob], requests: u32) -> Event {
        let plan = Plan { every_ms: DAY_MS, at_ms: AT_MS, keep: Keep::USUAL, ..Plan::default() };
        let schedule = VmSchedule { requests, ..VmSchedule::new(plan, Timestamp(1)) };
        Event::Schedules(jobs.iter().map(|job| (job.clone(), schedule.clone())).collect())
    }

    fn names(runs: Vec<Run>) -> String {
        runs.iter().map(|run| run.job.vm.to_string()).collect()
    }

    #[test]
    fn a_nightly_backup_runs_at_its_time_and_on_request() {
        let (mut scheduler, jobs) = (Driver::new(VmScheduler::default()), [job("a", Some("nas"))]);
        assert_eq!(names(scheduler.handle(nightly(&jobs, 0))), "a");
        assert_eq!(scheduler.handle(nightly(&jobs, 1)), [], "it runs");
        scheduler.handle(Event::Ended(jobs[0].clone(), true));
        assert_eq!(names(scheduler.sleep(Duration::from_secs(2))), "a", "the request came after its start");
        scheduler.handle(Event::Ended(jobs[0].clone(), true));
        assert_eq!(scheduler.handle(nightly(&jobs, 1)), []);
        let next = scheduler.sleep(Duration::from_millis(DAY_MS));
        assert!(matches!(&next[..], [run] if run.turn.at.0 % DAY_MS == AT_MS), "{next:?}");
    }

    #[test]
    fn a_target_that_hangs_or_fails_delays_no_other_work() {
        let mut scheduler = Driver::new(VmScheduler::default());
        let nas = Some("nas");
        let jobs = [job("a", nas), job("b", nas), job("c", nas), job("d", Some("usb")), job("e", None)];
        assert_eq!(names(scheduler.handle(nightly(&jobs, 0))), "abde");
        assert_eq!(names(scheduler.handle(Event::Ended(jobs[0].clone(), false))), "c");
    }

    #[test]
    fn the_jobs_of_a_vm_take_turns_in_a_target() {
        let mut scheduler = Driver::new(VmScheduler::default());
        let jobs = [None, Some(1), Some(2)].map(|number| VmJob { job: number, ..job("a", Some("nas")) });
        let mut runs = scheduler.handle(nightly(&jobs, 0));
        for job in &jobs {
            assert!(matches!(&runs[..], [run] if run.job == *job), "{runs:?}");
            runs = scheduler.handle(Event::Ended(job.clone(), true));
        }
        assert_eq!(runs, []);
    }

    #[test]
    fn attempts_share_a_snapshot_and_become_rare() {
        let (mut scheduler, jobs) = (Driver::new(VmScheduler::default()), [job("a", Some("nas"))]);
        let first = scheduler.handle(nightly(&jobs, 0));
        for seconds in [5, 20, 80] {
            scheduler.handle(Event::Ended(jobs[0].clone(), false));
            assert_eq!(scheduler.sleep(Duration::from_secs(seconds - 1)), []);
            assert_eq!(scheduler.sleep(Duration::from_secs(2)), first);
        }
        scheduler.handle(Event::Ended(jobs[0].clone(), false));
        assert_eq!(names(scheduler.handle(nightly(&jobs, 1))), "a", "a request does not wait");
    }
}
