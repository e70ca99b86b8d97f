//! Machines with IPv6, with two addresses, and with an address that only leads to them.
//!
//! Needs: root

use crate::harness::hosts::{Host, Hosts, Network};
use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{SOON, is_clean, report_time};
use std::process::Command;

const BLOCKS: usize = 1024;

fn has_quorum_of_three(host: &Host) {
    host.wait_for("three monitors agree", |status| status["mon"]["quorum"].as_array().unwrap().len() == 3);
}

#[test]
fn three_machines_with_ipv6_alone_become_a_cluster() {
    let hosts = Hosts::with_ipv6(3);
    hosts.make_cluster("1GiB");
    let [first, second, third] = hosts.all() else { panic!() };
    has_quorum_of_three(third);
    let nodes = second.json(&["node", "ls"]);
    let addresses: Vec<&str> =
        nodes.as_array().unwrap().iter().map(|node| node["address"].as_str().unwrap()).collect();
    assert_eq!(addresses, ["fd77::1", "fd77::2", "fd77::3"]);
    third.ok(&["image", "create", "vms/disk", "--size", "4MiB"]);
    let served = Served::on(third, "vms/disk");
    let load = Load::start(&served.socket, Blocks::zeros(BLOCKS));
    load.wait_for_answers(500, SOON);
    first.switch_off();
    load.wait_for_answers(500, SOON);
    load.stop().blocks.verify(&served.socket);
}

#[test]
fn a_machine_with_two_addresses_is_reached_at_the_other_one() {
    let hosts = Hosts::with_two_addresses(3);
    hosts.make_cluster("1GiB");
    let [first, _, third] = hosts.all() else { panic!() };
    has_quorum_of_three(first);
    first.ok(&["image", "create", "vms/disk", "--size", "4MiB"]);
    let served = Served::on(first, "vms/disk");
    let load = Load::start(&served.socket, Blocks::zeros(BLOCKS));
    for (network, address) in [(Network::Public, "10.77.0.3"), (Network::Cluster, "10.78.0.3")] {
        load.wait_for_answers(500, SOON);
        load.longest_gap();
        third.cable(network, false);
        first.wait_for_health(&format!("n3 does not answer at {address}"));
        first.wait_for("all OSDs are reached", |status| status["osd"]["up"] == 3);
        load.wait_for_answers(500, SOON);
        report_time(&format!("no answer while one of two networks is cut ({network:?})"), load.longest_gap());
        third.ok(&["image", "ls", "vms"]);
        third.cable(network, true);
        first.wait_for("all is well again", |status| {
            is_clean(status) && status["health"]["checks"]["NODE_ADDRESS_UNREACHABLE"].is_null()
        });
        first.log_tells(&[
            &format!("n3 does not answer at {address}"),
            "NODE_ADDRESS_UNREACHABLE is resolved",
        ]);
    }
    load.stop().blocks.verify(&served.socket);
}

/// Runs a command in the network of a machine.
fn in_network(host: &Host, script: &str) {
    let mut command = Command::new("ip");
    let status = command.args(["netns", "exec", &host.namespace, "sh", "-ec", script]).status().unwrap();
    assert!(status.success(), "{script}");
}

/// As in a container, or behind a router that forwards ports.
#[test]
fn an_address_that_only_leads_to_a_machine_is_enough() {
    let hosts = Hosts::new(3);
    let [first, second, third] = hosts.all() else { panic!() };
    let (published, own) = ("10.99.0.3", third.address.as_str());
    for other in [first, second] {
        in_network(other, &format!("ip route add {published} via {own}"));
    }
    let forward = format!("ip daddr {published} dnat to {own}");
    in_network(
        third,
        &format!(
            "ip route add {published} dev eth0
             nft add table ip nat
             nft 'add chain ip nat in {{ type nat hook prerouting priority -100; }}'
             nft 'add chain ip nat own {{ type nat hook output priority -100; }}'
             nft add rule ip nat in {forward}
             nft add rule ip nat own {forward}"
        ),
    );
    first.init();
    second.join(&first.invite());
    let join = |bind: &[&str]| {
        let join = ["node", "join", "STRING", "--dir", "DIR", "--detach", "--address", published];
        let token = first.invite();
        let with_token = join.map(|word| if word == "STRING" { token.as_str() } else { word });
        third.run(&[&with_token[..], bind].concat())
    };
    let refused = join(&[]);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && said.contains("--bind"), "{said}");
    let joined = join(&["--bind", own]);
    assert!(joined.status.success(), "{}", String::from_utf8_lossy(&joined.stderr));
    for host in hosts.all() {
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    }
    first.wait_for("the pool is clean", is_clean);
    has_quorum_of_three(second);
    let osds = first.json(&["osd", "ls"]);
    let address = osds["osds"][2]["public_addr"].as_str().unwrap();
    assert!(address.starts_with(published), "{address}");
}
