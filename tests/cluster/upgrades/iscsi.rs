//! Debian with open-iscsi and multipath, set up by the printed commands, while the owner of its target changes.
//!
//! Needs: root, e2fsprogs, nftables, guests, iscsi-guest

use super::{Programs, install, other_builds};
use crate::harness::guest::Guest;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::vm::processes;
use crate::harness::{is_clean, report_time, soon, tools};
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

const INITIATOR: &str = "iqn.1993-08.org.debian:01:guest";

const BEGIN: &str = "#!/bin/bash
export PATH=/usr/sbin:/usr/bin
say() { echo \"guest: $*\"; }
trap 'say failed; dmesg | tail -n 30; sleep 5' EXIT
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t tmpfs run /run; mount -o remount,rw /
set -e
mkdir -p /run/lock
modprobe -a virtio_net iscsi_tcp sd_mod dm_multipath dm_service_time
ip link set lo up; ip address add 10.0.2.15/24 dev eth0; ip link set eth0 up; ip route add default via 10.0.2.2
/lib/systemd/systemd-udevd --daemon
iscsid; multipathd
until multipathd show daemon | grep -q 'idle\\|running'; do sleep 1; done
";

/// Each round replaces one of 16 files, and reads another one past the cache.
const WRITE: &str = "
until [ \"$(multipathd show maps raw format %N)\" = 3 ]; do multipathd show paths; sleep 5; done
mkfs.ext4 -q /dev/dm-0; mount -o errors=panic,discard /dev/dm-0 /mnt
for ((n = 0; ; n++)); do
  printf '%262144s' $n >/run/new; rm -f /mnt/$((n % 16)); dd if=/run/new of=/mnt/$((n % 16)) bs=1M conv=fsync status=none
  old=$((n < 15 ? n : n - 15)); printf '%262144s' $old >/run/old
  dd if=/mnt/$((old % 16)) bs=1M iflag=direct status=none | cmp - /run/old
  say verified
done
";

fn boot(host: &Host, instructions: &str) -> Guest {
    let root = tools::cached("CAIRN_GUEST_ISCSI", "debian-12-iscsi");
    let commands =
        Vec::from_iter(instructions.lines().filter_map(|line| line.strip_prefix("    "))).join("\n");
    let name = format!("echo InitiatorName={INITIATOR} >/etc/iscsi/initiatorname.iscsi\niscsid");
    std::fs::write(host.path("check"), BEGIN.replace("iscsid", &name) + &commands + WRITE).unwrap();
    std::fs::set_permissions(host.path("check"), PermissionsExt::from_mode(0o755)).unwrap();
    let script = format!(
        "mke2fs -q -t ext4 -d {0} system 700M && debugfs -w -R 'write check check' system && \
         ln -s {0}/boot/vmlinuz-* kernel && ln -s {0}/boot/initrd.img-* initrd",
        root.display()
    );
    assert!(host.shell(&script).status.success());
    let arguments = "console=ttyS0 no_timer_check panic=-1 quiet norandmaps root=/dev/vda init=/check";
    let hardware = [
        "-nic",
        "user,model=virtio-net-pci",
        "-drive",
        "file=system,format=raw,if=virtio",
        "-append",
        arguments,
    ];
    Guest::run(host.program("qemu-system-x86_64"), &host.path("kernel"), &host.path("initrd"), &hardware)
}

/// Does something while the guest writes, and reports its longest pause.
fn during(guest: &mut Guest, what: &str, work: impl FnOnce() + Send) {
    let (mut longest, mut rounds_after) = (Duration::ZERO, 0);
    guest.catch_up();
    std::thread::scope(|threads| {
        let worker = threads.spawn(work);
        while rounds_after < 20 {
            let begun = Instant::now();
            guest.says("verified");
            longest = longest.max(begun.elapsed());
            rounds_after += usize::from(worker.is_finished());
        }
    });
    report_time(&format!("longest round of a guest on iSCSI while {what}"), longest);
}

fn signal_all(host: &Host, signal: Signal) {
    for (pid, _) in processes(host, "") {
        let _ = kill_process(Pid::from_raw(pid as i32).unwrap(), signal);
    }
}

#[test]
#[ignore = "takes minutes"]
fn a_guest_on_iscsi_outlasts_its_owner() {
    let (programs, mut hosts) = (Programs::twins(), Hosts::new(4));
    hosts.run_programs_in(programs.dir.path());
    let (hypervisor, all @ [first, others @ ..]) = hosts.all().split_last().unwrap() else { unreachable!() };
    all.iter().for_each(|host| host.put_program(&programs.old));
    first.init();
    others.iter().for_each(|host| host.join(&first.invite()));
    for host in all {
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
        host.ok(&["iscsi", "enable", &format!("{}={}", host.name, host.address)]);
    }
    first.wait_for("the pool is clean", is_clean);
    first.ok(&["image", "create", "vms/disk", "--size", "128MiB"]);
    let access = first.json(&["iscsi", "create", "t", "--lun", "vms/disk", "--allow", INITIATOR]);
    let guest = &mut boot(hypervisor, access["initiators"][0]["instructions"].as_str().unwrap());
    guest.says("verified");

    let target = |by: &Host| by.json(&["iscsi", "ls"])["targets"][0].clone();
    // Returns the owner and another machine, once all paths work.
    let settled = || {
        first.wait_for_health("HEALTH_OK");
        soon("all paths are back", || target(first)["initiators"][0]["sessions"] == 3);
        let at = all.iter().position(|host| target(first)["owner"] == host.name.as_str()).unwrap();
        (&all[at], &all[(at + 1) % 3])
    };
    let leaves = |owner: &Host, by: &Host| {
        soon("the initiator is with another owner", || {
            let target = target(by);
            target["owner"] != owner.name.as_str() && target["initiators"][0]["sessions"].as_u64() >= Some(2)
        });
    };
    during(guest, "nothing happens", || _ = settled());
    during(guest, "the owner loses power", || {
        let (owner, other) = settled();
        owner.cut_power();
        leaves(owner, other);
        owner.switch_on();
    });
    during(guest, "the owner is paused, and returns", || {
        let (owner, other) = settled();
        signal_all(owner, Signal::STOP);
        leaves(owner, other);
        signal_all(owner, Signal::CONT);
    });
    during(guest, "the owner goes into maintenance", || {
        let (owner, other) = settled();
        other.ok(&["node", "maintenance", "on", &owner.name]);
        leaves(owner, other);
        other.ok(&["node", "maintenance", "off", &owner.name]);
    });
    during(guest, "initiators do not reach the owner", || {
        let (owner, other) = settled();
        owner.drop_packets("tcp dport 3260");
        leaves(owner, other);
        owner.repair_network();
    });
    during(guest, "all machines are upgraded", || {
        settled();
        all.iter().for_each(|host| install(host, &programs.new));
        soon("all agents are new", || !other_builds(first).contains("agent"));
        first.ok(&["upgrade"]);
        settled();
        assert_eq!(other_builds(first), [].into());
    });
}
