//! Thousands of snapshots of one image, and snapshots of large ones, under load. They take minutes, so they run only on
//! request:
//!
//! ```text
//! ./test -p cairn --test cluster --run-ignored only many_snapshots --no-capture
//! ```
//!
//! `CAIRN_SNAPSHOTS=n` makes another number of them. The figures are in `docs/benchmarks.md`.
//!
//! Needs: root

use crate::harness::stalls::Stalls;
use crate::harness::{Cluster, SOON, soon};
use bytes::Bytes;
use cairn_client::image::{self, CreateOptions, Image, LockPolicy, OpenMode};
use cairn_client::{Client, ClientOptions, Pool};
use cairn_conf::ClientConf;
use cairn_mon_client::Monitors;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

// The allocator of `cairn`, whose client is measured here.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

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

fn client_options(cluster: &Cluster) -> ClientOptions {
    let conf = ClientConf::load(&cluster.path(".cairn/cairn.toml")).unwrap();
    let monitors = Monitors::new(conf.monitors.clone(), || None);
    ClientOptions { identity: conf.load_identity().unwrap(), monitors }
}

/// Writes to an image all the time, as a VM does.
struct Load {
    has_ended: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<Vec<Range<Instant>>>,
}

impl Load {
    fn start(image: &Image<Pool>) -> Load {
        let (has_ended, image) = (Arc::new(AtomicBool::new(false)), image.clone());
        let ended = has_ended.clone();
        let task = tokio::spawn(async move {
            let mut writes = Vec::new();
            while !ended.load(Ordering::Relaxed) {
                let (at, data) = (writes.len() as u64 % 256 * BLOCK, Bytes::from(vec![1; BLOCK as usize]));
                writes.push(timed(image.write(at, data)).await);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            writes
        });
        Load { has_ended, task }
    }

    /// Returns the times of all writes.
    async fn end(self) -> Vec<Range<Instant>> {
        self.has_ended.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

async fn timed<T, E: std::fmt::Debug>(work: impl Future<Output = Result<T, E>>) -> Range<Instant> {
    let begun = Instant::now();
    work.await.unwrap();
    begun..Instant::now()
}

#[test]
#[ignore = "a benchmark"]
fn images_of_any_size_get_snapshots_and_clones() {
    let cluster = Cluster::up("24GiB");
    let options = client_options(&cluster);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let pool = Client::connect(&options).await.unwrap().pool("vms").await.unwrap();
        for gib in [1, 100, 1 << 10, 10 << 10, 60 << 10] {
            let name = format!("disk{gib}");
            image::create(&pool, &name, CreateOptions::of_size(gib * GIB)).await.unwrap();
            let (_, disk) = open(&options, &name).await;
            // No block of the object map is empty, and all have changes for the first snapshot.
            for n in 0..1024 {
                disk.write(n * (gib * GIB / 1024), vec![1; BLOCK as usize].into()).await.unwrap();
            }
            let (stalls, load) = (Stalls::watch(), Load::start(&disk));
            let (mut snapshots, mut clones) = (Vec::new(), Vec::new());
            for n in 0..50 {
                let (snap, clone) = (format!("s{n}"), format!("{name}-{n}"));
                snapshots.push(timed(disk.create_snapshot(&snap)).await);
                clones.push(timed(image::clone(&pool, &name, &snap, &pool, &clone)).await);
                // The next snapshot would have to wait for work that follows this one in the background.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            let (writes, stalls) = (load.end().await, stalls.end());
            for (what, times) in [("snapshots", snapshots), ("clones", clones), ("writes meanwhile", writes)]
            {
                let (count, first) = (times.len(), length(&times[0]));
                println!("{gib} GiB, {count} {what}: first {first:.1?}, {}", percentiles(&times, &stalls));
            }
            disk.close().await.unwrap();
        }
    });
}

#[test]
#[ignore = "takes minutes"]
fn an_image_has_thousands_of_snapshots() {
    let count = std::env::var("CAIRN_SNAPSHOTS").map_or(10_000, |count| count.parse().unwrap());
    // Clones and maps take about 3 KiB of an OSD's index for each snapshot. The stores are sparse files.
    let cluster = Cluster::up("24GiB");
    let options = client_options(&cluster);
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

        let (stalls, load) = (Stalls::watch(), Load::start(&disk));
        let mut took = Vec::new();
        for n in 0..count {
            took.push(timed(disk.create_snapshot(&format!("s{n}"))).await);
        }
        let (writes, stalls) = (load.end().await, stalls.end());
        let longest = stalls.iter().map(length).max().unwrap_or_default();
        println!("{} stalls of this machine, the longest {longest:.0?}", stalls.len());
        println!("{count} snapshots: {}", percentiles(&took, &stalls));
        println!("{} writes meanwhile: {}", writes.len(), percentiles(&writes, &stalls));
        let begun = Instant::now();
        image::clone(&pool, "disk", "s0", &pool, "clone").await.unwrap();
        println!("a clone: {:.1?}", begun.elapsed());
        image::remove(&pool, "clone", |_, _| {}).await.unwrap();
        // The first write to each MiB after a snapshot copies the list of its blocks.
        let soon_after = write_some(&disk, WRITES).await;
        write_some(&disk, 3 * WRITES).await;
        settled(&cluster);
        let with = write_some(&disk, 4 * WRITES).await;

        let begun = Instant::now();
        for n in 0..count {
            disk.remove_snapshot(&format!("s{n}")).await.unwrap();
        }
        println!("removed after {:.0?}", begun.elapsed());
        cluster.wait_until_clean(SOON);
        let space_after = settled(&cluster);
        let after = write_some(&disk, 2 * WRITES).await;
        println!(
            "4 KiB write at depth 1, first and later ones to an object: {before:.0?} before, {soon_after:.0?} just \
             after the last snapshot, {with:.0?} later with the snapshots, {after:.0?} without them"
        );
        println!("space: {space_before} bytes before, {space_after} after");
        assert!(space_after <= space_before + space_before / 100, "space comes back");
        disk.close().await.unwrap();
    });
}
