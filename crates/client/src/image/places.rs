//! Where RBD clients may put images besides a pool's default namespace: other namespaces, and data pools.

use super::call::{Links, call, run};
use super::catalog::directory;
use super::clones::{ImageRef, ref_of};
use super::groups::entries_below;
use super::names::{DIRECTORY, NAMESPACES, POOL_INFO};
use super::{ImageError, OBJECTS_AT_A_TIME, header_of, trash};
use crate::io::{ObjectIo, OpError};
use cairn_types::{PoolId, SnapId};
use cairn_wire::ErrorCode;
use cairn_wire::op::{OpKind, OpOutput};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};

const NAME_PREFIX: &str = "name_";

pub fn place<I: ObjectIo>(io: &I, pool: PoolId, namespace: &str) -> Result<I, OpError> {
    io.in_pool(pool)?.in_namespace(namespace)
}

/// Returns a handle for each namespace of a pool, the default one first.
///
/// # Errors
/// If their list cannot be read.
pub async fn namespaces<I: ObjectIo>(io: &I) -> Result<Vec<I>, OpError> {
    let default = io.in_namespace("")?;
    let names = entries_below(&default, NAMESPACES, NAME_PREFIX).await?;
    [Ok(default)].into_iter().chain(names.iter().map(|(name, _)| io.in_namespace(name))).collect()
}

/// Creates a namespace as `rbd namespace create` does, unless it exists. Returns a handle for it.
///
/// # Errors
/// If the name is invalid, or an operation fails.
pub async fn add_namespace<I: ObjectIo>(io: &I, name: &str) -> Result<I, OpError> {
    let inside = io.in_namespace(name)?;
    if !name.is_empty() {
        run(&inside, DIRECTORY, vec![call("rbd", "dir_state_set", |out| _ = out.u8(0))]).await?;
        let add = call("rbd", "namespace_add", |out| _ = out.string(name));
        match run(&io.in_namespace("")?, NAMESPACES, vec![add]).await {
            Err(error) if error.code() != Some(ErrorCode::EXIST) => return Err(error),
            _ => {}
        }
    }
    Ok(inside)
}

/// Returns the images of other pools whose data is in this one.
///
/// # Errors
/// If an operation fails.
pub async fn data_users<I: ObjectIo>(io: &I) -> Result<Vec<ImageRef>, ImageError> {
    let mut found = Vec::new();
    for other in &other_places(io).await? {
        for (id, links) in all_links(other).await? {
            if links.data_pool == Some(io.pool_id()) {
                found.push(ref_of(other, &id).await?);
            }
        }
    }
    Ok(found)
}

/// Returns the snapshot ids of this pool that any image has, in whatever namespace or pool.
///
/// # Errors
/// If an operation fails.
pub async fn snap_ids_in_use<I: ObjectIo>(io: &I) -> Result<BTreeSet<SnapId>, ImageError> {
    let mut used = BTreeSet::new();
    for place in namespaces(io).await?.iter().chain(&other_places(io).await?) {
        for (_, links) in all_links(place).await? {
            if links.data_pool.unwrap_or(place.pool_id()) == io.pool_id() {
                used.extend(links.snaps.ids.iter().chain(&links.left));
            }
        }
    }
    Ok(used)
}

/// Returns the namespaces of other pools that may have images with their data in this one.
async fn other_places<I: ObjectIo>(io: &I) -> Result<Vec<I>, OpError> {
    let mut found = Vec::new();
    // librbd writes to this object before it first uses a pool for data. Otherwise no other pool has to answer.
    let stat = match run(io, POOL_INFO, vec![OpKind::Stat.into()]).await {
        Err(error) if error.is_not_found() => return Ok(found),
        answer => answer?.results,
    };
    if stat.iter().any(|result| matches!(result.output, OpOutput::Stat { size: 0, .. })) {
        return Ok(found);
    }
    for pool in io.pool_ids().into_iter().filter(|pool| *pool != io.pool_id()) {
        found.extend(namespaces(&io.in_pool(pool)?).await?);
    }
    Ok(found)
}

/// Reads the headers of a namespace's images, also of those in its trash, and returns them by id.
async fn all_links<I: ObjectIo>(io: &I) -> Result<Vec<(String, Links)>, ImageError> {
    let mut names = BTreeMap::new();
    names.extend(directory(io).await?.into_iter().map(|(name, id)| (id, name)));
    names.extend(trash(io).await?.into_iter().map(|entry| (entry.id, entry.image.name)));
    // An image may have left the trash between the two.
    names.extend(directory(io).await?.into_iter().map(|(name, id)| (id, name)));
    let read = |(id, name): (String, String)| async move {
        match header_of(io, &name, &id).await {
            Ok(header) => Ok(vec![(id, header.links)]),
            Err(ImageError::NotFound { .. }) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    };
    stream::iter(names).map(read).buffered(OBJECTS_AT_A_TIME).boxed().try_concat().await
}
