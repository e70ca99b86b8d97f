//! Three machines go from one build to the next under a guest and a load that verify what they read.
//!
//! `./test` takes a copy of this program with another build id for the old one. `./test --long upgrade` takes the real
//! previous release.
//!
//! Needs: root, fio, e2fsprogs, nftables, guests

mod features;
mod iscsi;

use crate::harness::fio::Fio;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::served::Served;
use crate::harness::vm::{processes, signal};
use crate::harness::{Cluster, is_clean, program, soon};
use crate::migration::{create, create_calm, next};
use cairn_types::Level;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

const NEWEST: u8 = Level::NEWEST.0;

/// Two programs, in a directory in which each machine can have a link to one.
pub struct Programs {
    pub dir: tempfile::TempDir,
    pub old: PathBuf,
    pub new: PathBuf,
}

impl Programs {
    fn with_old(bytes: &[u8]) -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        std::fs::write(&old, bytes).unwrap();
        std::fs::set_permissions(&old, std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::copy(program(), &new).unwrap();
        Programs { dir, old, new }
    }

    /// The old one differs in nothing but its version, which begins with 9.
    fn twins() -> Self {
        let mut bytes = std::fs::read(program()).unwrap();
        let label = b"cairn build: ";
        let at = memchr::memmem::find(&bytes, label).unwrap();
        bytes[at + label.len()] = b'9';
        Programs::with_old(&bytes)
    }

    pub fn of_release() -> Self {
        let path =
            std::env::var_os("CAIRN_OLD_PROGRAM").expect("`./test --long upgrade` builds the old program");
        Programs::with_old(&std::fs::read(path).unwrap())
    }

    /// The version and the level of the old program.
    fn old_release(&self) -> (String, u8) {
        let said = std::process::Command::new(&self.old).arg("--version").output().unwrap().stdout;
        let said = String::from_utf8(said).unwrap();
        let level = said.split_once("level ").unwrap().1.trim_end_matches([')', '\n']);
        (said.split_whitespace().nth(1).unwrap().to_owned(), level.parse().unwrap())
    }

    /// Three machines with a cluster of the old program.
    fn old_cluster(&self) -> Hosts {
        let mut hosts = Hosts::new(3);
        hosts.run_programs_in(self.dir.path());
        hosts.all().iter().for_each(|host| host.put_program(&self.old));
        hosts.make_cluster("1GiB");
        leader(&hosts.all()[0]);
        hosts
    }
}

/// Does what the package does: replaces the program and the agent.
pub fn install(host: &Host, program: &Path) {
    host.put_program(program);
    reload(host);
}

fn reload(host: &Host) {
    signal(host, "node run", "-HUP");
    soon("the agent has ended", || processes(host, "node run").is_empty());
    // As RestartSec in the unit.
    std::thread::sleep(Duration::from_millis(200));
    host.switch_on();
    soon("the agent runs", || !processes(host, "node run").is_empty());
}

/// Runs `cairn upgrade`, kills it at each step that it has not told before, and runs it again. Returns the steps.
fn upgrade_with_kills(host: &Host) -> BTreeSet<String> {
    let mut steps = BTreeSet::new();
    loop {
        let mut child = host.command(&["upgrade"]).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
        let Some(step) = lines.find(|step| !steps.contains(step)) else {
            assert!(child.wait().unwrap().success(), "{steps:#?}");
            return steps;
        };
        assert!(!step.starts_with("cairn: "), "{step} after {steps:#?}");
        // A step is told just before its task is made, so half of the kills wait for that.
        std::thread::sleep(Duration::from_millis(if steps.len() % 2 == 0 { 150 } else { 0 }));
        child.kill().unwrap();
        child.wait().unwrap();
        println!("killed at: {step}");
        steps.insert(step);
    }
}

/// The roles of the processes that run another build than this machine's program.
fn other_builds(host: &Host) -> BTreeSet<String> {
    let mut versions = Value::Null;
    // A monitor tells its leader of a new process within a second.
    soon("the builds of all processes are known", || {
        versions = host.json(&["versions"]);
        versions["unknown"] == json!([])
    });
    let processes = versions["processes"].as_array().unwrap().iter();
    let other = processes.filter(|process| process["version"] != versions["program"]["version"]);
    // The consoles of `goes_on` end only with the next line that the guest prints.
    other
        .map(|process| process["role"].as_str().unwrap().to_owned())
        .filter(|role| role != "command")
        .collect()
}

fn roles(roles: &[&str]) -> BTreeSet<String> {
    roles.iter().map(|role| (*role).to_owned()).collect()
}

/// Checks that the guest has neither been restarted nor read anything wrong, and that it still writes.
#[track_caller]
fn goes_on(all: &[Host], (boot, number): &mut (String, u64)) {
    let (_, same, later) = next(all, &all[0]);
    assert!(
        same == *boot && later > *number,
        "it was at {number} after boot {boot}, now at {later} after {same}"
    );
    *number = later;
}

#[test]
fn an_upgrade_that_is_killed_at_each_step_goes_on_and_restarts_no_vm() {
    let programs = Programs::twins();
    let hosts = programs.old_cluster();
    let (all @ [n1, n2, n3], _neighbour) = (hosts.all(), hosts.connect_guests()) else { unreachable!() };
    create_calm(all);
    n1.ok(&["image", "create", "vms/load", "--size", "2MiB"]);
    let (home, boot, number) = next(all, n1);
    let served = Served::on(n1, "vms/load");
    let fio = Fio::start(&served);

    n1.put_program(&programs.new);
    n1.wait_for_health("the program on n1 was replaced");
    reload(n1);
    n1.wait_for_health("the agent of n1");
    install(n2, &programs.new);
    n1.refused_after_steps(&["upgrade"], "does not run on n3: install it there");
    install(n3, &programs.new);
    soon("all agents are new", || !other_builds(n1).contains("agent"));
    assert_eq!(other_builds(n1), roles(&["gateway", "mgr", "mon", "osd", "vm web"]));

    let steps = upgrade_with_kills(n2);
    assert_eq!(steps.iter().filter(|step| step.starts_with("restart ")).count(), 9, "{steps:#?}");
    assert_eq!(other_builds(n1), roles(&["gateway"]));
    n1.wait_for_health("HEALTH_OK");
    soon("the VM is back", || n1.json(&["vm", "ls"])[0]["node"] == home.name.as_str());
    goes_on(all, &mut (boot, number));
    fio.stop("of an upgrade");
}

fn leader(host: &Host) -> String {
    let status = host
        .wait_for("all monitors are back", |status| status["mon"]["quorum"].as_array().unwrap().len() == 3);
    status["mon"]["leader"].as_str().unwrap().to_owned()
}

fn restart_monitor(host: &Host) {
    let before = processes(host, "daemon mon")[0].0;
    signal(host, "daemon mon", "-TERM");
    soon("it runs again", || processes(host, "daemon mon").iter().any(|(pid, _)| *pid != before));
}

/// Restarts leaders until `is_wanted` accepts one, and has it decide something.
fn lead(all: &[Host], is_wanted: impl Fn(&str) -> bool, snapshot: &str) {
    soon("the wanted monitor leads", || {
        let leader = leader(&all[0]);
        if !is_wanted(&leader) {
            restart_monitor(all.iter().find(|host| host.name == leader).unwrap());
        }
        is_wanted(&leader)
    });
    // The old command at the last machine, the new one at the first.
    all[2].ok(&["image", "snap", "create", &format!("vms/load@{snapshot}")]);
    assert!(all[0].ok(&["image", "snap", "ls", "vms/load"]).contains(snapshot));
    assert!(other_builds(&all[0]).is_superset(&roles(&["agent", "mgr", "mon", "osd"])));
}

#[test]
#[ignore = "needs the previous release: ./test --long upgrade"]
fn the_previous_release_is_upgraded_taken_back_and_upgraded_again() {
    let programs = Programs::of_release();
    let (version, level) = programs.old_release();
    let hosts = programs.old_cluster();
    let (all @ [n1, _, n3], _neighbour) = (hosts.all(), hosts.connect_guests()) else { unreachable!() };
    let old = |arguments: &[&str]| -> Output {
        n3.program(programs.old.to_str().unwrap()).args(arguments).output().unwrap()
    };
    let old_ok = |line: &str| {
        let output = old(&line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    create(all);
    n1.ok(&["image", "create", "vms/load", "--size", "2MiB"]);
    let (_, boot, number) = next(all, n1);
    let guest = &mut (boot, number);
    let served = Served::on(n1, "vms/load");

    let fio = Fio::start(&served);
    install(n1, &programs.new);
    let mixed = format!("MIXED_VERSIONS: the cluster runs cairn {version}");
    n1.wait_for_health(&mixed);
    restart_monitor(n1);
    lead(all, |leader| leader != "n1", "old-leads");
    n1.refused(&["upgrade", "finish"], &format!("level {NEWEST} is too new for"));
    lead(all, |leader| leader == "n1", "new-leads");
    n3.wait_for_health(&mixed);
    fio.stop("while leaders are restarted");

    let fio = Fio::start(&served);
    all[1..].iter().for_each(|host| install(host, &programs.new));
    assert!(n1.ok(&["upgrade"]).contains("you can go back"));
    assert!(other_builds(n1).is_subset(&roles(&["gateway"])));
    let too_high = ["upgrade", "require-clients", "--yes", "--level", &NEWEST.to_string()];
    n1.refused(&too_high, "`cairn upgrade finish` raises it");
    assert_eq!(n1.json(&too_high[..3]), json!({"client_level": level, "shut_out": []}));
    goes_on(all, guest);
    fio.stop("of the upgrade");

    let fio = Fio::start(&served);
    all.iter().for_each(|host| install(host, &programs.old));
    all.iter().for_each(|host| drop(n1.ok(&["node", "restart", &host.name])));
    n1.ok(&["vm", "migrate", "web"]);
    n1.wait_for_health("HEALTH_OK");
    goes_on(all, guest);
    fio.stop("of going back");

    let fio = Fio::start(&served);
    all.iter().for_each(|host| install(host, &programs.new));
    upgrade_with_kills(n3);
    let finished = n1.json(&["upgrade", "finish"]);
    assert_eq!([&finished["level"], &finished["raised"]], [&json!(NEWEST), &json!(true)]);
    // The old gateway needs new maps of a cluster that has the new level.
    n1.ok(&["node", "restart", "n2"]);
    goes_on(all, guest);
    n1.wait_for_health("HEALTH_OK");
    fio.stop("of an interrupted upgrade and its finish");

    old_ok("image create vms/late --size 1MiB");
    assert!(old_ok("status").contains("HEALTH_OK") && old_ok("vm ls").contains("web"));
    // A second cluster of the old release mirrors to this one.
    old(&["up", "--detach", "--dir", "far", "--mons", "1", "--osds", "1", "--osd-size", "1GiB"]);
    let invitation = n1.ok(&["peer", "invite", "--pool", "vms", "--dir", "DIR"]);
    std::fs::write(n3.path("content"), [7; 1 << 20]).unwrap();
    old_ok(&format!("peer add main {} --conf far/cairn.toml", invitation.trim()));
    old_ok("image import content vms/far --conf far/cairn.toml");
    old_ok("schedule add vms/far --every 5s --keep 1h --to main:vms --conf far/cairn.toml");
    soon("the copy has arrived", || n1.run(&["image", "export", "vms/far", "-"]).stdout == [7; 1 << 20]);

    n1.refused(&["upgrade", "require-clients"], "client.n1 on n1");
    n1.ok(&["upgrade", "require-clients", "--yes"]);
    let said = String::from_utf8(old(&["status"]).stderr).unwrap();
    assert!(said.contains(&format!("needs level {NEWEST} of its clients: install a newer cairn")), "{said}");
    goes_on(all, guest);
    let logs =
        all.iter().filter_map(|host| std::fs::read_to_string(host.path("cluster/log/vm.web.log")).ok());
    let ends = logs.map(|log| log.matches("effect=Thaw").count()).sum::<usize>();
    println!("the guest went on {ends} times after its lease had ended or a move had failed");
}

#[test]
#[ignore = "needs the previous release: ./test --long upgrade"]
fn the_power_fails_while_the_level_rises() {
    let programs = Programs::of_release();
    let hosts = programs.old_cluster();
    let all @ [n1, ..] = hosts.all() else { unreachable!() };
    std::fs::write(n1.path("content"), [7; 1 << 20]).unwrap();
    n1.ok(&["image", "import", "content", "vms/disk"]);
    all.iter().for_each(|host| install(host, &programs.new));
    n1.ok(&["upgrade"]);

    // The power fails after the first write of a monitor, then after the second, and so on.
    let logs = |host: &Host| {
        let files = std::fs::read_dir(host.path(&format!("cluster/mon.{}", host.name))).unwrap();
        let dirs = files.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
        let files = dirs.flat_map(|dir| std::fs::read_dir(dir).unwrap());
        files.filter_map(|entry| entry.ok()?.metadata().ok()).map(|file| file.len()).sum::<u64>()
    };
    for writes in 1.. {
        let monitors: Vec<_> = all.iter().map(|host| processes(host, "daemon mon")[0].0).collect();
        let mut finish = n1.command(&["upgrade", "finish"]).spawn().unwrap();
        let (mut written, mut seen) = (logs(n1), 0);
        while seen < writes && finish.try_wait().unwrap().is_none() {
            seen += u32::from(std::mem::replace(&mut written, logs(n1)) != written);
        }
        // Switching off takes longer than the rest of the request.
        for pid in monitors {
            kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::STOP).unwrap();
        }
        all.iter().for_each(Host::switch_off);
        let is_finished = finish.wait().unwrap().success();
        all.iter().for_each(Host::switch_on);
        n1.wait_for("the cluster is back", |status| {
            is_clean(status) && status["health"]["status"] == "HEALTH_OK"
        });
        let level = n1.json(&["versions"])["level"].clone();
        println!("cut after {seen} writes of a monitor: answered {is_finished}, level {level}");
        assert!(level == NEWEST || !is_finished, "an acknowledged level was lost");
        if level == NEWEST {
            break;
        }
    }
    let finished = n1.json(&["upgrade", "finish"]);
    assert_eq!([&finished["level"], &finished["raised"]], [&json!(NEWEST), &json!(false)]);
    assert!(n1.run(&["image", "export", "vms/disk", "-"]).stdout == [7; 1 << 20]);

    // The old program does not serve that data any more, and spoils none of it.
    all[2].switch_off();
    all[2].put_program(&programs.old);
    all[2].switch_on();
    let log = |name| std::fs::read_to_string(all[2].path(&format!("cluster/log/{name}.log"))).unwrap();
    soon("the old daemons have given up", || {
        ["mon.n3", "osd.2"].iter().all(|name| log(name).contains("\ncairn: "))
    });
    install(&all[2], &programs.new);
    n1.wait_for("the cluster is whole", |status| {
        is_clean(status) && status["health"]["status"] == "HEALTH_OK"
    });
}

#[test]
#[ignore = "needs the previous release: ./test --long upgrade"]
fn a_pool_of_the_previous_release_splits() {
    let (programs, cluster) = (Programs::of_release(), Cluster::new());
    crate::splits::fill(&cluster, &programs.old);
    cluster.ok(&["down"]);
    cluster.ok(&["up", "--detach"]);
    soon("the level is raised", || cluster.run(&["upgrade", "finish"]).status.success());
    crate::splits::split(&cluster);
}
