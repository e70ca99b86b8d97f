//! Which figures are recorded.

use cairn_mon_api::NodeStatus;
use cairn_mon_api::load::{Counters, series_of};
use cairn_types::{Digest, ImageKey, Load, PoolId};
use std::collections::BTreeMap;

/// The part of the cluster that is all of it.
const CLUSTER: &str = "cluster";

/// The busiest images whose load is recorded at each moment.
const IMAGES_MAX: usize = 50;

/// One figure at one moment.
#[derive(Clone, PartialEq, Debug)]
pub struct Sample {
    /// A part of the cluster: `cluster`, a machine, an OSD, or a pool as `pool NAME`.
    pub of: String,
    /// Name of the figure. It ends with the unit.
    pub what: &'static str,
    /// The figure.
    pub value: f32,
}

/// All figures of this moment. `digest` has those of OSDs and pools, `nodes` those of machines. `pools` has the names of pools.
pub fn samples(
    digest: Option<&Digest>,
    pools: &BTreeMap<PoolId, String>,
    nodes: &[NodeStatus],
) -> Vec<Sample> {
    let mut samples = Vec::new();
    let mut add =
        |of: &str, what, value: f64| samples.push(Sample { of: of.to_owned(), what, value: value as f32 });
    for node in nodes.iter().filter(|node| !node.is_silent()) {
        let Some(report) = &node.report else { continue };
        add(node.name.as_str(), "load", f64::from(report.load_percent) / 100.0);
        let used = report.memory_bytes.saturating_sub(report.memory_available_bytes);
        add(node.name.as_str(), "memory_used_bytes", used as f64);
    }
    let Some(digest) = digest else { return samples };
    let io = &digest.io;
    let used = digest.osds.values().map(|osd| osd.used_bytes).fold(0, u64::saturating_add);
    for (what, value) in [
        ("read_ops_per_s", io.read_ops_per_s),
        ("write_ops_per_s", io.write_ops_per_s),
        ("read_bytes_per_s", io.read_bytes_per_s),
        ("write_bytes_per_s", io.write_bytes_per_s),
        ("recovery_bytes_per_s", io.recovery_bytes_per_s),
        ("used_bytes", used),
    ] {
        add(CLUSTER, what, value as f64);
    }
    for (osd, stat) in &digest.osds {
        add(&osd.to_string(), "used_bytes", stat.used_bytes as f64);
        add(&osd.to_string(), "commit_latency_us", f64::from(stat.commit_us));
    }
    for (pool, stat) in &digest.pools {
        if let Some(name) = pools.get(pool) {
            add(&format!("pool {name}"), "stored_bytes", stat.stored_bytes as f64);
        }
    }
    samples
}

/// The I/O of all pools and of the busiest images at this moment.
pub fn io_samples(digest: &Digest, pools: &BTreeMap<PoolId, String>) -> Vec<Sample> {
    let of_pools =
        pools.iter().map(|(id, name)| (format!("pool {name}"), digest.load.pools.get(id).copied()));
    let of_images = digest.load.images.iter().take(IMAGES_MAX).filter_map(|image| {
        let ImageKey { pool, namespace, .. } = &image.key;
        let (pool, slash) = (pools.get(pool)?, if namespace.is_empty() { "" } else { "/" });
        Some((format!("image {pool}{slash}{namespace}/{}", image.name.as_ref()?), Some(image.load)))
    });
    let each = |(of, load): (String, Option<Load>)| {
        let Load { read, write } = load.unwrap_or_default();
        let values = [
            ("read_ops_per_s", read.ops_per_s() as f32),
            ("write_ops_per_s", write.ops_per_s() as f32),
            ("read_bytes_per_s", read.bytes_per_s as f32),
            ("write_bytes_per_s", write.bytes_per_s as f32),
            ("read_p99_us", read.p99_us as f32),
            ("write_p99_us", write.p99_us as f32),
        ];
        values.map(|(what, value)| Sample { of: of.clone(), what, value })
    };
    of_pools.chain(of_images).flat_map(each).collect()
}

/// The load of all machines and VMs at this moment.
pub fn load_samples(nodes: &[NodeStatus]) -> Vec<Sample> {
    let rates = |of: &str, rates: &Counters| {
        let values = [
            ("cpu_percent", rates.cpu_percent() as f32),
            ("read_bytes_per_s", rates.read_bytes as f32),
            ("write_bytes_per_s", rates.write_bytes as f32),
            ("net_in_bytes_per_s", rates.net_in_bytes as f32),
            ("net_out_bytes_per_s", rates.net_out_bytes as f32),
        ];
        values.map(|(what, value)| Sample { of: of.to_owned(), what, value })
    };
    let mut samples = Vec::new();
    for (node, load) in nodes.iter().filter_map(|node| Some((node.name.as_str(), node.load()?))) {
        samples.extend(rates(node, &load.per_second));
        for guest in &load.guests {
            let of = series_of(guest.uuid);
            samples.extend(rates(&of, &guest.per_second));
            samples.push(Sample { of, what: "memory_used_bytes", value: guest.memory_used_bytes as f32 });
        }
    }
    samples
}
