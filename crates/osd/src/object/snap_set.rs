//! Listing of an object's clones and their overlaps, from which librbd computes differences between snapshots.
//!
//! Nothing of it is stored. The clones are looked up one after the other, and the store tells which blocks they share.

use super::view::{Changes, KnownVersion, ReadNeeded, View};
use cairn_types::{SnapId, subtract};
use cairn_wire::BLOCK_LEN;
use cairn_wire::op::{ObjectVersion, SnapSet};
use smallvec::SmallVec;

/// Limit of comparisons in one query, during which the store serves nobody else.
const COMPARISONS_MAX: usize = 8;
/// Limit of the ranges in a listing: 2 MiB. Those left out count as changed.
const RANGES_MAX: usize = 1 << 17;

/// Progress of a listing.
pub enum SnapListing {
    /// Add this to the view, and ask again.
    Needs(SmallVec<ReadNeeded, 2>),
    Done(SnapSet),
}

/// Continues the listing. The view must have no versions but those that it asked for.
pub fn list_snaps(view: &View, is_removed: impl Fn(SnapId) -> bool) -> SnapListing {
    let (known, changes) = view.history();
    let last = known.last().map_or(SnapId(0), |version| version.at);
    if last < SnapId::HEAD {
        return SnapListing::Needs([ReadNeeded::Version { snap: SnapId(last.0 + 1) }].into());
    }
    let known = &known[..known.partition_point(|version| version.state.exists())];
    let pairs = known.windows(2).skip(changes.len()).take(COMPARISONS_MAX);
    let compare =
        |pair: &[KnownVersion]| ReadNeeded::Changes { from: Some(pair[0].at), to: Some(pair[1].at) };
    let mut needed: SmallVec<_, _> = pairs.map(compare).collect();
    if needed.is_empty() {
        let tails = known.windows(2).filter_map(|pair| Some((pair, tail(&pair[0], &pair[1])?)));
        for (pair, (offset, len)) in tails.skip(view.samples().len() / 2).take(COMPARISONS_MAX) {
            needed.extend(pair.iter().map(|version| ReadNeeded::Sample { at: version.at, offset, len }));
        }
    }
    if !needed.is_empty() {
        return SnapListing::Needs(needed);
    }
    let mut versions: Vec<ObjectVersion> = Vec::new();
    let mut equal_lens = view.samples().as_chunks().0.iter().map(|[older, newer]| {
        older.iter().flatten().zip(newer.iter().flatten()).take_while(|(old, new)| old == new).count() as u64
    });
    for (at, version) in known.iter().enumerate() {
        let mut overlap = known.get(at + 1).map_or(Vec::new(), |next| {
            let equal_tail = tail(version, next)
                .and_then(|(offset, _)| Some((offset, equal_lens.next().filter(|len| *len > 0)?)));
            overlap(version, next, &changes[at], equal_tail.as_slice())
        });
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

/// The common part of a block in which only one of two versions ends. They never share that block, although an append or
/// a truncation leaves its beginning as it is.
fn tail(older: &KnownVersion, newer: &KnownVersion) -> Option<(u64, u64)> {
    let end = older.state.size().min(newer.state.size());
    let len = end % BLOCK_LEN as u64;
    (len > 0 && older.state.size() != newer.state.size()).then_some((end - len, len))
}

fn overlap(
    older: &KnownVersion,
    newer: &KnownVersion,
    changes: &Changes,
    equal: &[(u64, u64)],
) -> Vec<(u64, u64)> {
    let len = older.state.size().min(newer.state.size());
    let both = Vec::from_iter((len > 0).then_some((0, len)));
    let written = subtract(&changes.data, equal);
    // Lost data looks like a hole.
    let unequal = [&written[..], &changes.zeros, older.state.lost(), newer.state.lost()];
    unequal.into_iter().fold(both, |left, ranges| subtract(&left, ranges))
}
