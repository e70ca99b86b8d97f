//! Settings of a group, with the reason for each.

use crate::requests::RequestLimits;

/// Settings of a group. The daemon uses [`Config::default`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Config {
    /// Duration of a read lease, milliseconds. A new primary waits at most this long for the lease of an old
    /// one that is cut off. This costs nothing if it is shorter than the detection of a dead OSD. Each
    /// renewal is one round trip to the acting set, made only while clients read.
    pub lease_ms: u64,
    /// Largest difference in speed between two clocks, in parts per thousand of the lease. Quartz clocks are
    /// below 0.1; clocks of virtual machines have been seen at 10.
    pub clock_drift_permille: u64,
    /// Log entries that are always kept. Up to a sixteenth more accumulate, at most 100, and are dropped
    /// together.
    pub log_min_entries: usize,
    /// Log entries that are kept while a copy is absent or behind, so that it can recover by log instead of a
    /// backfill. As many more accumulate as above. An entry takes about 200 bytes.
    pub log_max_entries: usize,
    /// Limit of the log in bytes, even if a copy needs more of it. A whole log has to fit into one message of
    /// 4 MiB, however long the names are and even if it was merged from two.
    pub log_bytes_max: usize,
    /// Limit of the bytes of a long list that one transaction stores or removes, or that one message names.
    /// The list may be as long as the log or the group, while stores and the wire have limits. It is an upper
    /// estimate; a single entry may exceed it.
    pub step_bytes: usize,
    /// Limits of the requests that are remembered after their log entries were trimmed. Their number is also
    /// limited to half of the log's entries. Each takes about 250 bytes of memory.
    pub requests: RequestLimits,
    /// Limit of the rolled-back log entries that a copy remembers until their objects have been recovered, in
    /// bytes. These are the changes that were in flight at a power failure. They go into one transaction of
    /// the store.
    pub undone_bytes_max: usize,
    /// Limit of admitted and unanswered operations of the group; beyond it the reply is
    /// [`crate::Reply::Busy`].
    pub max_ops: usize,
    /// Limit of objects recovered at once, besides those that an operation waits for. It is low because all
    /// groups of an OSD recover at the same time, and an object of 4 MiB stays in memory until its copies
    /// have it. The driver adjusts it to the latency of clients.
    pub recovery_limit: usize,
    /// Objects of the primary compared in one step of a backfill. Writes to those that differ wait for the
    /// step.
    pub backfill_chunk: usize,
    /// Objects that a copy lists at once for the comparison. More than `backfill_chunk`, since objects that
    /// only the target has are removed without being read.
    pub backfill_scan_max: usize,
    /// Time until a request to the monitors is repeated, milliseconds.
    pub monitor_retry_ms: u64,
    /// Interval at which a primary confirms that it still needs a copy's slot, milliseconds. After four times
    /// that without a confirmation the copy gives the slot to another group. That is longer than a link takes
    /// to reconnect. The cost is one small message for each group that moves objects.
    pub slot_repeat_ms: u64,
    /// Time until a copy without space is asked again, milliseconds. Space comes from deletions and from
    /// operators, which takes longer. A copy that has space again is idle for at most this long.
    pub slot_retry_ms: u64,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            lease_ms: 1_000,
            clock_drift_permille: 20,
            log_min_entries: 3_000,
            log_max_entries: 10_000,
            log_bytes_max: 3 << 19,
            step_bytes: 1 << 20,
            requests: RequestLimits {
                session_max: 1_024,
                total_max: 2_048,
                total_min: 256,
                keep_ms: 3_600_000,
            },
            undone_bytes_max: 48 << 10,
            max_ops: 1_024,
            recovery_limit: 2,
            backfill_chunk: 32,
            backfill_scan_max: 512,
            monitor_retry_ms: 1_000,
            slot_repeat_ms: 5_000,
            slot_retry_ms: 10_000,
        }
    }
}

impl Config {
    /// Longest time that a lease may last after the request for it arrived, by the clock of the OSD that
    /// granted it, milliseconds.
    pub(crate) fn lease_bound_ms(&self) -> u64 {
        self.lease_ms + self.lease_ms * self.clock_drift_permille / 1_000 + 1
    }
}
