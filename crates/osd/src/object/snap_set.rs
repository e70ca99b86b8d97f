//! Listing of an object's clones and their overlaps, from which librbd computes differences between snapshots.
//!
//! Nothing of it is stored. The clones are looked up one after the other, and the store tells which blocks they share.

use super::view::{Changes, KnownVersion, ReadNeeded, View};
use cairn_types::{SnapId, subtract};
use cairn_wire::op::{ObjectVersion, SnapSet};
use smallvec::{SmallVec, smallvec};

/// Limit of comparisons in one query, during which the store serves nobody else.
const COMPARISONS_MAX: usize = 8;
/// Limit of the ranges in a listing: 2 MiB. Those left out count as changed.
const RANGES_MAX: usize = 1 << 17;

/// Progress of a listing.
pub enum SnapListing {
    /// Add this to the view, and ask again.
    Needs(SmallVec<[ReadNeeded; 2]>),
    Done(SnapSet),
}

/// Continues the listing. The view must have no versions but those that it asked for.
pub fn list_snaps(view: &View, is_removed: impl Fn(SnapId) -> bool) -> SnapListing {
    let (known, changes) = view.history();
    let last = known.last().map_or(SnapId(0), |version| version.at);
    if last < SnapId::HEAD {
        return SnapListing::Needs(smallvec![ReadNeeded::Version { snap: SnapId(last.0 + 1) }]);
    }
    let known = &known[..known.partition_point(|version| version.state.exists())];
    let pairs = known.windows(2).skip(changes.len()).take(COMPARISONS_MAX);
    let needed: SmallVec<_> =
        pairs.map(|pair| ReadNeeded::Changes { from: Some(pair[0].at), to: Some(pair[1].at) }).collect();
    if !needed.is_empty() {
        return SnapListing::Needs(needed);
    }
    let mut versions: Vec<ObjectVersion> = Vec::new();
    for (at, version) in known.iter().enumerate() {
        let mut overlap = known.get(at + 1).map_or(Vec::new(), |next| overlap(version, next, &changes[at]));
        overlap.truncate(RANGES_MAX / known.len());
        let snaps: Vec<_> =
            version.state.snaps().iter().rev().copied().filter(|snap| !is_removed(*snap)).collect();
        let (id, size) = (version.at, version.state.size());
        if id == SnapId::HEAD || !snaps.is_empty() {
            versions.push(ObjectVersion { id, snaps: snaps.into(), overlap: overlap.into(), size });
        } else if let Some(older) = versions.last_mut() {
            // The clone only waits for its deletion.
            older.overlap = subtract(&older.overlap, &subtract(&older.overlap, &overlap)).into();
        }
    }
    let seq = |of: &KnownVersion| if of.at == SnapId::HEAD { of.state.info().snap_seq } else { of.at.0 };
    SnapListing::Done(SnapSet { seq: known.iter().map(seq).max().unwrap_or(0), versions: versions.into() })
}

fn overlap(older: &KnownVersion, newer: &KnownVersion, changes: &Changes) -> Vec<(u64, u64)> {
    let len = older.state.size().min(newer.state.size());
    let both = Vec::from_iter((len > 0).then_some((0, len)));
    // Lost data looks like a hole.
    let unequal = [&changes.data[..], &changes.zeros, older.state.lost(), newer.state.lost()];
    unequal.into_iter().fold(both, |left, ranges| subtract(&left, ranges))
}
