//! Backups of images and RBD groups that other hypervisors use.
//!
//! Needs: root, rbd, e2fsprogs, nftables, guests

use super::*;
use crate::harness::soon;
use crate::vm_host::{health_forgets, one_machine};

const RBD: &str = "rbd -c op/ceph.conf --id op";

fn sum(host: &Host, image: &str) -> String {
    sh(host, &format!("cairn image export {image} - | sha256sum"))
}

#[test]
fn images_and_groups_are_backed_up_verified_and_restored() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(host, "cairn ceph enable && cairn auth create op --kind operator --ceph --dir cluster --out op");
    sh(
        host,
        "mkdir nas && cairn backup target add nas --path nas && cairn vm create own --disk 1MiB --no-start",
    );
    sh(
        host,
        &format!(
            "set -e; {RBD} namespace create vms/k8s; {RBD} group create vms/db
            for image in a k8s/a data log scratch; do {RBD} create --size 8 vms/$image; done
            for image in data log; do {RBD} group image add vms/db vms/$image; done
            {RBD} image-meta set vms/a owner ann; {RBD} image-meta set vms/scratch no-backup 1"
        ),
    );
    for (seed, image) in (1..).zip(["vms/a", "vms/k8s/a", "vms/data", "vms/log"]) {
        scatter(host, image, seed, 64, 8192);
    }
    let (first, older) = (json(host, "backup create vms/a"), sum(host, "vms/a"));
    scatter(host, "vms/a", 9, 2, 8192);
    assert_eq!(
        (&first["read"], &json(host, "backup create vms/a")["read"]),
        (&(64 * 4096).into(), &8192.into())
    );
    assert_eq!(json(host, "image snap ls vms/a").as_array().unwrap().len(), 1);
    sh(host, &format!("cairn backup restore vms/a --backup {} --as vms/older", first["backup"]));
    assert_eq!(
        (sum(host, "vms/older"), sh(host, &format!("{RBD} image-meta get vms/older owner"))),
        (older, "ann".into())
    );
    refused(host, "backup restore vms/a --as vms/older", "exists");
    refused(host, "backup create vms/db", "group:vms/db");
    sh(host, "cairn image rm vms/older");

    refused(host, "backup job add --images none --every 1d", "none");
    sh(host, "cairn backup job add --images vms --every 1d");
    soon("the job has run", || json(host, "backup job ls")[0]["newest_ms"].is_number());
    assert_eq!(
        column(&json(host, "backup ls")["backups"], "vm"),
        ["group:vms/db", "vms/a", "vms/a", "vms/a", "vms/k8s/a"]
    );
    assert_eq!(json(host, "backup verify")["verified"], 5);
    assert_eq!(json(host, "vm schedule ls"), serde_json::json!([]));
    assert_eq!(json(host, "backup restore group:vms/db")["name"], "vms/data.2 vms/log.2");
    assert_eq!(
        [sum(host, "vms/data.2"), sum(host, "vms/log.2")],
        [sum(host, "vms/data"), sum(host, "vms/log")]
    );

    let inside = sum(host, "vms/k8s/a");
    sh(host, &format!("{RBD} snap purge vms/k8s/a && {RBD} rm vms/k8s/a && {RBD} namespace rm vms/k8s"));
    sh(host, "cairn backup restore vms/k8s/a");
    assert_eq!(sum(host, "vms/k8s/a"), inside);

    sh(host, "truncate -s 100 nas/vms-k8s-a-*/*.zst");
    refused(host, "backup verify", "image vms/k8s/a");
    host.wait_for_health("backups of vms/k8s/a in nas cannot be restored");
    sh(host, "cairn backup rm vms/k8s/a --damaged && cairn backup job rm --images vms");
    health_forgets(host, "BACKUP_DAMAGED");
}
