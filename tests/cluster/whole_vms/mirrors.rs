//! A VM changes between two clusters, by plan and after a loss.

use super::*;
use crate::harness::hosts::Hosts;
use crate::harness::soon;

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

#[test]
fn a_vm_starts_in_the_second_cluster_with_disks_of_one_moment_and_returns() {
    let hosts = Hosts::new(2);
    let [east, west] = hosts.all() else { unreachable!() };
    std::thread::scope(|scope| {
        scope.spawn(|| found_cluster(east));
        found_cluster(west);
    });
    join(east, west);
    join(west, east);
    create_web(east);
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
