//! The monitors: their real state, behind a quorum that needs valid certificates.

use super::network::{Host, address};
use crate::NodeError;
use crate::authority::clocks::Clock;
use crate::authority::entities::{Entities, Session};
use crate::authority::env::Env;
use crate::authority::own;
use cairn_conf::{ClientConf, Layout};
use cairn_mon::service::{ClusterState, Draft};
use cairn_mon_api::{AuthCommand, NodeCommand, NodeMap, Request, TreeNode};
use cairn_net::Identity;
use cairn_types::{MonMap, OsdMap, Timestamp};

pub const PORT: u16 = 1;

pub struct Monitors {
    pub state: ClusterState,
    /// Apart from the state, in which a change of members needs Paxos.
    pub map: MonMap,
    /// Machines and identities. Empty without a majority.
    pub quorum: Vec<(u8, Identity)>,
}

impl Monitors {
    pub fn run(&mut self, request: &Request) -> Result<(), String> {
        let mut draft = Draft::new(&self.state, Timestamp(1));
        draft.run(request).map_err(|refusal| refusal.to_string())?;
        if let Some(transaction) = draft.finish() {
            self.state.apply(&transaction).unwrap();
        }
        Ok(())
    }
}

/// Whether two processes accept each other.
pub fn can_connect(a: (&Host, &Identity), b: (&Host, &Identity)) -> bool {
    a.1.verify(b.1, a.0.time()).is_ok() && b.1.verify(a.1, b.0.time()).is_ok()
}

#[derive(Clone, Debug)]
pub struct SimSession {
    pub host: Host,
    pub layout: Layout,
    pub identity: Identity,
}

impl SimSession {
    fn call<T>(&self, answer: impl FnOnce(&mut Monitors) -> T) -> Result<T, String> {
        let known = ClientConf::load(&self.layout.client_conf()).unwrap().monitors;
        let quorum = self.host.network().monitors.quorum.clone();
        let is_connected = quorum.iter().any(|(n, mon)| {
            known.contains(&address(*n).at(PORT).first)
                && can_connect((&self.host, &self.identity), (&Host { n: *n, ..self.host.clone() }, mon))
        });
        let mut network = self.host.network();
        let rights = network.monitors.state.osd_map().rights(self.identity.name(), &self.identity.key().hash);
        let answer = (is_connected && rights.is_some()).then(|| answer(&mut network.monitors));
        // A session resends, so it takes two losses.
        answer
            .filter(|_| !(network.loses() && network.loses()))
            .ok_or_else(|| "no monitor answers".to_owned())
    }
}

impl Entities for SimSession {
    async fn read(&self) -> Result<(OsdMap, Vec<TreeNode>), String> {
        self.call(|monitors| (monitors.state.osd_map().clone(), Vec::new()))
    }

    async fn members(&self) -> Result<(MonMap, NodeMap), String> {
        self.call(|monitors| (monitors.map.clone(), monitors.state.services.nodes.clone()))
    }

    async fn clocks(&self, _: &MonMap, _: &NodeMap) -> Result<Vec<Clock>, String> {
        let (quorum, network) = (self.call(|monitors| monitors.quorum.clone())?, self.host.network());
        let clock = |n| Clock {
            machine: address(n),
            difference_ms: network.clock(n).0.abs_diff(network.clock(self.host.n).0),
        };
        Ok(quorum.iter().map(|(n, _)| clock(*n)).collect())
    }

    async fn change(&self, command: AuthCommand) -> Result<(), String> {
        self.call(|monitors| monitors.run(&Request::Auth(command)))?
    }
}

impl Session for SimSession {
    fn reload(&self, layout: &Layout) -> Result<(), NodeError> {
        self.identity.renew(&own::identity(&self.host, layout)?);
        Ok(())
    }

    async fn register(&self, command: NodeCommand) -> Result<(), String> {
        self.call(|monitors| monitors.run(&Request::Node(command)))?
    }
}
