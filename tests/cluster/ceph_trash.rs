//! The mgr's tasks and purge schedules for the trash.
//!
//! Needs: rbd

use crate::harness::ceph::{self, CephClient};
use crate::harness::{Cluster, soon};

fn tenant(cluster: &Cluster) -> CephClient {
    let operator = CephClient::operator(cluster, "op");
    operator.ok("rbd pool init vms");
    operator.ok("rbd namespace create vms/k");
    CephClient::create(cluster, "kube", &["--kind", "hypervisor", "--pool", "vms/k"])
}

fn trash(client: &CephClient, image: &str) -> String {
    let id = client.json(&format!("rbd info {image}"))["id"].as_str().unwrap().to_owned();
    client.ok(&format!("rbd trash mv {image}"));
    id
}

#[test]
fn ceph_csi_deletes_a_volume_its_clone_its_snapshot_and_a_restore_in_every_order() {
    let cluster = ceph::cluster();
    let client = tenant(&cluster);
    // On a busy machine, all orders together take longer than one command may.
    for first in ["source", "clone", "snapshot", "restore"] {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ceph/csi.py");
        client.ok(&format!("/usr/bin/python3 {script} kube vms k {first}"));
    }
    // There are about a hundred, so on a busy machine only each one's end can have a deadline.
    let tasks = || client.json("ceph rbd task list").as_array().unwrap().len();
    while let left @ 1.. = tasks() {
        soon("another task is done", || tasks() < left);
    }
    assert_eq!(client.ok("rbd trash ls --all vms/k"), "");
    let left = client.ok("rados -p vms -N k ls");
    assert!(left.lines().all(|name| matches!(name, "rbd_directory" | "rbd_trash")), "{left}");
}

#[test]
fn a_task_waits_for_clones_across_a_change_of_the_mgr_and_spares_a_restored_image() {
    let cluster = ceph::cluster();
    let (client, stranger) = (CephClient::hypervisor(&cluster, "hv"), tenant(&cluster));
    let [gone, restored, cancelled] = ["gone", "restored", "cancelled"].map(|name| {
        for line in
            ["create vms/N --size 4", "snap create vms/N@s", "clone vms/N@s vms/N-clone", "snap rm vms/N@s"]
        {
            client.ok(&format!("rbd {}", line.replace('N', name)));
        }
        client.json(&format!("ceph rbd task add trash remove vms/{}", trash(&client, &format!("vms/{name}"))))
    });
    let image = |task: &serde_json::Value| format!("vms/{}", task["refs"]["image_id"].as_str().unwrap());
    soon("the tasks say why they wait", || {
        client.ok("ceph rbd task list").matches("it has clones").count() == 3
    });
    let again = format!("ceph rbd task add trash remove {}", image(&gone));
    assert_eq!(client.json(&again)["id"], gone["id"]);
    stranger.refused(&again, "EACCES");
    stranger.refused(&format!("ceph rbd task cancel {}", gone["id"]), "ENOENT");
    client.refused("ceph rbd task add trash remove vms/123", "ENOENT");
    client.ok(&format!("ceph rbd task cancel {}", cancelled["id"]));

    let mgr = format!("mgr.{}", cluster.json(&["status"])["mgr"]["active"].as_str().unwrap());
    cluster.ok(&["dev", "kill", &mgr]);
    client.ok(&format!("rbd trash restore {}", image(&restored)));
    trash(&client, "vms/restored");
    for name in ["gone", "restored", "cancelled"] {
        client.ok(&format!("rbd rm vms/{name}-clone"));
    }
    cluster.ok(&["dev", "start", &mgr]);
    soon("the next mgr ends the tasks", || client.ok("ceph rbd task list").trim() == "[]");
    let left = client.ok("rbd trash ls vms");
    assert_eq!(["gone", "restored", "cancelled"].map(|name| left.contains(name)), [false, true, true]);
}

#[test]
fn a_purge_schedule_empties_the_trash_of_its_pool() {
    let cluster = ceph::cluster();
    let (client, tenant) = (CephClient::hypervisor(&cluster, "hv"), tenant(&cluster));
    let schedule = |line: &str| format!("rbd trash purge schedule {line}");
    tenant.refused(&schedule("add --pool vms 1m"), "may not write");
    client.refused(&schedule("add 1m"), "add --pool");
    tenant.ok(&schedule("add --pool vms --namespace k 40000d 14:00"));
    for image in ["vms/plain", "vms/snapped", "vms/k/later"] {
        client.ok(&format!("rbd create {image} --size 4"));
    }
    client.ok("rbd snap create vms/snapped@s");
    _ = ["vms/plain", "vms/snapped", "vms/k/later"].map(|image| trash(&client, image));
    client.ok(&schedule("add --pool vms 1m"));
    assert_eq!(client.ok(&schedule("ls --pool vms")), "every 1m\n");
    assert!(client.ok(&schedule("ls --recursive")).contains("every 40000d starting at 14:00:00"));
    assert!(tenant.ok(&schedule("status")).contains("2079-07-08 14:00:00"));
    soon("the schedule runs", || !client.ok("rbd trash ls vms").contains("plain"));
    client.ok(&schedule("rm --pool vms 1m"));
    assert!(!client.ok(&schedule("ls --recursive")).contains("every 1m"));
    assert!(
        client.ok("rbd trash ls vms").contains("snapped")
            && client.ok("rbd trash ls vms/k").contains("later")
    );
}

#[test]
fn the_sweep_leaves_an_image_that_librbd_has_just_marked() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    let operator = CephClient::operator(&cluster, "op");
    // The sweep comes to this namespace after the default one.
    operator.ok("rbd namespace create vms/last");
    operator.ok("rbd create vms/last/expired --size 4");
    client.ok("rbd create vms/marked --size 4");
    let key = format!("rbd_trash id_{}", trash(&client, "vms/marked"));
    client.ok(&format!("rados -p vms getomapval {key} entry"));
    let mut entry = std::fs::read(cluster.path("entry")).unwrap();
    *entry.last_mut().unwrap() = cairn_wire::rbd::Trashed::IS_DELETED;
    std::fs::write(cluster.path("entry"), entry).unwrap();
    client.ok(&format!("rados -p vms setomapval {key} <entry"));
    cluster.ok(&["image", "trash", "mv", "vms/last/expired", "--keep", "1s"]);
    cluster.ok(&["dev", "kill", "mgr.a"]);
    cluster.ok(&["dev", "start", "mgr.a"]);
    soon("the mgr has swept", || operator.ok("rbd trash ls vms/last").is_empty());
    assert!(client.ok("rbd trash ls vms").contains("marked"));
}
