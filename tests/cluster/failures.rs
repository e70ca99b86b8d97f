//! Kills or pauses one daemon after the other, under a load that checks all answers. The user of the disk
//! sees no error. When the daemon is back, only objects that have changed
//! meanwhile are copied.

use crate::harness::load::{BLOCK_LEN, Blocks, Ended, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, is_clean, report_time, soon};
use serde_json::Value;
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

const MIB: usize = 1 << 20;
/// Bytes of the disk that the load writes to. The rest holds data that never changes.
const LOADED_LEN: usize = 16 * MIB;
const DISK_LEN: usize = 256 * MIB;
/// Most objects that the load can change: those of its part of the disk, the disk's header, and the objects
/// that list the pool's images. The disk's objects have 4 MiB. Each may be sent twice, if it changes while it
/// is recovered.
const CHANGED_OBJECTS_MAX: f64 = 2.0 * (LOADED_LEN / (4 * MIB) + 3) as f64;

/// A cluster with a disk in use.
struct Scene {
    cluster: Cluster,
    _served: Served,
    load: Load,
    data: Vec<u8>,
}

impl Scene {
    fn new() -> Self {
        let cluster = Cluster::up("2GiB");
        let mut data = vec![0; DISK_LEN];
        for (n, word) in data[LOADED_LEN..].as_chunks_mut::<8>().0.iter_mut().enumerate() {
            word.copy_from_slice(&(n as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        }
        std::fs::write(cluster.path("data"), &data).unwrap();
        cluster.ok(&["image", "import", "data", "vms/disk"]);
        let served = Served::start(&cluster, "vms/disk");
        let load = Load::start(&served.socket, Blocks::zeros(LOADED_LEN / BLOCK_LEN));
        load.wait_for_answers(1000, SOON);
        Scene { cluster, _served: served, load, data }
    }

    /// Stops a daemon with `act`, waits until the cluster works without it, restarts it with `undo`, and
    /// waits until it is back.
    #[track_caller]
    fn survive(&self, name: &str, act: &str, undo: &str) {
        let (before, was_leader) = (self.recovered(), monitors(&self.cluster).0 == name);
        self.load.longest_gap();
        let begun = Instant::now();
        self.cluster.ok(&["dev", act, name]);
        self.cluster.wait_for(&format!("{name} is missed"), SOON, |status| is_missed(status, name));
        let missed = begun.elapsed();
        self.load.wait_for_answers(300, SOON);
        let out = self.load.longest_gap();
        let (went, came) = match name.split_once('.').unwrap().0 {
            "mon" => (" is out of the quorum: ", format!("{name} is no longer missing")),
            "mgr" => (" is silent or cut off", String::new()),
            _ => (" is down (", format!("{name} is up")),
        };
        self.cluster.log_tells(&[&format!("{name}{went}")]);
        if was_leader {
            self.cluster.log_tells(&[&format!("{name} has resigned, or no longer answers")]);
        }

        let begun = Instant::now();
        self.cluster.ok(&["dev", undo, name]);
        self.cluster.wait_for(&format!("{name} is back"), SOON, is_whole);
        let back = begun.elapsed();
        self.load.wait_for_answers(300, SOON);
        let again = self.load.longest_gap();
        let copied = self.copied_since(&before, name.starts_with("osd."));
        report_time(&format!("{act} {name}: until it is missed"), missed);
        report_time(&format!("{act} {name}: no answer"), out);
        report_time(&format!("{undo} {name}: until all is clean"), back);
        report_time(&format!("{undo} {name}: no answer"), again);
        self.cluster.log_tells(&[&format!("{name}{went}"), &came]);
        assert!(copied <= CHANGED_OBJECTS_MAX, "{copied} objects were copied");
    }

    /// Number of objects that each OSD has recovered since its start. Waits until the mgr has reports of all
    /// OSDs.
    fn recovered(&self) -> BTreeMap<String, f64> {
        let mut found = BTreeMap::new();
        soon("all OSDs report", || {
            found = self.cluster.of_osds("cairn_osd_recovery_ops_total");
            found.len() == 3
        });
        found
    }

    /// Number of objects recovered since `before`. Waits until the number no longer changes.
    fn copied_since(&self, before: &BTreeMap<String, f64>, is_some: bool) -> f64 {
        let until = Instant::now() + SOON;
        let mut last = None;
        loop {
            let copied: f64 = self
                .recovered()
                .iter()
                .map(|(osd, now)| {
                    // The counter of a restarted process begins at zero.
                    let before = before.get(osd).copied().unwrap_or_default();
                    if *now < before { *now } else { now - before }
                })
                .sum();
            if last == Some(copied) && (copied > 0.0 || !is_some) {
                return copied;
            }
            assert!(Instant::now() < until, "nothing was recovered, but much was written");
            last = Some(copied);
            sleep(Duration::from_secs(2));
        }
    }

    /// Ends the load and checks all data.
    fn finish(self) {
        let Scene { cluster, _served: mut served, load, data } = self;
        let Ended { mut blocks, is_cut_off } = load.stop();
        assert!(!is_cut_off, "the connection was lost");
        blocks.verify(&served.socket);
        assert!(served.stop().success());
        cluster.ok(&["image", "export", "vms/disk", "back"]);
        let back = std::fs::read(cluster.path("back")).unwrap();
        assert!(back[LOADED_LEN..] == data[LOADED_LEN..], "what nobody wrote to has changed");
    }
}

/// Whether the cluster has noticed that this daemon is missing.
fn is_missed(status: &Value, name: &str) -> bool {
    let (kind, id) = name.split_once('.').unwrap();
    match kind {
        "mon" => !status["mon"]["quorum"].as_array().unwrap().contains(&id.into()),
        "mgr" => status["mgr"]["active"].as_str().is_some_and(|active| active != id),
        // The states of the groups are as old as the latest report. They are missing until there is a report
        // after the change.
        _ => status["osd"]["up"] == 2 && status["pg"]["states"]["active+clean"].is_null(),
    }
}

/// Whether all daemons are back and all groups are clean.
fn is_whole(status: &Value) -> bool {
    let standbys = status["mgr"]["standbys"].as_array().map(Vec::len);
    is_clean(status) && status["mon"]["quorum"].as_array().map(Vec::len) == Some(3) && standbys == Some(2)
}

/// The leading monitor and one of its followers.
fn monitors(cluster: &Cluster) -> (String, String) {
    let status = cluster.status().unwrap();
    let leader = status["mon"]["leader"].as_str().unwrap().to_owned();
    let follower = ["a", "b", "c"].into_iter().find(|mon| *mon != leader).unwrap();
    (format!("mon.{leader}"), format!("mon.{follower}"))
}

fn active_mgr(cluster: &Cluster) -> String {
    format!("mgr.{}", cluster.status().unwrap()["mgr"]["active"].as_str().unwrap())
}

#[test]
fn any_daemon_is_killed_and_the_disk_goes_on() {
    let scene = Scene::new();
    let (leader, follower) = monitors(&scene.cluster);
    let mgr = active_mgr(&scene.cluster);
    for name in [&leader, &follower, &mgr, "osd.0", "osd.1", "osd.2"] {
        scene.survive(name, "kill", "start");
    }
    scene.finish();
}

#[test]
fn a_process_hangs_and_the_disk_goes_on() {
    let scene = Scene::new();
    let (leader, _) = monitors(&scene.cluster);
    let mgr = active_mgr(&scene.cluster);
    for name in ["osd.1", &leader, &mgr] {
        scene.survive(name, "pause", "resume");
    }
    scene.finish();
}
