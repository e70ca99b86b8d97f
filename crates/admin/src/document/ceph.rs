//! The state of the Ceph protocol.

use cairn_mon_api::{Query, Reading};
use cairn_mon_client::{CallError, MonClient};
use serde::Serialize;
use utoipa::ToSchema;

/// What Ceph's clients need to know, and which of them have a key.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct CephStatus {
    /// Whether the protocol is on.
    pub enabled: bool,
    /// Id of the cluster.
    pub fsid: String,
    /// Address and port of each monitor.
    pub monitors: Vec<String>,
    /// The clients that have a cephx key.
    pub clients: Vec<String>,
    /// Clones that Ceph's clients refuse until `ceph enable` has completed them. Only the status counts them, while the
    /// protocol is on and the OSDs answer.
    pub incomplete_clones: Option<u64>,
}

impl CephStatus {
    /// Asks the monitors.
    pub async fn read(mon: &MonClient) -> Result<CephStatus, CallError> {
        let (map, mons, mut clients) = (mon.osd_map().await?, mon.mon_map().await?.mons, Vec::new());
        if let Reading::CephClients(names) = mon.read(Query::CephClients).await? {
            clients.extend(names.iter().map(ToString::to_string));
        }
        let monitors =
            mons.values().filter_map(|mon| Some(mon.addrs.first()?.socket.first.to_string())).collect();
        Ok(CephStatus {
            enabled: map.ceph_since.is_some(),
            fsid: map.fsid.to_string(),
            monitors,
            clients,
            incomplete_clones: None,
        })
    }
}
