//! Looks up the names of the busiest images for the mgr, which knows only their ids.

use cairn_client::{Client, ObjectIo, image};
use cairn_types::ImageKey;
use futures_util::future::join_all;
use std::time::Duration;

/// A pool that does not serve must not keep the names in the others from being shown.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Leaves out the images that are in no directory, and those whose pool does not answer.
pub async fn look_up(client: &Client, images: Vec<ImageKey>) -> Vec<(ImageKey, String)> {
    let one = async |key: ImageKey| {
        let pool = client.pool_with_id(key.pool).await.ok()?.with_timeout(TIMEOUT);
        let name = image::name_by_id(&pool.in_namespace(&key.namespace).ok()?, &key.id).await.ok()??;
        Some((key, name))
    };
    join_all(images.into_iter().map(one)).await.into_iter().flatten().collect()
}
