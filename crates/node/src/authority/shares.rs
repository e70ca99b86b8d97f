//! A signer's shares of disk keys: its private keys, whom it answers, and how a machine asks.

use super::env::Env;
use super::talk::Who;
use super::{Request, System, Want, cluster_keys, own, signers};
use crate::NodeError;
use crate::core::holder::{Holder, Step};
use cairn_conf::{Layout, NodeConf, replace_file};
use cairn_mon_api::NodeMap;
use cairn_mon_client::{CallError, MonClient};
use cairn_net::PeerId;
use cairn_store::keys::{DiskKey, HolderKey, Locked, Share, ShareRequest};
use cairn_types::{EntityKind, EntityName, HostName, KeyHash, OsdMap, Rights};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Time between two looks at the policy.
const INTERVAL: Duration = Duration::from_secs(5);
/// The same after the start, when the machine may be about to join. It doubles each time.
const FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// Longest wait for the monitors before a signer goes by what it remembers.
pub(super) const MAP_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for one signer.
const ASK_TIMEOUT: Duration = Duration::from_secs(6);

fn keys_path(layout: &Layout) -> PathBuf {
    layout.dir().join("ca/holder.key")
}

pub(super) fn load_keys(path: &Path) -> Result<Vec<HolderKey>, NodeError> {
    HolderKey::load_all(path).map_err(|source| NodeError::Log { path: path.to_owned(), source })
}

fn store(path: PathBuf, bytes: &[u8]) -> Result<(), NodeError> {
    replace_file(&path, bytes, 0o600).map_err(|source| NodeError::File { path, source })
}

pub(super) fn store_keys(path: &Path, keys: &[HolderKey]) -> Result<(), NodeError> {
    store(path.to_owned(), &keys.iter().flat_map(|key| *key.as_bytes()).collect::<Vec<_>>())
}

/// Who may ask, and for which stores. A signer remembers it for times without a quorum.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct Allowed {
    machines: Vec<(EntityName, KeyHash)>,
    stores: BTreeSet<[u8; 16]>,
}

impl Allowed {
    fn of(map: &OsdMap) -> Self {
        let machines = map.auth.iter().filter(|(_, entity)| entity.rights == Rights::Machine);
        let keys = machines.flat_map(|(name, entity)| entity.keys.iter().map(|key| (name.clone(), key.hash)));
        let stores = map.osds.values().filter_map(|info| Some(info.uuid?.0));
        Allowed { machines: keys.collect(), stores: stores.collect() }
    }

    fn path(layout: &Layout) -> PathBuf {
        layout.dir().join("ca/holder.json")
    }

    fn remembered(layout: &Layout) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(Self::path(layout)).ok()?).ok()
    }

    fn remember(self, layout: &Layout) -> Result<(), NodeError> {
        match Self::remembered(layout) {
            Some(known) if known == self => Ok(()),
            _ => store(Self::path(layout), &serde_json::to_vec(&self).expect("plain data")),
        }
    }
}

fn own_shares(layout: &Layout, request: &ShareRequest) -> Result<Vec<Share>, NodeError> {
    let keys = [load_keys(&keys_path(layout))?, load_keys(&layout.cluster_keys())?].concat();
    Ok(keys.iter().filter_map(|key| key.share(request)).collect())
}

/// A signer's answer. `map` is the newest one, if the monitors have answered.
pub(super) fn answer(
    layout: &Layout,
    map: Option<&OsdMap>,
    peer: Option<&PeerId>,
    request: &ShareRequest,
) -> Result<Vec<Share>, String> {
    let allowed = map.map(Allowed::of).or_else(|| Allowed::remembered(layout));
    let allowed = allowed.ok_or("it has no quorum, and no list of the machines")?;
    if !peer.is_some_and(|peer| allowed.machines.contains(&(peer.name.clone(), peer.key))) {
        return Err("this is no machine of its cluster, or was removed from it".to_owned());
    }
    if !allowed.stores.contains(&request.store) {
        return Err("the OSD of this disk was destroyed, or is of another cluster".to_owned());
    }
    own_shares(layout, request).map_err(|error| error.to_string())
}

/// Stores the list of signers now, instead of leaving that to the agent.
pub fn remember_signers(layout: &Layout, nodes: &NodeMap) -> Result<(), NodeError> {
    signers::remember(layout, &signers::listed(nodes))
}

/// Opens a locked store with this machine's cluster key, or else asks all signers once. The error says what is missing.
pub async fn disk_key(layout: &Layout, locked: &Locked) -> Result<DiskKey, NodeError> {
    if let Some(key) = locked.open_with(&load_keys(&layout.cluster_keys()).unwrap_or_default()) {
        return Ok(key);
    }
    let lacking =
        |why: String| NodeError::Unavailable(format!("{} needs {}{why}", locked.osd, locked.needs()));
    let (Some(request), Some(node)) = (locked.request(), NodeConf::load(layout)?) else {
        return Err(lacking(String::new()));
    };
    let (identity, mut asked) = (own::identity(&System, layout)?, JoinSet::new());
    let mut all = signers::remembered(layout);
    all.extend(Some(node.authority).filter(|first| !all.contains(first)));
    for signer in all {
        let (identity, request) = (identity.clone(), Request::new(&node.name, Want::Shares(request)));
        asked.spawn(async move {
            let asking = System.ask(signer.all().collect(), Who::Member(&identity), &request);
            match timeout(ASK_TIMEOUT, asking).await {
                Ok(Ok(answer)) => Ok((signer.ips(), answer.shares)),
                Err(_) | Ok(Err(NodeError::Unreachable { .. })) => {
                    Err(format!("; {} does not answer", signer.ips()))
                }
                Ok(Err(error)) => Err(format!("; {}: {error}", signer.ips())),
            }
        });
    }
    // Its agent need not run. If its file is unreadable, two others can still answer.
    let (mut shares, mut failures) = (own_shares(layout, &request).unwrap_or_default(), BTreeSet::new());
    let is_needed = |share: &Share| locked.takes(share);
    while let Some(answer) = asked.join_next().await {
        match answer.unwrap_or_else(|error| Err(format!("; {error}"))) {
            Ok((_, more)) if more.iter().any(is_needed) => {
                shares.extend(more.into_iter().filter(is_needed).take(1))
            }
            Ok((ips, _)) => _ = failures.insert(format!("; {ips} answers, but has no key for this disk")),
            Err(why) => _ = failures.insert(why),
        }
        if let Some(key) = locked.combine(&shares) {
            return Ok(key);
        }
    }
    Err(lacking(failures.into_iter().collect()))
}

/// Keeps this machine's keys as the cluster's policy needs them, for as long as the future is polled.
pub async fn hold_keys(layout: Layout, node: HostName, mon: MonClient) {
    let (mut logged, mut pause) = (None, FIRST_INTERVAL);
    loop {
        let stepped = step(&layout, &node, &mon).await.map_err(|error| error.to_string());
        if let Some(why) = stepped.as_ref().err().filter(|why| Some(*why) != logged.as_ref()) {
            tracing::info!("cannot keep the keys for encrypted disks current: {why}");
        }
        if stepped != Ok(true) {
            sleep(pause).await;
            pause = INTERVAL.min(2 * pause);
        }
        logged = stepped.err();
    }
}

/// Returns whether it has changed anything.
async fn step(layout: &Layout, node: &HostName, mon: &MonClient) -> Result<bool, NodeError> {
    let failed = |error: CallError| NodeError::Unavailable(error.to_string());
    let (nodes, map) = (mon.nodes().await.map_err(failed)?, mon.osd_map().await.map_err(failed)?);
    if !nodes.nodes.contains_key(node) {
        return Ok(false);
    }
    // A failure of the one must not hold up the other.
    let basic = cluster_keys::step(layout, node, mon, &nodes, &map).await;
    let holder = layout.ca_key().exists() && holder_step(layout, node, mon, &nodes, &map).await?;
    Ok(basic? || holder)
}

async fn holder_step(
    layout: &Layout,
    node: &HostName,
    mon: &MonClient,
    nodes: &NodeMap,
    map: &OsdMap,
) -> Result<bool, NodeError> {
    let failed = |error: CallError| NodeError::Unavailable(error.to_string());
    // A full disk must not hold up the steps that need no file.
    let remembered = Allowed::of(map).remember(layout);
    let mut keys = load_keys(&keys_path(layout))?;
    let has_monitor = layout.daemons()?.iter().any(|daemon| daemon.kind() == EntityKind::Mon);
    let public: Vec<_> = keys.iter().map(HolderKey::public).collect();
    let listed = nodes.keys.policy.holders.get(node);
    if listed.is_some_and(|listed| !public.contains(&listed.key)) {
        tracing::warn!(
            "{} is damaged or lost: the OSDs are sealed to a new key",
            keys_path(layout).display()
        );
    }
    match (Holder { node, keys: &public, has_monitor }).next(&nodes.keys, map) {
        None => return remembered.map(|()| false),
        Some(Step::AddKey) => {
            keys.push(HolderKey::generate());
            store_keys(&keys_path(layout), &keys)?;
        }
        Some(Step::Change(command)) => _ = mon.change(command.into()).await.map_err(failed)?,
        Some(Step::DeleteOldKeys) => store_keys(&keys_path(layout), &keys[keys.len() - 1..])?,
    }
    Ok(true)
}
