//! Bases of deltas: how the sender finds them in its store, and how the receiver checks them in its own.

use super::answer::version_of;
use super::duplicates::Duplicates;
use crate::object::{BASES_MAX, extend_over, whole_blocks};
use cairn_pg::{Base, ObjectKey, Patch};
use cairn_store::device::Device;
use cairn_store::{Engine, ReadError, ReadRequest, StoreError};
use cairn_types::{ObjectId, PgId, SnapId, subtract};

/// Limit of older clones that an object is compared with. After a rollback it shares blocks with a distant one.
const CLONES_MAX: usize = 64;
/// Limit of clones compared in one step.
const STEP_CLONES: usize = 4;

/// Search for the older clones that have the blocks of a piece, from newer to older.
#[derive(Clone, Debug)]
pub(super) struct BaseSearch {
    /// Range (offset, length) of the piece, with its holes.
    span: (u64, u64),
    /// Version that was compared last.
    last: ObjectId,
    compared: usize,
    /// Extents that no base has.
    pub own: Vec<(u64, u64)>,
    /// Bases so far, without their digests.
    pub bases: Vec<Base>,
    /// The comparison that follows the search for shared blocks.
    pub duplicates: Option<Duplicates>,
}

impl BaseSearch {
    pub fn new(object: &ObjectId, span: (u64, u64), extents: Vec<(u64, u64)>) -> BaseSearch {
        BaseSearch {
            span,
            last: object.clone(),
            compared: 0,
            own: extents,
            bases: Vec::new(),
            duplicates: None,
        }
    }

    /// Finished search whose base is the receiver's outdated head; `None` if all blocks of `span` have changed.
    pub fn of_patch(
        object: &ObjectId,
        span: (u64, u64),
        extents: &[(u64, u64)],
        patch: &Patch,
    ) -> Option<BaseSearch> {
        let ranges: Vec<_> = subtract(&[span], &patch.dirty).into_iter().filter_map(whole_blocks).collect();
        ranges.first()?;
        let own = subtract(extents, &ranges);
        let bases = vec![Base { clone: SnapId::HEAD, version: patch.have, ranges, digest: 0 }];
        Some(BaseSearch { compared: CLONES_MAX, bases, ..BaseSearch::new(object, span, own) })
    }

    /// Compares the object with some more clones. Returns whether the search has ended.
    pub fn step<D: Device>(
        &mut self,
        engine: &mut Engine<D>,
        pgid: PgId,
        object: &ObjectId,
    ) -> Result<bool, ReadError> {
        for _ in 0..STEP_CLONES {
            if self.duplicates.is_some()
                || self.own.is_empty()
                || self.compared == CLONES_MAX
                || self.bases.len() == BASES_MAX
            {
                return Ok(true);
            }
            let Some(clone) = engine.older_version(pgid, &self.last)? else { return Ok(true) };
            let mut ranges = engine.shared_extents(pgid, object, &clone, &self.own)?;
            if !ranges.is_empty()
                && let Some(version) = version_of(&clone, &engine.stat(pgid, &clone)?)
            {
                if self.bases.is_empty() {
                    ranges =
                        self.with_holes(&ranges, &engine.extents(pgid, &clone, self.span.0, self.span.1)?);
                } else if let [_, .., newer] = &self.bases[..] {
                    // Each clone on the way to the origin of a rollback has all that the one before has, and more.
                    let also = engine.shared_extents(pgid, object, &clone, &newer.ranges)?;
                    if subtract(&newer.ranges, &also).is_empty() {
                        ranges = subtract(&[self.span], &subtract(&subtract(&[self.span], &ranges), &also));
                        self.bases.pop();
                    }
                }
                self.own = subtract(&self.own, &ranges);
                self.bases.push(Base { clone: clone.snap, version, ranges, digest: 0 });
            }
            (self.last, self.compared) = (clone, self.compared + 1);
        }
        Ok(false)
    }

    /// Follows the last step. Returns reads for [`Self::duplicates`], after which it must be called again.
    pub fn add_duplicates<D: Device>(
        &mut self,
        engine: &mut Engine<D>,
        pgid: PgId,
        object: &ObjectKey,
    ) -> Result<Option<Vec<ReadRequest>>, ReadError> {
        let is_patch = self.bases.iter().any(|base| base.clone == SnapId::HEAD);
        if self.duplicates.is_none() && !is_patch && self.bases.len() < BASES_MAX {
            self.duplicates = Duplicates::new(engine, pgid, object, &self.own)?;
        }
        if let Some(reads) = self.duplicates.as_ref().and_then(|it| it.reads(pgid, object)) {
            return Ok(Some(reads));
        }
        let found = self.duplicates.take().map(|it| it.base).filter(|base| !base.ranges.is_empty());
        let Some(mut base) = found else { return Ok(None) };
        if self.bases.is_empty() {
            base.ranges = match engine.extents(pgid, &base.of(object), self.span.0, self.span.1) {
                // It was trimmed meanwhile.
                Err(ReadError::NoObject { .. }) => return Ok(None),
                theirs => self.with_holes(&base.ranges, &theirs?),
            };
        }
        self.own = subtract(&self.own, &base.ranges);
        match self.bases.iter_mut().find(|known| known.clone == base.clone) {
            Some(known) => known.ranges = extend_over(&[&known.ranges[..], &base.ranges].concat(), []),
            None => self.bases.push(base),
        }
        Ok(None)
    }

    /// With the holes that it and its first base both have, a sparse object needs as few ranges as a full one.
    fn with_holes(&self, ranges: &[(u64, u64)], extents_of_base: &[(u64, u64)]) -> Vec<(u64, u64)> {
        let holes = subtract(&subtract(&[self.span], &self.own), extents_of_base);
        extend_over(ranges, holes.into_iter().filter_map(whole_blocks))
    }
}

/// Digest of the checksums of blocks; `None` stands for a hole.
fn digest(sums: &[Option<u32>]) -> u32 {
    let word = |sum: &Option<u32>| sum.map_or(0, |sum| 1 << 32 | u64::from(sum)).to_le_bytes();
    crc32c::crc32c(&sums.iter().flat_map(word).collect::<Vec<u8>>())
}

/// Sets the digests. They are taken from the object itself, since a clone may be deleted at any time.
pub(super) fn set_digests<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    object: &ObjectId,
    bases: &mut [Base],
) -> Result<(), ReadError> {
    for base in bases {
        base.digest = digest(&engine.sums_in(pgid, object, &base.ranges)?.0);
    }
    Ok(())
}

/// Returns whether the store has all bases with their versions and digests, and knows of no damage.
pub(super) fn has_bases<D: Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
    object: &ObjectId,
    bases: &[Base],
) -> Result<bool, StoreError> {
    let mut has = |base: &Base| {
        let clone = base.of(object);
        let version = version_of(&clone, &engine.stat(pgid, &clone)?);
        let (sums, is_damaged) = engine.sums_in(pgid, &clone, &base.ranges)?;
        Ok(version == Some(base.version) && digest(&sums) == base.digest && !is_damaged)
    };
    for base in bases {
        match has(base) {
            Ok(true) => {}
            Err(ReadError::Store(error)) => return Err(error),
            Ok(false) | Err(_) => return Ok(false),
        }
    }
    Ok(true)
}

/// Reads that fail if a block of the bases is damaged; one for each.
pub(super) fn reads_of(pg: PgId, object: &ObjectKey, bases: &[Base]) -> Vec<ReadRequest> {
    let read = |base: &Base| {
        let (&(offset, _), (last, len)) = (base.ranges.first()?, base.ranges.last()?);
        Some(ReadRequest {
            pg,
            object: base.of(object),
            offset,
            len: last + len - offset,
            bypass_cache: true,
        })
    };
    bases.iter().filter_map(read).collect()
}
