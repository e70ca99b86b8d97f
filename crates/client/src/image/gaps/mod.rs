//! Partial copy-up: a write to a clone copies only the rest of its first and last block from the parent. The other
//! parts of its object stay [gaps](cairn_wire::rbd::gaps), which show the parent.
//!
//! OSDs refuse every request that would take a gap for data, so what a client believes about gaps only saves requests.
//! The one exception is a read that goes straight to the parent.

mod complete;
mod fill;
mod known;

pub use complete::{complete_clones, complete_if_missed, completion_bytes, partial_clones};
pub use fill::FILL_RANGES_MAX;
pub use known::KnownGaps;

use super::call::{call, output, well_formed};
use super::layout::Extent;
use super::names::data_object;
use super::{ImageError, Inner, Piece};
use crate::io::{ObjectIo, OpAnswer};
use cairn_wire::ceph::Reader;
use cairn_wire::op::{Op, OpFlags, OpKind};
use cairn_wire::rbd::gaps::{FEATURE_PARTIAL_COPY_UP, GET, Parts};

/// Operation that returns the gaps, and lets the following ones touch them.
pub fn get_gaps() -> Op {
    call("cairn", GET, |_| {})
}

impl Extent {
    pub fn bytes(self) -> std::ops::Range<u64> {
        self.offset..self.offset + self.len
    }
}

impl<I: ObjectIo> Inner<I> {
    /// Whether objects of the image may have gaps.
    pub fn has_gaps(&self) -> bool {
        self.has_feature(FEATURE_PARTIAL_COPY_UP)
    }

    /// The gaps of an object in the version that is read; `None` if it does not exist.
    pub async fn gaps_of(&self, object: u64) -> Result<Option<Parts>, ImageError> {
        Ok(self.with_gaps(object, None, OpFlags::default()).await?.map(|(gaps, _)| gaps))
    }

    /// Asks for the gaps of an object, in one request with another operation.
    async fn with_gaps(
        &self,
        object: u64,
        op: Option<OpKind>,
        flags: OpFlags,
    ) -> Result<Option<(Parts, OpAnswer)>, ImageError> {
        let (name, generation) = (data_object(&self.object_prefix, object), self.gaps.generation());
        let ops = std::iter::once(get_gaps()).chain(op.map(Op::from)).collect();
        let Some(answer) = self.read_object_with(&name, self.version(), ops, flags).await? else {
            return Ok(None);
        };
        let gaps = output(&answer, 0).and_then(|gaps| Parts::decode(&mut Reader::new(gaps)));
        let gaps = self.gaps.all() & well_formed(gaps, &self.name, "gaps", &name)?;
        self.gaps.learn(object, gaps, generation);
        Ok(Some((gaps, answer)))
    }

    /// The gaps that a read may rely on; `None` if it has to ask.
    pub fn certain_gaps(&self, object: u64) -> Option<Parts> {
        // The first look may be at what an earlier time with the lock has left.
        self.gaps.of(object).filter(|_| self.snap.is_some() || self.is_certain_owner())?;
        self.gaps.of(object)
    }

    /// Reads an extent that may have both gaps and data. Returns `None` if its object does not exist.
    pub async fn read_around_gaps(
        &self,
        extent: Extent,
        flags: OpFlags,
    ) -> Result<Option<Vec<Piece>>, ImageError> {
        let read = OpKind::Read { offset: extent.offset, len: extent.len };
        let Some((gaps, answer)) = self.with_gaps(extent.object, Some(read), flags).await? else {
            return Ok(None);
        };
        let (version, own) = (Some(answer.user_version), self.pieces_of(extent, answer)?);
        let gaps = gaps.touching(extent.bytes()).ranges();
        let (Some(first), Some(last)) = (gaps.first(), gaps.last()) else {
            return self.verify_object(extent.object, version).await.map(|()| Some(own));
        };
        let (start, end) = (first.0.max(extent.offset), (last.0 + last.1).min(extent.bytes().end));
        let parent =
            self.read_parent(Extent { offset: start, len: end - start, ..extent }, version, flags).await?;
        let (mut pieces, mut at) = (Vec::new(), extent.offset);
        for (offset, len) in gaps {
            let (from, to) = (offset.max(start), (offset + len).min(end));
            cut(&own, at - extent.offset, from - at, &mut pieces);
            cut(&parent, from - start, to - from, &mut pieces);
            at = to;
        }
        cut(&own, at - extent.offset, extent.bytes().end - at, &mut pieces);
        Ok(Some(pieces))
    }
}

/// Appends a range of some pieces.
fn cut(pieces: &[Piece], mut offset: u64, mut len: u64, out: &mut Vec<Piece>) {
    for piece in pieces {
        let here = piece.len().saturating_sub(offset).min(len);
        if here > 0 {
            out.push(match piece {
                Piece::Data(data) => Piece::Data(data.slice(offset as usize..(offset + here) as usize)),
                Piece::Zero(_) => Piece::Zero(here),
            });
        }
        (offset, len) = (offset.saturating_sub(piece.len()), len - here);
    }
}
