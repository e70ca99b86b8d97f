//! Creation, listing and removal of images.
//!
//! Creation writes `rbd_id.NAME` first, then the directory entry, then the header. Removal uses the opposite
//! order. An image whose creation or removal was interrupted therefore still has its name, and can be
//! removed.

use super::call::{self, Header, Links, well_formed};
use super::layout::Layout;
use super::lock::{LockPolicy, watchers};
use super::names::{
    DIRECTORY, FEATURE_DEEP_FLATTEN, FEATURES_DEFAULT, NAME_LEN_MAX, OBJECTS_MAX, ORDER_DEFAULT, ORDER_MAX,
    ORDER_MIN, header_object, id_object, map_object, object_prefix,
};
use super::object_map::create_map;
use super::snapshots::full_name;
use super::{Image, ImageError, OpenMode, Purpose, clones, header_of, id_of, tasks};
use crate::io::{ObjectIo, OpError};
use cairn_wire::ceph::Reader;
use cairn_wire::op::{Op, OpFlags, OpKind};
use cairn_wire::rbd::ParentSpec;
use cairn_wire::{ErrorCode, Payload};

/// Number of names requested at a time.
const LIST_CHUNK: u64 = 512;

/// Parameters of a new image.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreateOptions {
    /// Size in bytes.
    pub size: u64,
    /// Base-2 logarithm of the size of its data objects in bytes.
    pub order: u8,
}

impl CreateOptions {
    /// Returns options for an image of `size` bytes with the default object size.
    pub fn of_size(size: u64) -> Self {
        CreateOptions { size, order: ORDER_DEFAULT }
    }
}

/// Checks whether an image can have this size.
pub(super) fn check_size(size: u64, layout: Layout) -> Result<(), ImageError> {
    let max = OBJECTS_MAX * layout.object_len();
    if size == 0 || size > max {
        return Err(ImageError::BadSize { size, object_len: layout.object_len(), max });
    }
    Ok(())
}

pub(super) fn check_name(name: &str) -> Result<(), ImageError> {
    let is_bad = |c: char| matches!(c, '/' | '@') || c.is_control();
    if name.is_empty() || name.len() > NAME_LEN_MAX || name.contains(is_bad) {
        return Err(ImageError::BadName { name: name.into() });
    }
    Ok(())
}

/// Returns an id that no image has ever had. It consists of the session number, which is unique, and a
/// counter.
fn new_id(io: &impl ObjectIo) -> String {
    format!("{:x}{:08x}", io.client_id(), io.next_number())
}

/// The session that has created the image with this id, if it was one of cairn's.
pub fn creator(id: &str) -> Option<u64> {
    u64::from_str_radix(id.get(..id.len().checked_sub(8)?)?, 16).ok()
}

/// Creates an image. Only its metadata is stored.
///
/// # Errors
/// If the name is invalid or already used, if the size is invalid, or if an operation fails.
pub async fn create(io: &impl ObjectIo, name: &str, options: CreateOptions) -> Result<(), ImageError> {
    create_as(io, name, options, 0, call::create_header).await.map(drop)
}

/// Creates an image that is yet to be filled, and opens it. Other clients cannot open it before
/// [`Image::finish`]. Remains of an interrupted creation or removal under the same name are removed first.
///
/// # Errors
/// As for [`create`]; [`ImageError::InUse`] if another client is filling or removing an image with this name.
pub async fn begin<I: ObjectIo>(io: &I, name: &str, options: CreateOptions) -> Result<Image<I>, ImageError> {
    begin_header(io, name, options, 0).await?;
    Image::open_any(io, name, OpenMode::ReadWrite(LockPolicy::Keep)).await
}

/// Creates an image that is yet to be filled or linked to its parent. Returns its id and its future header.
pub(super) async fn begin_header<I: ObjectIo>(
    io: &I,
    name: &str,
    options: CreateOptions,
    more_features: u64,
) -> Result<(String, Header), ImageError> {
    match create_as(io, name, options, more_features, call::begin_header).await {
        Err(ImageError::Unfinished { .. }) => {
            remove_if(io, name, id_of(io, name).await?, Which::Unfinished, |_, _| {}).await?;
            create_as(io, name, options, more_features, call::begin_header).await
        }
        created => created,
    }
}

async fn create_as(
    io: &impl ObjectIo,
    name: &str,
    options: CreateOptions,
    more_features: u64,
    as_header: impl Fn(&Header) -> Op + Send + Sync,
) -> Result<(String, Header), ImageError> {
    check_name(name)?;
    if !(ORDER_MIN..=ORDER_MAX).contains(&options.order) {
        return Err(ImageError::BadOrder { order: options.order });
    }
    check_size(options.size, Layout { order: options.order })?;
    let id = new_id(io);
    let exclusive = || OpKind::Create { exclusive: true }.into();
    let set_id = call::call("rbd", "set_id", |out| {
        out.string(&id);
    });
    if let Err(error) = call::run(io, &id_object(name), vec![exclusive(), set_id]).await {
        return match error.code() {
            Some(ErrorCode::EXIST) => Err(taken(io, name).await),
            _ => Err(error.into()),
        };
    }
    let header = Header {
        size: options.size,
        order: options.order,
        // librbd's rollback relies on the copies that this feature makes.
        features: FEATURES_DEFAULT | if io.has_rbd_clients() { FEATURE_DEEP_FLATTEN } else { more_features },
        object_prefix: object_prefix(&id),
        is_unfinished: false,
        links: Links::default(),
    };
    let made = async {
        let add = call::call("rbd", "dir_add_image", |out| {
            out.string(name).string(&id);
        });
        let first = match io.namespace() {
            "" => OpKind::Create { exclusive: false }.into(),
            // The namespace may have been removed since it was found.
            _ => call::call("rbd", "dir_state_assert", |out| _ = out.u8(0)),
        };
        call::run(io, DIRECTORY, vec![first, add]).await?;
        let objects = Layout { order: options.order }.object_count(options.size);
        create_map(io, &id, objects).await?;
        call::run(io, &header_object(&id), vec![exclusive(), as_header(&header)]).await
    };
    let error = match made.await {
        // Another client may have taken the name before there was a header.
        Ok(_) => match id_of(io, name).await {
            Ok(found) if found == id => return Ok((id, header)),
            Ok(_) | Err(ImageError::NotFound { .. }) => None,
            Err(error) => return Err(error),
        },
        Err(error) if error.code() == Some(ErrorCode::EXIST) => None,
        Err(error) => Some(error),
    };
    // Makes the name available again. If this fails too, `remove` can do it later.
    if let Err(second) = forget(io, name, &id).await {
        tracing::warn!(image = name, error = %second, "cannot remove an incomplete image");
    }
    match error {
        Some(error) => Err(error.into()),
        None => Err(taken(io, name).await),
    }
}

/// Returns the error for a name that is already used.
pub(super) async fn taken(io: &impl ObjectIo, name: &str) -> ImageError {
    match super::info(io, name).await {
        Err(error @ ImageError::Unfinished { .. }) => error,
        _ => ImageError::Exists { pool: io.pool_name().into(), name: name.into() },
    }
}

/// Returns the names of all images, in order.
///
/// # Errors
/// If the directory cannot be read.
pub async fn list(io: &impl ObjectIo) -> Result<Vec<String>, ImageError> {
    Ok(directory(io).await?.into_iter().map(|(name, _)| name).collect())
}

/// Returns names and ids of all images, ordered by name.
pub(super) async fn directory(io: &impl ObjectIo) -> Result<Vec<(String, String)>, ImageError> {
    let mut names: Vec<(String, String)> = Vec::new();
    loop {
        let after = names.last().map_or("", |(name, _)| name);
        let answer = match call::run(io, DIRECTORY, vec![call::dir_list(after, LIST_CHUNK)]).await {
            Ok(answer) => answer,
            Err(error) if error.is_not_found() => return Ok(names),
            Err(error) => return Err(error.into()),
        };
        let chunk = well_formed(call::read_dir_list(&answer), "", "directory", DIRECTORY)?;
        let is_last = (chunk.len() as u64) < LIST_CHUNK;
        names.extend(chunk);
        if is_last {
            return Ok(names);
        }
    }
}

/// Removes an image that is not in use. Calls `told` with the number of objects removed so far and their
/// total.
///
/// # Errors
/// [`ImageError::InUse`], [`ImageError::HasSnapshots`], or the error of a failed operation. An interrupted removal
/// can be repeated.
pub async fn remove<I: ObjectIo>(io: &I, name: &str, told: impl Fn(u64, u64)) -> Result<(), ImageError> {
    remove_if(io, name, id_of(io, name).await?, Which::Any, told).await
}

/// As [`remove`], but only if the image of this name has this id.
///
/// # Errors
/// As there. [`ImageError::NotFound`] if another image has got the name.
pub async fn remove_by_id<I: ObjectIo>(
    io: &I,
    name: &str,
    id: &str,
    told: impl Fn(u64, u64),
) -> Result<(), ImageError> {
    check_id(io, name, id).await?;
    remove_if(io, name, id.to_owned(), Which::Any, told).await
}

pub(super) async fn check_id(io: &impl ObjectIo, name: &str, id: &str) -> Result<(), ImageError> {
    if id_of(io, name).await? == id {
        Ok(())
    } else {
        Err(ImageError::NotFound { pool: io.pool_name().into(), name: name.into() })
    }
}

/// Images that [`remove_if`] removes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Which {
    Any,
    /// Only remains. [`ImageError::Exists`] if another client has finished the image meanwhile.
    Unfinished,
}

impl Which {
    fn spares(self, header: &Header) -> bool {
        self == Which::Unfinished && !header.is_unfinished
    }
}

async fn remove_if<I: ObjectIo>(
    io: &I,
    name: &str,
    id: String,
    which: Which,
    told: impl Fn(u64, u64),
) -> Result<(), ImageError> {
    match header_of(io, name, &id).await {
        Ok(header) if which.spares(&header) => Err(exists(io, name)),
        Ok(header) => {
            if !header.is_unfinished {
                check_listed(io, name, &id).await?;
            }
            check_ungrouped(io, name, &id).await?;
            temporary_snapshots(io, name, &id, &header).await?;
            if let Some(user) = watchers(io, &header_object(&id)).await?.first() {
                return Err(ImageError::InUse { name: name.into(), client: user.client, addr: user.addr });
            }
            let mode = OpenMode::ReadWrite(LockPolicy::Keep);
            let image = Image::open_header(io, name, id.clone(), header, mode, Purpose::Removal).await?;
            let parent = remove_opened(io, image, which, told).await?;
            forget(io, name, &id).await?;
            leave_parent(io, name, &id, parent).await;
            Ok(())
        }
        // An earlier removal or an interrupted creation got this far.
        Err(ImageError::NotFound { .. }) => free_name(io, name, &id).await,
        Err(error) => Err(error),
    }
}

/// Fails if an image is listed under another name. Whoever removes this one takes it for a rest.
pub(super) async fn check_listed(io: &impl ObjectIo, name: &str, id: &str) -> Result<(), ImageError> {
    match clones::name_of(io, id).await? {
        listed if listed == name || listed == id => Ok(()),
        listed => Err(ImageError::SecondName { image: full_name(io, name), listed: full_name(io, &listed) }),
    }
}

/// Fails for a member of an RBD group, whose next snapshot would fail without it.
pub(super) async fn check_ungrouped(io: &impl ObjectIo, name: &str, id: &str) -> Result<(), ImageError> {
    if !io.has_rbd_clients() {
        return Ok(());
    }
    let (header, keys) = (header_object(id), vec![cairn_wire::rbd::GROUP_REF.into()].into());
    let answer = call::run(io, &header, vec![OpKind::OmapGetValsByKeys { keys }.into()]).await?;
    if well_formed(call::entries(&answer, 0), name, "group", &header)?.is_empty() {
        return Ok(());
    }
    let why = format!("image {} is in an RBD group: first run `rbd group image rm`", full_name(io, name));
    Err(ImageError::Refused { code: ErrorCode::BUSY, why })
}

fn exists(io: &impl ObjectIo, name: &str) -> ImageError {
    ImageError::Exists { pool: io.pool_name().into(), name: name.into() }
}

/// Removes the objects of an open image and its header, but not its name, and closes it. Returns its parent.
pub(super) async fn remove_opened<I: ObjectIo>(
    io: &I,
    image: Image<I>,
    which: Which,
    told: impl Fn(u64, u64),
) -> Result<Option<ParentSpec>, ImageError> {
    let (name, id) = (&*image.inner.name, &*image.inner.id);
    let removed = async {
        image.inner.held().await.map(drop)?;
        // Only the owner of the lock creates snapshots, so this is the last word.
        let header = header_of(io, name, id).await?;
        let temporary = temporary_snapshots(io, name, id, &header).await?;
        if which.spares(&header) {
            return Err(exists(io, name));
        }
        for snap in temporary {
            image.remove_snapshot(&snap).await?;
        }
        let parent = parent_of(io, name, id).await?;
        if which != Which::Unfinished {
            // If the removal is interrupted, the image must not look complete.
            let withdraw = call::withdraw_header(&image.inner.as_header());
            call::run_even_full(io, &image.inner.header, withdraw).await?;
        }
        // A clone that is finished during this has no data yet, because writes need the lock.
        image.inner.trim(0, image.size(), &told).await?;
        // Only the header knows these numbers.
        tasks::give_back_all(io, &image.inner.data, name, &image.inner.header).await?;
        delete(io, &map_object(id)).await?;
        // The header is removed last, because it is needed to find the other objects. The lock is still held at
        // that point, so a client that has opened the image meanwhile cannot create objects without a header.
        if which != Which::Unfinished {
            delete(io, &image.inner.header).await?;
            return Ok(parent);
        }
        let delete = call::delete_unfinished(&image.inner.as_header());
        match call::run_even_full(io, &image.inner.header, delete).await {
            Err(error) if error.code() == Some(ErrorCode::CANCELED) => Err(exists(io, name)),
            deleted => ok_if_gone(deleted).map(|()| parent).map_err(ImageError::Op),
        }
    };
    let removed = removed.await;
    let closed = image.close().await;
    let parent = removed?;
    match closed {
        Err(ImageError::Op(error)) if error.is_not_found() => {}
        closed => closed?,
    }
    Ok(parent)
}

/// Tells the parent of a removed image that it has lost this clone.
pub(super) async fn leave_parent(io: &impl ObjectIo, name: &str, id: &str, parent: Option<ParentSpec>) {
    if let Some(parent) = parent
        && let Err(error) = clones::leave(io, id, &parent).await
    {
        // Whoever removes the parent's snapshot sees that this clone is gone.
        tracing::debug!(image = name, %error, "cannot remove the entry of a clone");
    }
}

/// Returns the snapshots of copies, which go with their image. Fails if it has others.
async fn temporary_snapshots(
    io: &impl ObjectIo,
    name: &str,
    id: &str,
    header: &Header,
) -> Result<Vec<String>, ImageError> {
    if header.links.snaps.ids.is_empty() {
        return Ok(Vec::new());
    }
    let all = super::snapshots::all(io, name, id).await?.into_iter().map(|snap| snap.name);
    let (temporary, others): (Vec<String>, Vec<String>) = all.partition(|snap| super::is_temporary(snap));
    if !others.is_empty() {
        return Err(ImageError::HasSnapshots { image: full_name(io, name), count: others.len() });
    }
    Ok(temporary)
}

/// Parent of an image, which may be unfinished.
async fn parent_of(io: &impl ObjectIo, name: &str, id: &str) -> Result<Option<ParentSpec>, ImageError> {
    let header = header_object(id);
    let answer = call::run(io, &header, vec![call::call("rbd", "parent_get", |_| {})]).await?;
    let spec = call::output(&answer, 0).and_then(|spec| ParentSpec::decode(&mut Reader::new(spec)));
    Ok(Some(well_formed(spec, name, "parent", &header)?).filter(ParentSpec::exists))
}

/// Renames an image that is not in use.
///
/// # Errors
/// [`ImageError::InUse`], [`ImageError::Exists`], or the error of a failed operation. An interrupted change can be
/// repeated; until then, the image has both names.
pub async fn rename(io: &impl ObjectIo, name: &str, to: &str) -> Result<(), ImageError> {
    check_name(to)?;
    let id = id_of(io, name).await?;
    if header_of(io, name, &id).await?.is_unfinished {
        return Err(super::unfinished(io, name));
    }
    if let Some(user) = watchers(io, &header_object(&id)).await?.first() {
        return Err(ImageError::InUse { name: name.into(), client: user.client, addr: user.addr });
    }
    let set_id = call::call("rbd", "set_id", |out| _ = out.string(&id));
    let create = vec![OpKind::Create { exclusive: true }.into(), set_id];
    match call::run(io, &id_object(to), create).await {
        Err(error) if error.code() == Some(ErrorCode::EXIST) => {
            if name == to || id_of(io, to).await? != id {
                return Err(taken(io, to).await);
            }
        }
        created => _ = created?,
    }
    let rename = call::call("rbd", "dir_rename_image", |out| _ = out.string(name).string(to).string(&id));
    match call::run(io, DIRECTORY, vec![rename]).await {
        // An earlier attempt got this far.
        Err(error) if error.is_not_found() && clones::name_of(io, &id).await? == to => {}
        renamed => _ = renamed?,
    }
    Ok(forget_name(io, name, &id).await?)
}

/// Removes a name without a header. The image may still be created: then that must fail. So its header is taken
/// first, and given up when the name is gone.
async fn free_name(io: &impl ObjectIo, name: &str, id: &str) -> Result<(), ImageError> {
    let header = header_object(id);
    match call::run_even_full(io, &header, vec![OpKind::Create { exclusive: true }.into()]).await {
        Err(error) if error.code() == Some(ErrorCode::EXIST) => match header_of(io, name, id).await {
            // Another client frees the name, too.
            Err(ImageError::NotFound { .. }) => {}
            Ok(_) => return Err(taken(io, name).await),
            Err(error) => return Err(error),
        },
        taken => _ = taken?,
    }
    forget_entry(io, name, id).await?;
    forget_name(io, name, id).await?;
    delete(io, &map_object(id)).await?;
    Ok(delete(io, &header).await?)
}

/// Removes the header, the directory entry and the name, unless the name belongs to another image by now.
pub(super) async fn forget(io: &impl ObjectIo, name: &str, id: &str) -> Result<(), OpError> {
    delete(io, &map_object(id)).await?;
    delete(io, &header_object(id)).await?;
    forget_entry(io, name, id).await?;
    forget_name(io, name, id).await
}

pub(super) async fn forget_entry(io: &impl ObjectIo, name: &str, id: &str) -> Result<(), OpError> {
    let remove = call::call("rbd", "dir_remove_image", |out| {
        out.string(name).string(id);
    });
    ok_if_gone(io.operate(DIRECTORY, vec![remove], Payload::none(), OpFlags::FULL_TRY).await)
}

pub(super) async fn forget_name(io: &impl ObjectIo, name: &str, id: &str) -> Result<(), OpError> {
    let held = call::id_content(id);
    let ops = vec![OpKind::CompareExtent { offset: 0, len: held.len() as u64 }.into(), OpKind::Delete.into()];
    match io.operate(&id_object(name), ops, Payload::of(0, held), OpFlags::FULL_TRY).await {
        // Another client has removed the image too, and has since created a new one with this name.
        Err(error) if error.code() == Some(ErrorCode::CANCELED) => Ok(()),
        outcome => ok_if_gone(outcome),
    }
}

/// Deletes an object if it exists.
pub(super) async fn delete(io: &impl ObjectIo, object: &str) -> Result<(), OpError> {
    let ops = vec![OpKind::Delete.into()];
    ok_if_gone(io.operate(object, ops, Payload::none(), OpFlags::FULL_TRY).await)
}

fn ok_if_gone<T>(outcome: Result<T, OpError>) -> Result<(), OpError> {
    match outcome {
        Ok(_) => Ok(()),
        Err(error) if error.is_not_found() => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{At, Listing, OpAnswer, Watch, WatchHandler};
    use cairn_types::{Epoch, ObjectId, PoolId, SessionId, SnapId};
    use futures_util::FutureExt;
    use std::collections::BTreeMap;
    use std::net::IpAddr;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    /// In-memory objects that support comparing and deleting.
    #[derive(Clone, Default)]
    struct MemObjects(Arc<Mutex<BTreeMap<String, Vec<u8>>>>);

    impl MemObjects {
        fn put(&self, object: String, content: &[u8]) {
            self.0.lock().unwrap().insert(object, content.to_vec());
        }

        fn has(&self, object: &str) -> bool {
            self.0.lock().unwrap().contains_key(object)
        }
    }

    impl ObjectIo for MemObjects {
        async fn operate_at(
            &self,
            object: &str,
            _: At,
            ops: Vec<Op>,
            data: Payload,
            _: OpFlags,
        ) -> Result<OpAnswer, OpError> {
            let mut objects = self.0.lock().unwrap();
            let held = objects.get(object).cloned().unwrap_or_default();
            let fail = |code| Err(OpError::Code { object: object.to_owned(), code, results: Vec::new() });
            for op in ops {
                match op.kind {
                    OpKind::CompareExtent { .. } if !held.starts_with(data.segments()[0].data()) => {
                        return fail(ErrorCode::CANCELED);
                    }
                    OpKind::Delete if objects.remove(object).is_none() => return fail(ErrorCode::NOENT),
                    _ => {}
                }
            }
            Ok(OpAnswer::default())
        }

        async fn next_snap(&self) -> Result<SnapId, OpError> {
            Err(OpError::Closed)
        }

        async fn remove_snap(&self, _: SnapId) -> Result<(), OpError> {
            Err(OpError::Closed)
        }

        fn in_pool(&self, _: PoolId) -> Result<Self, OpError> {
            Err(OpError::Closed)
        }

        async fn list(&self, _: Option<ObjectId>, _: u32) -> Result<Listing, OpError> {
            Err(OpError::Closed)
        }

        async fn watch(&self, _: &str, _: Arc<dyn WatchHandler>) -> Result<Watch, OpError> {
            Err(OpError::Closed)
        }

        async fn unwatch(&self, _: &Watch) -> Result<(), OpError> {
            Err(OpError::Closed)
        }

        async fn fence(&self, _: SessionId, _: Option<IpAddr>, _: Duration) -> Result<Epoch, OpError> {
            Err(OpError::Closed)
        }

        async fn catch_up(&self, _: Epoch) -> Result<(), OpError> {
            Err(OpError::Closed)
        }

        fn now(&self) -> cairn_core::Steady {
            cairn_core::Steady::default()
        }

        async fn sleep(&self, _: Duration) {}

        fn spawn(&self, _: impl Future<Output = ()> + Send + 'static) {}

        fn next_number(&self) -> u64 {
            0
        }

        fn client_id(&self) -> u64 {
            1
        }

        fn pool_id(&self) -> PoolId {
            PoolId(1)
        }

        fn pool_name(&self) -> &str {
            "vms"
        }
    }

    #[test]
    fn removal_keeps_a_name_that_now_belongs_to_another_image() {
        let io = MemObjects::default();
        let forget = |id| forget(&io, "disk", id).now_or_never().expect("a shelf answers at once");
        // The removal was so slow that another client has completed it and created a new image.
        io.put(id_object("disk"), &call::id_content("1b"));
        forget("1a").expect("nothing is left of it");
        assert!(io.has(&id_object("disk")), "the name leads to the other image");
        io.put(header_object("1b"), b"");
        forget("1b").expect("it is removed");
        assert!(!io.has(&id_object("disk")) && !io.has(&header_object("1b")));
        forget("1b").expect("it was removed before");
    }
}
