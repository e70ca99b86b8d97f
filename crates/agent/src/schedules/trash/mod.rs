//! Deletes images that have been in the trash of their pool for long enough, and those of killed commands.

use cairn_admin::dependants::check_deletion;
use cairn_admin::session::OPERATION_TIMEOUT;
use cairn_client::{Client, ClientOptions, ObjectIo, image};
use cairn_types::PoolId;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(3_600);
/// Time until the first purge of a mgr that has become active. It may not stay so for a whole interval.
const FIRST_AFTER: Duration = Duration::from_secs(30);

/// Looks into the trash of all pools from time to time, while this mgr is the active one.
pub async fn empty(options: ClientOptions, mut is_active: watch::Receiver<bool>) {
    while is_active.wait_for(|is_active| *is_active).await.is_ok() {
        sleep(FIRST_AFTER).await;
        if !*is_active.borrow() {
            continue;
        }
        match empty_all(&options).await {
            Ok(()) => sleep(INTERVAL - FIRST_AFTER).await,
            Err(error) => tracing::warn!("cannot look into the trash of any pool: {error:#}"),
        }
    }
}

async fn empty_all(options: &ClientOptions) -> anyhow::Result<()> {
    let client = Client::connect(options).await?;
    let pools: Vec<PoolId> = client.refresh().await?.pools.keys().copied().collect();
    for pool in pools {
        if let Err(error) = empty_pool(&client, pool).await {
            tracing::warn!(%pool, "cannot look into the trash of a pool: {error:#}");
        }
    }
    Ok(())
}

async fn empty_pool(client: &Client, pool: PoolId) -> anyhow::Result<()> {
    let pool = client.pool_with_id(pool).await?.with_timeout(OPERATION_TIMEOUT);
    for namespace in image::namespaces(&pool).await? {
        empty_namespace(namespace).await?;
    }
    let forgotten = cairn_admin::whole::forget_promotions(&pool).await;
    cairn_admin::whole::remove_abandoned(&pool).await.and(forgotten)
}

async fn empty_namespace(pool: cairn_client::Pool) -> anyhow::Result<()> {
    let now = cairn_clock::now().wall;
    for entry in image::trash(&pool).await?.into_iter().filter(|entry| entry.expires() && entry.is_due(now)) {
        let name = format!("{}/{}", pool.pool_name(), entry.image.name);
        let deleted = async {
            check_deletion(&pool, &entry).await?;
            anyhow::Ok(entry.delete(&pool, |_, _| {}).await?)
        };
        match deleted.await {
            Ok(()) => tracing::info!(image = name, "deleted from the trash"),
            // It has clones or is in use. The next time may be better.
            Err(error) => tracing::info!(image = name, %error, "stays in the trash"),
        }
    }
    Ok(())
}
