//! A running VM on its way between machines, with a writer in the guest and somebody who pings it.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::guest::write_system;
use crate::harness::hosts::{Host, Hosts, Neighbour};
use crate::harness::vm::{processes, terminal, transport, why};
use crate::harness::wait::Wait;
use crate::harness::{SOON, soon};
use crate::vm_host::{becomes, sh};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

/// Writes numbers all over the last MiB of its disk, and reads each of them back. It never begins anew
/// without another `boot`.
///
/// Meanwhile its page cache has a fresh copy of the first MiB, which it checks afterwards. Only the disk writes these pages,
/// so they are stale after a migration whose dirty log lacks them.
const GUEST: &str = "
ip address add 10.99.0.2/24 dev eth0; ip link set eth0 up
cat /dev/console >/dev/null &
boot=$(cat /proc/sys/kernel/random/boot_id); number=0
head -c 1048576 /dev/urandom >/tmp/noise; dd if=/tmp/noise of=/dev/vda bs=1M conv=fsync 2>/dev/null
sum=$(md5sum </tmp/noise); exec 3</dev/vda
while true; do
  echo 1 > /proc/sys/vm/drop_caches
  dd if=/dev/vda of=/dev/null bs=64k count=16 2>/dev/null
  number=$((number+1)); at=$(($(cat /sys/block/vda/size) - 1 - number % 2000))
  printf '%-512s' $number | dd of=/dev/vda bs=512 seek=$at count=1 conv=fsync,notrunc 2>/dev/null
  found=$(dd if=/dev/vda bs=512 skip=$at count=1 iflag=direct 2>/dev/null | tr -d ' ')
  cached=$(dd if=/dev/vda bs=64k count=16 2>/dev/null | md5sum)
  until [ \"$found $cached\" = \"$number $sum\" ]; do say wrong $found $cached for $number $sum; sleep 1; done
  say synced $boot $number
  [ -z \"$rest\" ] || sleep $rest
done
";
const ADDRESS: &str = "10.99.0.2";

/// Pings in a row that a move may lose. They are those in the queue of the old machine.
const LOST_PINGS_MAX: usize = 100;
/// Time after which the console is opened again. It may have been that of a guest that was about to end.
const CONSOLE_PATIENCE: Duration = Duration::from_secs(15);
const TYPE_AGAIN: Duration = Duration::from_secs(1);

/// Pings the guest a hundred times per second.
struct Pings(Child);

impl Pings {
    fn start(neighbour: &Neighbour) -> Self {
        let mut ping = neighbour.busybox(&["ping", "-i", "0.01", ADDRESS]);
        Pings(ping.stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Checks that the network has followed the guest. Returns the longest time that a ping took, in milliseconds.
    fn stop(self) -> f64 {
        // The last ones are still on their way when it ends, and are not lost. They are to be later than the move.
        std::thread::sleep(Duration::from_millis(500));
        kill_process(Pid::from_child(&self.0), Signal::INT).unwrap();
        let output = String::from_utf8(self.0.wait_with_output().unwrap().stdout).unwrap();
        let time = |line: &str| line.rsplit_once("time=")?.1.split(' ').next()?.parse().ok();
        let slowest = output.lines().filter_map(time).fold(0.0, f64::max);
        let number = |line: &str| line.split_once("seq=")?.1.split(' ').next()?.parse().ok();
        let answered: BTreeSet<usize> = output.lines().filter_map(number).collect();
        let sent = answered.last().expect("an answer") + 1;
        let lost = answered.iter().zip(answered.iter().skip(1)).map(|(before, next)| next - before - 1).max();
        assert!(lost.expect("two answers") <= LOST_PINGS_MAX, "{lost:?} pings in a row were lost");
        println!("{} of {sent} pings were lost; the slowest took {slowest:.0} ms", sent - answered.len());
        slowest
    }
}

/// Where the VM is, and the next number that its guest writes, with the guest's boot.
#[track_caller]
pub fn next<'a>(all: &'a [Host], by: &Host) -> (&'a Host, String, u64) {
    static WORDS: AtomicU32 = AtomicU32::new(0);
    let wait = Wait::begin();
    while wait.is_within(SOON) {
        let vm = vm(by);
        let Some(host) = all.iter().find(|host| vm["node"] == host.name.as_str()) else {
            crate::harness::pause(wait.begun);
            continue;
        };
        let ((mut keys, lines), until) = (terminal(host, "web"), Instant::now() + CONSOLE_PATIENCE);
        // A console begins with old lines. Those behind the echo of a new word are new.
        let word = format!("<{}>", WORDS.fetch_add(1, Ordering::Relaxed));
        let (mut is_new, mut type_at) = (false, Instant::now());
        while Instant::now() < until {
            if !is_new && Instant::now() >= type_at {
                // A guest that boots does not listen yet, and a console that has ended is noticed below.
                let _ = writeln!(keys, "{word}");
                type_at = Instant::now() + TYPE_AGAIN;
            }
            let line = match lines.recv_timeout(TYPE_AGAIN) {
                Ok(line) => line,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            assert!(!line.starts_with("guest: wrong"), "{line}");
            let said = line.strip_prefix("guest: synced ").and_then(|line| line.split_once(' '));
            if line.contains(&word) {
                is_new = true;
            } else if is_new && let Some((boot, number)) = said {
                return (host, boot.to_owned(), number.parse().unwrap());
            }
        }
    }
    panic!("the guest is silent: {}", vm(by))
}

fn vm(host: &Host) -> Value {
    host.json(&["vm", "ls"])[0].clone()
}

/// Machines on which there is a QEMU.
fn with_qemu(all: &[Host]) -> Vec<&str> {
    let has_qemu = |host: &&Host| !processes(host, "qemu-system").is_empty();
    all.iter().filter(has_qemu).map(|host| host.name.as_str()).collect()
}

/// Waits until the VM runs and only one machine has a QEMU.
#[track_caller]
fn is_alone(all: &[Host], by: &Host) {
    soon("only one guest is left", || {
        let vm = vm(by);
        vm["state"] == "started" && with_qemu(all) == [vm["node"].as_str().unwrap()]
    });
}

/// Creates a VM with the guest.
pub fn create(all: &[Host]) {
    create_with(all, &[], "");
}

/// For a test that mostly waits: the guest rests a second after each round.
pub fn create_calm(all: &[Host]) {
    create_with(all, &[], " rest=1");
}

/// Linux passes `variables` from its command line on to the guest's script.
fn create_with(all: &[Host], options: &[&str], variables: &str) {
    let initramfs = all[0].path("initramfs");
    let kernel = write_system(&initramfs, GUEST);
    let small = ["vm", "create", "web", "--disk", "2MiB", "--memory", "128MiB", "--cpus", "1"];
    let files = ["--kernel", kernel.to_str().unwrap(), "--initrd", initramfs.to_str().unwrap()];
    let append =
        format!("console=ttyS0 no_timer_check panic=-1 quiet tsc=unstable init_on_alloc=0{variables}");
    let rest = ["--net", "bridge=br0", "--append", &append];
    all[0].ok(&[&small[..], &files, &rest, options].concat());
}

#[test]
fn a_running_vm_moves_there_and_back() {
    moves_there_and_back(&[], "vhost-user");
}

#[test]
#[ignore = "takes two minutes"]
fn a_running_vm_moves_with_nbd() {
    moves_there_and_back(&["--disk-transport", "nbd"], "nbd");
}

fn moves_there_and_back(options: &[&str], expected_transport: &str) {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let (all, neighbour) = (hosts.all(), hosts.connect_guests());
    create_with(all, options, "");
    let (first, boot, mut number) = next(all, &all[0]);

    soon("the guest answers", || neighbour.reaches(ADDRESS));
    let pings = Pings::start(&neighbour);
    let mut from = first;
    for (to, mib) in [(None, 3), (Some(first), 4)] {
        from.ok(&["image", "resize", "vms/web", "--size", &format!("{mib}MiB")]);
        soon("the guest writes to the new part of its disk", || {
            from.run(&["image", "export", "vms/web", "-"])
                .stdout
                .into_iter()
                .skip((mib - 1) << 20)
                .any(|byte| byte != 0)
        });
        let mut command = vec!["vm", "migrate", "web", "--format", "json"];
        if let Some(to) = to {
            command.extend(["--to", &to.name]);
        }
        let moved: Value = serde_json::from_str(&from.ok(&command)).unwrap();
        assert_eq!((&moved["state"], &moved["from"]), (&"started".into(), &from.name.as_str().into()));
        println!("moved in {} ms", moved["took_ms"]);
        let (host, same, later) = next(all, first);
        assert_ne!(host.name, from.name);
        assert!(
            same == boot && later > number,
            "the guest was at {number} after boot {boot}, and now at {later} after boot {same}"
        );
        soon("the guest answers", || neighbour.reaches(ADDRESS));
        is_alone(all, first);
        assert_eq!(transport(host), expected_transport);
        (from, number) = (host, later);
    }
    assert_eq!(from.name, first.name);
    pings.stop();
    let timeline = why(first, "web");
    let arrives = format!("it is complete on {}, and fenced on its former machine", first.name);
    assert!(timeline.contains(&arrives) && timeline.last().unwrap() == "it runs", "{timeline:?}");

    // One of the two processes is killed at one step after the other. One guest goes on, here or there.
    let steps = [(true, "begins a live migration"), (true, "waits for it"), (false, "waits for it")];
    for (is_receiver, step) in steps {
        let vm = vm(first);
        let from = all.iter().find(|host| vm["node"] == host.name.as_str()).unwrap();
        let to = all.iter().find(|host| host.name != from.name).unwrap();
        let (_, boot, number) = next(all, first);
        let mut moving = from.command(&["vm", "migrate", "web", "--to", &to.name]).spawn().unwrap();
        soon("the move has begun", || {
            let has_begun = why(first, "web").iter().any(|what| what.contains(step));
            (has_begun && !processes(to, "vm run").is_empty()) || moving.try_wait().unwrap().is_some()
        });
        let killed = if is_receiver { to } else { from };
        for (pid, _) in processes(killed, "vm run") {
            // It may have ended.
            let _ = kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::KILL);
        }
        moving.wait().unwrap();
        is_alone(all, first);
        let (host, now, later) = next(all, first);
        // The move may have been complete before the kill. Then the receiver had the only guest.
        let was_complete = why(first, "web").iter().any(|what| what.starts_with("it is complete on"));
        let goes_on = now == boot && later > number;
        assert!(goes_on || now != boot, "the guest went back from {number} to {later}");
        if is_receiver && !was_complete {
            assert!(goes_on && host.name == from.name, "{step}: {:?}", why(first, "web"));
        }
    }
}

#[test]
#[ignore = "takes a minute"]
fn a_guest_with_vhost_migrates_and_stops_while_its_pool_is_full() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let (all, _neighbour) = (hosts.all(), hosts.connect_guests());
    create(all);
    let (first, boot, number) = next(all, &all[0]);
    let fill = || {
        sh(first, "cairn pool set vms quota_bytes 1MiB");
        becomes(first, "out-of-space");
    };
    fill();
    for _ in ["there", "back"] {
        let from = vm(first)["node"].clone();
        first.ok(&["vm", "migrate", "web"]);
        is_alone(all, first);
        assert_ne!(vm(first)["node"], from);
        becomes(first, "out-of-space");
    }
    sh(first, "cairn pool set vms quota_bytes 1GiB");
    let (_, same, later) = next(all, first);
    assert!(same == boot && later > number);
    fill();
    first.ok(&["vm", "stop", "web"]);
    soon("QEMU has ended", || with_qemu(all).is_empty());
}

/// Moves of the benchmark.
const MOVES: usize = 20;

#[test]
#[ignore = "a benchmark: docs/benchmarks.md"]
fn a_running_vm_moves_twenty_times() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let (all, neighbour) = (hosts.all(), hosts.connect_guests());
    create(all);
    let (mut host, boot, _) = next(all, &all[0]);
    let mut slowest = Vec::new();
    while slowest.len() < MOVES {
        let pings = Pings::start(&neighbour);
        let output = host.run(&["vm", "migrate", "web"]);
        soon("the guest answers", || neighbour.reaches(ADDRESS));
        let time = pings.stop();
        if output.status.success() {
            slowest.push(time);
        }
        let same;
        (host, same, _) = next(all, &all[0]);
        assert_eq!(same, boot, "it was started anew");
    }
    slowest.sort_by(f64::total_cmp);
    let (median, last) = (slowest[MOVES / 2], slowest[MOVES - 1]);
    println!("the slowest ping of each of {MOVES} moves: median {median:.0} ms, longest {last:.0} ms");
}
