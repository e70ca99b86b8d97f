//! Divides the memory target of an OSD among its caches.

use crate::core::Config;
use cairn_store::OpenOptions;

/// Memory for connections, logs of placement groups, buffers and unwritten changes, in bytes.
const BASE_BYTES: u64 = 256 << 20;
/// Share (1 / n) of the store's size that its free map and the checksums of its index take in memory.
const TABLES_SHARE: u64 = 10_000;
/// Memory for all caches on a small store, in bytes.
const CACHES_BYTES: u64 = 256 << 20;
/// The same if the target leaves less.
const CACHES_BYTES_MIN: u64 = 8 << 20;
/// Share (1 / n) of the store's size that its index takes in memory when it is full of fresh data.
const INDEX_SHARE: u64 = 512;
/// Share (1 / n) of the machine's memory up to which the default grows with the store.
const MACHINE_SHARE: u64 = 16;
/// Memory for data that was read, in bytes. Guests have caches of their own, so this serves what several of them read,
/// such as the image that their disks are clones of.
pub(super) const READ_CACHE_BYTES: usize = 128 << 20;
/// Share (1 / n) of the index's memory for its pages, and the same for the states of objects beyond those in
/// [`BASE_BYTES`]. Decoded entries get the rest.
const PART_SHARE: usize = 8;
/// Memory that pages get first. Without the inner pages of the index, one miss takes several reads.
const PAGES_BYTES_MIN: usize = 16 << 20;

/// What decides about the memory of an OSD. All values are bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    /// Size of its store.
    pub store_bytes: u64,
    pub machine_bytes: u64,
    /// Memory for the whole OSD, if it is not the default.
    pub target_bytes: Option<u64>,
    /// Memory for data that was read, if it does not follow from the target.
    pub read_cache_bytes: Option<usize>,
    /// Memory for the index, if it does not follow from the target.
    pub index_cache_bytes: Option<usize>,
}

impl Memory {
    fn fixed_bytes(&self) -> u64 {
        BASE_BYTES + self.store_bytes / TABLES_SHARE
    }

    /// Memory for data that was read, and for the index.
    fn caches(&self) -> (usize, usize) {
        let least = self.fixed_bytes() + CACHES_BYTES;
        let default =
            (least + self.store_bytes / INDEX_SHARE).min(self.machine_bytes / MACHINE_SHARE).max(least);
        let caches =
            self.target_bytes.unwrap_or(default).saturating_sub(self.fixed_bytes()).max(CACHES_BYTES_MIN);
        let caches = usize::try_from(caches).unwrap_or(usize::MAX);
        let read = READ_CACHE_BYTES.min(caches / 2);
        (self.read_cache_bytes.unwrap_or(read), self.index_cache_bytes.unwrap_or(caches - read))
    }

    /// Memory that the OSD is expected to use.
    pub fn total_bytes(&self) -> u64 {
        let (read, index) = self.caches();
        self.fixed_bytes().saturating_add(read.saturating_add(index) as u64)
    }

    /// Sets the caches of the store, and enlarges that of the core.
    pub fn apply(&self, options: &mut OpenOptions, config: &mut Config) {
        let (read, index) = self.caches();
        options.read_cache_bytes = read;
        options.page_cache_bytes = (index / PART_SHARE).max(PAGES_BYTES_MIN.min(index / 2));
        config.cache_bytes_max += index / PART_SHARE;
        options.cache_bytes = index - options.page_cache_bytes - index / PART_SHARE;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_grows_with_the_store_as_far_as_the_machine_allows() {
        let mib = |(store_gib, machine_gib): (u64, u64)| {
            Memory { store_bytes: store_gib << 30, machine_bytes: machine_gib << 30, ..Memory::default() }
                .total_bytes()
                >> 20
        };
        assert_eq!([(1, 64), (1_024, 64), (8_192, 64), (8_192, 8)].map(mib), [514, 2_664, 4_096, 1_350]);
    }

    #[test]
    fn caches_get_what_the_target_leaves() {
        for (target, caches_mib) in [(2 << 30, 1_792), (320 << 20, 64), (4, 8)] {
            let (mut options, mut config) =
                (OpenOptions::default(), Config { cache_bytes_max: 0, ..Config::default() });
            Memory { target_bytes: Some(target), ..Memory::default() }.apply(&mut options, &mut config);
            assert_eq!(
                options.cache_bytes
                    + options.page_cache_bytes
                    + options.read_cache_bytes
                    + config.cache_bytes_max,
                caches_mib << 20
            );
        }
    }
}
