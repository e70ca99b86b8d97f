//! The source of a copy: an image at one moment, whoever writes it meanwhile.
//!
//! That takes a [`temporary`](super::temporary) snapshot. Without one, the current content is read, and the copy fails
//! unless that stays [`unwritten`](super::unwritten).

use super::call::{Owner, lock_info, read_lock_info, run, well_formed};
use super::lock::watchers;
use super::temporary::Temporary;
use super::{Comparison, Image, ImageError, Inner, OpenMode, header_of, snapshots};
use crate::io::ObjectIo;
use cairn_types::SnapId;
use cairn_wire::ErrorCode;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Pause while another client has the lock, and the most of them: a snapshot takes the lock, too, but not for long.
const WRITER_PAUSE: Duration = Duration::from_millis(250);
const WRITER_PAUSES_MAX: u32 = 8;

/// An image that is open to be copied. [`Moment::close`] removes its snapshot; if it is dropped, the mgr does that once
/// this client has ended.
pub struct Moment<I: ObjectIo> {
    /// What the caller has named.
    reader: Image<I>,
    /// Name of the snapshot that the caller has named.
    snap: Option<String>,
    /// The snapshot that is read in place of the current content.
    taken: Option<(Temporary, Image<I>)>,
}

impl<I: ObjectIo> Moment<I> {
    /// Opens an image as it is now, or at a snapshot. The former makes this client one of its
    /// [`openers`](super::openers).
    ///
    /// # Errors
    /// As for [`Image::open_snapshot`]; [`ImageError::HasWriter`] if this client may only read, and another one writes.
    pub async fn open(io: &I, name: &str, snap: Option<&str>) -> Result<Self, ImageError> {
        if let Some(snap) = snap {
            let reader = Image::open_snapshot(io, name, snap).await?;
            return Ok(Moment { reader, snap: Some(snap.to_owned()), taken: None });
        }
        Self::of(Image::open(io, name, OpenMode::ReadOnly).await?).await
    }

    /// As [`Moment::open`], for an image that was just opened for reading only.
    ///
    /// # Errors
    /// As there.
    pub async fn of(reader: Image<I>) -> Result<Self, ImageError> {
        reader.announce().await;
        let mut moment = Moment { reader, snap: None, taken: None };
        // Boxed, because the futures that open and lock an image are large.
        if let Err(error) = Box::pin(moment.fix()).await {
            moment.reader.inner.end_announcement().await;
            return Err(error);
        }
        Ok(moment)
    }

    /// As [`Moment::of`], for a range of bytes that the caller will join with other ranges. No snapshot could outlast all
    /// of these, so the image must have no writer.
    ///
    /// # Errors
    /// [`ImageError::HasWriter`], or if an operation fails.
    pub async fn of_part(reader: Image<I>, bytes: Range<u64>) -> Result<Self, ImageError> {
        let inner = &*reader.inner;
        if inner.snap.is_none() {
            let why = "a part of it gets no snapshot";
            inner.refuse_writer(why).await?;
            let objects = bytes.start / reader.object_len()..inner.layout.object_count(bytes.end);
            inner.expect_versions(Arc::new(inner.versions(objects, why.to_owned()).await?));
        }
        Ok(Moment { reader, snap: None, taken: None })
    }

    async fn fix(&mut self) -> Result<(), ImageError> {
        let inner = &*self.reader.inner;
        // That of a mirror is its last complete snapshot.
        if inner.snap.is_some() {
            return Ok(());
        }
        let why = match inner.lock_owner().await? {
            // A snapshot would fence it, and a copy is not worth a client.
            Some((_, false)) => "the owner of its lock was not connected, so it got no snapshot".to_owned(),
            _ => match Temporary::create(&inner.io, &inner.id).await {
                Ok(temporary) => match inner.open_at(temporary.name()).await {
                    Ok(image) => {
                        self.taken = Some((temporary, image));
                        return Ok(());
                    }
                    Err(error) => {
                        let _ = temporary.remove(&inner.io).await;
                        return Err(error);
                    }
                },
                Err(error) if matches!(error.code(), ErrorCode::PERM | ErrorCode::ACCES) => {
                    let why = "this key may only read, so it cannot take a snapshot";
                    inner.refuse_writer(why).await?;
                    why.to_owned()
                }
                // In a full pool the writer waits, too, so the copy may well succeed.
                Err(error) => format!("it got no snapshot ({error})"),
            },
        };
        inner.expect_versions(Arc::new(inner.versions(self.objects(), why).await?));
        Ok(())
    }

    fn objects(&self) -> Range<u64> {
        0..self.reader.inner.layout.object_count(self.reader.size())
    }

    /// The image to read. [`export`](super::export) and [`copy`](super::copy) take it as it is; whoever reads it
    /// otherwise calls [`Moment::check`].
    pub fn image(&self) -> &Image<I> {
        self.taken.as_ref().map_or(&self.reader, |(_, image)| image)
    }

    /// Number of the temporary snapshot.
    pub(super) fn taken(&self) -> Option<SnapId> {
        self.taken.as_ref().and_then(|(_, image)| image.inner.snap)
    }

    /// Fails unless all that was read so far is of one moment.
    ///
    /// # Errors
    /// [`ImageError::Written`], [`ImageError::Replaced`], or if an operation fails.
    pub async fn check(&self) -> Result<(), ImageError> {
        self.image().inner.check_unwritten().await
    }

    /// Compares it with an older snapshot, or with an empty image.
    ///
    /// # Errors
    /// As for [`Comparison::open`].
    pub async fn compare(&self, from: Option<&str>) -> Result<Comparison<I>, ImageError> {
        let inner = &*self.reader.inner;
        let at = self.taken.as_ref().map(|(temporary, _)| temporary.name()).or(self.snap.as_deref());
        let versions = match inner.expected_versions() {
            // A mirror may be promoted meanwhile.
            None if at.is_none() => {
                Some(Arc::new(inner.versions(self.objects(), "a mirror gets no snapshot".to_owned()).await?))
            }
            known => known.cloned(),
        };
        let mut comparison = Comparison::open(&inner.io, &inner.name, from, at).await?;
        if comparison.to.inner.id != inner.id {
            return Err(ImageError::Replaced { image: inner.full_name(), how: "replaced" });
        }
        if let Some(versions) = versions {
            comparison.to.inner.expect_versions(versions);
        }
        if self.taken.is_some() {
            // The receiver of a diff must not get this snapshot.
            comparison.at = None;
        }
        Ok(comparison)
    }

    /// Removes the temporary snapshot.
    ///
    /// # Errors
    /// If an operation fails. The copy is whole all the same, and the mgr removes the snapshot.
    pub async fn close(self) -> Result<(), ImageError> {
        let removed = match self.taken {
            Some((temporary, _)) => Box::pin(temporary.remove(&self.reader.inner.io)).await,
            None => Ok(()),
        };
        removed.and(self.reader.close().await)
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Opens a snapshot that was taken after this reader was opened.
    async fn open_at(&self, snap: &str) -> Result<Image<I>, ImageError> {
        // librbd takes snapshots even in the middle of its rollback.
        self.verify().await?;
        let Inner { io, name, id, .. } = self;
        let (header, snap) = (header_of(io, name, id).await?, snapshots::find(io, name, id, snap).await?);
        Image::at_snapshot(io, name, id.clone(), header, snap).await.map(Image::verifying)
    }

    /// Returns who has the lock, and whether that client is connected.
    async fn lock_owner(&self) -> Result<Option<(Owner, bool)>, ImageError> {
        // In this order, the owner is among the watchers if it took the lock before, or still has it.
        let mut connected = watchers(&self.io, &self.header).await?;
        let answer = run(&self.io, &self.header, vec![lock_info()]).await?;
        let Some(owner) = well_formed(read_lock_info(&answer, 0), &self.name, "lock", &self.header)? else {
            return Ok(None);
        };
        connected.extend(watchers(&self.io, &self.header).await?);
        let is_connected = connected.iter().any(|watcher| watcher.client == owner.client);
        Ok(Some((owner, is_connected)))
    }

    async fn refuse_writer(&self, why: &'static str) -> Result<(), ImageError> {
        let mut pauses = 0..WRITER_PAUSES_MAX;
        while let Some((Owner { client, addr, .. }, true)) = self.lock_owner().await? {
            if pauses.next().is_none() {
                return Err(ImageError::HasWriter { image: self.full_name(), client, addr, why });
            }
            self.io.sleep(WRITER_PAUSE).await;
        }
        Ok(())
    }
}
