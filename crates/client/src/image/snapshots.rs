//! Snapshots of images.
//!
//! A new snapshot gets its number first. The header remembers the number under a key of its own until the
//! snapshot is complete, and again from its removal until the pool has the number back. After a crash, the next
//! owner of the lock returns it.

use super::call::{self, Header, call, entries, run, run_even_full, well_formed};
use super::clones::{format_1_clones, snaps_with_parent};
use super::error::ImageError;
use super::lock::{self, LockPolicy};
use super::names::{IMPORT, NAME_LEN_MAX, ROLLBACK, header_object, left_snap_key};
use super::notice::{Notice, Task};
use super::writes::{with, without};
use super::{Image, Inner, OpenMode, header_of, id_of, shape_of};
use crate::io::{ObjectIo, OpError};
use bytes::Bytes;
use cairn_types::SnapId;
use cairn_wire::ErrorCode;
use cairn_wire::ceph::{Reader, Writer};
use cairn_wire::op::{OMAP_ENTRIES_MAX, Op, OpKind, OpOutput};
use cairn_wire::rbd::object_map::EXISTS;
use cairn_wire::rbd::{
    PROTECTED, SNAP_NAMES, SNAPSHOT_PREFIX, Snapshot, UNPROTECTED, USER_NAMESPACE, is_trash_name,
    snap_name_key, snapshot_key,
};

/// Attempts to remove a snapshot that is cloned or protected between the check and the removal.
const REMOVAL_TRIES: u32 = 5;

/// Returns the full name of an image, for messages.
pub fn full_name(io: &impl ObjectIo, name: &str) -> String {
    format!("{}/{name}", io.pool_name())
}

/// Returns the snapshots of an image, oldest first.
///
/// # Errors
/// If the image does not exist, or cannot be read.
pub async fn snapshots(io: &impl ObjectIo, name: &str) -> Result<Vec<Snapshot>, ImageError> {
    let id = id_of(io, name).await?;
    all(io, name, &id).await
}

/// Returns the snapshots of an image with a known id.
pub async fn all(io: &impl ObjectIo, name: &str, id: &str) -> Result<Vec<Snapshot>, ImageError> {
    let object = header_object(id);
    let (mut snaps, mut after) = (Vec::new(), Bytes::new());
    loop {
        let prefix = Bytes::from_static(SNAPSHOT_PREFIX.as_bytes());
        let page = OpKind::OmapGetVals { after, prefix, max: OMAP_ENTRIES_MAX };
        let answer = run(io, &object, vec![page.into()]).await?;
        let page = well_formed(entries(&answer, 0), name, "list of snapshots", &object)?;
        for (_, value) in page {
            let snap = Snapshot::decode(&mut Reader::new(value));
            snaps.push(well_formed(snap, name, "list of snapshots", &object)?);
        }
        let Some((last, _)) = page.last() else { return Ok(snaps) };
        after = last.clone();
        if matches!(answer.results[0].output, OpOutput::Entries { more: false, .. }) {
            return Ok(snaps);
        }
    }
}

pub async fn find(io: &impl ObjectIo, name: &str, id: &str, snap: &str) -> Result<Snapshot, ImageError> {
    let is_of_group = snap.starts_with(super::names::GROUP_SNAP.1);
    let is_it =
        |found: &Snapshot| found.name == snap && (found.is_users() || found.is_in_trash() || is_of_group);
    let missing = || ImageError::NoSnap { image: full_name(io, name), snap: snap.into() };
    // An image may have thousands.
    let object = header_object(id);
    let keys = [snap_name_key(snap), SNAP_NAMES.to_owned(), "snap_seq".to_owned()].map(Bytes::from);
    let answer =
        run(io, &object, vec![OpKind::OmapGetValsByKeys { keys: keys.to_vec().into() }.into()]).await?;
    let found = well_formed(entries(&answer, 0), name, "snapshot", &object)?;
    let number = |key: &Bytes| {
        let (_, value) = found.iter().find(|(found, _)| found == key)?;
        Reader::new(value).u64().ok()
    };
    let [by_name, names, seq] = keys.each_ref().map(number);
    if names.unwrap_or(0) == seq.unwrap_or(0) && !is_trash_name(snap) && !is_of_group {
        let Some(by_name) = by_name else { return Err(missing()) };
        match by_id(io, name, id, SnapId(by_name)).await {
            Ok(found) if is_it(&found) => return Ok(found),
            Ok(_) | Err(ImageError::NoSnap { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    all(io, name, id).await?.into_iter().find(is_it).ok_or_else(missing)
}

/// Returns the snapshot with a number.
pub async fn by_id(io: &impl ObjectIo, name: &str, id: &str, snap: SnapId) -> Result<Snapshot, ImageError> {
    let object = header_object(id);
    let get = OpKind::OmapGetValsByKeys { keys: vec![snapshot_key(snap).into()].into() };
    let answer = run(io, &object, vec![get.into()]).await?;
    match well_formed(entries(&answer, 0), name, "snapshot", &object)?.first() {
        Some((_, value)) => well_formed(Snapshot::decode(&mut Reader::new(value)), name, "snapshot", &object),
        None => Err(ImageError::NoSnap { image: full_name(io, name), snap: format!("{:#x}", snap.0) }),
    }
}

/// Returns the next newer snapshot of an image.
pub async fn next_newer(
    io: &impl ObjectIo,
    name: &str,
    id: &str,
    snap: SnapId,
) -> Result<Option<SnapId>, ImageError> {
    let object = header_object(id);
    let (after, prefix) = (Bytes::from(snapshot_key(snap)), Bytes::from_static(SNAPSHOT_PREFIX.as_bytes()));
    let answer = run(io, &object, vec![OpKind::OmapGetVals { after, prefix, max: 1 }.into()]).await?;
    let Some((_, value)) = well_formed(entries(&answer, 0), name, "list of snapshots", &object)?.first()
    else {
        return Ok(None);
    };
    let next = Snapshot::decode(&mut Reader::new(value));
    Ok(Some(well_formed(next, name, "list of snapshots", &object)?.id))
}

/// Tells the clients of an image that its header has changed.
pub(super) async fn tell(io: &impl ObjectIo, header: &str) {
    let payload = Notice::HeaderUpdate.encode(io.client_id());
    // Nothing depends on it: whoever gets the lock reads the header.
    let _ = io.notify(header, payload, std::time::Duration::ZERO).await;
}

/// Changes a snapshot in the header. `op` returns the call for its number.
async fn change(
    io: &impl ObjectIo,
    name: &str,
    snap: &str,
    op: impl FnOnce(SnapId) -> Op,
) -> Result<(), ImageError> {
    let id = id_of(io, name).await?;
    let found = find(io, name, &id, snap).await?;
    let header = header_object(&id);
    run_even_full(io, &header, vec![op(found.id)]).await?;
    tell(io, &header).await;
    Ok(())
}

/// Renames a snapshot.
///
/// # Errors
/// [`ImageError::NoSnap`], [`ImageError::SnapExists`], or if an operation fails.
pub async fn rename_snapshot(io: &impl ObjectIo, name: &str, snap: &str, to: &str) -> Result<(), ImageError> {
    check_name(to)?;
    let rename = |id: SnapId| call("rbd", "snapshot_rename", |out| _ = out.u64(id.0).string(to));
    match change(io, name, snap, rename).await {
        Err(ImageError::Op(error)) if error.code() == Some(ErrorCode::EXIST) => {
            Err(ImageError::SnapExists { image: full_name(io, name), snap: to.into() })
        }
        changed => changed,
    }
}

/// Allows or prevents the removal of a snapshot.
///
/// # Errors
/// [`ImageError::NoSnap`], or if an operation fails.
pub async fn protect_snapshot(
    io: &impl ObjectIo,
    name: &str,
    snap: &str,
    is_protected: bool,
) -> Result<(), ImageError> {
    if !is_protected {
        let id = id_of(io, name).await?;
        check_format_1_clones(io, name, &id, &find(io, name, &id, snap).await?).await?;
    }
    let status = if is_protected { PROTECTED } else { UNPROTECTED };
    change(io, name, snap, |id| call("rbd", "set_protection_status", |out| _ = out.u64(id.0).u8(status)))
        .await
}

/// Fails if a snapshot has clones of RBD's format 1. Only its protection keeps it for them.
pub async fn check_format_1_clones(
    io: &impl ObjectIo,
    name: &str,
    id: &str,
    snap: &Snapshot,
) -> Result<(), ImageError> {
    let clones = format_1_clones(io, name, id, snap).await?;
    let Some(clone) = clones.first().cloned().map(Box::new) else { return Ok(()) };
    let (image, snap) = (full_name(io, name), snap.name.clone());
    Err(ImageError::SnapCloned { image, snap, count: clones.len(), clone, needed_by: Vec::new() })
}

/// Checks the name of a new snapshot.
pub fn check_name(snap: &str) -> Result<(), ImageError> {
    let is_bad = |c: char| matches!(c, '/' | '@') || c.is_control();
    if snap.is_empty() || snap.len() > NAME_LEN_MAX || snap.contains(is_bad) {
        return Err(ImageError::BadSnapName { snap: snap.into() });
    }
    Ok(())
}

/// Adds a snapshot to a header.
pub fn add(name: &str, snap: SnapId) -> Op {
    call("rbd", "snapshot_add", |out| {
        out.string(name).u64(snap.0).section(1, 1, |out| _ = out.put(&USER_NAMESPACE));
    })
}

/// Returns whether an error says that the request had no effect.
fn is_refusal(error: &OpError) -> bool {
    match error {
        OpError::Code { code, .. } => *code != ErrorCode::NOTRECOVERABLE,
        OpError::Invalid { .. } => true,
        _ => false,
    }
}

/// Makes an image what it was at a snapshot, also its size. Nobody else may use it. Calls `told` with the number
/// of objects done so far and their total. An interrupted rollback can be repeated; the image cannot be opened
/// before.
///
/// # Errors
/// [`ImageError::InUse`], [`ImageError::NoSnap`], or if an operation fails.
pub async fn rollback<I: ObjectIo>(
    io: &I,
    name: &str,
    snap: &str,
    told: impl Fn(u64, u64),
) -> Result<(), ImageError> {
    let id = id_of(io, name).await?;
    let header = header_of(io, name, &id).await?;
    if header.is_unfinished {
        return Err(super::unfinished(io, name));
    }
    let mode = OpenMode::ReadWrite(LockPolicy::Keep);
    let image = Image::open_header(io, name, id, header, mode, super::Purpose::Rollback).await?;
    let rolled_back = image.inner.roll_back(snap, told).await;
    let closed = image.close().await;
    rolled_back?;
    closed
}

impl<I: ObjectIo> Image<I> {
    /// Opens an image as it was at a snapshot, for reading only.
    ///
    /// # Errors
    /// As for [`Image::open`], or [`ImageError::NoSnap`].
    pub async fn open_snapshot(io: &I, name: &str, snap: &str) -> Result<Self, ImageError> {
        let id = id_of(io, name).await?;
        let header = header_of(io, name, &id).await?;
        if header.is_unfinished {
            return Err(super::unfinished(io, name));
        }
        let snap = find(io, name, &id, snap).await?;
        Self::at_snapshot(io, name, id, header, snap).await.map(Self::verifying)
    }

    pub(super) async fn at_snapshot(
        io: &I,
        name: &str,
        id: String,
        mut header: Header,
        snap: Snapshot,
    ) -> Result<Self, ImageError> {
        header.size = snap.size;
        if let Some(parent) = &mut header.links.parent {
            parent.overlap = snap.parent_overlap;
        }
        Self::open_header(io, name, id, header, OpenMode::ReadOnly, super::Purpose::Snapshot(snap.id)).await
    }

    /// Creates a snapshot of everything written so far. If another client has the image open, such as that of a
    /// running VM, it makes the snapshot; its writes do not wait.
    ///
    /// # Errors
    /// [`ImageError::SnapExists`], or if an operation fails.
    pub async fn create_snapshot(&self, snap: &str) -> Result<(), ImageError> {
        check_name(snap)?;
        self.carry_out(&Task::CreateSnap { name: snap.into() }).await.map(drop)
    }

    /// Removes a snapshot. Its space is freed in the background.
    ///
    /// # Errors
    /// [`ImageError::NoSnap`], [`ImageError::SnapProtected`], [`ImageError::SnapCloned`], or if an operation
    /// fails.
    pub async fn remove_snapshot(&self, snap: &str) -> Result<(), ImageError> {
        self.carry_out(&Task::RemoveSnap { name: snap.into() }).await.map(drop)
    }
}

impl<I: ObjectIo> Inner<I> {
    pub fn full_name(&self) -> String {
        full_name(&self.io, &self.name)
    }

    /// Returns the number of a new snapshot. The header remembers it.
    pub async fn next_snap(&self) -> Result<SnapId, ImageError> {
        let snap = self.data.next_snap().await?;
        let note = OpKind::OmapSet { entries: vec![(left_snap_key(snap), Bytes::from_static(b"1"))].into() };
        run(&self.io, &self.header, vec![note.into()]).await?;
        Ok(snap)
    }

    /// Creates a snapshot. The caller has the lock.
    pub async fn create_snap(&self, name: &str) -> Result<(), ImageError> {
        check_name(name)?;
        let snap = self.next_snap().await?;
        self.marks.begin_snapshot();
        let added = if self.writes.switch(with(&self.writes.snaps(), snap)).await {
            self.add_snap(name, snap).await
        } else {
            Err(ImageError::WriteLost { image: self.full_name() })
        };
        let Err(error) = added else {
            self.marks.end_snapshot(snap);
            self.tell_of_change().await;
            return Ok(());
        };
        // If it is not certain that the snapshot does not exist, writes keep preserving objects for it. The next
        // owner of the lock finds out.
        if let ImageError::Op(error) = &error
            && !is_refusal(error)
        {
            return Err(error.clone().into());
        }
        self.writes.switch(without(&self.writes.snaps(), snap)).await;
        self.give_back(&[snap]).await;
        Err(match error {
            ImageError::Op(error) if error.code() == Some(ErrorCode::EXIST) => {
                ImageError::SnapExists { image: self.full_name(), snap: name.into() }
            }
            error => error,
        })
    }

    /// Adds a snapshot to the header. All of its content is there.
    async fn add_snap(&self, name: &str, snap: SnapId) -> Result<(), ImageError> {
        let forget = OpKind::OmapRemove { keys: vec![left_snap_key(snap)].into() };
        run(&self.io, &self.header, vec![add(name, snap), forget.into()]).await?;
        Ok(())
    }

    /// Returns the reason for which a snapshot cannot be removed if it has clones.
    pub async fn cloned(&self, snap: &Snapshot) -> Result<Option<ImageError>, ImageError> {
        if snap.children == 0 {
            return Ok(None);
        }
        let clones = self.clones_of(snap).await?;
        let Some((clone, child)) = clones.first().cloned() else { return Ok(None) };
        // Only the advice depends on it.
        let needed_by = snaps_with_parent(&self.io, &child).await.unwrap_or_default();
        let (image, snap, count, clone) =
            (self.full_name(), snap.name.clone(), clones.len(), Box::new(clone));
        Ok(Some(ImageError::SnapCloned { image, snap, count, clone, needed_by }))
    }

    /// Finds a snapshot that may be removed: it is not protected and has no clones.
    pub async fn removable(&self, name: &str) -> Result<Snapshot, ImageError> {
        let snap = find(&self.io, &self.name, &self.id, name).await?;
        if snap.protection != UNPROTECTED {
            return Err(ImageError::SnapProtected { image: self.full_name(), snap: snap.name });
        }
        match self.cloned(&snap).await? {
            Some(error) => Err(error),
            None => Ok(snap),
        }
    }

    /// Removes a snapshot. The caller has the lock.
    pub async fn remove_snap(&self, name: &str) -> Result<(), ImageError> {
        let mut tries = REMOVAL_TRIES;
        let (snap, parent) = loop {
            let snap = self.removable(name).await?;
            let parent = match snap.parent_overlap {
                Some(_) => shape_of(&self.io, &self.name, &self.id).await?.parent,
                None => None,
            };
            self.pass_changes_on(snap.id).await?;
            let remove = call("rbd", "snapshot_remove", |out| _ = out.u64(snap.id.0));
            let note =
                OpKind::OmapSet { entries: vec![(left_snap_key(snap.id), Bytes::from_static(b"1"))].into() };
            tries -= 1;
            match run_even_full(&self.io, &self.header, vec![remove, note.into()]).await {
                // Cloning and protecting need no lock. If the clone still exists, the next check names it.
                Err(error) if error.code() == Some(ErrorCode::BUSY) && tries > 0 => {}
                Err(error) => return Err(error.into()),
                Ok(_) => break (snap, parent),
            }
        };
        // Writes that name the snapshot would preserve objects for it again.
        self.writes.switch(without(&self.writes.snaps(), snap.id)).await;
        self.give_back(&[snap.id]).await;
        if let Some(parent) = parent {
            self.leave_parent(&parent.spec).await?;
        }
        self.tell_of_change().await;
        Ok(())
    }

    pub async fn roll_back(&self, name: &str, told: impl Fn(u64, u64)) -> Result<(), ImageError> {
        let alone = self.alone.lock().await;
        let held = self.held().await?;
        let snap = find(&self.io, &self.name, &self.id, name).await?;
        let header = header_of(&self.io, &self.name, &self.id).await?;
        let mut number = Writer::default();
        number.u64(snap.id.0);
        let begin = OpKind::OmapSet { entries: vec![(ROLLBACK.into(), number.finish())].into() };
        // If this is interrupted, a rollback to a smaller snapshot must find all objects that came back.
        let size = header.size.max(snap.size);
        self.fit_map(size).await?;
        let begin = vec![begin.into(), call::set_size(size), self.fail_readers(false)];
        run_even_full(&self.io, &self.header, begin).await?;
        // librbd reads the header only when it is told to, even if it gets the lock.
        self.tell_of_change().await;
        let objects = self.layout.object_count(size);
        let changed = self.mark_changed_since(snap.id, &header.links.snaps.ids, objects).await?;
        let changed = || (0..objects).filter(|object| changed.get(*object) == EXISTS);
        let write = self.writes.begin();
        let (total, rollback) = (changed().count() as u64, OpKind::Rollback { snap: snap.id });
        let rolled_back = self.change_all(changed(), total, rollback, write.at.clone(), told).await;
        self.gaps.reset();
        write.end();
        rolled_back?;
        self.fit_map(snap.size).await?;
        let mut end = vec![call::set_size(snap.size)];
        match (header.links.parent, snap.parent_overlap) {
            // The snapshot has its own copy of what the image no longer shows of the parent.
            _ if self.has_deep_copies() => {}
            (Some(parent), Some(overlap)) => end.push(call("rbd", "parent_attach", |out| {
                parent.spec.encode(out);
                out.u8(1).u64(overlap).u8(1);
            })),
            (Some(parent), None) if parent.overlap.is_some() => {
                end.push(call("rbd", "parent_detach", |_| {}))
            }
            _ => {}
        }
        // A part of a diff is gone, too, so later changes must not be taken for it.
        end.push(OpKind::OmapRemove { keys: vec![ROLLBACK.into(), IMPORT.into()].into() }.into());
        run_even_full(&self.io, &self.header, end).await?;
        drop((held, alone));
        // Others must know the new size and parent before the user goes on.
        lock::tell(&self.subject()?, Notice::HeaderUpdate, lock::REQUEST_TIMEOUT).await;
        Ok(())
    }
}
