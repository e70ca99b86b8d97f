//! A VM changes between two clusters, by plan and after a loss.

use super::*;
use crate::harness::hosts::Hosts;
use crate::harness::soon;
use std::collections::BTreeMap;

fn join(host: &Host, other: &Host) {
    let string = sh(other, "cairn peer invite --pool vms --dir cluster");
    host.ok(&["peer", "add", "other", &string]);
}

/// Runs a command on one side, and waits until the other has a new snapshot.
fn send(from: &Host, line: &str, to: &Host) {
    let before = json(to, "vm mirror ls");
    json(from, line);
    soon("a snapshot arrives", || json(to, "vm mirror ls") != before);
}

/// Two connected clusters. The first has the VM `web`.
fn two_clusters() -> Hosts {
    let hosts = Hosts::new(2);
    let [east, west] = hosts.all() else { unreachable!() };
    std::thread::scope(|scope| {
        scope.spawn(|| found_cluster(east));
        found_cluster(west);
    });
    join(east, west);
    join(west, east);
    create_web(east);
    hosts
}

#[test]
fn a_vm_starts_in_the_second_cluster_with_disks_of_one_moment_and_returns() {
    let hosts = two_clusters();
    let [east, west] = hosts.all() else { unreachable!() };
    let mirror = "vm schedule add web --every 7d --to other:vms";
    send(east, mirror, west);
    let arrived = content(east, "web", "");
    refused(west, "vm promote web", "demote it there first");

    // Of the next snapshot, two disks arrive. The name of the third is taken.
    scatter(east, "vms/web", 1, 3, 8192);
    sh(west, "cairn image create vms/more --size 1MiB");
    sh(
        east,
        "cairn image create vms/more --size 1MiB && cairn vm set web --attach vms/more && cairn vm schedule run web",
    );
    let fails_with = |why: &str| soon(why, || sh(east, "cairn vm schedule ls").contains(why));
    fails_with("has another image");
    assert_ne!(content(west, "web", ""), arrived);
    // The next attempt may have a mirror's lock just now.
    soon("the promotion", || west.run(&words("vm promote web --force --no-start")).status.success());
    assert_eq!((content(west, "web", ""), identity(west, "web")), (arrived, identity(east, "web")));
    refused(west, "vm promote web --force", "no complete mirror");

    json(east, "vm schedule run web");
    fails_with("both clusters have used the VM");
    assert_eq!(json(east, "vm demote web")["arrived"], false);
    refused(east, "vm start web", "is a mirror");
    send(west, mirror, east);
    scatter(west, "vms/web.data", 2, 3, 8192);
    json(west, "vm set web --memory 192MiB");
    for _repeated in 0..2 {
        assert_eq!(json(west, "vm demote web")["arrived"], true);
    }
    assert_eq!(json(east, "vm promote web")["state"], "started");
    assert_eq!(json(east, "vm show web")["current"], json(west, "vm show web")["current"]);
    for disk in ["web", "web.data"] {
        let sum = |host| sh(host, &format!("cairn image export vms/{disk} - >exported && cksum <exported"));
        assert_eq!(sum(east), sum(west));
    }
    send(east, "vm schedule run web", west);
    sh(east, "cairn vm stop web");
}

/// The image of each disk that `web` writes.
fn disks(host: &Host) -> BTreeMap<String, String> {
    let all = json(host, "vm show web")["current"]["disks"].take();
    let disks = column(&all, "id").into_iter().zip(column(&all, "image")).zip(column(&all, "kind"));
    disks.filter(|(_, kind)| kind == "disk").map(|(disk, _)| disk).collect()
}

fn sums(host: &Host) -> Vec<(String, String)> {
    let sum = |image| sh(host, &format!("cairn image export {image} - >exported && cksum <exported"));
    disks(host).into_iter().map(|(disk, image)| (disk, sum(image))).collect()
}

/// All images of a VM have snapshots of the same names, so those cannot pair them with their mirrors.
#[test]
fn each_disk_keeps_its_content_whatever_changes_between_failovers() {
    let hosts = two_clusters();
    let [east, west] = hosts.all() else { unreachable!() };
    for host in [east, west] {
        sh(host, "cairn pool create fast --size 1 --pg-num 1");
    }
    scatter(east, "vms/web.data", 9, 20, 4096);
    let changes = [
        "true",
        "cairn image rename vms/web vms/z && cairn image rename vms/web.data vms/a && cairn vm set web --boot vms/a",
        "for names in 'a vms/b' 'z vms/a' 'b vms/z'; do cairn image rename vms/$names; done",
        "cairn vm disk move web disk0 --pool fast && cairn vm set web --tpm on",
        "cairn vm disk move web disk0 --pool fast",
        "cairn image create fast/web.uefi --size 1MiB && cairn vm disk add web --image fast/web.uefi",
        "true",
    ];
    for (round, change) in changes.into_iter().enumerate() {
        let (from, to) = if round % 2 == 0 { (east, west) } else { (west, east) };
        sh(from, change);
        for (index, image) in disks(from).values().enumerate() {
            scatter(from, image, (10 * round + index) as u64, 1, 0);
        }
        let expected = sums(from);
        sh(from, "cairn vm schedule add web --every 7d --to other:vms && cairn vm demote web");
        sh(from, "cairn vm schedule rm web");
        sh(to, "cairn vm promote web --no-start");
        assert_eq!(sums(to), expected, "after {change}");
    }
    refused(east, "vm disk add web --size 1MiB", "is a mirror");
    refused(east, "vm schedule add web --every 7d --to other:fast", "cairn peer invite --pool fast");
}
