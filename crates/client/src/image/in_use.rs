//! Who uses an image. Writers watch its header. Readers may watch its name, which blocks nobody.

use super::call::{self, well_formed};
use super::lock::watchers;
use super::names::{header_object, id_object};
use super::{Image, ImageError, Inner, OBJECTS_AT_A_TIME, id_of, list};
use crate::io::{Ack, Notice, ObjectIo, OpError, WatchHandler};
use cairn_types::EntityAddr;
use cairn_wire::op::Watcher;
use futures_util::stream::{StreamExt, TryStreamExt, iter};
use std::sync::Arc;

/// Checks that no client has an image of the pool open for writing, in any namespace.
///
/// # Errors
/// [`ImageError::InUse`] with one that is open, or if an operation fails.
pub async fn check_unused(io: &impl ObjectIo) -> Result<(), ImageError> {
    for io in super::namespaces(io).await? {
        check_namespace_unused(&io).await?;
    }
    Ok(())
}

async fn check_namespace_unused(io: &impl ObjectIo) -> Result<(), ImageError> {
    let check = async |name: String| {
        let id = match id_of(io, &name).await {
            // It was removed after it had been listed.
            Err(ImageError::NotFound { .. }) => return Ok(()),
            found => found?,
        };
        match watchers(io, &header_object(&id)).await {
            Err(error) if error.is_not_found() => Ok(()),
            Err(error) => Err(error.into()),
            Ok(users) => match users.first() {
                Some(user) => Err(ImageError::InUse { name, client: user.client, addr: user.addr }),
                None => Ok(()),
            },
        }
    };
    let all = iter(list(io).await?.into_iter().map(check));
    all.buffer_unordered(OBJECTS_AT_A_TIME).try_collect().await
}

/// A client that has an image open.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Opener {
    /// Its session.
    pub client: u64,
    /// Its address.
    pub addr: EntityAddr,
    /// Whether it holds the lock.
    pub is_writer: bool,
}

/// Returns the clients that have an image open, the writer first. Of those that opened it read-only, it knows the
/// ones that called [`Image::announce`].
///
/// # Errors
/// If the image does not exist, or an operation fails.
pub async fn openers(io: &impl ObjectIo, name: &str) -> Result<Vec<Opener>, ImageError> {
    let header = header_object(&id_of(io, name).await?);
    let found = async {
        let mut all = watchers(io, &header).await?;
        let lock =
            if all.is_empty() { None } else { Some(call::run(io, &header, vec![call::lock_info()]).await?) };
        all.extend(watchers(io, &id_object(name)).await?);
        Ok::<_, OpError>((all, lock))
    };
    let (all, lock) = match found.await {
        // It is being created or removed.
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        found => found?,
    };
    let owner = lock.map_or(Ok(None), |lock| call::read_lock_info(&lock, 0));
    let owner = well_formed(owner, name, "lock", &header)?.map(|owner| owner.client);
    let opener = |Watcher { client, addr, .. }| Opener { client, addr, is_writer: owner == Some(client) };
    let mut all: Vec<Opener> = all.into_iter().map(opener).collect();
    all.sort_by_key(|opener| (!opener.is_writer, opener.client));
    all.dedup_by_key(|opener| opener.client);
    Ok(all)
}

/// The session that has the lock of the image with this id, even if it has ended.
///
/// # Errors
/// If the image does not exist, or an operation fails.
pub async fn locker(io: &impl ObjectIo, id: &str) -> Result<Option<u64>, ImageError> {
    let header = header_object(id);
    let lock = call::run(io, &header, vec![call::lock_info()]).await?;
    Ok(well_formed(call::read_lock_info(&lock, 0), id, "lock", &header)?.map(|owner| owner.client))
}

/// Handler of a watch that only shows that its client is alive.
pub(super) struct Announcement;

impl WatchHandler for Announcement {
    fn notified(&self, _: Notice, _: Ack) {}

    fn ended(&self, _: OpError) {}
}

impl<I: ObjectIo> Image<I> {
    /// Lists this reader among the [`openers`] until [`Image::close`], the end of its client, or a rename. Has no effect
    /// if the client may only read the pool.
    pub async fn announce(&self) {
        let inner = &*self.inner;
        if !self.is_read_only() || inner.announcement.lock().is_some() {
            return;
        }
        match inner.io.watch(&id_object(&inner.name), Arc::new(Announcement)).await {
            Ok(watch) => *inner.announcement.lock() = Some(watch),
            Err(error) => tracing::debug!(image = inner.name, %error, "cannot announce a reader"),
        }
    }
}

impl<I: ObjectIo> Inner<I> {
    pub async fn end_announcement(&self) {
        let Some(watch) = self.announcement.lock().take() else { return };
        if let Err(error) = self.io.unwatch(&watch).await {
            tracing::debug!(image = self.name, %error, "cannot end the watch of a reader");
        }
    }
}
