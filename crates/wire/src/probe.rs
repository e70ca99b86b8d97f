//! Measurements that an OSD makes on its machine, for benchmarks and operators.

use crate::List;
use cairn_types::{ClientKey, ObjectId, OsdCounters, OsdId, PgId, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};

/// Maximum duration of a measurement in milliseconds.
pub const PROBE_MS_MAX: u32 = 10_000;
/// Most operations in a [`ProbeReply::SlowOps`].
pub const SLOW_OPS_MAX: usize = 32;

/// Request for a measurement by an OSD. A connection carries one at a time; the reply is [`ProbeReply`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Probe {
    /// Counters and resource usage since the OSD started.
    Usage,
    /// Speed of the OSD's device without the store, by direct I/O.
    Disk {
        /// Duration of all measurements together in milliseconds, at most [`PROBE_MS_MAX`].
        for_ms: u32,
    },
    /// Speed of the network to another OSD.
    Link {
        /// Number of the other OSD.
        to: OsdId,
        /// Duration in milliseconds, at most [`PROBE_MS_MAX`].
        for_ms: u32,
    },
    /// The slowest operations that have arrived since this time.
    #[serde(with = "VariantSince::<4>")]
    SlowOps(Timestamp),
}

/// Reply to a [`Probe`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProbeReply {
    /// Result of [`Probe::Usage`].
    Usage(OsdUsage),
    /// Result of [`Probe::Disk`].
    Disk(List<DiskSpeed>),
    /// Result of [`Probe::Link`].
    Link(LinkSpeed),
    /// The OSD did not measure.
    Refused {
        /// Reason in one sentence.
        why: String,
    },
    /// Result of [`Probe::SlowOps`], the slowest first.
    #[serde(with = "VariantSince::<4>")]
    SlowOps(List<SlowOp>),
}

/// A client's operation, with the microseconds that it has waited for each cause.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlowOp {
    pub arrived: Timestamp,
    /// Whether it is still unanswered.
    pub is_pending: bool,
    pub client: ClientKey,
    pub is_write: bool,
    pub bytes: u64,
    pub pg: PgId,
    pub object: ObjectId,
    /// Since the client first sent it, to an OSD that then hung, failed or refused it.
    pub resend_us: u64,
    /// For its client's turn, and for earlier operations on its object.
    pub queue_us: u64,
    /// For its PG to peer, or for its object to be recovered.
    pub recovery_us: u64,
    /// For the OSD's own store.
    pub disk_us: u64,
    /// For other OSDs, beyond that.
    pub peer_us: u64,
    /// The OSD that answered last.
    pub peer: Option<OsdId>,
}

impl SlowOp {
    pub fn total_us(&self) -> u64 {
        cairn_types::saturating_sum(
            [self.resend_us, self.queue_us, self.recovery_us, self.disk_us, self.peer_us].into_iter(),
        )
    }
}

/// Counters of an OSD since it started, and processor time of its machine since that booted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OsdUsage {
    /// CPU time of the OSD process, user and system, in microseconds.
    pub cpu_us: u64,
    /// Busy time of all processors of the machine, in kernel ticks. On a virtual machine this includes time
    /// stolen by the host.
    pub busy_ticks: u64,
    /// Idle time of all processors, in kernel ticks.
    pub idle_ticks: u64,
    /// Totals of the OSD's operations.
    pub counters: OsdCounters,
}

/// Result of one load on a device. Writes count once they are durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskSpeed {
    /// Whether the load writes; otherwise it reads.
    pub is_write: bool,
    /// Size of each operation in bytes.
    pub block_len: u32,
    /// Number of concurrent operations.
    pub depth: u32,
    /// Number of completed operations.
    pub ops: u64,
    /// Duration in microseconds.
    pub elapsed_us: u64,
}

/// Speed of the network between two processes. The connection is authenticated and encrypted, like all
/// connections in cairn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LinkSpeed {
    /// Median round-trip time of a small message in microseconds.
    pub round_trip_us: u32,
    /// Throughput of one connection in one direction, in bytes per second.
    pub bytes_per_s: u64,
}
