//! The builds of a cluster's processes, also while monitors of the first level cannot list them.

use crate::{CallError, MonClient};
use cairn_mon_api::{Process, Versions};
use cairn_net::{Config, Endpoint, Expect, Receive};
use cairn_types::{Build, EntityKind, EntityName, Level, SocketAddrs};
use cairn_wire::{ErrorCode, GoodbyeReason, LaneSet};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Daemons that are asked at a time.
const ASKED_MAX: usize = 64;

impl MonClient {
    /// Like [`MonClient::versions`], but asks daemons of these kinds themselves if the monitors do not know their
    /// builds.
    pub async fn builds(&self, ask: &[EntityKind]) -> Result<Versions, CallError> {
        let listed = match self.versions().await {
            Ok(versions) if versions.silent.is_empty() => return Ok(versions),
            Ok(versions) => Some(versions),
            Err(error) if error.code() == ErrorCode::OPNOTSUPP => None,
            Err(error) => return Err(error),
        };
        let (map, mons, mgrs) = (self.osd_map().await?, self.mon_map().await?, self.mgr_map().await?);
        let mons = mons.peers().filter_map(|(name, mon)| Some((EntityKind::Mon, name, *mon.addrs.first()?)));
        let mgrs = mgrs.active.iter().map(|(name, mgr)| (name, mgr)).chain(&mgrs.standbys);
        let named = mons.chain(mgrs.map(|(name, mgr)| (EntityKind::Mgr, name.as_str(), mgr.addr)));
        let named = named.filter_map(|(kind, id, addr)| Some((EntityName::new(kind, id).ok()?, addr.socket)));
        let osds = map.osds.iter().filter(|(_, info)| info.up);
        let osds = osds.filter_map(|(osd, info)| Some((EntityName::from(*osd), info.public?.socket)));
        let mut daemons: BTreeMap<EntityName, SocketAddrs> = named.chain(osds).collect();

        let is_listed = listed.is_some();
        let silent = daemons.keys().cloned().collect();
        let mut versions = listed.unwrap_or(Versions { levels: map.levels, silent, ..Versions::default() });
        daemons.retain(|name, _| ask.contains(&name.kind()) && versions.silent.contains(name));
        for process in self.ask_daemons(daemons).await? {
            versions.silent.remove(&process.name);
            versions.processes.insert(process);
        }
        if !is_listed || versions.hides_clients() {
            self.add_agents(&mut versions, is_listed).await?;
        }
        Ok(versions)
    }

    /// Returns the daemons that answer. Their welcome tells their build.
    async fn ask_daemons(
        &self,
        daemons: BTreeMap<EntityName, SocketAddrs>,
    ) -> Result<Vec<Process>, CallError> {
        // OSDs accept only a client that shows its session.
        let config =
            Config { incarnation: self.session().await?, listen: None, ..self.endpoint().config().clone() };
        let Ok(endpoint) = Endpoint::bind(config).await.map(Arc::new) else { return Ok(Vec::new()) };
        let (mut asked, mut found) = (JoinSet::new(), Vec::new());
        for (name, addr) in daemons {
            if asked.len() >= ASKED_MAX {
                found.extend(asked.join_next().await.and_then(Result::ok).flatten());
            }
            let endpoint = endpoint.clone();
            asked.spawn(async move {
                let (expect, receive) = (Expect::Entity(name.clone()), Receive::Channel(mpsc::channel(1).0));
                let connection = endpoint.connect(addr, &expect, LaneSet::CONTROL, receive).await.ok()?;
                connection.close(GoodbyeReason::Done);
                Some(Process { name, host: None, build: connection.build().clone() })
            });
        }
        found.extend(asked.join_all().await.into_iter().flatten());
        endpoint.close().await;
        Ok(found)
    }

    /// Adds the agents that may be connected to an old monitor, with the version that they registered.
    async fn add_agents(&self, versions: &mut Versions, is_listed: bool) -> Result<(), CallError> {
        for (node, info) in self.nodes().await?.nodes.iter() {
            let Ok(name) = EntityName::new(EntityKind::Client, node.as_str()) else { continue };
            if versions.silent.remove(&name) || !is_listed {
                // Any other release has at least the level after the first.
                let same = versions.processes.iter().map(|process| process.build.clone());
                let same = same
                    .chain([Build::untold(), cairn_net::own_build()])
                    .find(|same| same.version == info.version);
                let level = same.map_or(Level(2), |same| same.level);
                let build = Build { version: info.version.clone(), level, role: Build::AGENT.to_owned() };
                versions.processes.insert(Process { name, host: Some(node.clone()), build });
            }
        }
        Ok(())
    }
}
