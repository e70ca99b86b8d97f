//! Uses what level 2 stores for the first time. `tests/releases/level-2.sh` has made it.

use super::{BLOCK_LEN, POOLS, checksum, checksums};
use crate::harness::released::{Released, document};
use crate::harness::{soon, tools};
use serde_json::Value;
use std::process::{Command, Output};

pub fn all_of_it_works(clusters: &Released) {
    settings_apply(clusters);
    backups_restore(clusters);
    backups_continue(clusters);
    vms_roll_back(clusters);
    templates_are_cloned(clusters);
    vms_fail_over(clusters);
    the_split_finishes(clusters);
}

fn export(clusters: &Released, image: &str) -> Vec<u8> {
    clusters.ok(&format!("image export {image} -"))
}

/// These lists can grow, so they are not among the recorded answers.
fn settings_apply(clusters: &Released) {
    let has = |list: &Value, test: &dyn Fn(&Value) -> bool| list.as_array().unwrap().iter().any(test);
    let options = clusters.json("config ls");
    let is_set = |it: &Value| it["option"] == "mon_osd_down_out_interval_ms" && it["value"] == "1800000";
    assert!(has(&options, &is_set), "{options}");
    let killed_ms = document(clusters.release, "interrupted.json")["killed_s"].as_u64().unwrap() * 1000;
    let history = clusters.json("node history n1");
    assert!(has(&history["events"], &|event| event["time_ms"].as_u64().unwrap() < killed_ms), "{history}");
    for bridge in POOLS.map(|pool| format!("br-{pool}")) {
        soon("the agent creates its bridge again", || {
            tools::run("ip", &["link", "show", &bridge]).status.success()
        });
    }
}

/// The second cluster has nothing of these VMs but the directory.
fn backups_restore(clusters: &Released) {
    // Each pool has a full, an incremental and a scheduled one.
    assert_eq!(clusters.json("backup verify --path nas")["verified"], 3 * POOLS.len());
    let backups = document(clusters.release, "backups.json");
    assert_eq!(backups.as_array().unwrap().len(), 2 * POOLS.len());
    for (number, backup) in backups.as_array().unwrap().iter().enumerate() {
        let [vm, id] = ["vm", "backup"].map(|key| backup[key].as_str().unwrap());
        let far = "--conf far/cairn.toml";
        clusters.ok(&format!(
            "backup restore {vm} --backup {id} --path nas --as restored-{number} --pool vms {far}"
        ));
        for (suffix, sum) in backup["images"].as_object().unwrap() {
            let content = export(clusters, &format!("vms/restored-{number}{suffix} {far}"));
            assert_eq!(checksum(clusters, &content), *sum, "{vm}{suffix} in {id}");
        }
    }
}

fn backups_continue(clusters: &Released) {
    // The monitors have the path at which the release made the directory.
    let moved =
        tools::output(clusters.command("backup target add nas --replace --path").arg(clusters.path("nas")))
            .unwrap();
    assert!(moved.status.success(), "{moved:?}");
    for pool in POOLS {
        assert_eq!(clusters.json(&format!("backup create {pool}-shop"))["read"], BLOCK_LEN);
        clusters.ok(&format!("backup restore {pool}-shop --as {pool}-again --pool vms"));
        assert!(
            export(clusters, &format!("vms/{pool}-again"))
                == export(clusters, &format!("{pool}/{pool}-shop"))
        );
    }
}

fn vms_roll_back(clusters: &Released) {
    for pool in POOLS {
        let is_as_before = |suffix| {
            let image = format!("{pool}/{pool}-shop{suffix}");
            export(clusters, &image) == export(clusters, &format!("{image}@first"))
        };
        assert_eq!(["", ".tpm"].map(is_as_before), [false; 2]);
        clusters.ok(&format!("vm snap rollback {pool}-shop first"));
        assert_eq!(["", ".tpm"].map(is_as_before), [true; 2]);
        assert_eq!(clusters.json(&format!("vm show {pool}-shop"))["memory_bytes"], 128 << 20);
    }
}

fn templates_are_cloned(clusters: &Released) {
    for pool in POOLS {
        clusters.ok(&format!("vm clone {pool}-base {pool}-today"));
        let (clone, base) = (format!("{pool}/{pool}-today"), format!("{pool}-base"));
        assert_eq!(clusters.json(&format!("image info {clone}"))["parent"]["name"], base);
        assert!(export(clusters, &clone) == export(clusters, &format!("{pool}/{base}")));
    }
}

fn vms_fail_over(clusters: &Released) {
    for pool in POOLS {
        let disk = export(clusters, &format!("{pool}/{pool}-linked"));
        let mirror = || export(clusters, &format!("vms/{pool}-linked --conf far/cairn.toml"));
        assert!(mirror() != disk, "the disk was changed after its last snapshot");
        clusters.ok(&format!("vm demote {pool}-linked"));
        clusters.ok(&format!("vm promote {pool}-linked --no-start --conf far/cairn.toml"));
        assert!(mirror() == disk);
    }
}

fn the_split_finishes(clusters: &Released) {
    let before = export(clusters, "busy/disk");
    clusters.ok("pool set busy pgp_num 3");
    assert!(export(clusters, "busy/disk") == before);
}

/// Runs `rbd` with a key that the release gave out.
pub fn rbd(clusters: &Released, id: &str, line: &str) -> Output {
    let mut rbd = Command::new("rbd");
    rbd.args(["--conf", "ceph.conf", "--id", id, "--keyring", &format!("ceph.client.{id}.keyring")]);
    // Its timeouts are deadlines on the kernel's wall clock, which the library does not move.
    rbd.env_remove("LD_PRELOAD").current_dir(clusters.path(id));
    tools::output(rbd.args(line.split(' '))).unwrap()
}

/// `rbd` reads with the keys that the release gave out, and only in the pools that they were for.
pub fn ceph_keys_work(clusters: &Released) {
    for pool in POOLS {
        let export =
            |image: &str| rbd(clusters, &format!("{pool}-ceph"), &format!("export --no-progress {image} -"));
        for image in ["by-rbd", "tenant/clone", "disk@two"].map(|name| format!("{pool}/{name}")) {
            let output = export(&image);
            assert!(output.status.success(), "{image}: {}", String::from_utf8_lossy(&output.stderr));
            let recorded = &checksums(clusters)[&format!("image export {image} - --conf n1/cairn.toml")];
            assert_eq!(&checksum(clusters, &output.stdout), recorded, "{image}");
        }
        let said = String::from_utf8(export("busy/disk@before").stderr).unwrap();
        assert!(said.contains("Operation not permitted"), "{said}");
    }
}
