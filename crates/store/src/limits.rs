//! All limits and units of the store, with their reasons.

/// Unit of allocation and of checksums, in bytes.
pub const BLOCK_BYTES: u64 = 4096;

/// Number of blocks per shard, which is one entry of the index: 1 MiB. This is small enough that a fragmented one
/// fits a page of the index, and large enough that an object of 4 MiB has only four.
pub const SHARD_BLOCKS: usize = 256;

/// Number of units whose checksums are one entry of the index. It fills a page.
pub const CHECKSUM_PAGE_UNITS: usize = 1000;

/// Length that a list of deltas should not exceed, in bytes. A start reads it.
pub const DELTA_BYTES_AIM: u64 = 256 << 20;

/// The same as a share (1 / n) of the index region.
pub const DELTA_SHARE: u64 = 128;

/// Maximum size of an object, in bytes. The limit of RADOS is 128 MiB by default; image objects have 4 MiB.
pub const OBJECT_BYTES_MAX: u64 = 4 << 30;

/// Maximum number of a transaction, an object or an omap. At 10^9 a second it would be reached after 292
/// years. A larger number is damage. Adding one to a valid number never overflows.
pub const NUMBER_MAX: u64 = u64::MAX >> 1;

/// Upper bound of device block numbers, so that the byte offset of every block fits into a `u64`.
pub const UNITS_MAX: u64 = 1 << 52;

/// Maximum length of an object's names, all parts together, in bytes.
pub const NAME_BYTES_MAX: usize = 4096;

/// Maximum length of the name of an extended attribute, in bytes.
pub const XATTR_NAME_BYTES_MAX: usize = 256;

/// Maximum total length of the names and values of an object's extended attributes, in bytes. They are stored
/// in its head.
pub const XATTRS_BYTES_MAX: usize = 64 << 10;

/// Maximum length of an omap key, in bytes.
pub const OMAP_KEY_BYTES_MAX: usize = 4096;

/// Maximum length of an omap value or header, in bytes.
pub const OMAP_VALUE_BYTES_MAX: usize = 1 << 20;

/// Maximum length of a journal's entry or header, in bytes.
pub const JOURNAL_ENTRY_BYTES_MAX: usize = 1 << 20;

/// Minimum length of an aligned range that is written to newly allocated blocks; shorter ones are part of the
/// record. Those are written twice, but keep their object contiguous.
pub const DIRECT_BYTES_MIN: usize = 64 << 10;

/// Maximum length of a write to the device, in bytes. It keeps the queue fair.
pub const IO_BYTES_MAX: usize = 1 << 20;

/// Maximum length of a read from the device, in bytes. It is the usual size of an object, so that a
/// contiguous object can be returned without a copy.
pub const READ_BYTES_MAX: usize = 4 << 20;

/// Maximum number of accepted transactions that are not durable yet. Further ones are rejected as busy.
pub const QUEUE_TRANSACTIONS_MAX: usize = 4096;

/// Maximum payload of these transactions, in bytes.
pub const QUEUE_BYTES_MAX: usize = 256 << 20;

/// Maximum payload of one log record, and thus of one group commit, in bytes.
pub const RECORD_BYTES_MAX: usize = 4 << 20;

/// Maximum length of one transaction's body in a log ring of `log_bytes`. It is at most a quarter of the
/// ring, so that a checkpoint can always make room.
pub fn record_bytes_max(log_bytes: u64) -> usize {
    let quarter = usize::try_from(log_bytes / 4).unwrap_or(usize::MAX);
    RECORD_BYTES_MAX.min(quarter.saturating_sub(crate::format::record::HEADER_BYTES))
}

/// Logged payload not yet in place, in bytes, above which it is evicted or written back. Writes
/// take several times as long beside write-back, so a burst of a few seconds should end before it starts. The
/// upper limit is memory.
pub const DIRTY_BYTES_START: usize = 32 << 20;

/// Failed reads after which a block in the log counts as lost.
pub const RELOAD_TRIES: u32 = 4;

/// Maximum number of write-backs in flight.
pub const WRITEBACK_DEPTH: usize = 32;

/// Maximum length of a write-back of adjacent blocks, in bytes.
pub const WRITEBACK_BYTES_MAX: usize = 128 << 10;

/// Most bytes of records that an open has to replay, however large the log is. It holds their payload in memory.
pub const REPLAY_BYTES_MAX: u64 = 256 << 20;

/// Share of the log ring (1 / n) that, once used, starts a checkpoint.
pub const CHECKPOINT_LOG_SHARE: u64 = 2;

/// Number of index entries changed since the last checkpoint that starts the next one. Each checkpoint writes
/// pages for every journal, however few changes there are, so fewer checkpoints are better. But
/// transactions wait while the entries are collected and freed, for about a millisecond per 4,000.
pub const CHECKPOINT_ENTRIES: usize = 16 << 10;

/// Share (1 / n) of the index region that entries may use, by the length of their keys and values. The rest
/// is needed by a copy-on-write tree: pages that are a third full at worst, and a copy of each page that a
/// checkpoint changes.
pub const INDEX_FILL_SHARE: u64 = 6;

/// Share (1 / n) of that space which is reserved for transactions that only remove.
pub const INDEX_RESERVE_SHARE: u64 = 8;

/// Share (1 / n) of that space which callers should leave free for copies of common shards, unless they count
/// [`SHARD_COPY_BYTES`] for each.
pub const INDEX_COPIES_SHARE: u64 = 8;

/// Most index bytes for one block that two objects come to share: its place, its checksum and its reference count.
pub const SHARED_BLOCK_BYTES: u64 = 26;

/// Most index bytes that an object's own copy of a common shard takes. It gets one when a part of the shard is
/// written or discarded.
pub const SHARD_COPY_BYTES: u64 = 128 + SHARED_BLOCK_BYTES * SHARD_BLOCKS as u64;

/// Minimum length of a run of freed blocks that is discarded on the medium, in bytes. Applies to space freed
/// by removing, zeroing or truncating an object.
pub const DISCARD_BYTES_MIN: u64 = 64 << 10;

/// Maximum length of one discard, in bytes. A file accepts no writes during a discard, and the space becomes
/// available piece by piece.
pub const DISCARD_BYTES_MAX: u64 = 16 << 20;
