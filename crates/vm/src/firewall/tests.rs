//! Frames between two taps on a bridge, in a network of the test's own. The first tap is the guest's.
//!
//! Needs: root, nftables

use super::{rules, sources};
use crate::nftables::Table;
use cairn_mon_api::firewall::{Direction, Rule, Verdict};
use cairn_mon_api::hardware::Mac;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;

const PORT: &str = "cvm1n0";
const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
const OTHER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];
const LINK_LOCAL: &str = "fe80::ff:fe00:1";
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// The type of a frame, and what follows.
type Packet = Vec<u8>;

#[track_caller]
fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn tap(name: &str) -> File {
    let file =
        File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun").unwrap();
    let mut request = [0; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&((libc::IFF_TAP | libc::IFF_NO_PI) as u16).to_ne_bytes());
    // SAFETY: the request has the size and the layout of an `ifreq`.
    assert_eq!(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) }, 0);
    file
}

struct Bridge {
    guest: File,
    peer: File,
}

impl Bridge {
    fn new() -> Bridge {
        // SAFETY: only this thread, and the threads and programs that it starts, get another network.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "this test needs root");
        let bridge = Bridge { guest: tap(PORT), peer: tap("peer") };
        // br_netfilter would drop some of the broken packets by itself.
        shell(&format!(
            "for switch in /proc/sys/net/bridge/bridge-nf-call-*; do [ ! -e $switch ] || echo 0 >$switch; done
             ip link add br0 up type bridge mcast_snooping 0
             for port in {PORT} peer; do ip link set $port master br0 up; done"
        ));
        bridge
    }

    /// The kernel has forwarded a frame when the write returns.
    fn carries(mut from: &File, mut to: &File, source: [u8; 6], packet: &[u8]) -> bool {
        let (frame, mut buffer) = ([&[0xff; 6], &source, packet].concat(), [0; 2048]);
        from.write_all(&frame).unwrap();
        std::iter::from_fn(|| to.read(&mut buffer).ok().map(|len| buffer[..len] == frame)).any(|is_it| is_it)
    }

    fn sends(&self, packet: &[u8]) -> bool {
        Bridge::carries(&self.guest, &self.peer, MAC, packet)
    }

    fn receives(&self, packet: &[u8]) -> bool {
        Bridge::carries(&self.peer, &self.guest, OTHER_MAC, packet)
    }
}

fn octets(address: &str) -> Vec<u8> {
    match address.parse().unwrap() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

fn ip(from: &str, to: &str, (protocol, content): (u8, Vec<u8>)) -> Packet {
    let len = |header: usize| ((header + content.len()) as u16).to_be_bytes();
    let header = if from.contains(':') {
        [&[0x86, 0xdd, 0x60, 0, 0, 0][..], &len(0), &[protocol, 255]].concat()
    } else {
        [&[8, 0, 0x45, 0][..], &len(20), &[0, 0, 0, 0, 64, protocol, 0, 0]].concat()
    };
    [header, octets(from), octets(to), content].concat()
}

/// A fragment that more follow, at an offset in units of 8 bytes.
fn fragment(from: &str, to: &str, offset: u8, (protocol, content): (u8, Vec<u8>)) -> Packet {
    if from.contains(':') {
        return ip(from, to, (44, [vec![protocol, 0, 0, offset << 3 | 1, 0, 0, 0, 7], content].concat()));
    }
    let mut packet = ip(from, to, (protocol, content));
    packet[8..10].copy_from_slice(&[0x20, offset]);
    packet
}

fn udp(from: u16, to: u16) -> (u8, Vec<u8>) {
    (17, [from.to_be_bytes(), to.to_be_bytes(), [0, 8], [0, 0]].concat())
}

fn tcp(to: u16, flags: u8) -> (u8, Vec<u8>) {
    (6, [&[0x80, 0][..], &to.to_be_bytes(), &[0; 8], &[0x50, flags], &[0; 6]].concat())
}

fn icmp(kind: u8) -> (u8, Vec<u8>) {
    (1, vec![kind, 0, 0, 0, 0, 0, 0, 0])
}

fn icmp6(kind: u8, target: &str) -> (u8, Vec<u8>) {
    (58, [&icmp(kind).1[..], &target.parse::<Ipv6Addr>().unwrap().octets()].concat())
}

/// Puts destination options of IPv6 in front.
fn with_options((protocol, content): (u8, Vec<u8>)) -> (u8, Vec<u8>) {
    (60, [vec![protocol, 0, 1, 4, 0, 0, 0, 0], content].concat())
}

fn arp(mac: [u8; 6], address: &str) -> Packet {
    [&[8, 6, 0, 1, 8, 0, 6, 4, 0, 2][..], &mac, &octets(address), &[0; 10]].concat()
}

fn tagged(packet: Packet) -> Packet {
    [vec![0x81, 0, 0, 7], packet].concat()
}

fn in_llc(packet: Packet) -> Packet {
    [vec![0, packet.len() as u8 + 6, 0xaa, 0xaa, 3, 0, 0, 0], packet].concat()
}

async fn filter(sources: &[&str]) -> Table {
    let sources = sources.iter().map(|network| network.parse().unwrap()).collect();
    let mut table = Table::new("netdev", "test".to_owned());
    table
        .replace(&sources::table(&[sources::Card { port: PORT.to_owned(), mac: Mac(MAC), sources }]))
        .await
        .unwrap();
    table
}

#[tokio::test]
async fn the_kernel_holds_a_guest_to_its_own_addresses() {
    let bridge = Bridge::new();
    let v4 = |from, content| ip(from, "10.0.0.9", content);
    let v6 = |from, content| ip(from, "fd00::9", content);
    let honest = [
        ("TCP", v4("10.0.0.1", tcp(80, SYN))),
        ("a further network", v4("10.1.0.77", udp(5, 53))),
        ("a tag", tagged(v4("10.0.0.1", icmp(8)))),
        ("a later fragment", fragment("10.0.0.1", "10.0.0.9", 9, udp(67, 68))),
        ("ARP", arp(MAC, "10.0.0.1")),
        ("an ARP probe", arp(MAC, "0.0.0.0")),
        ("QEMU's announcement", [&[0x80, 0x35][..], &arp(MAC, "0.0.0.0")[2..]].concat()),
        ("a DHCP request", v4("0.0.0.0", udp(68, 67))),
        ("IPv6", v6("fd00::1", tcp(80, SYN))),
        ("a later fragment of IPv6", fragment("fd00::1", "fd00::9", 9, icmp6(134, "::"))),
        ("a DHCPv6 request", v6(LINK_LOCAL, udp(546, 547))),
        ("duplicate detection", v6("::", icmp6(135, "fd00::1"))),
        ("a multicast report", v6("::", with_options(icmp6(143, "::")))),
        ("an advertisement", v6(LINK_LOCAL, icmp6(136, "fd00::1"))),
    ];
    let forged = [
        ("IPv4", v4("10.0.0.2", tcp(80, SYN))),
        ("IPv4 in a tag", tagged(v4("10.0.0.2", icmp(8)))),
        ("a fragment", fragment("10.0.0.2", "10.0.0.9", 9, udp(5, 53))),
        ("no source", v4("0.0.0.0", udp(5, 53))),
        ("ARP", arp(MAC, "10.0.0.2")),
        ("ARP in a tag", tagged(arp(MAC, "10.0.0.2"))),
        ("IPv6", v6("fd00::2", tcp(80, SYN))),
        ("a link-local address", v6("fe80::1", icmp6(135, "fd00::9"))),
        ("an advertisement", v6("fd00::1", icmp6(136, "fd00::2"))),
        ("an advertisement behind options", v6("fd00::1", with_options(icmp6(136, "fe80::1")))),
    ];
    let forbidden = [
        ("another card in ARP", arp(OTHER_MAC, "10.0.0.1")),
        ("a DHCP offer", v4("10.0.0.1", udp(67, 68))),
        ("an offer from another port", tagged(v4("10.0.0.1", udp(5, 68)))),
        ("an offer in fragments", fragment("10.0.0.1", "10.0.0.9", 0, udp(67, 68))),
        ("a redirect", v4("10.0.0.1", icmp(5))),
        ("a DHCPv6 offer", v6(LINK_LOCAL, udp(547, 546))),
        ("a router advertisement", v6(LINK_LOCAL, icmp6(134, "::"))),
        ("one behind options", v6(LINK_LOCAL, with_options(icmp6(134, "::")))),
        ("one in the next fragment", fragment(LINK_LOCAL, "ff02::1", 0, with_options((58, Vec::new())))),
        ("one behind two tags", tagged(tagged(v6(LINK_LOCAL, icmp6(134, "::"))))),
        ("one in LLC", in_llc(v6(LINK_LOCAL, icmp6(134, "::")))),
    ];
    let expect = |cases: &[(&str, Packet)], passes| {
        let wrong: Vec<_> =
            cases.iter().filter(|(_, it)| bridge.sends(it) != passes).map(|(what, _)| what).collect();
        assert!(wrong.is_empty(), "should pass: {passes}; {wrong:?}");
    };
    expect(&[&honest[..], &forged, &forbidden].concat(), true);

    let table = filter(&["10.0.0.1", "10.1.0.0/24", "fd00::1"]).await;
    shell("nft flush ruleset");
    expect(&honest, true);
    expect(&[&forged[..], &forbidden].concat(), false);
    let by_slaac = v6("2001:db8::ff:fe00:1", tcp(80, SYN));
    assert!(!bridge.sends(&by_slaac));
    assert!(!Bridge::carries(&bridge.guest, &bridge.peer, OTHER_MAC, &honest[0].1));
    // A bridge learns from LLDP before any of its hooks.
    (&bridge.guest)
        .write_all(&[&[1, 0x80, 0xc2, 0, 0, 0x0e][..], &OTHER_MAC, &[0x88, 0xcc], &[0; 46]].concat())
        .unwrap();
    assert!(!shell("bridge fdb show").contains(&Mac(OTHER_MAC).to_string()));
    drop(table);

    let table = filter(&["10.0.0.1"]).await;
    assert!(bridge.sends(&by_slaac) && !bridge.sends(&v6("fd00::2", tcp(80, SYN))));
    drop(table);

    let _table = filter(&[]).await;
    expect(&[&honest[..], &forged].concat(), true);
    expect(&forbidden, false);
    assert!(!Bridge::carries(&bridge.guest, &bridge.peer, OTHER_MAC, &honest[0].1));
}

/// Each rule is its action, direction, protocol, ports and network, with `-` for any.
async fn install(table: &mut Table, lines: &[&str]) {
    let rule = |line: &&str| {
        let [verdict, direction, protocol, ports, network] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        Rule {
            verdict: if verdict == "allow" { Verdict::Allow } else { Verdict::Drop },
            direction: if direction == "in" { Direction::In } else { Direction::Out },
            protocol: protocol.parse().ok(),
            ports: ports.split(',').flat_map(str::parse).collect(),
            network: network.parse().ok(),
            comment: "\"; }; flush ruleset".to_owned(),
        }
    };
    let all: Vec<Rule> = lines.iter().map(rule).collect();
    table.replace(&rules::table(&[PORT, "cvm1n1"], &all.iter().collect::<Vec<_>>())).await.unwrap();
}

#[tokio::test]
async fn the_kernel_judges_who_opens_a_connection() {
    let (bridge, mut table) = (Bridge::new(), Table::new("bridge", "test".to_owned()));
    for [guest, peer, admin, admins] in
        [["10.0.0.1", "10.0.0.9", "10.5.0.1", "10.5.0.0/16"], ["fd00::1", "fd00::9", "fd05::1", "fd05::/64"]]
    {
        let gets = |content| bridge.receives(&ip(peer, guest, content));
        let sends = |content| bridge.sends(&ip(guest, peer, content));
        let [request, reply, too_big] = if guest.contains(':') {
            [128, 129, 2].map(|kind| icmp6(kind, "::"))
        } else {
            [8, 0, 3].map(icmp)
        };

        install(&mut table, &["drop in tcp 23 -"]).await;
        assert!(!gets(tcp(23, SYN)) && gets(tcp(22, SYN)) && gets(udp(5, 23)) && sends(tcp(23, SYN)));
        let blocked = ip(peer, guest, tcp(23, SYN));
        let cut = |len| (6, tcp(23, SYN).1[..len].to_vec());
        for hidden in [
            tagged(blocked.clone()),
            tagged(tagged(blocked.clone())),
            in_llc(blocked),
            fragment(peer, guest, 0, cut(8)),
            fragment(peer, guest, 0, cut(0)),
            fragment(peer, guest, 1, cut(8)),
        ] {
            assert!(!bridge.receives(&hidden), "{hidden:?}");
        }
        assert!(bridge.receives(&tagged(ip(peer, guest, tcp(22, SYN)))));

        let (ssh, shut) = (format!("allow in tcp 22 {admins}"), format!("drop out - - {admins}"));
        install(
            &mut table,
            &[&ssh, "allow in tcp 80,8000-8099,8080 -", "allow in 47 - -", &shut, "drop in - - -"],
        )
        .await;
        shell("nft flush ruleset");
        assert_eq!([22, 80, 81, 8099].map(|port| gets(tcp(port, SYN))), [false, true, false, true]);
        assert!(bridge.receives(&ip(admin, guest, tcp(22, SYN))));
        assert!(
            bridge.sends(&ip(guest, admin, tcp(5, SYN | ACK)))
                && !bridge.sends(&ip(guest, admin, tcp(5, SYN)))
        );
        assert!(gets(tcp(81, ACK)), "a connection that was opened on another machine");
        assert!(gets((47, vec![0; 4])) && !gets((50, vec![0; 8])));
        assert!(!gets(request.clone()) && sends(request.clone()) && gets(reply) && gets(too_big));
        assert!(!gets(udp(53, 4000)) && sends(udp(4000, 53)) && gets(udp(53, 4000)) && !gets(udp(53, 4001)));
        assert!(bridge.receives(&fragment(peer, guest, 9, udp(1, 1))));
        assert!(gets(udp(67, 68)) && bridge.receives(&arp(OTHER_MAC, "10.0.0.9")));
        assert!(bridge.receives(&ip("fd00::9", "fd00::1", icmp6(135, "fd00::1"))));

        install(&mut table, &["allow in udp 53 -", "allow out icmp - -", "drop in - - -", "drop out - - -"])
            .await;
        assert!(!sends(udp(53, 4000)) && gets(udp(4000, 53)) && sends(udp(53, 4000)));
        assert!(!gets(udp(53, 4000)), "a flow that the former rules have allowed");
        assert!(sends(request) && !sends(tcp(80, SYN)));
    }
}
