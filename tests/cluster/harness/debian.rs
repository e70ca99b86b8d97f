//! Machines with a fresh Debian 12 and systemd, in containers on the networks of [`Hosts`](super::hosts::Hosts).
//!
//! `./test` installs the system once. What a machine changes is in memory, and gone with it.

use super::hosts::Host;
use super::{SOON, tools};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A machine that runs. It ends with its host.
pub struct Debian<'a> {
    host: &'a Host,
    container: Child,
    /// Process of the machine's systemd.
    pub init: u32,
}

impl<'a> Debian<'a> {
    /// Starts the machine with an empty disk, `/dev/sdb`, and a folder of packages at `/mnt`.
    pub fn boot(host: &'a Host, packages: &Path) -> Self {
        Self::boot_from(&tools::cached("CAIRN_GUEST_DEBIAN", "debian-12"), host, packages)
    }

    /// As [`Self::boot`], with another system.
    pub fn boot_from(root: &Path, host: &'a Host, packages: &Path) -> Self {
        let disk = host.path("disk");
        std::fs::File::create(&disk).unwrap().set_len(2 << 30).unwrap();
        let container = Command::new("systemd-nspawn")
            .args([
                "--boot",
                "--quiet",
                "--keep-unit",
                "--register=no",
                "--volatile=overlay",
                "--console=pipe",
            ])
            .arg("--directory")
            .arg(root)
            .arg(format!("--network-namespace-path=/run/netns/{}", host.namespace))
            .arg(format!("--machine={}", host.namespace))
            .arg(format!("--hostname={}", host.name))
            .arg(format!("--bind={}:/dev/sdb", disk.display()))
            .arg(format!("--bind-ro={}:/mnt", packages.display()))
            .stdin(Stdio::null())
            .stdout(std::fs::File::create(host.path("console")).unwrap())
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap_or_else(|error| panic!("this test needs `systemd-nspawn` ({error}): ./test installs it"));
        let mut machine = Debian { host, container, init: 0 };
        let until = Instant::now() + SOON;
        while !machine.is_up() {
            let console = || std::fs::read_to_string(host.path("console")).unwrap_or_default();
            let has_ended = machine.container.try_wait().unwrap();
            assert!(
                has_ended.is_none() && Instant::now() < until,
                "{} does not boot: {}",
                host.name,
                console()
            );
            sleep(Duration::from_millis(200));
        }
        machine
    }

    fn is_up(&mut self) -> bool {
        let container = self.container.id();
        let children = std::fs::read_to_string(format!("/proc/{container}/task/{container}/children"));
        let Some(init) = children.ok().and_then(|pids| pids.trim().parse().ok()) else { return false };
        self.init = init;
        let is_systemd =
            std::fs::read_to_string(format!("/proc/{init}/comm")).is_ok_and(|name| name == "systemd\n");
        // In a container, a unit that mounts file systems fails now and then: the machine is `degraded`, and works.
        let state = || self.run("systemctl is-system-running").stdout;
        is_systemd && matches!(state().trim_ascii(), b"running" | b"degraded")
    }

    /// A command for root's shell on the machine.
    pub fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init.to_string(), "--all", "env", "-i"]);
        command.args(["PATH=/usr/sbin:/usr/bin:/sbin:/bin", "sh", "-c", script]).stdin(Stdio::null());
        command
    }

    /// Runs a script on the machine.
    pub fn run(&self, script: &str) -> Output {
        self.command(script).output().unwrap()
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        let output = self.run(script);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: {script}: {said}", self.host.name);
        String::from_utf8(output.stdout).unwrap()
    }

    /// Where this machine finds a file, for programs of the test.
    pub fn path(&self, path: &str) -> String {
        format!("/proc/{}/root{path}", self.init)
    }
}

impl Drop for Debian<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log =
                self.run("journalctl --unit cairn --no-pager --lines 40; tail -n 20 /var/lib/cairn/log/*");
            eprintln!("--- {}\n{}", self.host.name, String::from_utf8_lossy(&log.stdout));
        }
        self.host.switch_off();
        let _ = self.container.wait();
    }
}

/// Builds the package from the program under test, and returns its file, alone in a folder of this host.
pub fn package(host: &Host) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let script = root.join("package");
    // Beside other tests, xz takes minutes for an unoptimised program.
    let path = tools::succeed(
        "env",
        &[
            "DPKG_DEB_COMPRESSOR_TYPE=gzip",
            script.to_str().unwrap(),
            "--program",
            super::program().to_str().unwrap(),
        ],
    );
    // Another test may replace that file at any time.
    let (built, folder) = (root.join(path.trim()), host.path("packages"));
    let own = folder.join(built.file_name().unwrap());
    std::fs::create_dir(folder).unwrap();
    std::fs::copy(built, &own).unwrap();
    own
}
