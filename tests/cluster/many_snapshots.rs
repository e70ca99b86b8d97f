//! One image with thousands of snapshots, under load. It takes minutes, so it runs only on request:
//!
//! ```text
//! ./test -p cairn --test cluster --run-ignored only many_snapshots --no-capture
//! ```
//!
//! `CAIRN_SNAPSHOTS=n` makes another number of them. The figures are in `docs/benchmarks/snapshots.md`.

use crate::harness::stalls::Stalls;
use crate::harness::{Cluster, SOON, soon};
use bytes::Bytes;
use cairn_client::image::{self, CreateOptions, Image, LockPolicy, OpenMode};
use cairn_client::{Client, ClientOptions, Pool};
use cairn_conf::ClientConf;
use cairn_mon_client::Monitors;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const GIB: u64 = 1 << 30;
const MIB: usize = 1 << 20;
const BLOCK: u64 = 4096;
/// Writes that are measured at once.
const WRITES: u64 = 2_000;

async fn open(options: &ClientOptions, name: &str) -> (Pool, Image<Pool>) {
    let pool = Client::connect(options).await.unwrap().pool("vms").await.unwrap();
    let image = Image::open(&pool, name, OpenMode::ReadWrite(LockPolicy::Keep)).await.unwrap();
    (pool, image)
}

/// Writes blocks all over the image, one after the other. Returns the mean time of the first write to each object,
/// which may preserve it for a snapshot, and that of all others.
async fn write_some(image: &Image<Pool>, seed: u64) -> [Duration; 2] {
    let mut objects = std::collections::BTreeSet::new();
    let mut took = [(0, Duration::ZERO); 2];
    for n in 0..WRITES {
        let at = (seed + n).wrapping_mul(0x9e37_79b9_7f4a_7c15) % (GIB / BLOCK) * BLOCK;
        let begun = Instant::now();
        image.write(at, vec![n as u8; BLOCK as usize].into()).await.unwrap();
        let (count, sum) = &mut took[usize::from(!objects.insert(at / image.object_len()))];
        *count += 1;
        *sum += begun.elapsed();
    }
    took.map(|(count, sum)| sum / count)
}

fn used_bytes(cluster: &Cluster) -> u64 {
    cluster.status().unwrap()["usage"]["used_bytes"].as_u64().unwrap()
}

/// Waits until the OSDs have reported their final use.
fn settled(cluster: &Cluster) -> u64 {
    let mut before = 0;
    soon("the use of space does not change", || {
        std::thread::sleep(Duration::from_secs(6));
        std::mem::replace(&mut before, used_bytes(cluster)) == before
    });
    before
}

fn length(time: &Range<Instant>) -> Duration {
    time.end - time.start
}

fn percentiles(operations: &[Range<Instant>], stalls: &[Range<Instant>]) -> String {
    let is_calm =
        |time: &&Range<_>| stalls.iter().all(|stall| stall.end < time.start || time.end < stall.start);
    let calm: Vec<Duration> = operations.iter().filter(is_calm).map(length).collect();
    let mut times: Vec<Duration> = operations.iter().map(length).collect();
    times.sort_unstable();
    let at = |share: f64| times[((times.len() - 1) as f64 * share) as usize];
    format!(
        "median {:.1?}, p99 {:.1?}, slowest {:.1?}; without the {} during stalls {:.1?}",
        at(0.5),
        at(0.99),
        at(1.0),
        times.len() - calm.len(),
        calm.iter().max().unwrap()
    )
}

#[test]
#[ignore = "takes minutes"]
fn an_image_has_thousands_of_snapshots() {
    let count = std::env::var("CAIRN_SNAPSHOTS").map_or(10_000, |count| count.parse().unwrap());
    // Clones and maps take about 3 KiB of an OSD's index for each snapshot. The stores are sparse files.
    let cluster = Cluster::up("24GiB");
    let conf = ClientConf::load(&cluster.path(".cairn/cairn.toml")).unwrap();
    let monitors = Monitors::new(conf.monitors.clone(), || None);
    let options = ClientOptions { identity: conf.load_identity().unwrap(), monitors };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let pool = Client::connect(&options).await.unwrap().pool("vms").await.unwrap();
        image::create(&pool, "disk", CreateOptions::of_size(GIB)).await.unwrap();
        let (_, disk) = open(&options, "disk").await;
        for at in (0..GIB).step_by(MIB) {
            let block = |n: usize| (at + n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
            disk.write(at, (0..MIB).step_by(8).flat_map(block).collect::<Vec<u8>>().into()).await.unwrap();
        }
        let before = write_some(&disk, 0).await;
        let space_before = settled(&cluster);

        let stalls = Stalls::watch();
        // The disk is in use all the time, as by a VM.
        let (has_ended, writer) = (std::sync::Arc::new(AtomicBool::new(false)), disk.clone());
        let ended = has_ended.clone();
        let load = tokio::spawn(async move {
            let (mut writes, mut n) = (Vec::new(), 0_u64);
            while !ended.load(Ordering::Relaxed) {
                let begun = Instant::now();
                writer.write(n % 256 * BLOCK, Bytes::from(vec![1; BLOCK as usize])).await.unwrap();
                writes.push(begun..Instant::now());
                n += 1;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            writes
        });
        let mut took = Vec::new();
        for n in 0..count {
            let begun = Instant::now();
            disk.create_snapshot(&format!("s{n}")).await.unwrap();
            took.push(begun..Instant::now());
        }
        has_ended.store(true, Ordering::Relaxed);
        let (writes, stalls) = (load.await.unwrap(), stalls.end());
        let longest = stalls.iter().map(length).max().unwrap_or_default();
        println!("{} stalls of this machine, the longest {longest:.0?}", stalls.len());
        println!("{count} snapshots: {}", percentiles(&took, &stalls));
        println!("{} writes meanwhile: {}", writes.len(), percentiles(&writes, &stalls));
        let begun = Instant::now();
        image::clone(&pool, "disk", "s0", &pool, "clone").await.unwrap();
        println!("a clone: {:.1?}", begun.elapsed());
        image::remove(&pool, "clone", |_, _| {}).await.unwrap();
        let with = write_some(&disk, WRITES).await;

        let begun = Instant::now();
        for n in 0..count {
            disk.remove_snapshot(&format!("s{n}")).await.unwrap();
        }
        println!("removed after {:.0?}", begun.elapsed());
        cluster.wait_until_clean(SOON);
        let space_after = settled(&cluster);
        let after = write_some(&disk, 2 * WRITES).await;
        println!(
            "4 KiB write at depth 1, first and later ones to an object: {before:.0?} before, {with:.0?} with the \
             snapshots, {after:.0?} after"
        );
        println!("space: {space_before} bytes before, {space_after} after");
        assert!(space_after <= space_before + space_before / 100, "space comes back");
        disk.close().await.unwrap();
    });
}
