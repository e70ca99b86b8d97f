//! Restarts the daemons of a machine one by one. All placement groups stay writable, and the monitors keep their quorum.

use super::{Plan, Seen, Step};
use cairn_mon_api::Work;
use cairn_types::{EntityKind, EntityName, Epoch, HostName, OsdId};
use std::collections::VecDeque;

/// Restarts the daemons of a machine.
#[derive(Clone, Debug)]
pub struct RestartNode {
    node: HostName,
    /// The daemons that are still to be restarted; `None` before the first look.
    left: Option<VecDeque<EntityName>>,
    /// The OSD that was restarted last, and the epoch in which it was up before.
    last: Option<(OsdId, Epoch)>,
}

impl RestartNode {
    /// Restarts the daemons of the machine with this name.
    pub fn new(node: HostName) -> Self {
        RestartNode { node, left: None, last: None }
    }

    /// Its running daemons: the mgr first, whose statistics tell when an OSD may follow.
    fn daemons(&self, seen: &Seen) -> VecDeque<EntityName> {
        let node = self.node.as_str();
        let own = |kind, runs: bool| EntityName::new(kind, node).ok().filter(|_| runs);
        let mgr = own(EntityKind::Mgr, seen.has_mgr(node));
        let mon = own(EntityKind::Mon, seen.status.mon.quorum.iter().any(|name| name == node));
        let osds = seen.osds_of(node).into_iter().filter(|osd| seen.is_up(*osd)).map(EntityName::from);
        mgr.into_iter().chain(mon).chain(osds).collect()
    }
}

impl Plan for RestartNode {
    fn stops(&self) -> Vec<OsdId> {
        self.left.iter().flatten().next().and_then(EntityName::osd_id).into_iter().collect()
    }

    fn next(&mut self, seen: &Seen) -> Step {
        if !seen.nodes.nodes.contains_key(&self.node) {
            return Step::Blocked(format!("there is no machine '{}': `cairn node ls` lists them", self.node));
        }
        if let Some((osd, before)) = self.last
            && !seen.osd_map.osds.get(&osd).is_some_and(|info| info.up && info.up_from > before)
        {
            return Step::Wait(format!("waiting until {osd} is up again"));
        }
        if self.left.is_none() {
            self.left = Some(self.daemons(seen));
            // The next look asks whether the first one may be stopped.
            return Step::Wait("looking at the daemons".to_owned());
        }
        let node = self.node.clone();
        let Some(left) = &mut self.left else { return Step::Done };
        let Some(daemon) = left.front() else {
            return if seen.is_clean() {
                Step::Done
            } else {
                Step::Wait("waiting until all placement groups are active+clean".to_owned())
            };
        };
        let needed = match daemon.kind() {
            EntityKind::Mon => {
                let (quorum, all) = (seen.status.mon.quorum.len(), seen.mon_map.mons.len());
                // Without any other one missing, the short pause does no harm.
                (quorum < all && quorum <= all / 2 + 1)
                    .then(|| "the monitors would lose their quorum".to_owned())
            }
            EntityKind::Osd => seen.stop_check.risks.first().map(ToString::to_string),
            _ => None,
        };
        match needed {
            // It does not get better: nothing is missing now.
            Some(why)
                if seen.is_steady()
                    && seen.is_clean()
                    && seen.status.mon.quorum.len() == seen.mon_map.mons.len() =>
            {
                Step::Blocked(format!("the cluster cannot do without {daemon} for a moment: {why}"))
            }
            Some(why) => Step::Wait(format!("waiting until {daemon} may be restarted: {why}")),
            None => match left.pop_front() {
                Some(daemon) => {
                    let up_from = |osd| Some((osd, seen.osd_map.osds.get(&osd)?.up_from));
                    self.last = daemon.osd_id().and_then(up_from);
                    Step::Work(node, Work::RestartDaemon(daemon))
                }
                None => Step::Done,
            },
        }
    }
}
