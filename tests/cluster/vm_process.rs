//! The process of a VM with a real guest: its console, and what it does when it loses its lease, hangs, or is
//! killed. Where VMs go then is shown elsewhere.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::guest::write_system;
use crate::harness::hosts::{Hosts, Neighbour};
use crate::harness::vm::{boot, console, processes, signal, transport, why};
use crate::harness::{cd, is_clean, soon};
use std::time::{Duration, Instant};

/// Has an address, says who it is, and powers off when somebody presses the button.
const GUEST: &str = "
ip address add 10.99.0.2/24 dev eth0; ip link set eth0 up
for button in /dev/input/event*; do (dd if=$button of=/dev/null bs=24 count=1 2>/dev/null; poweroff -f) & done
while true; do say boot $(cat /proc/sys/kernel/random/boot_id); sleep 1; done
";
pub const ADDRESS: &str = "10.99.0.2";
/// A silent guest has not answered for so long.
const SILENCE: Duration = Duration::from_secs(4);

/// Waits until the guest has not answered for a while. Single answers are also late on a busy machine.
#[track_caller]
pub fn goes_silent(neighbour: &Neighbour) {
    let mut last = Instant::now();
    soon("the guest is silent", || {
        if neighbour.reaches(ADDRESS) {
            last = Instant::now();
        }
        last.elapsed() > SILENCE
    });
}

#[test]
fn a_guest_runs_only_while_its_machine_has_a_lease() {
    let hosts = Hosts::new(1);
    let [host] = hosts.all() else { panic!("one machine") };
    host.init();
    host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    host.ok(&["pool", "create", "vms", "--size", "1"]);
    host.wait_for("the pool is clean", is_clean);
    let neighbour = hosts.connect_guests();
    let initramfs = host.path("initramfs");
    let kernel = write_system(&initramfs, GUEST);
    host.ok(&[
        &["vm", "create", "web", "--disk", "64MiB", "--memory", "128MiB", "--net", "bridge=br0"][..],
        &["--kernel", kernel.to_str().unwrap(), "--initrd", initramfs.to_str().unwrap()],
        &["--append", "console=ttyS0 no_timer_check panic=-1 quiet"],
    ]
    .concat());
    soon("the guest runs", || host.json(&["vm", "show", "web"])["state"] == "started");
    let lines = console(host, "web");
    let first = boot(&lines);
    assert_eq!(transport(host), "vhost-user");
    soon("the guest answers", || neighbour.reaches(ADDRESS));

    // The agent is killed, and the next one finds the VM.
    let agent_pid = || std::fs::read_to_string(host.path("cluster/run/node.pid")).unwrap();
    let killed = agent_pid();
    signal(host, "node run", "-KILL");
    host.switch_on();
    soon("the next agent runs", || agent_pid() != killed && processes(host, "node run").len() == 1);
    assert_eq!(boot(&lines), first);

    // The agent hangs, and nobody renews the lease. The guest is frozen, and goes on where it was.
    signal(host, "node run", "-STOP");
    goes_silent(&neighbour);
    assert!(matches!(processes(host, "qemu-system")[..], [(_, 'T')]));
    signal(host, "node run", "-CONT");
    soon("the guest answers again", || neighbour.reaches(ADDRESS));
    assert_eq!(boot(&lines), first);
    let stood_still = [
        "its lease was not renewed in time: the leading monitor failed or was not reached",
        "it was frozen while its machine had no lease, and has resumed",
        "it runs",
    ];
    soon("that is known", || why(host, "web") == stood_still);

    // The process that has to freeze it hangs. The kernel silences the guest.
    signal(host, "vm run", "-STOP");
    goes_silent(&neighbour);
    assert!(processes(host, "qemu-system")[0].1 != 'T');
    signal(host, "vm run", "-CONT");
    soon("the guest answers again", || neighbour.reaches(ADDRESS));
    assert_eq!(boot(&lines), first);

    // The process is killed, and QEMU with it. Later another one hangs for so long that the agent kills it. The VM
    // starts again each time.
    for end in ["-KILL", "-STOP"] {
        let qemu = processes(host, "qemu-system")[0].0;
        signal(host, "vm run", end);
        soon("another QEMU runs", || processes(host, "qemu-system").iter().any(|&(pid, _)| pid != qemu));
        assert!(processes(host, "qemu-system").iter().all(|&(pid, _)| pid != qemu));
        soon("the guest runs", || host.json(&["vm", "show", "web"])["state"] == "started");
        let why = why(host, "web");
        assert!(
            why[0].starts_with("the VM failed on n1") && why.last().unwrap() == "it runs",
            "{end}: {why:?}"
        );
    }
    assert_ne!(boot(&console(host, "web")), first);

    // Somebody presses the power button.
    host.ok(&["vm", "shutdown", "web"]);
    soon("the VM is stopped", || host.json(&["vm", "show", "web"])["state"] == "stopped");
    assert_eq!(processes(host, "qemu-system"), []);

    // Another VM starts from a CD, because its disk is empty.
    std::fs::write(host.path("install.iso"), cd::bootable("guest: boot from CD")).unwrap();
    let small = ["vm", "create", "new", "--disk", "1MiB", "--memory", "64MiB", "--net", "none"];
    host.ok(&[&small[..], &["--iso", "install.iso"]].concat());
    soon("the guest runs", || host.json(&["vm", "show", "new"])["state"] == "started");
    assert_eq!(boot(&console(host, "new")), "from CD");
    assert_eq!(transport(host), "nbd", "an emulated boot loader would run stale code");

    // It has no other machine. Nobody waits for it to leave, also if it is not one that restarts.
    host.ok(&["vm", "set", "new", "--restart", "never"]);
    let said = host.ok(&["node", "maintenance", "on", "n1"]);
    assert!(said.contains("Do not switch it off yet") && said.contains("VM new stays: it waits"), "{said}");
}
