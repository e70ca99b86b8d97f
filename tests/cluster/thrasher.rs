//! Random faults overlap with all that an operator does to a cluster of the previous release: it is upgraded, grows to
//! 24 unequal OSDs on six machines, splits, is stretched over two rooms and coded. Clients of NBD, librbd, iSCSI and
//! vhost-user-blk on a seventh machine check every read, also of a clone and of a large, thin image. The cluster must
//! end healthy without help, and then outlast a room.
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
use crate::upgrades::{Programs, install};
use cairn_core::kit::Rng;
use cairn_core::kit::seeds;
use rustix::process::Signal;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

const MACHINES: usize = 6;
const OSDS: usize = 24;
/// Five sizes, so that machines differ, too.
const OSD_SIZES: [&str; 5] = ["1GiB", "512MiB", "1536MiB", "768MiB", "640MiB"];
const IMAGES: [&str; 3] = ["vms/nbd", "vms/rbd", "vms/vhost"];
const BLOCKS: usize = 8_192;
/// The name that QEMU gives itself.
const INITIATOR: &str = "iqn.2008-11.org.linux-kvm";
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

/// The loads so far, each with its gateway.
#[derive(Default)]
struct Clients(Mutex<Vec<(Served, Load)>>);

impl Clients {
    fn add(&self, served: Served, blocks: Blocks) {
        let load = Load::paced(&served.socket, blocks, Duration::from_millis(20));
        self.0.lock().unwrap().push((served, load));
    }

    fn go_on(&self) {
        let clients = self.0.lock().unwrap();
        let before = Vec::from_iter(clients.iter().map(|(_, load)| load.answered()));
        for ((_, load), before) in clients.iter().zip(before) {
            let lacking = (before + 200).saturating_sub(load.answered());
            load.wait_for_answers(lacking, SOON);
        }
    }
}

/// Damages the network until all loads have made progress in spite of it.
fn hurt_network(rng: &mut Rng, all: &[Host], clients: &Clients) {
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
    clients.go_on();
    all.iter().for_each(Host::repair_network);
    rest(rng, 8, 15);
}

/// Repeats a command that a fault may interrupt, and returns its output.
fn insist(host: &Host, line: &str, has_happened: &str) -> Vec<u8> {
    let begun = Instant::now();
    eprintln!("{line}");
    loop {
        let output = host.run(&line.split(' ').collect::<Vec<_>>());
        let said = String::from_utf8_lossy(&output.stderr);
        eprint!("{said}");
        if output.status.success() || !has_happened.is_empty() && said.contains(has_happened) {
            return output.stdout;
        }
        assert!(begun.elapsed() < HEALS_WITHIN, "`cairn {line}` never succeeds");
        sleep(Duration::from_secs(1));
    }
}

fn create_osd(all: &[Host], osd: usize) {
    let size = OSD_SIZES[osd % OSD_SIZES.len()];
    insist(&all[osd % MACHINES], &format!("osd create --size {size} --dir DIR"), "");
}

/// Writes to a new image, and returns its content.
fn fill(client: &Host, image: &str, size: &str, blocks: Blocks, requests: u64) -> Blocks {
    client.ok(&["image", "create", image, "--size", size]);
    let mut served = Served::on(client, image);
    let load = Load::start(&served.socket, blocks);
    load.wait_for_answers(requests, SOON);
    let blocks = load.stop().blocks;
    assert!(served.stop().success());
    blocks
}

struct Operator<'a> {
    rng: Rng,
    all: &'a [Host],
    clients: &'a Clients,
    snapshots: Vec<String>,
}

impl Operator<'_> {
    fn client(&self) -> &Host {
        &self.all[MACHINES]
    }

    fn run(&self, line: &str) {
        insist(self.client(), line, "already");
    }

    fn split(&self, pg_num: u32) {
        for setting in ["pg_num", "pgp_num"] {
            self.run(&format!("pool set vms {setting} {pg_num}"));
        }
    }

    fn grow(&mut self, osds: Range<usize>) {
        for osd in osds {
            create_osd(self.all, osd);
            let snapshot = format!("{}@s{osd}", IMAGES[osd % IMAGES.len()]);
            self.run(&format!("image snap create {snapshot}"));
            self.snapshots.push(snapshot);
            if self.rng.permille(400) {
                let snapshot = self.snapshots.remove(self.rng.below(self.snapshots.len() as u64) as usize);
                insist(self.client(), &format!("image snap rm {snapshot}"), "no snapshot");
            }
            rest(&mut self.rng, 0, 3);
        }
    }

    fn upgrade(&self, programs: &Programs) {
        self.all.iter().for_each(|host| install(host, &programs.new));
        // It waits out each fault, and so takes longer than other commands may.
        let (begun, start) = (Instant::now(), || self.client().command(&["upgrade"]).spawn().unwrap());
        let mut upgrade = start();
        loop {
            match upgrade.try_wait().unwrap() {
                Some(status) if status.success() => break,
                Some(_) => upgrade = start(),
                None => {}
            }
            assert!(begun.elapsed() < HEALS_WITHIN, "the upgrade does not end");
            sleep(Duration::from_secs(1));
        }
        self.run("upgrade finish");
    }

    fn serve_librbd(&self) {
        self.run("ceph enable");
        self.run("auth create rbd --ceph --out rbd --kind hypervisor --pool vms --dir DIR");
        self.clients.add(Served::by_librbd_on(self.client(), IMAGES[1], "rbd"), Blocks::zeros(BLOCKS));
    }

    /// libiscsi has one path, which leads to the only machine without faults. That redirects it to the owner.
    fn serve_iscsi(&self, image: &str, blocks: Blocks) {
        let portals = Vec::from_iter(self.all.iter().map(|host| format!("{}={}", host.name, host.address)));
        self.run(&format!("iscsi enable {}", portals.join(" ")));
        self.run(&format!("iscsi create t --lun {image} --allow {INITIATOR}"));
        let access = insist(self.client(), "iscsi connect t --format json", "");
        let access: serde_json::Value = serde_json::from_slice(&access).unwrap();
        let [iqn, secret] =
            [&access["iqn"], &access["initiators"][0]["secret"]].map(|it| it.as_str().unwrap());
        let url = format!("iscsi://cairn%{secret}@{}/{iqn}/0", self.client().address);
        soon("the LUN is served", || {
            self.client().program("qemu-img").args(["info", &url]).output().unwrap().status.success()
        });
        self.clients.add(Served::by_iscsi_on(self.client(), &url), blocks);
    }

    /// The others go on beside a client without pauses, which then gets a limit.
    fn serve_greedily(&self, image: &str, blocks: Blocks) {
        let served = Served::on(self.client(), image);
        let load = Load::start(&served.socket, blocks);
        load.wait_for_answers(200, SOON);
        self.clients.go_on();
        self.run(&format!("image limit {image} --iops 200"));
        self.clients.0.lock().unwrap().push((served, load));
    }
}

fn wait_until_healthy(client: &Host, after: &str) {
    let begun = Instant::now();
    let is_healthy =
        |status: &serde_json::Value| is_clean(status) && status["health"]["status"] == "HEALTH_OK";
    while !client.status().as_ref().is_some_and(is_healthy) {
        assert!(begun.elapsed() < HEALS_WITHIN, "{:#?}", client.status());
        sleep(Duration::from_secs(2));
    }
    eprintln!("healthy {:?} after {after}", begun.elapsed());
}

#[test]
#[ignore = "needs the previous release: ./test --long thrasher"]
fn the_cluster_serves_through_overlapping_faults_and_ends_healthy() {
    let seed = seeds::first(1);
    eprintln!("CAIRN_SEED={seed}");
    let (programs, mut hosts) = (Programs::of_release(), Hosts::new(MACHINES + 1));
    hosts.run_programs_in(programs.dir.path());
    let (all, client, clients) = (hosts.all(), &hosts.all()[MACHINES], Clients::default());
    all.iter().for_each(|host| host.put_program(&programs.old));
    all[0].init();
    all[1..].iter().for_each(|host| host.join(&all[0].invite()));
    client.ok(&["pool", "create", "vms", "--pg-num", "32"]);
    client.ok(&["pool", "set", "vms", "autoscale", "off"]);
    (0..MACHINES).for_each(|osd| create_osd(all, osd));
    client.wait_for("the pool is clean", is_clean);
    for image in IMAGES {
        client.ok(&["image", "create", image, "--size", "32MiB"]);
    }
    let template = fill(client, "vms/template", "32MiB", Blocks::zeros(BLOCKS), 8_000);
    client.ok(&["image", "snap", "create", "vms/template@base"]);
    // Each block has an entry of its own in the index, which the upgrade converts.
    let large = fill(client, "vms/large", "16GiB", Blocks::spread(16_384, 1 << 20), 30_000);

    let mut operator =
        Operator { rng: Rng::fork(seed, "operator"), all, clients: &clients, snapshots: Vec::new() };
    clients.add(Served::on(client, IMAGES[0]), Blocks::zeros(BLOCKS));
    // Otherwise librbd comes late, and `ceph enable` has to complete the clones.
    let has_librbd_first = operator.rng.permille(500);
    if has_librbd_first {
        operator.serve_librbd();
    }
    let (vhost, guest_dir) = (Served::by_vhost_on(client, IMAGES[2]), Cluster::new());
    let mut guest = Guest::by_vhost(&guest_dir, &vhost.socket, GUEST);
    guest.says("round");

    // An upgrade takes each step only in a clean cluster. So meanwhile faults take turns, with a pause after each.
    let (is_upgrading, turns) = (AtomicBool::new(false), Mutex::new(()));
    let operate = || {
        operator.grow(MACHINES..12);
        operator.split(64);
        is_upgrading.store(true, Relaxed);
        operator.upgrade(&programs);
        is_upgrading.store(false, Relaxed);
        for clone in ["vms/clone", "vms/lun"] {
            operator.run(&format!("image clone vms/template@base {clone}"));
        }
        clients.add(Served::on(client, "vms/clone"), template.clone());
        operator.serve_iscsi("vms/lun", template);
        operator.serve_greedily("vms/large", large);
        operator.grow(12..18);
        operator.run("cluster stretch --room a=n1,n2,n3 --room b=n4,n5,n6 --witness n7");
        operator.split(128);
        operator.run("pool set vms coding 2+2");
        operator.run("pool set vms coding_eager on");
        if !has_librbd_first {
            operator.serve_librbd();
        }
        operator.grow(18..OSDS);
        // The faults go on at full size, through one more split.
        operator.split(256);
        for image in IMAGES.iter().chain(&["vms/clone", "vms/lun", "vms/large"]) {
            operator.run(&format!("image snap create {image}@last"));
            rest(&mut operator.rng, 5, 10);
        }
    };
    let is_over = AtomicBool::new(false);
    let repeat = |name: &str, fault: &dyn Fn(&mut Rng)| {
        let mut rng = Rng::fork(seed, name);
        while !is_over.load(Relaxed) {
            let turn = is_upgrading.load(Relaxed).then(|| turns.lock());
            fault(&mut rng);
            if turn.is_some() {
                rest(&mut rng, 10, 20);
            }
            drop(turn);
            rest(&mut rng, 0, 1);
        }
    };
    scope(|scope| {
        scope.spawn(|| repeat("daemons", &|rng| hurt_daemon(rng, all)));
        scope.spawn(|| repeat("network", &|rng| hurt_network(rng, all, &clients)));
        let operated = scope.spawn(operate).join();
        is_over.store(true, Relaxed);
        operated.unwrap();
    });

    wait_until_healthy(client, "the last fault");
    assert!(client.json(&["status"])["osd"]["up"].as_u64() >= Some(OSDS as u64));
    assert!(client.json(&["df"])["pools"][0]["coding"]["coded_bytes"].as_u64() > Some(0));
    assert_eq!(client.json(&["osd", "blocklist", "ls"])["blocklist"], serde_json::json!([]));

    assert!(!client.ok(&["log", "--since", "1d"]).contains("WRITES_LACK_SPACE"));

    let room = all.chunks(MACHINES / 2).nth((seed % 2) as usize).unwrap();
    eprintln!("the room of {} loses power", room[0].name);
    room.iter().for_each(Host::cut_power);
    client.wait_for_health("ROOM_DARK");
    clients.go_on();
    room.iter().for_each(Host::switch_on);
    wait_until_healthy(client, "the room's return");

    client.ok(&["image", "limit", "vms/large", "--clear"]);
    for (served, load) in clients.0.into_inner().unwrap() {
        let name = served.socket.file_name().unwrap().display();
        eprintln!("{name}: {} answers, longest gap {:?}", load.answered(), load.longest_gap());
        let mut ended = load.stop();
        assert!(!ended.is_cut_off);
        ended.blocks.verify(&served.socket);
    }
    guest.catch_up();
    guest.says("round");
}
