//! Counts what three OSDs do for one operation, and fails if a count has risen (`docs/benchmarks.md`).
//!
//! `benches/counts/run` adds the instructions.

mod cluster;
mod meter;
mod node;

use bytes::Bytes;
use cairn_core::kit::Rng;
use cairn_wire::Payload;
use cairn_wire::op::OpKind;
use cluster::Cluster;
use node::Node;

const OBJECTS: u64 = 32;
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
        limits: [9.1 + CHECKS, 2.75],
    },
    Load { name: "read-4k", is_write: false, len: 4 << 10, batch: 16, ops: 4096, limits: [6.5, 1.0] },
    Load {
        name: "write-64k",
        is_write: true,
        len: 64 << 10,
        batch: 1,
        ops: 512,
        limits: [46.5 + CHECKS, 9.3],
    },
];

/// Runs a load at random offsets, and then the work that it has left to the stores.
fn run(cluster: &mut Cluster, rng: &mut Rng, Load { is_write, len, batch, ops, .. }: Load) {
    let data = meter::uncounted(|| Bytes::from(vec![1; len as usize]));
    for _ in 0..ops / batch {
        for _ in 0..batch {
            cluster.send(|| match (rng.below(OBJECTS), rng.below(OBJECT_BYTES / len) * len) {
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
    let (mut cluster, mut rng, mut risen) = (Cluster::start(), Rng::new(1), Vec::new());
    let whole = Payload::of(0, vec![2; OBJECT_BYTES as usize].into());
    for object in 0..OBJECTS {
        cluster.send(|| (object, OpKind::Write { offset: 0, len: OBJECT_BYTES }, whole.clone()));
        cluster.settle();
    }
    // Fills the logs of the groups, so that they are trimmed during the count.
    run(&mut cluster, &mut rng, Load { ops: 14_000, ..LOADS[0] });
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
    let risen = measure();
    if risen.is_empty() { Ok(()) } else { Err(format!("counts above their limits: {}", risen.join(", "))) }
}

#[test]
fn no_count_has_risen() {
    assert_eq!(main(), Ok(()));
}
