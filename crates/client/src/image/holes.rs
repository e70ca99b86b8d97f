//! Images and placement groups that have lost all replicas.

use super::call::{call, run, run_even_full};
use super::catalog::directory;
use super::layout::Layout;
use super::names::{ACCEPTED_LOSS, DIRECTORY, data_object, header_object, id_object};
use super::places::place;
use super::{ImageError, header_of, id_of, info};
use crate::io::ObjectIo;
use cairn_crush::placement::object_hash;
use cairn_types::{PoolId, Timestamp};
use cairn_wire::ErrorCode;
use cairn_wire::op::{OpKind, OpOutput};
use futures_util::{StreamExt, stream};

const HEADERS_AT_A_TIME: usize = 32;
/// Most ancestors of a clone that are examined.
const DEPTH_MAX: usize = 64;
const LIST_PAGE: u32 = 1_000;

/// Returns name and id of each image of a namespace that may have an object, itself or in a parent, whose pool and hash
/// pass a test. An image counts if its header cannot be read.
///
/// # Errors
/// If the images cannot be listed.
pub async fn images_with(
    io: &impl ObjectIo,
    test: &(dyn Fn(PoolId, u32) -> bool + Sync),
) -> Result<Vec<(String, String)>, ImageError> {
    let examine = |image: (String, String)| async move {
        has_object(io, &image.1, test).await.unwrap_or(true).then_some(image)
    };
    let found: Vec<_> =
        stream::iter(directory(io).await?).map(examine).buffered(HEADERS_AT_A_TIME).boxed().collect().await;
    Ok(found.into_iter().flatten().collect())
}

async fn has_object(
    io: &impl ObjectIo,
    id: &str,
    test: &(dyn Fn(PoolId, u32) -> bool + Sync),
) -> Result<bool, ImageError> {
    let (mut io, mut id) = (io.clone(), id.to_owned());
    for _ in 0..DEPTH_MAX {
        let passes = |pool, name: String| test(pool, object_hash(io.namespace(), "", &name));
        if passes(io.pool_id(), header_object(&id)) {
            break;
        }
        let header = header_of(&io, &id, &id).await?;
        let (pool, objects) = (
            header.links.data_pool.unwrap_or(io.pool_id()),
            Layout { order: header.order }.object_count(header.size),
        );
        if (0..objects).any(|index| passes(pool, data_object(&header.object_prefix, index))) {
            break;
        }
        let Some(parent) = header.links.parent else { return Ok(false) };
        (io, id) = (place(&io, parent.spec.pool, &parent.spec.namespace)?, parent.spec.image);
    }
    Ok(true)
}

/// Notes in the header of an image, if it still has one, when it has lost data.
///
/// # Errors
/// If the header cannot be written.
pub async fn accept_loss(io: &impl ObjectIo, id: &str, time: Timestamp) -> Result<(), ImageError> {
    let entries = vec![(ACCEPTED_LOSS.into(), time.0.to_le_bytes().to_vec().into())].into();
    match run_even_full(io, &header_object(id), vec![OpKind::Stat.into(), OpKind::OmapSet { entries }.into()])
        .await
    {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns the time that [`accept_loss`] has noted.
///
/// # Errors
/// If the header cannot be read.
pub async fn accepted_loss(io: &impl ObjectIo, id: &str) -> Result<Option<Timestamp>, ImageError> {
    let get = OpKind::OmapGetValsByKeys { keys: vec![ACCEPTED_LOSS.into()].into() };
    let answer = run(io, &header_object(id), vec![get.into()]).await?;
    let Some(OpOutput::Entries { entries, .. }) = answer.results.first().map(|result| &result.output) else {
        return Ok(None);
    };
    Ok(entries.first().and_then(|(_, value)| Some(Timestamp(u64::from_le_bytes(*value.first_chunk()?)))))
}

/// Restores the lost names of a namespace's images. Each name is stored twice: in the directory, and as an object.
///
/// # Errors
/// If an operation fails.
pub async fn restore_names(io: &impl ObjectIo) -> Result<(), ImageError> {
    let listed = directory(io).await?;
    let add =
        async |object: &str, op| match run(io, object, vec![OpKind::Create { exclusive: false }.into(), op])
            .await
        {
            Err(error) if error.code() == Some(ErrorCode::EXIST) => Ok(()),
            added => added.map(drop),
        };
    for (name, id) in &listed {
        if let Err(ImageError::NotFound { .. }) = id_of(io, name).await {
            add(&id_object(name), call("rbd", "set_id", |out| _ = out.string(id))).await?;
        }
    }
    let (prefix, mut after) = (id_object(""), None);
    loop {
        let page = io.list(after, LIST_PAGE).await?;
        for object in &page.objects {
            // Without a header, the image may be just being created or removed.
            if let Some(name) = object.name.strip_prefix(&prefix)
                && object.namespace == io.namespace()
                && !listed.iter().any(|(known, _)| known == name)
                && let Ok(image) = info(io, name).await
                && !listed.iter().any(|(_, id)| *id == image.id)
            {
                add(DIRECTORY, call("rbd", "dir_add_image", |out| _ = out.string(name).string(&image.id)))
                    .await?;
            }
        }
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}
