//! Deletes images that have been in the trash of their pool for long enough.

use cairn_admin::session::OPERATION_TIMEOUT;
use cairn_admin::session::now_ms;
use cairn_client::{Client, ClientOptions, image};
use cairn_types::Timestamp;
use std::time::Duration;
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(3_600);

/// Looks into the trash of all pools from time to time, while this mgr is the active one.
pub async fn empty(options: ClientOptions, is_active: watch::Receiver<bool>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if *is_active.borrow()
            && let Err(error) = empty_all(&options).await
        {
            tracing::warn!("cannot look into the trash of all pools: {error:#}");
        }
    }
}

async fn empty_all(options: &ClientOptions) -> anyhow::Result<()> {
    let client = Client::connect(options).await?;
    for known in client.refresh().await?.pools.values() {
        let pool = client.pool(&known.name).await?.with_timeout(OPERATION_TIMEOUT);
        let now = Timestamp(now_ms());
        for entry in image::trash(&pool).await?.into_iter().filter(|entry| entry.is_due(now)) {
            let name = format!("{}/{}", known.name, entry.image.name);
            match entry.delete(&pool, |_, _| {}).await {
                Ok(()) => tracing::info!(image = name, "deleted from the trash"),
                // It has clones or is in use. The next time may be better.
                Err(error) => tracing::info!(image = name, %error, "stays in the trash"),
            }
        }
    }
    Ok(())
}
