//! When each schedule runs, of an image or of a VM.
//!
//! Time is divided into intervals of equal length, such as the quarters of each hour. A schedule runs once in each of
//! them, at its beginning. If that is missed, it runs as soon as possible, and what was missed in earlier intervals is
//! not made up for.

use super::thinning::SINCE_MONDAY_MS;
use super::{RETRY, RUNNING_MAX, pause};
use cairn_core::{Now, Steady};
use cairn_mon_api::schedules::{ImagePath, Schedule};
use cairn_mon_api::vm_schedules::{LastRun, VmJob, VmSchedule};
use cairn_types::{DAY_MS, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

/// Most backups that are written to one target at the same time.
const BACKUPS_MAX: usize = 2;
/// Most first runs of mirrors. They may take days, so they have their own places.
const FIRST_MIRRORS_MAX: usize = 4;
/// Longest pause after a backup has failed. Each attempt may read whole disks.
const BACKUP_RETRY_MAX: Duration = Duration::from_secs(3_600);
/// Least time between the beginnings of two runs, because the names of snapshots have whole seconds.
const NAME_STEP_MS: u64 = 1_000;

/// What a schedule is for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subject {
    Image(ImagePath),
    Vm(VmJob),
}

impl Subject {
    /// The backups of a VM in a target share a lock and a snapshot, whatever job makes them.
    fn excludes(&self, other: &Subject) -> bool {
        match (self, other) {
            (Subject::Vm(own), Subject::Vm(other)) => own.vm == other.vm && own.backup == other.backup,
            _ => self == other,
        }
    }
}

/// Runs that compete for places. A target or a cluster that hangs delays only its own.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Lane {
    Images,
    Snapshots,
    FirstMirrors(String),
    Mirrors(String),
    Backups(String),
}

impl Lane {
    fn places(&self) -> usize {
        match self {
            Lane::Images | Lane::Snapshots | Lane::Mirrors(_) => RUNNING_MAX,
            Lane::FirstMirrors(_) => FIRST_MIRRORS_MAX,
            Lane::Backups(_) => BACKUPS_MAX,
        }
    }
}

/// A schedule, and what this mgr knows of its runs.
#[derive(Debug)]
pub(super) struct Entry {
    lane: Lane,
    every_ms: u64,
    /// Time after midnight at which an interval begins.
    at_ms: u64,
    /// Time since which the schedule is as it is.
    since: Timestamp,
    /// Number of runs that were asked for out of turn.
    requests: u32,
    last: Option<LastRun>,
    /// The newest attempt of this mgr, and when it began.
    tried: Option<(LastRun, Steady)>,
    failures: u32,
    retry_at: Steady,
}

impl Entry {
    fn new(lane: Lane, every_ms: u64, since: Timestamp, last: Option<LastRun>) -> Entry {
        // The monitors accept no shorter interval than this.
        let every_ms = every_ms.max(1_000);
        Entry {
            lane,
            every_ms,
            at_ms: 0,
            since,
            requests: 0,
            last,
            tried: None,
            failures: 0,
            retry_at: Steady(0),
        }
    }

    pub fn of_image(schedule: &Schedule) -> Entry {
        let last = schedule.last.map(|at| LastRun { at, requests: 0 });
        Entry::new(Lane::Images, schedule.every_ms, schedule.since, last)
    }

    pub fn of_vm(job: &VmJob, schedule: &VmSchedule) -> Entry {
        let lane = match (&job.backup, &schedule.plan.to) {
            (Some(target), _) => Lane::Backups(target.clone()),
            (None, Some((to, _))) => Lane::Mirrors(to.peer.clone()),
            (None, None) => Lane::Snapshots,
        };
        let entry = Entry::new(lane, schedule.plan.every_ms, schedule.since, schedule.last);
        Entry { at_ms: schedule.plan.at_ms, requests: schedule.requests, ..entry }
    }

    fn next_lane(&self) -> Lane {
        match &self.lane {
            Lane::Mirrors(peer) if self.last.is_none() => Lane::FirstMirrors(peer.clone()),
            lane => lane.clone(),
        }
    }

    /// The number of the interval in which a time is, and the milliseconds that are left of it. Intervals begin on
    /// Monday, if they divide a week.
    fn interval(&self, at: Timestamp) -> (u64, u64) {
        let ms = at.0.saturating_add(SINCE_MONDAY_MS - self.at_ms % DAY_MS);
        (ms / self.every_ms, self.every_ms - ms % self.every_ms)
    }

    /// If the clock was set back, that is a new interval, too.
    fn is_current(&self, turn: &LastRun, now: Timestamp) -> bool {
        turn.requests == self.requests && self.interval(turn.at).0 == self.interval(now).0
    }

    fn is_due(&self, now: Timestamp) -> bool {
        !self.last.is_some_and(|last| self.is_current(&last, now))
    }

    /// What the next attempt records. Those of a VM in one interval have the same time, so that they share a snapshot
    /// and a backup can resume.
    fn next_turn(&self, now: Timestamp) -> LastRun {
        match self.tried {
            Some((turn, _)) if self.lane != Lane::Images && self.is_current(&turn, now) => turn,
            _ => LastRun { at: Timestamp(now.0 / 1_000 * 1_000), requests: self.requests },
        }
    }

    fn pause(&self) -> Duration {
        if !matches!(self.lane, Lane::Backups(_)) {
            return pause(self.failures, self.every_ms);
        }
        let steep = RETRY * 4_u32.pow(self.failures.min(8));
        steep.min(BACKUP_RETRY_MAX).min(Duration::from_millis(self.every_ms))
    }
}

#[derive(Debug, Default)]
pub(super) struct Timetable {
    entries: BTreeMap<Subject, Entry>,
    running: BTreeMap<Subject, Lane>,
}

impl Timetable {
    /// Adds a schedule, or follows its changes.
    pub fn set(&mut self, subject: Subject, mut entry: Entry) {
        if let Some(known) = self.entries.get(&subject).filter(|known| known.since == entry.since) {
            // The monitors may not have recorded the last result yet.
            (entry.last, entry.tried) = (known.last, known.tried);
            // A request does not wait for the pause after a failure.
            if known.requests == entry.requests || known.failures == 0 {
                (entry.failures, entry.retry_at) = (known.failures, known.retry_at);
            }
        }
        self.entries.insert(subject, entry);
    }

    /// Forgets a schedule. A run of it keeps its place until it ends.
    pub fn remove(&mut self, subject: &Subject) {
        self.entries.remove(subject);
    }

    pub fn runs_for_images(&self) -> bool {
        self.running.values().any(|lane| *lane == Lane::Images)
    }

    /// Ends a run. Returns whether it counts: it has succeeded, and its schedule has not changed meanwhile.
    pub fn end(&mut self, now: Now, subject: &Subject, is_done: bool) -> bool {
        self.running.remove(subject);
        let Some(entry) = self.entries.get_mut(subject) else { return false };
        let Some((turn, began)) = entry.tried else {
            entry.retry_at = now.steady.plus_ms(NAME_STEP_MS);
            return false;
        };
        entry.retry_at = began.plus_ms(NAME_STEP_MS);
        if is_done {
            (entry.last, entry.failures) = (Some(turn), 0);
        } else if turn.requests == entry.requests {
            entry.retry_at = now.steady + entry.pause();
            entry.failures += 1;
        }
        is_done
    }

    /// Begins what is due. The oldest attempt comes first, so that runs that fail cannot starve the others.
    pub fn begin(&mut self, now: Now) -> Vec<(Subject, LastRun)> {
        let mut due: Vec<_> = self.entries.iter_mut().collect();
        due.retain(|(_, entry)| entry.retry_at <= now.steady && entry.is_due(now.wall));
        due.sort_by_key(|(_, entry)| (entry.tried.map(|(_, at)| at), entry.last.map(|last| last.at)));
        let mut begun = Vec::new();
        for (subject, entry) in due {
            let lane = entry.next_lane();
            let is_full = self.running.values().filter(|other| **other == lane).count() >= lane.places();
            if is_full || self.running.keys().any(|other| other.excludes(subject)) {
                continue;
            }
            let turn = entry.next_turn(now.wall);
            entry.tried = Some((turn, now.steady));
            self.running.insert(subject.clone(), lane);
            begun.push((subject.clone(), turn));
        }
        begun
    }

    /// Time of the next attempt; `None` if all only wait for others to end.
    pub fn next_at(&self, now: Now) -> Option<Steady> {
        let waiting = self.entries.iter().filter(|(subject, _)| !self.running.contains_key(subject));
        let times = waiting.filter_map(|(_, entry)| {
            if entry.is_due(now.wall) {
                Some(entry.retry_at).filter(|at| *at > now.steady)
            } else {
                Some(now.steady.plus_ms(entry.interval(now.wall).1))
            }
        });
        times.min()
    }

    #[cfg(test)]
    pub fn retry_at(&self, subject: &Subject) -> Steady {
        self.entries[subject].retry_at
    }
}
