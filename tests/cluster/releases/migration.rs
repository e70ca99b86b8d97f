//! A stopped cluster of a retired level is raised when it starts: first the monitors' state, then each store.

use super::{data_is_the_same, new_writes_work, scrubs_find_nothing};
use crate::harness::released::{FAR, MACHINES, Released, isolated};
use crate::harness::{Cluster, SOON, soon};
use bytes::Bytes;
use cairn_osd::persist::{HOST, meta_object};
use cairn_store::device::file::QueueKind;
use cairn_store::{Edit, Op, OpenOptions, Store, Transaction};
use serde_json::json;
use std::io::Read;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const STORES: [&str; 3] = ["n1/osd.0/store", "n2/osd.1/store", "n3/osd.2/store"];

fn superblocks(clusters: &Released) -> [[u8; 4096]; 3] {
    STORES.map(|store| {
        let mut block = [0; 4096];
        std::fs::File::open(clusters.path(store)).unwrap().read_exact_at(&mut block, 0).unwrap();
        block
    })
}

fn bytes_of_monitors(clusters: &Released) -> u64 {
    let dirs = MACHINES
        .iter()
        .flat_map(|name| std::fs::read_dir(clusters.path(&format!("{name}/mon.{name}"))).unwrap());
    let files = dirs.flatten().flat_map(|dir| std::fs::read_dir(dir.path())).flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Kills all machines after the first write of a monitor or to a superblock, then after the second, and so on,
/// until each store is upgraded.
pub fn kill_at_each_step(clusters: &mut Released) {
    let old = superblocks(clusters);
    let upgraded =
        |clusters: &Released| superblocks(clusters).iter().zip(&old).filter(|(now, old)| now != old).count();
    for writes in 1.. {
        let (mut written, mut seen, before) = (bytes_of_monitors(clusters), 0, upgraded(clusters));
        clusters.switch_on(&MACHINES);
        let until = Instant::now() + SOON;
        // Once the monitors have decided, only the stores are left.
        while (seen < writes || before > 0) && upgraded(clusters) == before {
            assert!(Instant::now() < until, "the migration stands still after {seen} writes");
            std::thread::sleep(Duration::from_micros(200));
            let now = bytes_of_monitors(clusters);
            seen += u32::from(std::mem::replace(&mut written, now) != now);
        }
        clusters.kill();
        println!("killed after {seen} writes of monitors, with {} stores upgraded", upgraded(clusters));
        if upgraded(clusters) == STORES.len() {
            return;
        }
    }
}

// Needs: namespace
#[test]
fn a_disk_of_80fdb4b4_returns_after_the_upgrade_is_finished() {
    let test = "releases::migration::a_disk_of_80fdb4b4_returns_after_the_upgrade_is_finished";
    isolated(test, "80fdb4b4", 60, |mut clusters| {
        let (store, shelf) = (clusters.path(STORES[2]), clusters.path("pulled"));
        std::fs::rename(&store, &shelf).unwrap();
        clusters.switch_on(&MACHINES);
        soon("the level rises without the disk", || clusters.run("upgrade finish").status.success());
        clusters.kill();
        std::fs::rename(&shelf, &store).unwrap();
        clusters.start(&[&MACHINES[..], &[FAR]].concat());
        scrubs_find_nothing(&clusters);
        data_is_the_same(&clusters, |command| command.contains("/disk"));
    });
}

/// The index of that release could not grow, and it could leave one beyond its limit.
// Needs: namespace
#[test]
fn stores_of_80fdb4b4_with_a_full_index_take_writes_again() {
    let test = "releases::migration::stores_of_80fdb4b4_with_a_full_index_take_writes_again";
    isolated(test, "80fdb4b4", 60, |mut clusters| {
        STORES.iter().for_each(|store| overfill_index(&clusters.path(store)));
        clusters.start(&[&MACHINES[..], &[FAR]].concat());
        new_writes_work(&clusters);
    });
}

/// Adds entries to the index of a stopped OSD, in an object that it does not know.
fn overfill_index(path: &std::path::Path) {
    let options = OpenOptions { stops_at_refusal: true, ..OpenOptions::default() };
    let store = Store::open(path, &options, QueueKind::Auto).unwrap();
    store.request_checkpoint().unwrap();
    soon("the usage is exact", || !store.is_checkpointing().unwrap());
    let usage = store.usage().unwrap();
    let count = (usage.index_bytes + 10_000 - usage.index_settled_bytes) / 1_000;
    let entries: Vec<_> =
        (0..count).map(|n| (n.to_be_bytes().to_vec().into(), Bytes::from(vec![0; 984]))).collect();
    for part in entries.chunks(4_000) {
        let edit = Edit::OmapSet(part.to_vec());
        store.commit(Transaction { ops: vec![Op::edit(HOST, meta_object(), edit)] }).unwrap();
    }
    store.close().unwrap();
}

#[test]
fn a_reload_beside_a_daemon_of_a_retired_level_keeps_the_old_agent() {
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--mons", "1", "--osds", "1", "--osd-size", "128MiB"]);
    cluster.ok(&["down"]);
    // bash stands for release 0.1.1: its version has no level, and as an agent it runs the script `node`.
    std::fs::write(cluster.path("node"), "echo old agent: $@").unwrap();
    let holds_pid_file = "exec 9>.cairn/run/osd.0.pid; flock 9; echo $$ >&9; echo runs; read";
    let mut old = Command::new("bash");
    old.args(["-c", holds_pid_file])
        .current_dir(cluster.path(""))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut old = old.spawn().unwrap();
    old.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

    let agent = cluster.run(&["node", "run", "--dir", ".cairn"]);
    old.wait().unwrap();
    let (printed, said) = (String::from_utf8_lossy(&agent.stdout), String::from_utf8_lossy(&agent.stderr));
    assert!(
        printed.starts_with("old agent: run --dir") && said.contains("upgrade it to release 0.3.0 first"),
        "{said}"
    );
}

// Needs: namespace
#[test]
fn the_package_does_not_replace_the_program_of_a_running_old_cluster() {
    let root = tempfile::tempdir().unwrap();
    let (run, stub) = (root.path().join("var/lib/cairn/run"), root.path().join("cairn"));
    std::fs::create_dir_all(&run).unwrap();
    std::fs::write(&stub, "#!/bin/sh\necho \"$VERSIONS\"").unwrap();
    std::fs::set_permissions(&stub, std::fs::Permissions::from_mode(0o755)).unwrap();
    let daemon = std::fs::File::create(run.join("osd.0.pid")).unwrap();
    let installs = |over: &str, cluster: u8, process: u8| {
        let versions = json!({"level": cluster, "client_level": 1, "processes": [{"level": process}]});
        let mut preinst = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/debian/preinst"));
        preinst
            .args(["upgrade", over])
            .env("DPKG_ROOT", root.path())
            .env("VERSIONS", format!("{versions:#}"));
        let output =
            preinst.env("PATH", format!("{}:/usr/bin:/bin", root.path().display())).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), !said.contains("install release 0.3.0"), "{said}");
        output.status.success()
    };
    assert!(installs("0.2.0", 2, 2), "it is stopped");
    daemon.lock().unwrap();
    assert!(installs("0.3.0", 3, 3));
    assert_eq!([installs("0.2.0", 3, 3), installs("0.3.0", 2, 3), installs("0.3.0", 3, 2)], [false; 3]);
}
