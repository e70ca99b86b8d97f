//! An emulated Debian with two cards is n3 of a cluster with n1. n1 is its gateway, and its name server lies behind that.
//! n2 is only a neighbour: as a third member, it would make the slow n3 a monitor.

use crate::harness::hosts::{Host, Hosts};
use crate::harness::vm::attach;
use crate::harness::{soon, tools};
use crate::vm_host::sh;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::process::ChildStdin;
use std::sync::mpsc::Receiver;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(600);
pub const LEASE_S: u64 = 15;
pub const FILES: &str = "find /etc/network/interfaces /etc/systemd/network -type f | sort | xargs tail -n +1";

pub const IFUPDOWN: &str = r"systemctl -q --root . disable systemd-resolved; rm etc/resolv.conf etc/network/if-*.d/resolved usr/sbin/resolvconf
    echo nameserver 10.5.0.53 >etc/resolv.conf
    printf 'allow-hotplug eth0\niface eth0 inet static\n address 10.77.0.3/24\n gateway 10.77.0.1
     post-up ip route add 10.9.0.0/16 via 10.77.0.2 dev eth0\niface eth0 inet6 static\n address fd77::3/64\n' >>etc/network/interfaces";
pub const NETWORKD: &str = r"systemctl -q --root . enable systemd-networkd
    printf '[Match]\nMACAddress=52:54:00:12:34:56\n[Network]\nAddress=10.77.0.3/24\nAddress=fd77::3/64\nGateway=10.77.0.1\nDNS=10.5.0.53
    [Route]\nDestination=10.9.0.0/16\nGateway=10.77.0.2\n' >etc/systemd/network/10-lan.network";

pub struct Server<'a> {
    pub first: &'a Host,
    keys: ChildStdin,
    lines: Receiver<String>,
}

pub fn at_switch(host: &Host, script: &str) -> String {
    tools::succeed("ip", &["netns", "exec", &host.switch, "sh", "-ec", script])
}

impl<'a> Server<'a> {
    pub fn join(hosts: &'a Hosts, setup: &str) -> Server<'a> {
        let [first, second] = hosts.all() else { panic!() };
        at_switch(
            first,
            "for tap in tap0 tap1; do ip tuntap add $tap mode tap; ip link set $tap master br0 up; done",
        );
        sh(
            first,
            "ip address add 10.5.0.53/32 dev lo; dnsmasq -C /dev/null --pid-file= --no-resolv --address=/#/192.0.2.1 --local=/#/",
        );
        sh(second, "echo 0 >/proc/sys/net/ipv4/ip_forward");
        let (keys, lines) = attach(super::machine("emulated", &first.switch, &first.path(""), "n3", setup));
        let server = Server { first, keys, lines };
        first.init();
        server.cairn("osd create --node n1 --size 1GiB");
        server.cairn("pool create vms --size 1 --pg-num 4");
        // An emulated machine is too slow for the usual one.
        server.cairn(&format!("ha lease {LEASE_S}s"));
        server.answer().unwrap();
        server.works_on("eth0");
        server.ok(&format!("cairn node join {} --address 10.77.0.3", first.invite()));
        server
    }

    pub fn answer(&self) -> Result<String, String> {
        let mut said = String::new();
        loop {
            let line = self.lines.recv_timeout(PATIENCE).map_err(|error| format!("{error}: {said}"))?;
            match line.rsplit_once("@@ ") {
                Some((_, "0")) => return Ok(said),
                Some(_) => return Err(said),
                None => said += &format!("{line}\n"),
            }
        }
    }

    pub fn run(&self, line: &str) -> Result<String, String> {
        writeln!(&self.keys, "{line}").map_err(|error| error.to_string())?;
        self.answer()
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        self.run(line).unwrap()
    }

    #[track_caller]
    pub fn cairn(&self, line: &str) -> String {
        eprintln!("cairn {line}");
        self.first.ok(&line.split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    pub fn refuses(&self, line: &str, says: &str) {
        self.first.refused_after_steps(&line.split(' ').collect::<Vec<_>>(), says);
    }

    pub fn monitor(&self, command: &str) {
        let mut socket = UnixStream::connect(self.first.path("monitor")).unwrap();
        writeln!(socket, "{command}").unwrap();
        socket.shutdown(std::net::Shutdown::Write).unwrap();
        std::io::copy(&mut socket, &mut std::io::sink()).unwrap();
    }

    /// Waits for its addresses, its routes and name resolution.
    #[track_caller]
    pub fn works_on(&self, link: &str) {
        let check = format!(
            "ip route get 10.9.0.1 | grep '10.77.0.2 dev {link} '; ping -c1 -W2 -I fd77::3 fd77::1; getent ahostsv4 x$RANDOM.example.org"
        );
        soon(&check, || self.run(&check).is_ok());
    }
}

impl Drop for Server<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let said = self.run(&format!(
                "{FILES}; ip -br address; ip route; journalctl --no-pager --output cat --lines 70"
            ));
            eprintln!("--- n3\n{}", said.unwrap_or_else(|said| said));
        }
    }
}
