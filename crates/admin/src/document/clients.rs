//! Clients and daemons with their rights.

use crate::dependants::if_allowed;
use cairn_ceph::namespaces::grants_of;
use cairn_mon_api::{NamespaceGrants, Query, Reading};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::{PoolAccess, Rights};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A client or daemon that has, or had, a key.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct KeyOwner {
    /// Its name, such as `client.hv1`.
    pub name: String,
    /// `daemon`, `machine`, `operator`, `monitoring` or `hypervisor`.
    pub kind: &'static str,
    /// `allowed` or `revoked`.
    pub state: &'static str,
    /// For a hypervisor, `read` or `write` by `POOL` or `POOL/NAMESPACE`.
    #[schema(value_type = BTreeMap<String, String>)]
    pub pools: BTreeMap<String, PoolAccess>,
    /// End of its newest certificate, in milliseconds since 1970. A key from `ceph auth` has none.
    pub expires: Option<u64>,
    /// Hashes of its keys, the newest last.
    pub keys: Vec<String>,
}

impl KeyOwner {
    /// Asks the monitors. They tell a hypervisor no namespaces.
    pub async fn all(mon: &MonClient) -> Result<Vec<KeyOwner>, CallError> {
        let (map, mut named) = (mon.osd_map().await?, NamespaceGrants::new());
        if let Some(Reading::NamespaceGrants(grants)) = if_allowed(mon.read(Query::NamespaceGrants).await)? {
            named = grants;
        }
        let each = map.auth.iter().map(|(name, entity)| {
            let grants = grants_of(&entity.rights, named.get(name));
            KeyOwner {
                name: name.to_string(),
                kind: match entity.rights {
                    Rights::Daemon { .. } => "daemon",
                    Rights::Machine => "machine",
                    Rights::Operator => "operator",
                    Rights::Monitoring => "monitoring",
                    Rights::Hypervisor { .. } => "hypervisor",
                },
                state: if entity.is_revoked() { "revoked" } else { "allowed" },
                pools: grants.iter().filter_map(|grant| Some((grant.place(&map)?, grant.access))).collect(),
                expires: entity.keys.last().map(|key| key.expires.0).filter(|ms| *ms > 0),
                keys: entity.keys.iter().map(|key| key.hash.to_string()).collect(),
            }
        });
        Ok(each.collect())
    }

    /// Its pools and namespaces as text.
    pub fn places(&self) -> String {
        let each = self.pools.iter().map(|(pool, access)| match access {
            PoolAccess::Read => format!("{pool} (read)"),
            PoolAccess::Write => pool.clone(),
        });
        Vec::from_iter(each).join(", ")
    }
}
