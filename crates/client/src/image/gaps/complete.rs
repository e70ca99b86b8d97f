//! Fills all gaps of images, so that RBD clients can open them.
//!
//! This changes no content, so it needs no lock. It comes to an end because OSDs create no gaps while the cluster speaks
//! the Ceph protocol.

use super::FILL_RANGES_MAX;
use crate::image::call::{call, run, run_even_full};
use crate::image::catalog::directory;
use crate::image::names::DIRECTORY;
use crate::image::trash::trash;
use crate::image::{
    Image, ImageError, Inner, LockPolicy, OBJECTS_AT_A_TIME, OpenMode, Purpose, header_of, shape_of,
    snapshots,
};
use crate::io::ObjectIo;
use cairn_types::{Epoch, SnapId};
use cairn_wire::ErrorCode;
use cairn_wire::op::OpKind;
use cairn_wire::rbd::gaps::{FEATURE_PARTIAL_COPY_UP, Fill, Parts};
use cairn_wire::rbd::object_map::NONE;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// Passes over an image after which its snapshots or rollbacks are taken to outrun the completion.
const PASSES_MAX: usize = 16;

/// Gaps of an object that were filled for a snapshot. Newer versions share these blocks.
#[derive(Clone, Copy)]
struct Filled {
    snap: SnapId,
    parts: Parts,
    /// Bytes of the object that showed the parent.
    covered: u64,
}

/// What a pass over all versions of an image does with their gaps.
#[derive(Clone, Copy)]
enum Pass<'a> {
    Fill,
    /// Adds the bytes that filling would copy.
    Count(&'a AtomicU64),
}

/// Names and ids of the clones of a namespace and its trash that have the feature `partial-copy-up`.
///
/// # Errors
/// If an operation fails.
pub async fn partial_clones<I: ObjectIo>(io: &I) -> Result<Vec<(String, String)>, ImageError> {
    let mut images = directory(io).await?;
    images.extend(trash(io).await?.into_iter().map(|entry| (entry.image.name, entry.id)));
    let check = |(name, id): (String, String)| async move {
        match shape_of(io, &name, &id).await {
            Ok(shape) => Ok((shape.features & FEATURE_PARTIAL_COPY_UP != 0).then_some((name, id))),
            Err(ImageError::Op(error)) => Err(ImageError::Op(error)),
            // No client can open it.
            Err(_) => Ok(None),
        }
    };
    let checked = stream::iter(images).map(check).buffered(OBJECTS_AT_A_TIME).boxed();
    checked.try_filter_map(|image| std::future::ready(Ok(image))).try_collect().await
}

/// Bytes that [`complete_clones`] would copy, without replicas.
///
/// # Errors
/// If an operation fails.
pub async fn completion_bytes<I: ObjectIo>(io: &I) -> Result<u64, ImageError> {
    let bytes = AtomicU64::new(0);
    for (name, id) in partial_clones(io).await? {
        let counted = async {
            let image = Image::open_id(io, &name, id.clone(), OpenMode::ReadOnly, Purpose::Removal).await?;
            image.inner.pass_over_versions(Pass::Count(&bytes)).await
        };
        // With any other error, the completion copies nothing either.
        if let Err(ImageError::Op(error)) = Box::pin(counted).await {
            return Err(error.into());
        }
    }
    Ok(bytes.into_inner())
}

/// Completes the [`partial_clones`], and removes the feature. Calls `told` with the name of each before. Returns those
/// that have failed. A further call continues.
///
/// # Errors
/// If the images cannot be listed.
pub async fn complete_clones<I: ObjectIo>(
    io: &I,
    told: impl Fn(&str),
) -> Result<Vec<(String, ImageError)>, ImageError> {
    let mut failed = Vec::new();
    for (name, id) in partial_clones(io).await? {
        told(&name);
        match complete(io, &name, &id).await {
            Ok(()) | Err(ImageError::NotFound { .. }) => {}
            Err(error) => failed.push((name, error)),
        }
    }
    Ok(failed)
}

/// Completes a new clone if the Ceph protocol was enabled while it was made. [`complete_clones`] can only have missed it
/// if the OSD of the directory knows that by now, or that of its header did in `epoch`.
pub async fn complete_if_missed<I: ObjectIo>(
    io: &I,
    name: &str,
    id: &str,
    epoch: Epoch,
) -> Result<(), ImageError> {
    let listed = run(io, DIRECTORY, vec![OpKind::Stat.into()]).await?;
    io.catch_up(epoch.max(listed.epoch)).await?;
    if io.has_rbd_clients() { Box::pin(complete(io, name, id)).await } else { Ok(()) }
}

async fn complete<I: ObjectIo>(io: &I, name: &str, id: &str) -> Result<(), ImageError> {
    let mode = OpenMode::ReadWrite(LockPolicy::HandOver);
    let image = Image::open_id(io, name, id.to_owned(), mode, Purpose::Use).await?;
    let completed = async {
        // Meanwhile a snapshot or a rollback may keep gaps that a pass has filled elsewhere.
        let mut passes = 1..PASSES_MAX;
        while !image.inner.pass_over_versions(Pass::Fill).await? {
            passes.next().ok_or_else(|| ImageError::KeepsChanging { image: image.inner.full_name() })?;
        }
        let remove = call("rbd", "set_features", |out| _ = out.u64(0).u64(FEATURE_PARTIAL_COPY_UP));
        run_even_full(io, &image.inner.header, vec![remove]).await?;
        image.inner.tell_of_change().await;
        Ok(())
    };
    completed.await.and(image.close().await)
}

impl<I: ObjectIo> Inner<I> {
    /// Returns whether there was nothing to do.
    async fn pass_over_versions(&self, pass: Pass<'_>) -> Result<bool, ImageError> {
        let (io, name, id) = (&self.io, &self.name, &self.id);
        let (header, mut filled) = (header_of(io, name, id).await?, BTreeMap::new());
        for snap in snapshots::all(io, name, id).await? {
            let version = Image::at_snapshot(io, name, id.clone(), header.clone(), snap).await?;
            match version.inner.pass_over_objects(pass, &mut filled).await {
                Err(ImageError::SnapRemoved { .. }) => return Ok(false),
                done => done?,
            }
        }
        self.refresh().await?;
        self.pass_over_objects(pass, &mut filled).await?;
        Ok(filled.is_empty() && header_of(io, name, id).await?.links.snaps == header.links.snaps)
    }

    async fn pass_over_objects(
        &self,
        pass: Pass<'_>,
        filled: &mut BTreeMap<u64, Filled>,
    ) -> Result<(), ImageError> {
        // The map of the current version may be about to get another object.
        let map = if self.snap.is_some() { self.map_of(self.snap).await? } else { None };
        let objects = self.layout.object_count(self.size.load(Ordering::Acquire));
        let existing = (0..objects).filter(|object| map.as_ref().is_none_or(|map| map.get(*object) != NONE));
        let older = &*filled;
        let fill = |object| async move {
            let covered = self.parent_of(object).map_or(0, |(_, covered)| covered);
            let older = older.get(&object).copied().filter(|older| older.covered == covered);
            let parts = match pass {
                Pass::Fill => self.fill_object(object, older).await?,
                Pass::Count(_) if covered == 0 => Parts::default(),
                Pass::Count(bytes) => self.count_object(object, older, bytes).await?,
            };
            let snap = self.snap.unwrap_or(SnapId::HEAD);
            Ok::<_, ImageError>((!parts.is_empty()).then_some((object, Filled { snap, parts, covered })))
        };
        let fills = stream::iter(existing).map(fill).buffer_unordered(OBJECTS_AT_A_TIME).boxed();
        let new: Vec<(u64, Filled)> =
            fills.try_filter_map(|new| std::future::ready(Ok(new))).try_collect().await?;
        filled.extend(new);
        Ok(())
    }

    /// Returns its gaps.
    async fn count_object(
        &self,
        object: u64,
        older: Option<Filled>,
        bytes: &AtomicU64,
    ) -> Result<Parts, ImageError> {
        let gaps = self.gaps_of(object).await?.unwrap_or_default();
        let unshared = (gaps - older.map(|older| older.parts).unwrap_or_default()).ranges();
        let copied = self.parent_data(object, &unshared).await?;
        bytes.fetch_add(copied.iter().map(|(_, len)| len).sum(), Ordering::Relaxed);
        Ok(gaps)
    }

    /// Returns the gaps that it has filled.
    async fn fill_object(&self, object: u64, mut older: Option<Filled>) -> Result<Parts, ImageError> {
        let mut filled = Parts::default();
        loop {
            let gaps = self.gaps_of(object).await?.unwrap_or_default();
            if gaps.is_empty() {
                return Ok(filled);
            }
            let like = older.filter(|older| !(gaps & older.parts).is_empty());
            let parts = like.map_or(gaps, |older| gaps & older.parts).first_ranges(FILL_RANGES_MAX);
            let fill = Fill { parts, like: like.map(|older| older.snap) };
            match self.fill_as(object, fill, None, self.version()).await {
                Ok(()) => filled = filled | parts,
                Err(ImageError::Op(error)) => match error.code() {
                    // A writer has filled some, or removed the object.
                    Some(ErrorCode::EXIST | ErrorCode::NOENT) => {}
                    Some(ErrorCode::CANCELED) if like.is_some() => older = None,
                    Some(ErrorCode::NODATA) => {
                        return Err(ImageError::SnapRemoved { image: self.full_name() });
                    }
                    _ => return Err(error.into()),
                },
                Err(error) => return Err(error),
            }
        }
    }
}
