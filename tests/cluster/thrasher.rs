//! Random faults overlap with growth to 24 OSDs on six machines, splits and snapshots. Clients of NBD, librbd and
//! vhost-user-blk on a seventh machine check every read. The cluster must end healthy without help.
//!
//! `CAIRN_SEED=N` selects the faults and their order.
//!
//! Needs: root, e2fsprogs, nftables, guests, rbd

use crate::harness::faults::Damage;
use crate::harness::guest::Guest;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, is_clean, soon};
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

const MACHINES: usize = 6;
const OSDS: usize = 24;
const IMAGES: [&str; 3] = ["vms/nbd", "vms/rbd", "vms/vhost"];
/// The monitors keep an OSD down for up to eight minutes after many failures.
const HEALS_WITHIN: Duration = Duration::from_secs(600);

/// Finds in each of 32 blocks what the round before wrote there, and replaces it.
const GUEST: &str = r#"
round=0
while :; do
  for block in $(seq 0 256 8191); do
    found=$(dd if=/dev/vda bs=4k skip=$block count=1 iflag=direct 2>/dev/null | tr -d '\0')
    [ $round = 0 ] || [ "$found" = "$block/$((round-1))" ] || echo "guest: failed: $block/$round has '$found'"
    echo -n "$block/$round" | dd of=/dev/vda bs=4k seek=$block conv=sync oflag=direct 2>/dev/null
    sleep 0.3
  done
  round=$((round+1)); echo "guest: round $round"
done
"#;

fn rest(rng: &mut Rng, from_s: u64, to_s: u64) {
    sleep(Duration::from_millis(rng.between(from_s * 1_000, to_s * 1_000)));
}

/// Kills or pauses a daemon. Its agent restarts a killed one.
fn hurt_daemon(rng: &mut Rng, machines: &[Host]) {
    let host = &machines[rng.below(MACHINES as u64) as usize];
    let daemons = cairn_conf::Layout::new(host.path("cluster")).daemons().unwrap();
    let (daemon, kills) = (daemons[rng.next() as usize % daemons.len()].to_string(), rng.permille(500));
    eprintln!("{} {daemon}", if kills { "kill" } else { "pause" });
    host.signal_daemon(&daemon, if kills { Signal::KILL } else { Signal::STOP });
    rest(rng, 1, 8);
    host.signal_daemon(&daemon, Signal::CONT);
    rest(rng, 2, 8);
}

/// Damages the network until all loads have made progress in spite of it.
fn hurt_network(rng: &mut Rng, all: &[Host], loads: &[Load]) {
    let mut machines: Vec<&Host> = all[..MACHINES].iter().collect();
    rng.shuffle(&mut machines);
    let (host, peer) = (machines[0], machines[1]);
    let damage = [Damage::Cut, Damage::DropsLarge, Damage::Loss(30)][rng.below(3) as usize];
    let way = rng.below(3);
    eprintln!(
        "{damage:?}: {} {}",
        host.name,
        [format!("from {}", peer.name), format!("and {}", peer.name), "and all".into()][way as usize]
    );
    match way {
        0 => host.damage_from(peer, damage),
        1 => host.damage([peer], damage),
        _ => host.damage(all, damage),
    }
    rest(rng, 5, 15);
    loads.iter().for_each(|load| load.wait_for_answers(200, SOON));
    all.iter().for_each(Host::repair_network);
    rest(rng, 8, 15);
}

/// Repeats a command that a fault may interrupt.
fn insist(host: &Host, line: &str, has_happened: &str) {
    eprintln!("{line}");
    soon(line, || {
        let output = host.run(&line.split(' ').collect::<Vec<_>>());
        let said = String::from_utf8_lossy(&output.stderr);
        eprint!("{said}");
        output.status.success() || !has_happened.is_empty() && said.contains(has_happened)
    });
}

fn operate(rng: &mut Rng, all: &[Host]) {
    let (client, mut snapshots) = (&all[MACHINES], Vec::new());
    for osd in MACHINES..OSDS {
        insist(&all[osd % MACHINES], "osd create --size 1GiB --dir DIR", "");
        if osd % 8 == 3 {
            for setting in ["pg_num", "pgp_num"] {
                insist(client, &format!("pool set vms {setting} {}", 32 << (osd / 8)), "");
            }
        }
        snapshots.push(format!("{}@s{osd}", IMAGES[osd % IMAGES.len()]));
        insist(client, &format!("image snap create {}", snapshots[snapshots.len() - 1]), "already");
        if rng.permille(400) {
            let snapshot = snapshots.remove(rng.below(snapshots.len() as u64) as usize);
            insist(client, &format!("image snap rm {snapshot}"), "no snapshot");
        }
        rest(rng, 0, 3);
    }
    // The faults go on at full size, through one more split.
    for setting in ["pg_num", "pgp_num"] {
        insist(client, &format!("pool set vms {setting} 256"), "");
        for image in IMAGES {
            insist(client, &format!("image snap create {image}@{setting}"), "already");
            rest(rng, 5, 10);
        }
    }
}

#[test]
#[ignore = "a part of ./test --long"]
fn the_cluster_serves_through_overlapping_faults_and_ends_healthy() {
    let seed = seeds::first(1);
    eprintln!("CAIRN_SEED={seed}");
    let hosts = Hosts::new(MACHINES + 1);
    let (all, client) = (hosts.all(), &hosts.all()[MACHINES]);
    all[0].init();
    all[1..].iter().for_each(|host| host.join(&all[0].invite()));
    client.ok(&["pool", "create", "vms", "--pg-num", "32"]);
    client.ok(&["pool", "set", "vms", "autoscale", "off"]);
    for host in &all[..MACHINES] {
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    }
    client.wait_for("the pool is clean", is_clean);
    client.ok(&["ceph", "enable"]);
    client.ok(&[
        "auth",
        "create",
        "rbd",
        "--ceph",
        "--out",
        "rbd",
        "--kind",
        "hypervisor",
        "--pool",
        "vms",
        "--dir",
        "DIR",
    ]);
    for image in IMAGES {
        client.ok(&["image", "create", image, "--size", "32MiB"]);
    }
    let served = [Served::on(client, IMAGES[0]), Served::by_librbd_on(client, IMAGES[1], "rbd")];
    let loads =
        served.each_ref().map(|it| Load::paced(&it.socket, Blocks::zeros(8_192), Duration::from_millis(20)));
    let (vhost, guest_dir) = (Served::by_vhost_on(client, IMAGES[2]), Cluster::new());
    let mut guest = Guest::by_vhost(&guest_dir, &vhost.socket, GUEST);
    guest.says("round");

    let is_over = AtomicBool::new(false);
    let repeat = |name: &str, fault: &dyn Fn(&mut Rng)| {
        let mut rng = Rng::fork(seed, name);
        while !is_over.load(Relaxed) {
            fault(&mut rng);
        }
    };
    scope(|scope| {
        scope.spawn(|| repeat("daemons", &|rng| hurt_daemon(rng, all)));
        scope.spawn(|| repeat("network", &|rng| hurt_network(rng, all, &loads)));
        let operated = scope.spawn(|| operate(&mut Rng::fork(seed, "operator"), all)).join();
        is_over.store(true, Relaxed);
        operated.unwrap();
    });

    let ended = Instant::now();
    let is_healthy =
        |status: &serde_json::Value| is_clean(status) && status["health"]["status"] == "HEALTH_OK";
    while let Some(status) = Some(client.status()).filter(|status| !status.as_ref().is_some_and(is_healthy)) {
        assert!(ended.elapsed() < HEALS_WITHIN, "{status:#?}");
        sleep(Duration::from_secs(2));
    }
    eprintln!("healthy {:?} after the last fault", ended.elapsed());
    assert!(client.json(&["status"])["osd"]["up"].as_u64() >= Some(OSDS as u64));
    assert_eq!(client.json(&["osd", "blocklist", "ls"])["blocklist"], serde_json::json!([]));
    for (load, served) in loads.into_iter().zip(&served) {
        eprintln!("{} answers, longest gap {:?}", load.answered(), load.longest_gap());
        let mut ended = load.stop();
        assert!(!ended.is_cut_off);
        ended.blocks.verify(&served.socket);
    }
    guest.catch_up();
    guest.says("round");
}
