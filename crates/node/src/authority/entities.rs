//! What the monitors know about entities and OSDs, and the entries that the authority makes for certificates.

use super::clocks::Clock;
use super::{System, own};
use crate::NodeError;
use cairn_conf::{ClientConf, Layout};
use cairn_mon_api::{AuthCommand, NodeCommand, NodeMap, Query, Reading, Request, SILENT_MAX, TreeNode};
use cairn_mon_client::{MonClient, Monitors};
use cairn_net::{Config, Endpoint, Identity, random_u64};
use cairn_types::{IpAddrs, MonMap, OsdId, OsdMap};
use std::future::Future;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The cluster's list of entities. Tests have their own.
pub(crate) trait Entities: Send + Sync + 'static {
    /// Returns the OSD map, which has the list, and the tree of OSDs.
    fn read(&self) -> impl Future<Output = Result<(OsdMap, Vec<TreeNode>), String>> + Send;

    /// Returns the monitors and the machines.
    fn members(&self) -> impl Future<Output = Result<(MonMap, NodeMap), String>> + Send;

    /// Returns the leading monitor's clock, and those that machines have reported to it.
    fn clocks(
        &self,
        mons: &MonMap,
        nodes: &NodeMap,
    ) -> impl Future<Output = Result<Vec<Clock>, String>> + Send;

    /// Changes the list.
    fn change(&self, command: AuthCommand) -> impl Future<Output = Result<(), String>> + Send;
}

/// A machine's session with the monitors.
pub(crate) trait Session: Entities + Clone + std::fmt::Debug {
    /// Uses the machine's present certificate for new connections.
    fn reload(&self, layout: &Layout) -> Result<(), NodeError>;

    /// Changes the list of machines.
    async fn register(&self, command: NodeCommand) -> Result<(), String>;
}

/// The list as the monitors have it.
#[derive(Clone, Debug)]
pub(crate) struct OfMonitors {
    client: MonClient,
    identity: Identity,
}

impl OfMonitors {
    pub(crate) async fn open(layout: &Layout) -> Result<Self, NodeError> {
        let path = layout.client_conf();
        let conf = ClientConf::load(&path)?;
        let identity = own::identity(&System, layout)?;
        let config = Config { incarnation: random_u64(), ..Config::new(identity.clone(), None) };
        let endpoint =
            Endpoint::bind(config).await.map_err(|error| NodeError::Rejected(error.to_string()))?;
        let monitors = Monitors::new(conf.monitors, move || Some(ClientConf::load(&path).ok()?.monitors));
        Ok(OfMonitors {
            client: MonClient::start(Arc::new(endpoint), monitors, mpsc::channel(1).0),
            identity,
        })
    }
}

impl Session for OfMonitors {
    async fn register(&self, command: NodeCommand) -> Result<(), String> {
        self.client.change(Request::Node(command)).await.map(drop).map_err(|error| error.to_string())
    }

    fn reload(&self, layout: &Layout) -> Result<(), NodeError> {
        self.identity.renew(&own::identity(&System, layout)?);
        Ok(())
    }
}

impl Entities for OfMonitors {
    async fn read(&self) -> Result<(OsdMap, Vec<TreeNode>), String> {
        let ask = async |query| self.client.read(query).await.map_err(|error| error.to_string());
        match (ask(Query::OsdMap(None)).await?, ask(Query::OsdTree).await?) {
            (Reading::OsdMap(map), Reading::OsdTree(tree)) => Ok((map, tree)),
            _ => Err("the monitors answered another question: update cairn".to_owned()),
        }
    }

    async fn members(&self) -> Result<(MonMap, NodeMap), String> {
        tokio::try_join!(self.client.mon_map(), self.client.nodes()).map_err(|error| error.to_string())
    }

    async fn clocks(&self, mons: &MonMap, nodes: &NodeMap) -> Result<Vec<Clock>, String> {
        let read = tokio::try_join!(self.client.status(), self.client.node_reports());
        let (status, reports) = read.map_err(|error| error.to_string())?;
        let leader = status
            .mon
            .leader
            .and_then(|name| Some((mons.mons.get(&name)?.addrs.first()?.socket.ips(), status.time)));
        let fresh = reports.into_iter().filter(|node| u128::from(node.silent_ms) <= SILENT_MAX.as_millis());
        // Not by their distance from the leader's clock, which may have jumped since.
        let reported = fresh.filter_map(|node| {
            Some((
                IpAddrs::of(&nodes.nodes.get(&node.name)?.public)?,
                node.report?.time.plus_ms(node.silent_ms),
            ))
        });
        let (now, times) = (cairn_net::clock::now().wall, leader.into_iter().chain(reported));
        Ok(times.map(|(machine, time)| Clock { machine, difference_ms: time.0.abs_diff(now.0) }).collect())
    }

    async fn change(&self, command: AuthCommand) -> Result<(), String> {
        self.client.change(Request::Auth(command)).await.map(drop).map_err(|error| error.to_string())
    }
}

/// Returns the host on which CRUSH has an OSD.
pub(super) fn host_of(tree: &[TreeNode], osd: OsdId) -> Option<&str> {
    let at = tree.iter().position(|node| node.id == osd.0)?;
    tree[..at].iter().rev().find(|node| node.kind == "host").map(|node| node.name.as_str())
}
