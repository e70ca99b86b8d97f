//! What disks say about themselves.
//!
//! Needs: root, qemu-utils

use super::words;
use crate::harness::hosts::Hosts;
use crate::harness::tools::succeed;
use crate::harness::{Cluster, soon};
use std::os::unix::fs::PermissionsExt;

#[test]
fn a_failing_disk_is_in_health_lists_and_metrics() {
    let hosts = Hosts::new(1);
    let [host] = hosts.all() else { panic!() };
    let disk = host.attach_disk("", 1 << 30);
    let output = concat!(env!("CARGO_MANIFEST_DIR"), "/crates/node/tests/smartctl/sata-failing.json");
    let script = format!("#!/bin/sh\ncase \"$*\" in *{disk}) cat '{output}';; esac\nexit 8\n");
    std::fs::write(host.path("smartctl"), script).unwrap();
    std::fs::set_permissions(host.path("smartctl"), PermissionsExt::from_mode(0o755)).unwrap();
    let mut init = host
        .command(&words(&format!("node init --dir DIR --detach --address {} --device {disk}", host.address)));
    init.env("PATH", format!("{}:{}", host.path("").display(), std::env::var("PATH").unwrap()));
    let output = init.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    host.wait_for_health(&format!("{disk} on {}, osd.0: SMART status FAILED", host.name));
    assert!(host.ok(&["osd", "ls"]).contains("BAD, 8 media errors, 1975 reallocated, 25 °C"));
    soon("the mgr knows", || host.metric("cairn_node_disk_media_errors") == 8.0);
}

#[test]
fn a_store_works_on_unusual_sectors_and_on_smaller_ones_later() {
    let cluster = Cluster::new();
    cluster.ok(&words("store create disk --size 64MiB"));
    let file = cluster.path("disk");
    let device = succeed("losetup", &["--find", "--show", "--sector-size", "2048", file.to_str().unwrap()]);
    let made = cluster.run(&["store", "create", device.trim(), "--force"]);
    succeed("losetup", &["--detach", device.trim()]);
    assert!(made.status.success(), "{made:?}");
    cluster.ok(&words("store fsck disk"));
}
