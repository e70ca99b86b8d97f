//! Tells other clusters that a demotion is cancelled. They would otherwise promote a mirror without `--force`, as if that
//! had the last state. Schedules may have changed since the demotion, so all pools of all peers are searched.

use super::heads::{Head, Origin};
use super::{Found, promotions};
use crate::dependants::{is_forbidden, or_gone, schedules};
use crate::io::{AdminIo, ClientIo, PoolIo, within};
use crate::session::OPERATION_TIMEOUT;
use crate::{progress, sentence};
use cairn_client::image;
use cairn_mon_api::Query;
use cairn_mon_api::schedules::Peer;
use futures_util::future::join_all;
use std::time::Duration;

/// Longest wait for another cluster, which may be lost.
const PATIENCE: Duration = Duration::from_secs(15);

/// What was demoted here, and is about to be promoted.
pub struct Demotion<'a, P = cairn_client::Pool> {
    /// The UUID of their VM, unless it is a single image.
    pub vm: Option<u128>,
    pub images: &'a [Found<P>],
    /// Name of the last snapshot.
    pub last: &'a str,
}

impl<P: PoolIo> Demotion<'_, P> {
    /// Returns false if a cluster was not told. The next transfer makes up for that, so the caller asks for one.
    pub async fn cancel(&self, admin: &impl AdminIo<Pool = P>) -> anyhow::Result<bool> {
        let client = admin.client().await?;
        let cluster = client.refresh().await?.fsid.to_string();
        let untold = |name: &str, why: String| {
            progress::note(&format!(
                "cannot tell {name} that the demotion is cancelled, so make sure that no mirror is promoted there \
                 before the next transfer: {why}"
            ));
            false
        };
        let map = match schedules(admin.mon(), Query::SchedulesToRun).await {
            Ok(map) => map,
            Err(error) => return Ok(untold("other clusters", sentence(&error))),
        };
        let told = map.peers.iter().map(async |(name, peer)| {
            match within(client, PATIENCE, Box::pin(self.tell(admin, &cluster, name, peer))).await {
                Some(Ok(())) => true,
                Some(Err(error)) => untold(name, sentence(&error)),
                None => untold(name, "it does not answer".to_owned()),
            }
        });
        Ok(join_all(told).await.into_iter().all(|is_told| is_told))
    }

    async fn tell(
        &self,
        admin: &impl AdminIo<Pool = P>,
        cluster: &str,
        name: &str,
        peer: &Peer,
    ) -> anyhow::Result<()> {
        let client = admin.reach(peer).await?;
        let map = client.refresh().await?;
        let told = map.pools.keys().map(async |id| {
            let pool = client.pool_with_id(*id).await?.with_timeout(OPERATION_TIMEOUT);
            if !is_forbidden(&pool).await
                && let Some(what) = self.tell_pool(cluster, &pool).await?
            {
                progress::note(&format!(
                    "{name} has promoted {what} already, so both clusters use it now: demote it in one of them"
                ));
            }
            anyhow::Ok(())
        });
        join_all(told).await.into_iter().collect()
    }

    /// Returns what was promoted there.
    async fn tell_pool(&self, cluster: &str, there: &P) -> anyhow::Result<Option<String>> {
        if let Some(uuid) = self.vm {
            if promotions::since(there, uuid).await?.is_some() {
                return Ok(Some("the VM".to_owned()));
            }
            match Head::load(there, uuid).await? {
                Some(head) if head.origin == Origin::Demoted => {
                    Head { origin: Origin::Running, ..head }.store(there).await?;
                }
                Some(_) => {}
                None => return Ok(None),
            }
        }
        for Found { pool, name, .. } in self.images {
            let mirror = image::mirror_of(cluster, pool, name, there).await?;
            let name = mirror.as_ref().unwrap_or(name);
            if or_gone(image::snapshots(there, name).await)?.iter().any(|it| it.name == self.last) {
                if image::standing(there, name).await?.mirror.is_none() {
                    return Ok(Some(format!("{}/{name}", there.pool_name())));
                }
                image::forget_demotion(there, name).await?;
            }
        }
        Ok(None)
    }
}
