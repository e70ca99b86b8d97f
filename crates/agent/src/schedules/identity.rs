//! Finds images by id, and keeps the monitors' references to them up to date. An older command renames an image without
//! telling them, and a cluster of the first level has stored no ids.

use cairn_client::Pool;
use cairn_client::image::{self, ImageError};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::{NamedImage, PoolCommand, Request};

/// Returns an image with its id and its current name; `None` if it was removed or is in the trash.
pub async fn follow(pool: &Pool, name: &str, known: Option<&ImageId>) -> anyhow::Result<Option<ImageId>> {
    let known = known.and_then(|known| known.id.as_ref());
    let found = match known {
        Some(id) => image::name_by_id(pool, id).await?.map(|name| (id.clone(), name)),
        None => match image::id_of(pool, name).await {
            Err(ImageError::NotFound { .. }) => None,
            id => Some((id?, name.to_owned())),
        },
    };
    let Some((id, current)) = found else { return Ok(None) };
    if known.is_none() || current != name {
        let named =
            NamedImage { pool: pool.id(), id: id.clone(), from: name.to_owned(), to: Some(current.clone()) };
        pool.client().mon().change(Request::Pool(PoolCommand::NameImage(named))).await?;
    }
    Ok(Some(ImageId { pool: pool.id(), name: current, id: Some(id) }))
}
