//! What all jobs have in common: they stop daemons only under the monitors' [lease](cairn_mon_api::StopLease), and
//! give up a wait in which nothing advances.

use super::{Peek, Seen, Step};
use cairn_core::Steady;
use cairn_mon_api::Work;
use cairn_types::{EntityKind, EntityName, Epoch, HostName, OsdId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Longest wait without progress. The monitors mark a failed OSD out sooner, which lets recovery begin.
pub const STALLED_MAX: Duration = Duration::from_secs(15 * 60);

/// What the driver of a job does next. It reads the cluster's state again afterwards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Ask for the lease, and call [`Job::granted`] or [`Job::wait`].
    Take,
    /// Give the lease back.
    Release,
    /// Carry out a step of the plan.
    Step(Step),
}

/// The state of a running job, apart from its plan.
#[derive(Clone, Debug, Default)]
pub struct Job {
    has_lease: bool,
    /// Daemons that it has stopped and not yet given up.
    stopped: BTreeMap<EntityName, HostName>,
    /// The OSD whose stop the map does not show yet, and the epoch since which it was up.
    stopping: Option<(OsdId, Epoch)>,
    /// Whether the same holds for a whole machine.
    is_shutting_down: bool,
    waiting: Option<Waiting>,
}

#[derive(Clone, Debug)]
struct Waiting {
    progress_at: Steady,
    /// What it has waited for, without numbers: these also change while nothing advances.
    reasons: BTreeSet<String>,
    /// The fewest copies that were missing or misplaced, and the fewest that OSDs which are out still had.
    least: [u64; 2],
}

impl Job {
    /// Returns the next action. `seen` must have been read after the last one was carried out.
    pub fn next(&mut self, plan: &mut dyn Peek, seen: &Seen, now: Steady) -> Action {
        let info = |osd| seen.osd_map.osds.get(&osd);
        self.stopping
            .take_if(|(osd, up_from)| info(*osd).is_none_or(|info| !info.up || info.up_from != *up_from));
        self.stopped.retain(|daemon, node| match daemon.osd_id() {
            Some(osd) => seen.exists(osd),
            None if daemon.kind() == EntityKind::Mon => seen.mon_map.mons.contains_key(daemon.id()),
            None => seen.nodes.nodes.contains_key(node),
        });
        self.is_shutting_down = plan.is_stopping();
        let stops = matches!(plan.peek(seen), Step::Work(_, work) if work.stops().is_some() || matches!(work, Work::Shutdown(_)));
        if stops && !self.has_lease {
            return Action::Take;
        }
        if !stops && self.may_release() && self.stopped.is_empty() {
            self.has_lease = false;
            return Action::Release;
        }
        let step = match plan.next(seen) {
            Step::Wait(what) => return Action::Step(self.wait(what, seen, now)),
            step => step,
        };
        (self.waiting, self.is_shutting_down) = (None, plan.is_stopping());
        if let Step::Work(node, work) = &step
            && let Some(daemon) = work.stops()
        {
            self.stopping = daemon.osd_id().and_then(|osd| Some((osd, info(osd)?.up_from)));
            if let Work::StopDaemon(_) = work {
                self.stopped.insert(daemon.clone(), node.clone());
            }
        }
        Action::Step(step)
    }

    /// Notes that the job has the lease.
    pub fn granted(&mut self) {
        self.has_lease = true;
    }

    /// Whether a job that ends now gives the lease back. Otherwise it has none, or lets it expire because other jobs
    /// cannot see its last stop yet.
    pub fn may_release(&self) -> bool {
        self.has_lease && self.stopping.is_none() && !self.is_shutting_down
    }

    /// The daemons that have to start again if the job ends now, with their machines.
    pub fn stopped(&self) -> &BTreeMap<EntityName, HostName> {
        &self.stopped
    }

    /// Returns the step that waits for `what`, or ends the job after [`STALLED_MAX`] without progress.
    pub fn wait(&mut self, what: String, seen: &Seen, now: Steady) -> Step {
        let out = seen.osd_map.osds.iter().filter(|(_, info)| info.up && !info.is_in());
        let out: Vec<OsdId> = out.map(|(osd, _)| *osd).collect();
        let left =
            [seen.status.pg.degraded + seen.status.pg.misplaced, seen.pgs_on(&out).unwrap_or(u64::MAX)];
        let waiting =
            self.waiting.get_or_insert(Waiting { progress_at: now, reasons: BTreeSet::new(), least: left });
        let mut advances = waiting.reasons.insert(what.replace(|c: char| c.is_ascii_digit(), ""))
            || seen.status.io.recovery_bytes_per_s > 0
            || seen.status.io.recovery_objects_per_s > 0
            // A migration that fails is tried again and again, so only the first attempt counts.
            || seen.vms.vms.values().any(|vm| vm.placement.migration.is_some() && vm.placement.failed_moves == 0);
        for (least, left) in waiting.least.iter_mut().zip(left) {
            advances |= left < *least;
            *least = left.min(*least);
        }
        if advances {
            waiting.progress_at = now;
        }
        if now.since(waiting.progress_at) < STALLED_MAX {
            Step::Wait(what)
        } else {
            Step::Blocked(format!(
                "no progress for {} minutes ({what}): see `cairn health`, and run the command again",
                STALLED_MAX.as_secs() / 60
            ))
        }
    }
}
