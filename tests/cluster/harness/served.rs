//! An image served by a gateway, which runs next to a hypervisor and is no daemon of the cluster.

use super::ceph::CephClient;
use super::hosts::Host;
use super::{Cluster, SOON};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The running server. It is killed when dropped.
pub struct Served {
    child: Child,
    pub socket: PathBuf,
}

impl Served {
    /// Serves an image on a socket in the cluster's directory, and waits until clients can connect.
    #[track_caller]
    pub fn start(cluster: &Cluster, image: &str) -> Self {
        Self::start_as(cluster, ".cairn/cairn.toml", image)
    }

    /// The same with the certificate of this configuration.
    #[track_caller]
    pub fn start_as(cluster: &Cluster, conf: &str, image: &str) -> Self {
        let socket = cluster.path(&format!("{}.sock", image.replace('/', ".")));
        Served::spawn(socket, "uri", |arguments| {
            cluster.command(&[&["nbd", "serve", image, "--conf", conf], arguments].concat())
        })
    }

    /// As [`Served::start`], for reading only.
    #[track_caller]
    pub fn read_only(cluster: &Cluster, image: &str) -> Self {
        Served::spawn(cluster.path("reader.sock"), "uri", |arguments| {
            cluster.command(&[&["nbd", "serve", image, "--read-only"], arguments].concat())
        })
    }

    /// As [`Served::start`], with an option such as `--force`.
    #[track_caller]
    pub fn with(cluster: &Cluster, image: &str, option: &str) -> Self {
        let socket = cluster.path(&format!("{}.sock", image.replace('/', ".")));
        Served::spawn(socket, "uri", |arguments| {
            cluster.command(&[&["nbd", "serve", image, option], arguments].concat())
        })
    }

    /// Serves an image by `qemu-nbd` and librbd.
    pub fn by_librbd(cluster: &Cluster, client: &CephClient, image: &str) -> Self {
        let socket = cluster.path(&format!("{}.sock", image.replace('/', ".")));
        Served::by_qemu(client.command("qemu-nbd"), socket, &client.uri(image))
    }

    /// Serves an image by vhost-user-blk, with the serial number `seven`.
    #[track_caller]
    pub fn by_vhost(cluster: &Cluster, image: &str) -> Self {
        Served::spawn(cluster.path("vhost.sock"), "socket", |arguments| {
            cluster.command(&[&["vhost", "serve", image, "--serial", "seven"], arguments].concat())
        })
    }

    /// Serves an image on a machine of a cluster of several.
    #[track_caller]
    pub fn on(host: &Host, image: &str) -> Self {
        let socket = host.path(&format!("{}.sock", image.replace('/', ".")));
        Served::spawn(socket, "uri", |arguments| {
            host.command(&[&["nbd", "serve", image], arguments].concat())
        })
    }

    /// The same for the disk of a stopped VM.
    #[track_caller]
    pub fn forced_on(host: &Host, image: &str) -> Self {
        let socket = host.path(&format!("{}.sock", image.replace('/', ".")));
        Served::spawn(socket, "uri", |arguments| {
            host.command(&[&["nbd", "serve", image, "--force"], arguments].concat())
        })
    }

    /// The same by vhost-user-blk.
    #[track_caller]
    pub fn by_vhost_on(host: &Host, image: &str) -> Self {
        Served::spawn(host.path("vhost.sock"), "socket", |arguments| {
            host.command(&[&["vhost", "serve", image], arguments].concat())
        })
    }

    /// The same by `qemu-nbd` and librbd, for a client whose files are in the directory of its name.
    pub fn by_librbd_on(host: &Host, image: &str, client: &str) -> Self {
        let uri = format!("rbd:{image}:id={client}:conf={client}/ceph.conf");
        Served::by_qemu(host.program("qemu-nbd"), host.path("librbd.sock"), &uri)
    }

    /// Serves a LUN by `qemu-nbd` and libiscsi.
    pub fn by_iscsi_on(host: &Host, url: &str) -> Self {
        Served::by_qemu(host.program("qemu-nbd"), host.path("iscsi.sock"), url)
    }

    fn by_qemu(mut command: Command, socket: PathBuf, uri: &str) -> Self {
        command.args(["--persistent", "--format=raw", "--cache=none", "--socket"]).arg(&socket);
        // It would make the test's own stderr non-blocking, and a long print would then panic.
        let mut child = command.arg(uri).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let said = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        std::thread::spawn(move || said.for_each(|line| eprintln!("{line}")));
        super::soon("qemu-nbd listens", || socket.exists());
        Served { child, socket }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    #[track_caller]
    fn spawn(socket: PathBuf, key: &str, command: impl Fn(&[&str]) -> Command) -> Self {
        let arguments = ["--format", "json", "--socket", socket.to_str().unwrap()];
        let mut child = command(&arguments).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut printed = BufReader::new(child.stdout.take().unwrap());
        while !line.ends_with("}\n") && printed.read_line(&mut line).unwrap() > 0 {}
        assert!(line.contains(&format!("\"{key}\"")), "the gateway ended: {:?}", child.wait());
        Served { child, socket }
    }

    /// Whether it has a ring of memory with an OSD.
    pub fn shares_memory(&self) -> bool {
        std::fs::read_to_string(format!("/proc/{}/maps", self.child.id()))
            .unwrap()
            .contains("memfd:cairn-lane")
    }

    /// The NBD URI of the image.
    pub fn uri(&self) -> String {
        format!("nbd+unix:///?socket={}", self.socket.display())
    }

    /// Stops the server with SIGTERM and waits for its end.
    #[track_caller]
    pub fn stop(&mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        self.ended()
    }

    /// Waits until the server ends.
    #[track_caller]
    pub fn ended(&mut self) -> ExitStatus {
        let until = Instant::now() + SOON;
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            assert!(Instant::now() < until, "the gateway does not stop");
            sleep(Duration::from_millis(20));
        }
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
