//! The trash of a pool. Its images have lost their names, and can be restored until they are deleted.
//!
//! An entry of the object `rbd_trash` says what is being done with an image. Each step replaces the entry that
//! the client has read, so of two clients only one restores or deletes an image, and another one can complete
//! what was interrupted. An image whose move to the trash or back was interrupted is where its name is.

use super::call::{self, call, entries, run, run_even_full, well_formed};
use super::catalog::{
    self, Which, check_name, forget_entry, forget_name, leave_parent, remove_opened, taken,
};
use super::lock::{LockPolicy, watchers};
use super::names::{DIRECTORY, POOL_INFO, TRASH, header_object, id_object};
use super::{Image, ImageError, OpenMode, Purpose, clones, header_of, id_of, snapshots, unfinished};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_types::Timestamp;
use cairn_wire::ErrorCode;
use cairn_wire::ceph::{Reader, Writer};
use cairn_wire::op::{OMAP_ENTRIES_MAX, Op, OpKind, OpOutput};
use cairn_wire::rbd::{Snapshot, TRASH_PREFIX, Trashed, UNPROTECTED};
use std::time::Duration;

/// Source of an entry: a user.
const BY_USER: u8 = 0;
/// Latest time that an entry can have: its seconds have 32 bits.
const TIME_MAX: Timestamp = Timestamp(u32::MAX as u64 * 1_000);
/// Setting of a pool in RBD: whether removed images go to the trash.
const IS_ON: &str = "conf_rbd_move_to_trash_on_remove";
/// Setting of a pool in RBD: seconds for which they are kept there.
const KEEP_S: &str = "conf_rbd_move_to_trash_on_remove_expire_seconds";

/// An image in the trash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InTrash {
    /// Internal id of the image.
    pub id: String,
    /// Its former name, and how long it is kept.
    pub image: Trashed,
    /// The entry as it is stored.
    stored: Bytes,
}

fn key_of(id: &str) -> Bytes {
    format!("{TRASH_PREFIX}{id}").into()
}

fn encoded(image: &Trashed) -> Bytes {
    let mut out = Writer::default();
    image.encode(&mut out);
    out.finish()
}

/// Returns for how long removed images stay in the trash of a pool; `None` if they are deleted at once.
///
/// # Errors
/// If the setting cannot be read.
pub async fn trash_keeps(io: &impl ObjectIo) -> Result<Option<Duration>, ImageError> {
    let keys = [IS_ON, KEEP_S].map(|key| Bytes::from(format!("metadata_{key}")));
    let get = OpKind::OmapGetValsByKeys { keys: keys.to_vec().into() };
    let answer = match run(io, POOL_INFO, vec![get.into()]).await {
        Err(error) if error.is_not_found() => return Ok(None),
        answer => answer?,
    };
    let found = well_formed(entries(&answer, 0), "", "settings", POOL_INFO)?;
    let value = |key: &Bytes| {
        let (_, value) = found.iter().find(|(found, _)| found == key)?;
        std::str::from_utf8(value).ok()
    };
    if value(&keys[0]) != Some("true") {
        return Ok(None);
    }
    let keep_s = value(&keys[1]).and_then(|seconds| seconds.parse().ok());
    Ok(Some(Duration::from_secs(keep_s.unwrap_or(0))))
}

/// Sets for how long removed images stay in the trash of a pool. With `None` they are deleted at once.
///
/// # Errors
/// If the setting cannot be written.
pub async fn set_trash_keeps(io: &impl ObjectIo, keep: Option<Duration>) -> Result<(), ImageError> {
    let seconds = keep.unwrap_or_default().as_secs().to_string();
    let set = call("rbd", "metadata_set", |out| {
        let on = if keep.is_some() { "true" } else { "false" };
        out.u32(2).string(IS_ON).string(on).string(KEEP_S).string(&seconds);
    });
    run(io, POOL_INFO, vec![set]).await?;
    Ok(())
}

/// Moves an image that is not in use to the trash, with its snapshots. Returns the time until which it is kept.
///
/// # Errors
/// [`ImageError::InUse`], or if an operation fails. An interrupted move can be repeated.
pub async fn move_to_trash<I: ObjectIo>(
    io: &I,
    name: &str,
    now: Timestamp,
    keep: Duration,
) -> Result<Timestamp, ImageError> {
    move_found(io, name, id_of(io, name).await?, now, keep).await
}

/// As [`move_to_trash`], but only if the image of this name has this id.
///
/// # Errors
/// As there. [`ImageError::NotFound`] if another image has got the name.
pub async fn move_to_trash_by_id<I: ObjectIo>(
    io: &I,
    name: &str,
    id: &str,
    now: Timestamp,
    keep: Duration,
) -> Result<Timestamp, ImageError> {
    catalog::check_id(io, name, id).await?;
    move_found(io, name, id.to_owned(), now, keep).await
}

async fn move_found<I: ObjectIo>(
    io: &I,
    name: &str,
    id: String,
    now: Timestamp,
    keep: Duration,
) -> Result<Timestamp, ImageError> {
    let header = match header_of(io, name, &id).await {
        Ok(header) if !header.is_unfinished => header,
        Ok(_) | Err(ImageError::NotFound { .. }) => return Err(unfinished(io, name)),
        Err(error) => return Err(error),
    };
    catalog::check_listed(io, name, &id).await?;
    catalog::check_ungrouped(io, name, &id).await?;
    if let Some(user) = watchers(io, &header_object(&id)).await?.first() {
        return Err(ImageError::InUse { name: name.into(), client: user.client, addr: user.addr });
    }
    let mode = OpenMode::ReadWrite(LockPolicy::Keep);
    let image = Image::open_header(io, name, id.clone(), header, mode, Purpose::Removal).await?;
    // An entry without any time would not expire.
    let kept_until = now.plus_ms(u64::try_from(keep.as_millis()).unwrap_or(u64::MAX).max(1)).min(TIME_MAX);
    let moved = async {
        image.inner.held().await.map(drop)?;
        let state = Trashed::MOVES;
        let entry = Trashed { source: BY_USER, name: name.into(), removed: now, kept_until, state };
        let stored = encoded(&entry);
        // What an earlier attempt has left there is replaced.
        let put = OpKind::OmapSet { entries: vec![(key_of(&id), stored.clone())].into() };
        run_even_full(io, TRASH, vec![OpKind::Create { exclusive: false }.into(), put.into()]).await?;
        forget_entry(io, name, &id).await?;
        forget_name(io, name, &id).await?;
        let entry = InTrash { id: id.clone(), image: entry, stored };
        entry.become_(io, |image| image.state = Trashed::KEPT).await
    };
    let moved = moved.await;
    let closed = image.close().await;
    moved?;
    closed?;
    Ok(kept_until)
}

/// Returns the images in the trash of a pool, in the order of their ids.
///
/// # Errors
/// If the trash cannot be read.
pub async fn trash(io: &impl ObjectIo) -> Result<Vec<InTrash>, ImageError> {
    let (mut found, mut after) = (Vec::new(), Bytes::new());
    loop {
        let page = OpKind::OmapGetVals { after, prefix: TRASH_PREFIX.into(), max: OMAP_ENTRIES_MAX };
        let answer = match run(io, TRASH, vec![page.into()]).await {
            Err(error) if error.is_not_found() => break,
            answer => answer?,
        };
        let page = well_formed(entries(&answer, 0), "", "trash", TRASH)?;
        for (key, stored) in page {
            let id = String::from_utf8_lossy(&key[TRASH_PREFIX.len()..]).into_owned();
            let image = well_formed(Trashed::decode(&mut Reader::new(stored)), &id, "entry", TRASH)?;
            found.push(InTrash { id, image, stored: stored.clone() });
        }
        let Some((last, _)) = page.last() else { break };
        after = last.clone();
        if matches!(answer.results[0].output, OpOutput::Entries { more: false, .. }) {
            break;
        }
    }
    let mut there = Vec::new();
    for entry in found {
        if !entry.has_name(io).await? {
            there.push(entry);
        }
    }
    Ok(there)
}

/// Finds an image in the trash by its id or its former name.
///
/// # Errors
/// [`ImageError::NotInTrash`], or [`ImageError::SeveralInTrash`].
pub async fn find_in_trash(io: &impl ObjectIo, wanted: &str) -> Result<InTrash, ImageError> {
    let (pool, name) = (io.pool_name().to_owned(), wanted.to_owned());
    let mut found = trash(io).await?;
    if let Some(at) = found.iter().position(|entry| entry.id == wanted) {
        return Ok(found.swap_remove(at));
    }
    found.retain(|entry| entry.image.name == wanted);
    match (found.pop(), &found[..]) {
        (None, _) => Err(ImageError::NotInTrash { pool, name }),
        (Some(entry), []) => Ok(entry),
        (Some(last), others) => {
            let ids = others.iter().map(|entry| entry.id.clone()).chain([last.id]).collect();
            Err(ImageError::SeveralInTrash { pool, name, ids })
        }
    }
}

impl InTrash {
    /// Returns whether the image is to be deleted at this time, or its deletion was interrupted. One whose move was
    /// interrupted never is: it may still be used under its name.
    pub fn is_due(&self, now: Timestamp) -> bool {
        self.image.state == Trashed::IS_DELETED
            || (self.image.state == Trashed::KEPT && self.image.kept_until <= now)
    }

    /// Returns whether the cluster deletes the image by itself when it is due. `rbd trash mv` without a time promises
    /// to keep it until somebody purges the trash.
    pub fn expires(&self) -> bool {
        self.image.state == Trashed::IS_DELETED || self.image.kept_until > self.image.removed
    }

    /// Returns its snapshots.
    ///
    /// # Errors
    /// If its header cannot be read.
    pub async fn snapshots(&self, io: &impl ObjectIo) -> Result<Vec<Snapshot>, ImageError> {
        snapshots::all(io, &self.image.name, &self.id).await
    }

    /// Returns whether one of its snapshots has clones. It takes no lock, and so hinders nobody who removes them.
    ///
    /// # Errors
    /// If a header cannot be read.
    pub async fn is_cloned(&self, io: &impl ObjectIo, snap: &Snapshot) -> Result<bool, ImageError> {
        Ok(snap.children > 0 && !clones::clones(io, &self.image.name, &self.id, snap).await?.0.is_empty())
    }

    /// Returns whether the image is in the pool's directory, because a move was interrupted or is in progress.
    async fn has_name(&self, io: &impl ObjectIo) -> Result<bool, ImageError> {
        match self.image.state {
            Trashed::MOVES | Trashed::RETURNS => Ok(clones::name_of(io, &self.id).await? != self.id),
            _ => Ok(false),
        }
    }

    /// Changes the entry, unless another client has changed it.
    async fn become_(
        &self,
        io: &impl ObjectIo,
        change: impl FnOnce(&mut Trashed),
    ) -> Result<InTrash, ImageError> {
        let mut image = self.image.clone();
        change(&mut image);
        let stored = encoded(&image);
        let set = OpKind::OmapSet { entries: vec![(key_of(&self.id), stored.clone())].into() };
        self.replace(io, set.into()).await?;
        Ok(InTrash { id: self.id.clone(), image, stored })
    }

    /// Removes the entry, unless another client has changed it.
    async fn leave(&self, io: &impl ObjectIo) -> Result<(), ImageError> {
        self.replace(io, OpKind::OmapRemove { keys: vec![key_of(&self.id)].into() }.into()).await
    }

    async fn replace(&self, io: &impl ObjectIo, by: Op) -> Result<(), ImageError> {
        let compare = OpKind::OmapCompare { key: key_of(&self.id), value: self.stored.clone() };
        match run_even_full(io, TRASH, vec![compare.into(), by]).await {
            Err(error) if error.code() == Some(ErrorCode::CANCELED) => Err(self.changed()),
            replaced => Ok(replaced.map(drop)?),
        }
    }

    /// Opens the image under its lock, so that no other client can restore or delete it.
    async fn claim<I: ObjectIo>(&self, io: &I) -> Result<Image<I>, ImageError> {
        let name = &self.image.name;
        let header = header_of(io, name, &self.id).await?;
        let mode = OpenMode::ReadWrite(LockPolicy::Keep);
        let image = Image::open_header(io, name, self.id.clone(), header, mode, Purpose::Removal).await?;
        let claimed = async {
            image.inner.held().await.map(drop)?;
            self.check(io).await
        };
        match claimed.await {
            Ok(()) => Ok(image),
            Err(error) => {
                if let Err(second) = image.close().await {
                    tracing::debug!(image = name, error = %second, "cannot close an image in the trash");
                }
                Err(error)
            }
        }
    }

    /// Fails if another client has changed the entry.
    async fn check(&self, io: &impl ObjectIo) -> Result<(), ImageError> {
        let compare = OpKind::OmapCompare { key: key_of(&self.id), value: self.stored.clone() };
        match run(io, TRASH, vec![compare.into()]).await {
            Err(error) if error.code() == Some(ErrorCode::CANCELED) => Err(self.changed()),
            compared => Ok(compared.map(drop)?),
        }
    }

    fn changed(&self) -> ImageError {
        ImageError::TrashChanged { name: self.image.name.clone() }
    }

    /// Gives the image a name again, with its snapshots.
    ///
    /// # Errors
    /// [`ImageError::Exists`] if the name is taken; [`ImageError::TrashChanged`] or [`ImageError::InUse`] if another
    /// client restores or deletes the image. An interrupted restoration can be repeated.
    pub async fn restore<I: ObjectIo>(&self, io: &I, name: &str) -> Result<(), ImageError> {
        check_name(name)?;
        if self.image.state == Trashed::IS_DELETED {
            return Err(self.changed());
        }
        let image = self.claim(io).await?;
        let restored = self.give_name(io, name).await;
        let closed = image.close().await;
        restored?;
        closed
    }

    /// Gives the image a name. The caller has its lock.
    async fn give_name(&self, io: &impl ObjectIo, name: &str) -> Result<(), ImageError> {
        // An interrupted move may have left the former name. It must go before the entry has the new one.
        forget_name(io, &self.image.name, &self.id).await?;
        let returns = self.become_(io, |image| (image.name, image.state) = (name.into(), Trashed::RETURNS));
        let returns = returns.await?;
        let id = &self.id;
        let set_id = call("rbd", "set_id", |out| _ = out.string(id));
        let add = call("rbd", "dir_add_image", |out| _ = out.string(name).string(id));
        let named = async {
            run(io, &id_object(name), vec![OpKind::Create { exclusive: true }.into(), set_id]).await?;
            run(io, DIRECTORY, vec![OpKind::Create { exclusive: false }.into(), add]).await
        };
        match named.await {
            Ok(_) => returns.leave(io).await,
            Err(error) => {
                forget_name(io, name, id).await?;
                let former = self.image.name.clone();
                returns.become_(io, |image| (image.name, image.state) = (former, Trashed::KEPT)).await?;
                match error.code() {
                    Some(ErrorCode::EXIST) => Err(taken(io, name).await),
                    _ => Err(error.into()),
                }
            }
        }
    }

    /// Deletes the image and its snapshots. Calls `told` with the number of objects deleted so far and their
    /// total. If this is interrupted, it can be repeated.
    ///
    /// # Errors
    /// [`ImageError::SnapCloned`] if a snapshot has clones, [`ImageError::InUse`], [`ImageError::TrashChanged`], or
    /// [`ImageError::ProtectedInTrash`]; or if an operation fails.
    pub async fn delete<I: ObjectIo>(&self, io: &I, told: impl Fn(u64, u64)) -> Result<(), ImageError> {
        // A deletion that has begun cannot be undone, so it is completed.
        self.delete_with(io, self.image.state == Trashed::IS_DELETED, told).await
    }

    /// As [`InTrash::delete`], but also deletes protected snapshots.
    ///
    /// # Errors
    /// As there.
    pub async fn delete_forced<I: ObjectIo>(
        &self,
        io: &I,
        told: impl Fn(u64, u64),
    ) -> Result<(), ImageError> {
        self.delete_with(io, true, told).await
    }

    async fn delete_with<I: ObjectIo>(
        &self,
        io: &I,
        is_forced: bool,
        told: impl Fn(u64, u64),
    ) -> Result<(), ImageError> {
        let name = &self.image.name;
        match watchers(io, &header_object(&self.id)).await {
            Ok(users) => {
                if let Some(user) = users.first() {
                    return Err(ImageError::InUse {
                        name: name.clone(),
                        client: user.client,
                        addr: user.addr,
                    });
                }
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
        let entry = match self.claim(io).await {
            Ok(image) => {
                let entry = match self.condemn_with_snapshots(io, &image, is_forced).await {
                    Ok(entry) => entry,
                    Err(error) => {
                        image.close().await?;
                        return Err(error);
                    }
                };
                let parent = remove_opened(io, image, Which::Any, told).await?;
                leave_parent(io, name, &self.id, parent).await;
                entry
            }
            // An earlier deletion got this far.
            Err(ImageError::NotFound { .. }) => self.condemn(io).await?,
            Err(error) => return Err(error),
        };
        match entry.leave(io).await {
            // Another client has deleted it, too.
            Err(ImageError::TrashChanged { .. }) => Ok(()),
            left => left,
        }
    }

    /// Makes the deletion final: nobody can restore the image any more.
    async fn condemn(&self, io: &impl ObjectIo) -> Result<InTrash, ImageError> {
        let entry = match self.image.state {
            Trashed::IS_DELETED => self.clone(),
            _ => self.become_(io, |image| image.state = Trashed::IS_DELETED).await?,
        };
        // An interrupted move may have left the name.
        forget_name(io, &self.image.name, &self.id).await?;
        Ok(entry)
    }

    /// Makes the deletion final, unless a snapshot must stay, and removes the snapshots.
    async fn condemn_with_snapshots<I: ObjectIo>(
        &self,
        io: &I,
        image: &Image<I>,
        is_forced: bool,
    ) -> Result<InTrash, ImageError> {
        let snaps = snapshots::all(io, &self.image.name, &self.id).await?;
        catalog::check_ungrouped(io, &self.image.name, &self.id).await?;
        if snaps.iter().any(|snap| !snap.is_users() && !snap.is_in_trash()) {
            let why = format!(
                "image {} is in a group's snapshot: first run `rbd group snap rm`",
                image.inner.full_name()
            );
            return Err(ImageError::Refused { code: ErrorCode::BUSY, why });
        }
        for snap in snaps.iter().filter(|snap| snap.children > 0) {
            if let Some(error) = image.inner.cloned(snap).await? {
                return Err(error);
            }
        }
        if !is_forced && let Some(snap) = snaps.iter().find(|snap| snap.protection != UNPROTECTED) {
            return Err(ImageError::ProtectedInTrash {
                image: image.inner.full_name(),
                snap: snap.name.clone(),
            });
        }
        for snap in &snaps {
            snapshots::check_format_1_clones(io, &self.image.name, &self.id, snap).await?;
        }
        let entry = self.condemn(io).await?;
        for snap in snaps {
            if snap.protection != UNPROTECTED {
                let set = |out: &mut Writer| _ = out.u64(snap.id.0).u8(UNPROTECTED);
                let unprotect = call("rbd", "set_protection_status", set);
                run_even_full(io, &header_object(&self.id), vec![unprotect]).await?;
            }
            image.remove_snapshot(&snap.name).await?;
        }
        Ok(entry)
    }
}

/// Returns the image in the trash with this id, if there is one. For messages about its parent.
pub async fn name_in_trash(io: &impl ObjectIo, id: &str) -> Result<Option<String>, ImageError> {
    let get = call("rbd", "trash_get", |out| _ = out.string(id));
    match run(io, TRASH, vec![get]).await {
        Err(error) if error.is_not_found() => Ok(None),
        answer => {
            let answer = answer?;
            let entry = call::output(&answer, 0).and_then(|entry| Trashed::decode(&mut Reader::new(entry)));
            Ok(Some(well_formed(entry, id, "entry", TRASH)?.name))
        }
    }
}
