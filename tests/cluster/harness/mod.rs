//! Helpers for tests of whole clusters.
//!
//! | part | module |
//! |---|---|
//! | a cluster of real processes in its own directory, both removed when dropped | here |
//! | several machines, each with its own network | `hosts` |
//! | a delayed link between some of them | `link` |
//! | the same with a fresh Debian and systemd | `debian` |
//! | the clusters that a release has left | `released` |
//! | an image served by `cairn nbd serve` | `served` |
//! | Ceph's clients with a key of the cluster | `ceph` |
//! | an NBD client that shows each reply to the test | `nbd` |
//! | a load that checks the content of all blocks and measures outages | `load`, `fio` |
//! | the mgr's metrics | `metrics` |
//! | servers that get notices | `sinks` |
//! | times in which this machine stands still | `stalls` |
//! | waits that allow for a busy machine | `wait` |
//! | other programs | `tools` |
//! | guests in QEMU | `guest`, `cpio` |
//! | VMs of a cluster | `vm` |
//! | documents with commands and their output | `transcript` |
//! | where the directories of clusters are | `directory` |
//! | ports that no other cluster takes | `ports` |
//! | the daemons' logs, after a failure or a hang | `logs` |

pub mod cd;
pub mod ceph;
pub mod cpio;
pub mod debian;
mod directory;
pub mod faults;
pub mod fio;
pub mod guest;
pub mod hosts;
pub mod link;
pub mod load;
mod logs;
pub mod metrics;
pub mod nbd;
pub mod ports;
pub mod released;
pub mod served;
pub mod sinks;
pub mod stalls;
pub mod tools;
pub mod transcript;
pub mod vm;
pub mod wait;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::net::UdpSocket;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wait::Wait;

/// Longest wait for something that normally happens soon, on a busy machine.
pub const SOON: Duration = Duration::from_secs(120);

/// Lets only one cluster run at a time. `cargo test` runs the tests of a binary as threads of one process.
/// nextest runs each in its own process and has its own limit (`.config/nextest.toml`).
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// The cluster of one test. Its processes and its directory are removed when it is dropped.
pub struct Cluster {
    dir: tempfile::TempDir,
    guard: Child,
    ports: Mutex<Vec<UdpSocket>>,
    _alone: MutexGuard<'static, ()>,
}

impl Cluster {
    /// An empty directory for a cluster, without any process.
    pub fn new() -> Self {
        let alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = directory::create();
        let guard = spawn_guard(dir.path());
        Cluster { dir, guard, ports: Mutex::default(), _alone: alone }
    }

    /// A healthy cluster with three monitors, three mgrs and three OSDs of this size.
    pub fn up(osd_size: &str) -> Self {
        let cluster = Cluster::new();
        cluster.ok(&["up", "--detach", "--osd-size", osd_size]);
        cluster
    }

    /// The smallest possible cluster. It has only one copy of everything, so its health is not HEALTH_OK.
    pub fn small(osd_size: &str) -> Self {
        let cluster = Cluster::new();
        cluster.run(&["up", "--detach", "--mons", "1", "--osds", "1", "--osd-size", osd_size]);
        cluster.wait_until_clean(SOON);
        cluster
    }

    /// A path in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A `cairn` command that runs in the cluster's directory.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.args(arguments).current_dir(self.dir.path()).env_remove("CAIRN_CONF");
        command.env("CAIRN_VM_ACCEL", "tcg");
        command
    }

    /// Runs `cairn` and waits for its end.
    pub fn run(&self, arguments: &[&str]) -> Output {
        let named = arguments.iter().skip_while(|argument| **argument != "--dir").nth(1);
        let (dir, mut command) = (self.path(named.unwrap_or(&".cairn")), self.command(arguments));
        let (output, reserved) = match arguments {
            ["up", ..] => ports::up(&mut command, &dir),
            ["osd" | "mon" | "dev", ..] => (tools::output(&mut command).unwrap(), ports::reserve(&dir)),
            _ => return tools::output(&mut command).unwrap(),
        };
        self.ports.lock().unwrap().extend(reserved);
        output
    }

    /// Runs `cairn`, which must succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs `cairn`, which must succeed, and returns its JSON output.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[arguments, &["--format", "json"]].concat())).unwrap()
    }

    /// Runs `cairn`, which must fail with one sentence that contains `says`.
    #[track_caller]
    pub fn refused(&self, arguments: &[&str], says: &str) {
        if let Err(said) = self.refusal(arguments, says) {
            panic!("{arguments:?}: {said}");
        }
    }

    /// Like [`Cluster::refused`], but returns an error instead of panicking.
    pub fn refusal(&self, arguments: &[&str], says: &str) -> Result<(), String> {
        let output = self.run(arguments);
        let said = String::from_utf8_lossy(&output.stderr);
        let is_one = said.starts_with("cairn: ") && said.lines().count() == 1;
        if is_one && said.contains(says) && output.status.code() == Some(1) {
            Ok(())
        } else {
            Err(format!("{}: {said}", output.status))
        }
    }

    /// Names and process ids of all daemons with a pid file.
    pub fn pids(&self) -> Vec<(String, Pid)> {
        let Ok(entries) = std::fs::read_dir(self.path(".cairn/run")) else { return Vec::new() };
        let pid = |path: &Path| Pid::from_raw(std::fs::read_to_string(path).ok()?.trim().parse().ok()?);
        let found = entries.filter_map(|entry| {
            let path = entry.ok()?.path();
            Some((path.file_stem()?.to_str()?.to_owned(), pid(&path)?))
        });
        found.collect()
    }

    /// The daemons that are running and belong to this cluster.
    pub fn alive(&self) -> Vec<(String, Pid)> {
        let dir = self.path(".cairn");
        let is_ours = |pid: Pid| {
            std::fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero()))
                .is_ok_and(|line| String::from_utf8_lossy(&line).contains(dir.to_str().unwrap()))
        };
        self.pids().into_iter().filter(|(_, pid)| is_ours(*pid)).collect()
    }

    /// Kills all daemons at once with SIGKILL.
    pub fn kill_all(&self) {
        for (_, pid) in self.alive() {
            let _ = kill_process(pid, Signal::KILL);
        }
    }

    /// The output of `cairn status`; `None` while the monitors have no quorum.
    pub fn status(&self) -> Option<Value> {
        let output = self.run(&["status", "--format", "json"]);
        output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap())
    }

    /// Waits until `test` accepts the status, and returns the status.
    #[track_caller]
    pub fn wait_for(&self, what: &str, within: Duration, test: impl Fn(&Value) -> bool) -> Value {
        let until = Instant::now() + within;
        loop {
            let status = self.status();
            if let Some(status) = status.as_ref().filter(|status| test(status)) {
                return status.clone();
            }
            assert!(Instant::now() < until, "not within {within:?}: {what}: {status:#?}");
            sleep(Duration::from_millis(200));
        }
    }

    /// Waits until every OSD is up and every group is `active+clean`.
    #[track_caller]
    pub fn wait_until_clean(&self, within: Duration) -> Value {
        self.wait_for("all groups active+clean", within, is_clean)
    }
}

/// Whether every OSD is up and every group is `active+clean`, by current figures.
pub fn is_clean(status: &Value) -> bool {
    let states = status["pg"]["states"].as_object().unwrap();
    status["osd"]["up"] == status["osd"]["total"]
        && status["pg"]["total"].as_u64() > Some(0)
        && states.len() == 1
        && states.get("active+clean") == Some(&status["pg"]["total"])
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            logs::print(self.dir.path());
        }
        self.kill_all();
        // The guard's input ends, and it finds nothing left to stop.
        drop(self.guard.stdin.take());
        let _ = self.guard.wait();
    }
}

/// Starts a process that outlives the test. If the test is killed, this process stops the cluster and removes
/// its directory.
fn spawn_guard(dir: &Path) -> Child {
    let script = "cat >/dev/null; for dir in \"$1\"/.cairn \"$1\"/*/; do \"$0\" down --dir \"$dir\"; done; rm -rf \"$1\"";
    guard(Command::new("sh").args(["-c", script]).arg(program()).arg(dir))
}

/// Starts a command that waits for the end of its input, which comes when the test ends.
fn guard(command: &mut Command) -> Child {
    command
        // The test runner kills the whole process group of a test that hangs.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// Prints a time for `benches/outages`. Tests assert no real times, since those depend on what else the machine does.
/// The simulators assert the promised ones.
pub fn report_time(what: &str, time: Duration) {
    eprintln!("time: {what}: {} ms", time.as_millis());
}

/// Waits until `test` returns true, and panics after [`SOON`].
#[track_caller]
pub fn soon(what: &str, mut test: impl FnMut() -> bool) {
    let wait = Wait::begin();
    while !test() {
        assert!(wait.is_within(SOON), "not within {SOON:?}: {what}");
        pause(wait.begun);
    }
}

/// Sleeps between two polls of a wait. Most polls start a process, so long waits poll less often.
pub fn pause(waits_since: Instant) {
    sleep((waits_since.elapsed() / 8).clamp(Duration::from_millis(50), Duration::from_millis(400)));
}

/// The `cairn` that clusters run. `CAIRN_TESTED_PROGRAM` names that of another build or release.
pub fn program() -> &'static Path {
    static PROGRAM: std::sync::LazyLock<PathBuf> =
        std::sync::LazyLock::new(|| match std::env::var_os("CAIRN_TESTED_PROGRAM") {
            Some(path) => std::path::absolute(path).unwrap(),
            None => env!("CARGO_BIN_EXE_cairn").into(),
        });
    &PROGRAM
}
