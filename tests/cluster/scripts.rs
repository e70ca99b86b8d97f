//! When a command has succeeded, the next one sees its result on any machine. Nothing here waits or tries again.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::hosts::{Host, Hosts};
use crate::vm_host::sh;
use cairn_core::kit::seeds;

fn from_nothing_to_a_running_vm(hosts: &Hosts) {
    let [first, second, third] = hosts.all() else { panic!() };
    first.init();
    for host in [second, third] {
        host.join(&first.invite());
        first.ok(&["osd", "create", "--node", &host.name, "--size", "1GiB"]);
    }
    third.ok(&["osd", "create", "--node", "n1", "--size", "1GiB"]);
    assert_eq!(first.json(&["status"])["osd"]["up"], 3);
    second.ok(&["vm", "create", "web", "--disk", "2MiB", "--memory", "64MiB", "--cpus", "1"]);
    assert_eq!(third.json(&["vm", "show", "web"])["condition"], "running");
}

#[test]
fn a_script_needs_no_sleep() {
    for _ in 0..seeds::runs(1) {
        from_nothing_to_a_running_vm(&Hosts::new(3));
    }
}

#[test]
fn osds_are_created_in_a_row() {
    let hosts = Hosts::new(1);
    let host = &hosts.all()[0];
    host.init();
    for number in 0..4 {
        assert_eq!(host.json(&["osd", "create", "--size", "1GiB", "--dir", "DIR"])["osd"], number);
        assert_eq!(host.json(&["status"])["osd"]["up"], number + 1);
    }
}

#[test]
fn a_migration_takes_the_chosen_network_while_that_works() {
    let hosts = Hosts::with_one_network(3);
    from_nothing_to_a_running_vm(&hosts);
    let first = &hosts.all()[0];
    first.refused(&["node", "migration-network", "10.1.0.0/24"], "no machine has an address");
    first.ok(&["node", "migration-network", "10.78.0.0/24"]);
    let sent = |host: &Host| {
        String::from_utf8(host.shell("cat /sys/class/net/eth1/statistics/tx_bytes").stdout)
            .unwrap()
            .trim()
            .parse::<u64>()
            .unwrap()
    };
    let before: u64 = hosts.all().iter().map(sent).sum();
    first.ok(&["vm", "migrate", "web"]);
    assert!(hosts.all().iter().map(sent).sum::<u64>() > before + 200_000);
    sh(first, &format!("ip -n {} link set br1 down", first.switch));
    first.ok(&["vm", "migrate", "web"]);
}
