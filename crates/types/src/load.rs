//! Who causes the load: what OSDs count by pool, image and client, and the rates that the mgr makes of it.

use crate::{EntityName, Latencies, PoolId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Bytes that cost an OSD about as much as an operation itself.
pub const OP_COST_BYTES: u64 = 16 << 10;

/// An image as the names of its objects show it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ImageKey {
    pub pool: PoolId,
    pub namespace: String,
    pub id: String,
}

/// One running client.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClientKey {
    /// The name of its key.
    pub entity: EntityName,
    /// Its host name, or else its address.
    pub host: String,
    pub session: u64,
}

impl fmt::Display for ClientKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.entity, self.host)
    }
}

/// Answered reads, or writes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Transfers {
    pub bytes: u64,
    /// From arrival to reply.
    pub latency: Latencies,
}

impl Transfers {
    /// Their weight in the order of the busiest.
    pub fn cost(&self) -> u64 {
        self.latency.count().saturating_mul(OP_COST_BYTES).saturating_add(self.bytes)
    }

    /// Adds others, `times` over.
    pub fn merge(&mut self, other: &Transfers, times: u64) {
        self.bytes = self.bytes.saturating_add(other.bytes.saturating_mul(times));
        self.latency.merge(&other.latency, times);
    }
}

/// What one client has done with one image.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadPart {
    pub pool: PoolId,
    /// Namespace and id. `None` for other objects, and for the sum of the parts that are not listed.
    pub image: Option<(String, String)>,
    /// `None` for that sum.
    pub client: Option<ClientKey>,
    pub reads: Transfers,
    pub writes: Transfers,
}

/// The load of an OSD since its last report.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LoadReport {
    /// Length of that period, milliseconds.
    pub span_ms: u64,
    pub parts: Vec<LoadPart>,
}

impl LoadReport {
    /// The most parts with a client in a report. All reports of a cluster together stay small enough for the mgr.
    pub fn parts_max(osds: usize) -> usize {
        (16_384 / osds.max(1)).clamp(32, 512)
    }
}

/// Reads or writes over the last few seconds. Latencies are in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rate {
    /// Operations in 1,000 seconds, so that a slow client does not look idle.
    pub ops_per_ks: u64,
    pub bytes_per_s: u64,
    pub mean_us: u64,
    pub p50_us: u64,
    pub p99_us: u64,
}

impl Rate {
    pub fn ops_per_s(&self) -> f64 {
        self.ops_per_ks as f64 / 1_000.0
    }
}

/// The load of a pool, an image or a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    pub read: Rate,
    pub write: Rate,
}

/// One of the busiest images.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImageLoad {
    pub key: ImageKey,
    /// Its name, once the mgr has looked it up.
    pub name: Option<String>,
    pub load: Load,
    /// Its busiest clients.
    pub clients: Vec<ClientKey>,
}

/// The load of all pools that have any, and of the busiest images and clients in that order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterLoad {
    pub pools: BTreeMap<PoolId, Load>,
    pub images: Vec<ImageLoad>,
    pub clients: Vec<(ClientKey, Load)>,
}
