//! All metrics. The page for Prometheus, the dashboard and the alert rules are made from this list, so they cannot
//! name a metric that does not exist.

use cairn_types::PgState;
use std::fmt;

/// Beginning of all names.
pub(super) const PREFIX: &str = "cairn";

/// How a metric changes over time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// It has any value.
    Gauge,
    /// It only grows, until its daemon restarts.
    Counter,
    /// Counters of durations by class.
    Histogram,
}

/// A metric. It prints as the name that its values have at Prometheus.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Metric {
    /// Name without the prefix, and without the ending that counters get.
    pub name: &'static str,
    /// How it changes.
    pub kind: Kind,
    /// Names of its labels.
    pub labels: &'static [&'static str],
    /// Description for people, with the unit.
    pub help: &'static str,
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ending = match self.kind {
            Kind::Gauge => "",
            Kind::Counter => "_total",
            Kind::Histogram => "_bucket",
        };
        write!(f, "{PREFIX}_{}{ending}", self.name)
    }
}

macro_rules! metrics {
    ($($id:ident = $kind:ident $name:literal [$($label:literal)*] $help:literal;)*) => {
        $(
            #[doc = $help]
            pub const $id: Metric = Metric { name: $name, kind: Kind::$kind, labels: &[$($label),*], help: $help };
        )*

        /// All metrics but those of [`pg_state`].
        #[cfg(test)]
        pub const ALL: &[Metric] = &[$($id),*];
    };
}

// Those that Ceph has, too, keep its names and labels, so that its dashboards and alerts need only another prefix.
metrics! {
    MGR_STATUS = Gauge "mgr_status" ["cairn_daemon"] "1 on the active mgr";
    HEALTH_STATUS = Gauge "health_status" [] "0 HEALTH_OK, 1 HEALTH_WARN, 2 HEALTH_ERR or no answer from the monitors";
    HEALTH_DETAIL = Gauge "health_detail" ["name" "severity"] "1 for each failed health check";

    MON_QUORUM_STATUS = Gauge "mon_quorum_status" ["cairn_daemon"] "1 for a monitor in the quorum";
    MON_LEADER = Gauge "mon_leader" ["cairn_daemon"] "1 for the leading monitor";
    MON_MAP_EPOCH = Gauge "mon_map_epoch" [] "Epoch of the monitor map";

    OSD_MAP_EPOCH = Gauge "osd_map_epoch" [] "Epoch of the OSD map";
    OSD_FLAG = Gauge "osd_flag" ["flag"] "1 for each flag of the cluster that is set";
    OSD_UP = Gauge "osd_up" ["cairn_daemon"] "1 for an OSD that is up";
    OSD_IN = Gauge "osd_in" ["cairn_daemon"] "1 for an OSD that is in";
    OSD_WEIGHT = Gauge "osd_weight" ["cairn_daemon"] "Reweight of an OSD";
    OSD_STAT_BYTES = Gauge "osd_stat_bytes" ["cairn_daemon"] "Size of an OSD's store";
    OSD_STAT_BYTES_USED = Gauge "osd_stat_bytes_used" ["cairn_daemon"] "Bytes in use on an OSD";
    OSD_METADATA_BYTES = Gauge "osd_metadata_bytes" ["cairn_daemon"] "Bytes set aside for metadata on an OSD";
    OSD_NUMPG = Gauge "osd_numpg" ["cairn_daemon"] "Placement groups on an OSD";
    OSD_SLOW_OPS = Gauge "osd_slow_ops" ["cairn_daemon"] "Slow operations";
    OSD_COMMIT_LATENCY_MS = Gauge "osd_commit_latency_ms" ["cairn_daemon"] "Mean time until a change is durable on an OSD";
    OSD_APPLY_LATENCY_MS = Gauge "osd_apply_latency_ms" ["cairn_daemon"] "Mean time of a write since the OSD started";
    OSD_METADATA_REPAIRS = Counter "osd_metadata_repairs" ["cairn_daemon"] "Damaged blocks of superblocks, log and index that an OSD has repaired";
    OSD_OP_R = Counter "osd_op_r" ["cairn_daemon"] "Read operations of clients";
    OSD_OP_W = Counter "osd_op_w" ["cairn_daemon"] "Write operations of clients";
    OSD_OP_R_OUT_BYTES = Counter "osd_op_r_out_bytes" ["cairn_daemon"] "Bytes read by clients";
    OSD_OP_W_IN_BYTES = Counter "osd_op_w_in_bytes" ["cairn_daemon"] "Bytes written by clients";
    OSD_RECOVERY_OPS = Counter "osd_recovery_ops" ["cairn_daemon"] "Objects recovered";
    OSD_RECOVERY_BYTES = Counter "osd_recovery_bytes" ["cairn_daemon"] "Bytes recovered";
    OSD_OP_R_LATENCY = Histogram "osd_op_r_latency_seconds" ["cairn_daemon"] "Latency of reads, from arrival to reply";
    OSD_OP_W_LATENCY = Histogram "osd_op_w_latency_seconds" ["cairn_daemon"] "Latency of writes, from arrival to reply";

    CLUSTER_TOTAL_BYTES = Gauge "cluster_total_bytes" [] "Size of all stores";
    CLUSTER_TOTAL_USED_BYTES = Gauge "cluster_total_used_bytes" [] "Bytes in use on all stores";
    NUM_OBJECT_COPIES = Gauge "num_object_copies" [] "Copies of objects that there should be";
    NUM_OBJECTS_DEGRADED = Gauge "num_objects_degraded" [] "Missing copies of objects";
    NUM_OBJECTS_MISPLACED = Gauge "num_objects_misplaced" [] "Copies that must move to another OSD";
    NUM_OBJECTS_UNFOUND = Gauge "num_objects_unfound" [] "Objects without a known copy";

    PG_TOTAL = Gauge "pg_total" ["pool_id"] "Placement groups";
    PG_UNFOUND = Gauge "pg_unfound" ["pool_id"] "Placement groups in recovery_unfound or backfill_unfound";
    PG_UNKNOWN = Gauge "pg_unknown" ["pool_id"] "Placement groups without a report";

    POOL_METADATA = Gauge "pool_metadata" ["pool_id" "name" "type" "application"] "1 for each pool";
    POOL_SIZE = Gauge "pool_size" ["pool_id"] "Copies that a pool keeps of each object";
    POOL_MIN_SIZE = Gauge "pool_min_size" ["pool_id"] "Copies of an object that must be up for I/O";
    POOL_OBJECTS = Gauge "pool_objects" ["pool_id"] "Objects in a pool";
    POOL_STORED = Gauge "pool_stored" ["pool_id"] "Bytes stored by clients in a pool";
    POOL_CODED_BYTES = Gauge "pool_coded_bytes" ["pool_id"] "Bytes of a pool that are erasure-coded";
    POOL_REPLICATED_BYTES = Gauge "pool_replicated_bytes" ["pool_id"] "Bytes of a pool that are replicated";
    POOL_FOLDING_PGS = Gauge "pool_folding_pgs" ["pool_id"] "Placement groups with data to fold or unfold";
    POOL_BYTES_USED = Gauge "pool_bytes_used" ["pool_id"] "Bytes used by a pool with all copies";
    POOL_SAVED_BYTES = Gauge "pool_saved_bytes" ["pool_id"] "Bytes that coding and compression save against replicas";
    POOL_PROVISIONED_BYTES = Gauge "pool_provisioned_bytes" ["pool_id"] "Sum of the sizes of the images in a pool";
    POOL_QUOTA_BYTES = Gauge "pool_quota_bytes" ["pool_id"] "Quota of a pool in bytes; 0 for none";
    POOL_QUOTA_OBJECTS = Gauge "pool_quota_objects" ["pool_id"] "Quota of a pool in objects; 0 for none";
    POOL_OPS_RATE = Gauge "pool_ops_per_second" ["pool_id" "direction"] "Operations on a pool: read or write";
    POOL_BYTES_RATE = Gauge "pool_bytes_per_second" ["pool_id" "direction"] "Throughput of a pool: read or write";
    POOL_LATENCY = Gauge "pool_latency_seconds" ["pool_id" "direction" "percentile"] "Latency of a pool at the OSDs: percentile 50 or 99";

    IMAGE_OPS_RATE = Gauge "image_ops_per_second" ["pool" "namespace" "image" "direction"] "Operations on one of the 200 busiest images";
    IMAGE_BYTES_RATE = Gauge "image_bytes_per_second" ["pool" "namespace" "image" "direction"] "Throughput of one of the 200 busiest images";
    IMAGE_LATENCY = Gauge "image_latency_seconds" ["pool" "namespace" "image" "direction" "percentile"] "Latency of one of the 200 busiest images at the OSDs";
    CLIENT_OPS_RATE = Gauge "client_ops_per_second" ["key" "host" "direction"] "Operations of the 100 busiest clients, by key and host";
    CLIENT_BYTES_RATE = Gauge "client_bytes_per_second" ["key" "host" "direction"] "Throughput of the 100 busiest clients, by key and host";

    NODE_METADATA = Gauge "node_metadata" ["node" "address" "version" "kernel"] "1 for each machine";
    NODE_UP = Gauge "node_up" ["node"] "1 for a machine whose node agent reports, 0 after 30 s without a report";
    NODE_MAINTENANCE = Gauge "node_maintenance" ["node"] "1 for a machine that is being serviced";
    NODE_SAFE_TO_STOP = Gauge "node_safe_to_stop" ["node"] "1 for a machine without which the cluster serves";
    NODE_PROCESSORS = Gauge "node_processors" ["node"] "Processors of a machine";
    NODE_LOAD = Gauge "node_load" ["node"] "Mean number of processes that ran or waited in the last minute";
    NODE_MEMORY_BYTES = Gauge "node_memory_bytes" ["node"] "Memory of a machine";
    NODE_MEMORY_AVAILABLE_BYTES = Gauge "node_memory_available_bytes" ["node"] "Memory that programs can still get";
    NODE_CLOCK_AHEAD = Gauge "node_clock_ahead_seconds" ["node"] "By how much a machine's clock is ahead of the leading monitor's";
    NODE_DISK_BYTES = Gauge "node_disk_bytes" ["node" "device" "state"] "Size of a disk that is empty, has data, or is in use";
    NODE_DISK_PASSED = Gauge "node_disk_smart_passed" ["node" "device"] "Whether a disk's SMART status is good";
    NODE_DISK_WEAR = Gauge "node_disk_wear_ratio" ["node" "device"] "Used share of a disk's rated endurance";
    NODE_DISK_ERRORS = Gauge "node_disk_media_errors" ["node" "device"] "Errors that a disk could not correct";
    NODE_DISK_CELSIUS = Gauge "node_disk_temperature_celsius" ["node" "device"] "Temperature of a disk";
    NODE_SYSTEM_FREE = Gauge "node_system_disk_free_bytes" ["node"] "Free space for a machine's data directory";
    NODE_CPU = Gauge "node_cpu_usage_ratio" ["node"] "Use of all processors of a machine, 0 to 1";
    NODE_DISK_RATE = Gauge "node_disk_bytes_per_second" ["node" "direction"] "Throughput of a machine's disks: read or write";
    NODE_NETWORK_RATE = Gauge "node_network_bytes_per_second" ["node" "direction"] "Throughput of a machine's network cards: in or out";
    NODE_AVAILABILITY = Gauge "node_availability_ratio" ["node" "last"] "Share of the last day, week, month or year that a machine was up, without planned stops";

    VM_STATUS = Gauge "vm_status" ["vm" "node" "state"] "1 for each VM, with its machine and state";
    VM_WANTED = Gauge "vm_wanted" ["vm"] "1 for a VM that is to run";
    VM_RUNNING = Gauge "vm_running" ["vm"] "1 for a VM that runs";
    VM_STATE_TIME = Gauge "vm_state_time_seconds" ["vm"] "Time since which a VM is in its state, as seconds since 1970";
    VM_FAILOVER_TIME = Gauge "vm_failover_time_seconds" ["vm" "node"] "Time at which a VM ran again after its last failure, as seconds since 1970";
    VM_FAILOVER_DURATION = Gauge "vm_failover_duration_seconds" ["vm" "node"] "Time from the last failure of a VM until it ran again";
    VM_BACKUP_TIME = Gauge "vm_backup_time_seconds" ["vm" "target"] "Time of a VM's newest restorable backup, as seconds since 1970; 0 for none";
    VM_BACKUPS_DAMAGED = Gauge "vm_backups_damaged" ["vm" "target"] "Backups of a VM that cannot be restored";
    VM_CPU = Gauge "vm_cpu_usage_ratio" ["vm"] "Use of all processors of a VM, 0 to 1";
    VM_DISK_RATE = Gauge "vm_disk_bytes_per_second" ["vm" "direction"] "Throughput of a VM's disks: read or write";
    VM_NETWORK_RATE = Gauge "vm_network_bytes_per_second" ["vm" "direction"] "Throughput of a VM's network cards: in or out";
    VM_AVAILABILITY = Gauge "vm_availability_ratio" ["vm" "last"] "Share of the last day, week, month or year that a VM was up, without planned stops";
    VM_MEMORY_BYTES = Gauge "vm_memory_bytes" ["vm"] "Memory of a running VM";
    VM_MEMORY_USED_BYTES = Gauge "vm_memory_used_bytes" ["vm"] "Memory that a VM uses";
    VM_AGENT_UP = Gauge "vm_agent_up" ["vm"] "1 for a running VM whose guest agent answers";

    TASKS = Gauge "tasks" ["state"] "Tasks of machines that the cluster keeps";
    CERTIFICATE_EXPIRY_TIME = Gauge "certificate_expiry_time_seconds" ["name"] "Time at which the certificate of a client or daemon expires, as seconds since 1970";
}

/// Name of the metric that counts the placement groups with this word in their state.
pub fn pg_state(word: PgState) -> String {
    format!("pg_{word}")
}
