//! All limits and timeouts of the client.

use std::time::Duration;

/// Maximum number of requests in flight, over all pools. Further callers wait in order. Same as Ceph's
/// `objecter_inflight_ops`.
pub const OPS_IN_FLIGHT_MAX: usize = 1024;
/// Maximum number of bytes that these requests send or request. Further callers wait in order. Ceph allows
/// 100 MiB, but four frames of maximum size are enough to keep any disk busy. A small request counts as its
/// share of [`OPS_IN_FLIGHT_MAX`].
pub const BYTES_IN_FLIGHT_MAX: usize = 64 << 20;

/// Number of waiting events at which connections are no longer read: one reply for each request, and as many
/// notifications.
pub const INBOX_MAX: usize = 2 * OPS_IN_FLIGHT_MAX;

/// Maximum number of messages with maps that wait for the client's task. Beyond it, the connection to the
/// monitors waits.
pub const MAP_BATCHES_MAX: usize = 16;

/// Initial delay before a request is repeated to a busy OSD. It doubles with each rejection up to the maximum.
pub const BUSY_DELAY_MIN: Duration = Duration::from_millis(2);
/// Maximum delay before a request is repeated to a busy OSD.
pub const BUSY_DELAY_MAX: Duration = Duration::from_millis(500);

/// Initial delay before a failed connection attempt is repeated. It doubles up to the maximum.
/// The first attempt is immediate, as is the first one after the loss of a working connection.
pub const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(50);
/// Maximum delay before a failed connection attempt is repeated.
pub const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(2);

/// A connection to an OSD is closed when it was unused for between this time and twice as long. A new one costs the OSD
/// as much as a few idle seconds.
pub const IDLE_SESSION_MAX: Duration = Duration::from_secs(60);

/// Time without a ping after which an OSD ends a watch, in milliseconds. RADOS's default.
pub const WATCH_TIMEOUT_MS: u32 = 30_000;
/// Time between two pings of a watch. Three may be lost.
pub const WATCH_PING_INTERVAL: Duration = Duration::from_millis(7_500);
/// Number of notifications remembered for each watch. If an OSD repeats a notification after a lost
/// connection, the client recognizes it and repeats only the acknowledgement.
pub const NOTICES_KEPT: usize = 64;

/// Number of snapshots that a request names at first. An object that was last changed before the oldest of them
/// needs all, and its request is sent again.
pub const SNAPS_AT_FIRST: usize = 16;
