//! Everyday events on the machine of a guest: its firewall is reloaded, its network restarted, a package removed.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::guest::write_system;
use crate::harness::hosts::{Host, Hosts, Neighbour};
use crate::harness::vm::{processes, signal};
use crate::harness::{is_clean, soon};
use crate::vm_process::{ADDRESS, goes_silent};
use serde_json::Value;

/// Runs a shell command, which must succeed.
#[track_caller]
pub fn sh(host: &Host, script: &str) -> String {
    let output = host.shell(script);
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Changes the mounts that the agent and its VMs see. `ip netns exec` has given them their own.
pub fn mounts(host: &Host, command: &str) {
    let [(agent, _)] = processes(host, "node run")[..] else { panic!("one agent") };
    sh(host, &format!("nsenter --mount --target {agent} {command}"));
}

pub fn one_machine() -> Hosts {
    let hosts = Hosts::new(1);
    let host = &hosts.all()[0];
    host.init();
    sh(host, "cairn osd create --size 1GiB --dir cluster && cairn pool create vms --size 1");
    host.wait_for("the pool is clean", is_clean);
    hosts
}

/// Creates the VM `web`, whose guest runs a script.
pub fn create(host: &Host, options: &str, script: &str) {
    let kernel = write_system(&host.path("initramfs"), script);
    let system = format!(
        "--kernel {} --initrd initramfs --append 'console=ttyS0 quiet no_timer_check'",
        kernel.display()
    );
    sh(host, &format!("cairn vm create web --disk 8MiB --memory 128MiB --cpus 1 {options} {system}"));
}

pub fn shown(host: &Host) -> Value {
    serde_json::from_slice(&host.run(&["vm", "show", "web", "--format", "json"]).stdout).unwrap_or_default()
}

#[track_caller]
pub fn becomes(host: &Host, condition: &str) {
    soon(&format!("the guest is {condition}"), || shown(host)["condition"] == condition);
}

#[track_caller]
pub fn health_forgets(host: &Host, code: &str) {
    soon(&format!("{code} ends"), || {
        let health = String::from_utf8(host.run(&["health"]).stdout).unwrap();
        health.starts_with("HEALTH_") && !health.contains(code)
    });
}

/// A guest that answers pings, on a bridge with jumbo frames.
fn bridged() -> (Hosts, Neighbour) {
    let hosts = one_machine();
    let (host, neighbour) = (&hosts.all()[0], hosts.connect_guests());
    sh(host, "ip link set up0 mtu 9000");
    create(
        host,
        "--net bridge=br0",
        &format!("ip address add {ADDRESS}/24 dev eth0; ip link set eth0 up; sleep 9999"),
    );
    soon("the guest answers", || neighbour.reaches(ADDRESS));
    (hosts, neighbour)
}

#[test]
fn the_fence_outlasts_a_reload_of_the_firewall() {
    let (hosts, neighbour) = bridged();
    let host = &hosts.all()[0];
    let reload = |command| {
        sh(host, command);
        soon("the fence is back", || sh(host, "nft list ruleset").matches("@admitted drop").count() == 3);
    };
    for command in
        ["nft flush ruleset", "nft flush table bridge cairn", "nft flush set bridge cairn admitted"]
    {
        reload(command);
        soon("the guest answers again", || neighbour.reaches(ADDRESS));
    }
    // Either of the two restores it alone.
    for hanging in ["vm run", "node run"] {
        signal(host, hanging, "-STOP");
        reload("nft flush ruleset");
        goes_silent(&neighbour);
        signal(host, hanging, "-CONT");
        soon("the guest answers again", || neighbour.reaches(ADDRESS));
    }

    let nft = sh(host, "command -v nft");
    mounts(host, &format!("mount --bind /bin/false {nft}"));
    sh(host, "nft flush ruleset");
    becomes(host, "unfenced");
    soon("the guest is frozen", || matches!(processes(host, "guest=web")[..], [(_, 'T')]));
    host.wait_for_health("network fence");
    mounts(host, &format!("umount --lazy {nft}"));
    becomes(host, "running");
    soon("the guest answers again", || neighbour.reaches(ADDRESS));
}

#[test]
fn a_port_follows_its_bridge() {
    let (hosts, neighbour) = bridged();
    let host = &hosts.all()[0];
    let mtus = || sh(host, "cat /sys/class/net/br0/mtu /sys/class/net/cvm*/mtu");
    assert_eq!(mtus(), "9000\n9000");
    for mtu in [1500, 8000] {
        sh(host, &format!("ip link set up0 mtu {mtu}"));
        soon("the MTU is that of the card", || mtus() == format!("{mtu}\n{mtu}"));
    }
    let port = sh(host, "basename /sys/class/net/cvm*");
    sh(host, "ip link delete br0");
    host.wait_for_health("bridge br0 does not exist");
    for event in [
        "ip link add br0 up type bridge && ip link set up0 master br0",
        &format!("ip link set {port} nomaster"),
        &format!("ip link set {port} down"),
        &format!("ip link delete {port}"),
        &format!("ip link delete {port}"),
    ] {
        sh(host, event);
        soon(event, || neighbour.reaches(ADDRESS));
    }
    soon("the new bridge has the MTU of the card", || mtus() == "8000\n8000");
    health_forgets(host, "VM_NETWORK");

    // A restored port is behind the fence. One whose name is taken is reported.
    signal(host, "vm run", "-STOP");
    goes_silent(&neighbour);
    sh(host, &format!("ip link delete {port} && ip link add {port} type bridge"));
    signal(host, "vm run", "-CONT");
    host.wait_for_health(&format!("{port} was deleted"));
}

#[test]
#[ignore = "takes a minute, and needs br_netfilter"]
fn health_tells_what_cuts_a_guest_off() {
    let (hosts, neighbour) = bridged();
    let host = &hosts.all()[0];
    let cable = |state| {
        assert!(neighbour.busybox(&["ip", "link", "set", "guests1", state]).status().unwrap().success())
    };
    cable("down");
    host.wait_for_health("bridge br0 has no link");
    cable("up");
    health_forgets(host, "VM_NETWORK");

    sh(host, "echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables");
    sh(
        host,
        "nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }'",
    );
    host.wait_for_health("forward policy drops packets on bridge br0");
    assert!(!neighbour.reaches(ADDRESS));
    sh(host, "nft add rule ip filter FORWARD iifname br0 oifname br0 accept");
    soon("the guest answers again", || neighbour.reaches(ADDRESS));
    health_forgets(host, "VM_NETWORK");

    sh(host, "echo 1 >/proc/sys/net/bridge/bridge-nf-call-ip6tables && ip address add fd00:7::1/64 dev br0");
    sh(
        host,
        "nft 'table ip6 filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }'",
    );
    host.wait_for_health("forward policy drops IPv6 packets on bridge br0");
    sh(host, "nft add rule ip6 filter FORWARD iifname br0 oifname br0 accept");
    health_forgets(host, "VM_NETWORK");
}

#[test]
#[ignore = "takes a minute"]
fn a_failover_is_promised_only_to_a_machine_with_the_firmware() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let [first, second, third] = hosts.all() else { panic!("three machines") };
    for host in [second, third] {
        mounts(host, "mount -t tmpfs none /usr/share/OVMF");
    }
    sh(first, "cairn vm create web --uefi --disk 1MiB --memory 128MiB --cpus 1 --net none");
    assert_eq!(shown(first)["node"], "n1");
    let plans = |what: &str| soon(what, || first.ok(&["ha", "whatif", "n1"]).contains(what));
    plans("UEFI firmware (package ovmf)");
    first.wait_for_health("UEFI firmware (package ovmf)");

    mounts(third, "umount /usr/share/OVMF");
    plans("starts on n3");
    health_forgets(first, "VM_UNPROTECTED");

    // A broken update of QEMU is noticed, and so is its repair.
    let qemu = sh(third, "command -v qemu-system-x86_64");
    mounts(third, &format!("mount --bind /bin/false {qemu}"));
    plans("waits for");
    mounts(third, &format!("umount --lazy {qemu}"));
    plans("starts on n3");

    first.switch_off();
    soon("the VM runs on n3", || {
        let vm = shown(second);
        vm["node"] == "n3" && vm["condition"] == "running"
    });
}
