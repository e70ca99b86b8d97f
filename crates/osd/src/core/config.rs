//! Time-outs and limits of an OSD, with the reason for each.

use cairn_mon_api::timing::{BEACON_INTERVAL_MS, HEARTBEAT_GRACE_MS, HEARTBEAT_INTERVAL_MS};
use cairn_store::limits::record_bytes_max;
use cairn_types::DAY_MS;

/// Shortest log of an OSD's store. The longest change takes a quarter of it, so that the limit is the same on
/// all copies.
pub const LOG_BYTES_MIN: u64 = 16 << 20;

/// Settings of an OSD. The daemon uses [`Config::default`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Config {
    /// Settings of each group.
    pub pg: cairn_pg::Config,
    /// Log entries that each group keeps at least, however little index space the store has. They let copies
    /// that were briefly absent recover by log.
    pub log_entries_least: usize,
    /// Limit of unanswered client operations over all groups; beyond it the reply is BUSY. A client has at
    /// most 1,024 in flight: an eighth, which is also one group's share. One client may have a quarter.
    pub client_ops_max: usize,
    /// Limit of the bytes that those operations brought or read. They stay in memory until every copy has
    /// them, or until they are sent. A client has at most 64 MiB in flight. Groups and clients have the same
    /// shares as of `client_ops_max`.
    pub client_bytes_max: usize,
    /// Limit of client operations that wait for a newer map; beyond it, or beyond an eighth of
    /// `client_bytes_max`, the reply is BUSY.
    pub waiting_for_map_max: usize,
    /// Limit of OSD messages that wait for a newer map or for a removal to end. Beyond it the connection is
    /// closed, and unacknowledged messages are resent over the next one.
    pub waiting_messages_max: usize,
    /// Largest record, in bytes, that every OSD's store in the cluster accepts. A change is checked against
    /// it before it is replicated. No store may accept less, so an OSD does not start on a store whose log is
    /// shorter than [`LOG_BYTES_MIN`].
    pub record_bytes_max: usize,
    /// Memory for cached object states, bytes. Most states take about 250.
    pub cache_bytes_max: usize,
    /// Limit of notifications in progress over all objects; beyond it the reply is BUSY.
    pub notifies_max: usize,
    /// Longest time a notification waits for its watchers, milliseconds. Longer requested times are cut to
    /// this.
    pub notify_timeout_max_ms: u64,
    /// Time for which a watch outlives its client's connection, milliseconds. A live client reconnects within
    /// two seconds. Taking over the lock of a dead one takes at least this long.
    pub watch_reconnect_ms: u64,
    /// Interval between heartbeat pings to other OSDs, milliseconds.
    pub heartbeat_interval_ms: u64,
    /// Silence after which an OSD is reported to the monitors, milliseconds.
    pub heartbeat_grace_ms: u64,
    /// Least number of OSDs to ping, if there are so many: enough for two hosts to notice a failure even
    /// where few groups are shared. Ceph's value.
    pub heartbeat_peers_min: usize,
    /// Interval between beacons to the monitors, milliseconds.
    pub beacon_interval_ms: u64,
    /// Interval between reports to the mgr, milliseconds: the resolution of the rates it shows.
    pub report_interval_ms: u64,
    /// Time until the monitors are asked again to let this OSD boot, milliseconds.
    pub boot_retry_ms: u64,
    /// Longest time that a shutdown waits for the monitors to mark this OSD down, milliseconds. Otherwise the
    /// other OSDs detect it themselves.
    pub stop_timeout_ms: u64,
    /// Delay before another attempt to connect, milliseconds. Each refused attempt is reported.
    pub reconnect_ms: u64,
    /// Number of received messages after which an acknowledgement is sent. It is sent after `ack_delay_ms` at
    /// the latest.
    pub ack_every: u64,
    /// Longest time until a message is acknowledged, milliseconds. The sender keeps the message until then.
    pub ack_delay_ms: u64,
    /// Limit of groups that backfill from this OSD, and of groups that are backfilled to it. Ceph's value,
    /// which leaves most of the disk to clients.
    pub backfills_max: usize,
    /// Limit of groups that are backfilled to this OSD if they lack a copy. A disk takes more than one sender gives.
    pub restores_max: usize,
    /// Limit of groups that recover by log from this OSD, and of groups here that receive missing objects.
    /// Each moves two objects at a time, which makes ten: Ceph's value for flash. The objects stay in memory
    /// until their copies have them.
    pub recoveries_max: usize,
    /// Age of a group's last scrub from which on the next one may begin, milliseconds. Together with
    /// `scrub_within_ms` it is less than a week.
    pub scrub_after_ms: u64,
    /// Time for the scrub of all groups that this OSD leads, while clients are active, milliseconds.
    pub scrub_within_ms: u64,
    /// Share of the store, in millionths, from which on clients cannot write here whatever the map says. What
    /// peering and recovery write must still fit. Ceph's value.
    pub failsafe_full: u32,
    /// Time for which writes that do not fit wait for the map's full flag, milliseconds. Health thus warns
    /// operators before writes fail. The flag is set about a second after the OSD has reported. It is never
    /// set without a mgr, or where a small store lacks space only for a large write.
    pub full_told_ms: u64,
    /// Time without such writes after which the wait starts anew, milliseconds.
    pub full_forgotten_ms: u64,
    /// Share of the store, in millionths, from which on objects sent by other copies wait for space. It is
    /// above `failsafe_full`, so that a copy can be completed although clients have written all that they
    /// may.
    pub recovery_full: u32,
    /// Age of the oldest unanswered store request from which on this OSD reports itself dead, milliseconds.
    /// Disks made for RAID give up on a bad sector after 7 s; guests give up on their disk after 30 s.
    pub store_hangs_ms: u64,
    /// Age from which on the process ends, milliseconds. By then the kernel has given up on the request after
    /// 30 s and had as long again to reset the disk.
    pub store_dead_ms: u64,
    /// Interval between small test writes to the store while this OSD is kept down, milliseconds. They are a
    /// negligible load.
    pub measure_interval_ms: u64,
    /// Age from which on an operation counts as slow, milliseconds. Ceph's value.
    pub slow_op_ms: u64,
    /// Epochs between two maps that are stored whole, while half of the index is free.
    pub full_map_interval: u32,
    /// Time without a write after which a PG folds all that it has replicated, milliseconds.
    pub fold_quiet_ms: u64,
    /// Start of the names of the objects that are folded. Metadata of images stays replicated.
    pub fold_prefix: &'static str,
    /// Whether objects are folded even if their shards take more space than their replicas.
    pub folds_thin_objects: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            pg: cairn_pg::Config::default(),
            log_entries_least: 1_024,
            client_ops_max: 8_192,
            client_bytes_max: 512 << 20,
            waiting_for_map_max: 1_024,
            waiting_messages_max: 4_096,
            record_bytes_max: record_bytes_max(LOG_BYTES_MIN),
            cache_bytes_max: 64 << 20,
            notifies_max: 1_024,
            notify_timeout_max_ms: 30_000,
            watch_reconnect_ms: 5_000,
            heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
            heartbeat_grace_ms: HEARTBEAT_GRACE_MS,
            heartbeat_peers_min: 10,
            beacon_interval_ms: BEACON_INTERVAL_MS,
            report_interval_ms: 2_000,
            boot_retry_ms: 1_000,
            stop_timeout_ms: 3_000,
            reconnect_ms: 250,
            ack_every: 64,
            ack_delay_ms: 100,
            backfills_max: 1,
            restores_max: 3,
            recoveries_max: 5,
            scrub_after_ms: 2 * DAY_MS,
            scrub_within_ms: 4 * DAY_MS,
            failsafe_full: 970_000,
            full_told_ms: 5_000,
            full_forgotten_ms: 60_000,
            recovery_full: 985_000,
            store_hangs_ms: 8_000,
            store_dead_ms: 60_000,
            measure_interval_ms: 2_000,
            slow_op_ms: 30_000,
            full_map_interval: 64,
            fold_quiet_ms: 30_000,
            fold_prefix: super::space::admission::IMAGE_DATA_PREFIX,
            folds_thin_objects: false,
        }
    }
}
