//! Timeouts, intervals and ratios that both sides must know, with their reasons. Operators can change those
//! that name an option (see [`crate::OPTIONS`]).

use cairn_types::Ratio;

/// Interval between heartbeats of OSDs, in milliseconds. The grace period below tolerates three lost
/// heartbeats in a row.
pub const HEARTBEAT_INTERVAL_MS: u64 = 500;

/// Option `osd_heartbeat_grace_ms`: duration of silence after which a peer's failure report counts. A stopped
/// process must be replaced within 5 s. Detection takes 2.5 s of that and leaves the same time for peering.
pub const HEARTBEAT_GRACE_MS: u64 = 2_500;

/// Time after which a machine whose system acknowledges nothing counts as silent, in milliseconds. Systems
/// acknowledge by themselves, so a busy machine still does. Two fifths of the grace period: if operators
/// lengthen that for a network with long breaks, the monitors count this evidence later by the same ratio.
pub const UNANSWERED_MS: u64 = 1_000;

/// Interval between an OSD's beacons to the monitors. They detect a failure even if no other OSD is left to
/// report it. The interval is long enough for thousands of OSDs.
pub const BEACON_INTERVAL_MS: u64 = 10_000;

/// Option `mon_osd_down_out_interval_ms`: time after which a down OSD is marked out and its data is copied
/// elsewhere. Ten minutes are longer than a reboot, and match the default of Ceph.
pub const DOWN_OUT_INTERVAL_MS: u64 = 600_000;

/// Option `mon_osd_min_in_ratio`: while a smaller fraction of the OSDs is in, the monitors mark no OSD out
/// automatically. A failure of that size is probably a network or a whole room, and copying the data of a
/// quarter of the cluster to the rest would fill it.
///
/// The ratio is calculated before the OSD is marked out, as in Ceph, so that the first of three OSDs can be
/// marked out.
pub const MIN_IN_SHARE: Ratio = Ratio::percent(75);

/// Option `mon_osd_min_up_ratio`: while a smaller fraction of the OSDs is up, failure reports mark no OSD
/// down. At that point they indicate a network problem rather than failed OSDs.
pub const MIN_UP_SHARE: Ratio = Ratio::percent(30);

/// Copies that every placement group must keep when an OSD is marked down for its slow disk, regardless of
/// the pool's `min_size`. With only one copy left, the next disk failure would lose everything written since.
pub const COPIES_LEFT_MIN: u8 = 2;

/// Option `mon_mgr_beacon_grace_ms`: time without a beacon after which a mgr is replaced. A mgr only collects
/// statistics, so neither statistics that are a few seconds old nor an unnecessary failover does much harm.
pub const MGR_BEACON_GRACE_MS: u64 = 5_000;

/// Duration for which the dead owner of a lock stays fenced, 12 hours. A suspended process that resumes later
/// still sends its old writes, so this must exceed any accidental suspension of a machine. Only operators may
/// fence somebody for longer.
pub const LOCK_FENCE_MS: u64 = 12 * 3_600_000;

/// Duration of a blocklist entry if none is given. One hour, as in Ceph.
pub const BLOCKLIST_DEFAULT_MS: u64 = 3_600_000;

/// Interval at which a client tells the monitors that its session is alive.
pub const SESSION_BEACON_MS: u64 = 3_000;

/// Time without a beacon after which any hypervisor may fence a session. A client finds another monitor sooner.
pub const SESSION_SILENT_MS: u64 = 15_000;

/// Time without a renewal after which a job loses its [lease](crate::StopLease).
pub const STOP_LEASE_MS: u64 = 30_000;

/// Default of `mgr_balancer_interval_ms`. Changed PGs have peered and reported by then.
pub const BALANCER_INTERVAL_MS: u64 = 10_000;

/// Default of `mgr_balancer_steady_ms`. Disks that are added one after the other are planned for together.
pub const BALANCER_STEADY_MS: u64 = 60_000;

/// Default of `mgr_balancer_misplaced_ratio`, as in Ceph.
pub const BALANCER_MISPLACED_SHARE: Ratio = Ratio::percent(5);
