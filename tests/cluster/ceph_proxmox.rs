//! The 19 commands that Proxmox VE's storage plugin and QEMU run in the life of a disk.
//!
//! Needs: rbd

use crate::harness::ceph::{self, CephClient};
use serde_json::{Value, json};

#[test]
fn a_disk_becomes_a_template_is_cloned_and_is_removed() {
    let cluster = ceph::cluster();
    // librbd looks for clones in every pool, even without a right on it.
    cluster.ok(&["pool", "create", "foreign", "--pg-num", "1"]);
    let client = CephClient::hypervisor(&cluster, "pve");
    let rbd = |line: &str| client.ok(&format!("rbd -p vms {line}"));
    let json = |line: &str| serde_json::from_str::<Value>(&rbd(&format!("{line} --format json"))).unwrap();
    let qemu = |image, commands: &str| client.ok(&format!("qemu-io -f raw {commands} {}", client.uri(image)));

    rbd("create --image-format 2 --size 16 disk");
    rbd("config image set disk rbd_cache_policy writeback");
    qemu("vms/disk", "-c 'write -P 7 0 64k' -c 'read -P 7 0 64k'");
    rbd("resize --size 20 disk");
    let info = json("info disk");
    assert_eq!(json!([info["size"], info["flags"]]), json!([20 << 20, []]));
    assert_eq!(json("du disk")["images"][0]["used_size"], 4 << 20);

    rbd("snap create --snap s disk");
    // Not one of the 19: it gives the rollback something to undo.
    qemu("vms/disk", "-c 'write -P 9 0 5M'");
    rbd("snap rollback --snap s disk");
    rbd("snap rm --snap s disk");

    rbd("rename vms/disk vms/base");
    rbd("snap create --snap __base__ base");
    rbd("snap protect base --snap __base__");
    rbd("clone vms/base --snap __base__ vms/linked");
    qemu("vms/linked", "-c 'write -P 8 0 4k' -c 'read -P 7 4k 60k'");
    rbd("rm linked");

    let mut content = vec![7; 64 << 10];
    content.resize(20 << 20, 0);
    assert!(rbd("export --export-format 1 base -").into_bytes() == content);
    rbd("snap unprotect base --snap __base__");
    rbd("snap purge base");
    rbd("rm base");
    assert_eq!(cluster.json(&["image", "ls"]), json!([]));
}
