//! The clusters that a release has left in `tests/releases`, as they were when they were killed.
//!
//! Their data contains addresses, ports and times. So a test runs in a network namespace of its own, and with a clock
//! that is set by the time of the kill.

use super::{Cluster, is_clean, soon, tools};
use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::UNIX_EPOCH;

/// Tells a test that it already runs in its namespace.
const INSIDE: &str = "CAIRN_TEST_ISOLATED";
/// Directories of the machines of the first cluster.
pub const MACHINES: [&str; 3] = ["n1", "n2", "n3"];
/// Those of the cluster with protected keys, which releases have from level 3 on.
pub const SEALED: [&str; 3] = ["s1", "s2", "s3"];
/// Directory of the second cluster, which `cairn up` has made.
pub const FAR: &str = "far";
/// Directory of its local node, which it has from level 2 on.
const FAR_NODE: &str = "far/n1";

/// A path in `tests/releases`.
pub fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(name)
}

/// A JSON file of a release.
pub fn document(release: &str, name: &str) -> Value {
    serde_json::from_slice(&std::fs::read(path(release).join(name)).unwrap()).unwrap()
}

/// Runs the calling test again in a new process, which calls `body`. `test` is its full name. That process and its
/// children have their own network, and their clocks show `later_s` seconds after the kill.
pub fn isolated(test: &str, release: &'static str, later_s: i64, body: impl FnOnce(Released)) {
    let start_s = document(release, "interrupted.json")["killed_s"].as_i64().unwrap() + later_s;
    if std::env::var_os(INSIDE).is_some() {
        let shown_s = UNIX_EPOCH.elapsed().unwrap().as_secs();
        assert!(shown_s.abs_diff(start_s as u64) < 86_400, "the library for the clock is not loaded");
        tools::succeed("ip", &["link", "set", "lo", "up"]);
        return body(Released::unpack(release));
    }
    // Like the library, this call bypasses libc, and any other library that changes the time.
    let ahead_s = start_s - clock_gettime(ClockId::Realtime).tv_sec;
    let scratch = Cluster::new();
    let (library, source) = (scratch.path("clock.so"), path("../cluster/clock_ahead.c"));
    let ahead = format!("-DAHEAD_S={ahead_s}LL");
    tools::succeed(
        "cc",
        &["-shared", "-fPIC", &ahead, "-o", library.to_str().unwrap(), source.to_str().unwrap()],
    );

    let mut command = Command::new("unshare");
    if !tools::run("unshare", &["--net", "true"]).status.success() {
        command.arg("--map-root-user");
    }
    command.arg("--net").arg(std::env::current_exe().unwrap());
    command.args([test, "--exact", "--include-ignored", "--nocapture"]);
    // A path in LD_PRELOAD must have no blanks.
    command.env("LD_PRELOAD", "clock.so").env("LD_LIBRARY_PATH", scratch.path(""));
    let output = command.env(INSIDE, "1").stderr(Stdio::inherit()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed;"), "{}: {printed}", output.status);
}

/// The unpacked clusters. Their processes are killed when it is dropped.
pub struct Released {
    /// Commit of the release.
    pub release: &'static str,
    /// The program that opens them: today's, unless the test sets another.
    pub program: PathBuf,
    started: Vec<Child>,
    place: Cluster,
}

impl Released {
    fn unpack(release: &'static str) -> Self {
        let place = Cluster::new();
        let (archive, dir) = (path(release).join("clusters.tar.xz"), place.path(""));
        let (archive, dir) = (archive.to_str().unwrap(), dir.to_str().unwrap());
        tools::succeed(
            "tar",
            &["--extract", "--touch", "--no-same-owner", "--file", archive, "--directory", dir],
        );
        Released { release, program: env!("CARGO_BIN_EXE_cairn").into(), started: Vec::new(), place }
    }

    /// Starts these machines or clusters, and waits until all their PGs are clean.
    pub fn start(&mut self, dirs: &[&str]) {
        self.switch_on(dirs);
        self.wait_until_clean(dirs);
    }

    pub fn switch_on(&mut self, dirs: &[&str]) {
        for &dir in dirs {
            let how = if dir == FAR { "up --timeout 1h" } else { "node run" };
            let log = std::fs::File::create(self.path(&format!("{dir}/log/node.log"))).unwrap();
            let mut command = self.command(&format!("{how} --dir {dir}"));
            self.started
                .push(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap());
        }
    }

    pub fn wait_until_clean(&self, dirs: &[&str]) {
        for dir in dirs {
            let is_whole = |status: Value| {
                is_clean(&status)
                    && status["mon"]["quorum"].as_array().unwrap().len() == status["mon"]["total"]
                    && status["mgr"]["active"].is_string()
            };
            let status = format!("status --conf {dir}/cairn.toml");
            soon(&format!("{dir} is clean"), || self.try_json(&status).is_ok_and(is_whole));
        }
    }

    /// Kills all processes with SIGKILL, and waits for their end.
    pub fn kill(&mut self) {
        soon("all daemons have ended", || self.send_kills() == 0);
    }

    /// Returns the number of daemons that were still running.
    fn send_kills(&mut self) -> usize {
        for mut child in self.started.drain(..) {
            let _ = child.kill();
            let _ = child.wait();
        }
        // A pid file counts only while it is locked: the archive has those of other processes.
        let dirs =
            MACHINES.into_iter().chain(SEALED).chain([FAR, FAR_NODE]).map(|dir| self.path(dir).join("run"));
        let files = dirs.flat_map(std::fs::read_dir).flatten().flatten();
        let pids = files.filter_map(|file| Pid::from_raw(cairn_conf::running(&file.path()).ok()??.pid));
        pids.filter(|pid| kill_process(*pid, Signal::KILL).is_ok()).count()
    }

    /// A path in the directory that has all of them.
    pub fn path(&self, name: &str) -> PathBuf {
        self.place.path(name)
    }

    /// A command, given as words with blanks between them. Without `--conf` it goes to the first cluster.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(line.split_whitespace()).current_dir(self.path("")).env("CAIRN_CONF", "n1/cairn.toml");
        command.env("CAIRN_VM_ACCEL", "tcg");
        command
    }

    /// Runs a command and waits for its end.
    pub fn run(&self, line: &str) -> Output {
        tools::output(&mut self.command(line)).unwrap()
    }

    /// Runs a command, which must succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, line: &str) -> Vec<u8> {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    /// The JSON output of a command, whatever its exit code, or else its error.
    pub fn try_json(&self, line: &str) -> Result<Value, String> {
        let output = self.run(&format!("{line} --format json"));
        let first = serde_json::Deserializer::from_slice(&output.stdout).into_iter().next();
        first
            .and_then(Result::ok)
            .ok_or_else(|| format!("{line}: {}", String::from_utf8_lossy(&output.stderr)))
    }

    /// The JSON output of a command that must succeed.
    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_slice(&self.ok(&format!("{line} --format json"))).unwrap()
    }
}

impl Drop for Released {
    fn drop(&mut self) {
        self.send_kills();
    }
}
