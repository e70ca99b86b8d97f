//! Random operations on images, snapshots and clones through the public client, compared with a model, while OSDs
//! are killed one after the other.
//!
//! `CAIRN_STEPS=125000 CAIRN_RUNS=8` makes it a million operations, with up to 100 snapshots in each of the
//! worlds. `CAIRN_MODEL_IO=n` puts n more reads, writes and discards between two other operations, as a guest would.
//! `CAIRN_MODEL_MINUTES=n` ends it after that time, and `CAIRN_SEED=n` is the first seed.

#[path = "../../crates/osd/tests/images/model.rs"]
mod images;

use crate::harness::{Cluster, SOON};
use cairn_client::{Client, ClientOptions, Pool};
use cairn_conf::ClientConf;
use cairn_core::kit::seeds;
use cairn_mon_client::Monitors;
use images::{Clients, Done, Scale, compare};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A pool of a real cluster.
struct Real(ClientOptions);

impl Clients for Real {
    type Io = Pool;

    async fn start(&self) -> Pool {
        Client::connect(&self.0).await.unwrap().pool("vms").await.unwrap()
    }
}

#[test]
fn images_are_as_a_model_says_while_osds_are_killed() {
    let worlds = seeds::runs(4);
    let steps = seeds::number("CAIRN_STEPS").unwrap_or(150);
    let first = seeds::first(0);
    let steps_of_io = seeds::number("CAIRN_MODEL_IO").unwrap_or(0);
    let longest = seeds::number("CAIRN_MODEL_MINUTES").map(|minutes| Duration::from_secs(60 * minutes));
    let cluster = Cluster::up("4GiB");
    let conf = ClientConf::load(&cluster.path(".cairn/cairn.toml")).unwrap();
    let options = ClientOptions {
        identity: conf.load_identity().unwrap(),
        monitors: Monitors::new(conf.monitors.clone(), || None),
    };
    let done = Arc::new(AtomicU64::new(0));
    let begun = Instant::now();
    let (mut killed, mut all_done) = (0, Done::default());
    std::thread::scope(|scope| {
        let run = |seed| {
            let (options, done) = (options.clone(), done.clone());
            scope.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                let scale = Scale {
                    prefix: format!("w{seed}-"),
                    seed,
                    steps,
                    steps_between_checks: (steps / 4).clamp(1, 5_000),
                    images_max: 6,
                    snaps_max: 25,
                    // A short run would remove none.
                    snaps_peak: if steps >= 10_000 { 100 } else { 0 },
                    steps_of_io,
                    steps_of_client: 32 * (1 + steps_of_io),
                };
                let goes_on = |_| {
                    done.fetch_add(1, Ordering::Relaxed);
                    longest.is_none_or(|longest| begun.elapsed() < longest)
                };
                runtime.block_on(compare(Real(options), scale, goes_on))
            })
        };
        let all: Vec<_> = (first..first + worlds).map(run).collect();
        // One after the other, so that there are always two copies. An OSD that fails five times within ten minutes
        // is kept down.
        let mut next = Instant::now();
        while !all.iter().all(|world| world.is_finished()) {
            if Instant::now() < next {
                std::thread::sleep(Duration::from_millis(100));
                continue;
            }
            let osd = format!("osd.{}", killed % 3);
            cluster.ok(&["dev", "kill", &osd]);
            std::thread::sleep(Duration::from_secs(1));
            cluster.ok(&["dev", "start", &osd]);
            killed += 1;
            cluster.wait_until_clean(SOON);
            let done = done.load(Ordering::Relaxed);
            eprintln!("{done} operations after {:.0?}, {killed} OSDs killed", begun.elapsed());
            if killed >= 6 {
                next = Instant::now() + Duration::from_secs(90);
            }
        }
        for world in all {
            let Done { steps, snaps_max } = world.join().unwrap();
            all_done.snaps_max = all_done.snaps_max.max(snaps_max);
            steps.into_iter().for_each(|(step, count)| *all_done.steps.entry(step).or_default() += count);
        }
    });
    let (done, took) = (done.load(Ordering::Relaxed), begun.elapsed());
    eprintln!("{done} operations in {took:.0?}, with {killed} killed OSDs: {all_done:?}");
    assert!(done == worlds * steps || longest.is_some());
    let left = cluster.ok(&["object", "ls", "vms"]);
    assert!(!left.contains("rbd_data") && !left.contains("rbd_header") && !left.contains("rbd_id"), "{left}");
}
