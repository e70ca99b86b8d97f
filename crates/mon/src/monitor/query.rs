//! Read queries. The leader answers them alone under its lease, from the state it has applied.

use super::{Effect, Monitor, Origin, encode_state};
use crate::service::health::{self, Quorum, View};
use crate::service::nodes::disks;
use crate::service::nodes::{clocks, drop_former_guests};
use crate::service::vms::{history, images};
use crate::service::{ClusterState, Refusal};
use crate::service::{status, stop, versions};
use cairn_mon_api::{Answer, Query, Reading};
use std::collections::BTreeMap;

/// Different queries answered in one turn. Computing the health of a large cluster takes several
/// milliseconds.
const QUERIES_PER_TURN_MAX: usize = 4;

impl Monitor {
    /// Answers waiting queries. Each distinct query is computed once for all its callers. Returns the queries
    /// left for the next turn. They must have arrived before [`cairn_paxos::Node::confirmed_until`], and
    /// everything decided must be applied.
    pub(super) fn answer_reads(
        &mut self,
        reads: Vec<(Origin, Query)>,
        out: &mut Vec<Effect>,
    ) -> Vec<(Origin, Query)> {
        let mut answers: BTreeMap<Query, Answer> = BTreeMap::new();
        let mut later = Vec::new();
        for (origin, query) in reads {
            if !answers.contains_key(&query) {
                if answers.len() >= QUERIES_PER_TURN_MAX {
                    later.push((origin, query));
                    continue;
                }
                let Some(state) = &self.state else { continue };
                let reading = self.read(state, &query);
                let answer = reading.map(|reading| Answer::Read(Box::new(reading)));
                answers.insert(query.clone(), answer.unwrap_or_else(|refusal| refusal.answer()));
            }
            self.deliver(origin, answers[&query].clone(), out);
        }
        later
    }

    /// The state with what only the leader knows of VMs, for the queries that depend on it.
    fn observed(&self, state: &ClusterState, query: &Query) -> Option<ClusterState> {
        let depends = matches!(
            query,
            Query::Status
                | Query::Health
                | Query::NodeStopChecks
                | Query::RoomStopChecks
                | Query::VmWhatIf(_)
                | Query::VmDestination(..)
                | Query::Vms
        );
        let vms =
            self.lead.as_ref().filter(|_| depends)?.vms().observed(&state.services.vms, self.now.steady)?;
        Some(state.with_vms(vms))
    }

    fn read(&self, state: &ClusterState, query: &Query) -> Result<Reading, Refusal> {
        let observed = self.observed(state, query);
        let state = observed.as_ref().unwrap_or(state);
        let quorum = self.quorum();
        let machines = self.lead.as_ref().and_then(|lead| lead.machines(self.now));
        let (digest, now) = (self.fresh_digest(), self.wall());
        let unreachable = self.lead.as_ref().map(|lead| lead.unreachable(self.now));
        let (machines_view, unreachable) = (machines.as_ref(), unreachable.as_ref());
        let is_health = matches!(query, Query::Status | Query::Health);
        let paths = is_health.then(|| self.paths.findings(state, self.now.steady));
        let paths = paths.as_ref();
        let view = View { state, quorum: &quorum, digest, machines: machines_view, unreachable, paths, now };
        let reports = || self.lead.as_ref().map(|lead| lead.fresh_reports(self.now)).unwrap_or_default();
        let ahead = || self.lead.as_ref().map(|lead| lead.clocks(self.now)).unwrap_or_default();
        let check_reports = |health: &mut cairn_types::Health| {
            versions::check(&self.versions(), health);
            clocks::check(state, &ahead(), health);
            disks::check(&reports(), health);
            self.lead.iter().for_each(|lead| lead.iscsi().check(state, self.now.steady, health));
        };
        Ok(match query {
            Query::Version => Reading::Version(state.version()),
            Query::Status => {
                let mut status = status::status(view);
                check_reports(&mut status.health);
                Reading::Status(status)
            }
            Query::Health => {
                let mut health = health::health(view);
                check_reports(&mut health);
                Reading::Health(health)
            }
            Query::Iscsi if let Some(lead) = &self.lead => {
                Reading::Iscsi(lead.iscsi().status(&state.services.iscsi, self.now.steady))
            }
            Query::Versions => Reading::Versions(self.versions()),
            Query::CephTicketKeys(service) => {
                let keys = state
                    .services
                    .osd
                    .ticket_secret()
                    .map(|secret| cairn_ceph::ticket::keys(&secret, *service, now));
                Reading::CephTicketKeys(keys.unwrap_or_default())
            }
            Query::Digest => Reading::Digest(self.fresh_digest().cloned()),
            Query::NodeStopChecks => Reading::NodeStopChecks(stop::check_nodes(view)),
            Query::RoomStopChecks => Reading::NodeStopChecks(stop::check_rooms(view)),
            Query::OsdStopCheck(osds) => Reading::OsdStopCheck(stop::check_osds(view, osds)?),
            Query::NodeStatus(after) => {
                let lead = self.lead.as_ref();
                let mut nodes = lead.map(|lead| lead.node_status(*after, self.now)).unwrap_or_default();
                nodes.iter_mut().for_each(|node| drop_former_guests(state, node));
                Reading::NodeStatus(nodes)
            }
            Query::History(only) => Reading::History(history::read(state, only.as_ref(), now)?),
            Query::VmWhatIf(node) => {
                let ha = &state.services.vms.ha;
                let machines = match machines {
                    None if !ha.vms.is_empty() => return Err(Refusal::MachinesUnknown),
                    machines => machines.unwrap_or_default(),
                };
                Reading::VmWhatIf(images::whatif(state, &machines, node))
            }
            Query::NoticesToSend(mgr) => match &state.mgr_map().active {
                Some((active, _)) if active == mgr => Reading::Notices(state.services.notices.clone()),
                // It reports a lost quorum by itself.
                _ => Reading::Notices(state.services.notices.without_notices(0)),
            },
            Query::VmDestination(vm, to) => {
                // An unknown VM is refused like any other query about it.
                state.services.read(Query::Vm(vm.clone()))?;
                let (ha, machines) = (&state.services.vms.ha, machines.ok_or(Refusal::MachinesUnknown)?);
                let place = cairn_ha::placement::destination(ha, &machines, vm, to.as_ref());
                Reading::VmDestination(images::check_present(state, vm).and(place))
            }
            Query::Vm(_) => {
                let mut reading = state.services.read(query.clone())?;
                if let (Reading::Vm(whole), Some(lead)) = (&mut reading, &self.lead) {
                    whole.vm.placement.status = lead.vms().status(&whole.vm, self.now.steady);
                }
                reading
            }
            Query::Backup => Reading::Backup(encode_state(&state.backup()).as_slice().to_vec()),
            _ => state.services.read(query.clone())?,
        })
    }

    /// The health as this monitor would tell it now.
    pub fn health(&self) -> Option<cairn_types::Health> {
        let Ok(Reading::Health(health)) = self.read(self.state.as_ref()?, &Query::Health) else {
            return None;
        };
        Some(health)
    }

    /// The leader and the members that respond to it, as known here.
    pub fn quorum(&self) -> Quorum {
        let names = self.names();
        let name = |id| names.get(&id).map(|name| (*name).to_owned());
        Quorum {
            leader: self.node.leader().and_then(name),
            members: self.node.responsive().into_iter().filter_map(name).collect(),
        }
    }
}
