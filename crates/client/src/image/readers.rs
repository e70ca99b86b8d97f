//! Readers notice that their image was removed or replaced.
//!
//! Whoever destroys content changes the header first. A reader checks the header after it has read an object, and
//! before it returns the data. This needs no watch, no clock and no right to write. An object in a version that has
//! passed the check needs no other.
//!
//! librbd changes the object map first, or the directory. So the check also reads these if RBD clients use the image.

use super::call::{Header, entries, run, well_formed};
use super::lock::watchers;
use super::names::{GENERATION, ROLLBACK, SHARED, header_object};
use super::rbd_rollback::{self, RbdRollback};
use super::unwritten::Versions;
use super::{Image, ImageError, Inner, OpenMode, Purpose, header_of, name_by_id, snapshots, unfinished};
use crate::io::ObjectIo;
use bytes::Bytes;
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::{Op, OpKind};
use cairn_wire::rbd::snapshot_key;
use futures_util::future::try_join;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Most objects whose version a reader remembers: 256 GiB with objects of 4 MiB.
const VERSIONS_MAX: u64 = 1 << 16;
/// Pause while an image is being shrunk, and the most of them: longer than the watch of a dead client lasts.
const SHRINK_PAUSE: Duration = Duration::from_millis(500);
const SHRINK_PAUSES_MAX: u32 = 120;

/// Identifies the last change that replaced an image's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Generation {
    client: u64,
    number: u64,
    /// Cookie of the client's watch while it shrinks the image.
    shrinking: Option<u64>,
}

impl Generation {
    pub fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (client, number) = (from.u64()?, from.u64()?);
        Ok(Generation { client, number, shrinking: cairn_wire::rbd::optional(from)? })
    }
}

/// What a reader has verified.
#[derive(Debug, Default)]
pub struct Verified {
    generation: Option<Generation>,
    rbd_rollback: Option<RbdRollback>,
    /// The header's entry about the parent, as it was before the parent was last brought up to date.
    parent: Mutex<Option<Bytes>>,
    /// Set if the reader must also fail after a write.
    expected: OnceLock<Arc<Versions>>,
    /// Number of checks that were requested.
    wanted: AtomicU64,
    /// How many of these are done. Locked during a check, so that all who wait share the next one.
    done: tokio::sync::Mutex<u64>,
    /// Objects and their versions, by index modulo [`VERSIONS_MAX`].
    versions: Mutex<Vec<Option<(u64, u64)>>>,
}

impl Verified {
    #[inline]
    fn has(&self, object: u64, version: u64) -> bool {
        self.versions.lock().get((object % VERSIONS_MAX) as usize) == Some(&Some((object, version)))
    }

    fn add(&self, object: u64, version: u64) {
        let (mut versions, slot) = (self.versions.lock(), (object % VERSIONS_MAX) as usize);
        if versions.len() <= slot {
            versions.resize(slot + 1, None);
        }
        versions[slot] = Some((object, version));
    }
}

impl<I: ObjectIo> Image<I> {
    /// Opens an image for reading. A mirror changes with each transfer, so its last complete snapshot is read.
    pub(super) async fn open_reader(
        io: &I,
        name: &str,
        id: String,
        header: Header,
    ) -> Result<Self, ImageError> {
        if let Some(mirror) = &header.links.mirror {
            match snapshots::find(io, name, &id, &mirror.head).await {
                Ok(snap) => return Self::at_snapshot(io, name, id, header, snap).await.map(Self::verifying),
                Err(ImageError::NoSnap { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Self::open_current(io, name, id, header).await
    }

    /// Opens the current content for reading.
    pub(super) async fn open_current(
        io: &I,
        name: &str,
        id: String,
        mut header: Header,
    ) -> Result<Self, ImageError> {
        let mut pauses = 0..SHRINK_PAUSES_MAX;
        while let Some(Generation { client, shrinking: Some(cookie), .. }) = header.links.generation {
            let mut users = watchers(io, &header_object(&id)).await?.into_iter();
            let Some(user) = users.find(|user| (user.client, user.cookie) == (client, cookie)) else { break };
            pauses.next().ok_or(ImageError::InUse { name: name.into(), client, addr: user.addr })?;
            io.sleep(SHRINK_PAUSE).await;
            header = header_of(io, name, &id).await?;
        }
        if header.is_unfinished {
            return Err(unfinished(io, name));
        }
        if header
            .links
            .mirror
            .as_ref()
            .is_some_and(|mirror| mirror.head.is_empty() || !mirror.next.is_empty())
        {
            return Err(ImageError::InTransfer { image: snapshots::full_name(io, name) });
        }
        let rbd_rollback = if header.links.is_shared { rbd_rollback::last(io, &id).await? } else { None };
        if rbd_rollback.as_ref().is_some_and(|last| last.is_unfinished) {
            return Err(ImageError::InRbdRollback { image: snapshots::full_name(io, name) });
        }
        let generation = header.links.generation;
        let image = Self::open_header(io, name, id, header, OpenMode::ReadOnly, Purpose::Use).await?;
        image.inner.verified.get_or_init(|| Verified { generation, rbd_rollback, ..Verified::default() });
        Ok(image)
    }

    /// Makes the reader of a snapshot check that it still exists: OSDs learn of its removal later than writers do. A
    /// parent needs no check, because its clones keep it.
    pub(super) fn verifying(self) -> Self {
        self.inner.verified.get_or_init(Verified::default);
        self
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Operation on the header that fails all readers of the current content. With `is_shrinking`, new readers wait for
    /// the next such operation.
    pub fn fail_readers(&self, is_shrinking: bool) -> Op {
        let mut value = Writer::default();
        value.u64(self.io.client_id()).u64(self.io.next_number());
        match self.watch.get().filter(|_| is_shrinking) {
            Some(watch) => value.u8(1).u64(watch.cookie),
            None => value.u8(0),
        };
        OpKind::OmapSet { entries: vec![(GENERATION.into(), value.finish())].into() }.into()
    }

    /// Lets this reader fail if an object gets another version.
    pub fn expect_versions(&self, versions: Arc<Versions>) {
        self.verified.get_or_init(Verified::default).expected.get_or_init(|| versions);
    }

    pub fn expected_versions(&self) -> Option<&Arc<Versions>> {
        self.verified.get()?.expected.get()
    }

    /// Whether this is a reader that checks what it has read. The check also brings its parent up to date.
    pub fn verifies(&self) -> bool {
        self.verified.get().is_some()
    }

    /// Whether [`Inner::verify_object`] would have nothing to do.
    #[inline(always)]
    pub fn is_verified(&self, object: u64, version: u64) -> bool {
        self.verified
            .get()
            .is_none_or(|verified| verified.expected.get().is_none() && verified.has(object, version))
    }

    /// As [`Inner::verify`], for one object in the version that was read; `None` if it does not exist.
    pub async fn verify_object(&self, object: u64, version: Option<u64>) -> Result<(), ImageError> {
        let Some(verified) = self.verified.get() else { return Ok(()) };
        if !version.is_some_and(|version| verified.has(object, version)) {
            // Boxed, so that the future of each read stays small.
            Box::pin(self.verify()).await?;
            version.into_iter().for_each(|version| verified.add(object, version));
        }
        self.check_version(object, version)
    }

    /// Fails unless all that was read before this call belongs to the content that was opened.
    pub async fn verify(&self) -> Result<(), ImageError> {
        let Some(verified) = self.verified.get() else { return Ok(()) };
        let number = verified.wanted.fetch_add(1, Ordering::AcqRel) + 1;
        let mut done = verified.done.lock().await;
        if *done < number {
            let wanted = verified.wanted.load(Ordering::Acquire);
            if let Some(change) = self.change_since(verified).await? {
                *self.obstacle.write() = Some(change);
            }
            *done = wanted;
        }
        self.usable()
    }

    /// Returns how the content was replaced. If it was not, this brings the parent up to date.
    async fn change_since(&self, opened: &Verified) -> Result<Option<ImageError>, ImageError> {
        let found = self.checked_entries().await?;
        let change = self.change_in(&found, opened).await?;
        let parent = found.into_iter().find(|(key, _)| key == "parent").map(|(_, value)| value);
        if change.is_some() || *opened.parent.lock() == parent {
            return Ok(change);
        }
        if let Err(error) = self.refresh().await {
            // An image that was removed meanwhile has a better error.
            return self.change_in(&self.checked_entries().await?, opened).await?.ok_or(error).map(Some);
        }
        *opened.parent.lock() = parent;
        Ok(None)
    }

    /// The entries of the header that a check looks at.
    async fn checked_entries(&self) -> Result<Vec<(Bytes, Bytes)>, ImageError> {
        let keys: Vec<Bytes> = match self.snap {
            Some(snap) => vec![snapshot_key(snap).into()],
            None => [GENERATION, ROLLBACK, SHARED, "size", "parent"].map(Bytes::from).to_vec(),
        };
        let get = OpKind::OmapGetValsByKeys { keys: keys.into() };
        match run(&self.io, &self.header, vec![get.into()]).await {
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            answer => Ok(well_formed(entries(&answer?, 0), &self.name, "header", &self.header)?.to_vec()),
        }
    }

    async fn change_in(
        &self,
        found: &[(Bytes, Bytes)],
        opened: &Verified,
    ) -> Result<Option<ImageError>, ImageError> {
        let image = self.full_name();
        if self.snap.is_some() {
            return Ok(found.is_empty().then_some(ImageError::SnapRemoved { image }));
        }
        let value =
            |key: &str| found.iter().find(|(found, _)| found == key).map(|(_, value)| Reader::new(value));
        let generation = value(GENERATION).and_then(|mut from| Generation::decode(&mut from).ok());
        // Clients of level 1 set no generation.
        let how = match value("size").and_then(|mut from| from.u64().ok()) {
            None => "removed",
            Some(_) if value(ROLLBACK).is_some() => "rolled back",
            Some(size) if size < self.size.load(Ordering::Acquire) => "shrunk",
            Some(_) if generation != opened.generation => "shrunk, rolled back or overwritten",
            Some(_) if value(SHARED).is_none() => return Ok(None),
            Some(_) => {
                match try_join(name_by_id(&self.io, &self.id), rbd_rollback::last(&self.io, &self.id)).await?
                {
                    (None, _) => "removed",
                    (_, last @ Some(_)) if last != opened.rbd_rollback => "rolled back",
                    _ => return Ok(None),
                }
            }
        };
        Ok(Some(ImageError::Replaced { image, how }))
    }
}
