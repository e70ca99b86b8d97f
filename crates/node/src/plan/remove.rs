//! Removes a machine: its data moves to the others first, then its daemons and its entries go.

use super::{Plan, Seen, Step};
use cairn_mon_api::keys::BASIC_LEVEL;
use cairn_mon_api::{AuthCommand, MonCommand, NodeCommand, OsdCommand, Request, Work};
use cairn_types::{EntityKind, EntityName, HostName, OsdId};

/// Removes a machine, whether it runs or not.
#[derive(Clone, Debug)]
pub struct RemoveNode {
    node: HostName,
    /// Whether one of its daemons was seen running, so that its agent can stop the others.
    is_on: bool,
    /// Whether this job has removed its monitor, which may still run.
    has_removed_mon: bool,
    /// The OSDs that this job has marked out.
    marked_out: Vec<OsdId>,
    has_begun_maintenance: bool,
    /// Whether this job has purged OSDs whose disks still have their keys.
    has_keys_to_erase: bool,
    down_osds: DownOsds,
}

/// What becomes of the OSDs of a machine that do not run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DownOsds {
    /// They are removed when no placement group may need them.
    Spare,
    /// They are removed, whatever they have.
    Lost,
    /// They stay in the map, until a machine adopts their disks.
    Kept,
}

impl RemoveNode {
    /// Removes the machine with this name.
    pub fn new(node: HostName) -> Self {
        RemoveNode {
            node,
            is_on: false,
            has_removed_mon: false,
            marked_out: Vec::new(),
            has_begun_maintenance: false,
            has_keys_to_erase: false,
            down_osds: DownOsds::Spare,
        }
    }

    /// Sets what becomes of its OSDs that do not run.
    #[must_use]
    pub fn with(self, down_osds: DownOsds) -> Self {
        RemoveNode { down_osds, ..self }
    }

    fn missing_data(&self, seen: &Seen) -> Option<Step> {
        seen.missing_data(self.node.as_str()).filter(|_| self.down_osds != DownOsds::Lost)
    }

    fn stop(&self, kind: EntityKind) -> Step {
        match EntityName::new(kind, self.node.as_str()) {
            Ok(daemon) => Step::Work(self.node.clone(), Work::StopDaemon(daemon)),
            Err(error) => Step::Blocked(error.to_string()),
        }
    }

    /// Refuses a removal that cannot be completed, before it changes anything.
    fn obstacle(&self, seen: &Seen, osds: &[OsdId]) -> Option<Step> {
        let node = &self.node;
        if osds.iter().any(|osd| seen.is_up(*osd)) {
            if let Some(why) = seen.lacks_space_without(osds) {
                return Some(Step::Blocked(format!("without {node}, {why}")));
            }
            if let Some(pool) = seen.pool_without_room(osds) {
                return Some(Step::Blocked(format!(
                    "without {node}, pool '{pool}' has too few machines for its copies: add a machine first \
                     (`cairn node invite`). To go on with fewer copies, switch {node} off and remove it then"
                )));
            }
        } else if !osds.is_empty()
            && let Some(blocked @ Step::Blocked(_)) = self.missing_data(seen)
        {
            return Some(blocked);
        }
        // A monitor that restarts while data moves is no reason to give up.
        self.lost_quorum(seen).filter(|_| self.marked_out.is_empty() && seen.mon_map.change.is_none())
    }

    fn lost_quorum(&self, seen: &Seen) -> Option<Step> {
        let (node, mons) = (self.node.as_str(), &seen.mon_map.mons);
        let others = seen.status.mon.quorum.iter().filter(|name| *name != node).count();
        (mons.contains_key(node) && others <= (mons.len() - 1) / 2).then(|| {
            Step::Blocked(format!(
                "the monitors need mon.{node} for their quorum: start the others first, `cairn mon ls` lists them"
            ))
        })
    }

    /// Has the VMs of a machine that runs leave it. Those of one that is off are started elsewhere anyway.
    fn move_vms(&mut self, seen: &Seen) -> Option<Step> {
        let node = &self.node;
        let placements = seen.vms.vms.iter().filter(|(_, vm)| vm.placement.occupies() == Some(node));
        let names: Vec<String> = placements.map(|(name, _)| name.to_string()).collect();
        let is_serviced = seen.nodes.nodes.get(node)?.maintenance_since.is_some();
        Some(match names.is_empty() || !self.is_on {
            true => return None,
            false if !is_serviced => {
                self.has_begun_maintenance = true;
                let maintenance = NodeCommand::Maintenance { name: node.clone(), on: true };
                Step::Change(vec![Request::Node(maintenance)])
            }
            false => Step::Wait(format!(
                "waiting until these VMs have left {node}: {}. `cairn ha whatif {node}` shows whether they can",
                names.join(", ")
            )),
        })
    }

    /// Moves the data away. Returns `None` when no OSD of the machine runs any more.
    fn empty(&mut self, seen: &Seen, osds: &[OsdId]) -> Option<Step> {
        let node = &self.node;
        let is_in = |osd: &&OsdId| seen.osd_map.osds.get(osd).is_some_and(|info| info.is_in());
        let running: Vec<OsdId> = osds.iter().copied().filter(|osd| seen.is_up(*osd)).collect();
        let still_in: Vec<OsdId> = osds.iter().filter(is_in).copied().collect();
        if !still_in.is_empty() {
            self.marked_out.extend(&still_in);
            return Some(Step::Change(vec![Request::Osd(OsdCommand::Out { osds: still_in })]));
        }
        let osd = *running.first()?;
        Some(match seen.pgs_on(&running) {
            None => Step::Wait(format!("moving the data of {node} to other machines")),
            Some(0) => Step::Work(node.clone(), Work::StopDaemon(osd.into())),
            Some(pgs) => Step::Wait(format!(
                "moving the data of {node} to other machines: {pgs} placement groups are left"
            )),
        })
    }

    /// Removes the monitor, if the others can go on without it.
    fn remove_mon(&mut self, seen: &Seen) -> Option<Step> {
        let (node, mons) = (&self.node, &seen.mon_map.mons);
        if let Some(change) = &seen.mon_map.change {
            return Some(Step::Wait(format!("waiting for mon.{}, which joins or leaves", change.name)));
        }
        if !mons.contains_key(node.as_str()) {
            return None;
        }
        if let Some(step) = self.lost_quorum(seen) {
            return Some(step);
        }
        let name = node.to_string();
        self.has_removed_mon = true;
        Some(Step::Change(vec![Request::Mon(MonCommand::Remove { name })]))
    }
}

impl Plan for RemoveNode {
    fn stops(&self) -> Vec<OsdId> {
        Vec::new()
    }

    fn undo(&self, seen: &Seen) -> Vec<Request> {
        let end = Request::Node(NodeCommand::Maintenance { name: self.node.clone(), on: false });
        seen.back_in(&self.marked_out).into_iter().chain(self.has_begun_maintenance.then_some(end)).collect()
    }

    fn next(&mut self, seen: &Seen) -> Step {
        let node = self.node.clone();
        let mut osds = seen.osds_of(node.as_str());
        if self.down_osds == DownOsds::Kept
            && let Some(osd) = osds.drain(..).find(|osd| seen.is_up(*osd))
        {
            return Step::Blocked(format!(
                "{osd} is still up: switch {node} off first, or leave --keep-osds out"
            ));
        }
        self.is_on |= seen.has_mgr(node.as_str()) || osds.iter().any(|osd| seen.is_up(*osd));
        if let Some(step) = self.obstacle(seen, &osds).or_else(|| self.move_vms(seen)) {
            return step;
        }
        if let Some(step) = self.empty(seen, &osds) {
            return step;
        }
        if !osds.is_empty() {
            self.has_keys_to_erase |= osds.iter().any(|osd| seen.nodes.keys.osds.contains_key(osd));
            let purge = |osd: &OsdId| Request::Osd(OsdCommand::Purge { osd: *osd, confirmed: true });
            return self.missing_data(seen).unwrap_or_else(|| Step::Change(osds.iter().map(purge).collect()));
        }
        if std::mem::take(&mut self.has_keys_to_erase)
            && seen.has_mgr(node.as_str())
            && seen.osd_map.levels.cluster >= BASIC_LEVEL
        {
            return Step::Work(node, Work::EraseKeys(None));
        }
        // Its agent would add a monitor again as long as its mgr runs.
        if seen.has_mgr(node.as_str()) {
            return self.stop(EntityKind::Mgr);
        }
        if let Some(step) = self.remove_mon(seen) {
            return step;
        }
        if std::mem::take(&mut self.has_removed_mon) && self.is_on {
            // It ends by itself, and the agent would start it again and again.
            return self.stop(EntityKind::Mon);
        }
        if !seen.nodes.nodes.contains_key(&node) {
            return Step::Done;
        }
        // First, so that the machine cannot add itself again.
        let kinds = [EntityKind::Client, EntityKind::Mgr, EntityKind::Mon];
        let names = kinds.into_iter().filter_map(|kind| EntityName::new(kind, node.as_str()).ok());
        let revoke = names.map(|name| Request::Auth(AuthCommand::Revoke { name }));
        Step::Change(revoke.chain([Request::Node(NodeCommand::Remove { name: node.clone() })]).collect())
    }
}
