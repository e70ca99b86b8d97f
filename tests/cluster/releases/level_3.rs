//! Uses what level 3 stores for the first time. `tests/releases/a6562508/make-clusters` has made it.

use super::level_2::rbd;
use super::{answers_are_the_same, checksum, checksums, data_is_the_same, is_sealed};
use crate::harness::released::{Released, SEALED, document};
use crate::harness::soon;
use cairn_types::Level;
use serde_json::Value;

pub const SEALED_CONF: &str = "--conf s1/cairn.toml";

/// The cluster with protected keys, compressed shards, lost data and encrypted backups.
pub fn open_sealed(mut clusters: Released) {
    for is_upgraded in [false, true] {
        for store in ["s1/osd.0", "s2/osd.1", "s3/osd.2"] {
            assert!(
                !clusters.run(&format!("store info {store}/store --conf far/cairn.toml")).status.success()
            );
            clusters.ok(&format!("store fsck {store}/store --deep --recovery-key recovery.key"));
        }
        clusters.start(&SEALED);
        answers_are_the_same(&clusters, is_sealed);
        data_is_the_same(&clusters, is_sealed);
        if !is_upgraded {
            assert_eq!(clusters.json(&format!("upgrade finish {SEALED_CONF}"))["level"], Level::NEWEST.0);
            scrubs_find_nothing(&clusters);
            clusters.kill();
        }
    }
    encrypted_backups_restore_and_continue(&clusters);
    shards_take_writes(&clusters, "packed", SEALED_CONF);
    scrubs_find_nothing(&clusters);
}

fn scrubs_find_nothing(clusters: &Released) {
    for osd in 0..4 {
        let scrubbed = clusters.json(&format!("osd scrub osd.{osd} {SEALED_CONF}"));
        assert_eq!(scrubbed["damaged"], 0, "{scrubbed}");
    }
}

fn encrypted_backups_restore_and_continue(clusters: &Released) {
    let ok = |line: &str| clusters.ok(&format!("{line} {SEALED_CONF}"));
    let backups = document(clusters.release, "level-3.json")["backups"].take();
    assert_eq!(backups.as_array().unwrap().len(), 2);
    for (number, backup) in backups.as_array().unwrap().iter().enumerate() {
        let id = backup["backup"].as_str().unwrap();
        ok(&format!(
            "backup restore mail --backup {id} --path vault --key-file vault.key --as restored-{number}"
        ));
        assert_eq!(checksum(clusters, &ok(&format!("image export vms/restored-{number} -"))), backup["disk"]);
    }
    // The monitors have the key, and the path at which the release made the directory.
    ok(&format!("backup target add vault --replace --path {}", clusters.path("vault").display()));
    assert_eq!(clusters.json(&format!("backup create mail {SEALED_CONF}"))["read"], 0);
    ok("backup restore mail --as again");
    assert!(ok("image export vms/again -") == ok("image export vms/mail -"));
}

/// A write to data in shards leaves the snapshot and the clone as they were.
pub fn shards_take_writes(clusters: &Released, pool: &str, conf: &str) {
    let ok = |line: &str| clusters.ok(&format!("{line} {conf}"));
    let coding = || {
        let pools = clusters.json(&format!("df {conf}"))["pools"].take();
        pools.as_array().unwrap().iter().find(|it| it["name"] == pool).unwrap()["coding"].clone()
    };
    soon("the shards are counted", || coding()["coded_bytes"].as_u64() >= Some(512 << 10));
    let before = ok(&format!("image export {pool}/disk -"));
    ok(&format!("bench image {pool}/disk --workload write --depth 1 --ops 1 --duration 10m --force"));
    let after = ok(&format!("image export {pool}/disk -"));
    assert!(after[..4096] != before[..4096] && after[4096..] == before[4096..]);
    for image in ["disk@one", "clone"] {
        let line = format!("image export {pool}/{image} -");
        assert_eq!(checksum(clusters, &ok(&line)), checksums(clusters)[&format!("{line} {conf}")]);
    }
}

/// Groups, metadata, settings of pools, purge schedules, and keys for one namespace.
pub fn rbd_answers_are_the_same(clusters: &Released) {
    let answers = document(clusters.release, "level-3.json")["rbd"].take();
    assert!(!answers.as_array().unwrap().is_empty());
    for entry in answers.as_array().unwrap() {
        let [id, command] = ["id", "command"].map(|key| entry[key].as_str().unwrap());
        let output = rbd(clusters, id, &format!("{command} --format json"));
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap(), entry["answer"], "{command}");
    }
    assert_eq!(rbd(clusters, "old-ceph", "config pool get old rbd_qos_iops_limit").stdout, b"5000\n");
    let said = String::from_utf8(rbd(clusters, "old-tenant", "info old/first").stderr).unwrap();
    assert!(said.contains("Operation not permitted"), "{said}");
}
