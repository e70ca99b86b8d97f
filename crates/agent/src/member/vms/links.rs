//! Connections to all monitors, for the lease. It lasts 3 s, so it must not depend on one monitor: that may be
//! switched off, and take longer than that to be missed.

use anyhow::bail;
use cairn_ha::{Answer, Renewal, VmName};
use cairn_mon_api::{DaemonNews, Hardware, Query, Reading};
use cairn_mon_client::{CallError, MonClient, Monitors, Update, Wants};
use cairn_net::Endpoint;
use cairn_types::{HostName, SocketAddrs};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Updates of one connection that wait to be received. Only the newest lease counts.
const UPDATES_MAX: usize = 4;

/// One connection to each monitor.
pub struct Links {
    endpoint: Arc<Endpoint>,
    node: HostName,
    links: BTreeMap<SocketAddrs, MonClient>,
    answers: mpsc::UnboundedSender<(SocketAddrs, Answer)>,
    /// The monitor that answered the newest renewal.
    answered_by: Option<SocketAddrs>,
}

impl Links {
    /// The receiver gets the answers, each with the monitor that sent it.
    pub fn new(
        endpoint: Arc<Endpoint>,
        node: HostName,
    ) -> (Links, mpsc::UnboundedReceiver<(SocketAddrs, Answer)>) {
        let (answers, received) = mpsc::unbounded_channel();
        (Links { endpoint, node, links: BTreeMap::new(), answers, answered_by: None }, received)
    }

    /// Connects to these monitors, and to no others.
    pub fn set(&mut self, monitors: &BTreeSet<SocketAddrs>) {
        self.links.retain(|addr, _| monitors.contains(addr));
        for &addr in monitors {
            self.links.entry(addr).or_insert_with(|| {
                let (sender, mut updates) = mpsc::channel(UPDATES_MAX);
                let mon = MonClient::start(self.endpoint.clone(), Monitors::fixed(vec![addr]), sender);
                mon.subscribe(Wants { lease: true, ..Wants::default() });
                let answers = self.answers.clone();
                tokio::spawn(async move {
                    while let Some(update) = updates.recv().await {
                        if let Update::Lease(answer) = update {
                            let _ = answers.send((addr, *answer));
                        }
                    }
                });
                mon
            });
        }
    }

    /// Sends a renewal to the monitor that answered the last one, or to all if none did.
    pub fn renew(&mut self, renewal: Renewal) {
        let news = DaemonNews::Renewal { node: self.node.clone(), renewal: Box::new(renewal) };
        let only = self.answered_by.take();
        for (_, mon) in self.links.iter().filter(|(addr, _)| only.is_none_or(|only| only == **addr)) {
            mon.tell(news.clone());
        }
    }

    /// Notes that a monitor has answered.
    pub fn answered(&mut self, by: SocketAddrs) {
        self.answered_by = Some(by);
    }

    /// Asks all monitors for the hardware of a VM. The first answer counts.
    pub fn hardware(&self, vm: VmName) -> impl Future<Output = anyhow::Result<Hardware>> + use<> {
        let mut asked = JoinSet::new();
        for mon in self.links.values() {
            let (mon, vm) = (mon.clone(), vm.clone());
            asked.spawn(async move { mon.read(Query::Vm(vm)).await });
        }
        async move {
            let mut last = None;
            while let Some(answer) = asked.join_next().await {
                match answer? {
                    Ok(Reading::Vm(whole)) => return Ok(whole.hardware),
                    Ok(other) => return Err(cairn_admin::session::unexpected(&other)),
                    Err(error @ CallError::Refused { .. }) => return Err(error.into()),
                    Err(error) => last = Some(error),
                }
            }
            match last {
                Some(error) => Err(error.into()),
                None => bail!("there is no connection to a monitor"),
            }
        }
    }
}
