//! The space that objects take.

use crate::blocks::BLOCK;
use crate::policy::{Policy, last_write, live_blocks, stale_blocks};
use crate::task::Stored;
use cairn_types::{ShardSet, SnapId, SpaceStat, Timestamp};
use serde::{Deserialize, Serialize};

/// What a pass has found in some objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Count {
    /// All versions.
    pub space: SpaceStat,
    /// Number of heads.
    pub objects: u64,
    /// Sum of their sizes.
    pub length_bytes: u64,
    /// The same without holes.
    pub stored_bytes: u64,
    /// Replicated and overwritten bytes, as far as they can be folded.
    pub foldable_bytes: u64,
    /// Earliest last write among the coded objects that are not compressed.
    pub oldest_uncompressed: Option<Timestamp>,
    /// Whether compressed generations do not say what they store.
    pub lacks_allocations: bool,
}

impl Count {
    /// Adds other objects.
    pub fn add(&mut self, other: &Count) {
        self.space.add(other.space);
        self.objects += other.objects;
        self.length_bytes += other.length_bytes;
        self.stored_bytes += other.stored_bytes;
        self.foldable_bytes += other.foldable_bytes;
        self.oldest_uncompressed =
            self.oldest_uncompressed.into_iter().chain(other.oldest_uncompressed).min();
        self.lacks_allocations |= other.lacks_allocations;
    }

    /// What a new count would find, after clients have written some bytes and the objects have this length in all.
    #[must_use]
    pub fn estimate(mut self, length_bytes: u64, written_bytes: u64) -> Count {
        if length_bytes < self.length_bytes {
            let shrunk = |bytes: u64| {
                (u128::from(bytes) * u128::from(length_bytes) / u128::from(self.length_bytes)) as u64
            };
            let provisioned_bytes = self.space.provisioned_bytes;
            self.space =
                SpaceStat { provisioned_bytes, ..self.space.zip(self.space, |bytes, _| shrunk(bytes)) };
            self.stored_bytes = shrunk(self.stored_bytes);
        }
        // Most other writes replace data.
        let grown = written_bytes.min(length_bytes.saturating_sub(self.length_bytes));
        self.space.replicated_bytes = self.space.replicated_bytes.saturating_add(grown);
        self.stored_bytes = self.stored_bytes.saturating_add(grown).min(length_bytes);
        Count { length_bytes, ..self }
    }

    /// Counts the versions of one object, oldest first.
    pub(crate) fn of(versions: &[Stored], policy: &Policy, sets: &[ShardSet]) -> Count {
        let (mut count, mut older, is_too_thin) = (Count::default(), None, policy.is_too_thin(versions));
        for version in versions {
            let (space, may_fold) = (&mut count.space, policy.may_fold(version) && !is_too_thin);
            let replicated_bytes = (version.replicated - version.shared).len() as u64 * BLOCK;
            space.replicated_bytes += replicated_bytes;
            if may_fold {
                count.foldable_bytes +=
                    stale_blocks(version).saturating_sub(version.shared.len() as u64) * BLOCK;
            } else {
                space.unfoldable_bytes += replicated_bytes;
            }
            if version.object.snap == SnapId::HEAD {
                (count.objects, count.length_bytes) = (1, version.size);
                count.stored_bytes = version.size.min(live_blocks(version) * BLOCK);
                space.provisioned_bytes = version.image_bytes;
            }
            let Some(coded) = &version.coded else { continue };
            if may_fold {
                count.oldest_uncompressed =
                    count.oldest_uncompressed.or((!coded.is_compressed).then(|| last_write(versions)));
                count.lacks_allocations |= policy.lacks_allocation(coded);
            }
            let Some(set) = sets.iter().find(|set| set.code.id == coded.code) else { continue };
            let allocation = coded.allocation(set.code);
            let blocks = match older.replace((coded.code, coded.generation)) {
                Some(same) if same == (coded.code, coded.generation) => continue,
                Some((code, _)) if code == coded.code => {
                    [coded.unshared, coded.unshared.min(allocation.unshared), allocation.unshared]
                }
                _ => [coded.blocks().len() as u16, allocation.data, allocation.all],
            };
            let [coded_bytes, compressed_bytes, shard_bytes] = blocks.map(|blocks| u64::from(blocks) * BLOCK);
            space.coded_bytes += coded_bytes;
            space.compressed_bytes += compressed_bytes;
            space.shard_bytes += shard_bytes;
            space.outdated_bytes += if Some(coded.code) == policy.code_id() { 0 } else { shard_bytes };
        }
        count
    }
}
