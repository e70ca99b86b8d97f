//! Clones: images that show a snapshot of another image until they are written.
//!
//! The parent's header lists the clones of each snapshot, so that it is not removed. A clone gets its name first,
//! then its entry there, and its header last. An entry whose clone is gone is removed when it is in the way.

use super::call::{self, Header, call, output, run, run_even_full, well_formed};
use super::catalog::{CreateOptions, begin_header, directory, forget};
use super::data::{Nested, all_ended};
use super::error::ImageError;
use super::gaps::{FILL_RANGES_MAX, complete_if_missed};
use super::names::{CHILDREN, DIRECTORY, FEATURE_PARTIAL_COPY_UP, UNFINISHED, data_object, header_object};
use super::notice::{Part, Task};
use super::object_map::Mark;
use super::places::place;
use super::snapshots::{self, full_name};
use super::trash::{name_in_trash, trash};
use super::{
    Image, Inner, LockPolicy, OBJECTS_AT_A_TIME, OpenMode, Purpose, header_of, id_of, shape_of, unfinished,
};
use crate::io::{At, ObjectIo, OpError};
use cairn_wire::ErrorCode;
use cairn_wire::ceph::Reader;
use cairn_wire::op::OpKind;
use cairn_wire::rbd::gaps::Parts;
use cairn_wire::rbd::{Child, Parent, ParentSpec, Snapshot, UNPROTECTED};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Objects that one step of flattening copies at most. It must end long before the client that asked for it
/// gives up.
const FLATTEN_STEP: u64 = 16;

/// The parent of an open image.
pub struct ParentLink<I: ObjectIo> {
    pub spec: ParentSpec,
    /// The parent at its snapshot.
    pub image: Image<I>,
    /// Bytes of the image, from its start, that show the parent where objects do not exist.
    pub overlap: u64,
}

impl<I: ObjectIo> ParentLink<I> {
    pub fn as_parent(&self) -> Parent {
        Parent { spec: self.spec.clone(), overlap: Some(self.overlap) }
    }
}

/// Pool and name of an image.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ImageRef {
    pub pool: String,
    /// Name of the image, or its id if it has no name (yet).
    pub image: String,
    /// Whether the image is in the trash of its pool.
    pub is_in_trash: bool,
}

impl fmt::Display for ImageRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}{}", self.pool, self.image, if self.is_in_trash { " (in the trash)" } else { "" })
    }
}

/// Name of an image with a known id, or the id if it has none.
pub async fn name_of(io: &impl ObjectIo, id: &str) -> Result<String, ImageError> {
    Ok(name_by_id(io, id).await?.unwrap_or_else(|| id.to_owned()))
}

/// Returns the current name of an image; `None` if it was removed or is in the trash.
///
/// # Errors
/// If the directory of the pool cannot be read.
pub async fn name_by_id(io: &impl ObjectIo, id: &str) -> Result<Option<String>, ImageError> {
    let get = call("rbd", "dir_get_name", |out| _ = out.string(id));
    match run(io, DIRECTORY, vec![get]).await {
        Ok(answer) => well_formed(call::read_string(&answer, 0), id, "name", DIRECTORY).map(Some),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns pool and name of an image with a known id.
pub async fn ref_of(io: &impl ObjectIo, id: &str) -> Result<ImageRef, ImageError> {
    let name = name_of(io, id).await?;
    let former = if name == id { name_in_trash(io, id).await? } else { None };
    let (pool, is_in_trash) = (io.pool_name().to_owned(), former.is_some());
    Ok(ImageRef { pool, image: former.unwrap_or(name), is_in_trash })
}

/// Returns the snapshot of which an image is a clone, as image and name of the snapshot.
///
/// # Errors
/// If the parent cannot be read.
pub async fn parent_name<I: ObjectIo>(io: &I, parent: &ParentSpec) -> Result<(ImageRef, String), ImageError> {
    let io = place(io, parent.pool, &parent.namespace)?;
    let image = ref_of(&io, &parent.image).await?;
    let snap = snapshots::by_id(&io, &image.image, &parent.image, parent.snap).await?;
    Ok((image, snap.name))
}

/// Opens the parent of an image. It may have a parent itself, hence the boxed future.
fn open_parent<'a, I: ObjectIo>(
    io: &'a I,
    parent: &'a ParentSpec,
) -> Pin<Box<dyn Future<Output = Result<Image<I>, ImageError>> + Send + 'a>> {
    Box::pin(async move {
        let io = place(io, parent.pool, &parent.namespace)?;
        let name = name_of(&io, &parent.image).await?;
        let header = header_of(&io, &name, &parent.image).await?;
        let snap = snapshots::by_id(&io, &name, &parent.image, parent.snap).await?;
        let image = Image::at_snapshot(&io, &name, parent.image.clone(), header, snap).await?;
        image.inner.load_map_for_reads().await;
        Ok(image)
    })
}

/// Creates a clone of a snapshot. It shares the snapshot's data until it is written, and gets the image's metadata.
///
/// # Errors
/// If the snapshot does not exist or has too many clones, if the name is taken, or if an operation fails.
pub async fn clone<I: ObjectIo>(
    from: &I,
    image: &str,
    snap: &str,
    to: &I,
    name: &str,
) -> Result<(), ImageError> {
    clone_after(from, image, snap, to, name, async { Ok(()) }).await
}

/// As [`clone`], but opens the clone, and has its lock before any other client can open it.
///
/// # Errors
/// As there.
pub async fn clone_locked<I: ObjectIo>(
    from: &I,
    image: &str,
    snap: &str,
    to: &I,
    name: &str,
) -> Result<Image<I>, ImageError> {
    let lock = async {
        let opened = Image::open_any(to, name, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
        opened.acquire_lock().await.map(|()| opened)
    };
    let opened = clone_after(from, image, snap, to, name, lock).await?;
    // It had no parent when it was opened.
    opened.inner.acquired().await.map(|()| opened)
}

/// `prepare` runs while the clone is an unfinished image.
async fn clone_after<I: ObjectIo, T>(
    from: &I,
    image: &str,
    snap: &str,
    to: &I,
    name: &str,
    prepare: impl Future<Output = Result<T, ImageError>>,
) -> Result<T, ImageError> {
    let id = id_of(from, image).await?;
    let Header { order, features, is_unfinished, .. } = header_of(from, image, &id).await?;
    super::check_features(from, image, features)?;
    if is_unfinished {
        return Err(unfinished(from, image));
    }
    let snap = snapshots::find(from, image, &id, snap).await?;
    let (parent, metadata) = (header_object(&id), super::metadata(from, &id).await?);
    let spec =
        ParentSpec { pool: from.pool_id(), namespace: from.namespace().into(), image: id, snap: snap.id };
    let partial = if to.may_have_gaps() { FEATURE_PARTIAL_COPY_UP } else { 0 };
    let (id, header) = begin_header(to, name, CreateOptions { size: snap.size, order }, partial).await?;
    let child = Child { pool: to.pool_id(), image: id.clone(), namespace: to.namespace().into() };
    let linked = async {
        let prepared = prepare.await?;
        if !metadata.is_empty() {
            super::set_metadata(to, &id, &metadata).await?;
        }
        let attach = call("rbd", "child_attach", |out| child.encode(out.u64(snap.id.0)));
        match run(from, &parent, vec![attach]).await {
            Err(error) if error.is_not_found() => {
                let (image, snap) = (full_name(from, image), snap.name.clone());
                return Err(ImageError::NoSnap { image, snap });
            }
            Err(error) if error.code() == Some(ErrorCode::OVERFLOW) => {
                let (image, snap) = (full_name(from, image), snap.name.clone());
                return Err(ImageError::TooManyClones { image, snap });
            }
            attached => attached?,
        };
        match run(to, &header_object(&id), call::finish_clone(&header, &spec, snap.size)).await {
            Ok(answer) => Ok((prepared, answer.epoch)),
            // Another client has removed the image in the meantime.
            Err(error) if matches!(error.code(), Some(ErrorCode::NOENT | ErrorCode::CANCELED)) => {
                Err(ImageError::NotFound { pool: to.pool_name().into(), name: name.into() })
            }
            Err(error) => Err(error.into()),
        }
    };
    let error = match linked.await {
        Ok((prepared, epoch)) if partial != 0 => {
            return complete_if_missed(to, name, &id, epoch).await.map(|()| prepared);
        }
        Ok((prepared, _)) => return Ok(prepared),
        Err(error) => error,
    };
    // What cannot be removed now is removed with the name, or when it is in the way.
    if let Err(error) = forget(to, name, &id).await {
        tracing::warn!(image = name, %error, "cannot remove an incomplete clone");
    } else if let Err(error) = detach_child(from, &parent, &spec, &child).await {
        tracing::debug!(image, %error, "cannot remove the entry of a clone");
    }
    Err(error)
}

/// Removes the entry of a clone from the header of its parent, if it is there.
async fn detach_child(
    io: &impl ObjectIo,
    header: &str,
    parent: &ParentSpec,
    child: &Child,
) -> Result<(), OpError> {
    let detach = call("rbd", "child_detach", |out| child.encode(out.u64(parent.snap.0)));
    match run_even_full(io, header, vec![detach]).await {
        Ok(_) => Ok(()),
        Err(error) if error.is_not_found() => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes the entry of an image that is no longer a clone.
pub async fn leave<I: ObjectIo>(io: &I, id: &str, parent: &ParentSpec) -> Result<(), ImageError> {
    if io.has_rbd_clients() {
        let remove = call("rbd", "remove_child", |out| {
            out.i64(parent.pool.0).string(&parent.image).u64(parent.snap.0).string(id);
        });
        match run_even_full(io, CHILDREN, vec![remove]).await {
            Err(error) if error.is_not_found() => {}
            removed => return Ok(removed.map(drop)?),
        }
    }
    let child = Child { pool: io.pool_id(), image: id.to_owned(), namespace: io.namespace().into() };
    let io = place(io, parent.pool, &parent.namespace)?;
    detach_child(&io, &header_object(&parent.image), parent, &child).await?;
    purge(&io, parent).await
}

/// Removes a snapshot that stayed in the trash only for its clones, if it has none left.
fn purge<'a, I: ObjectIo>(io: &'a I, parent: &'a ParentSpec) -> Nested<'a, ()> {
    Box::pin(async move {
        let id = &parent.image;
        let snap = snapshots::by_id(io, id, id, parent.snap).await?;
        if !snap.is_in_trash() || snap.children > 0 {
            return Ok(());
        }
        let mode = OpenMode::ReadWrite(LockPolicy::HandOver);
        let image = Image::open_id(io, id, id.clone(), mode, Purpose::Removal).await?;
        let removed = image.remove_snapshot(&snap.name).await;
        removed.and(image.close().await)
    })
}

/// Returns the clones of a snapshot in RBD's format 1. Only their own pools know them, so all are asked that this client
/// may read.
pub async fn format_1_clones(
    io: &impl ObjectIo,
    name: &str,
    id: &str,
    snap: &Snapshot,
) -> Result<Vec<ImageRef>, ImageError> {
    let mut found = Vec::new();
    if snap.protection == UNPROTECTED
        || !(io.has_rbd_clients() || header_of(io, name, id).await?.links.is_shared)
    {
        return Ok(found);
    }
    let spec =
        ParentSpec { pool: io.pool_id(), namespace: io.namespace().into(), image: id.into(), snap: snap.id };
    for pool in io.pool_ids() {
        let get = call("rbd", "get_children", |out| _ = out.i64(spec.pool.0).string(id).u64(snap.id.0));
        let answer = match run(&io.in_pool(pool)?, CHILDREN, vec![get]).await {
            Err(error)
                if matches!(error.code(), Some(ErrorCode::NOENT | ErrorCode::PERM | ErrorCode::ACCES)) =>
            {
                continue;
            }
            answer => answer?,
        };
        let ids: Result<Vec<String>, _> = output(&answer, 0).and_then(|list| {
            let mut from = Reader::new(list);
            (0..from.count(4)?).map(|_| from.string().map(str::to_owned)).collect()
        });
        for image in well_formed(ids, name, "list of clones", CHILDREN)? {
            found.extend(
                clone_of(io, &Child { pool, image, namespace: spec.namespace.clone() }, &spec).await?,
            );
        }
    }
    Ok(found)
}

/// Returns the clones of an image's snapshots, each with the name of its snapshot. With `snap`, only those of
/// this snapshot.
///
/// # Errors
/// If the image or the snapshot does not exist, or an operation fails.
pub async fn children<I: ObjectIo>(
    io: &I,
    name: &str,
    snap: Option<&str>,
) -> Result<Vec<(String, ImageRef)>, ImageError> {
    let id = id_of(io, name).await?;
    let snaps = match snap {
        Some(snap) => vec![snapshots::find(io, name, &id, snap).await?],
        None => snapshots::all(io, name, &id).await?,
    };
    let mut found = Vec::new();
    for snap in snaps {
        let mut all = format_1_clones(io, name, &id, &snap).await?;
        if snap.children > 0 {
            all.extend(clones(io, name, &id, &snap).await?.0.into_iter().map(|(clone, _)| clone));
        }
        found.extend(all.into_iter().map(|clone| (snap.name.clone(), clone)));
    }
    Ok(found)
}

/// Returns the clones in other pools of all images of this pool and its trash, each with its parent as `image@snap`.
///
/// # Errors
/// If an operation fails.
pub async fn clones_elsewhere<I: ObjectIo>(io: &I) -> Result<Vec<(String, ImageRef)>, ImageError> {
    let mut images = directory(io).await?;
    images.extend(trash(io).await?.into_iter().map(|entry| (entry.image.name, entry.id)));
    let of_image = |(name, id): (String, String)| async move {
        let snaps = match snapshots::all(io, &name, &id).await {
            // It is being created or removed.
            Err(ImageError::Op(error)) if error.is_not_found() => Vec::new(),
            snaps => snaps?,
        };
        let mut found = Vec::new();
        for snap in snaps {
            if snap.children > 0 {
                let (mut clones, _) = clones(io, &name, &id, &snap).await?;
                clones.retain(|(_, child)| child.pool != io.pool_id());
                found.extend(clones.into_iter().map(|(clone, _)| (format!("{name}@{}", snap.name), clone)));
            }
        }
        Ok(found)
    };
    stream::iter(images).map(of_image).buffered(OBJECTS_AT_A_TIME).boxed().try_concat().await
}

/// Returns the names of a clone's snapshots that need its parent, if the clone itself no longer does.
pub async fn snaps_with_parent<I: ObjectIo>(io: &I, clone: &Child) -> Result<Vec<String>, ImageError> {
    let (io, id) = (place(io, clone.pool, &clone.namespace)?, &clone.image);
    let parent = shape_of(&io, id, id).await?.parent;
    if parent.is_none_or(|parent| parent.overlap.is_some()) {
        return Ok(Vec::new());
    }
    let snaps = snapshots::all(&io, id, id).await?.into_iter();
    Ok(snaps.filter(|snap| snap.parent_overlap.is_some()).map(|snap| snap.name).collect())
}

/// Returns the clones of a snapshot with their entries, and entries of clones that no longer exist.
pub(super) async fn clones<I: ObjectIo>(
    io: &I,
    name: &str,
    id: &str,
    snap: &Snapshot,
) -> Result<(Vec<(ImageRef, Child)>, Vec<Child>), ImageError> {
    let header = header_object(id);
    let list = call("rbd", "children_list", |out| _ = out.u64(snap.id.0));
    let answer = match run(io, &header, vec![list]).await {
        Err(error) if error.is_not_found() => return Ok((Vec::new(), Vec::new())),
        answer => answer?,
    };
    let children = output(&answer, 0).and_then(|list| Child::decode_all(&mut Reader::new(list)));
    let children = well_formed(children, name, "list of clones", &header)?;
    // The pool of a clone may be newer than this client's map.
    io.catch_up(answer.epoch).await?;
    let spec =
        ParentSpec { pool: io.pool_id(), namespace: io.namespace().into(), image: id.into(), snap: snap.id };
    let looked_up = stream::iter(children.into_iter().map(|child| {
        let spec = &spec;
        async move {
            Ok::<_, ImageError>(match clone_of(io, &child, spec).await? {
                Some(clone) => Ok((clone, child)),
                None => Err(child),
            })
        }
    }));
    let (mut found, mut gone) = (Vec::new(), Vec::new());
    let mut looked_up = looked_up.buffered(OBJECTS_AT_A_TIME);
    while let Some(clone) = looked_up.try_next().await? {
        match clone {
            Ok(clone) => found.push(clone),
            Err(child) => gone.push(child),
        }
    }
    found.sort();
    Ok((found, gone))
}

/// Returns the name of a clone; `None` if it no longer exists or no longer needs its parent.
async fn clone_of<I: ObjectIo>(
    io: &I,
    child: &Child,
    parent: &ParentSpec,
) -> Result<Option<ImageRef>, ImageError> {
    // A pool that the current map does not have was removed.
    let Ok(io) = place(io, child.pool, &child.namespace) else { return Ok(None) };
    let header = header_object(&child.image);
    let ops = vec![call("rbd", "parent_get", |_| {}), call::unfinished_header()];
    let answer = match run(&io, &header, ops).await {
        Err(error) if error.is_not_found() => return Ok(None),
        answer => answer?,
    };
    let spec = output(&answer, 0).and_then(|spec| ParentSpec::decode(&mut Reader::new(spec)));
    // A clone that is being created has an entry before it has a parent.
    let notes = well_formed(call::entries(&answer, 1), &child.image, "header", &header)?;
    let is_unfinished = call::value_of(notes, UNFINISHED).is_some();
    if !is_unfinished && well_formed(spec, &child.image, "parent", &header)? != *parent {
        return Ok(None);
    }
    ref_of(&io, &child.image).await.map(Some)
}

impl<I: ObjectIo> Image<I> {
    /// Copies what the image still shows of its parent, so that it no longer needs it. Calls `told` with the
    /// number of objects done so far and their total. If this is interrupted, the next call continues.
    ///
    /// # Errors
    /// [`ImageError::NotAClone`], or if an operation fails.
    pub async fn flatten(&self, told: impl Fn(u64, u64)) -> Result<(), ImageError> {
        loop {
            let Part { done, total } = self.carry_out(&Task::Flatten).await?;
            told(done, total);
            if done == total {
                return Ok(());
            }
        }
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Uses the parent that a header names.
    pub async fn use_parent(&self, parent: Option<&Parent>) -> Result<(), ImageError> {
        let Some((spec, overlap)) = parent.and_then(|parent| Some((&parent.spec, parent.overlap?))) else {
            self.set_parent(None);
            return Ok(());
        };
        let known = self.parent.read().clone().filter(|known| known.spec == *spec);
        let image = match known {
            Some(known) if known.overlap == overlap => return Ok(()),
            Some(known) => known.image.clone(),
            None => match open_parent(&self.io, spec).await {
                Err(ImageError::Op(OpError::NoPool { pool }) | ImageError::Orphan { pool, .. }) => {
                    return self.meet(ImageError::Orphan { image: self.full_name(), pool });
                }
                // The parent was lost with its PG.
                Err(gone @ (ImageError::NotFound { .. } | ImageError::NoSnap { .. }))
                    if self.purpose == Purpose::Removal =>
                {
                    return self.meet(gone);
                }
                opened => opened?,
            },
        };
        self.set_parent(Some(ParentLink { spec: spec.clone(), image, overlap }));
        Ok(())
    }

    pub fn set_parent(&self, new: Option<ParentLink<I>>) {
        let mut parent = self.parent.write();
        if parent.is_some() || new.is_some() {
            // Counted first: whoever finds the new parent finds the change, too.
            self.parent_changes.fetch_add(1, Ordering::AcqRel);
            *parent = new.map(Arc::new);
        }
    }

    /// Returns the clones of a snapshot with their entries, and forgets those that no longer exist.
    pub async fn clones_of(&self, snap: &Snapshot) -> Result<Vec<(ImageRef, Child)>, ImageError> {
        let (clones, gone) = clones(&self.io, &self.name, &self.id, snap).await?;
        let (pool, namespace) = (self.io.pool_id(), self.io.namespace().to_owned());
        let spec = ParentSpec { pool, namespace, image: self.id.clone(), snap: snap.id };
        for child in gone {
            detach_child(&self.io, &self.header, &spec, &child).await?;
        }
        Ok(clones)
    }

    /// Ends the dependence on a parent, unless the header still has it: snapshots may need it.
    pub async fn leave_parent(&self, parent: &ParentSpec) -> Result<(), ImageError> {
        if shape_of(&self.io, &self.name, &self.id).await?.parent.is_none() {
            // The parent's pool may be gone, or read-only for this client.
            super::catalog::leave_parent(&self.io, &self.name, &self.id, Some(parent.clone())).await;
        }
        Ok(())
    }

    /// Copies the next objects from the parent. The caller has the lock.
    pub async fn flatten_next(&self) -> Result<Part, ImageError> {
        let Some(parent) = self.parent.read().clone() else {
            return Err(ImageError::NotAClone { image: self.full_name() });
        };
        let total = self.layout.object_count(parent.overlap);
        let first = self.flattened.load(Ordering::Acquire).min(total);
        let done = (first + FLATTEN_STEP).min(total);
        self.copy_missing(first..done, &parent).await?;
        self.flattened.store(done, Ordering::Release);
        if done == total {
            // A write that has found no object would create it again after a discard has deleted it.
            if !self.writes.switch(self.writes.snaps()).await {
                return Err(ImageError::WriteLost { image: self.full_name() });
            }
            run_even_full(&self.io, &self.header, vec![call("rbd", "parent_detach", |_| {})]).await?;
            // A reading of the header that began before must not bring the parent back.
            let refreshing = self.refreshing.lock().await;
            self.set_parent(None);
            drop(refreshing);
            self.leave_parent(&parent.spec).await?;
            self.tell_of_change().await;
        }
        Ok(Part { done, total })
    }

    /// Copies what objects lack from the parent. The caller has the lock.
    pub async fn copy_missing(&self, objects: Range<u64>, parent: &ParentLink<I>) -> Result<(), ImageError> {
        let write = self.writes.begin();
        let copies =
            stream::iter(objects.map(|object| self.copy_if_missing(object, write.at.clone(), parent)));
        let copied = all_ended(copies.buffer_unordered(OBJECTS_AT_A_TIME)).await;
        write.end();
        copied
    }

    async fn copy_if_missing(&self, object: u64, at: At, parent: &ParentLink<I>) -> Result<(), ImageError> {
        let object_len = self.layout.object_len();
        let covered = (parent.overlap - object * object_len).min(object_len);
        let name = data_object(&self.object_prefix, object);
        loop {
            let gaps = if self.has_gaps() && !crate::Canary::FlattenLeavesGaps.is_on() {
                self.gaps_of(object).await?
            } else {
                self.read_object_at(&name, At::Head, OpKind::Stat).await?.map(|_| Parts::default())
            };
            if gaps.is_some_and(|gaps| gaps.is_empty()) {
                return Ok(());
            }
            self.mark(Mark { objects: object..object + 1, is_removal: false }).await?;
            let Some(_turn) = self.copy_ups.begin(object, self.gaps.all()) else {
                self.copy_ups.wait_for(object, 0..u64::MAX).await;
                continue;
            };
            let is_copied = match gaps {
                Some(gaps) => {
                    let parts = gaps.first_ranges(FILL_RANGES_MAX);
                    self.fill(object, parts, None, at.clone()).await? && parts == gaps
                }
                None => self.copy_up(object, None, at.clone(), parent, covered).await?,
            };
            if is_copied {
                return Ok(());
            }
        }
    }
}
