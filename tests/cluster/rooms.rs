//! Two rooms with a delayed link between them: n1 and n2 are room a, n3 and n4 room b, and n5 is the witness.
//!
//! Needs: root, e2fsprogs, nftables, guests, rbd

use crate::harness::faults::Damage;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::link::Link;
use crate::harness::load::{Blocks, Load};
use crate::harness::nbd::{Command, Nbd};
use crate::harness::served::Served;
use crate::harness::transcript::{self, words, writes};
use crate::harness::vm::console;
use crate::harness::{SOON, is_clean, pause, report_time, soon};
use crate::vms::{create, last, next};
use rustix::process::Signal;
use serde_json::Value;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

const DOCUMENT: &str = "docs/guide/two-rooms.md";
const STRETCH: &str = "cluster stretch --room a=n1,n2 --room b=n3,n4 --witness n5";
const A: usize = 0;
const B: usize = 1;
const NAMES: [&str; 2] = ["a", "b"];

struct Rooms {
    hosts: Hosts,
    link: Arc<Link>,
}

fn is_healthy(status: &Value) -> bool {
    is_clean(status)
        && status["health"]["status"] == "HEALTH_OK"
        && status["mon"]["quorum"].as_array().is_some_and(|all| all.len() == 5)
}

impl Rooms {
    /// A cluster that knows nothing of its rooms. Each of their machines has two OSDs.
    fn unstretched() -> Rooms {
        let hosts = Hosts::with_one_network(5);
        let link = Link::to(&hosts.all()[2..4], Duration::from_millis(2));
        let [first, others @ ..] = hosts.all() else { unreachable!() };
        first.init();
        others.iter().for_each(|host| host.join(&first.invite()));
        for host in hosts.all()[..4].iter().flat_map(|host| [host; 2]) {
            host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
        }
        first.wait_for("the pool is clean", is_clean);
        Rooms { hosts, link }
    }

    /// The first machine of each room has a key for librbd, with the settings of the guide.
    fn new() -> Rooms {
        let rooms = Rooms::unstretched();
        rooms.room(A)[0].ok(&Vec::from_iter(STRETCH.split(' ')));
        rooms.room(A)[0].ok(&["ceph", "enable"]);
        rooms.are_healthy();
        let guide = std::fs::read_to_string(DOCUMENT).unwrap();
        let lines = guide.lines().skip_while(|line| *line != "    [client]");
        let settings = Vec::from_iter(lines.map_while(|line| line.strip_prefix("    "))).join("\n");
        for (room, name) in NAMES.into_iter().enumerate() {
            let host = &rooms.room(room)[0];
            host.ok(&[
                "auth",
                "create",
                name,
                "--kind",
                "hypervisor",
                "--pool",
                "vms",
                "--ceph",
                "--out",
                name,
            ]);
            let conf = host.path(&format!("{name}/ceph.conf"));
            let own = settings.replace("rack=a", &format!("rack={name}"));
            std::fs::write(&conf, format!("{}\n{own}\n", std::fs::read_to_string(&conf).unwrap())).unwrap();
        }
        rooms
    }

    fn room(&self, room: usize) -> &[Host] {
        &self.hosts.all()[2 * room..][..2]
    }

    fn witness(&self) -> &Host {
        &self.hosts.all()[4]
    }

    #[track_caller]
    fn are_healthy(&self) {
        self.room(A)[0].wait_for("both rooms are whole", |status| {
            if !status["health"]["checks"]["OSD_FLAPPING"].is_null() {
                self.room(A)[0].run(&["osd", "in", "0", "1", "2", "3", "4", "5", "6", "7"]);
            }
            is_healthy(status)
        });
    }

    fn cut_link(&self) {
        self.room(A).iter().for_each(|host| host.damage(self.room(B), Damage::Cut));
    }

    /// Repairs one machine after the other, in an order and at a pace that follow from `round`.
    fn repair_link(&self, round: usize) {
        let mut left = Vec::from_iter(&self.hosts.all()[..4]);
        for choices in (1..=4).rev() {
            left.remove(round * 7 / choices % choices).repair_network();
            sleep(Duration::from_millis(400 * (round as u64 % 5)));
        }
    }

    #[track_caller]
    fn is_dark(&self, room: usize) {
        self.room(1 - room)[0].wait_for_health(&format!("room {} is dark", NAMES[room]));
    }

    /// The epochs in which the OSDs of a room came up.
    fn ups(&self, room: usize) -> Vec<u64> {
        let map = self.room(room)[0].json(&["osd", "ls"]);
        let up_from = |osd: &Value| osd["up_from"].as_u64().filter(|_| osd["up"] == true).unwrap();
        map["osds"].as_array().unwrap()[4 * room..][..4].iter().map(up_from).collect()
    }

    /// The two images, served in a room by cairn's gateway and by librbd.
    fn serve(&self, room: usize) -> [Served; 2] {
        let host = &self.room(room)[0];
        let _ = std::fs::remove_file(host.path("librbd.sock"));
        [Served::on(host, "vms/native"), Served::by_librbd_on(host, "vms/librbd", NAMES[room])]
    }

    fn create_images(&self, size: &str) {
        for image in ["vms/native", "vms/librbd"] {
            self.room(A)[0].ok(&["image", "create", image, "--size", size]);
        }
    }

    /// The machine of the VM, once that runs in a room.
    #[track_caller]
    fn vm_in(&self, room: usize) -> &Host {
        let mut found = None;
        soon("the VM runs in the room", || {
            let listed = self.room(room)[0].run(&["vm", "ls", "--format", "json"]).stdout;
            let vm = &serde_json::from_slice::<Value>(&listed).unwrap_or_default()[0];
            found = self
                .room(room)
                .iter()
                .find(|host| vm["state"] == "started" && vm["node"] == host.name.as_str());
            found.is_some()
        });
        found.unwrap()
    }

    fn move_vm_to(&self, room: usize) -> &Host {
        let host = &self.room(room)[1];
        if host.json(&["vm", "show", "web"])["node"] != host.name.as_str() {
            host.ok(&["vm", "migrate", "web", "--to", &host.name]);
        }
        self.vm_in(room)
    }
}

#[test]
fn the_guide_stretches_a_cluster_with_a_running_vm() {
    let rooms = Rooms::unstretched();
    let all = rooms.hosts.all();
    create(all);
    let lines = console(rooms.move_vm_to(B), "web");
    let (mut written, mut is_off) = (next(&lines, "synced"), false);
    transcript::read(DOCUMENT, |machine, command, expected| {
        if command == "echo o > /proc/sysrq-trigger" {
            (written, is_off) = (written.max(last(&lines)), true);
            all[machine].cut_power();
            return String::new();
        }
        if command.starts_with("cairn health") && writes() {
            sleep(Duration::from_secs(40));
        }
        if is_off && command.contains("--undo") {
            assert!(next(&console(rooms.vm_in(A), "web"), "found") >= written);
            rooms.room(B).iter().for_each(Host::switch_on);
            rooms.are_healthy();
        }
        let (is_change, begun) = (command.contains("stretch") || command.contains("protect"), Instant::now());
        loop {
            let output = all[machine].shell(&format!("{command} 2>&1"));
            let said = String::from_utf8(output.stdout).unwrap();
            // The forecast's notes depend on what the autoscaler and the balancer have done by now.
            let without_notes = |text: &str| words(&text[text.rfind("note: ").unwrap_or(0)..]).split_off(1);
            if !writes() && said.starts_with("note: ") && without_notes(&said) == without_notes(expected) {
                return expected.to_owned();
            }
            if is_change || writes() || words(&said) == words(expected) || begun.elapsed() > SOON {
                return said;
            }
            pause(begun);
        }
    });
    all[0].wait_for("the cluster is healthy without rooms", is_healthy);
    assert_eq!(all[0].json(&["pool", "show", "vms"])["size"], 3);
}

#[test]
fn one_room_opens_no_disk_of_a_protected_cluster() {
    let rooms = Rooms::unstretched();
    let [first, second] = rooms.room(A) else { unreachable!() };
    first.ok(&["encryption", "protect"]);
    first.ok(&Vec::from_iter(STRETCH.split(' ')));
    rooms.are_healthy();
    soon("all disks have new slots", || {
        let keys = first.json(&["encryption", "status"]);
        keys["holders"].as_array().unwrap().len() == 5
            && keys["osds"].as_array().unwrap().iter().all(|osd| osd["state"] == "protected")
    });
    rooms.hosts.all().iter().for_each(Host::cut_power);
    [first, second].into_iter().for_each(Host::switch_on);
    let log = || std::fs::read_to_string(first.path("cluster/log/osd.0.log")).unwrap();
    soon("the OSD waits for a holder elsewhere", || log().contains("that are not in one room"));
    rooms.witness().switch_on();
    first.wait_for("room a serves with the witness", |status| status["osd"]["up"] == 4);
    rooms.is_dark(B);
    first.ok(&["image", "create", "vms/disk", "--size", "1MiB"]);
}

fn ask(nbd: &mut Nbd, command: Command<'_>) {
    nbd.send(0, command).unwrap();
    assert_eq!(nbd.reply().unwrap(), (0, 0));
}

#[test]
fn reads_stay_in_their_room_and_writes_cross_twice_at_most() {
    const OBJECTS: u64 = 32;
    const OBJECT_BYTES: u64 = 4 << 20;
    const READ_BYTES: usize = 128 << 10;
    const ROUND_TRIP: Duration = Duration::from_millis(60);
    let rooms = Rooms::new();
    // Data that these move would count as reads.
    rooms.room(A)[0].ok(&["pool", "set", "vms", "autoscale", "off"]);
    rooms.room(A)[0].ok(&["balancer", "off"]);
    rooms.are_healthy();
    rooms.create_images("128MiB");
    for room in [A, B] {
        for (mut served, client) in rooms.serve(room).into_iter().zip(["cairn's gateway", "librbd"]) {
            let (mut nbd, mut data) = (Nbd::connect(&served.socket).unwrap(), vec![7; OBJECT_BYTES as usize]);
            for object in (0..OBJECTS).filter(|_| room == A) {
                ask(&mut nbd, Command::Write { offset: object * OBJECT_BYTES, data: &data });
            }
            // A replica sends reads on while a connection or a lease is late.
            soon("under 1 % of the bytes cross the link", || {
                rooms.link.take_bytes();
                let begun = Instant::now();
                for offset in (0..OBJECTS * OBJECT_BYTES).step_by(READ_BYTES) {
                    ask(&mut nbd, Command::Read { offset, len: READ_BYTES as u32 });
                    nbd.data(&mut data[..READ_BYTES]).unwrap();
                    assert_eq!(data[READ_BYTES - 1], 7);
                }
                let share = || 100.0 * rooms.link.take_bytes() as f64 / (OBJECTS * OBJECT_BYTES) as f64;
                let all = share();
                // Heartbeats and reports grow with the time that a busy machine takes, and not with the reads.
                sleep(if all < 1.0 { Duration::ZERO } else { begun.elapsed() });
                let idle = share();
                eprintln!("{client} in room {}: {all:.2} % cross, {idle:.2} % without reads", NAMES[room]);
                all - idle < 1.0
            });

            rooms.link.set_delay(ROUND_TRIP / 2);
            let mut trips = 0;
            for object in 0..OBJECTS {
                // A busy machine can only add to the count.
                soon("a write takes two round trips at most", || {
                    let begun = Instant::now();
                    ask(&mut nbd, Command::Write { offset: object * OBJECT_BYTES, data: &data[..4096] });
                    let count = begun.elapsed().div_duration_f64(ROUND_TRIP) as u64;
                    trips += if count <= 2 { count } else { 0 };
                    count <= 2
                });
            }
            let mean = trips as f64 / OBJECTS as f64;
            eprintln!("{client} in room {}: a write waits for {mean:.2} round trips", NAMES[room]);
            assert!(mean >= 1.0, "each write reaches the other room");
            rooms.link.set_delay(Duration::from_millis(2));
            drop(nbd);
            served.stop();
        }
    }
}

/// Writers of both kinds in one room, and a guest.
struct Trial<'a> {
    rooms: &'a Rooms,
    blocks: [Blocks; 2],
}

impl<'a> Trial<'a> {
    fn new(rooms: &'a Rooms) -> Self {
        rooms.create_images("64MiB");
        create(rooms.hosts.all());
        Trial { rooms, blocks: [Blocks::zeros(16_384), Blocks::zeros(16_384)] }
    }

    /// Does something to the cluster while `stays` has the writers, and the other room the guest.
    fn run(&mut self, what: &str, stays: usize, fault: impl FnOnce(), repair: impl FnOnce()) {
        let rooms = self.rooms;
        let lines = console(rooms.move_vm_to(1 - stays), "web");
        let (written, ups, served) = (next(&lines, "synced"), rooms.ups(stays), rooms.serve(stays));
        let loads = [0, 1]
            .map(|at| Load::paced(&served[at].socket, self.blocks[at].clone(), Duration::from_millis(20)));
        let go_on = || loads.iter().for_each(|load| load.wait_for_answers(100, SOON));
        go_on();
        loads.iter().for_each(|load| _ = load.longest_wait());

        let begun = Instant::now();
        fault();
        if what != "the witness" {
            let host = rooms.vm_in(stays);
            let why = host.json(&["vm", "why", "web"]);
            let runs = why.as_array().unwrap().iter().rfind(|step| step["what"] == "it runs").unwrap();
            let started = std::time::UNIX_EPOCH + Duration::from_millis(runs["time_ms"].as_u64().unwrap());
            report_time(
                &format!("until a VM runs again without {what}"),
                begun.elapsed() - started.elapsed().unwrap(),
            );
            assert!(next(&console(host, "web"), "found") >= written.max(last(&lines)));
        }
        go_on();
        for (load, client) in loads.iter().zip(["cairn's gateway", "librbd"]) {
            report_time(&format!("longest wait of {client} without {what}"), load.longest_wait());
        }

        repair();
        rooms.are_healthy();
        go_on();
        report_time(&format!("longest wait after the return of {what}"), loads[0].longest_wait());
        let restarted = rooms.ups(stays).iter().zip(ups).filter(|(now, before)| *now != before).count();
        assert_eq!(restarted, usize::from(what.ends_with("a disk")), "OSDs of the serving room were down");
        for ((load, mut served), blocks) in loads.into_iter().zip(served).zip(&mut self.blocks) {
            *blocks = load.stop().blocks;
            blocks.verify(&served.socket);
            served.stop();
        }
    }
}

#[test]
#[ignore = "takes minutes"]
fn writers_and_a_guest_outlast_either_room_and_a_disk() {
    let rooms = &Rooms::new();
    let mut trial = Trial::new(rooms);
    let lose = |room| {
        rooms.room(room).iter().for_each(Host::cut_power);
        rooms.is_dark(room);
    };
    let restore = |room| rooms.room(room).iter().for_each(Host::switch_on);
    trial.run("room a", B, || lose(A), || restore(A));
    trial.run("room b", A, || lose(B), || restore(B));
    let host = &rooms.room(A)[1];
    let lose_both = || {
        lose(B);
        rooms.vm_in(A);
        host.signal_daemon("osd.2", Signal::STOP);
        host.wait_for("the disk is given up", |status| status["osd"]["in"] == 7);
    };
    trial.run("room b and then a disk", A, lose_both, || {
        host.signal_daemon("osd.2", Signal::CONT);
        restore(B);
    });
}

#[test]
#[ignore = "takes minutes"]
fn writers_and_a_guest_outlast_the_link_and_the_witness() {
    let rooms = &Rooms::new();
    let (mut trial, witness) = (Trial::new(rooms), rooms.witness());
    let cut = || {
        rooms.cut_link();
        rooms.is_dark(B);
    };
    trial.run("the link", A, cut, || rooms.repair_link(3));
    let lose_witness = || {
        witness.cut_power();
        rooms.room(A)[0].wait_for_health("would end the quorum: the witness n5 is down");
    };
    trial.run("the witness", A, lose_witness, || witness.switch_on());
    trial.run("the link and then the witness", A, cut, || {
        witness.cut_power();
        sleep(Duration::from_secs(10));
        witness.switch_on();
        rooms.is_dark(B);
        rooms.repair_link(1);
    });
    let flap = || {
        for seconds in [1, 5, 2, 7, 3] {
            rooms.cut_link();
            sleep(Duration::from_secs(seconds));
            rooms.repair_link(0);
            sleep(Duration::from_secs(2));
        }
        cut();
    };
    trial.run("a steady link", A, flap, || rooms.repair_link(2));
}

/// Writes to each object of an image in turn meanwhile. The waits of a paced load include its own pauses.
fn longest_write(nbd: &mut Nbd, meanwhile: impl FnOnce() + Send) -> Duration {
    std::thread::scope(|threads| {
        let (running, mut longest) = (threads.spawn(meanwhile), Duration::ZERO);
        for object in (0..16).cycle().take_while(|_| !running.is_finished()) {
            let begun = Instant::now();
            ask(nbd, Command::Write { offset: object << 22, data: &[7; 4096] });
            longest = longest.max(begun.elapsed());
            sleep(Duration::from_millis(10));
        }
        longest
    })
}

#[test]
#[ignore = "takes minutes"]
fn twenty_repairs_of_the_link_take_no_serving_osd_down() {
    let rooms = Rooms::new();
    rooms.create_images("64MiB");
    let served = Served::on(&rooms.room(A)[0], "vms/native");
    let (ups, load) =
        (rooms.ups(A), Load::paced(&served.socket, Blocks::zeros(16_384), Duration::from_millis(20)));
    let other = Served::on(&rooms.room(A)[0], "vms/librbd");
    let (mut nbd, mut longest) = (Nbd::connect(&other.socket).unwrap(), Vec::new());
    for round in 0..20 {
        rooms.cut_link();
        rooms.is_dark(B);
        load.wait_for_answers(100, SOON);
        longest.push(longest_write(&mut nbd, || {
            rooms.repair_link(round);
            rooms.are_healthy();
        }));
        assert_eq!(rooms.ups(A), ups, "in round {round}");
    }
    longest.sort();
    report_time("longest write during a repair of the link, median", longest[10]);
    report_time("longest write during twenty repairs of the link", longest[19]);
    report_time("longest write without a repair", longest_write(&mut nbd, || sleep(Duration::from_secs(5))));
    load.stop().blocks.verify(&served.socket);
}
