//! Bonds, VLANs and bridges under each network tool.
//!
//! Needs: root, e2fsprogs, nftables, guests, server

use super::emulated::{FILES, IFUPDOWN, LEASE_S, NETWORKD, Server, at_switch};
use crate::harness::hosts::Hosts;
use crate::harness::soon;
use crate::harness::vm::why;
use std::time::{Duration, Instant};

impl Server<'_> {
    #[track_caller]
    fn has_its_stack(&self) {
        self.works_on("br0");
        let connected = Instant::now();
        soon("the bond is whole", || {
            self.run("cd /sys/class/net; ls -d br0/brif/bond0 bond0/lower_eth0 bond0/lower_eth1").is_ok()
        });
        for vlan in [20, 30] {
            at_switch(
                self.first,
                &format!(
                    "nft flush ruleset; nft 'table bridge t {{ chain c {{ type filter hook prerouting priority 0; vlan id {vlan} counter; }}; }}'"
                ),
            );
            soon("tagged frames reach the switch", || {
                self.run(&format!("ping -c1 -W1 10.{vlan}.0.1")).unwrap_err();
                !at_switch(self.first, "nft list ruleset").contains("packets 0 ")
            });
        }
        // Until then, commands take the machine for down.
        soon("its node agent reports again", || {
            let waited = connected.elapsed();
            let silent_ms = self.first.json(&["node", "ls"])[1]["silent_ms"].as_u64();
            silent_ms.is_some_and(|silent_ms| Duration::from_millis(silent_ms) < waited)
        });
    }

    fn loses_a_link_under_a_vm(&self) {
        // A boot sector that halts the processor. Only n3 has the bridge.
        std::fs::write(
            self.first.path("halt"),
            [&[0xfa, 0xf4][..], &[0; 508], &[0x55, 0xaa], &[0; 1 << 16]].concat(),
        )
        .unwrap();
        self.cairn(
            "vm create v --from halt --memory 64MiB --cpus 1 --cpu x86-64-v2 --net bridge=br0 --no-start",
        );
        soon("the VM runs", || self.first.run(&["vm", "start", "v"]).status.success());
        let state = || (self.ok("pgrep -x qemu-system-x86"), why(self.first, "v"));
        let active = || self.ok("cat /sys/class/net/bond0/bonding/active_slave").trim().to_owned();
        let (before, card) = (state(), active());
        self.monitor(&format!("set_link {card} off"));
        std::thread::sleep(Duration::from_secs(2 * LEASE_S));
        assert_ne!(active(), card);
        assert_eq!((state(), &self.first.json(&["vm", "ls"])[0]["condition"]), (before, &"running".into()));
        self.has_its_stack();
        self.monitor(&format!("set_link {card} on"));
        self.refuses("node interface set n3 br0 --mtu 1400", "VMs use bridge br0");
        self.cairn("vm stop v");
    }

    fn rolls_back(&self) {
        let files = self.ok(FILES);
        self.refuses(
            "node interface set n3 br0 --gateway 10.77.0.99 --mtu 1400",
            "rolled back: gateway 10.77.0.99 does not answer",
        );
        assert_eq!(self.ok("cd /sys/class/net; sort -u {eth,b}*/mtu"), "1500\n");
        self.refuses(
            "node interface set n3 br0 --gateway 10.77.0.2",
            "rolled back: names are no longer resolved",
        );
        self.has_its_stack();
        // The power fails before the rollback.
        let mut command = self
            .first
            .command(&["node", "interface", "set", "n3", "br0", "--gateway", "10.77.0.99"])
            .spawn()
            .unwrap();
        soon("the files are written", || {
            self.run(FILES).is_ok_and(|now| now != files) && self.run("ip route | grep 77.0.99").is_ok()
        });
        self.monitor("system_reset");
        self.answer().unwrap();
        assert!(!command.wait().unwrap().success());
        self.has_its_stack();
        assert_eq!(self.ok(FILES), files);
    }

    fn tour(&self, service: &str) {
        // As release 0.2.0 has left it.
        self.ok(r#"echo '{"bridges": {"old": {"port": "eth0", "vlan_aware": false}}}' >/var/lib/cairn/bridges.json"#);
        self.works_on_old_bridge();
        self.cairn("node bridge convert n3 old");
        self.works_on("old");
        self.cairn("node bridge rm n3 old");

        let files = self.ok(FILES);
        assert!(self.cairn("node bond create n3 bond0 --port eth0,eth1 --dry-run").contains("+++ /etc/"));
        assert_eq!(self.ok(FILES), files);
        self.refuses("node interface set n3 eth1 --address 10.77.0.1/24", "n1 has the address");
        self.cairn("node bond create n3 bond0 --port eth0,eth1");
        self.cairn("node vlan create n3 bond0 20 --address 10.20.0.3/24");
        self.cairn("node bridge create n3 br0 --port bond0 --vlan-aware --vlans 10-99");
        self.cairn("node vlan create n3 br0 30 --address 10.30.0.3/24");
        assert!(self.cairn("node interfaces n3").contains("10.30.0.3/24"));
        self.has_its_stack();
        self.rolls_back();
        self.ok(&format!("systemctl restart {service}"));
        self.has_its_stack();
        self.cairn("node reboot n3");
        self.answer().unwrap();
        self.ok(&format!("systemctl is-active {service}"));
        self.has_its_stack();
        self.loses_a_link_under_a_vm();
        for name in ["br0.30", "br0", "bond0.20", "bond0"] {
            self.cairn(&format!("node interface rm n3 {name}"));
        }
        self.works_on("eth0");
    }

    fn works_on_old_bridge(&self) {
        soon("the agent sets it up", || {
            self.run("ip route get 10.9.0.1 | grep 'dev old'; ping -c1 -W2 10.5.0.53").is_ok()
        });
    }
}

#[test]
#[ignore = "takes minutes: ./test --long servers"]
fn two_cards_become_a_bond_with_vlans_and_a_bridge_under_ifupdown() {
    Server::join(&Hosts::with_one_network(2), IFUPDOWN).tour("networking");
}

#[test]
#[ignore = "takes minutes: ./test --long servers"]
fn two_cards_become_a_bond_with_vlans_and_a_bridge_under_networkd() {
    Server::join(&Hosts::with_one_network(2), NETWORKD).tour("systemd-networkd");
}
