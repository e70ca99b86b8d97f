//! The figures of `docs/benchmarks.md`.

use crate::cluster::{Cluster, limits};
use cairn_balance::{Model, space};
use cairn_crush::layout::Layout;
use std::fs::read_to_string;
use std::time::Instant;

fn memory_mib(field: &str) -> u64 {
    let status = read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse::<u64>().unwrap() >> 10
}

fn cpu_ms() -> u64 {
    let times = read_to_string("/proc/thread-self/schedstat").unwrap();
    times.split(' ').next().unwrap().parse::<u64>().unwrap() / 1_000_000
}

fn measure<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let (begun, cpu, memory) = (Instant::now(), cpu_ms(), memory_mib("VmRSS:"));
    let result = work();
    let (ms, cpu, peak) = (begun.elapsed().as_millis(), cpu_ms() - cpu, memory_mib("VmHWM:"));
    println!("  {what}: {ms} ms, {cpu} ms of CPU; {memory} MiB before, peak so far {peak} MiB");
    result
}

#[test]
#[ignore = "a benchmark"]
fn rounds_for_thousands_of_osds() {
    for (hosts, pg_num) in [(100, 8192), (1000, 65_536)] {
        let mut cluster = Cluster::new(&vec![&[2, 2, 2, 2, 2, 4, 4, 4, 8, 8][..]; hosts]);
        for _ in 0..4 {
            cluster = cluster.with_pool(pg_num, 0.1);
        }
        let before = cluster.usable();
        println!("{} OSDs, {} PGs, {before:.1} % usable", cluster.sizes.len(), cluster.pgs.len());
        loop {
            let digest = cluster.digest();
            let plan = measure("round", || {
                let layout = Layout::of(&cluster.map).unwrap();
                let model =
                    Model::new(&cluster.map, &layout, &digest.osds, |pg| cluster.pgs.get(&pg)).unwrap();
                assert_eq!(model.next_pg_num(100), None);
                model.plan(limits())
            });
            if plan.sets.is_empty() {
                measure("df", || space::of_pools(&cluster.map, &digest).unwrap());
                break;
            }
            cluster.apply(&plan.sets);
            cluster.backfill();
        }
        println!("  at rest: {:.1} % usable, {} upmaps", cluster.usable(), cluster.upmaps());
        assert!(cluster.usable() > before);
    }
}
