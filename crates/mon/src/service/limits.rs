//! Limits on the data the monitors accept and store. All are far above the needs of a cluster. They prevent a
//! mistake or a forged message from filling the monitors.

/// Pools in a cluster.
pub const MAX_POOLS: usize = 1 << 10;
/// Largest OSD number.
pub const MAX_OSD_ID: i32 = (1 << 16) - 1;
/// Placement groups of one pool. Same as Ceph's `mon_max_pool_pg_num`.
pub const MAX_PG_NUM: u32 = 1 << 16;
/// Copies of each object in a pool.
pub const MAX_POOL_SIZE: u8 = 10;
/// Length of the name of a pool or application, in bytes.
pub const NAME_LEN_MAX: usize = 128;
/// Entries in the blocklist that expire.
pub const MAX_BLOCKLIST: usize = 1 << 14;
/// Sessions of one client in the blocklist, so that no client alone fills it. A gateway that crashes every five
/// seconds gets 8640 of them in the 12 hours for which each stays.
pub const MAX_FENCED_SESSIONS: usize = 10_000;
/// Longest duration of a blocklist entry: ten years, in milliseconds.
pub const MAX_BLOCKLIST_MS: u64 = 10 * 365 * 86_400_000;
/// Length of a setting's value, in bytes.
pub const CONFIG_VALUE_LEN_MAX: usize = 1 << 10;
/// Completed requests whose replies are stored. At a thousand commands per minute they cover a quarter of an
/// hour.
pub const MAX_REMEMBERED: usize = 1 << 14;
/// Stored bytes of the message of a rejected request.
pub const REJECTION_LEN_MAX: usize = 400;
/// Settings in a cluster.
pub const MAX_SETTINGS: usize = 1 << 14;
/// Entities that may connect. Every OSD map has the list.
pub const MAX_ENTITIES: usize = 1 << 12;
/// Monitors in a cluster. More would only add latency, and an even number tolerates no more failures than the
/// odd number below it.
pub const MAX_MONITORS: usize = 9;
/// Addresses of one monitor.
pub const MAX_ADDRS: usize = 4;
/// Standby mgrs in a cluster.
pub const MAX_MGRS: usize = 32;
/// OSDs in one command.
pub const MAX_OSDS_PER_REQUEST: usize = 1 << 12;
/// Levels in a CRUSH location.
pub const MAX_LOCATION_LEVELS: usize = 12;
/// Changes in one edit of the CRUSH map.
pub const MAX_CRUSH_CHANGES: usize = 256;
/// Tries that a CRUSH map may ask for. The leader runs its rules. Ceph's rules have up to 100.
pub const MAX_CRUSH_TRIES: u32 = 1_000;
/// Placement groups that the leader maps for one edit. It does nothing else meanwhile.
pub const MAX_PGS_EXAMINED: usize = 1 << 15;
/// Upmaps from which on no pins are added. The rest of the limit is for the balancer and for splits.
pub const MAX_PINS: usize = 1 << 13;
/// Upmaps that are rewritten after one request, so that it fits into a log entry. Further ones are dropped.
pub const MAX_REPAIRS: usize = 1 << 12;
/// Reporters stored for one failing OSD.
pub const MAX_REPORTERS: usize = 64;
/// Times of failures stored for one OSD.
pub const MAX_MARK_DOWNS: usize = 16;
/// OSD map epochs dropped in one transaction.
pub const MAX_TRIM_PER_TRANSACTION: u32 = 256;
/// Detail lines of one health check.
pub const MAX_DETAIL_LINES: usize = 50;
/// Bytes in the name of a namespace.
pub const NAMESPACE_LEN_MAX: usize = 255;
