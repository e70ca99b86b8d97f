//! The node agent's part: it signs while this machine has the CA key, and keeps that key and the certificates current.

use super::canary::Canary;
use super::client::{fetch_key, renew};
use super::clocks::{Verdict, is_on};
use super::entities::{Entities, Session};
use super::env::Env;
use super::rules::{has_monitor, record_ca};
use super::{key, own, signers};
use crate::NodeError;
use cairn_conf::{Layout, NodeConf, lifetime};
use cairn_core::Steady;
use cairn_mon_api::NodeCommand;
use cairn_types::{AuthKey, EntityName, HostName, IpAddrs, KeyHash, SocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Time between two checks of this machine's files and of the list of signers.
const INTERVAL: Duration = Duration::from_secs(10);
/// Time between two questions to the signers while nothing is due. They may have a new CA.
const ASK_INTERVAL: Duration = Duration::from_secs(300);

/// The entry of this machine in the monitors' list.
pub fn registration(layout: &Layout) -> Result<NodeCommand, NodeError> {
    let node = conf(layout)?;
    let between = Some(node.cluster_address).filter(|address| *address != node.address);
    let label = layout.local_cluster().map(|_| cairn_mon_api::NodeInfo::LOCAL_LABEL);
    let label = label.or(node.witness.then_some(cairn_mon_api::NodeInfo::WITNESS_LABEL));
    Ok(NodeCommand::Put {
        name: node.name.parse::<HostName>().map_err(|error| NodeError::Rejected(error.to_string()))?,
        public: node.address.all().collect(),
        cluster: between.into_iter().flat_map(IpAddrs::all).collect(),
        authority: key::address(layout, &node),
        version: cairn_net::own_build().version,
        labels: label.map(|label| [(label.to_owned(), String::new())].into()),
    })
}

fn conf(layout: &Layout) -> Result<NodeConf, NodeError> {
    Ok(NodeConf::load(layout)?.ok_or_else(|| cairn_conf::ConfError::Missing { path: layout.node_conf() })?)
}

#[derive(Debug)]
pub(crate) struct Keeper<V: Env> {
    env: V,
    layout: Layout,
    monitors: V::Monitors,
    /// Asks for a full check at once.
    wake: Arc<Notify>,
    /// Where this machine signs, and the task that does.
    serving: Option<(SocketAddrs, V::Listener)>,
    ask_at: Steady,
    /// Certificates that a renewal has left due, because they are revoked or this clock is wrong. They wait for `ask_at`.
    still_due: Vec<EntityName>,
}

impl<V: Env> Keeper<V> {
    /// Listens at once if it can. The daemons must start even if it cannot.
    pub(crate) async fn start(env: V, layout: &Layout, wake: Arc<Notify>) -> Result<Self, NodeError> {
        let (layout, monitors) = (layout.clone(), env.monitors(layout).await?);
        let mut keeper =
            Keeper { env, layout, monitors, wake, serving: None, ask_at: Steady(0), still_due: Vec::new() };
        if let Err(error) = keeper.listen().await {
            tracing::warn!("{error}");
        }
        Ok(keeper)
    }

    /// Works for as long as the future is polled.
    pub(crate) async fn run(keeper: Option<Self>) {
        let Some(mut keeper) = keeper else { return std::future::pending().await };
        let mut logged = None;
        loop {
            let failure = keeper.check().await.err().map(|error| error.to_string());
            if let Some(why) = failure.as_ref().filter(|_| failure != logged) {
                tracing::warn!("cannot keep the certificates and the CA key current: {why}");
            }
            logged = failure;
            if timeout(INTERVAL, keeper.wake.notified()).await.is_ok() {
                keeper.hurry();
            }
        }
    }

    /// Makes the next check ask the signers.
    pub(super) fn hurry(&mut self) {
        self.ask_at = Steady(0);
    }

    /// No step is left out because an earlier one has failed: it may be the remedy.
    pub(super) async fn check(&mut self) -> Result<(), NodeError> {
        let listening = self.listen().await;
        let node = conf(&self.layout)?;
        let reissued = self.reissue(&node).await;
        self.monitors.reload(&self.layout)?;
        let followed = self.follow(&node).await;
        // If the monitors do not answer, a signer may know where they are, or that this machine was removed.
        if followed.is_err() || self.due()? != self.still_due || self.ask_at <= self.env.now().steady {
            self.hurry();
            self.renew(&node).await?;
            self.ask_at = self.env.now().steady + ASK_INTERVAL;
        }
        listening.and(reissued).and(followed)
    }

    fn due(&self) -> Result<Vec<EntityName>, NodeError> {
        Ok(own::due(&self.layout, None, self.env.now().wall)?.into_iter().map(|(name, ..)| name).collect())
    }

    async fn listen(&mut self) -> Result<(), NodeError> {
        let layout = &self.layout;
        if self.serving.as_ref().map(|(at, _)| *at) != key::address(layout, &conf(layout)?) {
            self.serving = None;
        }
        if self.serving.is_none() {
            self.serving = self.env.listen(layout, self.monitors.clone(), self.wake.clone()).await?;
            if let Some((at, _)) = &self.serving {
                tracing::info!(%at, "this machine signs certificates");
            }
        }
        Ok(())
    }

    /// Replaces invalid certificates without the monitors, which may need them for their quorum.
    async fn reissue(&mut self, node: &NodeConf) -> Result<(), NodeError> {
        if self.serving.is_some()
            && !Canary::NoReissue.is_on()
            && !own::are_valid(&self.env, &self.layout)?
            && signers::compare_directly(&self.env, &self.layout, node).await? == Verdict::Agrees
        {
            log(&own::renew_here(&self.env, &self.layout)?);
            self.hurry();
        }
        Ok(())
    }

    /// Follows the monitors' list of signers, keeps this machine's entry true, and fetches the key for its monitor.
    async fn follow(&mut self, node: &NodeConf) -> Result<(), NodeError> {
        let (mons, nodes) = self.monitors.members().await.map_err(NodeError::Unavailable)?;
        let listed = signers::listed(&nodes);
        let mut outcome = signers::remember(&self.layout, &listed);
        // The agent's member enters a new machine.
        let Some((_, entry)) = nodes.nodes.iter().find(|(name, _)| name.as_str() == node.name) else {
            return outcome;
        };
        if has_monitor(&mons, entry)
            && !listed.is_empty()
            && key::load(&self.layout).is_err()
            && !Canary::KeyAskedOnce.is_on()
        {
            outcome =
                fetch_key(&self.env, &self.layout, node, None).await.and(self.listen().await).and(outcome);
        }
        if entry.authority != key::address(&self.layout, &conf(&self.layout)?) {
            self.monitors.register(registration(&self.layout)?).await.map_err(NodeError::Unavailable)?;
        }
        outcome
    }

    async fn renew(&mut self, node: &NodeConf) -> Result<(), NodeError> {
        let layout = &self.layout;
        let renewed = async {
            if let Ok(ca) = key::load(layout)
                && let Some(newer) =
                    signers::poll(&self.env, node, &ca, &signers::remembered(layout)).await.newer
            {
                fetch_key(&self.env, layout, node, Some(newer)).await?;
            }
            renew(&self.env, layout).await
        };
        let renewed = renewed.await;
        // Only on the word of another signer, so that the last key is never deleted.
        if matches!(&renewed, Err(NodeError::Removed { addr, .. }) if !is_on((*addr).into(), node.address))
            && !Canary::RemovedKeepsKey.is_on()
        {
            self.serving = None;
            key::delete(layout)?;
        }
        log(&renewed?);
        self.still_due = self.due()?;
        self.monitors.reload(layout)?;
        own::record(layout, &self.monitors).await?;
        if let Ok(ca) = key::load(layout) {
            let key =
                AuthKey { hash: KeyHash(ca.fingerprint().0), expires: lifetime(&layout.ca_cert())?.end };
            let (map, _) = self.monitors.read().await.map_err(NodeError::Unavailable)?;
            if let Some(command) = record_ca(&map, key, self.env.now().wall) {
                self.monitors.change(command).await.map_err(NodeError::Rejected)?;
            }
        }
        Ok(())
    }
}

fn log(renewed: &[EntityName]) {
    if !renewed.is_empty() {
        let names: Vec<String> = renewed.iter().map(ToString::to_string).collect();
        tracing::info!("renewed the certificates of {}", names.join(", "));
    }
}
