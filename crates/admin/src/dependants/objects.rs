//! Objects that are parts of images.

use super::{References, clients, listed};
use anyhow::bail;
use cairn_client::{ObjectIo, Pool, image};
use cairn_types::PoolId;

/// Whether a name is of the kind that the objects of images and the records of VMs have.
pub fn is_reserved(object: &str) -> bool {
    object.starts_with("rbd_") || object.starts_with("cairn_")
}

/// Fails for an object that images or VMs may need. Names its image, and who uses that.
pub async fn check_object(pool: &Pool, object: &str) -> anyhow::Result<()> {
    if !is_reserved(object) {
        return Ok(());
    }
    let what = format!("cannot change object '{}'", object.escape_debug());
    let Some((pool, name, id)) = image_of(pool, object).await else {
        bail!("{what}: images and VMs keep their data under such names; add --force if none needs it");
    };
    let mut users = References::read(pool.client().mon()).await?.users(&pool, &name, &id);
    users.extend(clients(&pool, &name).await?);
    let used =
        if users.is_empty() { String::new() } else { format!(", which is in use by {}", listed(&users)) };
    bail!(
        "{what}: it is a part of image {}/{name}{used}; use `cairn image`, or add --force",
        pool.pool_name()
    )
}

/// The pool, name and id of the image to which an object belongs, if that can be found.
async fn image_of(pool: &Pool, object: &str) -> Option<(Pool, String, String)> {
    let (kind, rest) = object.split_once('.')?;
    let (pool, id) = match (kind, &rest.split('.').collect::<Vec<_>>()[..]) {
        ("rbd_id", _) => (pool.clone(), image::id_of(pool, rest).await.ok()?),
        // In a data pool, the name begins with the pool of the header.
        ("rbd_data", [home, id, _]) => (pool.in_pool(PoolId(home.parse().ok()?)).ok()?, (*id).to_owned()),
        ("rbd_data" | "rbd_header" | "rbd_object_map", [id, ..]) => (pool.clone(), (*id).to_owned()),
        _ => return None,
    };
    let name = image::name_by_id(&pool, &id).await.ok()??;
    Some((pool, name, id))
}
