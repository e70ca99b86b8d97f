//! Which objects a pass converts.

use crate::Coded;
use crate::stripe::rows_of;
use crate::task::Stored;
use cairn_types::{Code, Timestamp};

/// What is to become of the objects.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// `None` unfolds.
    pub code: Option<Code>,
    /// An object is folded if this many thousandths of it are replicated or overwritten; with `None`, none is.
    pub permille: Option<u64>,
    /// Objects that were last written before this time are compressed.
    pub cold_before: Option<Timestamp>,
    /// Whether space is so short that all objects are compressed when they are folded.
    pub compresses_all: bool,
    /// Start of the names of the objects to fold.
    pub prefix: &'static str,
    /// Replicas that the shards of an object must be smaller than; `None` folds it however thin it is.
    pub replicas: Option<u8>,
    /// Whether generations record what they store. Compressed ones that do not are folded once more.
    pub records_allocation: bool,
}

/// Blocks that a fold would take from the replicas, or free in the shards.
pub(crate) fn stale_blocks(version: &Stored) -> u64 {
    let dead = version
        .coded
        .as_ref()
        .map_or(0, |coded| usize::from(coded.folded).saturating_sub(coded.blocks().len()));
    dead.max(version.replicated.len()) as u64
}

pub(crate) fn live_blocks(version: &Stored) -> u64 {
    version.coded.as_ref().map_or(version.replicated, |coded| version.replicated | coded.blocks()).len()
        as u64
}

pub(crate) fn last_write(versions: &[Stored]) -> Timestamp {
    versions.last().map_or(Timestamp(0), |newest| newest.mtime)
}

impl Policy {
    pub(crate) fn code_id(&self) -> Option<u16> {
        self.code.map(|code| code.id)
    }

    pub(crate) fn may_fold(&self, version: &Stored) -> bool {
        version.is_foldable && version.object.name.starts_with(self.prefix)
    }

    /// Whether a replicated object has so few blocks in each row that their parity would outweigh its replicas.
    pub(crate) fn is_too_thin(&self, versions: &[Stored]) -> bool {
        let Some(replicas) = self.replicas.filter(|_| versions.iter().all(|version| version.coded.is_none()))
        else {
            return false;
        };
        // The forecast for a pool without a code needs this too.
        let code = self.code.unwrap_or(Code::new(0, 2, 2, 1));
        let (mut blocks, mut rows) = (0, 0);
        for own in versions.iter().map(|version| version.replicated - version.shared) {
            blocks += own.len();
            rows += rows_of(code, &own).len();
        }
        // Even full rows gain nothing with some codes. That is the operator's choice.
        let has_full_rows = blocks == rows * usize::from(code.data);
        !has_full_rows && blocks + rows * usize::from(code.parity) >= blocks * usize::from(replicas)
    }

    pub(crate) fn is_cold(&self, versions: &[Stored]) -> bool {
        self.cold_before.is_some_and(|time| last_write(versions) < time)
    }

    /// Whether an object has compressed data that is to change its code.
    pub(crate) fn recodes_compressed(&self, versions: &[Stored]) -> bool {
        let mut coded = versions.iter().filter_map(|version| version.coded.as_deref());
        coded.any(|coded| Some(coded.code) != self.code_id() && !coded.packed.is_empty())
    }

    pub(crate) fn lacks_allocation(&self, coded: &Coded) -> bool {
        self.records_allocation && coded.allocation.is_none() && !coded.packed.is_empty()
    }

    pub(crate) fn is_due(&self, version: &Stored, permille: Option<u64>, is_cold: bool) -> bool {
        let (stale, live) = (stale_blocks(version), live_blocks(version));
        let folds = self.code.is_some() && self.may_fold(version);
        let is_outdated = |coded: &Coded| {
            Some(coded.code) != self.code_id()
                || live == 0
                || folds && (is_cold && !coded.is_compressed || self.lacks_allocation(coded))
        };
        version.coded.as_deref().is_some_and(is_outdated)
            || folds && stale > 0 && permille.is_some_and(|least| 1_000 * stale >= least * live)
    }
}
