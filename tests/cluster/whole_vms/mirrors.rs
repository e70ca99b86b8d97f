//! A VM changes between two clusters, by plan and after a loss.
//!
//! Needs: root, e2fsprogs, nftables, guests

use super::*;
use crate::harness::hosts::Hosts;
use crate::harness::soon;
use std::collections::BTreeMap;

const MIRROR: &str = "vm schedule add web --every 7d --to other:vms";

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
    send(east, MIRROR, west);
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
    send(west, MIRROR, east);
    scatter(west, "vms/web.data", 2, 3, 8192);
    json(west, "vm set web --memory 192MiB");
    for _repeated in 0..2 {
        assert_eq!(json(west, "vm demote web")["arrived"], true);
    }
    assert_eq!(json(east, "vm promote web")["state"], "started");
    assert_eq!(lasting_hardware(east), lasting_hardware(west));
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

/// Connected clusters that share a directory with a backup of `web`.
fn with_backup() -> Hosts {
    let hosts = two_clusters();
    let nas = hosts.all()[0].path("nas");
    std::fs::create_dir(&nas).unwrap();
    for host in hosts.all() {
        host.ok(&["backup", "target", "add", "nas", "--path", nas.to_str().unwrap()]);
    }
    json(&hosts.all()[0], "backup create web");
    hosts
}

#[test]
fn a_trial_restore_in_the_second_cluster_harms_neither_mirror_nor_backups() {
    let hosts = with_backup();
    let [east, west] = hosts.all() else { unreachable!() };
    // It has the UUID of a mirror that comes later.
    sh(west, "cairn backup restore web --as early && cairn backup create early");
    send(east, MIRROR, west);
    let mirrors = json(west, "vm mirror ls");
    let snapshot = &column(&mirrors, "snapshot")[0];
    refused(west, &format!("vm snap rollback early {snapshot} --force"), "has no snapshot");
    refused(west, &format!("vm snap rm early {snapshot}"), "has no snapshot");
    refused(west, "vm demote early", "cairn vm rm early");
    sh(west, "cairn pool set vms trash 7d && cairn vm snap create early own && cairn vm rm early --disks");
    json(west, "image trash restore vms/early");
    assert_eq!(column(&json(west, "image snap ls vms/early"), "snapshot"), ["own"]);
    assert_eq!(json(west, "vm mirror ls"), mirrors);

    refused(east, "backup restore web --replace", "another cluster");
    json(west, "backup restore early --as late");
    assert_ne!(identity(west, "late"), identity(east, "web"));
    sh(east, "cairn vm demote web");
    sh(west, "cairn vm rm late --disks && cairn vm promote web --no-start");
    assert_eq!(content(west, "web", ""), content(east, "web", ""));
    assert!(!column(&json(west, "vm snap ls web"), "name").contains(&"own".to_owned()));

    refused(east, "image promote vms/web.data --force", "cairn vm promote web");
    json(west, "image demote vms/web.data");
    refused(west, "vm demote web", "image vms/web.data is a mirror");
}

#[test]
fn a_trial_restore_and_a_later_mirror_prune_only_their_own_snapshots() {
    let hosts = with_backup();
    let [east, west] = hosts.all() else { unreachable!() };
    let snapshots = |image: &str| column(&json(west, &format!("image snap ls vms/{image}")), "snapshot");
    let run_trial = |line: &str| {
        let before = snapshots("trial").pop();
        json(west, line);
        soon("the trial has a new snapshot", || snapshots("trial").pop() != before);
    };
    json(west, "backup restore web --as trial");
    for line in [MIRROR, "vm schedule run web", "vm schedule run web"] {
        send(east, line, west);
    }
    let mirrored = snapshots("web");
    assert_eq!(mirrored.len(), 3);
    // Each run begins after the one before has pruned.
    run_trial("vm schedule add trial --every 1d --keep 1d");
    run_trial("vm schedule run trial");
    assert_eq!(snapshots("web"), mirrored);

    json(west, "vm schedule set trial --keep 8h");
    run_trial("vm schedule run trial");
    let own = snapshots("trial");
    json(east, "vm schedule set web --every 1d --keep 1d");
    send(east, "vm schedule run web", west);
    send(east, "vm schedule run web", west);
    assert!(mirrored.iter().any(|name| !snapshots("web").contains(name)), "the mirror is pruned");
    assert_eq!((snapshots("trial"), column(&json(west, "vm snap ls trial"), "name")), (own.clone(), own));
}

/// Both clusters have used `web`, and have no disk in common.
pub fn split_brain() -> Hosts {
    let hosts = with_backup();
    let [east, west] = hosts.all() else { unreachable!() };
    send(east, MIRROR, west);
    soon("the promotion", || west.run(&words("vm promote web --force --no-start")).status.success());
    sh(east, "cairn backup restore web --replace && cairn vm schedule run web");
    soon("split brain", || sh(east, "cairn vm schedule ls").contains("both clusters have used the VM"));
    hosts
}

#[test]
fn split_brain_is_noticed_without_a_common_disk_and_namesakes_stay_apart() {
    let hosts = split_brain();
    let [east, west] = hosts.all() else { unreachable!() };
    let given_up = content(west, "web", "");
    sh(west, "cairn vm rm web");
    assert_eq!(json(east, "vm demote web")["arrived"], true);
    assert_eq!(content(west, "web", ""), given_up);
    sh(east, "cairn vm promote web --force --no-start");

    let (first, expected) = (identity(east, "web"), sums(east));
    sh(east, "cairn vm schedule rm web && cairn vm rename web old");
    sh(east, "cairn vm create new --from noise --no-start && cairn vm rename new web");
    send(east, MIRROR, west);
    refused(west, "vm promote web --force --no-start", "--uuid");
    assert!(column(&json(west, "vm mirror ls"), "uuid").contains(&first[0]));
    json(west, &format!("vm promote web --uuid {} --force --no-start", first[0]));
    assert_eq!((identity(west, "web"), sums(west)), (first, expected));
}

#[test]
fn no_outdated_state_is_promoted() {
    let hosts = two_clusters();
    let [east, west] = hosts.all() else { unreachable!() };
    let mirror = "cairn vm schedule add web --every 7d --to other:";
    // The mirror goes to a pool with a higher number than another one.
    sh(west, "cairn pool set vms name first && cairn pool create vms --size 1 --pg-num 1");
    join(east, west);

    sh(east, &format!("{mirror}vms && cairn vm demote web && cairn vm schedule rm web"));
    refused(east, "vm promote web", "--force cancels the demotion");
    sh(east, "cairn vm promote web --force --no-start");
    refused(west, "vm promote web --no-start", "may run in the other cluster");
    refused(west, "image promote vms/web.data", "may lack the last changes");

    sh(east, &format!("{mirror}vms && cairn vm demote web"));
    sh(west, "cairn vm create other --disk 1MiB --no-start && cairn vm rename other web");
    refused(west, "vm promote web --no-start", "cairn vm promote NEW --uuid");
    sh(west, "cairn vm rm web --disks && cairn vm promote web --no-start");
    sh(
        west,
        &format!("cairn vm disk add web --size 1MiB --pool first && {mirror}vms && cairn vm demote web"),
    );
    assert!(sh(west, "cairn vm schedule run web").contains("is a mirror"));
    sh(east, "cairn vm promote web --no-start");
    scatter(east, "vms/web", 1, 3, 8192);
    sh(west, "cairn pool set vms name second");
    assert_eq!(json(east, "vm demote web")["arrived"], true);
    assert_eq!(column(&json(west, "vm mirror ls"), "pool"), ["second"]);
    assert_eq!(json(east, "vm schedule ls")[0]["to"], "other:second");
    refused(west, "vm promote web --force --pool first", "no complete mirror");

    let string = sh(west, "cairn peer invite --pool first --dir cluster");
    east.refused(&["peer", "add", "other", &string], "may not use other:second");
    east.ok(&["peer", "add", "more", &string]);
    sh(
        east,
        "cairn vm create db --disk 1MiB --no-start && cairn vm schedule add db --every 7d --to more:first",
    );
    assert_eq!(json(east, "vm demote db")["arrived"], true);
    sh(west, "cairn vm promote web --no-start");
    assert_eq!(sums(west), sums(east));
}

#[test]
fn a_demotion_is_cancelled_in_all_pools_and_after_an_outage() {
    let hosts = two_clusters();
    let [east, west] = hosts.all() else { unreachable!() };
    sh(west, "cairn pool create two --size 1 --pg-num 1");
    east.ok(&["peer", "add", "more", &sh(west, "cairn peer invite --pool two --dir cluster")]);
    let demoted =
        || json(west, "vm mirror ls").as_array().unwrap().iter().filter(|it| it["demoted"] == true).count();
    sh(east, "cairn image create vms/disk --size 1MiB");
    for (verb, to) in [("add", "other:vms"), ("set", "more:two")] {
        sh(east, &format!("cairn vm schedule {verb} web --every 7d --to {to} && cairn vm demote web"));
    }
    sh(east, "cairn schedule add vms/disk --every 7d --to other:vms && cairn image demote vms/disk");
    assert_eq!(demoted(), 2);
    sh(east, "cairn schedule rm vms/disk && cairn image promote vms/disk --force");
    sh(east, "cairn vm promote web --force --no-start");
    assert_eq!(demoted(), 0);
    refused(west, "image promote vms/disk", "may lack the last changes");

    sh(east, "cairn schedule add vms/disk --every 7d --to other:vms && cairn image demote vms/disk");
    json(west, "image promote vms/disk");
    let said = sh(east, "cairn image promote vms/disk --force 2>&1");
    assert!(said.contains("other has promoted vms/disk"), "{said}");

    sh(east, "cairn vm demote web");
    assert_eq!(demoted(), 1);
    west.switch_off();
    assert!(sh(east, "cairn vm promote web --force --no-start 2>&1").contains("cannot tell more"));
    west.switch_on();
    west.wait_for("the pools are clean", is_clean);
    soon("the schedule has made up for it", || demoted() == 0);
}
