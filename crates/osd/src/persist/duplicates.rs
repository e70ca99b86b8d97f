//! Blocks that an object and its next older clone both have, but do not share.
//!
//! A repair replaces one version at a time, which ends its sharing with the next one. If each replica is damaged, all of
//! them forget it, and each snapshot would get a whole copy of the object. Equal checksums only select the blocks to
//! compare.

use super::answer::version_of;
use crate::object::{PIECE_DATA_LEN, extend_over, whole_blocks};
use cairn_pg::{Base, ObjectKey};
use cairn_store::device::Device;
use cairn_store::limits::BLOCK_BYTES;
use cairn_store::{Engine, ReadData, ReadError, ReadRequest, StoreError};
use cairn_types::{ObjectId, PgId, subtract};

/// A comparison with a clone.
#[derive(Clone, Debug)]
pub(super) struct Duplicates {
    /// Its ranges are empty until the bytes are compared.
    pub base: Base,
    /// Offsets of the blocks that are still to be compared, ascending.
    candidates: Vec<u64>,
}

impl Duplicates {
    /// Selects the candidates among these extents of an object.
    pub fn new<D: Device>(
        engine: &mut Engine<D>,
        pgid: PgId,
        object: &ObjectId,
        extents: &[(u64, u64)],
    ) -> Result<Option<Duplicates>, ReadError> {
        let Some(&(start, _)) = extents.first() else { return Ok(None) };
        let Some(clone) = engine.older_version(pgid, object)? else { return Ok(None) };
        let Some(version) = version_of(&clone, &engine.stat(pgid, &clone)?) else { return Ok(None) };
        let only_own = subtract(extents, &engine.extents(pgid, &clone, start, PIECE_DATA_LEN)?);
        let both: Vec<_> = subtract(extents, &only_own).into_iter().filter_map(whole_blocks).collect();
        let (own, theirs) = (engine.sums_in(pgid, object, &both)?.0, engine.sums_in(pgid, &clone, &both)?.0);
        let offsets =
            both.iter().flat_map(|&(offset, len)| (offset..offset + len).step_by(BLOCK_BYTES as usize));
        let candidates =
            offsets.zip(own.iter().zip(&theirs)).filter_map(|(at, (a, b))| (a == b).then_some(at)).collect();
        Ok(Some(Duplicates {
            base: Base { clone: clone.snap, version, ranges: Vec::new(), digest: 0 },
            candidates,
        }))
    }

    /// The reads for [`Self::compare`]; `None` if it is done.
    pub fn reads(&self, pg: PgId, object: &ObjectKey) -> Option<Vec<ReadRequest>> {
        let (offset, end) = (*self.candidates.first()?, self.candidates.last()? + BLOCK_BYTES);
        let read = |object| ReadRequest { pg, object, offset, len: end - offset, bypass_cache: true };
        Some(vec![read(object.clone()), read(self.base.of(object))])
    }

    /// After damage, the blocks before it are left for another try.
    pub fn compare(&mut self, reads: Vec<Result<ReadData, ReadError>>) -> Result<(), StoreError> {
        let mut candidates = std::mem::take(&mut self.candidates);
        match reads.into_iter().collect::<Result<Vec<_>, _>>().as_deref() {
            Ok([own, theirs]) => {
                let is_equal = |at: &&u64| {
                    let start = (**at - candidates[0]) as usize;
                    let [own, theirs] =
                        [own, theirs].map(|read| read.data.get(start..start + BLOCK_BYTES as usize));
                    own.is_some() && own == theirs
                };
                let blocks: Vec<_> =
                    candidates.iter().filter(is_equal).map(|at| (*at, BLOCK_BYTES)).collect();
                self.base.ranges = extend_over(&blocks, []);
            }
            Err(ReadError::Store(error)) => return Err(error.clone()),
            Err(ReadError::Corrupt { offset, .. } | ReadError::Device { offset, .. }) => {
                // Each try has fewer, whatever the offset.
                candidates.pop();
                candidates.retain(|at| at + BLOCK_BYTES <= *offset);
                self.candidates = candidates;
            }
            _ => {}
        }
        Ok(())
    }
}
