//! Timeouts, intervals and ratios used by the monitors, with their reasons. Operators can change those that
//! name an option (see `config`).

/// Time for which a failure report counts. Reporters repeat a report with every heartbeat interval while the
/// failure lasts. If a report is not renewed for this long, it was withdrawn or its reporter is gone.
pub const REPORT_LIFETIME_MS: u64 = 10_000;

/// Number of hosts that must report a failure (one if only one other host exists). A single host with a
/// broken network must not be able to mark the rest of the cluster down.
pub const REPORTER_HOSTS: usize = 2;

/// Time within which a silent OSD must return for a false alarm, and within which such alarms are counted together.
pub const FALSE_ALARM_MS: u64 = 15_000;

/// Number of hosts with false alarms that shows an overloaded cluster. Fewer may just be faulty, and their OSDs are
/// kept down for flapping.
pub const OVERLOAD_HOSTS: usize = 3;

/// Silence after which a report counts in an overloaded cluster. Ceph always waits as long.
pub const OVERLOAD_GRACE_MS: u64 = 20_000;

/// Time for which a cluster counts as overloaded.
pub const OVERLOAD_MS: u64 = 300_000;

/// Time without a beacon after which an OSD is marked down: six beacons lost in a row.
pub const BEACON_GRACE_MS: u64 = 60_000;

/// Factor by which a disk must be slower than others in its device class to count as slow. A worn SSD or a
/// disk that retries every sector reaches it; a busy disk among busy disks does not.
pub const SLOW_DISK_FACTOR: u64 = 10;

/// Shortest commit duration that counts as slow, in microseconds. Every SSD occasionally pauses for a few
/// milliseconds.
pub const SLOW_DISK_MIN_US: u32 = 5_000;

/// Time for which a disk must be slow, or fast again, before its OSD's primary affinity changes. Each change
/// requires peering.
pub const SLOW_DISK_AFTER_MS: u64 = 20_000;

/// Longest time for which a slow disk may seem fast or idle and still counts as slow, in milliseconds. It covers two
/// reports of its OSD. A disk that stutters has good seconds, too.
pub const SLOW_DISK_BREAK_MS: u64 = 5_000;

/// Time for which a disk must be slow before its OSD is marked down, if the other copies suffice. It is ten
/// seconds longer than [`SLOW_DISK_AFTER_MS`], because losing the primary role costs no copy and may be
/// sufficient.
pub const QUARANTINE_AFTER_MS: u64 = 30_000;

/// Time without any OSD going up or down that must pass before an OSD is marked down for its slow disk. It
/// covers three reports of each placement group. Earlier reports may be outdated.
pub const SETTLED_AFTER_MS: u64 = 10_000;

/// Interval for checking again whether pools without a spare copy can do without an OSD. The check computes
/// the placement of all their placement groups.
pub const REDUNDANCY_RETRY_MS: u64 = 60_000;

/// Minimum time for which an OSD with a slow disk is kept down, and minimum interval until it can be marked
/// down for it again. Both start when it is marked down. Doubles each time, because each change requires
/// peering and recovery.
pub const QUARANTINE_MS: u64 = 60_000;

/// Upper limit for the doubled [`QUARANTINE_MS`]. It is longer than `DOWN_OUT_INTERVAL_MS`, so the data of a
/// repeatedly slow disk moves to other OSDs.
pub const QUARANTINE_MAX_MS: u64 = 3_600_000;

/// Time after which the doubling of [`QUARANTINE_MS`] starts over.
pub const QUARANTINE_FORGOTTEN_MS: u64 = 86_400_000;

/// Time for which a placement group must be inactive before OSDs that are kept down are considered necessary.
/// Peering takes only a second or two.
pub const MISSED_AFTER_MS: u64 = 10_000;

/// Time within which failures of an OSD count as flapping.
pub const FLAP_WINDOW_MS: u64 = 600_000;

/// Number of failures within [`FLAP_WINDOW_MS`] after which an OSD is kept down for a while. Each failure
/// requires peering for all its placement groups. Ceph's OSDs stop after the same number.
pub const FLAP_LIMIT: usize = 5;

/// Time for which a flapping OSD is kept down after its last failure. Doubles with every further failure.
pub const FLAP_HOLD_MS: u64 = 60_000;

/// Longest time an OSD is kept down for flapping.
pub const FLAP_HOLD_MAX_MS: u64 = 480_000;

/// Age at which mgr statistics are no longer shown. The mgr sends them every second.
pub const DIGEST_LIFETIME_MS: u64 = 8_000;

/// Age of a stale PG's last report from which on health names its primary. A PG is also stale for a moment when one
/// of its OSDs restarts, until its next report.
pub const SILENT_AFTER_MS: u64 = 6_000;

/// Intended number of placement groups per OSD: enough for an even distribution, and few enough for memory
/// and peering. Same as in Ceph.
pub const TARGET_PGS_PER_OSD: u64 = 100;

/// Largest number of placement groups per OSD, over all pools. Checked when a pool is created or gets more
/// copies.
pub const MAX_PGS_PER_OSD: u64 = 250;

/// Epochs between two full maps in the history. Rebuilding any epoch applies at most this many increments.
pub const FULL_MAP_INTERVAL: u32 = 64;

/// Epochs that are kept even if no placement group needs them, for daemons that were briefly unavailable.
pub const EPOCHS_KEPT_MIN: u32 = 500;

/// Time within which a machine must claim a task. A machine that was off for longer must not wipe a disk that
/// has been put to another use since.
pub const TASK_CLAIM_TIMEOUT_MS: u64 = 600_000;

/// Time for which the PGs of a running OSD must be stale before another mgr takes over: more than two beacons.
pub const MGR_DEAF_AFTER_MS: u64 = 24_000;

/// Time after which an inactive PG is an error. Peering takes a second or two.
pub const INACTIVE_ERROR_AFTER_MS: u64 = 5_000;

/// Time after which a down OSD is marked out while the other room is dark. Its PGs have one replica, and do not serve
/// until they have a second.
pub const LAST_ROOM_OUT_MS: u64 = 2_000;
