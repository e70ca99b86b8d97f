//! The service for the machines of the cluster. `reports` has what they tell of themselves.

mod basic;
pub(crate) mod clocks;
pub(super) mod crashes;
pub(crate) mod disks;
pub(crate) mod health;
mod keys;
pub mod machine;
mod reports;

pub(super) use keys::follow_rooms;
pub use reports::Unreachable;
pub(crate) use reports::drop_former_guests;

use super::health::View;
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, Genesis, Refusal};
use cairn_mon_api::{CrashRecord, NodeCommand, NodeId, NodeInfo, NodeMap, Query, Reading, Reply};
use cairn_types::{Health, HostName, Since, SocketAddrs, Timestamp};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use thiserror::Error;

/// Nodes in a cluster. With the limits below, all of them fit into one message.
const MAX_NODES: usize = 1 << 12;
/// Addresses of a node in each network.
const MAX_ADDRS: usize = 8;
/// Labels of a node.
const MAX_LABELS: usize = 16;
/// Length of a version, of a label's name, and of its value, in bytes.
const LABEL_LEN_MAX: usize = 64;

/// The reason a request about nodes was rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
enum Rejected {
    #[error("there is no node {name}; check the name")]
    NoNode { name: HostName },
    #[error("node {name} needs 1 to {MAX_ADDRS} public and at most {MAX_ADDRS} cluster addresses")]
    BadAddrs { name: HostName },
    #[error("{addr} is an address of node {other}; give another one, or remove {other} first")]
    AddrTaken { addr: IpAddr, other: HostName },
    #[error(
        "invalid labels: at most {MAX_LABELS}, each with a name of 1 to {LABEL_LEN_MAX} bytes and a value of at most {LABEL_LEN_MAX}"
    )]
    BadLabels,
    #[error("the version of a node has at most {LABEL_LEN_MAX} bytes")]
    BadVersion,
}

impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Refusal {
        let code = match rejected {
            Rejected::NoNode { .. } => ErrorCode::NOENT,
            Rejected::AddrTaken { .. } => ErrorCode::EXIST,
            Rejected::BadAddrs { .. } | Rejected::BadLabels | Rejected::BadVersion => ErrorCode::INVAL,
        };
        Refusal::OfService { code, why: rejected.to_string() }
    }
}

/// Change of the nodes in a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodesChange {
    last_id: u32,
    /// Changed nodes. `None` removes a node.
    nodes: BTreeMap<HostName, Option<NodeInfo>>,
    /// All crashes, if they have changed.
    #[serde(default, with = "Since::<3>")]
    crashes: Option<Vec<CrashRecord>>,
    #[serde(default, with = "Since::<3>")]
    keys: Option<keys::KeysChange>,
    /// The migration network after the change.
    #[serde(default, with = "Since::<3>")]
    migration_network: Option<cairn_mon_api::network_edit::Cidr>,
}

impl Service for NodeMap {
    type Draft = NodeMap;
    type Change = NodesChange;
    type Watch = reports::Watch;

    fn new(_: &Genesis) -> Self {
        NodeMap::default()
    }

    fn absent() -> Option<Self> {
        Some(NodeMap::default())
    }

    fn draft(&self) -> NodeMap {
        self.clone()
    }

    fn changes(&self, next: NodeMap, _: Timestamp) -> Option<NodesChange> {
        let crashes = Some(next.crashes).filter(|crashes| *crashes != self.crashes);
        let (nodes, keys) =
            (changes(&self.nodes, &next.nodes), keys::KeysChange::between(&self.keys, next.keys));
        let migration_network = next.migration_network;
        (next.last_id != self.last_id
            || migration_network != self.migration_network
            || !nodes.is_empty()
            || crashes.is_some()
            || keys.is_some())
        .then_some(NodesChange { last_id: next.last_id, nodes, crashes, keys, migration_network })
    }

    fn apply(&mut self, change: &NodesChange) -> Result<(), ApplyError> {
        self.epoch = self.epoch.next();
        self.last_id = change.last_id;
        self.migration_network = change.migration_network;
        set(&mut self.nodes, &change.nodes);
        change.crashes.iter().for_each(|crashes| self.crashes.clone_from(crashes));
        change.keys.iter().for_each(|keys| keys.apply(&mut self.keys));
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        Some(Ok(match query {
            Query::Nodes => {
                let mut nodes = self.clone();
                nodes.keys.cluster_keys.secrets.clear();
                Reading::Nodes(nodes)
            }
            Query::ClusterKeys => Reading::ClusterKeys(self.keys.cluster_keys.secrets.clone()),
            Query::KeyPolicy(osd) => {
                Reading::KeyPolicy((self.keys.policy.clone(), self.keys.osds.get(&osd).copied()))
            }
            _ => return None,
        }))
    }

    fn health(view: View<'_>, health: &mut Health) {
        health::check(view, health);
        crashes::check(view, health);
        keys::check(view, health);
    }
}

impl Command<NodeMap> for NodeCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, NodeMap>) -> Result<Reply, Refusal> {
        let map = &mut *draft.next;
        match self {
            NodeCommand::Put { name, public, cluster, authority, version, labels } => {
                // Each node is compared with the new addresses.
                *draft.work += map.nodes.len();
                put(map, name, (public, cluster), *authority, version, labels.as_ref())
            }
            NodeCommand::Maintenance { name, on } => {
                let node = map.nodes.get(name).ok_or_else(|| Rejected::NoNode { name: name.clone() })?;
                let maintenance_since = on.then(|| node.maintenance_since.unwrap_or(draft.now));
                map.nodes.insert(name.clone(), NodeInfo { maintenance_since, ..node.clone() });
                Ok(Reply::Done)
            }
            NodeCommand::MigrationNetwork(subnet) => {
                map.migration_network = *subnet;
                Ok(Reply::Done)
            }
            NodeCommand::Crashed(crash) => {
                crashes::record(&mut map.crashes, crash);
                Ok(Reply::Done)
            }
            NodeCommand::ArchiveCrashes(ids) => crashes::archive(&mut map.crashes, ids).map(|()| Reply::Done),
            NodeCommand::Keys(command) => {
                *draft.work += map.keys.osds.len();
                keys::run(map, command, draft.base.osd_map(), draft.now)?;
                basic::advance(map, draft.base.osd_map(), draft.now);
                Ok(Reply::Done)
            }
            NodeCommand::Remove { name } => {
                map.nodes.remove(name).ok_or_else(|| Rejected::NoNode { name: name.clone() })?;
                keys::forget_node(&mut map.keys, name, draft.now);
                basic::advance(map, draft.base.osd_map(), draft.now);
                Ok(Reply::Done)
            }
        }
    }
}

fn put(
    map: &mut NodeMap,
    name: &HostName,
    (public, cluster): (&[IpAddr], &[IpAddr]),
    authority: Option<SocketAddrs>,
    version: &str,
    labels: Option<&BTreeMap<String, String>>,
) -> Result<Reply, Refusal> {
    if public.is_empty() || public.len() > MAX_ADDRS || cluster.len() > MAX_ADDRS {
        return Err(Rejected::BadAddrs { name: name.clone() }.into());
    }
    let fits = |(name, value): (&String, &String)| {
        (1..=LABEL_LEN_MAX).contains(&name.len()) && value.len() <= LABEL_LEN_MAX
    };
    if labels.is_some_and(|labels| labels.len() > MAX_LABELS || !labels.iter().all(fits)) {
        return Err(Rejected::BadLabels.into());
    }
    if version.len() > LABEL_LEN_MAX {
        return Err(Rejected::BadVersion.into());
    }
    for (other, node) in map.nodes.iter().filter(|(other, _)| *other != name) {
        let is_taken = |addr: &&IpAddr| node.public.contains(addr) || node.cluster.contains(addr);
        if let Some(&addr) = public.iter().chain(cluster).find(is_taken) {
            return Err(Rejected::AddrTaken { addr, other: other.clone() }.into());
        }
    }
    let known = map.nodes.get(name);
    if known.is_none() && map.nodes.len() >= MAX_NODES {
        return Err(Refusal::TooMany { what: "nodes", limit: MAX_NODES });
    }
    let (id, maintenance_since) = match known {
        Some(node) => (node.id, node.maintenance_since),
        None => (NodeId(map.last_id + 1), None),
    };
    map.last_id = map.last_id.max(id.0);
    let labels = labels.or(known.map(|node| &node.labels)).cloned().unwrap_or_default();
    let (public, cluster, version) = (public.to_vec(), cluster.to_vec(), version.to_owned());
    let node = NodeInfo { id, public, cluster, authority, version, labels, maintenance_since };
    map.nodes.insert(name.clone(), node);
    Ok(Reply::Node { node: id })
}

#[cfg(test)]
pub(super) mod tests;
