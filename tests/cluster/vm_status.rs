//! What cairn says about a guest that does not run.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::hosts::{Host, Hosts};
use crate::harness::soon;
use crate::harness::vm::{boot, console, signal, transport};
use crate::vm_host::{becomes, create, health_forgets, one_machine, sh, shown};

const BLANK: &str = "cairn vm create web --disk 1MiB --memory 128MiB --cpus 1";

#[track_caller]
fn explains(host: &Host, cause: &str) {
    soon(cause, || host.ok(&["vm", "why", "web"]).contains(cause));
}

#[test]
fn a_guest_is_shown_as_paused_or_out_of_space() {
    is_paused_or_out_of_space("vhost-user");
}

#[test]
fn a_guest_with_nbd_is_shown_as_paused_or_out_of_space() {
    is_paused_or_out_of_space("nbd");
}

fn is_paused_or_out_of_space(chosen: &str) {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let writer = "while dd if=/dev/urandom of=/dev/vda count=1 conv=fsync 2>/dev/null; do say boot once; sleep 0.2; done";
    create(host, &format!("--net none --disk-transport {chosen}"), writer);
    assert_eq!(transport(host), chosen);
    host.ok(&["vm", "pause", "web"]);
    becomes(host, "paused");
    assert_eq!(shown(host)["state"], "started");
    host.ok(&["vm", "resume", "web"]);
    becomes(host, "running");

    sh(host, "cairn pool set vms quota_bytes 1MiB");
    becomes(host, "out-of-space");
    host.wait_for_health("VM_HALTED");
    host.wait_for_health("VM web on n1 cannot write: a pool");
    if transport(host) == "vhost-user" {
        let is_named = || {
            sh(host, "cat cluster/log/vm.web.log")
                .lines()
                .any(|line| line.contains("waits for its disk") && line.contains(r#"image="web""#))
        };
        soon("the log names the image", is_named);
        // QEMU stops the queues for this, with the held write in one of them.
        host.ok(&["vm", "pause", "web"]);
        becomes(host, "paused");
        host.ok(&["vm", "resume", "web"]);
        becomes(host, "out-of-space");
    }
    let lines = console(host, "web");
    sh(host, "cairn pool set vms quota_bytes 1GiB");
    becomes(host, "running");
    assert_eq!(boot(&lines), "once");
    health_forgets(host, "VM_HALTED");
}

#[test]
fn a_failure_is_told_in_the_words_of_qemu() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let blank = format!("{BLANK} --net user,forward=tcp:2222:22 --max-restart 0 --max-relocate 0");
    sh(host, &blank.replace("web", "first"));
    assert!(!host.shell(&blank).status.success());
    explains(host, "a free TCP port 2222");
    sh(host, "cairn vm stop web && cairn vm stop first");
    // Placement cannot know the ports of other programs.
    let mut listener = host.program("busybox").args(["nc", "-l", "-p", "2222"]).spawn().unwrap();
    soon("the port is taken", || sh(host, "ss -ltn").contains(":2222 "));
    assert!(!host.run(&["vm", "start", "web"]).status.success());
    explains(host, "Could not set up host forwarding rule");
    listener.kill().unwrap();
    listener.wait().unwrap();
    sh(host, "cairn vm start web");
    signal(host, "guest=web", "-KILL");
    explains(host, "QEMU was killed (SIGKILL)");
}

#[test]
#[ignore = "takes a minute"]
fn uefi_variables_wait_for_space() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(host, "head -c 4M /dev/urandom >x && cairn image import x vms/x");
    sh(
        host,
        &format!("{BLANK} --uefi --net none && cairn vm pause web && cairn pool set vms quota_bytes 1MiB"),
    );
    host.wait_for_health("POOL_FULL");
    // The firmware writes at each start.
    sh(host, "cairn vm reset web && cairn vm resume web");
    let has_dropped = || sh(host, "cat cluster/log/vm.web.log").contains("Could not update PFLASH");
    soon("the firmware writes", || has_dropped() || shown(host)["condition"] == "out-of-space");
    assert!(!has_dropped());
    let variables = || sh(host, "cairn image export vms/web.uefi - | cksum");
    let before = variables();
    sh(host, "cairn pool set vms quota_bytes 1GiB");
    becomes(host, "running");
    soon("the variables are written", || variables() != before);
    assert!(!has_dropped());
}

#[test]
#[ignore = "takes a minute"]
fn a_paused_guest_migrates_and_loses_its_machine() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let (all, first) = (hosts.all(), &hosts.all()[0]);
    sh(first, &format!("{BLANK} --net user,forward=tcp:2222:22 --restart never --cpu host"));
    let listen =
        |host: &Host| host.program("busybox").args(["httpd", "-f", "-p", "0.0.0.0:2222"]).spawn().unwrap();
    let elsewhere = all.iter().filter(|host| shown(first)["node"] != host.name.as_str());
    let listeners: Vec<_> = elsewhere.map(|host| (host, listen(host))).collect();
    soon("their port is taken", || listeners.iter().all(|(host, _)| sh(host, "ss -ltn").contains(":2222")));
    assert!(!first.run(&["vm", "migrate", "web"]).status.success());
    // A refused migration is over.
    first.ok(&["vm", "pause", "web"]);
    explains(first, "2222");
    for (_, mut listener) in listeners {
        listener.kill().and_then(|()| listener.wait()).unwrap();
    }

    sh(first, "cairn vm stop web && cairn vm start web");
    sh(first, "cairn vm pause web && cairn vm migrate web");
    becomes(first, "paused");
    let node = shown(first)["node"].clone();
    let (lost, others): (Vec<_>, Vec<_>) = all.iter().partition(|host| node == host.name.as_str());
    lost[0].switch_off();
    becomes(others[0], "machine-lost");
    others[0].wait_for_health("VM_HALTED");
    others[0].refused(&["vm", "start", "web"], "does not run");
}

#[test]
#[ignore = "boots a guest three times"]
fn a_guest_sees_the_same_disk_with_vhost_and_nbd() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let guest = "cd /sys/block/vda; while sleep 1; do say boot $(cat queue/*al_block_size serial); done";
    create(host, "--net user", guest);
    let sees = || format!("{} {}", boot(&console(host, "web")), transport(host));
    assert_eq!(sees(), "512 4096 disk0 vhost-user");
    for (options, seen) in
        [("nbd", "512 4096 disk0 nbd"), ("vhost-user --physical-block 512B", "512 512 disk0 vhost-user")]
    {
        sh(
            host,
            &format!(
                "cairn vm set web --disk-transport {options} && cairn vm stop web && cairn vm start web"
            ),
        );
        assert_eq!(sees(), seen);
        assert_eq!(shown(host)["disk_transport"], transport(host));
    }
}

#[test]
#[ignore = "boots a guest twice"]
fn a_guest_gets_the_processor_and_machine_type_that_were_chosen() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let guest = "while sleep 1; do say boot $(grep -ow avx2 /proc/cpuinfo) $(cat /sys/class/dmi/id/product_version); done";
    create(host, "--net none --cpu x86-64-v3", guest);
    assert_eq!(boot(&console(host, "web")), "avx2 pc-q35-7.2");
    sh(host, "cairn vm stop web && cairn vm set web --cpu x86-64-v2 --machine-type pc-q35-99.0");
    host.refused(&["vm", "start", "web"], "QEMU machine type pc-q35-99.0");
    sh(host, "cairn vm set web --machine-type pc-q35-7.1");
    becomes(host, "running");
    assert_eq!(boot(&console(host, "web")), "pc-q35-7.1");
}

#[test]
fn a_guest_of_another_os_has_protections_a_generation_id_and_no_virtio_disk() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let guest = "while sleep 1; do
        say boot $(grep -ow smep /proc/cpuinfo) $(ls /sys/bus/acpi/devices /sys/block | grep -e VGID -e ^vd); done";
    create(host, "--os other --net user --ip 10.0.2.15/24", guest);
    assert_eq!(boot(&console(host, "web")), "smep QEMUVGID:00");
}

#[test]
#[ignore = "takes a minute"]
fn a_panic_is_shown_until_the_guest_is_reset() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let host = &hosts.all()[0];
    let panics_once = "[ \"$(head -c 4 /dev/vda)\" = once ] && sleep 9999
        echo once | dd of=/dev/vda conv=fsync; echo c >/proc/sysrq-trigger; exit";
    create(host, "--net none --on-panic stay", panics_once);
    assert_eq!(shown(host)["panic_device"], "on");
    becomes(host, "panicked");
    host.wait_for_health("its kernel has panicked");
    sh(host, "cairn vm set web --panic-device off && cairn vm migrate web");
    // A migration keeps the running hardware.
    let vm = shown(host);
    assert_eq!(vm["panic_device"], "on");
    assert_eq!(vm["next"]["panic_device"], false);
    becomes(host, "panicked");
    host.ok(&["vm", "reset", "web"]);
    becomes(host, "running");
    health_forgets(host, "VM_HALTED");
}
