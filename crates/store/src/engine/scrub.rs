//! Lets a scrub read each block once, however many versions of an object share it.
//!
//! A scrub visits the versions of an object from the oldest clone to the head. Meanwhile the engine remembers which
//! of their blocks have been read from the device and found intact.

use super::read::crc_of_zeros;
use super::{Engine, ReadRequest};
use crate::device::Device;
use crate::error::ReadError;
use crate::limits::BLOCK_BYTES;
use cairn_types::{ObjectId, PgId, SnapId};
use rustc_hash::FxHashSet;

/// Most blocks that are remembered for one object: 1 GiB. At that number all are forgotten.
const VERIFIED_MAX: usize = 1 << 18;

/// The scrub of one object's versions.
#[derive(Debug)]
pub struct Scrub {
    /// The version that was begun last.
    object: ObjectId,
    verified: FxHashSet<u64>,
}

/// What a scrub needs to know about a range of an object.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScrubRange {
    /// CRC-32 of each block, including holes.
    pub checksums: Vec<u32>,
    /// The parts that have yet to be read, as (offset, length) in bytes.
    pub unverified: Vec<(u64, u64)>,
}

impl Scrub {
    fn is_of(&self, other: &ObjectId) -> bool {
        let own = &self.object;
        (own.hash, own.pool, &own.name, &own.key, &own.namespace)
            == (other.hash, other.pool, &other.name, &other.key, &other.namespace)
    }
}

impl<D: Device> Engine<D> {
    /// Begins the scrub of a version of an object. Returns whether nothing of the object is verified yet, because the
    /// last call for this collection was not for an older version of it.
    ///
    /// Until [`Self::end_scrub`], reads of its versions that bypass the cache verify their blocks. Those of the head
    /// also defragment them.
    pub fn begin_scrub(&mut self, pg: PgId, object: &ObjectId) -> bool {
        let older =
            self.scrubs.remove(&pg).filter(|scrub| scrub.is_of(object) && scrub.object.snap < object.snap);
        let is_first = older.is_none();
        let verified = older.map(|scrub| scrub.verified).unwrap_or_default();
        self.scrubs.retain(|pg, _| self.state.collections().contains(pg));
        self.scrubs.insert(pg, Scrub { object: object.clone(), verified });
        if is_first {
            self.audit_with(pg, object);
        }
        is_first
    }

    /// Forgets which blocks of a collection's object are verified.
    pub fn end_scrub(&mut self, pg: PgId) {
        self.scrubs.remove(&pg);
    }

    /// Describes the whole blocks of an object in `len` bytes from `offset`, a multiple of 4 KiB.
    ///
    /// # Errors
    /// [`ReadError::NoObject`].
    pub fn scrub_range(
        &mut self,
        pg: PgId,
        object: &ObjectId,
        offset: u64,
        len: u64,
    ) -> Result<ScrubRange, ReadError> {
        let head = self.head(pg, object)?;
        let blocks =
            offset / BLOCK_BYTES..offset.saturating_add(len).min(head.size).max(offset) / BLOCK_BYTES;
        let slots = self.state.locate(head.nid, blocks.clone())?;
        let scrub = self.scrubs.get(&pg);
        let (mut range, mut is_open) = (ScrubRange::default(), false);
        for (block, slot) in blocks.zip(slots) {
            range.checksums.push(if slot.is_hole() { crc_of_zeros() } else { slot.crc });
            // A hole costs no read, so it does not end one.
            if slot.is_hole() {
                continue;
            }
            let is_verified = scrub.is_some_and(|scrub| scrub.verified.contains(&slot.unit))
                && !self.state.damaged.contains(&slot.unit);
            match range.unverified.last_mut() {
                _ if is_verified => {}
                Some((start, len)) if is_open => *len = (block + 1) * BLOCK_BYTES - *start,
                _ => range.unverified.push((block * BLOCK_BYTES, BLOCK_BYTES)),
            }
            is_open = !is_verified;
        }
        Ok(range)
    }

    /// Whether a read belongs to a scrub.
    pub(super) fn is_scrubbing(&self, read: &ReadRequest) -> bool {
        read.bypass_cache && self.scrubs.get(&read.pg).is_some_and(|scrub| scrub.is_of(&read.object))
    }

    /// Whether the blocks of a scrub's read may be moved. Making a clone contiguous would scatter its head.
    pub(super) fn may_move(read: &ReadRequest) -> bool {
        read.object.snap == SnapId::HEAD && read.offset.is_multiple_of(BLOCK_BYTES)
    }

    pub(super) fn verified(&mut self, pg: PgId, units: impl Iterator<Item = u64>) {
        let Some(Scrub { verified, .. }) = self.scrubs.get_mut(&pg) else { return };
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.extend(units);
    }
}
