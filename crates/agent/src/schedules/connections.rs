//! Connections to this cluster and to others. There are none while nothing is scheduled.

use anyhow::Context as _;
use cairn_admin::session::OPERATION_TIMEOUT;
use cairn_admin::session::connect;
use cairn_client::{Client, ClientOptions, Pool};
use cairn_mon_api::schedules::{Destination, Peer};
use cairn_types::{PoolId, SharedMap};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;

#[derive(Clone)]
pub struct Connections {
    options: Arc<ClientOptions>,
    /// What copies say about the cluster that they follow.
    pub cluster: Arc<str>,
    open: Arc<Mutex<Open>>,
}

#[derive(Default)]
struct Open {
    own: Option<Client>,
    peers: SharedMap<String, Peer>,
    others: BTreeMap<String, Client>,
}

/// Returns a pool by its number. The name counts only without one.
async fn find(client: &Client, name: &str, id: Option<PoolId>) -> anyhow::Result<Pool> {
    let pool = match id {
        Some(id) => client.pool_with_id(id).await?,
        None => {
            // In an older map, another pool may have the name.
            client.refresh().await?;
            client.pool(name).await?
        }
    };
    Ok(pool.with_timeout(OPERATION_TIMEOUT))
}

impl Connections {
    pub fn new(options: ClientOptions, fsid: &str) -> Self {
        // The first digits tell clusters apart.
        let cluster = format!("cluster {}", fsid.split('-').next().unwrap_or_default()).into();
        Connections { options: Arc::new(options), cluster, open: Arc::default() }
    }

    pub async fn set_peers(&self, peers: SharedMap<String, Peer>) {
        let mut open = self.open.lock().await;
        let Open { peers: before, others, .. } = &mut *open;
        others.retain(|name, _| before.get(name) == peers.get(name));
        *before = peers;
    }

    /// A pool of this cluster.
    pub async fn pool(&self, name: &str, id: Option<PoolId>) -> anyhow::Result<Pool> {
        let known = self.open.lock().await.own.clone();
        let client = match known {
            Some(client) => client,
            None => {
                let new = Client::connect(&self.options).await?;
                self.open.lock().await.own.insert(new).clone()
            }
        };
        find(&client, name, id).await
    }

    /// A pool of another cluster.
    pub async fn pool_of(
        &self,
        Destination { peer: name, pool }: &Destination,
        id: Option<PoolId>,
    ) -> anyhow::Result<Pool> {
        let (known, peer) = {
            let open = self.open.lock().await;
            (open.others.get(name).cloned(), open.peers.get(name).cloned())
        };
        let client = match known {
            Some(client) => client,
            None => {
                let peer = peer.with_context(|| format!("there is no cluster '{name}'"))?;
                let new =
                    connect(&peer).await.with_context(|| format!("cannot connect to cluster '{name}'"))?;
                self.open.lock().await.others.insert(name.clone(), new.clone());
                new
            }
        };
        find(&client, pool, id).await
    }

    /// Forgets the connection to this cluster, after a failure that may be its fault.
    pub async fn drop_own(&self) {
        self.open.lock().await.own = None;
    }

    /// Forgets the connections of a transfer.
    pub async fn drop_peer(&self, name: &str) {
        let mut open = self.open.lock().await;
        open.own = None;
        open.others.remove(name);
    }

    pub async fn close(&self) {
        let mut open = self.open.lock().await;
        open.own = None;
        open.others.clear();
    }
}
