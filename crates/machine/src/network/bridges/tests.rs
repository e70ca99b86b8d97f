//! Plans against the real `ip` and kernel, each test in a network namespace of its own.
//!
//! Needs: root, nftables

use super::network::Network;
use super::plan::{self, Bridge, Plan};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

const CARD: &str =
    "link add name e0 mtu 9000 type veth peer name switch\nlink set dev e0 up\nlink set dev switch up";
const SETTINGS: &str = "address add 10.1.0.2/24 broadcast + dev e0
    address add 10.1.0.3/24 dev e0
    address add 10.2.0.2 peer 10.2.0.1/32 dev e0
    address add fd00::2/64 dev e0 nodad
    route add default via 10.1.0.1 dev e0 onlink
    route add 10.9.0.0/16 dev e0 table 7 src 10.1.0.2 mtu 1400
    route add 10.8.0.1 dev e0
    route add 10.7.0.0/16 via 10.8.0.1 metric 5
    route add ::/0 via fd00::1";

/// A process that holds a namespace.
struct Machine(Child);

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

impl Machine {
    fn new() -> Machine {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut machine = Machine(command.spawn().unwrap());
        let said = BufReader::new(machine.0.stdout.take().unwrap()).lines().next();
        assert!(said.is_some(), "this test needs root, for a network namespace");
        machine.run(&format!("{CARD}\n{SETTINGS}")).unwrap();
        machine
    }

    fn ip(&self, arguments: &str, input: &str) -> Result<String, String> {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.0.id().to_string(), "ip"]).args(arguments.split(' '));
        let mut ip =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        ip.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = ip.wait_with_output().unwrap();
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(format!("{}: {input}", String::from_utf8_lossy(&output.stderr)))
        }
    }

    fn run(&self, lines: &str) -> Result<String, String> {
        self.ip("-batch -", &format!("{lines}\n"))
    }

    fn network(&self) -> Network {
        let [links, v4, v6] = ["-j -d address", "-4 -j route show table all", "-6 -j route show table all"]
            .map(|arguments| self.ip(arguments, "").unwrap());
        Network::parse(&links, &v4, &v6).unwrap()
    }

    /// The MAC address, MTU, addresses and routes of a link, without its name.
    fn settings(&self, name: &str) -> Option<Vec<String>> {
        let network = self.network();
        let link = network.link(name)?;
        let mut all = network.routes(name, "LINK");
        all.extend(link.addresses().map(|address| address.definition()));
        all.push(format!("{:?} {} {:?}", link.mac(), link.mtu, link.master));
        all.sort();
        Some(all)
    }

    /// Interrupts a plan after each of its lines and rolls it back. Then applies all of it.
    fn apply_after_interruptions(&self, Plan { apply, undo }: &Plan) {
        let state = || ["e0", "br0"].map(|name| self.settings(name));
        let before = state();
        for done in 0..=apply.len() {
            self.run(&apply[..done].join("\n")).unwrap();
            undo.iter().for_each(|line| drop(self.run(line)));
            assert_eq!(state(), before, "after {:?}", &apply[..done]);
        }
        self.run(&apply.join("\n")).unwrap();
    }
}

#[test]
fn addresses_and_routes_move_and_each_step_can_be_rolled_back() {
    let machine = Machine::new();
    let of_card = machine.settings("e0");
    assert_eq!(of_card.as_ref().unwrap().len(), SETTINGS.lines().count() + 1);
    machine.apply_after_interruptions(&plan::create(&machine.network(), "br0", &Bridge::on("e0")).unwrap());
    assert_eq!(machine.settings("br0"), of_card);
    assert_eq!(plan::repair(&machine.network(), "br0", &Bridge::on("e0")), Ok(Vec::new()));
    machine.apply_after_interruptions(&plan::remove(&machine.network(), "br0", &Bridge::on("e0")).unwrap());
    assert_eq!((machine.settings("e0"), machine.settings("br0")), (of_card, None));
}

#[test]
fn a_card_that_the_system_sets_up_again_returns_to_its_bridge() {
    let machine = Machine::new();
    let of_card = machine.settings("e0");
    let repair = || plan::repair(&machine.network(), "br0", &Bridge::on("e0")).unwrap().join("\n");
    machine.run(&repair()).unwrap();
    machine.run("link set dev e0 nomaster\naddress add 10.1.0.2/24 broadcast + dev e0").unwrap();
    machine.run("route append default via 10.1.0.1 dev e0 onlink").unwrap();
    machine.run(&repair()).unwrap();
    assert_eq!((machine.settings("br0"), repair()), (of_card, String::new()));
}

#[test]
fn what_a_router_has_advertised_moves_with_its_lifetime() {
    let machine = Machine::new();
    machine.run("address add fd01::2/64 dev e0 valid_lft 900 preferred_lft 800 nodad").unwrap();
    machine.run("route add fd02::/64 via fe80::1 dev e0 proto ra expires 900 hoplimit 64").unwrap();
    machine
        .run(&plan::create(&machine.network(), "br0", &Bridge::on("e0")).unwrap().apply.join("\n"))
        .unwrap();
    let moved = machine.settings("br0").unwrap().join("\n");
    assert!(
        moved.contains("fd01::2/64 valid_lft") && moved.contains("proto ra metric 1024 expires"),
        "{moved}"
    );
}

#[test]
fn what_cannot_work_is_refused() {
    for (before, name, port, says) in [
        ("", "switch", "e0", "an interface switch exists"),
        ("", "cvm1", "e0", "for the ports of VMs"),
        ("", "br0", "e1", "there is no card e1"),
        ("", "br0", "lo", "cannot be a port"),
        ("link add name old type bridge\nlink set dev e0 master old", "br0", "e0", "is a port of old"),
        ("address add 10.3.0.2/24 dev e0 valid_lft 900 preferred_lft 900", "br0", "e0", "DHCP"),
        ("route add 10.4.0.0/16 nexthop via 10.1.0.7 nexthop via 10.1.0.8", "br0", "e0", "multipath"),
    ] {
        let machine = Machine::new();
        machine.run(before).unwrap();
        let why = plan::create(&machine.network(), name, &Bridge::on(port)).unwrap_err();
        assert!(why.contains(says), "{why}");
    }
    let machine = Machine::new();
    machine.run("link add name br0 type bridge\nlink set dev switch master br0").unwrap();
    assert!(
        plan::remove(&machine.network(), "br0", &Bridge::default()).unwrap_err().contains("in use by switch")
    );
}
