//! Counts what one OSD does for a small operation when it holds much data.

use crate::cluster::{Cluster, Shape};
use crate::meter;
use crate::{LOADS, Load, OBJECT_BYTES, run};
use cairn_core::kit::Rng;
use cairn_store::device::sim::SimStats;
use cairn_store::engine::Counters;

/// Writes before the count. They fill the store's log and those of the groups.
const WARM_WRITES: u64 = 400_000;
/// Reads before the count. They fill the cache.
const WARM_READS: u64 = 200_000;
const WRITES: Load = Load { ops: 65_536, ..LOADS[0] };
const READS: Load = Load { ops: 16_384, batch: 1, ..LOADS[1] };

/// Each count with its limits: without a snapshot, and when almost each write is the first to its block after one.
const LIMITS: [(&str, [f64; 2]); 8] = [
    ("write: device writes", [1.3, 1.3]),
    ("write: KiB written", [10.0, 12.0]),
    ("write: KiB of these to the index", [1.5, 3.3]),
    ("write: device reads", [0.2, 0.4]),
    ("write: KiB read", [1.2, 2.5]),
    ("write: share on the general path", [0.03, 0.03]),
    ("read: device reads", [2.0, 2.4]),
    ("read: device reads in sequence", [1.02, 1.85]),
];

/// Prints the counts for an OSD with so many GiB of data. Returns those that exceed their limit.
pub fn measure(gib: u64, has_snapshot: bool) -> Vec<&'static str> {
    let shape = Shape {
        osds: 1,
        pgs: 128,
        objects: (gib << 30) / OBJECT_BYTES,
        store_bytes: (gib << 30) / 8 * 9 + (3 << 30),
        // What an OSD of 8 TB gets in a machine of 128 GiB.
        index_cache_bytes: (gib.max(64) << 20) as usize,
    };
    let (mut cluster, mut rng) = (Cluster::start(shape), Rng::new(1));
    cluster.fill();
    if has_snapshot {
        cluster.snapshot();
    }
    run(&mut cluster, &mut rng, Load { ops: WARM_WRITES, ..WRITES });
    run(&mut cluster, &mut rng, Load { ops: WARM_READS, ..LOADS[1] });
    meter::begin();
    let counts = count(&mut cluster, &mut rng);
    meter::end();

    println!("write: operations\t{}\nread: operations\t{}", WRITES.ops, READS.ops);
    let mut risen = Vec::new();
    for ((name, limits), count) in LIMITS.into_iter().zip(counts) {
        println!("{name}\t{count:.2}");
        risen.extend((count > limits[usize::from(has_snapshot)]).then_some(name));
    }
    println!("decoded entries: MiB\t{}", cluster.nodes[0].cached_mib());
    let (mib, start) = cluster.nodes.remove(0).restart();
    println!("start after a kill: MiB read\t{mib}\nstart after a kill: seconds\t{start:.1}");
    risen
}

/// Runs writes and reads. Returns their counts in the order of [`LIMITS`].
fn count(cluster: &mut Cluster, rng: &mut Rng) -> [f64; LIMITS.len()] {
    let stats = |cluster: &Cluster| cluster.nodes[0].medium.stats();
    let stored = cluster.nodes[0].counters();
    let (before, paths) = (stats(cluster), cluster.nodes[0].osd.path_counts());
    meter::counted(&mut || run(cluster, rng, WRITES));
    let SimStats { reads, read_bytes, writes, written_bytes, .. } = stats(cluster);
    let fast_writes = cluster.nodes[0].osd.path_counts().fast_writes - paths.fast_writes;
    let Counters { log_bytes, writeback_bytes, .. } = cluster.nodes[0].counters();
    let data_bytes = log_bytes - stored.log_bytes + writeback_bytes - stored.writeback_bytes;
    let each = |sum: u64| sum as f64 / WRITES.ops as f64;

    let rounds = cluster.nodes[0].read_rounds();
    meter::counted(&mut || run(cluster, rng, READS));
    let each_read = |sum: u64| sum as f64 / READS.ops as f64;
    [
        each(writes - before.writes),
        each(written_bytes - before.written_bytes) / 1024.0,
        each(written_bytes - before.written_bytes - data_bytes) / 1024.0,
        each(reads - before.reads),
        each(read_bytes - before.read_bytes) / 1024.0,
        1.0 - each(fast_writes),
        each_read(stats(cluster).reads - reads),
        each_read(cluster.nodes[0].read_rounds() - rounds),
    ]
}
