//! Machines that join again with other addresses, and machines that must not join: each is told why in one
//! sentence, and nothing is left behind.
//!
//! Needs: root

use crate::harness::hosts::{Host, Hosts, Network};
use crate::harness::{is_clean, tools};
use cairn_net::{Fingerprint, JoinToken};
use serde_json::Value;
use std::thread::sleep;
use std::time::Duration;

fn wrong(host: &Host, token: &str, more: &[&str], says: &str) {
    let join = ["node", "join", token, "--address", &host.address, "--dir", "DIR", "--detach"];
    host.refused(&[&join[..], more].concat(), says);
    assert!(!host.path("cluster").exists(), "{says}: something is left behind");
}

#[test]
fn a_wrong_join_is_one_sentence_and_leaves_nothing_behind() {
    let hosts = Hosts::new(2);
    let [first, second] = hosts.all() else { panic!() };
    first.ok(&["node", "init", "--address", &first.address, "--dir", "DIR", "--detach"]);
    let text = first.invite();
    let token: JoinToken = text.parse().unwrap();

    wrong(second, &text[..text.len() - 5], &[], "incomplete or mistyped");
    let other = JoinToken { ca: Fingerprint([7; 32]), ..token.clone() };
    wrong(second, &other.to_string(), &[], "is of another cluster");
    let nobody =
        |addr: &str| JoinToken { addresses: vec![addr.parse().unwrap()], ..token.clone() }.to_string();
    wrong(second, &nobody("10.77.0.1:9"), &[], "no machine of the cluster answers at 10.77.0.1:9");
    wrong(second, &nobody("10.77.0.99:9"), &[], "no machine of the cluster answers at 10.77.0.99:9");
    wrong(second, &text, &["--name", "n1"], "a machine or client named n1 exists already");
    let short = first.ok(&["node", "invite", "--ttl", "1s", "--dir", "DIR"]);
    sleep(Duration::from_millis(1_100));
    wrong(second, short.trim(), &[], "has expired");

    // None of this has used up the join token. A clock that is two hours off does no harm.
    let (library, source) =
        (second.path("clock.so"), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/clock_ahead.c"));
    let made =
        tools::run("cc", &["-shared", "-fPIC", "-DAHEAD_S=7200", "-o", library.to_str().unwrap(), source]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let join = ["node", "join", &text, "--address", &second.address, "--dir", "DIR", "--detach"];
    let joined = second.command(&join).env("LD_PRELOAD", &library).output().unwrap();
    assert!(joined.status.success(), "{}", String::from_utf8_lossy(&joined.stderr));
}

#[test]
fn machines_with_new_addresses_rejoin_by_one_command() {
    let hosts = Hosts::new(3);
    let [first, second, third] = hosts.all() else { panic!() };
    let rejoin = |host: &Host, more: &[&str]| {
        host.ok(&[&["node", "rejoin", "--dir", "DIR", "--detach"][..], more].concat());
    };
    first.init();
    // It has the only monitor.
    first.change_address(Network::Public, "10.77.0.101");
    first.refused(
        &["node", "rejoin", "--address", "10.77.0.99", "--dir", "DIR"],
        "is no address of this machine",
    );
    rejoin(first, &["--address", "10.77.0.101"]);
    for host in [second, third] {
        host.join(&first.invite());
    }
    for host in hosts.all() {
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    }
    let is_whole =
        |status: &Value| is_clean(status) && status["mon"]["quorum"].as_array().unwrap().len() == 3;
    first.wait_for("the cluster is whole", is_whole);

    third.change_address(Network::Public, "10.77.0.103");
    third.change_address(Network::Cluster, "10.78.0.103");
    rejoin(third, &["--address", "10.77.0.103", "--cluster-address", "10.78.0.103"]);
    first.wait_for("all are back", is_whole);
    let mons = first.ok(&["mon", "ls"]);
    assert!(mons.contains("10.77.0.103"), "{mons}");

    // It signs certificates, and the others have its former address.
    first.change_address(Network::Public, "10.77.0.111");
    rejoin(first, &["--address", "10.77.0.111"]);
    second.wait_for("all are back", is_whole);
    second.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
}
