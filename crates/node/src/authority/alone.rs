//! Certificates of a cluster of `cairn up`. Its directory has the private key of the CA, so nobody has to be asked.

use super::entities::{OfMonitors, Session};
use super::own::record;
use super::renew_here;
use cairn_conf::Layout;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

/// Time between two looks at the certificates.
const INTERVAL: Duration = Duration::from_secs(300);

/// Renews the certificates of a cluster of `cairn up` long before they expire, until the process ends.
pub async fn keep_renewed_here(layout: Layout) {
    let mut looks = interval(INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // `cairn up` has looked before it started this process.
    looks.tick().await;
    let (mut recorded, mut entities) = (None, None);
    loop {
        looks.tick().await;
        let own = layout.clone();
        match spawn_blocking(move || renew_here(&own)).await {
            Ok(Ok(names)) if names.is_empty() && recorded.is_some() => continue,
            Ok(Ok(names)) => {
                names.iter().for_each(|name| tracing::info!(%name, "renewed the certificate"));
            }
            Ok(Err(error)) => tracing::warn!(%error, "cannot renew certificates"),
            Err(error) => tracing::warn!(%error, "cannot renew certificates"),
        }
        if entities.is_none() {
            entities = OfMonitors::open(&layout).await.ok();
        }
        if let Some(entities) = &entities
            && entities.reload(&layout).is_ok()
        {
            recorded = record(&layout, entities).await.ok();
        }
    }
}
