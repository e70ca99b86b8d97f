//! Bridges that cairn creates, on the cards that carry the cluster.
//!
//! Needs: root, nftables

use crate::harness::hosts::{Host, Hosts};
use crate::harness::soon;
use serde_json::{Value, json};

#[track_caller]
fn shell(host: &Host, script: &str) -> String {
    let output = host.shell(script);
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn routes(host: &Host) -> String {
    shell(host, "ip -4 route | sed 's/ linkdown//'")
}

/// Has the machine's firewall drop what arrives by a link.
fn block(host: &Host, link: &str) {
    let chain = format!("chain input {{ type filter hook input priority 0; iifname {link} drop; }}");
    shell(host, &format!("nft 'table inet own {{ {chain}; }}'"));
}

#[test]
#[ignore = "waits for rollbacks: ./test --long bridges"]
fn a_bridge_returns_after_a_boot_and_one_that_cuts_contact_is_rolled_back() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let [first, second, _] = hosts.all() else { panic!() };
    first.wait_for("three monitors", |status| status["mon"]["quorum"][2].is_string());
    let add_route = "ip route add 10.5.0.0/16 via 10.77.0.1";
    shell(second, add_route);
    let plain = routes(second);
    let bridged = plain.replace("eth0", "br0");
    let create = |name, port| ["node", "bridge", "create", "n2", name, "--port", port];

    shell(second, "nft 'table inet own { chain unused { iifname eth0 accept; }; }'");
    first.refused(&create("br0", "eth0"), "the firewall has rules for eth0, but none for br0");
    shell(second, "nft delete table inet own");
    first.ok(&create("br0", "eth0"));
    assert_eq!(routes(second), bridged);
    soon("the bridge is reported", || {
        let is_it = |it: &Value| {
            json!([it["name"], it["ports"], it["addresses"], it["managed"]])
                == json!(["br0", ["eth0"], ["10.77.0.2/24", "fd77::2/64"], true])
        };
        first.json(&["node", "interfaces", "n2"]).as_array().unwrap().iter().any(is_it)
    });

    // The monitors still answer: only the network between the OSDs is lost.
    block(second, "br1");
    first.refused_after_steps(&create("br1", "eth1"), "rolled back: contact with 10.78.0.1 was lost");
    assert_eq!(routes(second), bridged);

    // A boot leaves the card as the system configures it.
    second.switch_off();
    shell(second, &format!("ip link del br0 && ip address add 10.77.0.2/24 dev eth0 && {add_route}"));
    second.switch_on();
    soon("the bridge is back", || routes(second) == bridged);
    soon("its mgr listens again", || first.run(&["node", "log", "n2"]).status.success());
    first.refused(&["node", "bridge", "rm", "n2", "br1"], "cairn has not created a bridge br1");
    first.ok(&["node", "bridge", "rm", "n2", "br0"]);
    assert_eq!(routes(second), plain);

    // The agent is killed while it has no contact. The next one rolls back without the cluster.
    std::thread::scope(|scope| {
        let command = scope.spawn(|| first.run(&create("br1", "eth0")));
        soon("the change is made", || routes(second) == plain.replace("eth0", "br1"));
        second.switch_off();
        second.switch_on();
        assert!(!command.join().unwrap().status.success());
    });
    assert_eq!(routes(second), plain);
}
