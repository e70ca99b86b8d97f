//! iSCSI in a cluster of `cairn up`, whose mgrs are the gateways a, b and c.

mod session;

use crate::harness::{Cluster, soon, tools};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use serde_json::Value;
use session::Session;
use session::commands::*;
use std::fs::read_to_string;
use std::io::Write;
use std::net::TcpStream;

const FIRST: &str = "iqn.2007-10.com.github:sahlberg:libiscsi:iscsi-test";
const SECOND: &str = "iqn.2007-10.com.github:sahlberg:libiscsi:iscsi-test-2";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Loopback addresses that no other test has.
fn portal(gateway: &str) -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.{}.{low}.{}:3260", high | 1, gateway.as_bytes()[0])
}

/// A cluster with the target `t` for two initiators, whose LUN is `vms/disk`.
struct Site(Cluster);

impl Site {
    fn new() -> Site {
        let site = Site(Cluster::up("1GiB"));
        site.ok("image create vms/disk --size 128MiB");
        site.ok(&format!("iscsi create t --lun vms/disk --allow {FIRST} --allow {SECOND}"));
        assert!(TcpStream::connect(portal("a")).is_err());
        site.ok(&format!("iscsi enable a={} b={} c={}", portal("a"), portal("b"), portal("c")));
        soon("the target is served", || site.target()["state"] == "serving");
        site
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.0.ok(&words(line))
    }

    #[track_caller]
    fn refused(&self, line: &str, says: &str) {
        self.0.refused(&words(line), says);
    }

    fn target(&self) -> Value {
        self.0.json(&["iscsi", "ls"])["targets"][0].clone()
    }

    fn owner(&self) -> String {
        self.target()["owner"].as_str().unwrap_or_default().to_owned()
    }

    fn access(&self) -> Value {
        self.0.json(&["iscsi", "connect", "t"])
    }

    /// Comes by a gateway that is not `other_than`.
    fn log_in(&self, initiator: usize, other_than: &str) -> Session {
        let (access, mut session) = (self.access(), None);
        let portal = portal(if other_than == "a" { "b" } else { "a" });
        soon("the login succeeds", || {
            session = Session::open(&portal, &access, initiator).ok();
            session.is_some()
        });
        session.unwrap()
    }

    fn signal(&self, gateway: &str, signal: Signal) {
        let pids = self.0.pids();
        let pid = pids.iter().find(|(name, _)| *name == format!("mgr.{gateway}")).unwrap().1;
        kill_process(pid, signal).unwrap();
        if signal == Signal::STOP {
            // Its other threads run on until one has taken the signal.
            soon("all its threads have stopped", || {
                let mut threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
                threads.all(|it| read_to_string(it.path().join("stat")).is_ok_and(|it| it.contains(") T ")))
            });
        }
    }
}

fn identification() -> Command {
    Command { cdb: vec![0x12, 1, 0x83, 0, 255], data: Vec::new(), room: 255 }
}

#[test]
fn an_owner_that_is_cut_off_from_the_cluster_lets_its_initiators_go() {
    let site = Site::new();
    let (owner, access) = (site.owner(), site.access());
    let mut session = site.log_in(0, &owner);
    assert_eq!(session.ask(&write(1, block_of(1))).status, GOOD);
    let signal = |signal| {
        let pids = site.0.pids();
        let cluster = pids.iter().filter(|(name, _)| name.starts_with("mon.") || name.starts_with("osd."));
        cluster.for_each(|(_, pid)| kill_process(*pid, signal).unwrap());
    };
    signal(Signal::STOP);
    // Like QEMU's, this initiator has no timeout for commands, and is content while its pings are answered.
    let begun = std::time::Instant::now();
    session.begin(&write(2, block_of(2))).unwrap();
    while session.ping().is_ok() {
        assert!(begun.elapsed() < crate::harness::SOON, "the owner keeps the initiator");
        std::thread::sleep(std::time::Duration::from_millis(500));
    }
    soon("it takes no login", || Session::open(&portal(&owner), &access, 0).is_err());
    signal(Signal::CONT);
    assert_eq!(value_of(&site.log_in(0, &owner).ask(&read(1, 1)).data), 1);
}

#[test]
fn data_reservations_and_identifiers_outlast_each_change_of_the_owner() {
    let site = Site::new();
    let mut first = site.log_in(0, &site.owner());
    for command in [reserve_out(REGISTER, 0, 7), reserve_out(RESERVE, 7, 0), write(1, block_of(1))] {
        assert_eq!(first.ask(&command).status, GOOD);
    }
    let (identifier, mut value) = (first.ask(&identification()).data, 1);
    let mut goes_on_without = |former: &str| {
        soon("the target has another owner", || {
            site.target()["state"] == "serving" && site.owner() != former
        });
        let [mut first, mut second] = [0, 1].map(|initiator| site.log_in(initiator, former));
        assert_eq!(second.ask(&write(1, block_of(0))).status, CONFLICT);
        assert_eq!(first.ask(&compare_and_write(1, value, value + 1)).status, GOOD);
        value += 1;
        assert_eq!(
            (value_of(&second.ask(&read(1, 1)).data), &second.ask(&identification()).data),
            (value, &identifier)
        );
        first
    };

    let paused = site.owner();
    site.signal(&paused, Signal::STOP);
    first.begin(&write(1, block_of(1_000))).unwrap();
    goes_on_without(&paused);
    site.signal(&paused, Signal::CONT);
    assert!(first.ask_once(&read(1, 1)).is_err(), "a former owner neither answers nor reports an error");
    assert!(site.ok("log").contains(&format!("{paused} has been silent for 3 s")));

    let former = site.owner();
    soon("the target moves", || site.0.run(&["iscsi", "move", "t", &paused]).status.success());
    goes_on_without(&former);
    let stopped = site.owner();
    site.ok(&format!("dev stop mgr.{stopped}"));
    goes_on_without(&stopped);
    site.ok(&format!("dev start mgr.{stopped}"));
    let killed = site.owner();
    site.signal(&killed, Signal::KILL);
    goes_on_without(&killed);

    assert!(!site.ok("log").contains("initiators reach"), "each redirect has led to the owner");

    site.ok("down");
    site.ok("up --detach");
    goes_on_without("");
}

#[test]
fn a_lun_is_an_image_like_any_other() {
    let site = Site::new();
    let mut session = site.log_in(0, "");
    for command in [reserve_out(REGISTER, 0, 7), write(0, block_of(1))] {
        assert_eq!(session.ask(&command).status, GOOD);
    }
    site.ok("image snap create vms/disk@one");
    assert_eq!(session.ask(&write(0, block_of(2))).status, GOOD);
    let in_use = "in use by iSCSI target t (LUN 0)";
    for line in [
        "image rm vms/disk",
        "image rename vms/disk vms/other",
        "image snap rollback vms/disk@one",
        "iscsi create u --lun vms/disk",
    ] {
        site.refused(line, in_use);
    }
    site.refused("pool rm vms --confirm vms", in_use);
    site.ok("image resize vms/disk --size 256MiB");
    soon("the resize is told", || session.ask_once(&read(0, 1)).unwrap().sense == [UNIT_ATTENTION, 0x2a, 9]);
    assert_eq!(session.ask(&read(300_000, 1)).status, GOOD);
    soon("the session is shown", || site.target()["initiators"][0]["sessions"] == 1);
    site.refused("iscsi rm t", "is logged in");
    site.refused("iscsi disable", "is logged in");

    let (owner, moves) = (site.owner(), || site.ok("log").matches("target t ").count());
    let (before, taken) = (moves(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let enable = format!("iscsi enable {owner}={}", taken.local_addr().unwrap());
    site.refused(&enable, "nothing was changed");
    drop(taken);
    assert!(site.ok(&enable).contains(&format!("no longer listens on {}", portal(&owner))));
    site.ok(&format!("iscsi enable {owner}={}", portal(&owner)));
    assert_eq!((session.ask(&read(0, 1)).status, moves()), (GOOD, before));

    site.refused("iscsi set t --lun vms/disk@one", "a snapshot cannot be a LUN");
    site.ok("image clone vms/disk@one vms/clone");
    let before = site.target()["luns"][0]["identifier"].clone();
    site.ok("iscsi set t --remove-lun 0 --force");
    assert_eq!(session.ask(&read(0, 1)).sense, [5, 0x25, 0]);
    site.ok("iscsi set t --lun vms/clone");
    assert_ne!(site.target()["luns"][0]["identifier"], before);
    assert_eq!((value_of(&session.ask(&read(0, 1)).data), session.ask(&read_keys()).data.len()), (1, 8));

    site.ok("pool set vms quota_objects 1");
    soon("the full pool is told", || session.ask(&write(0, block_of(3))).sense == [7, 0x27, 7]);
    assert_eq!(session.ask(&reserve_out(REGISTER, 0, 7)).status, GOOD);

    let access = site.access();
    site.ok(&format!("iscsi secret {FIRST}"));
    assert_eq!(Session::open(&portal("a"), &access, 0).err().unwrap().to_string(), "status 0201");
    soon("the refusal is shown", || site.ok("iscsi ls").contains("its CHAP secret is wrong"));
    site.ok(&format!("iscsi set t --deny {FIRST} --force"));
    soon("its session ends", || session.ask_once(&read(0, 1)).is_err());
    site.refused("iscsi enable a=192.0.2.1", "cannot listen on 192.0.2.1:3260");
    site.ok("iscsi disable --force");
    soon("nothing listens", || {
        ["a", "b", "c"].iter().all(|gateway| TcpStream::connect(portal(gateway)).is_err())
    });
}

#[test]
fn a_command_that_waits_for_a_limit_is_no_stall() {
    let site = Site::new();
    site.ok("image limit vms/disk --write-bps 64KiB");
    let mut session = site.log_in(0, "");
    // WRITE SAME of 768 KiB, which the next write waits for.
    let cdb = vec![0x41, 0, 0, 0, 0, 0, 0, 6, 0];
    assert_eq!(session.ask(&Command { cdb, data: block_of(1), room: 0 }).status, GOOD);
    std::thread::scope(|threads| {
        let waiting = threads.spawn(|| session.ask(&write(0, block_of(1))).status);
        while !waiting.is_finished() {
            assert_ne!(site.target()["state"], "stalled");
            std::thread::sleep(std::time::Duration::from_millis(500));
        }
        assert_eq!(waiting.join().unwrap(), GOOD);
    });
}

#[test]
fn garbage_a_stalled_initiator_and_idle_connections_harm_nobody() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let site = Site::new();
    let (owner, mut good, mut stalled) = (portal(&site.owner()), site.log_in(0, ""), site.log_in(1, ""));
    assert_eq!(stalled.ask(&write(0, block_of(1))).status, GOOD);
    for _ in 0..128 {
        stalled.begin(&read(0, 8_192)).unwrap();
    }
    let idle = Vec::from_iter((0..1_200).map(|_| TcpStream::connect(&owner).unwrap()));
    for round in 0..100 {
        let garbage = Vec::from_iter((0..4_000).map(|at: u64| (at * at * round / 7) as u8));
        let _ = TcpStream::connect(&owner).unwrap().write_all(&garbage);
        assert_eq!(good.ask(&write(round, block_of(round))).status, GOOD);
        assert_eq!(value_of(&good.ask(&read(round, 1)).data), round);
    }
    let mut next = site.log_in(1, "");
    assert_eq!(value_of(&next.ask(&read(99, 1)).data), 99);
    next.socket.write_all(&[0xff; 100]).unwrap();
    assert!(next.ask_once(&read(0, 1)).is_err());
    assert_eq!(value_of(&good.ask(&read(98, 1)).data), 98);
    drop(idle);
}

/// Suites of libiscsi for what the disks do not offer.
const NOT_OFFERED: &str = "ExtendedCopy OrWrite PreventAllow ReadDefectData10 ReadDefectData12 ReadOnly \
                           ReceiveCopyResults Sanitize StartStopUnit WriteAtomic16";

// Needs: iscsi
#[test]
#[ignore = "takes minutes"]
fn the_tests_of_libiscsi_pass() {
    let site = Site::new();
    site.ok(&format!("iscsi secret {FIRST} {SECOND}"));
    let access = site.access();
    let (iqn, own) = (access["iqn"].as_str().unwrap(), &access["initiators"][0]);
    let [secret, target_secret] = ["secret", "target_secret"].map(|key| own[key].as_str().unwrap());
    site.ok("image create vms/large-blocks --size 128MiB");
    site.ok("iscsi set t --lun vms/large-blocks --physical-4k");
    let url = |gateway, lun| {
        let back = format!("target_user=cairn&target_password={target_secret}");
        format!("iscsi://cairn%{secret}@{}/{iqn}/{lun}?{back}", portal(gateway))
    };
    let run = |tests: &str, lun: u8| {
        let choice = format!("--test=ALL.{tests}");
        tools::succeed("iscsi-test-cu", &["--dataloss", &choice, &url("a", lun), &url("b", lun)])
    };
    let (list, mut passed, mut skipped) = (tools::succeed("iscsi-test-cu", &["--list"]), 0, 0);
    for suite in list.lines().filter_map(|line| line.strip_prefix("ALL.")).filter(|it| !it.contains('.')) {
        for test in run(suite, 0).split("  Test: ").skip(1) {
            let mut test = test.to_owned();
            if test.contains("LBPPB < 2") {
                test =
                    run(&format!("{suite}.{}", words(&test)[0]), 1).split_once("  Test: ").unwrap().1.into();
            }
            assert!(test.contains("passed") && !test.contains("FAILED\n"), "{suite}.{test}");
            // This one says so after it has checked that a WRITE SAME without a length is refused.
            if test.contains("[SKIPPED]") && !test.contains("not support 0-blocks") {
                assert!(words(NOT_OFFERED).contains(&suite), "{suite}.{test}");
                skipped += 1;
            } else {
                passed += 1;
            }
        }
    }
    println!("libiscsi's tests: {passed} passed, {skipped} skipped");
    assert!(passed >= 187, "{passed}");
}
