//! Keeps the cluster keys of basic protection on this machine's system disk.

use super::shares::{load_keys, store_keys};
use crate::NodeError;
use crate::core::cluster_keys::{Step, next};
use cairn_conf::Layout;
use cairn_mon_api::NodeMap;
use cairn_mon_api::keys::{ClusterKey, KeyCommand};
use cairn_mon_client::{CallError, MonClient};
use cairn_store::keys::HolderKey;
use cairn_types::{HostName, OsdMap};

/// A key as the monitors keep it.
pub fn cluster_key(key: &HolderKey) -> ClusterKey {
    ClusterKey { public: key.public(), private: *key.as_bytes() }
}

/// Takes the next step. Returns whether there was one.
pub(super) async fn step(
    layout: &Layout,
    node: &HostName,
    mon: &MonClient,
    nodes: &NodeMap,
    map: &OsdMap,
) -> Result<bool, NodeError> {
    let failed = |error: CallError| NodeError::Unavailable(error.to_string());
    let path = layout.cluster_keys();
    let mut keys = load_keys(&path)?;
    let public: Vec<_> = keys.iter().map(HolderKey::public).collect();
    match next(node, &public, nodes, map) {
        None => return Ok(false),
        Some(Step::Fetch) => {
            let fetched = mon.cluster_keys().await.map_err(failed)?;
            let new = fetched.iter().filter(|key| !public.contains(&key.public));
            keys.extend(new.map(|key| HolderKey::from_bytes(key.private)));
            store_keys(&path, &keys)?;
        }
        Some(Step::Confirm(newest)) => {
            mon.change(KeyCommand::Stored((node.clone(), newest)).into()).await.map_err(failed)?;
        }
        Some(Step::Rotate) => {
            mon.change(KeyCommand::Rotate(cluster_key(&HolderKey::generate())).into())
                .await
                .map_err(failed)?;
        }
        Some(Step::KeepOnly(wanted)) => {
            keys.retain(|key| wanted.contains(&key.public()));
            store_keys(&path, &keys)?;
        }
    }
    Ok(true)
}
