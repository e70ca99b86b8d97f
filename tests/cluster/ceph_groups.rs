//! RBD groups beside cairn's own client. `./test --long ceph` has Ceph's tests of them.
//!
//! Needs: rbd

use crate::harness::ceph::{self, CephClient};
use crate::harness::served::Served;

#[test]
fn a_group_rolls_its_images_back_and_cairn_spares_its_members() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    let each = |command: &str| {
        for image in ["vms/a", "vms/b"] {
            client.ok(&format!("qemu-io -f raw -c '{command}' '{}'", client.uri(image)));
        }
    };
    client.ok("rbd create vms/a --size 8");
    cluster.ok(&["image", "create", "vms/b", "--size", "8MiB"]);
    for line in ["create vms/g", "create vms/other", "image add vms/g vms/a", "image add vms/g vms/b"] {
        client.ok(&format!("rbd group {line}"));
    }
    client.refused("rbd group image add vms/other vms/a", "File exists");
    cluster.refused(&["image", "rm", "vms/a"], "rbd group image rm");
    cluster.refused(&["image", "trash", "mv", "vms/b"], "rbd group image rm");

    each("write -P 1 0 4k");
    client.ok("rbd group snap create vms/g@s");
    client.refused("rbd group snap create vms/g@s", "exists");
    each("write -P 2 0 4k");
    cluster.ok(&["image", "snap", "create", "vms/b@own"]);
    client.ok("rbd group snap rollback vms/g@s");
    each("read -P 1 0 4k");
    cluster.ok(&["image", "snap", "rm", "--all", "vms/b"]);

    cluster.refused(&["image", "snap", "rm", "--all", "vms/b"], "rbd group snap rm");

    let mut gateway = Served::start(&cluster, "vms/b");
    client.ok("rbd group snap rm vms/g@s");
    assert_eq!(client.ok("rbd snap ls --all vms/b"), "");
    assert!(gateway.stop().success());

    client.ok("rbd group rm vms/g");
    assert_eq!(client.ok("rbd group ls vms"), "other\n");
    cluster.ok(&["image", "rm", "vms/a"]);
    cluster.ok(&["image", "rm", "vms/b"]);
}
