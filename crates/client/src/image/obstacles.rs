//! States in which an image cannot be used. It can be removed in all of them.

use super::call::Links;
use super::{Image, ImageError, Inner, LockPolicy, OpenMode, Purpose, header_of, id_of, snapshots};
use crate::io::ObjectIo;
use std::fmt;

/// A change of a whole image that is in progress or was interrupted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Interrupted {
    /// A rollback to a snapshot.
    Rollback,
    /// The import of a diff.
    Import,
}

impl fmt::Display for Interrupted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Interrupted::Rollback => "rollback",
            Interrupted::Import => "import-diff",
        })
    }
}

/// Returns the change that must be completed before an image can be used.
///
/// # Errors
/// If the image does not exist, or cannot be read.
pub async fn interrupted(io: &impl ObjectIo, name: &str) -> Result<Option<Interrupted>, ImageError> {
    let links = header_of(io, name, &id_of(io, name).await?).await?.links;
    Ok(links.import.map(|_| Interrupted::Import).or(links.rollback.map(|_| Interrupted::Rollback)))
}

impl<I: ObjectIo> Image<I> {
    /// Opens an image for [`Image::remove_snapshot`]. Unlike [`Image::open`], this also takes a mirror, a clone whose
    /// parent is gone, and an image that is [`interrupted`]. These cannot be read or written through the handle.
    ///
    /// # Errors
    /// If the image does not exist, is [`ImageError::Unfinished`], or has an unreadable header.
    pub async fn open_for_removal(io: &I, name: &str) -> Result<Self, ImageError> {
        Self::open_as(io, name, OpenMode::ReadWrite(LockPolicy::HandOver), Purpose::Removal).await
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Fails if the content must not be read or changed through this handle.
    #[inline(always)]
    pub fn usable(&self) -> Result<(), ImageError> {
        match &*self.obstacle.read() {
            None => Ok(()),
            Some(obstacle) => Err(obstacle.clone()),
        }
    }

    /// Fails with an obstacle, unless the image may have been opened to clear it. Then only its use fails.
    pub fn meet(&self, obstacle: ImageError) -> Result<(), ImageError> {
        let may_import =
            self.mode != OpenMode::ReadOnly && matches!(obstacle, ImageError::ImportedInPart { .. });
        if self.purpose != Purpose::Removal && !may_import {
            return Err(obstacle);
        }
        *self.obstacle.write() = Some(obstacle);
        Ok(())
    }

    /// Checks that the image is in the state for its purpose.
    pub async fn check_links(&self, links: &Links) -> Result<(), ImageError> {
        let image = self.full_name();
        match (self.purpose, &links.mirror) {
            (Purpose::Mirror, None) => return Err(ImageError::NotACopy { image }),
            (Purpose::Use | Purpose::Rollback | Purpose::Removal, Some(mirror))
                if self.mode != OpenMode::ReadOnly =>
            {
                return self.meet(ImageError::IsCopy { image, source_image: mirror.source.clone() });
            }
            (Purpose::Use | Purpose::Removal, _) => {}
            _ => return Ok(()),
        }
        // A repeated import begins with a rollback, and also completes that.
        if links.import.is_some() {
            return self.meet(ImageError::ImportedInPart { image });
        }
        let Some(snap) = links.rollback else { return Ok(()) };
        match snapshots::by_id(&self.io, &self.name, &self.id, snap).await {
            Ok(snap) => self.meet(ImageError::RolledBackInPart { image, snap: snap.name }),
            Err(ImageError::NoSnap { .. }) => self.meet(ImageError::RollbackAbandoned { image }),
            Err(error) => Err(error),
        }
    }
}
