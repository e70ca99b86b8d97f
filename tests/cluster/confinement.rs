//! What a guest, its QEMU and the parser of an upload can reach. All servers are the test's own, in its namespaces.
//!
//! Needs: root, qemu-utils, e2fsprogs, nftables, guests

use crate::harness::hosts::{Host, Hosts};
use crate::harness::vm::processes;
use crate::harness::{SOON, soon};
use crate::vm_firewall::{OBEY, run};
use crate::vm_host::{becomes, create, mounts, one_machine, sh};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::{self, File};
use std::io::Write;
use std::net::{TcpListener, UdpSocket};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Serves TCP port 22.
const GUEST: &str = r#"
ip address add 10.0.2.15/24 dev eth0; ip link set eth0 up; ip route add default via 10.0.2.2
nc -ll -p 22 -e echo hello &
opens() { [ "$(timeout 5 nc $1 $2)" = hello ] && echo open || echo closed; }
resolves() { timeout 3 nslookup -type=a guest $1 2>&1 | grep -q NXDOMAIN && echo open || echo closed; }
"#;

/// Runs a function in a network namespace. Its sockets stay there.
fn within<T: Send>(namespace: &str, open: impl FnOnce() -> T + Send) -> T {
    let file = File::open(format!("/run/netns/{namespace}")).unwrap();
    let enter = || move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    std::thread::scope(|scope| {
        let entered = scope.spawn(|| {
            enter();
            open()
        });
        entered.join().unwrap()
    })
}

/// Greets at TCP ports 80 and 81 of all addresses, and says at UDP ports 53 and 54 that no name exists.
fn serve(namespace: &str) {
    for port in [80, 81] {
        let listener = within(namespace, || TcpListener::bind(("0.0.0.0", port)).unwrap());
        std::thread::spawn(move || {
            listener.incoming().for_each(|it| drop(it.unwrap().write_all(b"hello\n")))
        });
    }
    for port in [53, 54] {
        let socket = within(namespace, || UdpSocket::bind(("0.0.0.0", port)).unwrap());
        std::thread::spawn(move || {
            let mut message = [0; 512];
            while let Ok((len, from)) = socket.recv_from(&mut message) {
                message[2..4].copy_from_slice(&[0x81, 0x83]);
                socket.send_to(&message[..len], from).unwrap();
            }
        });
    }
}

#[test]
fn a_guest_behind_nat_reaches_the_world_but_no_machine_of_the_cluster() {
    let hosts = Hosts::new(2);
    let [host, other] = hosts.all() else { panic!() };
    host.init();
    other.join(&host.invite());
    sh(host, "cairn node maintenance on n2");
    sh(host, "cairn osd create --size 1GiB --dir cluster && cairn pool create vms --size 1");
    sh(host, "echo nameserver 127.0.0.1 >resolver");
    mounts(host, &format!("mount --bind {} /etc/resolv.conf", host.path("resolver").display()));
    sh(host, &format!("ip -n {} address add 10.77.0.200/24 dev br0", host.switch));
    [&host.namespace, &other.namespace, &host.switch].into_iter().for_each(|namespace| serve(namespace));
    let forwards = "user,forward=tcp:22:22,forward=udp:530:5300";
    create(host, &format!("--net {forwards}"), &[GUEST, OBEY].concat());
    becomes(host, "running");

    let world = "opens 10.77.0.200 80; resolves 10.77.0.200:54; resolves 10.0.2.3";
    soon("it reaches the world and the name server", || run(host, "web", world) == "open open open");
    let machines = ["10.0.2.2", "10.77.0.1", "10.78.0.1", "10.77.0.2", "10.78.0.2"];
    let each = |check: &str| run(host, "web", &format!("for to in {}; do {check}; done", machines.join(" ")));
    let all = |state| machines.map(|_| state).join(" ");
    assert_eq!(each("opens $to 80"), all("closed"));
    assert_eq!(run(host, "web", "resolves 10.0.2.2:54 & resolves 10.77.0.2:53 & wait"), "closed closed");

    assert_eq!(sh(host, "busybox nc 127.0.0.1 22 </dev/null"), "hello");
    // From its forwarded port, it may answer who has sent to that, and reach nobody else.
    let client = within(&host.namespace, || UdpSocket::bind("127.0.0.1:7000").unwrap());
    client.set_read_timeout(Some(SOON)).unwrap();
    client.send_to(b"hello", "127.0.0.1:530").unwrap();
    let ports = "/proc/sys/net/ipv4/ip_local_port_range";
    let answer = format!(
        "echo 5300 5300 >{ports}; resolves 10.0.2.2:7000; resolves 10.0.2.2:54; echo 32768 60999 >{ports}"
    );
    assert_eq!(run(host, "web", &answer), "closed closed");
    assert_eq!(client.recv_from(&mut [0; 512]).unwrap().1.port(), 530);

    sh(host, &format!("cairn vm net set web net0 --net {forwards},allow=tcp:80,allow=udp:54"));
    assert_eq!([each("opens $to 80"), each("opens $to 81")], [all("open"), all("closed")]);
    assert_eq!(run(host, "web", "resolves 10.77.0.2:54"), "open");
    sh(host, &format!("cairn vm net set web net0 --net {forwards}"));
    assert_eq!(each("opens $to 80"), all("closed"));
}

/// The user id of a process, which must have no other ids and no capabilities.
#[track_caller]
fn user_of(pid: u32) -> u32 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
    let id = field("Uid:").split('\t').next().unwrap();
    assert_ne!(id, "0", "{status}");
    assert_eq!(
        [field("Uid:"), field("Gid:"), field("Groups:")],
        [&[id; 4].join("\t"), &[id; 4].join("\t"), ""]
    );
    assert_eq!(
        [field("CapPrm:"), field("CapBnd:"), field("NoNewPrivs:")],
        [&"0".repeat(16), &"0".repeat(16), "1"]
    );
    id.parse().unwrap()
}

fn pid_of(host: &Host, program: &str) -> u32 {
    processes(host, program)[0].0
}

#[test]
fn the_user_of_one_qemu_opens_nothing_of_the_cluster_or_of_another_vm() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    for vm in ["web", "other"] {
        sh(host, &format!("cairn vm create {vm} --disk 8MiB --memory 128MiB --cpus 1 --tpm on"));
        sh(host, &format!("cairn vm pause {vm}"));
    }
    let [own, other] = ["guest=web", "guest=other"].map(|name| pid_of(host, name));
    let mut users: Vec<u32> = processes(host, "swtpm socket").iter().map(|(pid, _)| user_of(*pid)).collect();
    users.extend([own, other].map(user_of));
    assert_eq!(std::collections::BTreeSet::from_iter(&users).len(), 4, "{users:?}");

    // The test's own directories must not be what keeps it out.
    sh(host, "chmod a+rx . .. cluster; echo >open; chmod a+r open");
    let opens = |path: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", "if [ -S \"$0\" ]; then [ -w \"$0\" ]; else : <\"$0\"; fi", path]);
        command.uid(user_of(own)).gid(user_of(own)).current_dir("/").output().unwrap().status.success()
    };
    assert!(opens(host.path("open").to_str().unwrap()));
    let secrets = sh(
        host,
        "find $PWD/cluster -name '*.key' -o -name store -o -name mon.backup -o -type s -o -name '*.permall'",
    );
    for name in ["ca.key", "cluster.key", "osd.0/store", "/disk0", "/qmp", "/vnc"] {
        assert!(secrets.contains(name), "{name}: {secrets}");
    }
    let of_other = ["mem", "environ", "fd/0"].map(|name| format!("/proc/{other}/{name}"));
    let opened: Vec<&str> =
        secrets.lines().chain(of_other.iter().map(String::as_str)).filter(|it| opens(it)).collect();
    assert_eq!(opened, [""; 0]);
}

#[test]
fn the_parser_of_an_upload_has_no_rights_no_files_and_no_network() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    serve(&host.namespace);
    // It stands for a qemu-img that runs what the file says. Its first error is shown.
    let script = format!(
        "#!/bin/bash
        [ $EUID = 0 ] && found+=' root'
        {{ : <{key}; }} 2>/dev/null && found+=' key'
        {{ : </dev/tcp/127.0.0.1/80; }} 2>/dev/null && found+=' network'
        {{ : >>\"${{@: -1}}\"; }} 2>/dev/null && found+=' writes'
        {{ : <\"${{@: -1}}\"; }} 2>/dev/null && found+=' input'
        echo \"it has:$found.\" >&2; exit 1",
        key = host.path("cluster/ca/ca.key").display()
    );
    sh(host, "qemu-img create -q -f qcow2 disk.qcow2 1M && mkdir -p fake/bin");
    fs::write(host.path("fake/bin/qemu-img"), script).unwrap();
    let said = sh(
        host,
        "chmod -R a+rx fake; chmod a+rx . ..; PATH=$PWD/fake/bin:$PATH cairn image import disk.qcow2 vms/a 2>&1 || true",
    );
    assert!(said.contains("it has: input."), "{said}");
}
