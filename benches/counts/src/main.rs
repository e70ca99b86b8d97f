//! Counts what three OSDs do for one operation, and fails if a count has risen (`docs/benchmarks.md`).
//!
//! With a number as its argument it counts [one OSD with so many GiB](large). `benches/counts/run` adds the instructions.

mod cluster;
mod large;
mod meter;
mod node;

use bytes::Bytes;
use cairn_core::kit::Rng;
use cairn_wire::Payload;
use cairn_wire::op::OpKind;
use cluster::{Cluster, Shape};
use node::Node;

const SMALL: Shape =
    Shape { osds: 3, pgs: 4, objects: 32, store_bytes: 1 << 30, index_cache_bytes: 128 << 20 };
const OBJECT_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    is_write: bool,
    len: u64,
    /// Operations that arrive together.
    batch: u64,
    ops: u64,
    /// Most allocations and device requests for one operation.
    limits: [f64; 2],
}

/// Allocations for each write with which a debug build checks the fast encodings.
const CHECKS: f64 = if cfg!(debug_assertions) { 6.3 } else { 0.0 };

const LOADS: [Load; 3] = [
    Load {
        name: "write-4k",
        is_write: true,
        len: 4 << 10,
        batch: 16,
        ops: 4096,
        limits: [7.2 + CHECKS, 2.75],
    },
    Load { name: "read-4k", is_write: false, len: 4 << 10, batch: 16, ops: 4096, limits: [6.5, 1.0] },
    Load {
        name: "write-64k",
        is_write: true,
        len: 64 << 10,
        batch: 1,
        ops: 512,
        limits: [42.0 + CHECKS, 9.3],
    },
];

/// Runs a load at random offsets, and then the work that it has left to the stores.
fn run(cluster: &mut Cluster, rng: &mut Rng, Load { is_write, len, batch, ops, .. }: Load) {
    let (data, objects) = (meter::uncounted(|| Bytes::from(vec![0; len as usize])), cluster.shape.objects);
    for _ in 0..ops / batch {
        for _ in 0..batch {
            cluster.send(|| match (rng.below(objects), rng.below(OBJECT_BYTES / len) * len) {
                (object, offset) if is_write => {
                    (object, OpKind::Write { offset, len }, Payload::of(offset, data.clone()))
                }
                (object, offset) => (object, OpKind::Read { offset, len }, Payload::none()),
            });
        }
        cluster.settle();
    }
    if is_write {
        cluster.nodes.iter_mut().for_each(Node::checkpoint);
    }
}

fn device_requests(cluster: &Cluster) -> u64 {
    cluster.nodes.iter().map(|node| node.medium.stats()).map(|io| io.reads + io.writes + io.flushes).sum()
}

/// Prints the counts. Returns the loads that exceed a limit.
fn measure() -> Vec<&'static str> {
    let (mut cluster, mut rng, mut risen) = (Cluster::start(SMALL), Rng::new(1), Vec::new());
    cluster.fill();
    // Fills the logs of the groups, so that they are trimmed during the count.
    run(&mut cluster, &mut rng, Load { ops: 14_000, ..LOADS[0] });
    meter::begin();
    println!("load\toperations\tallocations\tdevice requests");
    for load in LOADS {
        let before = device_requests(&cluster);
        let allocations = meter::counted(&mut || run(&mut cluster, &mut rng, load));
        let counts =
            [allocations, device_requests(&cluster) - before].map(|sum| sum as f64 / load.ops as f64);
        println!("{}\t{}\t{:.2}\t{:.2}", load.name, load.ops, counts[0], counts[1]);
        risen
            .extend(counts.iter().zip(load.limits).any(|(count, limit)| *count > limit).then_some(load.name));
    }
    risen
}

fn main() -> Result<(), String> {
    let option = std::env::args().nth(2);
    let risen = match (std::env::args().nth(1).map(|gib| gib.parse()), option.as_deref()) {
        (None, _) => measure(),
        (Some(Ok(gib @ 1..=16_384)), None) => large::measure(gib, false),
        (Some(Ok(gib @ 64..=16_384)), Some("snapshot")) => large::measure(gib, true),
        _ => {
            return Err(
                "usage: counts [GIB [snapshot]], with 1 to 16384 GiB, or from 64 with a snapshot".into()
            );
        }
    };
    if risen.is_empty() { Ok(()) } else { Err(format!("counts above their limits: {}", risen.join(", "))) }
}

#[test]
fn no_count_has_risen() {
    assert_eq!(measure(), [""; 0]);
}
