//! A machine loses its system disk, or a disk moves.
//!
//! Needs: root, qemu-utils

use super::{content, words};
use crate::harness::guest::Guest;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::served::Served;
use crate::harness::{Cluster, is_clean, soon};

pub(super) fn new_disk(host: &Host, name: &str) -> String {
    std::fs::File::create(host.path(name)).unwrap().set_len(256 << 20).unwrap();
    host.path(name).display().to_string()
}

pub(super) fn import(host: &Host, image: &str, mib: u64) {
    std::fs::write(host.path("raw"), content(mib)).unwrap();
    host.ok(&["image", "import", "raw", image]);
}

pub(super) fn has(host: &Host, image: &str, mib: u64) -> bool {
    host.run(&["image", "export", image, "-"]).stdout == content(mib)
}

pub(super) fn reinstall(host: &Host) {
    host.switch_off();
    soon("the system is erased", || std::fs::remove_dir_all(host.path("cluster")).is_ok());
}

pub(super) fn cluster(hosts: &Hosts) -> Vec<String> {
    cluster_with(hosts, &[])
}

/// Returns the disks, which are created with these options.
pub(super) fn cluster_with(hosts: &Hosts, options: &[&str]) -> Vec<String> {
    let first = &hosts.all()[0];
    first.init();
    hosts.all()[1..].iter().for_each(|host| host.join(&first.invite()));
    let create = |host: &Host| {
        host.ok(&[&["osd", "create", "--dir", "DIR", "--device", &new_disk(host, "data")], options].concat());
        host.path("data").display().to_string()
    };
    let disks = hosts.all()[..3].iter().map(create).collect();
    first.wait_for("the pool is clean", |status| is_clean(status) && status["mon"]["quorum"][2].is_string());
    import(first, "vms/old", 48);
    disks
}

#[test]
fn a_reinstalled_machine_gets_only_what_it_has_missed() {
    let hosts = Hosts::new(3);
    let ([first, _, third], disks) = (hosts.all(), cluster(&hosts)) else { panic!() };
    first.refused_after_steps(&["node", "rm", &third.name, "--keep-osds"], "osd.2 is still up");
    reinstall(third);
    import(first, "vms/new", 8);
    third.refused(
        &["node", "join", &first.invite(), "--dir", "DIR", "--detach", "--address", &third.address],
        "--keep-osds",
    );
    third.refused(
        &["node", "init", "--dir", "DIR", "--detach", "--address", &third.address, "--adopt", &disks[2]],
        "node join",
    );
    first.wait_for_health("NODE_DOWN");
    first.ok(&["node", "rm", &third.name, "--keep-osds"]);
    third.join_with(&first.invite(), &["--adopt", &disks[2]]);
    first.wait_for_health("HEALTH_OK");
    let moved = || first.metric("cairn_osd_recovery_bytes_total") / f64::from(8 << 20);
    soon("the recovery is counted", || moved() >= 1.0);
    println!("recovery moved {} times what was written", moved());
    assert!(moved() <= 1.2 && has(third, "vms/old", 48) && has(third, "vms/new", 8));
    assert_eq!(first.json(&["osd", "adopt", "--node", &third.name, "--device", &disks[2]])["osd"], 2);
}

// Needs: e2fsprogs, guests
#[test]
fn protected_disks_are_adopted_under_a_writing_guest() {
    const WRITE_BYTES: f64 = 65_536.0;
    const WRITES: &str = "for n in $(seq 0 1500); do
        dd if=/dev/urandom of=/dev/vda bs=64k count=1 seek=$n conv=fsync 2>/dev/null || say failed
        say wrote $n; usleep 100000
    done";
    let (hosts, scratch) = (Hosts::new(3), Cluster::new());
    let ([first, _, third], disks) = (hosts.all(), cluster(&hosts)) else { panic!() };
    super::encryption::protect(&hosts, &[]);
    first.ok(&words("image create vms/guest --size 128MiB"));
    let served = Served::on(first, "vms/guest");
    let mut guest = Guest::start(&scratch, &served.uri(), WRITES);
    guest.says("wrote 20");
    let mut written = || {
        guest.catch_up();
        guest.says("wrote").parse::<f64>().unwrap() * WRITE_BYTES
    };
    let before = written();
    reinstall(third);
    first.wait_for_health("NODE_DOWN");
    soon("the guest goes on", || written() > before + 100.0 * WRITE_BYTES);
    first.ok(&["node", "rm", &third.name, "--keep-osds"]);
    third.join_with(&first.invite(), &["--adopt", &disks[2]]);
    first.wait_for("its OSD is up", |status| status["osd"]["up"] == 3);
    let missed = written() - before;
    first.wait_for_health("HEALTH_OK");
    guest.catch_up();
    guest.kill();
    assert_eq!(first.json(&["osd", "scrub", "osd.2"])["damaged"], 0);
    let moved = || first.metric("cairn_osd_recovery_bytes_total") / missed;
    soon("the recovery is counted", || moved() > 0.3);
    println!("recovery moved {} times the {missed} bytes that were written", moved());
    assert!(moved() <= 1.2 && has(third, "vms/old", 48));
}

#[test]
fn a_disk_moves_unless_it_is_stale_destroyed_or_foreign() {
    let hosts = Hosts::new(4);
    let ([first, _, third, fourth], disks) = (hosts.all(), cluster(&hosts)) else { panic!() };
    let set = |host: &Host, verb, up: u64| {
        host.ok(&["dev", verb, "osd.2", "--dir", "DIR"]);
        first.wait_for("the monitors know", |status| status["osd"]["up"] == up);
    };
    let adopt = |disk| ["osd", "adopt", "--dir", "DIR", "--device", disk];
    set(third, "stop", 2);
    std::fs::copy(&disks[2], fourth.path("stale")).unwrap();
    set(third, "start", 3);
    set(third, "stop", 2);
    fourth.refused(&adopt("stale"), "lacks the last run of osd.2");
    fourth.ok(&words("store create foreign --size 64MiB"));
    fourth.refused(&adopt("foreign"), "another cluster");
    new_disk(fourth, "empty");
    fourth.refused(&adopt("empty"), "has no OSD");

    std::fs::rename(&disks[2], fourth.path("moved")).unwrap();
    first.ok(&["osd", "adopt", "--node", &fourth.name, "--device", fourth.path("moved").to_str().unwrap()]);
    first.wait_for("all is clean", |status| is_clean(status) && status["osd"]["up"] == 3);
    assert_eq!(first.json(&["osd", "df"])["osds"][2]["machine"], fourth.name);
    assert!(has(fourth, "vms/old", 48));
    soon("its former machine forgets it", || !third.path("cluster/osd.2").exists());

    set(fourth, "stop", 2);
    first.ok(&words("osd destroy 2 --yes"));
    fourth.refused(&adopt("moved"), "osd.2, which was destroyed");
}

#[test]
fn a_cluster_of_one_machine_continues_from_its_disks() {
    let hosts = Hosts::new(1);
    let [host] = hosts.all() else { panic!() };
    let init = |more: &str| format!("node init --dir DIR --detach --address {} {more}", host.address);
    let _ = ["one", "two"].map(|name| new_disk(host, name));
    host.ok(&words(&init("--single --device one")));
    host.ok(&words("osd create --dir DIR --device two"));
    host.wait_for("both are in use", |status| is_clean(status) && status["osd"]["up"] == 2);
    import(host, "vms/old", 32);
    reinstall(host);
    host.refused(&words(&init("--adopt one")), "osd.1 is on none of these disks");
    host.ok(&words(&init("--adopt one,two")));
    host.wait_for("all is clean", is_clean);
    import(host, "vms/new", 4);
    assert!(has(host, "vms/old", 32) && has(host, "vms/new", 4));
}
