//! A machine loses power, and with it the monitor and an OSD of Ceph's clients. Their writes resume.
//!
//! Needs: root, rbd

use crate::harness::guest::Guest;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::{is_clean, report_time, tools};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

const KEYRING: &str = "hv/ceph.client.hv.keyring";

/// Three machines. The key is on the first, and the second is the one to fail.
fn machines() -> Hosts {
    let hosts = Hosts::with_cluster(3, "512MiB");
    let first = &hosts.all()[0];
    first.wait_for("three monitors", |status| {
        is_clean(status) && status["mon"]["quorum"].as_array().unwrap().len() == 3
    });
    first.ok(&["ceph", "enable"]);
    first.ok(&["auth", "create", "hv", "--kind", "hypervisor", "--pool", "vms", "--ceph", "--out", "hv"]);
    hosts
}

fn monitors(host: &Host) -> Vec<String> {
    serde_json::from_value(host.json(&["ceph", "status"])["monitors"].clone()).unwrap()
}

/// Each chooses its monitor at random, and only some also have their image's header on the dead OSD.
#[test]
fn librbd_guests_without_a_configuration_write_on() {
    let hosts = machines();
    let [first, second, _] = hosts.all() else { unreachable!() };
    let monitors: Vec<_> = monitors(first).iter().map(|address| format!("[v2:{address}]")).collect();
    let mut python = first.program("/usr/bin/python3");
    python.args([
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ceph/outage.py"),
        &monitors.join(" "),
        KEYRING,
        "36",
    ]);
    let mut guests = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(guests.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("ready"));

    second.cut_power();
    first.wait_for("its OSD is down", |status| status["osd"]["up"] == 2);
    drop(guests.stdin.take());
    assert!(tools::ended(guests).status.success());
    let longest = Duration::from_millis(lines.next().unwrap().parse().unwrap());
    report_time("longest write of 36 librbd guests when a machine loses power", longest);
}

/// Each device is a client of its own, and keeps the monitor that it was given.
// Needs: e2fsprogs, guests
#[test]
fn linux_writes_on_without_its_monitor() {
    const DEVICES: usize = 9;
    let hosts = machines();
    let [first, second, _] = hosts.all() else { unreachable!() };
    for device in 0..DEVICES {
        first.ok(&["image", "create", &format!("vms/disk-{device}"), "--size", "64MiB"]);
    }
    let monitor = monitors(first).into_iter().find(|address| address.starts_with(&second.address)).unwrap();
    let keyring = std::fs::read_to_string(first.path(KEYRING)).unwrap();
    let key = keyring.split_whitespace().last().unwrap();
    let last = DEVICES - 1;
    // Times are in hundredths of a second, by a clock that needs no calibration: on a busy machine that fails.
    // The loops end after a round over all objects that began after the failure.
    let script = format!(
        r#"echo acpi_pm >/sys/devices/system/clocksource/clocksource0/current_clocksource || say failed to set the clock
say booted
now() {{ read -r up _ </proc/uptime; now=${{up%.*}}${{up#*.}}; }}
round() {{
  for object in $(seq 0 15); do
    now; begun=$now
    dd if=/bin/busybox of=/dev/rbd$1 bs=4096 count=1 seek=$((object * 1024)) oflag=direct status=none || say failed to write
    now; echo $((now - begun)) >>/tmp/times
    sleep $2
  done
}}
for n in $(seq 0 {last}); do
  echo "{monitor} name=hv,secret={key},ms_mode=prefer-secure,noshare vms disk-$n -" >/sys/bus/rbd/add_single_major || say failed to map
  round $n 0
  say mapped
done
: >/tmp/times
for n in $(seq 0 {last}); do
  (until [ -e /tmp/end ]; do round $n 0.3; done; round $n 0) &
done
say ready
while nc -w 2 {host} {port} </dev/null; do sleep 1; done
touch /tmp/end; wait
say longest $(sort -n /tmp/times | tail -n 1)"#,
        host = second.address,
        port = monitor.rsplit_once(':').unwrap().1,
    );
    let mut guest = Guest::with_rbd_client(first, &script);
    guest.says("booted");
    for _ in 0..DEVICES {
        guest.says("mapped");
    }
    guest.says("ready");
    second.cut_power();
    let longest = Duration::from_millis(guest.says("longest").parse::<u64>().unwrap() * 10);
    report_time("longest write of Linux's client when its monitor's machine loses power", longest);
    guest.wait();
    let block = &std::fs::read("/bin/busybox").unwrap()[..4096];
    let disk = first.run(&["image", "export", "vms/disk-0", "-"]).stdout;
    assert!(disk.len() == 64 << 20 && disk.chunks(4 << 20).all(|object| object.starts_with(block)));
}
