//! Who causes the load, what the cluster log says, and why operations were slow.

use cairn_mon_api::log::Entry;
use cairn_types::Load;
use cairn_wire::probe;
use serde::Serialize;
use utoipa::ToSchema;

/// The load of an image, a pool or a client in the last ten seconds. Latencies are measured at the OSDs.
#[derive(Debug, Serialize, ToSchema)]
pub struct Consumer {
    /// `POOL/IMAGE`, `POOL`, or `KEY@HOST`. An image whose name is not known yet has `id:` and its id.
    pub name: String,
    /// The busiest clients of an image, as `KEY@HOST`.
    pub clients: Vec<String>,
    pub read_ops_per_s: f64,
    pub write_ops_per_s: f64,
    pub read_bytes_per_s: u64,
    pub write_bytes_per_s: u64,
    pub read_p50_us: u64,
    pub read_p99_us: u64,
    pub write_p50_us: u64,
    pub write_p99_us: u64,
}

impl Consumer {
    pub fn new(name: String, clients: Vec<String>, Load { read, write }: Load) -> Consumer {
        Consumer {
            name,
            clients,
            read_ops_per_s: read.ops_per_s(),
            write_ops_per_s: write.ops_per_s(),
            read_bytes_per_s: read.bytes_per_s,
            write_bytes_per_s: write.bytes_per_s,
            read_p50_us: read.p50_us,
            read_p99_us: read.p99_us,
            write_p50_us: write.p50_us,
            write_p99_us: write.p99_us,
        }
    }
}

/// The pools that have load, and the busiest images and clients in that order.
#[derive(Debug, Serialize, ToSchema)]
pub struct Loads {
    pub images: Vec<Consumer>,
    pub pools: Vec<Consumer>,
    pub clients: Vec<Consumer>,
}

/// An entry of the cluster log.
#[derive(Debug, Serialize, ToSchema)]
pub struct Event {
    /// Later entries have higher numbers.
    pub id: u64,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// `info`, `warning` or `error`.
    #[schema(value_type = String)]
    pub level: cairn_mon_api::log::Importance,
    /// `cluster`, `health`, `mon`, `mgr`, `osd`, `pool`, `flags`, `node` or `vm`.
    pub source: String,
    pub text: String,
}

impl From<(u64, Entry)> for Event {
    fn from((id, entry): (u64, Entry)) -> Event {
        let (source, text) = (entry.source.to_string(), entry.message());
        Event { id, time_ms: entry.at.0, level: entry.importance, source, text }
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} [{}] {}: {}",
            cairn_types::Timestamp(self.time_ms),
            self.level.mark(),
            self.source,
            self.text
        )
    }
}

/// A slow operation, with the microseconds that it has waited for each cause.
#[derive(Debug, Serialize, ToSchema)]
pub struct SlowOp {
    pub osd: i32,
    /// Its arrival, in milliseconds since 1970.
    pub time_ms: u64,
    /// Whether it is still unanswered.
    pub pending: bool,
    /// `KEY@HOST`.
    pub client: String,
    /// `read` or `write`.
    pub kind: &'static str,
    pub bytes: u64,
    pub pg: String,
    /// `POOL/IMAGE`, or else `POOL/OBJECT`.
    pub target: String,
    pub total_us: u64,
    /// The longest stage: `resend`, `queue`, `recovery`, `disk` or `peer`.
    pub cause: &'static str,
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
    /// The OSD that it waited for last, if that is known.
    pub peer: Option<i32>,
}

impl SlowOp {
    pub fn new(osd: i32, target: String, op: &probe::SlowOp) -> SlowOp {
        let probe::SlowOp { resend_us, queue_us, recovery_us, disk_us, peer_us, .. } = *op;
        let stages = [
            (resend_us, "resend"),
            (queue_us, "queue"),
            (recovery_us, "recovery"),
            (disk_us, "disk"),
            (peer_us, "peer"),
        ];
        SlowOp {
            osd,
            time_ms: op.arrived.0,
            pending: op.is_pending,
            client: op.client.to_string(),
            kind: if op.is_write { "write" } else { "read" },
            bytes: op.bytes,
            pg: op.pg.to_string(),
            target,
            total_us: op.total_us(),
            cause: stages.into_iter().max().unwrap_or_default().1,
            resend_us,
            queue_us,
            recovery_us,
            disk_us,
            peer_us,
            peer: op.peer.map(|osd| osd.0),
        }
    }
}

/// The slowest operations, the slowest first.
#[derive(Debug, Serialize, ToSchema)]
pub struct SlowOps {
    pub operations: Vec<SlowOp>,
    /// Why OSDs that are up have not answered.
    pub warnings: Vec<String>,
}

/// One `rbd_qos_*` setting in force.
#[derive(Debug, Serialize, ToSchema)]
pub struct Limit {
    /// Such as `iops_limit` or `write_bps_burst`.
    pub name: String,
    /// 0 for no limit.
    pub value: u64,
    /// `image` or `pool`.
    pub source: &'static str,
}

/// The limits of the image with this id, or of the pool.
pub async fn limits(pool: &cairn_client::Pool, image: Option<&str>) -> anyhow::Result<Vec<Limit>> {
    let mut all = std::collections::BTreeMap::new();
    for (source, id) in [("pool", None)].into_iter().chain(image.map(|id| ("image", Some(id)))) {
        let found = cairn_client::image::limits(pool, id).await?;
        all.extend(found.into_iter().map(|(name, value)| (name.clone(), Limit { name, value, source })));
    }
    Ok(all.into_values().collect())
}
