//! Jobs of many steps on several machines: removing a machine, replacing a disk, restarting daemons, upgrading.
//!
//! A [`Plan`] looks at the cluster and returns the next step. Whoever carries it out looks again afterwards. So a job that
//! was interrupted goes on where it was when it is asked for again.

mod encrypt;
mod job;
mod reboot;
mod remove;
mod replace;
mod restart;
#[cfg(test)]
mod tests;
mod upgrade;

pub use encrypt::EncryptOsds;
pub use job::{Action, Job, STALLED_MAX};
pub use reboot::Reboot;
pub use remove::{DownOsds, RemoveNode};
pub use replace::ReplaceOsd;
pub use restart::RestartNode;
pub use upgrade::Upgrade;

use cairn_balance::shards;
use cairn_crush::layout::Layout;
use cairn_crush::placement::{OsdState, Osds, Overrides, PgMapping, Placement, Pool};
use cairn_crush::{NO_ITEM, Placer, Scratch, binary};
use cairn_ha::State;
use cairn_mon_api::{
    NodeMap, NodeReport, NodeStatus, OsdCommand, Request, Status, StopCheck, TreeNode, Versions, Work,
};
use cairn_types::{Digest, HostName, MonMap, OsdId, OsdMap, PgProblem, PgState, Weight};
use std::collections::BTreeMap;

/// Time for which a placement group may be inactive before a job takes it for lost rather than for changing.
const INACTIVE_MAX_MS: u64 = 15_000;

/// The cluster, as the monitors describe it.
#[derive(Clone, Debug)]
pub struct Seen {
    pub osd_map: OsdMap,
    pub mon_map: MonMap,
    pub osd_tree: Vec<TreeNode>,
    pub nodes: NodeMap,
    pub status: Status,
    pub digest: Option<Digest>,
    pub vms: State,
    /// Whether the OSDs of [`Plan::stops`] may be stopped.
    pub stop_check: StopCheck,
    /// What the machines report, if the job [needs that](Plan::needs_reports).
    pub reports: Vec<NodeStatus>,
}

/// The next step of a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Have the monitors make these changes, in order.
    Change(Vec<Request>),
    /// Have a machine do something, and wait until it is done.
    Work(HostName, Work),
    /// Look again after a moment. The text tells what the job waits for.
    Wait(String),
    /// The job is done.
    Done,
    /// The job cannot go on. The text has the reason and what to do.
    Blocked(String),
}

/// A job.
pub trait Plan {
    /// The OSDs that the job stops next. Look whether they may be before asking for the step.
    fn stops(&self) -> Vec<OsdId>;

    /// Whether the job needs the reports of the machines now.
    fn needs_reports(&self) -> bool {
        false
    }

    /// Where to put the builds of the cluster's processes before each step, if the job needs them.
    fn versions(&mut self) -> Option<&mut Versions> {
        None
    }

    /// Where to put whether each machine may be switched off before each step, if the job needs that.
    fn node_checks(&mut self) -> Option<&mut BTreeMap<String, StopCheck>> {
        None
    }

    /// Whether it has stopped something that other jobs cannot see yet, and so keeps its lease.
    fn is_stopping(&self) -> bool {
        false
    }

    /// Returns the requests that take back the job's preparations, for when it is blocked.
    fn undo(&self, _seen: &Seen) -> Vec<Request> {
        Vec::new()
    }

    /// Returns the next step. A step that was returned must be carried out, or the job ends.
    fn next(&mut self, seen: &Seen) -> Step;
}

/// A plan whose next step can be known in advance, so that a [`Job`] takes its lease first.
pub trait Peek: Plan {
    /// Returns what [`Plan::next`] would, without taking the step.
    fn peek(&self, seen: &Seen) -> Step;
}

impl<P: Plan + Clone> Peek for P {
    fn peek(&self, seen: &Seen) -> Step {
        self.clone().next(seen)
    }
}

impl Seen {
    /// The OSDs of a machine, without those that were destroyed.
    fn osds_of(&self, node: &str) -> Vec<OsdId> {
        let all = self.hosts().into_iter().filter(|(_, host)| *host == node);
        all.map(|(osd, _)| osd).filter(|osd| self.exists(*osd)).collect()
    }

    /// The machine of each OSD.
    fn hosts(&self) -> BTreeMap<OsdId, &str> {
        let (mut host, mut hosts) = (None, BTreeMap::new());
        for item in &self.osd_tree {
            if item.id < 0 {
                host = (item.kind == "host").then_some(item);
            } else if let Some(host) = host.filter(|host| host.depth < item.depth) {
                hosts.insert(OsdId(item.id), host.name.as_str());
            }
        }
        hosts
    }

    fn report_of(&self, node: &HostName) -> Option<&NodeReport> {
        self.reports.iter().find(|status| status.name == *node)?.report.as_ref()
    }

    fn exists(&self, osd: OsdId) -> bool {
        self.osd_map.osds.get(&osd).is_some_and(|info| !info.is_destroyed())
    }

    /// Returns the request that marks those of these OSDs in that still exist.
    fn back_in(&self, osds: &[OsdId]) -> Option<Request> {
        let osds: Vec<OsdId> = osds.iter().copied().filter(|osd| self.exists(*osd)).collect();
        (!osds.is_empty()).then_some(Request::Osd(OsdCommand::In { osds }))
    }

    /// Whether all OSDs that hold data are up, and the statistics are newer than their starts.
    fn is_steady(&self) -> bool {
        let mut holders = self.osd_map.osds.values().filter(|info| info.is_in());
        self.digest
            .as_ref()
            .is_some_and(|digest| holders.all(|info| info.up && info.up_from <= digest.osdmap_epoch))
    }

    fn is_up(&self, osd: OsdId) -> bool {
        self.osd_map.is_up(osd)
    }

    fn has_mgr(&self, node: &str) -> bool {
        self.status.mgr.active.iter().chain(&self.status.mgr.standbys).any(|name| name == node)
    }

    /// Copies of placement groups that these OSDs still have; `None` until all have reported.
    fn pgs_on(&self, osds: &[OsdId]) -> Option<u64> {
        let digest = self.digest.as_ref()?;
        osds.iter().map(|osd| Some(u64::from(digest.osds.get(osd)?.pgs))).sum()
    }

    /// Checks whether every placement group has all its copies where they belong.
    fn is_clean(&self) -> bool {
        self.are_all_pgs(|state| state.has(PgState::ACTIVE | PgState::CLEAN))
    }

    /// Whether an OSD has all that belongs on it. Other OSDs may be down, as those with their logs on the same dead disk,
    /// and lost PGs stay so until `cairn pg give-up`, which needs the new disks first.
    fn is_filled(&self, osd: OsdId) -> bool {
        let is_settled =
            |state: PgState| state.has(PgState::ACTIVE | PgState::CLEAN) || state.has(PgState::LOST);
        if self.are_all_pgs(is_settled) {
            return true;
        }
        let (Some(digest), Ok(layout)) = (&self.digest, Layout::of(&self.osd_map)) else { return false };
        let is_known = self.osd_map.osds.get(&osd).is_some_and(|info| info.up_from <= digest.osdmap_epoch)
            && digest.pg_total() == self.status.pg.total
            && digest.pgs_where(|state| !is_settled(state)) <= digest.problems.len() as u64;
        let moving = PgState::RECOVERING | PgState::RECOVERY_WAIT | PgState::RECOVERY_TOOFULL;
        let moving =
            moving | PgState::BACKFILLING | PgState::BACKFILL_WAIT | PgState::REMAPPED | PgState::STALE;
        let has = |pg: &PgProblem| {
            pg.state.has(PgState::LOST)
                || pg.state.has(PgState::ACTIVE) && !pg.state.has_any(moving) && pg.acting.contains(&osd)
        };
        let mut own =
            digest.problems.iter().filter(|pg| layout.set(pg.pg, &mut Scratch::new()).contains(&osd.0));
        let waits_for_others = self.osd_map.osds.values().any(|info| info.is_in() && !info.up);
        waits_for_others && is_known && own.all(has)
    }

    fn are_all_pgs(&self, test: impl Fn(PgState) -> bool) -> bool {
        self.digest.is_some()
            && self.status.pg.states.keys().all(|state| test(*state) && !state.has(PgState::STALE))
    }

    /// Returns what a job waits for before it gives up the data of OSDs that are down. Others may lack it.
    fn missing_data(&self, what: &str) -> Option<Step> {
        let map = &self.osd_map;
        let down: Vec<OsdId> = map.osds.keys().copied().filter(|osd| !map.is_up(*osd)).collect();
        if let pgs @ 1.. = shards::lost_with(map, &down).count() {
            return Some(Step::Blocked(format!(
                "{pgs} placement groups have too few shards and may need those of {what}: `cairn health` tells what to do"
            )));
        }

        // Older statistics count an OSD as up that has failed since, perhaps with the newest writes.
        let is_new =
            |digest: &&Digest| self.osd_map.osds.values().all(|info| info.down_at <= digest.osdmap_epoch);
        let Some(digest) = self.digest.as_ref().filter(is_new) else {
            return Some(Step::Wait("waiting for statistics of the mgr".to_owned()));
        };
        // No OSD that is up has told of a stale group.
        let lost = PgState::STALE
            | PgState::RECOVERY_UNFOUND
            | PgState::BACKFILL_UNFOUND
            | PgState::DOWN
            | PgState::INCOMPLETE;
        let needs = |state: PgState| !state.has(PgState::ACTIVE) || state.has_any(lost);
        let pgs = digest.pgs_where(needs) + self.status.pg.total.saturating_sub(digest.pg_total());
        if pgs == 0 {
            return None;
        }
        let for_ms =
            digest.problems.iter().filter(|problem| needs(problem.state)).map(|problem| problem.for_ms).max();
        Some(if for_ms.is_some_and(|for_ms| for_ms > INACTIVE_MAX_MS) {
            Step::Blocked(format!(
                "{pgs} placement groups do not serve and may need data of {what}: `cairn health` tells what to do"
            ))
        } else {
            Step::Wait(format!("waiting for {pgs} placement groups that do not serve yet"))
        })
    }

    /// Says why the shards or the bytes of these OSDs could not move to others, and what to do.
    fn lacks_space_without(&self, osds: &[OsdId]) -> Option<String> {
        let map = &self.osd_map;
        let layout = Layout::of(map).ok()?;
        if let Some(shortage) = shards::shortages(map, &layout, osds).first() {
            return Some(format!(
                "{shortage}: add a machine first, or change the code with `cairn pool set POOL coding`"
            ));
        }
        let survey = cairn_balance::forecast::Survey::new(map, &layout, self.digest.as_ref()?);
        let (then, _) = survey.without(osds).ok()?;
        let (osd, fill) = survey.overfilled(&then, &survey.unchanged(&layout))?;
        Some(format!(
            "{osd} would be {:.0} % full, and takes no data above {}: add disks or delete data first",
            100.0 * fill,
            map.ratios.backfillfull
        ))
    }

    /// Returns a pool whose copies have fewer places without these OSDs than with them.
    fn pool_without_room(&self, osds: &[OsdId]) -> Option<&str> {
        let map = &self.osd_map;
        let placer = binary::decode(map.crush.bytes()).ok().and_then(|crush| Placer::new(&crush).ok())?;
        let (mut before, overrides) = (Osds::from(map), Overrides::default());
        let mut after = before.clone();
        for osd in osds {
            before.set(*osd, OsdState { weight: Weight::ONE, ..before.state(osd.0) });
            after.set(*osd, OsdState { weight: Weight::ZERO, ..before.state(osd.0) });
        }
        let (mut scratch, mut mapping) = (Scratch::new(), PgMapping::default());
        let mut places = |osds: &Osds, pool: &Pool, seed| {
            Placement { placer: &placer, osds, overrides: &overrides }.map(
                pool,
                seed,
                &mut scratch,
                &mut mapping,
            );
            mapping.raw.iter().filter(|osd| **osd != NO_ITEM).count()
        };
        let layout = Layout::of(map).ok()?;
        let lacks = |(id, pool): &(&cairn_types::PoolId, &cairn_types::Pool)| {
            let place = Pool::of_map(**id, pool);
            (0..pool.pg_num).any(|seed| places(&after, &place, seed) < places(&before, &place, seed))
                || !shards::has_room_without(map, &layout, **id, osds)
        };
        map.pools.iter().find(lacks).map(|(_, pool)| pool.name.as_str())
    }
}
