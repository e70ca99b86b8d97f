//! Tells the monitors of images that VMs lack, and of clones without a parent. Removes the snapshots of killed copies.

use super::identity::follow;
use super::snap_ids::Deferred;
use cairn_admin::session::OPERATION_TIMEOUT;
use cairn_client::image::{self, ImageError};
use cairn_client::{Client, ClientOptions, OpError, Pool};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::{Dangling, ImageCheck, Request, VmCommand};
use cairn_types::{HealthCode, PoolId};
use cairn_wire::ErrorCode;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Time between two rounds. While health reports something, each round checks whether it was repaired.
const ROUND: Duration = Duration::from_secs(10);
/// Rounds between two checks of the VMs' images: one read for each.
const VMS_ROUNDS: u64 = 6;
/// Rounds between two searches for the snapshots of killed copies: one read for each namespace.
const SWEEP_ROUNDS: u64 = 6;
/// Rounds between two searches for orphans, which read all headers. The removal of a pool starts one, too.
const SEARCH_ROUNDS: u64 = 360;

struct Checker {
    client: Client,
    /// What was last found in each pool that has been searched.
    found: BTreeMap<PoolId, Dangling>,
    /// The last search of each pool for abandoned snapshots. One that waits delays nothing else.
    sweeps: BTreeMap<PoolId, JoinSet<()>>,
    deferred: Deferred,
}

/// Checks from time to time, while this mgr is the active one.
pub async fn check(options: ClientOptions, is_active: watch::Receiver<bool>) {
    let mut kept: Option<Checker> = None;
    for round in 0..=u64::MAX {
        tokio::time::sleep(ROUND).await;
        let known = kept.take();
        if !*is_active.borrow() {
            continue;
        }
        let checked = async {
            let mut checker = match known {
                Some(checker) => checker,
                None => Checker {
                    client: Client::connect(&options).await?,
                    found: BTreeMap::new(),
                    sweeps: BTreeMap::new(),
                    deferred: Deferred::default(),
                },
            };
            checker.round(round).await.map(|()| checker)
        };
        kept = checked
            .await
            .inspect_err(|error| tracing::info!("cannot check for missing images: {error:#}"))
            .ok();
    }
}

impl Checker {
    async fn round(&mut self, round: u64) -> anyhow::Result<()> {
        let (mon, map) = (self.client.mon(), self.client.refresh().await?);
        let pools: BTreeSet<PoolId> = map.pools.keys().copied().collect();
        self.sweeps.retain(|pool, sweep| pools.contains(pool) && sweep.try_join_next().is_none());
        if round.is_multiple_of(SWEEP_ROUNDS) {
            for id in &pools {
                if let Entry::Vacant(sweep) = self.sweeps.entry(*id) {
                    let pool = self.client.pool_with_id(*id).await?.with_timeout(OPERATION_TIMEOUT);
                    sweep.insert(JoinSet::new()).spawn(remove_abandoned_snapshots(pool));
                }
            }
        }
        self.deferred.round(&self.client, round).await?;
        if round.is_multiple_of(SEARCH_ROUNDS) || self.found.keys().any(|pool| !pools.contains(pool)) {
            self.found.clear();
        }
        let is_reported = mon.health().await?.checks.contains_key(&HealthCode::ImageMissing);
        let is_due = round.is_multiple_of(VMS_ROUNDS);
        if !is_reported && !is_due && self.found.len() == pools.len() {
            return Ok(());
        }
        let named: BTreeSet<ImageId> = mon.vm_images().await?.into_iter().map(|(_, image)| image).collect();
        for id in pools {
            let pool = self.client.pool_with_id(id).await?.with_timeout(OPERATION_TIMEOUT);
            let found = tokio::select! {
                biased;
                // The next round gets a new session.
                error = self.client.rejected() => return Err(error.into()),
                found = check_pool(&pool, &named, self.found.get(&id)) => found,
            };
            let found = match found {
                Ok(found) => found,
                Err(error) => {
                    tracing::info!(pool = %id, "cannot check a pool for missing images: {error:#}");
                    continue;
                }
            };
            // Commands change the monitors' list, too, so an unchanged result is repeated now and then.
            if (is_reported || found != Dangling::default())
                && (is_due || self.found.get(&id) != Some(&found))
            {
                mon.change(Request::Vm(VmCommand::Checked(ImageCheck { pool: id, found: found.clone() })))
                    .await?;
            }
            self.found.insert(id, found);
        }
        Ok(())
    }
}

async fn remove_abandoned_snapshots(pool: Pool) {
    let failed = |error: ImageError| {
        tracing::info!(pool = %pool.id(), "cannot remove the snapshots of killed copies: {error}");
    };
    match image::namespaces(&pool).await {
        Ok(namespaces) => {
            for io in namespaces {
                image::remove_abandoned_snapshots(&io).await.unwrap_or_else(failed);
            }
        }
        Err(error) => failed(error.into()),
    }
}

/// Checks the images that VMs name, and the orphans of the last check. Without one, it searches the whole pool.
async fn check_pool(
    pool: &Pool,
    named: &BTreeSet<ImageId>,
    last: Option<&Dangling>,
) -> anyhow::Result<Dangling> {
    let mut found = Dangling::default();
    for image in named {
        if image.pool == pool.id()
            && follow(pool, &image.name, Some(image)).await?.is_none()
            && found.images.len() < Dangling::ENTRIES_MAX
        {
            found.images.insert(image.clone());
        }
    }
    let mut suspects = Vec::new();
    match last {
        None => suspects = image::list(pool).await?,
        Some(last) => {
            for orphan in &last.orphans {
                suspects.extend(follow(pool, &orphan.name, Some(orphan)).await?.map(|orphan| orphan.name));
            }
        }
    }
    for name in suspects {
        // Twice, because a clone may be flattened and its parent removed between the two reads of one check.
        if found.orphans.len() < Dangling::ENTRIES_MAX && orphan(pool, &name).await?.is_some() {
            found.orphans.extend(orphan(pool, &name).await?);
        }
    }
    Ok(found)
}

/// Returns an image if it is a clone whose parent does not exist.
async fn orphan(pool: &Pool, name: &str) -> Result<Option<ImageId>, ImageError> {
    let info = match image::info(pool, name).await {
        Ok(info) => info,
        Err(ImageError::Op(error)) if error.code().is_none() => return Err(error.into()),
        // An image that is unfinished, damaged or just removed must not hide the others.
        Err(_) => return Ok(None),
    };
    let Some(parent) = info.parent else { return Ok(None) };
    let is_gone = match image::parent_name(pool, &parent.spec).await {
        Ok(_) => false,
        // A pool with a higher number is newer than this client's map.
        Err(ImageError::Op(OpError::NoPool { pool: id })) => {
            pool.client().map().is_some_and(|map| id <= map.pool_max)
        }
        Err(ImageError::Op(error)) if error.code().is_none() => return Err(error.into()),
        Err(error) => error.code() == ErrorCode::NOENT,
    };
    Ok(is_gone.then_some(ImageId { pool: pool.id(), name: info.name, id: Some(info.id) }))
}
