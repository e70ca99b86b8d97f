//! Images that are being filled. Nobody else can open them. They get their snapshots when they are finished, in the
//! request that makes them available.

use super::call::{self, Header, call, run, run_even_full};
use super::names::{UNFINISHED, left_snap_key};
use super::writes::with;
use super::{Image, ImageError, LockPolicy, OpenMode, Purpose, catalog, header_of, id_of, snapshots};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_types::SnapId;
use cairn_wire::op::{OMAP_ENTRIES_MAX, OPS_MAX, Op, OpKind};
use cairn_wire::rbd::PROTECTED;
use std::sync::atomic::Ordering;

/// Most snapshots of an image that is being filled. One operation makes the last change for all of them.
pub const SNAPS_MAX: usize = OMAP_ENTRIES_MAX as usize - 1;

/// What is to be done when an image is finished.
#[derive(Clone, Debug, Default)]
pub struct Filling {
    /// Largest size that the image has had, bytes.
    size_max: u64,
    /// Snapshots that the image will have, oldest first.
    snaps: Vec<KeptSnap>,
}

/// A snapshot for which objects are preserved already.
#[derive(Clone, Debug)]
struct KeptSnap {
    id: SnapId,
    name: String,
    size: u64,
    is_protected: bool,
}

/// Opens an image that was created by [`begin`](super::begin) and closed before it was finished. `id` is the one that
/// [`Image::info`] had then.
///
/// # Errors
/// [`ImageError::NotBegun`] if the image was finished, removed or replaced since, or as for [`Image::open`].
pub async fn resume<I: ObjectIo>(io: &I, name: &str, id: &str) -> Result<Image<I>, ImageError> {
    let not_begun = || ImageError::NotBegun { pool: io.pool_name().into(), name: name.into() };
    let header = async || match header_of(io, name, id).await {
        Ok(header) => Some(header).filter(|header| header.is_unfinished).ok_or_else(not_begun),
        Err(ImageError::NotFound { .. }) => Err(not_begun()),
        Err(error) => Err(error),
    };
    let is_same = match id_of(io, name).await {
        Err(ImageError::NotFound { .. }) => false,
        found => found? == id,
    };
    if !is_same {
        return Err(not_begun());
    }
    let (mode, begun) = (OpenMode::ReadWrite(LockPolicy::Keep), header().await?);
    let image = Image::open_header(io, name, id.to_owned(), begun, mode, Purpose::Any).await?;
    // Another session may have finished it before this one had the lock.
    let checked = async {
        image.acquire_lock().await?;
        header().await
    };
    if let Err(error) = checked.await {
        // The first error counts.
        let _ = image.close().await;
        return Err(error);
    }
    Ok(image)
}

/// Removes an image that was begun and will not be finished. `id` is the one that [`Image::info`] had when it was begun.
///
/// # Errors
/// As for [`resume`]; an interrupted removal can be repeated with [`remove`](super::remove).
pub async fn abandon<I: ObjectIo>(io: &I, name: &str, id: &str) -> Result<(), ImageError> {
    let image = resume(io, name, id).await?;
    let parent = catalog::remove_opened(io, image, catalog::Which::Unfinished, |_, _| {}).await?;
    catalog::forget(io, name, id).await?;
    catalog::leave_parent(io, name, id, parent).await;
    Ok(())
}

impl<I: ObjectIo> Image<I> {
    /// Changes the size of an image that is being filled.
    pub(super) async fn resize_unfinished(&self, size: u64) -> Result<(), ImageError> {
        let inner = &*self.inner;
        catalog::check_size(size, inner.layout)?;
        let _held = inner.held().await?;
        let mut filling = inner.filling.lock().await;
        let old = self.size();
        let size_max = filling.size_max.max(old);
        if size > size_max {
            // Whoever removes the image must find all of its objects.
            let header = Header { size, ..inner.as_header() };
            run(&inner.io, &inner.header, vec![call::begin_header(&header)]).await?;
        }
        inner.fit_map(size).await?;
        filling.size_max = size_max.max(size);
        // The header keeps the largest size, which no reading of it must bring back.
        let refreshing = inner.refreshing.lock().await;
        inner.size_max.store(size, Ordering::Release);
        inner.size.store(size, Ordering::Release);
        drop(refreshing);
        if size < old { inner.trim(size, old, |_, _| {}).await } else { Ok(()) }
    }

    /// Preserves the content of an image that is being filled, for a snapshot that it will have.
    pub(super) async fn keep_snapshot(&self, name: &str, is_protected: bool) -> Result<(), ImageError> {
        snapshots::check_name(name)?;
        let inner = &*self.inner;
        let _alone = inner.alone.lock().await;
        let _held = inner.held().await?;
        let mut filling = inner.filling.lock().await;
        if filling.snaps.iter().any(|snap| snap.name == name) {
            return Err(ImageError::SnapExists { image: inner.full_name(), snap: name.into() });
        }
        let id = inner.next_snap().await?;
        run(&inner.io, &inner.header, vec![super::stream::origin::note(id, "")]).await?;
        inner.marks.begin_snapshot();
        if !inner.writes.switch(with(&inner.writes.snaps(), id)).await {
            return Err(ImageError::WriteLost { image: inner.full_name() });
        }
        inner.marks.end_snapshot(id);
        inner.settle_map().await;
        filling.snaps.push(KeptSnap { id, name: name.into(), size: self.size(), is_protected });
        Ok(())
    }

    /// Completes an image created by [`begin`](super::begin). From now on it can be opened.
    ///
    /// # Errors
    /// As for [`Image::write`], or [`ImageError::NotFound`] if another client has removed it meanwhile.
    pub async fn finish(&self) -> Result<(), ImageError> {
        let inner = &*self.inner;
        inner.writable()?;
        let _held = inner.held().await?;
        if id_of(&inner.io, &inner.name).await? != inner.id {
            return Err(ImageError::NotFound { pool: inner.io.pool_name().into(), name: inner.name.clone() });
        }
        let snaps = inner.filling.lock().await.snaps.clone();
        for ops in finishing(&inner.as_header(), &snaps) {
            run_even_full(&inner.io, &inner.header, ops).await?;
        }
        let _refreshing = inner.refreshing.lock().await;
        inner.size_max.store(u64::MAX, Ordering::Release);
        Ok(())
    }
}

/// Requests that complete a header. Until the last one, it has no size, so that nobody opens the image.
fn finishing(header: &Header, snaps: &[KeptSnap]) -> Vec<Vec<Op>> {
    let set_size = |size: u64| -> Op {
        let value = Bytes::copy_from_slice(&size.to_le_bytes());
        OpKind::OmapSet { entries: vec![("size".into(), value)].into() }.into()
    };
    let remove = |keys: Vec<Bytes>| -> Op { OpKind::OmapRemove { keys: keys.into() }.into() };
    let mut requests = Vec::new();
    let mut ops = vec![call::create_header(header)];
    for KeptSnap { id, name, size, is_protected } in snaps {
        // Three for this snapshot, and two at the end.
        if ops.len() + 5 > OPS_MAX {
            ops.push(remove(vec!["size".into()]));
            requests.push(std::mem::take(&mut ops));
        }
        ops.push(set_size(*size));
        ops.push(snapshots::add(name, *id));
        if *is_protected {
            ops.push(call("rbd", "set_protection_status", |out| _ = out.u64(id.0).u8(PROTECTED)));
        }
    }
    ops.push(set_size(header.size));
    ops.push(remove(
        [UNFINISHED.into()].into_iter().chain(snaps.iter().map(|snap| left_snap_key(snap.id))).collect(),
    ));
    requests.push(ops);
    requests
}
