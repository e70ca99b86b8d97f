//! Changes of the superblock: new features, other key slots, a larger device, and an index that grows or shrinks.

use super::Engine;
use crate::alloc::Allocator;
use crate::device::{BlockingDevice, Device};
use crate::error::StoreError;
use crate::format::features::Features;
use crate::format::superblock::Superblock;
use crate::index::{Index, Space};
use crate::keys::{KeyArea, KeyError};
use crate::limits::BLOCK_BYTES;
use cairn_types::Level;
use std::sync::Arc;

impl<D: Device> Engine<D> {
    /// Lets the store use [`Features::LEVEL_2`] from now on, so that older releases no longer open it. Waits for the
    /// device. Stored objects take the new forms when they change.
    ///
    /// # Errors
    /// If the superblock cannot be written, which stops the store.
    pub fn upgrade(&mut self) -> Result<(), StoreError> {
        self.upgrade_to(Level(2))
    }

    /// As [`Self::upgrade`], for the features of all levels up to this one.
    ///
    /// # Errors
    /// As [`Self::upgrade`].
    pub fn upgrade_to(&mut self, level: Level) -> Result<(), StoreError> {
        self.check()?;
        let wanted = (2..=level.min(Level::NEWEST).0).fold(0, |bits, level| bits | 1 << level);
        let new = wanted & !self.superblock.features.incompat;
        if new == 0 {
            return Ok(());
        }
        self.superblock.features.incompat |= new;
        match self.superblock.write(&*self.device.blocking()) {
            Ok(()) if new & Features::LEVEL_2 != 0 => self.state.upgrade(),
            Ok(()) => {}
            Err(error) => self.fail(error),
        }
        if new & Features::LEVEL_3 != 0 && self.failure.is_none() {
            self.state.index().mirroring.turn_on();
        }
        if new & Features::LEVEL_4 != 0
            && self.failure.is_none()
            && let Err(error) = self.state.begin_extents()
        {
            self.fail(error);
        }
        self.request_checkpoint();
        self.check()
    }

    /// Replaces the key area by another one for the same key, and waits for the device. After a power cut, the store
    /// has one of the two. Returns `false`, and does nothing, while a scrub may write the superblock.
    ///
    /// # Errors
    /// If the area has another key. If the superblock cannot be written, which stops the store.
    pub fn set_key_area(&mut self, area: KeyArea) -> Result<bool, StoreError> {
        self.check()?;
        if self.superblock.key_area().map(KeyArea::check) != Some(area.check()) {
            return Err(KeyError::WrongKey.into());
        }
        if self.audit.is_checking_superblocks() {
            return Ok(false);
        }
        let device = self.device.blocking();
        // A key area can tear, so the first copy must be intact while the second is written.
        let first = super::audit::restore(&*device, self.superblock.places()[0], &self.superblock.encode());
        self.superblock.set_key_area(area);
        if let Err(error) = first.and_then(|_| self.superblock.write(&*device)) {
            self.fail(error);
        }
        self.check().map(|()| true)
    }
}

/// Adapts a store that is about to be opened to its device and its content. Returns the offsets of the
/// superblock copies that it has repaired.
pub(super) fn prepare(
    device: &Arc<dyn BlockingDevice>,
    superblock: &mut Superblock,
) -> Result<Vec<u64>, StoreError> {
    let before = superblock.clone();
    let device_bytes = device.geometry().len_bytes / BLOCK_BYTES * BLOCK_BYTES;
    if device_bytes > superblock.device_bytes {
        tracing::info!(from = superblock.device_bytes, to = device_bytes, "the store grows with its device");
        superblock.device_bytes = device_bytes;
        superblock.data_blocks = (device_bytes - superblock.data_offset) / BLOCK_BYTES;
    }
    if superblock.newest_extension().unit != 0 {
        let mut alloc = Allocator::new(superblock.data_offset / BLOCK_BYTES, superblock.data_blocks);
        let mut space = Space::load(&**device, superblock, &mut alloc)?;
        Index::compact(device, &mut space)?;
        superblock.set_newest_extension(space.newest());
    }
    let (mut repaired, was_interrupted) = (Vec::new(), before.was_interrupted(&**device));
    for place in before.places().into_iter().filter(|_| !was_interrupted) {
        repaired.extend(super::audit::restore(&**device, place, &before.encode())?.then_some(place));
    }
    if *superblock != before || was_interrupted {
        superblock.write(&**device)?;
    }
    Ok(repaired)
}
