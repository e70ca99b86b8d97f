//! Three containers, each of which systemd really shuts down.
//!
//! Needs: root, e2fsprogs, nftables, guests, server

use crate::harness::hosts::{Host, Hosts};
use crate::harness::{is_clean, soon};
use crate::migration::{create_calm, next};

fn boots(host: &Host) -> usize {
    std::fs::read_to_string(host.path("boots")).unwrap().lines().count()
}

#[test]
#[ignore = "takes minutes: ./test --long servers"]
fn a_rolling_reboot_under_a_writing_guest_restarts_no_vm() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let all @ [first, second, _] = hosts.all() else { panic!() };
    first.wait_for("three monitors", |status| status["mon"]["quorum"][2].is_string());
    first.refused(&["node", "reboot", "n2"], "is no service of systemd");
    hosts.connect_guests();
    all.iter().for_each(Host::switch_off);
    let boot = |host: &Host| {
        super::machine("container", &host.namespace, &host.path(""), &host.name, "").spawn().unwrap()
    };
    let mut machines: Vec<_> = all.iter().map(boot).collect();
    first
        .wait_for("the cluster is back", |status| is_clean(status) && status["mon"]["quorum"][2].is_string());
    create_calm(all);
    let (_, boot, written) = next(all, first);
    let up_since = || first.json(&["vm", "ls"])[0]["up_since_ms"].clone();
    soon("the VM has an uptime", || up_since().is_u64());
    let before = up_since();

    let begun = first.json(&["node", "reboot", "--all"]);
    assert_eq!(begun["nodes"], serde_json::json!(["n2", "n3", "n1"]));
    second.refused(&["node", "reboot", "n3"], "is still to reboot");
    first.refused(&["node", "maintenance", "on", "n3"], "is still to reboot");
    for host in [&all[1], &all[2], first] {
        soon("the next machine boots", || boots(host) == 2);
    }
    let task = || second.json(&["task", "show", &begun["task"].to_string()]);
    soon("the task ends", || task()["state"] != "running");
    assert_eq!(task()["state"], "done", "{}", task());
    assert!(!first.ok(&["node", "ls"]).contains("maintenance"));
    assert!(first.ok(&["node", "log", "n3", "system", "-n", "5000"]).contains("Started cairn.service"));

    first.ok(&["node", "poweroff", "n3"]);
    soon("it is off", || machines[2].try_wait().unwrap().is_some());
    first.refused(&["node", "reboot", "n3"], "n3 is down");
    first.refused(&["node", "reboot", "n2"], "cannot do without n2");
    let (_, same, more) = next(all, first);
    assert_eq!((same, up_since()), (boot, before), "{}", first.ok(&["vm", "history", "web"]));
    assert!(more > written && all.iter().all(|host| boots(host) == 2));
}
