//! Disk images in the layout of RBD format 2.
//!
//! | what | where |
//! |---|---|
//! | an open image: read, write, resize | here |
//! | its objects and those of its parent | `data` |
//! | creation, listing, renaming and removal of images | `catalog` |
//! | images that are being filled | `filling` |
//! | who uses an image | `in_use`, `users` |
//! | states in which an image cannot be used | `obstacles` |
//! | readers whose image is removed or replaced | `readers` |
//! | rollbacks by librbd | `rbd_rollback` |
//! | snapshots | `snapshots` |
//! | clones and their parents | `clones`; copies of their objects `copy_up` |
//! | the exclusive lock | `lock`, `lease` |
//! | work that the owner of the lock does for others | `tasks` |
//! | the same between this client and librbd | `rbd_peers` |
//! | namespaces and data pools | `places` |
//! | copies from the parent that snapshots see, too | `deep_flatten` |
//! | snapshots of several images that show the same moment | `together` |
//! | images that were removed and can be restored | `trash` |
//! | writes in progress, and the snapshots for which they preserve objects | `writes` |
//! | which objects exist, and which have changed since a snapshot | `object_map` |
//! | mapping from bytes to objects | `layout` |
//! | parts that no copy has any more | `lost` |
//! | import, export and copies of whole images | `transfer` |
//! | the one moment that a copy shows | `moment`, with `temporary` and `unwritten` |
//! | what `rbd image-meta` sets | `metadata` |
//! | limits of operations and bytes per second | `limits` |
//! | differences between snapshots, and the space that they take | `diff` |
//! | whether an image without snapshots has changed | `revision` |
//! | streams in the formats of RBD | `stream` |
//! | copies in other clusters | `mirror` |
//! | which of them belongs to an image | `pairing` |
//! | calls to object classes, and their encodings | `call` |
//! | notifications between clients | `notice` |
//! | names, keys and feature bits | `names` |

mod call;
mod catalog;
mod clones;
mod copy_up;
mod data;
mod deep_flatten;
mod diff;
mod error;
mod filling;
mod gaps;
mod groups;
mod holes;
mod in_use;
mod layout;
mod lease;
mod limits;
mod lock;
mod lost;
mod metadata;
mod mirror;
mod moment;
mod names;
mod notice;
mod object_map;
mod obstacles;
mod pairing;
mod places;
mod rbd_peers;
mod rbd_rollback;
mod readers;
mod revision;
mod snapshots;
mod stream;
mod tasks;
mod temporary;
mod together;
mod transfer;
mod trash;
mod unwritten;
mod users;
mod writes;

pub use cairn_wire::rbd::{PROTECTED, Parent, ParentSpec, Snapshot};
pub use catalog::{CreateOptions, begin, create, creator, list, remove, remove_by_id, rename};
pub use clones::{ImageRef, children, clone, clone_locked, clones_elsewhere, name_by_id, parent_name};
pub use diff::{Change, Comparison, Usage, usage};
pub use error::ImageError;
pub use filling::{abandon, resume};
pub use gaps::{complete_clones, completion_bytes, partial_clones};
pub use groups::{Group, groups};
pub use holes::{accept_loss, accepted_loss, images_with, restore_names};
pub use in_use::{Opener, check_unused, locker, openers};
pub use layout::{data_ranges, is_zero};
pub use limits::{LIMITS, Limits, limits, set_limits};
pub use lock::{LockOwner, LockPolicy};
pub use lost::{LostPart, ObjectLens, is_header, is_part_of_image, lost_parts, lost_snapshots};
pub use metadata::{Metadata, metadata, set_metadata};
pub use mirror::{
    Delivery, Mirror, Shipment, Standing, demote, forget_demotion, give_global_id, mirror_of, promote,
    remove_copied, send, send_from, set_line, standing,
};
pub use moment::Moment;
#[doc(hidden)]
pub use names::DataObjects;
pub use names::{
    FEATURE_DATA_POOL, FEATURE_DEEP_FLATTEN, FEATURE_EXCLUSIVE_LOCK, FEATURE_FAST_DIFF, FEATURE_LAYERING,
    FEATURE_OBJECT_MAP, FEATURE_OPERATIONS, FEATURE_PARTIAL_COPY_UP, ORDER_DEFAULT,
};
pub use obstacles::{Interrupted, interrupted};
pub use places::{add_namespace, data_users, namespaces, snap_ids_in_use};
pub use snapshots::{
    check_name as check_snapshot_name, protect_snapshot, rename_snapshot, rollback, snapshots,
};
pub use stream::{
    DiffHeader, DiffPart, IMAGE_BANNER, ImageReader, StreamError, check_diff, export_diff, export_diff_as,
    export_image, export_moment, fill_from_diff, first_difference, force_diff, image_stream_len, import_diff,
    merge_diffs, read_diff, replay_diff,
};
pub use temporary::{is_temporary, remove_abandoned_snapshots};
pub use together::create_snapshots;
pub use transfer::{CHUNK_LEN, Chunk, Destination, Pipe, Progress, Source, copy, export, import};
pub use trash::{
    InTrash, find_in_trash, move_to_trash, move_to_trash_by_id, set_trash_keeps, trash, trash_keeps,
};
pub use users::{UserKind, users};

use crate::io::{Ack, Notice, ObjectIo, OpError, Watch, WatchHandler};
use bytes::Bytes;
use cairn_types::SnapId;
use cairn_wire::ErrorCode;
use cairn_wire::op::OpFlags;
use call::{Header, Links, Shape, well_formed};
use clones::ParentLink;
use data::{Edit, Look};
use filling::Filling;
use futures_util::stream::{StreamExt, TryStreamExt, iter};
use layout::Layout;
use lock::{ImageLock, Subject};
use names::{FEATURE_MIGRATING, FEATURES_KNOWN, header_object, id_object};
use notice::{AskId, Task};
use object_map::{Marks, ReadMap};
use parking_lot::RwLock;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use writes::Writes;

/// Maximum number of objects that one request accesses concurrently. The client also limits the total over
/// all requests.
const OBJECTS_AT_A_TIME: usize = 16;

/// Mode in which an image is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// For reading only. Blocks nobody, and need not be closed. Reads fail with [`ImageError::Replaced`] rather
    /// than return what a removal, a shrink, a rollback or an import has left.
    ReadOnly,
    /// For reading and writing. Acquires the lock at the first write.
    ReadWrite(LockPolicy),
}

/// Metadata of an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageInfo {
    /// Name within its pool.
    pub name: String,
    /// Internal id, part of the names of its objects.
    pub id: String,
    /// Size in bytes.
    pub size: u64,
    /// Base-2 logarithm of the size of its data objects in bytes.
    pub order: u8,
    /// Feature bits of RBD.
    pub features: u64,
    /// Common prefix of the names of its data objects.
    pub object_prefix: String,
    /// Number of its snapshots.
    pub snapshots: usize,
    /// Snapshot of which it is a clone.
    pub parent: Option<Parent>,
}

/// Part of the data that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Piece {
    /// Stored bytes, at least one.
    Data(Bytes),
    /// A number of zeros, at least one, that are not stored.
    Zero(u64),
}

impl Piece {
    /// Length in bytes.
    pub fn len(&self) -> u64 {
        match self {
            Piece::Data(data) => data.len() as u64,
            Piece::Zero(len) => *len,
        }
    }

    /// Returns false, because a piece has at least one byte.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes of all pieces, with their zeros.
    pub fn concat(pieces: Vec<Piece>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(pieces.iter().map(Piece::len).sum::<u64>() as usize);
        for piece in pieces {
            match piece {
                Piece::Data(data) => bytes.extend_from_slice(&data),
                Piece::Zero(len) => bytes.resize(bytes.len() + len as usize, 0),
            }
        }
        bytes
    }
}

/// An open image. Clones are handles of the same image. [`Image::close`] releases the lock.
#[derive(Clone)]
pub struct Image<I: ObjectIo> {
    inner: Arc<Inner<I>>,
}

struct Inner<I: ObjectIo> {
    io: I,
    /// Pool of the data objects. The numbers of snapshots are from there.
    data: I,
    name: String,
    id: String,
    header: String,
    object_prefix: String,
    data_objects: DataObjects,
    layout: Layout,
    features: AtomicU64,
    /// As in [`Links`], when the image was opened or the lock acquired.
    is_shared: AtomicBool,
    /// Whether copies from the parent are made as `deep_flatten` describes.
    has_deep_copies: AtomicBool,
    size: AtomicU64,
    /// Size to which the image is being shrunk, or the largest number. The header may still have the old one.
    size_max: AtomicU64,
    /// Number of times that the header was to be read again.
    refreshes: AtomicU64,
    /// How many of these are done. Locked while the header is read and used, so that the last reading counts.
    refreshing: tokio::sync::Mutex<u64>,
    mode: OpenMode,
    /// Snapshot that is read; `None` for the current version.
    snap: Option<SnapId>,
    purpose: Purpose,
    /// Reason for which the content must not be read or changed.
    obstacle: RwLock<Option<ImageError>>,
    /// Set for readers, but not for parents.
    verified: OnceLock<readers::Verified>,
    parent: RwLock<Option<Arc<ParentLink<I>>>>,
    /// Number of changes of `parent`. That an object does not exist has a meaning only with the parent of that time.
    parent_changes: AtomicU64,
    writes: Writes,
    marks: Marks,
    /// Set for parents.
    snapshot_map: OnceLock<ReadMap>,
    copy_ups: copy_up::CopyUps,
    gaps: gaps::KnownGaps,
    filling: tokio::sync::Mutex<Filling>,
    /// Number of objects that the owner of the lock has copied from the parent, from the first.
    flattened: AtomicU64,
    /// Held for changes of the image's structure, which exclude each other.
    alone: tokio::sync::Mutex<()>,
    /// Outcomes of the last tasks that this client did for others. Locked while it does one.
    served: tokio::sync::Mutex<VecDeque<(AskId, Task, Bytes)>>,
    awaited: rbd_peers::Awaited,
    lock: ImageLock,
    throttle: Arc<limits::Throttle>,
    /// Watch on the header; not set if the image is open for reading only.
    watch: OnceLock<Watch>,
    /// Watch on the name, by which a reader is known.
    announcement: parking_lot::Mutex<Option<Watch>>,
}

/// What an image is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    Use,
    /// To read it as it was at a snapshot.
    Snapshot(SnapId),
    /// To make it what it was at a snapshot.
    Rollback,
    /// To let it follow an image of another cluster, or to end that.
    Mirror,
    /// To remove it or its snapshots, to move it to the trash and back, or to count its space.
    Removal,
    /// To fill it.
    Any,
}

/// Returns the id of the image with this name. The id never changes, and no other image of the cluster gets it.
///
/// # Errors
/// [`ImageError::NotFound`], or if an operation fails.
pub async fn id_of(io: &impl ObjectIo, name: &str) -> Result<String, ImageError> {
    let object = id_object(name);
    let get = call::call("rbd", "get_id", |_| {});
    match call::run(io, &object, vec![get]).await {
        Ok(answer) => well_formed(call::read_string(&answer, 0), name, "id", &object),
        Err(error) if error.is_not_found() => {
            Err(ImageError::NotFound { pool: io.pool_name().into(), name: name.into() })
        }
        Err(error) => Err(error.into()),
    }
}

async fn header_of(io: &impl ObjectIo, name: &str, id: &str) -> Result<Header, ImageError> {
    let object = header_object(id);
    let header = match call::run(io, &object, call::header_ops()).await {
        Ok(answer) => well_formed(call::read_header(&answer), name, "header", &object)?,
        Err(error) if error.is_not_found() => unfinished_header_of(io, name, &object).await?,
        Err(error) => return Err(error.into()),
    };
    if !(names::ORDER_MIN..=names::ORDER_MAX).contains(&header.order) {
        return Err(ImageError::BadOrder { order: header.order });
    }
    Ok(header)
}

/// Returns size and parent of an image, whose list of snapshots may be long.
async fn shape_of(io: &impl ObjectIo, name: &str, id: &str) -> Result<Shape, ImageError> {
    let object = header_object(id);
    match call::run(io, &object, call::shape_ops()).await {
        Ok(answer) => well_formed(call::read_shape(&answer), name, "header", &object),
        Err(error) if error.is_not_found() => {
            let Header { size, features, links, .. } = unfinished_header_of(io, name, &object).await?;
            Ok(Shape { size, features, parent: links.parent })
        }
        Err(error) => Err(error.into()),
    }
}

async fn unfinished_header_of(io: &impl ObjectIo, name: &str, object: &str) -> Result<Header, ImageError> {
    let none = || ImageError::NotFound { pool: io.pool_name().into(), name: name.into() };
    match call::run(io, object, vec![call::unfinished_header()]).await {
        Ok(answer) => {
            well_formed(call::read_unfinished_header(&answer), name, "header", object)?.ok_or_else(none)
        }
        Err(error) if error.is_not_found() => Err(none()),
        Err(error) => Err(error.into()),
    }
}

/// Any feature may change where the data is, so an unknown one also refuses reading.
fn check_features(io: &impl ObjectIo, name: &str, features: u64) -> Result<(), ImageError> {
    match features & !FEATURES_KNOWN {
        0 => Ok(()),
        FEATURE_MIGRATING => Err(ImageError::Migrating { image: snapshots::full_name(io, name) }),
        _ => Err(ImageError::Features { name: name.into(), features }),
    }
}

fn unfinished(io: &impl ObjectIo, name: &str) -> ImageError {
    ImageError::Unfinished { pool: io.pool_name().into(), name: name.into() }
}

/// Returns the metadata of an image without opening it.
///
/// # Errors
/// If the image does not exist, is [`ImageError::Unfinished`], or has an unreadable header.
pub async fn info(io: &impl ObjectIo, name: &str) -> Result<ImageInfo, ImageError> {
    let id = id_of(io, name).await?;
    match header_of(io, name, &id).await {
        Ok(Header { is_unfinished: true, .. }) => Err(unfinished(io, name)),
        // The image has a name but no header. Its creation or removal was interrupted or is still in
        // progress.
        Err(ImageError::NotFound { .. }) => Err(unfinished(io, name)),
        Ok(Header { size, order, features, object_prefix, links, .. }) => {
            let Links { snaps, parent, .. } = links;
            let parent = parent.filter(|parent| parent.overlap.is_some());
            let snapshots = snaps.ids.len();
            Ok(ImageInfo { name: name.into(), id, size, order, features, object_prefix, snapshots, parent })
        }
        Err(error) => Err(error),
    }
}

impl<I: ObjectIo> Image<I> {
    /// Opens an image. Tasks started with [`ObjectIo::spawn`] handle notifications from other clients.
    ///
    /// # Errors
    /// If the image does not exist, is [`ImageError::Unfinished`], has an unreadable header, or has features
    /// that this version does not know.
    pub async fn open(io: &I, name: &str, mode: OpenMode) -> Result<Self, ImageError> {
        Self::open_as(io, name, mode, Purpose::Use).await
    }

    /// Opens the image with an id, whatever its name is now. `known_as` names it if it is gone.
    ///
    /// # Errors
    /// As for [`Image::open`]; [`ImageError::Gone`] if it was removed or is in the trash.
    pub async fn open_by_id(io: &I, id: &str, known_as: &str, mode: OpenMode) -> Result<Self, ImageError> {
        let gone = || ImageError::Gone { pool: io.pool_name().into(), name: known_as.into() };
        let name = name_by_id(io, id).await?.ok_or_else(gone)?;
        Self::open_id(io, &name, id.to_owned(), mode, Purpose::Use).await
    }

    async fn open_as(io: &I, name: &str, mode: OpenMode, purpose: Purpose) -> Result<Self, ImageError> {
        Self::open_id(io, name, id_of(io, name).await?, mode, purpose).await
    }

    async fn open_id(
        io: &I,
        name: &str,
        id: String,
        mode: OpenMode,
        purpose: Purpose,
    ) -> Result<Self, ImageError> {
        match header_of(io, name, &id).await? {
            Header { is_unfinished: true, .. } => Err(unfinished(io, name)),
            header if (mode, purpose) == (OpenMode::ReadOnly, Purpose::Use) => {
                Self::open_reader(io, name, id, header).await
            }
            header => Self::open_header(io, name, id, header, mode, purpose).await,
        }
    }

    /// Opens an image even if it is unfinished.
    async fn open_any(io: &I, name: &str, mode: OpenMode) -> Result<Self, ImageError> {
        let id = id_of(io, name).await?;
        let header = header_of(io, name, &id).await?;
        Self::open_header(io, name, id, header, mode, Purpose::Any).await
    }

    async fn open_header(
        io: &I,
        name: &str,
        id: String,
        header: Header,
        mode: OpenMode,
        purpose: Purpose,
    ) -> Result<Self, ImageError> {
        let Header { size, order, features, object_prefix, links, .. } = header;
        check_features(io, name, features)?;
        let policy = match mode {
            OpenMode::ReadWrite(policy) => policy,
            OpenMode::ReadOnly => LockPolicy::default(),
        };
        let image = Image {
            inner: Arc::new(Inner {
                io: io.clone(),
                data: links.data_pool.map_or_else(|| Ok(io.clone()), |pool| io.in_pool(pool))?,
                name: name.into(),
                header: header_object(&id),
                id,
                data_objects: DataObjects::new(io.namespace(), &object_prefix),
                object_prefix,
                layout: Layout { order },
                features: AtomicU64::new(features),
                has_deep_copies: AtomicBool::new(
                    links.has_deep_copies || features & FEATURE_DEEP_FLATTEN != 0,
                ),
                is_shared: AtomicBool::new(links.is_shared),
                size: AtomicU64::new(size),
                size_max: AtomicU64::new(u64::MAX),
                refreshes: AtomicU64::new(0),
                refreshing: tokio::sync::Mutex::default(),
                mode,
                snap: match purpose {
                    Purpose::Snapshot(snap) => Some(snap),
                    Purpose::Use | Purpose::Rollback | Purpose::Mirror | Purpose::Removal | Purpose::Any => {
                        None
                    }
                },
                purpose,
                obstacle: RwLock::new(None),
                verified: OnceLock::new(),
                parent: RwLock::new(None),
                parent_changes: AtomicU64::new(0),
                writes: Writes::new(links.snaps.clone()),
                marks: Marks::default(),
                snapshot_map: OnceLock::new(),
                copy_ups: copy_up::CopyUps::default(),
                gaps: gaps::KnownGaps::new(order),
                filling: tokio::sync::Mutex::default(),
                flattened: AtomicU64::new(0),
                alone: tokio::sync::Mutex::new(()),
                served: tokio::sync::Mutex::default(),
                awaited: rbd_peers::Awaited::default(),
                lock: ImageLock::new(policy),
                throttle: Arc::default(),
                watch: OnceLock::new(),
                announcement: parking_lot::Mutex::default(),
            }),
        };
        image.inner.check_links(&links).await?;
        image.inner.use_parent(links.parent.as_ref()).await?;
        if mode != OpenMode::ReadOnly {
            let watcher = Arc::new(HeaderWatcher { image: Arc::downgrade(&image.inner) });
            let watch = io.watch(&image.inner.header, watcher).await?;
            let _ = image.inner.watch.set(watch);
            // The header may have changed between reading it and registering the watch.
            if let Err(error) = image.inner.refresh().await {
                // Return the first error, not one from closing.
                let _ = image.close().await;
                return Err(error);
            }
        }
        Ok(image)
    }

    /// Returns the metadata of the image.
    pub fn info(&self) -> ImageInfo {
        let inner = &*self.inner;
        ImageInfo {
            name: inner.name.clone(),
            id: inner.id.clone(),
            size: self.size(),
            order: inner.layout.order,
            features: inner.features.load(Ordering::Acquire),
            object_prefix: inner.object_prefix.clone(),
            snapshots: inner.writes.snaps().ids.len(),
            parent: inner.parent.read().as_ref().map(|parent| parent.as_parent()),
        }
    }

    /// Current size in bytes.
    pub fn size(&self) -> u64 {
        self.inner.size.load(Ordering::Acquire)
    }

    /// Size of a data object in bytes.
    pub fn object_len(&self) -> u64 {
        self.inner.layout.object_len()
    }

    /// Returns whether the image was opened for reading only.
    pub fn is_read_only(&self) -> bool {
        self.inner.mode == OpenMode::ReadOnly
    }

    /// Acquires the lock now instead of at the first write.
    ///
    /// # Errors
    /// [`ImageError::InUse`] if the owner keeps the lock.
    pub async fn acquire_lock(&self) -> Result<(), ImageError> {
        self.inner.writable()?;
        self.inner.held_for_use().await.map(drop)
    }

    /// Asks the cluster whether this image still has the lock.
    ///
    /// # Errors
    /// [`ImageError::Lost`] if it does not, or if this client is fenced.
    pub async fn confirm_lock(&self) -> Result<(), ImageError> {
        self.inner.lock.confirm(self.inner.subject()?).await
    }

    /// Lets this image ask a living RBD client for the lock, which [`LockPolicy::Keep`] otherwise never does. The
    /// writes of that client fail until this image releases the lock, and then go on.
    pub fn allow_takeover(&self) {
        self.inner.lock.allow_takeover();
    }

    /// Releases the lock after the writes in progress. The next write acquires it again.
    ///
    /// # Errors
    /// If an operation fails. The lock may be released all the same.
    pub async fn release_lock(&self) -> Result<(), ImageError> {
        self.inner.release_lock().await
    }

    /// Returns a receiver for the owner of the lock while this image waits for it.
    pub fn lock_owner(&self) -> tokio::sync::watch::Receiver<Option<LockOwner>> {
        self.inner.lock.waits_for()
    }

    /// Reads a range. The pieces together have exactly `len` bytes.
    ///
    /// # Errors
    /// If the range is outside the image, or an operation fails.
    pub fn read(&self, offset: u64, len: u64) -> impl Future<Output = Result<Vec<Piece>, ImageError>> {
        self.read_if(true, offset, len, OpFlags::default())
    }

    /// Reads whatever the limits say.
    fn read_with(
        &self,
        offset: u64,
        len: u64,
        flags: OpFlags,
    ) -> impl Future<Output = Result<Vec<Piece>, ImageError>> {
        self.read_if(false, offset, len, flags)
    }

    /// The usual read is one function, since each level of futures takes a hundred instructions. The rest is boxed, so
    /// that its future stays small.
    async fn read_if(
        &self,
        obeys_limits: bool,
        offset: u64,
        len: u64,
        flags: OpFlags,
    ) -> Result<Vec<Piece>, ImageError> {
        let inner = &*self.inner;
        if obeys_limits && inner.may_be_limited() {
            Box::pin(inner.wait_for_limits(false, len)).await;
        }
        inner.usable()?;
        inner.check_range(offset, len)?;
        let Some(extent) = inner.layout.extents(offset, len).next().filter(|first| first.len == len) else {
            return Box::pin(inner.read_extents(offset, len, flags)).await;
        };
        let parent_changes = inner.parent_changes.load(Ordering::Acquire);
        let look = match inner.look_without_request(extent) {
            Some(look) => look,
            None => match inner.read_own(extent, flags).await {
                Ok(answer)
                    if inner.is_verified(extent.object, answer.user_version)
                        && inner.parent_changes.load(Ordering::Acquire) == parent_changes =>
                {
                    return inner.pieces_of(extent, answer);
                }
                answer => Look::Own(answer),
            },
        };
        Box::pin(inner.finish_read(extent, look, parent_changes, flags)).await
    }

    /// Writes `data`. When this returns, every replica has stored it durably.
    ///
    /// # Errors
    /// As for [`Image::read`], or if the lock cannot be acquired.
    pub fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = Result<(), ImageError>> {
        self.write_with(offset, data, OpFlags::default())
    }

    /// Writes a part of an import or a restore. With erasure coding, a long one goes straight to shards: it takes
    /// longer than [`Image::write`], and a third of the disks' bandwidth. It yields to the I/O of guests.
    ///
    /// # Errors
    /// As [`Image::write`].
    pub async fn write_bulk(&self, offset: u64, data: Bytes) -> Result<(), ImageError> {
        /// Shorter writes are cheaper to fold together.
        const LEN_MIN: usize = 256 << 10;
        let bulk = if data.len() >= LEN_MIN { OpFlags::BULK } else { OpFlags::default() };
        self.write_with(offset, data, OpFlags(bulk.0 | OpFlags::BACKGROUND.0)).await
    }

    async fn write_with(&self, offset: u64, data: Bytes, flags: OpFlags) -> Result<(), ImageError> {
        let inner = &*self.inner;
        inner.writable()?;
        inner.check_range(offset, data.len() as u64)?;
        inner.admit(true, data.len() as u64).await;
        let _held = inner.held_for_use().await?;
        inner
            .edit_range(offset, data.len() as u64, false, |extent| {
                Edit::Write(data.slice(extent.at as usize..(extent.at + extent.len) as usize), flags)
            })
            .await
    }

    /// Sets a range to zeros and frees its space.
    ///
    /// # Errors
    /// As for [`Image::write`].
    pub async fn discard(&self, offset: u64, len: u64) -> Result<(), ImageError> {
        let inner = &*self.inner;
        inner.writable()?;
        inner.check_range(offset, len)?;
        inner.admit(true, 0).await;
        let _held = inner.held_for_use().await?;
        inner.edit_range(offset, len, true, |_| Edit::Discard).await
    }

    /// Does nothing, because every completed write is already durable.
    ///
    /// # Errors
    /// If the image was closed.
    pub async fn flush(&self) -> Result<(), ImageError> {
        if self.inner.lock.is_closed() {
            return Err(ImageError::Closed);
        }
        Ok(())
    }

    /// Returns which parts of a range have objects, as pairs of length and existence. Adjacent parts of the
    /// same kind are joined. At most `objects_max` objects are checked, so the result may end before the
    /// range.
    ///
    /// # Errors
    /// As for [`Image::read`].
    pub async fn allocated(
        &self,
        offset: u64,
        len: u64,
        objects_max: usize,
    ) -> Result<Vec<(u64, bool)>, ImageError> {
        self.allocated_in(offset, len, objects_max, None).await
    }

    /// As [`Image::allocated`], with a map of the objects that may have data.
    async fn allocated_in(
        &self,
        offset: u64,
        len: u64,
        objects_max: usize,
        known: Option<&ReadMap>,
    ) -> Result<Vec<(u64, bool)>, ImageError> {
        let inner = &*self.inner;
        inner.usable()?;
        inner.check_range(offset, len)?;
        let extents = inner.layout.extents(offset, len).take(objects_max);
        let parts: Vec<Vec<(u64, bool)>> = iter(extents.map(|extent| inner.allocated(extent, known)))
            .buffered(OBJECTS_AT_A_TIME)
            .try_collect()
            .await?;
        inner.verify().await?;
        let mut joined: Vec<(u64, bool)> = Vec::new();
        for (len, stored) in parts.into_iter().flatten() {
            match joined.last_mut() {
                Some(last) if last.1 == stored => last.0 += len,
                _ => joined.push((len, stored)),
            }
        }
        Ok(joined)
    }

    /// Returns whether any part of the image is stored, here or in its parent.
    ///
    /// # Errors
    /// As for [`Image::read`].
    pub async fn has_data(&self) -> Result<bool, ImageError> {
        let comparison = Comparison::open(&self.inner.io, &self.inner.name, None, None).await?;
        let mut changes = std::pin::pin!(comparison.changes());
        while let Some(change) = changes.try_next().await? {
            if change.has_data {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Changes the size. The image becomes smaller only if `shrink` is set; the data beyond the new end is
    /// then removed. If another client holds the lock, such as a running VM, it is asked to grow the image.
    ///
    /// # Errors
    /// As for [`Image::write`], [`ImageError::WouldShrink`], or [`ImageError::CannotGrow`].
    pub async fn resize(&self, size: u64, shrink: bool) -> Result<(), ImageError> {
        let inner = &*self.inner;
        inner.writable()?;
        catalog::check_size(size, inner.layout)?;
        if !inner.lock.is_held() {
            inner.refresh().await?;
            if size >= self.size() {
                return self.grow_by_owner(size).await;
            }
        }
        let alone = inner.alone.lock().await;
        let held = inner.held_for_use().await?;
        inner.refresh().await?;
        let old = self.size();
        if size < old && !shrink {
            return Err(ImageError::WouldShrink { name: inner.name.clone(), size });
        }
        let mut shrinking = None;
        if size < old {
            inner.copy_for_snapshots_from(size).await?;
            call::run_even_full(&inner.io, &inner.header, vec![inner.fail_readers(true)]).await?;
            // New requests cannot reach beyond the new size. If this is interrupted, the removed part reads
            // as zeros. For that, a clone must first stop to show its parent there.
            let refreshing = inner.refreshing.lock().await;
            shrinking = Some(Shrinking::begin(&inner.size_max, size));
            inner.size.store(size, Ordering::Release);
            drop(refreshing);
            let earlier_writes = async || {
                if inner.writes.switch(inner.writes.snaps()).await {
                    return Ok(());
                }
                inner.size.store(old, Ordering::Release);
                Err(ImageError::WriteLost { image: inner.full_name() })
            };
            // They may still create objects there.
            earlier_writes().await?;
            if inner.parent.read().is_some() {
                let cut = vec![call::set_size(size), call::set_size(old)];
                call::run_even_full(&inner.io, &inner.header, cut).await?;
                inner.refresh().await?;
                // They may still copy the whole of the last object from the parent.
                earlier_writes().await?;
            }
            inner.trim(size, old, |_, _| {}).await?;
        }
        inner.fit_map(size).await?;
        let mut end = vec![call::set_size(size)];
        end.extend((size < old).then(|| inner.fail_readers(false)));
        call::run_even_full(&inner.io, &inner.header, end).await?;
        inner.refresh().await?;
        drop((shrinking, held, alone));
        lock::tell(&inner.subject()?, notice::Notice::HeaderUpdate, lock::REQUEST_TIMEOUT).await;
        Ok(())
    }

    /// Releases the lock and ends the watch. Other handles of the image can no longer be used.
    ///
    /// # Errors
    /// If an operation fails. The next client then breaks the lock as that of a dead owner.
    pub async fn close(&self) -> Result<(), ImageError> {
        let inner = &*self.inner;
        inner.lock.close();
        inner.end_announcement().await;
        let Some(watch) = inner.watch.get() else { return Ok(()) };
        let released = inner.release_lock().await;
        let ended = inner.io.unwatch(watch).await;
        released?;
        Ok(ended?)
    }
}

impl<I: ObjectIo> Inner<I> {
    fn subject(&self) -> Result<Subject<'_, I>, ImageError> {
        let watch = self.watch.get().ok_or_else(|| ImageError::ReadOnly { name: self.name.clone() })?;
        Ok(Subject { io: &self.io, name: &self.name, header: &self.header, watch: watch.cookie })
    }

    fn has_feature(&self, feature: u64) -> bool {
        self.features.load(Ordering::Acquire) & feature != 0
    }

    fn has_deep_copies(&self) -> bool {
        self.has_deep_copies.load(Ordering::Acquire)
    }

    fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Acquire)
    }

    fn writable(&self) -> Result<(), ImageError> {
        if self.mode == OpenMode::ReadOnly {
            return Err(ImageError::ReadOnly { name: self.name.clone() });
        }
        if self.lock.is_closed() {
            return Err(ImageError::Closed);
        }
        Ok(())
    }

    fn as_header(&self) -> Header {
        Header {
            size: self.size.load(Ordering::Acquire),
            order: self.layout.order,
            features: self.features.load(Ordering::Acquire),
            object_prefix: self.object_prefix.clone(),
            is_unfinished: false,
            links: Links::default(),
        }
    }

    fn check_range(&self, offset: u64, len: u64) -> Result<(), ImageError> {
        let size = self.size.load(Ordering::Acquire);
        match offset.checked_add(len) {
            Some(end) if end <= size => Ok(()),
            _ => Err(ImageError::OutOfRange { size }),
        }
    }

    /// Acquires the lock if this image does not have it.
    async fn held(&self) -> Result<impl Sized + '_, ImageError> {
        self.lock.held(self.subject()?, || self.acquired()).await
    }

    /// As [`Inner::held`], to change the content.
    async fn held_for_use(&self) -> Result<impl Sized + '_, ImageError> {
        self.usable()?;
        let held = self.held().await?;
        // The last owner may have left an obstacle.
        self.usable().map(|()| held)
    }

    /// Releases the lock. A new snapshot gets its map first, because the next owner cannot make it.
    async fn release_lock(&self) -> Result<(), ImageError> {
        let _alone = self.alone.lock().await;
        self.settle_map_if_owner().await;
        self.remove_marks_ahead().await;
        self.lock.release(self.subject()?).await
    }

    /// Reads what other owners of the lock have changed, before anything is written under it.
    async fn acquired(&self) -> Result<(), ImageError> {
        let refreshing = self.refreshing.lock().await;
        let Header { size, features, links, .. } = header_of(&self.io, &self.name, &self.id).await?;
        check_features(&self.io, &self.name, features)?;
        self.features.store(features, Ordering::Release);
        self.is_shared.store(links.is_shared, Ordering::Release);
        self.has_deep_copies.fetch_or(links.has_deep_copies, Ordering::AcqRel);
        self.check_links(&links).await?;
        self.size.store(size, Ordering::Release);
        self.use_parent(links.parent.as_ref()).await?;
        drop(refreshing);
        self.flattened.store(0, Ordering::Release);
        self.gaps.reset();
        // There is no write to wait for, because all need the lock.
        drop(self.writes.switch(links.snaps));
        self.load_map(links.parent.is_some()).await?;
        if !links.left.is_empty() {
            let (io, data, header) = (self.io.clone(), self.data.clone(), self.header.clone());
            self.io.spawn(async move { tasks::give_back(&io, &data, &header, &links.left).await });
        }
        Ok(())
    }

    /// Reads size, features and parent again. All who wait for a reading in progress share the next one.
    async fn refresh(&self) -> Result<(), ImageError> {
        let number = self.refreshes.fetch_add(1, Ordering::AcqRel) + 1;
        let mut done = self.refreshing.lock().await;
        if *done >= number {
            return Ok(());
        }
        let wanted = self.refreshes.load(Ordering::Acquire);
        let Shape { size, features, parent } = shape_of(&self.io, &self.name, &self.id).await?;
        // Without this feature, RBD clients make snapshots whoever has the lock.
        if features & self.features.load(Ordering::Acquire) & FEATURE_EXCLUSIVE_LOCK == 0 {
            let links = header_of(&self.io, &self.name, &self.id).await?.links;
            self.is_shared.store(links.is_shared, Ordering::Release);
            self.writes.adopt(links.snaps).await;
        }
        self.features.store(features, Ordering::Release);
        // A reader keeps the size that it has opened.
        if self.mode != OpenMode::ReadOnly {
            self.size.store(size.min(self.size_max.load(Ordering::Acquire)), Ordering::Release);
        }
        self.use_parent(parent.as_ref()).await?;
        *done = wanted;
        Ok(())
    }
}

/// Lets no other reading of the header bring the old size back while an image is being shrunk.
struct Shrinking<'a>(&'a AtomicU64);

impl<'a> Shrinking<'a> {
    fn begin(size_max: &'a AtomicU64, size: u64) -> Self {
        size_max.store(size, Ordering::Release);
        Shrinking(size_max)
    }
}

impl Drop for Shrinking<'_> {
    fn drop(&mut self) {
        self.0.store(u64::MAX, Ordering::Release);
    }
}

/// Handles notifications from other clients of the image.
struct HeaderWatcher<I: ObjectIo> {
    image: Weak<Inner<I>>,
}

impl<I: ObjectIo> HeaderWatcher<I> {
    /// Runs `work` in a new task if the image is still open.
    fn spawn<F: Future<Output = ()> + Send + 'static>(&self, work: impl FnOnce(Arc<Inner<I>>) -> F) {
        if let Some(image) = self.image.upgrade() {
            let io = image.io.clone();
            io.spawn(work(image));
        }
    }
}

impl<I: ObjectIo> WatchHandler for HeaderWatcher<I> {
    fn notified(&self, notice: Notice, ack: Ack) {
        match notice::Notice::decode(&notice.payload) {
            notice::Notice::RequestLock => self.spawn(|image| async move {
                if notice.notifier == image.io.client_id() || !image.lock.is_held() {
                    return;
                }
                if image.lock.policy() == LockPolicy::Keep {
                    return ack.reply(notice::encode_response(ErrorCode::ROFS.0));
                }
                ack.reply(notice::encode_response(0));
                // The next owner would not hold back the ends of its writes.
                image.writes.may_end().await;
                if let Err(error) = image.release_lock().await {
                    tracing::warn!(image = image.name, %error, "cannot release the lock");
                }
            }),
            notice::Notice::HeaderUpdate => self.spawn(|image| async move {
                // Acknowledged only after the new size is in effect, so that the client that resized knows
                // that all others use it.
                image.throttle.outdate();
                if let Err(error) = image.refresh().await {
                    tracing::warn!(image = image.name, %error, "cannot reread the header");
                }
                drop(ack);
            }),
            notice::Notice::Ask(task, id) if rbd_peers::is_from_librbd(&task, id) => {
                self.spawn(|image| async move { image.serve_librbd(task, id, ack).await });
            }
            notice::Notice::Who => self.spawn(|image| async move {
                ack.reply(users::reply(image.lock.policy(), &image.io.process()));
            }),
            notice::Notice::Unsupported => self.spawn(|image| async move {
                if image.lock.is_held() {
                    ack.reply(notice::encode_response(ErrorCode::OPNOTSUPP.0));
                }
            }),
            notice::Notice::Progress(id, _) => {
                self.spawn(|image| async move { image.awaited.report(id, None) })
            }
            notice::Notice::Complete(id, code) => {
                self.spawn(|image| async move { image.awaited.report(id, Some(code)) });
            }
            notice::Notice::Ask(task, id) => self.spawn(|image| async move {
                if let Some(outcome) = image.serve(task, id).await {
                    ack.reply(outcome);
                }
            }),
            _ => {}
        }
    }

    fn renewed(&self) {
        self.spawn(|image| async move {
            if let Ok(subject) = image.subject() {
                image.lock.verify(subject).await;
            }
            if let Err(error) = image.refresh().await {
                tracing::warn!(image = image.name, %error, "cannot reread the header");
            }
        });
    }

    fn ended(&self, why: OpError) {
        self.spawn(|image| async move { image.lock.lose(why.to_string()).await });
    }
}
