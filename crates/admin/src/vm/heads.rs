//! How far the mirror of a VM is.

use super::records::RecordStore;
use crate::io::{ClientIo, PoolIo, within};
use crate::progress;
use cairn_ha::VmName;
use cairn_types::{PoolId, Timestamp};
use serde::{Deserialize, Serialize};

/// The object with the heads of all mirrors in a pool.
const HEADS: &str = "cairn_vm_mirrors";
pub const LINK: &str = "mirror";
/// Longest wait for the heads of a pool. After a disaster, one that does not serve must not hide the others.
const LIST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// What a mirror would be if it were promoted.
#[derive(Clone, Serialize, Deserialize)]
pub struct Head {
    pub uuid: u128,
    pub name: VmName,
    pub snapshot: String,
    pub created: Timestamp,
    pub origin: Origin,
}

/// Where the snapshot of a head comes from.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// From a VM that may still run.
    Running,
    /// It is the last state of a VM that the other cluster has demoted.
    Demoted,
    /// It is the last state of this cluster's own VM.
    DemotedHere,
}

impl Head {
    /// The heads in all pools. Of those of one VM, the last one counts.
    pub async fn all<P: PoolIo>(client: &impl ClientIo<Pool = P>) -> anyhow::Result<Vec<(P, Head)>> {
        let (map, mut all) = (client.refresh().await?, Vec::new());
        let pools: Vec<PoolId> = map.pools.keys().copied().collect();
        for pool in pools {
            let store = RecordStore::new(&client.pool_with_id(pool).await?, HEADS);
            match within(client, LIST_TIMEOUT, store.all::<Head>("")).await {
                Some(heads) => all.extend(heads?.into_iter().map(|head| (store.pool.clone(), head))),
                None => progress::note(&format!("pool {pool} does not answer, so its mirrors are left out")),
            }
        }
        all.sort_by_key(|(_, head)| (head.origin != Origin::DemotedHere, head.created));
        Ok(all)
    }

    /// Whether this is the last state of a demoted VM whose images have got newer ones since. Those may have their head in
    /// another pool.
    pub fn is_superseded<P: PoolIo>(&self, all: &[(P, Head)]) -> bool {
        self.origin == Origin::DemotedHere
            && all.iter().any(|(_, other)| other.uuid == self.uuid && other.origin != Origin::DemotedHere)
    }

    pub async fn load<P: PoolIo>(pool: &P, uuid: u128) -> anyhow::Result<Option<Head>> {
        RecordStore::new(pool, HEADS).get(&format!("{uuid:032x}")).await
    }

    pub async fn store<P: PoolIo>(&self, pool: &P) -> anyhow::Result<()> {
        RecordStore::new(pool, HEADS).put(&format!("{:032x}", self.uuid), self).await
    }

    pub async fn clear<P: PoolIo>(pool: &P, uuid: u128) -> anyhow::Result<()> {
        RecordStore::new(pool, HEADS).remove(&format!("{uuid:032x}")).await
    }
}

/// The snapshots from which mirroring goes on. They are never pruned.
#[derive(Default, Serialize, Deserialize)]
pub struct Link {
    /// The newest one that both clusters have.
    pub common: Option<String>,
    /// The one that is on its way. After an interruption it is sent first, because only that transfer resumes.
    pub sending: Option<String>,
}

impl Link {
    pub async fn load<P: PoolIo>(store: &RecordStore<P>) -> anyhow::Result<Link> {
        Ok(store.get(LINK).await?.unwrap_or_default())
    }

    pub async fn arrived<P: PoolIo>(store: &RecordStore<P>, snapshot: &str) -> anyhow::Result<()> {
        store.put(LINK, &Link { common: Some(snapshot.to_owned()), sending: None }).await
    }

    pub fn needs(&self, snapshot: &str) -> bool {
        [self.common.as_deref(), self.sending.as_deref()].contains(&Some(snapshot))
    }
}
