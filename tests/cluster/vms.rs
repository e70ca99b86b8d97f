//! A VM on three machines, of which one after the other fails. The guest is real, and counts on its disk.
//!
//! Needs: root, qemu-utils, e2fsprogs, nftables, guests

use crate::harness::guest::write_system;
use crate::harness::hosts::{Host, Hosts, Network};
use crate::harness::transcript::{self, words, writes};
use crate::harness::vm::{console, processes, signal, transport, why};
use crate::harness::wait::Wait;
use crate::harness::{SOON, is_clean, report_time, soon, tools};
use serde_json::Value;
use std::sync::mpsc::Receiver;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Reads the number that is on its disk, and writes the next ones. It says each when the disk has it. Its network card
/// is connected to a bridge, if it has one.
pub const GUEST: &str = "
ip address add 10.99.0.2/24 dev eth0 2>/dev/null && ip link set eth0 up
for button in /dev/input/event*; do (dd if=$button of=/dev/null bs=24 count=1 2>/dev/null; poweroff -f) & done
say copied $(dd if=/dev/vda bs=4096 skip=1 count=1 2>/dev/null | tr -d ' \\0')
[ -e /dev/vdb ] && say told $(strings /dev/vdb | grep ssh_authorized_keys)
number=$(dd if=/dev/vda bs=512 count=1 2>/dev/null | tr -d ' \\0'); number=${number:-0}; say found $number
while true; do
  number=$((number+1))
  printf '%-512s' $number | dd of=/dev/vda bs=512 count=1 conv=fsync 2>/dev/null && say synced $number
  sleep 0.2
done
";

/// Address of the guest.
const ADDRESS: &str = "10.99.0.2";

/// What a new user does.
const DOCUMENT: &str = "docs/guide/virtual-machines.md";
const IMAGE: &str = "debian-12-genericcloud-amd64.qcow2";
const SWITCH_OFF: &str = "echo o > /proc/sysrq-trigger";

/// Length of an outage of all networks in seconds: several leases. `CAIRN_OUTAGE_S` sets another one.
const OUTAGE_S: u64 = 20;

/// Returns what the guest says next after `what`.
#[track_caller]
fn says(lines: &Receiver<String>, what: &str) -> String {
    let wait = Wait::begin();
    loop {
        let line = wait.receive(lines, SOON).unwrap();
        if let Some(rest) = line.strip_prefix(&format!("guest: {what} ")) {
            return rest.to_owned();
        }
    }
}

/// Returns the next number that the guest says after `what`.
#[track_caller]
pub fn next(lines: &Receiver<String>, what: &str) -> u64 {
    says(lines, what).parse().unwrap()
}

/// The last number that the guest has said.
pub fn last(lines: &Receiver<String>) -> u64 {
    synced(lines).last().unwrap_or(0)
}

/// The numbers that the guest has said so far.
fn synced(lines: &Receiver<String>) -> impl Iterator<Item = u64> {
    lines.try_iter().filter_map(|line| line.strip_prefix("guest: synced ")?.parse().ok())
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

struct Failover<'a> {
    hosts: &'a [Host],
}

impl Failover<'_> {
    fn host(&self, name: &str) -> &Host {
        self.hosts.iter().find(|host| host.name == name).unwrap()
    }

    /// The VM as another machine than this one sees it.
    fn vm(&self, from: &Host) -> Value {
        from.json(&["vm", "ls"])[0].clone()
    }

    /// Takes the VM's machine away by `fault`, and waits until the VM runs elsewhere with all that it had written.
    /// Returns its new machine, and its console there.
    #[track_caller]
    fn lose(&self, node: &str, lines: &Receiver<String>, fault: impl Fn(&Host)) -> (&Host, Receiver<String>) {
        let (host, lines, _) = self.measure_loss(node, lines, fault);
        (host, lines)
    }

    /// The same, with the time until QEMU ran on the new machine.
    #[track_caller]
    fn measure_loss(
        &self,
        node: &str,
        lines: &Receiver<String>,
        fault: impl Fn(&Host),
    ) -> (&Host, Receiver<String>, Duration) {
        let (written, lost_ms) = (next(lines, "synced"), now_ms());
        fault(self.host(node));
        let other = self.hosts.iter().find(|host| host.name != node).unwrap();
        let mut vm = Value::Null;
        soon("the VM runs elsewhere", || {
            // The monitors may have lost their leader.
            let output = other.run(&["vm", "ls", "--format", "json"]);
            vm = serde_json::from_slice(&output.stdout).map_or(Value::Null, |vms: Value| vms[0].clone());
            vm["state"] == "started" && vm["node"] != node
        });
        // The command above may have tried the dead monitor first.
        let why = other.json(&["vm", "why", "web"]);
        let runs = why.as_array().unwrap().iter().rfind(|step| step["what"] == "it runs").unwrap();
        let took = Duration::from_millis(runs["time_ms"].as_u64().unwrap() - lost_ms);
        report_time("from the loss of a machine until its VM runs elsewhere", took);
        let moved = format!("web: it runs on {}", vm["node"].as_str().unwrap());
        other.log_tells(&["it has not renewed its lease", "is fenced: VM web may still run on", &moved]);
        let written = written.max(last(lines));
        let host = self.host(vm["node"].as_str().unwrap());
        let lines = console(host, "web");
        let found = next(&lines, "found");
        assert!(found >= written, "the guest had written {written}, and its disk has {found}");
        assert_eq!(transport(host), "vhost-user");
        (host, lines, took)
    }

    /// Waits until all machines are whole again.
    fn are_back(&self, host: &Host) {
        host.wait_for("all machines are back", |status| {
            is_clean(status) && status["mon"]["quorum"].as_array().unwrap().len() == self.hosts.len()
        });
    }

    /// Does what the document for new users says: creates a VM, and switches its machine off. The guest is not Debian,
    /// whose start takes minutes without hardware acceleration. Returns the machine that was switched off, the VM's
    /// new one, and its console there.
    fn follow_the_document(&self) -> (&Host, &Host, Receiver<String>) {
        let text = std::fs::read_to_string(DOCUMENT).unwrap();
        let lines = text.lines().skip_while(|line| *line != "    #cloud-config");
        let user_data: Vec<&str> = lines.map_while(|line| line.strip_prefix("    ")).collect();
        assert!(user_data.len() > 1);
        let first = &self.hosts[0];
        std::fs::write(first.path("web.yaml"), user_data.join("\n")).unwrap();
        let raw = first.path("raw");
        std::fs::write(&raw, [vec![0; 4096], b"Debian".to_vec(), vec![0; 1 << 20]].concat()).unwrap();
        let image = first.path(IMAGE);
        tools::succeed(
            "qemu-img",
            &["convert", "-f", "raw", "-O", "qcow2", raw.to_str().unwrap(), image.to_str().unwrap()],
        );
        let system = system(first);

        let mut lost = None;
        // In the document, the VM runs on the first machine. Here, that is the one that it was placed on.
        let mut machines: Vec<&Host> = self.hosts.iter().collect();
        transcript::read(DOCUMENT, |machine, command, expected| {
            let host = machines[machine];
            if command == SWITCH_OFF {
                assert_eq!(self.vm(host)["node"], host.name.as_str());
                let lines = console(host, "web");
                assert_eq!(says(&lines, "copied"), "Debian");
                assert_eq!(says(&lines, "told"), user_data[1]);
                lost = Some(self.lose(&host.name, &lines, Host::switch_off));
                return String::new();
            }
            let is_change = command.starts_with("cairn vm create");
            let command = if is_change {
                format!("{command} {system}")
            } else {
                command.replace(&self.hosts[0].name, &machines[0].name)
            };
            let until = Instant::now() + SOON;
            loop {
                let output = host.shell(&command);
                let said = String::from_utf8(output.stdout).unwrap();
                let is_done = output.status.success() && (writes() || words(&said) == words(expected));
                if is_done || is_change || Instant::now() > until {
                    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
                    if is_change {
                        let node = self.vm(host)["node"].clone();
                        let at = machines.iter().position(|host| node == host.name.as_str()).unwrap();
                        machines.swap(0, at);
                    }
                    return said;
                }
            }
        });
        let (host, lines) = lost.expect("the document switches a machine off");
        (machines[0], host, lines)
    }
}

/// Plugs in the cables of a machine, or pulls them.
fn plug(host: &Host, is_plugged: bool) {
    for network in [Network::Public, Network::Cluster] {
        host.cable(network, is_plugged);
    }
}

/// The options of `cairn vm create` for a small guest. Writes its files to the directory of a machine.
fn system(host: &Host) -> String {
    let initramfs = host.path("initramfs");
    let kernel = write_system(&initramfs, GUEST);
    let files = format!("--kernel {} --initrd {}", kernel.display(), initramfs.display());
    format!(
        "--memory 128MiB --cpus 1 {files} --append 'console=ttyS0 no_timer_check panic=-1 panic_on_warn=1 quiet'"
    )
}

/// Creates a VM with the guest, and returns its machine and its console.
pub fn create(all: &[Host]) -> (&Host, Receiver<String>) {
    let script = format!("cairn vm create web --disk 1MiB --net none {}", system(&all[0]));
    let output = all[0].shell(&script);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let created = all[0].json(&["vm", "show", "web"]);
    let host = all.iter().find(|host| created["node"] == host.name.as_str()).unwrap();
    (host, console(host, "web"))
}

#[test]
fn a_vm_survives_its_machine() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let (all, neighbour) = (hosts.all(), hosts.connect_guests());
    let test = Failover { hosts: all };
    let (lost, host, lines) = test.follow_the_document();
    soon("the guest answers again", || neighbour.reaches(ADDRESS));
    lost.switch_on();
    test.are_back(host);

    // The machine with the leading monitor is lost. A strict rule brings the VM there.
    let leader = host.status().unwrap()["mon"]["leader"].as_str().unwrap().to_owned();
    let rule = ["rule", "add", "nodes", "web", "--on", &leader, "--strict"];
    if host.name != leader {
        host.refused(&rule, "web");
    }
    let rule = host.json(&[&rule[..], &["--move-vms"]].concat());
    soon("the VM runs beside the leader", || {
        let vm = test.vm(host);
        vm["state"] == "started" && vm["node"] == leader.as_str()
    });
    host.ok(&["rule", "rm", &rule["rule"].to_string()]);
    let lines = if host.name == leader { lines } else { console(test.host(&leader), "web") };
    let (host, lines) = test.lose(&leader, &lines, Host::switch_off);
    test.host(&leader).switch_on();
    test.are_back(host);

    // All networks of its machine are cut. The old guest is removed when they are back.
    let cut = host;
    let (host, lines) = test.lose(&cut.name, &lines, |host| plug(host, false));
    assert!(!processes(cut, "qemu-system").is_empty(), "it is frozen");
    plug(cut, true);
    soon("the old guest is gone", || processes(cut, "qemu-system").is_empty());
    let number = next(&lines, "synced");
    assert!(next(&lines, "synced") > number);
    assert_eq!(test.vm(cut)["node"], host.name.as_str());
    test.are_back(host);

    // Its machine is serviced, and then the next one is shut down. The guest leaves both in time.
    let written = next(&lines, "synced").max(last(&lines));
    cut.ok(&["node", "maintenance", "on", &host.name]);
    soon("the guest has left", || processes(host, "qemu-system").is_empty());
    let mut vm = Value::Null;
    soon("the VM runs elsewhere", || {
        vm = test.vm(cut);
        vm["state"] == "started" && vm["node"] != host.name.as_str()
    });
    let next_host = test.host(vm["node"].as_str().unwrap());
    let lines = console(next_host, "web");
    let found = next(&lines, "synced");
    assert!(found > written, "{found} after {written}");
    signal(next_host, "node run", "-TERM");
    // The test's console has followed the guest, and stays.
    soon("the machine has stopped", || {
        processes(next_host, "cairn").len() == processes(next_host, "cairn vm console").len()
    });
    let said = Vec::from_iter([found].into_iter().chain(synced(&lines)));
    assert!(said.is_sorted_by(|a, b| a < b), "{said:?}");
    let third = all.iter().find(|other| other.name != host.name && other.name != next_host.name).unwrap();
    soon("the VM runs on the third machine", || {
        let output = third.run(&["vm", "ls", "--format", "json"]);
        let vms: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        vms[0]["state"] == "started" && vms[0]["node"] == third.name.as_str()
    });
    let timeline = why(third, "web");
    assert_eq!(timeline[0], format!("{} is shutting down", next_host.name));
    // On a busy machine it may be shut down instead.
    let has_moved = timeline.iter().any(|what| what.starts_with("it is complete on"));
    println!("a guest whose machine was shut down has moved while it ran: {has_moved}");
    let found = next(&console(third, "web"), "synced");
    // After a move, the former console has also shown what the new one begins with.
    let was_followed = has_moved && said[1..].contains(&found);
    assert!(was_followed || Some(&found) > said.last(), "{found} after {said:?}");
}

/// VMs without a system, in the order of their priorities. `web` is the last.
const BLANK: [&str; 5] = ["a", "b", "c", "d", "e"];

/// All VMs, if the monitors answer.
fn vms(host: &Host) -> Vec<Value> {
    let output = host.run(&["vm", "ls", "--format", "json"]);
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

fn are_started(vms: &[Value]) -> bool {
    vms.len() == BLANK.len() + 1 && vms.iter().all(|vm| vm["state"] == "started")
}

/// The time at which something happened to a VM, by `cairn vm why`.
fn time_of(host: &Host, vm: &str, what: &str) -> u64 {
    let why = host.json(&["vm", "why", vm]);
    let step = why.as_array().unwrap().iter().rfind(|step| step["what"] == what);
    step.unwrap_or_else(|| panic!("{vm}: {why}"))["time_ms"].as_u64().unwrap()
}

#[test]
fn vms_go_on_after_the_whole_network_or_all_power_was_lost() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let all = hosts.all();
    let (host, lines) = create(all);
    host.ok(&["image", "create", "vms/blank", "--size", "1MiB"]);
    for (n, vm) in BLANK.iter().enumerate() {
        host.ok(&[
            "vm",
            "create",
            vm,
            "--from",
            "vms/blank",
            "--memory",
            "64MiB",
            "--net",
            "none",
            "--no-start",
        ]);
        host.ok(&["vm", "set", vm, "--priority", &(BLANK.len() - n).to_string()]);
    }
    host.refused(
        &["vm", "create", "copy", "--from", "vms/web"],
        "cannot copy image vms/web: it is in use by VM web",
    );
    host.ok(&[&["rule", "add", "nodes", "web"][..], &BLANK, &["--on", &host.name, "--strict"]].concat());
    BLANK.iter().for_each(|vm| _ = host.ok(&["vm", "start", vm]));
    next(&lines, "synced");
    let before = vms(host);
    all.iter().for_each(|host| plug(host, false));
    let outage_s = std::env::var("CAIRN_OUTAGE_S").map_or(OUTAGE_S, |text| text.parse().expect("seconds"));
    sleep(Duration::from_secs(outage_s));
    let written = last(&lines);
    assert!(lines.recv_timeout(Duration::from_secs(2)).is_err(), "the guest runs without a lease");
    all.iter().for_each(|host| plug(host, true));
    // The same guest counts on, from memory.
    assert!(next(&lines, "synced") > written);
    let mut after = Vec::new();
    soon("the monitors answer", || {
        after = vms(host);
        are_started(&after)
    });
    let places = |vms: &[Value]| -> Vec<_> {
        vms.iter().map(|vm| (vm["incarnation"].as_u64(), vm["node"].clone())).collect()
    };
    assert_eq!(places(&after), places(&before));

    // Power fails everywhere, and comes back in another order. Every VM starts once, by priority.
    let written = next(&lines, "synced").max(last(&lines));
    all.iter().for_each(Host::switch_off);
    all.iter().rev().for_each(Host::switch_on);
    let newest = |vms: &[Value]| vms.iter().filter_map(|vm| vm["incarnation"].as_u64()).max();
    soon("all VMs run again", || {
        after = vms(&all[1]);
        are_started(&after) && places(&after).iter().all(|(incarnation, _)| *incarnation > newest(&before))
    });
    assert_eq!(newest(&after), newest(&before).map(|newest| newest + after.len() as u64));
    let first_runs = BLANK[..4].iter().map(|vm| time_of(host, vm, "it runs")).min();
    for late in ["e", "web"] {
        assert!(Some(time_of(host, late, "its process may write to its disks")) >= first_runs, "{late}");
    }
    let found = next(&console(host, "web"), "found");
    assert!(found >= written, "the guest had written {written}, and its disk has {found}");
}

/// Clusters that the benchmark makes, and machines that each of them loses. An OSD that fails more often within ten
/// minutes is kept down.
const CLUSTERS: usize = 4;
const LOSSES: usize = 5;

#[test]
#[ignore = "a benchmark of some minutes: docs/benchmarks.md"]
fn twenty_machines_are_lost() {
    let (mut times, mut with_leader) = (Vec::new(), Vec::new());
    for _ in 0..CLUSTERS {
        let hosts = Hosts::with_cluster(3, "1GiB");
        let test = Failover { hosts: hosts.all() };
        let (mut host, mut lines) = create(hosts.all());
        for loss in 0..LOSSES {
            // Every other time, the leading monitor is on the lost machine.
            let leader = host.status().unwrap()["mon"]["leader"].as_str().unwrap().to_owned();
            let leads = (times.len() + with_leader.len()) % 2 == 1;
            if (host.name == leader) != leads {
                let fits = |host: &&Host| (host.name == leader) == leads;
                let to = test.hosts.iter().find(fits).unwrap();
                host.ok(&["vm", "migrate", "web", "--to", &to.name]);
                (host, lines) = (to, console(to, "web"));
            }
            let (lost, took) = (host, if leads { &mut with_leader } else { &mut times });
            let time;
            (host, lines, time) = test.measure_loss(&lost.name, &lines, Host::switch_off);
            took.push(time);
            if loss + 1 < LOSSES {
                lost.switch_on();
                test.are_back(host);
            }
        }
    }
    for (which, mut times) in
        [("another machine", times), ("the machine of the leading monitor", with_leader)]
    {
        times.sort();
        let (count, median, slowest) = (times.len(), times[times.len() / 2], times[times.len() - 1]);
        println!("{which} was lost {count} times: median {median:.1?}, slowest {slowest:.1?}");
    }
}
