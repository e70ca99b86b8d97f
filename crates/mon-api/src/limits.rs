//! Limits that both sides must know.

/// Placement groups in one request for `pg_temp` or upmaps.
pub const MAX_PGS_PER_REQUEST: usize = 1 << 12;

/// OSD map increments in one message.
pub const MAX_MAPS_PER_MESSAGE: u32 = 40;

/// Entries of `upmap` and `upmap_items` together. They take at most 2 MiB of the OSD map.
pub const MAX_UPMAPS: usize = 1 << 15;

/// Upmaps and temporary sets that the new groups of one split may inherit. They have to fit into one log entry.
pub const MAX_INHERITED: usize = 1 << 13;
