//! Images.

use crate::dependants::{Dependant, References, clients, or_gone, source};
use cairn_client::image::{
    self, FEATURE_DATA_POOL, FEATURE_DEEP_FLATTEN, FEATURE_EXCLUSIVE_LOCK, FEATURE_FAST_DIFF,
    FEATURE_LAYERING, FEATURE_OBJECT_MAP, FEATURE_OPERATIONS, ImageError, ImageInfo, PROTECTED,
};
use cairn_client::{Client, ClientError, OpError, Pool};
use cairn_types::Timestamp;
use cairn_wire::ErrorCode;
use futures_util::stream::{StreamExt, TryStreamExt, iter};
use serde::Serialize;
use std::time::Duration;
use utoipa::ToSchema;

/// Images that are asked for at the same time.
const AT_A_TIME: usize = 8;

/// An image, or the rest of one whose creation or removal was interrupted.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[allow(clippy::large_enum_variant, reason = "nearly all are whole")]
pub enum Listed {
    /// A whole image.
    Whole(Image),
    /// It cannot be used.
    Unfinished(Unfinished),
    /// All images of a pool that does not answer.
    Unreadable(Unreadable),
}

/// A pool whose images are not known now.
#[derive(Serialize, ToSchema)]
pub struct Unreadable {
    /// The pool.
    pub pool: String,
    /// Why it does not answer.
    pub failure: String,
}

/// The rest of an image.
#[derive(Serialize, ToSchema)]
pub struct Unfinished {
    /// Its pool.
    pub pool: String,
    /// Its name.
    pub name: String,
    /// Always true.
    pub unfinished: bool,
}

/// An image.
#[derive(Serialize, ToSchema)]
pub struct Image {
    /// Its pool.
    pub pool: String,
    /// Its name.
    pub name: String,
    /// Internal id.
    pub id: String,
    /// Size in bytes.
    pub size: u64,
    /// Size of an object in bytes.
    pub object_size: u64,
    /// Number of objects if all of it is written.
    pub objects: u64,
    /// How the names of its objects begin.
    pub object_prefix: String,
    /// RBD's names of its features.
    pub features: Vec<String>,
    /// Number of snapshots.
    pub snapshots: usize,
    /// The snapshot of which it is a clone.
    pub parent: Option<Parent>,
    /// Its VMs, its schedule or mirror, and other clients that have it open.
    pub used_by: Vec<String>,
    /// Why it cannot be used.
    pub problem: Option<String>,
}

/// The snapshot of which an image is a clone.
#[derive(Serialize, ToSchema)]
pub struct Parent {
    /// Pool of the other image.
    pub pool: String,
    /// Name of the other image.
    pub name: String,
    /// Name of its snapshot.
    pub snapshot: String,
    /// Bytes from the start that it covers.
    pub overlap: u64,
}

impl Image {
    /// Describes an image with the name of its parent.
    pub async fn new(pool: &Pool, name: &str, info: ImageInfo) -> Result<Image, ImageError> {
        Image::with(&references(pool).await?, pool, name, info).await
    }

    async fn with(
        references: &References,
        pool: &Pool,
        name: &str,
        info: ImageInfo,
    ) -> Result<Image, ImageError> {
        let mut problem =
            or_gone(image::interrupted(pool, &info.name).await)?.map(|what| format!("incomplete {what}"));
        let parent = match &info.parent {
            Some(image::Parent { spec, overlap }) => {
                let (pool, name, snapshot) = match image::parent_name(pool, spec).await {
                    Ok((parent, snapshot)) => (parent.pool, parent.image, snapshot),
                    // An orphan must not hide itself and the other images.
                    Err(error) => {
                        problem = Some(format!("its parent cannot be read: {error}"));
                        (spec.pool.to_string(), spec.image.clone(), spec.snap.0.to_string())
                    }
                };
                Some(Parent { pool, name, snapshot, overlap: overlap.unwrap_or(0) })
            }
            None => None,
        };
        let mut users = references.of_image(pool, &info.name, &info.id);
        users.extend(source(pool, &info.name).await?);
        // The session of a VM's process or a target's owner would say nothing more.
        if !matches!(users.first(), Some(Dependant::Vm(_) | Dependant::Lun(..))) {
            users.extend(clients(pool, &info.name).await?);
        }
        Ok(Image {
            used_by: users.iter().map(ToString::to_string).collect(),
            problem,
            pool: name.to_owned(),
            objects: info.size.div_ceil(1 << info.order),
            object_size: 1 << info.order,
            features: features(info.features),
            name: info.name,
            id: info.id,
            size: info.size,
            object_prefix: info.object_prefix,
            snapshots: info.snapshots,
            parent,
        })
    }
}

async fn references(pool: &Pool) -> Result<References, OpError> {
    Ok(References::read(pool.client().mon()).await?)
}

/// The images of a pool.
pub async fn of_pool(pool: &Pool, name: &str) -> Result<Vec<Listed>, ImageError> {
    let (names, references) = (image::list(pool).await?, references(pool).await?);
    let each = names.into_iter().map(async |image| match image::info(pool, &image).await {
        Ok(info) => Ok(Some(Listed::Whole(Image::with(&references, pool, name, info).await?))),
        Err(ImageError::Unfinished { .. }) => {
            Ok(Some(Listed::Unfinished(Unfinished { pool: name.to_owned(), name: image, unfinished: true })))
        }
        // It was removed after it had been listed.
        Err(ImageError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    });
    let found: Vec<_> = iter(each).buffered(AT_A_TIME).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// The images of some pools, except those that the client may not use. A pool that does not answer hides no others.
pub async fn of_pools(client: &Client, names: &[String], timeout: Duration) -> anyhow::Result<Vec<Listed>> {
    let mut all = Vec::new();
    for name in names {
        let pool = match client.pool(name).await {
            Ok(pool) => pool.with_timeout(timeout),
            // It was removed after it had been listed.
            Err(ClientError::NoPool { .. }) => continue,
            Err(error) => return Err(error.into()),
        };
        match of_pool(&pool, name).await {
            Ok(images) => all.extend(images),
            Err(ImageError::Op(error)) if error.code() == Some(ErrorCode::PERM) => {}
            Err(ImageError::Op(error)) => {
                all.push(Listed::Unreadable(Unreadable { pool: name.clone(), failure: error.to_string() }));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(all)
}

fn features(mut bits: u64) -> Vec<String> {
    let mut names = Vec::new();
    for (bit, name) in [
        (FEATURE_LAYERING, "layering"),
        (FEATURE_EXCLUSIVE_LOCK, "exclusive-lock"),
        (FEATURE_OBJECT_MAP, "object-map"),
        (FEATURE_FAST_DIFF, "fast-diff"),
        (FEATURE_DEEP_FLATTEN, "deep-flatten"),
        (FEATURE_DATA_POOL, "data-pool"),
        (FEATURE_OPERATIONS, "operations"),
        (image::FEATURE_PARTIAL_COPY_UP, "partial-copy-up"),
    ] {
        if bits & bit != 0 {
            names.push(name.to_owned());
            bits &= !bit;
        }
    }
    if bits != 0 {
        names.push(format!("{bits:#x}"));
    }
    names
}

/// A snapshot of an image.
#[derive(Serialize, ToSchema)]
pub struct Snapshot {
    /// Its name.
    pub snapshot: String,
    /// Its number.
    pub id: u64,
    /// Size of the image at that time in bytes.
    pub size: u64,
    /// When it was created.
    #[schema(value_type = u64)]
    pub created_ms: Timestamp,
    /// Number of clones.
    pub clones: usize,
    /// Whether it cannot be removed.
    pub protected: bool,
}

impl From<image::Snapshot> for Snapshot {
    fn from(snapshot: image::Snapshot) -> Snapshot {
        Snapshot {
            id: snapshot.id.0,
            size: snapshot.size,
            created_ms: snapshot.created,
            clones: snapshot.children as usize,
            protected: snapshot.protection == PROTECTED,
            snapshot: snapshot.name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_are_named_and_unknown_ones_shown() {
        assert_eq!(features(FEATURE_LAYERING | FEATURE_EXCLUSIVE_LOCK), ["layering", "exclusive-lock"]);
        assert_eq!(features(1 << 40), ["0x10000000000"]);
    }
}
