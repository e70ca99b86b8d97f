//! Where RBD clients may put images besides a pool's default namespace: other namespaces, and data pools.

use super::call::{entries, run};
use super::catalog::directory;
use super::clones::{ImageRef, ref_of};
use super::names::{NAMESPACES, POOL_INFO};
use super::{ImageError, OBJECTS_AT_A_TIME, header_of, trash};
use crate::io::{ObjectIo, OpError};
use bytes::Bytes;
use cairn_types::PoolId;
use cairn_wire::op::{OMAP_ENTRIES_MAX, OpKind, OpOutput};
use futures_util::stream::{self, StreamExt, TryStreamExt};

const NAME_PREFIX: &str = "name_";

pub fn place<I: ObjectIo>(io: &I, pool: PoolId, namespace: &str) -> Result<I, OpError> {
    io.in_pool(pool)?.in_namespace(namespace)
}

/// Returns a handle for each namespace of a pool, the default one first.
///
/// # Errors
/// If their list cannot be read.
pub async fn namespaces<I: ObjectIo>(io: &I) -> Result<Vec<I>, OpError> {
    let (mut all, mut after) = (vec![io.in_namespace("")?], Bytes::new());
    loop {
        let page = OpKind::OmapGetVals { after, prefix: NAME_PREFIX.into(), max: OMAP_ENTRIES_MAX };
        let answer = match run(&all[0], NAMESPACES, vec![page.into()]).await {
            Err(error) if error.is_not_found() => return Ok(all),
            answer => answer?,
        };
        let page = entries(&answer, 0).map_err(|_| OpError::BadAnswer { object: NAMESPACES.into() })?;
        let Some((last, _)) = page.last() else { return Ok(all) };
        after = last.clone();
        for name in page.iter().filter_map(|(key, _)| key.strip_prefix(NAME_PREFIX.as_bytes())) {
            all.push(io.in_namespace(&String::from_utf8_lossy(name))?);
        }
    }
}

/// Returns the images of other pools whose data is in this one.
///
/// # Errors
/// If an operation fails.
pub async fn data_users<I: ObjectIo>(io: &I) -> Result<Vec<ImageRef>, ImageError> {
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
        for other in &namespaces(&io.in_pool(pool)?).await? {
            let mut images = directory(other).await?;
            images.extend(trash(other).await?.into_iter().map(|entry| (entry.image.name, entry.id)));
            let user = |(name, id): (String, String)| async move {
                match header_of(other, &name, &id).await {
                    Ok(header) if header.links.data_pool == Some(io.pool_id()) => {
                        Ok(vec![ref_of(other, &id).await?])
                    }
                    Ok(_) | Err(ImageError::NotFound { .. }) => Ok(Vec::new()),
                    Err(error) => Err(error),
                }
            };
            found.extend(
                stream::iter(images).map(user).buffered(OBJECTS_AT_A_TIME).boxed().try_concat().await?,
            );
        }
    }
    Ok(found)
}
