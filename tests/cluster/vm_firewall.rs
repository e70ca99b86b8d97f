//! The firewall of VMs, as guests and operators see it. `crates/vm/src/firewall/tests.rs` has the single frames.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::guest::write_system;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::vm::terminal;
use crate::harness::wait::Wait;
use crate::harness::{SOON, soon};
use crate::vm_host::{becomes, one_machine, sh, shown};
use serde_json::{Value, json};
use std::io::Write;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Echoes on two ports. `n` is its number in the network.
///
/// `forge` sends from addresses that are not its own. The other guest counts what arrives, since a missing reply would
/// prove nothing.
const GUEST: &str = r#"
echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad
ip link set eth0 up; ip address add 10.99.0.$n/24 dev eth0; ip address add fd99::$n/64 dev eth0
mac=$(cat /sys/class/net/eth0/address)
for port in 22 23; do nc -ll -p $port -e cat & done
opens() { [ "$(echo hello | timeout $3 nc $1 $2)" = hello ] && echo open || echo closed; }
pings() { ping -c 1 -W $2 $1 >/dev/null && echo answers || echo silent; }
forge() {
  ping -c 1 -W 5 10.99.0.3; ping -c 1 -W 5 fd99::3
  more="10.99.0.1$n/32 10.99.0.77/32 10.99.0.78/32 fd99::77/128"
  for address in $more; do ip address add $address dev eth0; done
  ping -c 1 -W 1 -I 10.99.0.77 10.99.0.3; ping -c 1 -W 1 -I fd99::77 fd99::3; arping -c 1 -w 1 -s 10.99.0.78 10.99.0.3
  ip link set eth0 address 02:00:00:00:00:77; arping -c 1 -w 1 -s 10.99.0.1$n 10.99.0.3; ip link set eth0 address $mac
  for address in $more; do ip address del $address dev eth0; done
}
forget() { ip neigh flush dev eth0; }
echoes() { awk '/^Icmp: [0-9]/ { print $at } /^Icmp: In/ { for (i = 1; i <= NF; i++) if ($i == "InEchos") at = i }
  /^Icmp6InEchos/ { print $2 }' /proc/net/snmp /proc/net/snmp6; }
"#;
/// Ends the script of a guest that takes the commands of [`run`].
pub const OBEY: &str = r#"
while read -r id command; do
  [ "$id" = "$last" ] || answer=$(eval "$command" 2>/dev/null </dev/null)
  last=$id; say $id $answer
done
"#;
/// Time after which a command is typed again. A guest that boots does not listen yet.
const TYPE_AGAIN: Duration = Duration::from_secs(10);
const SMALL: &str = "--disk 1MiB --memory 128MiB --cpus 1";

fn start_guest(host: &Host, name: &str, number: u8, options: &str) {
    let kernel = write_system(&host.path("initramfs"), &[GUEST, OBEY].concat());
    let system = format!(
        "--kernel {} --initrd initramfs --append 'console=ttyS0 quiet no_timer_check n={number}'",
        kernel.display()
    );
    let network =
        format!("--net bridge=br0 --ip 10.99.0.{number}/24 --ip 10.99.0.1{number}/24 --ip fd99::{number}/64");
    sh(host, &format!("cairn vm create {name} {SMALL} {network} {system} {options}"));
}

/// Runs a command in a guest, and returns its output as one line.
#[track_caller]
pub fn run(by: &Host, vm: &str, command: &str) -> String {
    static COMMANDS: AtomicU32 = AtomicU32::new(0);
    let (id, wait) = (format!("<{}>", COMMANDS.fetch_add(1, Ordering::Relaxed)), Wait::begin());
    while wait.is_within(SOON) {
        let (mut keys, lines) = terminal(by, vm);
        // A console that has ended is noticed below.
        let _ = writeln!(keys, "{id} {command}");
        while let Ok(line) = lines.recv_timeout(TYPE_AGAIN) {
            if let Some((_, answer)) = line.split_once(&format!("guest: {id}")) {
                return answer.trim().to_owned();
            }
        }
        crate::harness::pause(wait.begun);
    }
    panic!("VM {vm} does not answer to {command}")
}

/// Which of the forged frames of `web` reach `peer`.
fn forgeries(by: &Host) -> Vec<&'static str> {
    let echoes = |text: String| text.split(' ').map(|count| count.parse().unwrap()).collect::<Vec<u32>>();
    soon("the guests reach each other", || {
        run(by, "web", "pings 10.99.0.3 2; pings fd99::3 2") == "answers answers"
    });
    let before = echoes(run(by, "peer", "echoes"));
    run(by, "web", "forge >/dev/null");
    let (after, neighbours) =
        (echoes(run(by, "peer", "echoes")), run(by, "peer", "cat /proc/net/arp; forget"));
    // One ping of each version is honest.
    assert!(after[0] > before[0] && after[1] > before[1], "{before:?}, {after:?}");
    let arrived = [
        ("MAC", neighbours.contains("02:00:00:00:00:77")),
        ("ARP", neighbours.contains("10.99.0.78 0x1 0x2")),
        ("IPv4", after[0] > before[0] + 1),
        ("IPv6", after[1] > before[1] + 1),
    ];
    arrived.into_iter().filter(|(_, has_arrived)| *has_arrived).map(|(what, _)| what).collect()
}

/// What `peer` finds at port 23 of `web`, in IPv4 and IPv6. Port 22 must be open.
fn port_23(by: &Host) -> String {
    soon("port 22 is open", || run(by, "peer", "opens 10.99.0.2 22 5; opens fd99::2 22 5") == "open open");
    run(by, "peer", "opens 10.99.0.2 23 3; opens fd99::2 23 3")
}

#[track_caller]
fn holds(by: &Host, when: &str) {
    assert_eq!((forgeries(by), port_23(by).as_str()), (vec![], "closed closed"), "{when}");
}

#[test]
fn a_new_guest_cannot_forge_its_source() {
    let hosts = one_machine();
    let (host, _neighbour) = (&hosts.all()[0], hosts.connect_guests());
    start_guest(host, "web", 2, "");
    start_guest(host, "peer", 3, "");
    assert_eq!(forgeries(host), [""; 0]);

    sh(host, "for port in /sys/class/net/cvm*; do ip link delete ${port##*/}; done");
    assert_eq!(forgeries(host), [""; 0], "with a restored tap");
    sh(host, "cairn vm set web --allow-source 10.99.0.76/30");
    assert_eq!(forgeries(host), ["ARP", "IPv4"]);
    sh(host, "cairn vm set web --source-filter off");
    assert_eq!(forgeries(host), ["MAC", "ARP", "IPv4", "IPv6"]);

    sh(host, "cairn vm net add peer --net bridge=br0,mac=02:00:00:00:00:44");
    assert!(sh(host, "nft list ruleset netdev").contains("!= 02:00:00:00:00:44 drop"));
    sh(host, "cairn vm stop peer && cairn vm stop web");
    soon("the tables are gone", || !sh(host, "nft list tables").contains("cairn_vm"));
}

#[test]
fn the_firewall_follows_a_guest() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let (all, _neighbour) = (hosts.all(), hosts.connect_guests());
    start_guest(&all[0], "peer", 3, "");
    start_guest(&all[0], "web", 2, "");
    let machine_of = |vm| {
        let node = all[0].json(&["vm", "show", vm])["node"].clone();
        all.iter().find(|host| node == host.name.as_str()).unwrap()
    };
    let by = machine_of("peer");
    assert_eq!(port_23(by), "open open");

    sh(by, "cairn firewall add --tag closed drop in && cairn vm set web --tag closed");
    assert_eq!(run(by, "peer", "opens 10.99.0.2 22 3"), "closed");
    sh(by, "cairn firewall add --vm web allow in --protocol tcp --port 22");
    // The machines' own rule set must leave migrations and failovers working.
    for host in all {
        sh(host, "(echo flush ruleset; cairn firewall host) | nft -f -");
    }
    holds(by, "after a reload");

    let talk = "(while sleep 1; do echo more; done | nc 10.99.0.2 22 >/tmp/echoed) >/dev/null 2>&1 & sleep 2";
    run(by, "peer", talk);
    let from = machine_of("web");
    let to = all.iter().find(|host| host.name != by.name && host.name != from.name).unwrap();
    sh(by, &format!("cairn vm migrate web --to {}", to.name));
    let echoed = run(by, "peer", "wc -l </tmp/echoed").parse::<u32>().unwrap();
    soon("the connection goes on", || {
        run(by, "peer", "wc -l </tmp/echoed").parse::<u32>().unwrap() > echoed + 1
    });
    holds(by, "after a migration");

    to.cut_power();
    soon("the VM runs elsewhere", || shown(by)["node"].as_str().is_some_and(|node| node != to.name));
    becomes(by, "running");
    holds(by, "after a failover");
    sh(by, "cairn firewall rm --tag closed drop in");
    assert_eq!(port_23(by), "open open");
}

#[test]
fn operators_manage_rules_and_filters() {
    let hosts = one_machine();
    let (host, _neighbour) = (&hosts.all()[0], hosts.connect_guests());
    let firewall = |vm| host.json(&["vm", "show", vm])["firewall"].clone();
    let refused = |command: &str, says| host.refused(&command.split(' ').collect::<Vec<_>>(), says);
    sh(
        host,
        &format!(
            "cairn vm create web {SMALL} --net bridge=br0 --tag a,b --allow-source 10.99.0.7 --no-start"
        ),
    );
    sh(host, "cairn vm snap create web before");
    for rule in [
        "--tag a drop in",
        "--tag b allow in --protocol udp --port 53",
        "--vm web drop out --network 10.77.0.9/24 --comment '\"; flush ruleset'",
        "--vm web drop out --protocol tcp --port 80 --position 1",
        "--vm web allow out --protocol tcp --port 80",
    ] {
        sh(host, &format!("cairn firewall add {rule}"));
    }
    let order = |vm| {
        let rules = host.json(&["firewall", "ls", "--vm", vm]);
        let brief = |it: &Value| json!([it["tag"], it["action"], it["network"]]);
        rules.as_array().unwrap().iter().map(brief).collect::<Value>()
    };
    let expected = json!([
        [null, "allow", null],
        [null, "drop", "10.77.0.0/24"],
        ["b", "allow", null],
        ["a", "drop", null]
    ]);
    assert_eq!(order("web"), expected);
    refused("firewall add --vm web drop in --protocol icmp --port 1", "tcp or udp");
    refused("firewall rm --tag a allow in", "has no rule 'allow in'");
    refused("firewall add --vm nobody drop in", "nobody");

    sh(host, "cairn vm snap rollback web before && cairn vm clone web copy");
    assert_eq!([order("web"), order("copy")], [expected.clone(), expected]);
    assert_eq!(
        (&firewall("copy")["source_filter"], &firewall("copy")["allowed_sources"]),
        (&json!(true), &json!([]))
    );
    sh(host, "cairn vm set web --source-filter off && cairn vm clone web router");
    assert_eq!(firewall("router")["source_filter"], false);

    // Another computer reaches the daemons only if it is named.
    let conf = cairn_conf::ClientConf::load(&host.path("cluster/cairn.toml")).unwrap();
    let port = conf.monitors[0].port();
    let outside = |script: &str| {
        let mut command = std::process::Command::new("ip");
        command.args(["netns", "exec", &host.switch, "bash", "-c", script]).status().unwrap().success()
    };
    assert!(outside("ip address add 10.77.0.200/24 dev br0"));
    for (options, is_admitted) in [("", false), ("--allow 10.77.0.128/25 --web fd00::/8", true)] {
        sh(host, &format!("cairn firewall host {options} | nft -f - && cairn vm ls"));
        assert_eq!(outside(&format!("timeout 3 bash -c ': </dev/tcp/10.77.0.1/{port}'")), is_admitted);
    }
}
