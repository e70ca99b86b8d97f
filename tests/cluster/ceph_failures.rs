//! fio writes and verifies through librbd while daemons die, OSDs are overloaded and the pool splits.
//!
//! Needs: rbd

use crate::harness::ceph::CephClient;
use crate::harness::{Cluster, SOON, report_time, soon};
use serde_json::Value;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

/// Name, object size and fio's options for each image.
const LOADS: [(&str, &str, &str); 3] = [
    ("spread", "64K", "--bs=4k --iodepth=32 --size=8M"),
    ("large", "4M", "--bs=1M --iodepth=16 --size=32M"),
    // More than a group admits, and more than an OSD reads from one client.
    ("flood", "8M", "--bs=2k --iodepth=3000 --size=8M"),
];

/// Writes an image with a pattern of this round, and verifies it. Returns the longest time that a request took.
fn write_and_verify(client: &CephClient, image: &str, options: &str, round: u32) -> Duration {
    let output = client.run(&format!(
        "fio --name={image} --ioengine=rbd --clientname=fio --pool=p --rbdname={image} --rw=randwrite {options} \
         --verify=pattern --verify_pattern=0x{round:08x}%o --verify_fatal=1 --verify_state_save=0 --output-format=json"
    ));
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{image}: {}{text}", String::from_utf8_lossy(&output.stderr));
    let job = &serde_json::from_str::<Value>(&text[text.find('{').unwrap()..]).unwrap()["jobs"][0];
    let [read, written] = ["read", "write"].map(|kind| job[kind]["io_bytes"].as_u64().unwrap());
    assert!(job["error"] == 0 && read == written && read >= 8 << 20, "{job}");
    let longest = ["read", "write"].map(|kind| job[kind]["lat_ns"]["max"].as_u64().unwrap());
    Duration::from_nanos(longest[0].max(longest[1]))
}

/// Ends all loads, also after a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
#[ignore = "takes minutes: ./test --long ceph-faults"]
fn fio_sees_no_error() {
    let cluster = Cluster::new();
    let ok = |line: &str| cluster.ok(&line.split(' ').collect::<Vec<_>>());
    ok("up --detach --osds 4 --osd-size 1GiB");
    ok("ceph enable");
    ok("pool create p --pg-num 4");
    let client = &CephClient::operator(&cluster, "fio");
    let conf = std::fs::read_to_string(client.conf()).unwrap();
    let unbuffered = "[client]\nrbd_cache = false\nrbd_io_scheduler = none\nobjecter_inflight_ops = 4096\n";
    std::fs::write(client.conf(), conf + unbuffered).unwrap();
    let (is_over, rounds) = (&AtomicBool::new(false), &LOADS.map(|_| AtomicU32::new(0)));
    let survive = |lines: &[&str]| {
        lines.iter().for_each(|line| drop(ok(line)));
        let before = rounds.each_ref().map(|done| done.load(Relaxed));
        soon(&format!("each load ends a round after {lines:?}"), || {
            assert!(!is_over.load(Relaxed), "fio has failed after {lines:?}");
            rounds.iter().zip(before).all(|(done, before)| done.load(Relaxed) > before)
        });
    };
    std::thread::scope(|scope| {
        let _stop = Stop(is_over);
        for ((image, object_size, options), done) in LOADS.into_iter().zip(rounds) {
            client.ok(&format!("rbd create p/{image} --size 32M --object-size {object_size}"));
            scope.spawn(move || {
                let (_stop, mut longest) = (Stop(is_over), Duration::ZERO);
                while !is_over.load(Relaxed) {
                    longest = longest.max(write_and_verify(client, image, options, done.load(Relaxed) + 1));
                    done.fetch_add(1, Relaxed);
                }
                report_time(&format!("the longest request in {done:?} rounds on {image}"), longest);
            });
        }
        survive(&[]);
        let monitors: Vec<_> = cluster
            .pids()
            .into_iter()
            .map(|(name, _)| name)
            .filter(|name| name.starts_with("mon."))
            .collect();
        for (osd, monitor) in (0..4).zip(monitors.iter().cycle()) {
            survive(&[&format!("dev kill {monitor}"), &format!("dev kill osd.{osd}")]);
            survive(&[&format!("pool set p pg_num {}", 7 << osd)]);
            survive(&[&format!("dev start {monitor}"), &format!("dev start osd.{osd}")]);
            cluster.wait_until_clean(SOON);
        }
        survive(&["dev pause osd.0"]);
        survive(&["dev resume osd.0"]);
        survive(&["dev kill osd.1", "dev kill osd.2", "dev start osd.1", "dev start osd.2"]);
    });
    cluster.wait_until_clean(SOON);
}
