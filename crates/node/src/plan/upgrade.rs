//! Brings all processes of a cluster to the build that is installed on its machines, without stopping I/O or a VM.
//!
//! Mgrs and monitors come first. Then, machine by machine,
//! the VMs leave and the OSDs restart. A VM gets a new process by moving.

use super::{Plan, Seen, Step};
use cairn_ha::timing::RETURN_AFTER;
use cairn_ha::{Leave, Vm, VmName};
use cairn_mon_api::{NodeCommand, NodeInfo, Process, Request, Versions, Work};
use cairn_types::{EntityKind, EntityName, Epoch, HostName, OsdId, Timestamp};
use std::collections::BTreeSet;

/// Label of a machine that this job has put into maintenance. A later run ends that maintenance, and no operator's.
const MARK: &str = "upgrade";
/// Time after which a process that does not answer is not taken for one that restarts, in milliseconds.
const RESTART_MS: u64 = 60_000;
/// Time after which something that a short delay would explain is taken as it is, in milliseconds.
const SETTLE_MS: u64 = 15_000;
/// Time after which a VM that does not return is left where it is, in milliseconds. The monitors have just got a new
/// leader, for which no machine has been up for long.
const RETURN_MS: u64 = RETURN_AFTER.as_millis() as u64 + SETTLE_MS;
/// Moves of a VM that fail before it is left where it is.
const FAILED_MOVES_MAX: u8 = 4;

/// Upgrades a cluster. Everything that a later run must know is in the cluster.
#[derive(Clone, Debug, Default)]
pub struct Upgrade {
    /// The version that all processes are to run.
    version: String,
    keeps_vms: bool,
    may_pause: bool,
    versions: Versions,
    /// Machines that VMs have left in this run, as far as they could.
    emptied: BTreeSet<HostName>,
    /// Machines whose VMs are yet to return.
    awaited: BTreeSet<HostName>,
    /// OSDs that this run has restarted. The monitors may list their old builds for another second.
    restarted: BTreeSet<OsdId>,
    /// The OSD whose stop the next look checks.
    next_osd: Option<OsdId>,
    /// The OSD that was restarted last, and the epoch in which it was up before.
    last: Option<(OsdId, Epoch)>,
    /// What the job waits for with a limit, and since when.
    waits: Option<(String, Timestamp)>,
}

/// `Err` is the step that comes first.
type Readiness = Result<(), Step>;

impl Upgrade {
    /// Upgrades to this version. With `keeps_vms`, no VM moves. With `may_pause`, an OSD is also restarted if a pool
    /// cannot do without it.
    pub fn new(version: &str, keeps_vms: bool, may_pause: bool) -> Self {
        Upgrade { version: version.to_owned(), keeps_vms, may_pause, ..Upgrade::default() }
    }

    fn old(&self) -> impl Iterator<Item = &Process> {
        self.versions
            .processes
            .iter()
            .filter(|process| process.is_member() && process.build.version != self.version)
    }

    fn is_old(&self, name: &EntityName) -> bool {
        self.old().any(|process| process.name == *name)
    }

    /// Waits, unless the job has waited for just this for that long.
    fn wait(&mut self, seen: &Seen, what: String, limit_ms: u64) -> Readiness {
        let since = self
            .waits
            .take()
            .filter(|(known, _)| *known == what)
            .map_or(seen.status.time, |(_, since)| since);
        self.waits = Some((what.clone(), since));
        if seen.status.time.since_ms(since) < limit_ms { Err(Step::Wait(what)) } else { Ok(()) }
    }

    fn check_installed(&mut self, seen: &Seen) -> Readiness {
        if let Some(why) = seen.osd_map.levels.retired() {
            return Err(Step::Blocked(why));
        }
        // A restarted daemon would refuse it, and its I/O would stop.
        if let Some(process) = self.versions.processes.iter().find(|process| process.build.level.is_retired())
        {
            return Err(Step::Blocked(format!(
                "{process} runs cairn {}, which this one does not serve: restart it with release 0.3.0 or later",
                process.build.version
            )));
        }
        if seen.nodes.nodes.values().all(NodeInfo::is_local) && self.old().next().is_some() {
            let why =
                "a cluster of `cairn up` is upgraded by a restart: run `cairn down`, and `cairn up` again";
            return Err(Step::Blocked(why.to_owned()));
        }
        let lacks = |(name, node): &(&HostName, &NodeInfo)| {
            node.version != self.version || self.versions.replaced.contains(*name)
        };
        let lacking: Vec<&str> =
            seen.nodes.nodes.iter().filter(lacks).map(|(name, _)| name.as_str()).collect();
        if lacking.is_empty() {
            return Ok(());
        }
        let (names, version) = (lacking.join(", "), self.version.clone());
        self.wait(seen, format!("waiting for cairn {version} on {names}"), SETTLE_MS)?;
        Err(Step::Blocked(format!(
            "cairn {version} does not run on {names}: install it there; without the package, replace the \
             program and run `systemctl reload cairn`"
        )))
    }

    /// Refuses before the first restart what would stop the job at an OSD, when VMs have already moved.
    fn check_pools(&self, seen: &Seen) -> Readiness {
        let has_old_osd = self.old().any(|process| process.name.kind() == EntityKind::Osd);
        match seen.osd_map.pools.values().find(|pool| pool.size <= pool.min_size) {
            Some(pool) if has_old_osd && !self.may_pause => Err(Step::Blocked(format!(
                "pool '{}' has no replica to spare (size {}, min_size {}), so its I/O waits while an OSD restarts: \
                 `cairn upgrade --allow-pause` accepts that",
                pool.name, pool.size, pool.min_size
            ))),
            _ => Ok(()),
        }
    }

    /// Waits until the cluster has recovered from the last restart. `kinds` are those whose builds must be known.
    fn recover(&mut self, seen: &Seen, kinds: &[EntityKind]) -> Readiness {
        let mons = seen.mon_map.mons.keys().filter(|name| !seen.status.mon.quorum.contains(name));
        let silent = self.versions.silent.iter().filter(|name| kinds.contains(&name.kind()));
        let is_back = |(osd, before): &(OsdId, Epoch)| {
            seen.osd_map.osds.get(osd).is_none_or(|info| info.up && info.up_from > *before)
        };
        self.last.take_if(|last| is_back(last));
        let missing = mons.map(|name| format!("mon.{name}")).chain(silent.map(ToString::to_string));
        if let Some(name) = missing.chain(self.last.map(|(osd, _)| osd.to_string())).next() {
            self.wait(seen, format!("waiting until {name} answers"), RESTART_MS)?;
            return Err(Step::Blocked(format!(
                "{name} does not answer: see `cairn health`; start or remove it, and run `cairn upgrade` again"
            )));
        }
        // Older statistics show the groups as they were before the restart.
        let epoch = seen.digest.as_ref().map_or(Epoch(0), |digest| digest.osdmap_epoch);
        let is_current = seen.osd_map.osds.values().all(|info| info.up_from.max(info.down_at) <= epoch);
        if is_current && seen.is_clean() {
            Ok(())
        } else {
            Err(Step::Wait("waiting until all placement groups are active+clean".to_owned()))
        }
    }

    /// Restarts the next mgr or monitor. The active one and the leader come last, so that each role moves only once.
    fn restart_control(&mut self, seen: &Seen) -> Readiness {
        let order = |process: &&Process| {
            let is_mon = process.name.kind() == EntityKind::Mon;
            let head = if is_mon { &seen.status.mon.leader } else { &seen.status.mgr.active };
            (is_mon, head.as_deref() == Some(process.name.id()))
        };
        let control =
            self.old().filter(|process| matches!(process.name.kind(), EntityKind::Mon | EntityKind::Mgr));
        let Some(name) = control.min_by_key(order).map(|process| process.name.clone()) else { return Ok(()) };
        Err(match name.id().parse().ok().filter(|node| seen.nodes.nodes.contains_key(node)) {
            Some(node) => Step::Work(node, Work::RestartDaemon(name)),
            None => Step::Blocked(format!("no machine of the cluster runs {name}: restart it yourself")),
        })
    }

    /// Whether the VMs of a machine need new processes, and maintenance would move all of them while they run.
    fn is_to_be_emptied(&self, seen: &Seen, node: &HostName) -> bool {
        let has_old = self.old().any(|process| process.vm().is_some() && process.name.id() == node.as_str());
        let can_move = vms_on(seen, node).all(|(name, _)| seen.vms.way_to_leave(name) == Leave::Migrate);
        has_old && can_move && !self.keeps_vms && !self.emptied.contains(node) && seen.nodes.nodes.len() > 1
    }

    fn upgrade_machine(&mut self, seen: &Seen, node: &HostName, info: &NodeInfo) -> Readiness {
        let is_marked = info.labels.contains_key(MARK);
        let maintenance = |on| Request::Node(NodeCommand::Maintenance { name: node.clone(), on });
        if info.maintenance_since.is_none() && self.is_to_be_emptied(seen, node) {
            return Err(Step::Change(vec![mark(node, info, true), maintenance(true)]));
        }
        if is_marked && !self.emptied.contains(node) {
            let may_leave = |(_, vm): &(&VmName, &Vm)| vm.placement.failed_moves < FAILED_MOVES_MAX;
            if let Some((name, vm)) = vms_on(seen, node).filter(may_leave).max_by_key(|(_, vm)| moves(vm)) {
                if moves(vm) {
                    self.waits = None;
                    return Err(Step::Wait(format!("VM {name} moves away from {node}")));
                }
                self.wait(seen, format!("waiting until the VMs have left {node}"), SETTLE_MS)?;
            }
            self.emptied.insert(node.clone());
            self.awaited.insert(node.clone());
        }
        if let Some(osd) = seen.osds_of(node.as_str()).into_iter().find(|osd| self.is_old(&(*osd).into())) {
            return self.restart_osd(seen, node, osd);
        }
        if is_marked { Err(Step::Change(vec![maintenance(false), mark(node, info, false)])) } else { Ok(()) }
    }

    fn restart_osd(&mut self, seen: &Seen, node: &HostName, osd: OsdId) -> Readiness {
        if self.restarted.contains(&osd) {
            self.wait(seen, format!("waiting until {osd} tells its new build"), RESTART_MS)?;
            return Err(Step::Blocked(format!(
                "{osd} has restarted with an old program: compare `cairn versions` with `cairn --version` on {node}"
            )));
        }
        if self.next_osd.replace(osd) != Some(osd) {
            return Err(Step::Wait(format!("checking whether {osd} may be restarted")));
        }
        if let Some(risk) = seen.stop_check.risks.first().filter(|_| !self.may_pause) {
            self.wait(seen, format!("waiting until {osd} may be restarted: {risk}"), SETTLE_MS)?;
            return Err(Step::Blocked(format!(
                "the cluster cannot do without {osd} for a moment: {risk}; `cairn upgrade --allow-pause` accepts that"
            )));
        }
        self.restarted.insert(osd);
        self.last = seen.osd_map.osds.get(&osd).map(|info| (osd, info.up_from));
        Err(Step::Work(node.clone(), Work::RestartDaemon(osd.into())))
    }

    fn go_on(&mut self, seen: &Seen) -> Readiness {
        self.check_installed(seen)?;
        self.check_pools(seen)?;
        self.recover(seen, &[EntityKind::Mon, EntityKind::Mgr])?;
        self.restart_control(seen)?;
        self.recover(seen, &[EntityKind::Osd, EntityKind::Client])?;
        let (marked, others): (Vec<_>, Vec<_>) =
            seen.nodes.nodes.iter().partition(|(_, info)| info.labels.contains_key(MARK));
        for (node, info) in marked {
            self.upgrade_machine(seen, node, info)?;
        }
        // A VM that is sent on before it is back would stay away.
        let is_away = |(_, vm): &(&VmName, &Vm)| {
            vm.placement.home.as_ref().is_some_and(|home| self.awaited.contains(home))
        };
        if let Some((name, vm)) = seen.vms.vms.iter().filter(is_away).max_by_key(|(_, vm)| moves(vm)) {
            if moves(vm) && vm.placement.failed_moves < FAILED_MOVES_MAX {
                self.waits = None;
                return Err(Step::Wait(format!("VM {name} moves back")));
            }
            self.wait(seen, "waiting until the VMs are back".to_owned(), RETURN_MS)?;
        }
        self.awaited.clear();
        others.into_iter().try_for_each(|(node, info)| self.upgrade_machine(seen, node, info))
    }
}

fn vms_on<'a>(seen: &'a Seen, node: &'a HostName) -> impl Iterator<Item = (&'a VmName, &'a Vm)> {
    seen.vms.vms.iter().filter(move |(_, vm)| vm.placement.occupies() == Some(node))
}

fn moves(vm: &Vm) -> bool {
    vm.placement.migration.is_some()
}

/// Returns the request that sets or removes [`MARK`].
fn mark(node: &HostName, info: &NodeInfo, is_set: bool) -> Request {
    let NodeInfo { public, cluster, authority, version, mut labels, .. } = info.clone();
    if is_set {
        labels.insert(MARK.to_owned(), "maintenance".to_owned())
    } else {
        labels.remove(MARK)
    };
    Request::Node(NodeCommand::Put {
        name: node.clone(),
        public,
        cluster,
        authority,
        version,
        labels: Some(labels),
    })
}

impl Plan for Upgrade {
    fn stops(&self) -> Vec<OsdId> {
        self.next_osd.into_iter().collect()
    }

    fn versions(&mut self) -> Option<&mut Versions> {
        Some(&mut self.versions)
    }

    fn next(&mut self, seen: &Seen) -> Step {
        let step = self.go_on(seen).err().unwrap_or(Step::Done);
        if !matches!(step, Step::Wait(_)) {
            self.waits = None;
        }
        step
    }
}
