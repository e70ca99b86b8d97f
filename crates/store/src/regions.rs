//! Default sizes of the regions of a new store.

use crate::format::superblock::{SUPERBLOCK_BYTES, log_lengths};
use crate::limits::RECORD_BYTES_MAX;

/// Size of the log ring on a large device. Half of it holds a burst of 115,000 small writes.
const LOG_BYTES_LARGE: u64 = 1 << 30;
/// Share (1 / n) of the device for a log of more than [`LOG_BYTES_DEFAULT`].
const LOG_SHARE_LARGE: u64 = 64;
/// Limit of [`LOG_SHARE`], in bytes.
const LOG_BYTES_DEFAULT: u64 = 256 << 20;
/// Maximum share (1 / n) of the device for the log.
const LOG_SHARE: u64 = 16;
/// Share (1 / n) of a small device for the log, up to [`LOG_BYTES_SMALL`]. It is larger than [`LOG_SHARE`]
/// because a transaction can take at most a quarter of the log.
const LOG_SHARE_SMALL: u64 = 4;
/// Log size from which on transactions can have the full length, [`crate::limits::RECORD_BYTES_MAX`].
const LOG_BYTES_SMALL: u64 = 4 * RECORD_BYTES_MAX as u64;
/// Share (1 / n) of the device for the index region. An object of 4 MiB without any adjacent blocks takes 14
/// KiB of index entries, which is 0.35 %. For the rest see [`crate::limits::INDEX_FILL_SHARE`].
const INDEX_SHARE: u64 = 32;
/// Share (1 / n) of a small device for the index region, up to [`INDEX_BYTES_SMALL`]. Some entries do not
/// grow with the device, such as the logs of placement groups, and need room there too.
const INDEX_SHARE_SMALL: u64 = 8;
/// Limit of [`INDEX_SHARE_SMALL`], in bytes.
const INDEX_BYTES_SMALL: u64 = 256 << 20;
/// Minimum size of the index region if the options do not set one.
const INDEX_BYTES_MIN: u64 = 4 << 20;

/// Size of the log of a new store on a device of this size.
pub fn log_bytes(device_bytes: u64) -> u64 {
    let small = (device_bytes / LOG_SHARE_SMALL).min(LOG_BYTES_SMALL);
    let share = (device_bytes / LOG_SHARE)
        .clamp(small, LOG_BYTES_DEFAULT)
        .max((device_bytes / LOG_SHARE_LARGE).min(LOG_BYTES_LARGE));
    log_lengths().rfind(|len| *len <= share).or(log_lengths().next()).unwrap_or(LOG_BYTES_DEFAULT)
}

pub(crate) fn index_bytes(device_bytes: u64) -> u64 {
    (device_bytes / INDEX_SHARE)
        .max((device_bytes / INDEX_SHARE_SMALL).min(INDEX_BYTES_SMALL))
        .max(INDEX_BYTES_MIN)
}

/// Bytes that a new store on a device of this size has for data.
pub fn data_bytes(device_bytes: u64) -> u64 {
    device_bytes.saturating_sub(2 * SUPERBLOCK_BYTES + log_bytes(device_bytes) + index_bytes(device_bytes))
}
