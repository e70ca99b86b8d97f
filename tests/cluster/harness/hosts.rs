//! Several machines on one: each has a network namespace, a host name, two networks and a directory of its
//! own.
//!
//! A machine is switched off by killing its processes at once, and a cable is cut at the switch. This needs
//! root.

use super::{SOON, is_clean, soon};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Instant;

/// The networks, by the beginning of their addresses: for clients, and between OSDs.
const NETWORKS: [&str; 2] = ["10.77.0.", "10.78.0."];
/// The same ones with IPv6.
const NETWORKS_V6: [&str; 2] = ["fd77::", "fd78::"];
/// The library that moves a machine's clock.
const CLOCK: &str = "movable-clock.so";

/// A network of all machines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Network {
    /// For clients and monitors.
    Public,
    /// Between OSDs.
    Cluster,
}

/// Machines with a switch for each network. Everything is removed when this is dropped.
pub struct Hosts {
    hosts: Vec<Host>,
    guard: Child,
    dir: tempfile::TempDir,
}

/// One machine, named `n1` and so on.
pub struct Host {
    pub name: String,
    /// Address for clients.
    pub address: String,
    /// Address for other OSDs.
    pub cluster_address: String,
    dir: PathBuf,
    /// Its `cairn`.
    cairn: PathBuf,
    /// Name of its network namespace.
    pub namespace: String,
    /// Namespace of the switches.
    pub switch: String,
    /// Number of the machine, and of its ports at the switches.
    number: usize,
}

pub(super) fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Hosts {
    /// Machines without a cluster.
    pub fn new(count: usize) -> Self {
        Self::at(count, |n| NETWORKS.map(|prefix| format!("{prefix}{n}")))
    }

    /// Machines without a separate cluster network.
    pub fn with_one_network(count: usize) -> Self {
        Self::at(count, |n| [0; 2].map(|network| format!("{}{n}", NETWORKS[network])))
    }

    /// Machines whose daemons use IPv6 alone.
    pub fn with_ipv6(count: usize) -> Self {
        Self::at(count, |n| NETWORKS_V6.map(|prefix| format!("{prefix}{n}")))
    }

    /// Machines that are reached in both networks: what cannot use one of them uses the other.
    pub fn with_two_addresses(count: usize) -> Self {
        Self::at(count, |n| {
            let both = NETWORKS.map(|prefix| format!("{prefix}{n}")).join(",");
            [both.clone(), both]
        })
    }

    /// `addresses`: those that a machine's daemons use for clients and between OSDs, by its number.
    fn at(count: usize, addresses: impl Fn(usize) -> [String; 2]) -> Self {
        assert!(rustix::process::geteuid().is_root(), "this test needs root, for network namespaces");
        let dir = super::directory::create();
        let prefix = format!("cairn{}", std::process::id());
        let switch = format!("{prefix}-switch");
        let namespaces: Vec<String> = (1..=count).map(|n| format!("{prefix}-n{n}")).collect();
        let guard = spawn_guard(dir.path(), &[&namespaces[..], std::slice::from_ref(&switch)].concat());
        ip(&format!("netns add {switch}"));
        for network in 0..NETWORKS.len() {
            ip(&format!("-n {switch} link add br{network} type bridge"));
            ip(&format!("-n {switch} link set br{network} up"));
        }
        let hosts = namespaces.into_iter().enumerate().map(|(n, namespace)| {
            let n = n + 1;
            ip(&format!("netns add {namespace}"));
            ip(&format!("-n {namespace} link set lo up"));
            for (network, prefix) in NETWORKS.iter().enumerate() {
                let (near, far) = (format!("eth{network}"), format!("port{network}-{n}"));
                ip(&format!("link add {near} netns {namespace} type veth peer name {far} netns {switch}"));
                ip(&format!("-n {switch} link set {far} master br{network} up"));
                ip(&format!("-n {namespace} address add {prefix}{n}/24 dev {near}"));
                ip(&format!("-n {namespace} address add {}{n}/64 dev {near} nodad", NETWORKS_V6[network]));
                ip(&format!("-n {namespace} link set {near} up"));
            }
            let [address, cluster_address] = addresses(n);
            let dir = dir.path().join(format!("n{n}"));
            std::fs::create_dir(&dir).unwrap();
            let (name, switch) = (format!("n{n}"), switch.clone());
            let cairn = super::program().to_owned();
            Host { name, address, cluster_address, dir, cairn, namespace, switch, number: n }
        });
        Hosts { hosts: hosts.collect(), guard, dir }
    }

    /// A healthy cluster on all machines, each with an OSD of this size.
    pub fn with_cluster(count: usize, osd_size: &str) -> Self {
        let hosts = Hosts::new(count);
        hosts.make_cluster(osd_size);
        hosts
    }

    /// Makes a healthy cluster of all machines, each with an OSD of this size.
    pub fn make_cluster(&self, osd_size: &str) {
        let [first, others @ ..] = self.all() else { panic!("no machines") };
        first.init();
        for host in others {
            host.join(&first.invite());
        }
        for host in self.all() {
            host.ok(&["osd", "create", "--size", osd_size, "--dir", "DIR"]);
        }
        first.wait_for("the pool is clean", is_clean);
    }

    /// Gives each machine a `cairn` of its own in this directory, which [`Host::put_program`] makes.
    pub fn run_programs_in(&mut self, dir: &Path) {
        self.hosts.iter_mut().for_each(|host| host.cairn = dir.join(format!("cairn-{}", host.name)));
    }

    /// All machines, in order.
    pub fn all(&self) -> &[Host] {
        &self.hosts
    }

    /// Connects guests: each machine gets a bridge `br0`, and a neighbour of all guests has the address 10.99.0.1.
    /// Returns the neighbour.
    pub fn connect_guests(&self) -> Neighbour {
        let switch = &self.hosts[0].switch;
        ip(&format!("-n {switch} link add guests type bridge"));
        ip(&format!("-n {switch} address add 10.99.0.1/24 dev guests"));
        ip(&format!("-n {switch} link set guests up"));
        for Host { namespace, number, .. } in &self.hosts {
            ip(&format!("-n {namespace} link add br0 type bridge"));
            ip(&format!("-n {namespace} link set br0 up"));
            ip(&format!("link add up0 netns {namespace} type veth peer name guests{number} netns {switch}"));
            ip(&format!("-n {namespace} link set up0 master br0 up"));
            ip(&format!("-n {switch} link set guests{number} master guests up"));
        }
        Neighbour { namespace: switch.clone() }
    }
}

/// A computer in the network of all guests.
pub struct Neighbour {
    namespace: String,
}

impl Neighbour {
    /// A program of busybox there.
    pub fn busybox(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace, "busybox"]).args(arguments);
        command
    }

    /// Whether a guest answers a ping within a second.
    pub fn reaches(&self, guest: &str) -> bool {
        let mut ping = self.busybox(&["ping", "-c", "1", "-W", "1", guest]);
        ping.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success()
    }
}

impl Host {
    /// A path in the machine's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Replaces the machine's own `cairn` by a program on the same file system. Processes keep the one that they run.
    pub fn put_program(&self, program: &Path) {
        assert_ne!(self.cairn, super::program());
        let new = self.cairn.with_extension("new");
        std::fs::hard_link(program, &new).unwrap();
        std::fs::rename(new, &self.cairn).unwrap();
    }

    /// A program on this machine.
    pub fn program(&self, name: &str) -> Command {
        let mut command = Command::new("ip");
        let script = "hostname \"$0\" && exec \"$@\"";
        command.args(["netns", "exec", &self.namespace, "unshare", "--uts", "sh", "-c", script, &self.name]);
        command.arg(name).current_dir(&self.dir).env("CAIRN_CONF", self.path("cluster/cairn.toml"));
        // Guests are emulated everywhere, so that a test does the same on each machine.
        command.env("CAIRN_VM_ACCEL", "tcg");
        if self.path(CLOCK).exists() {
            // A path in LD_PRELOAD must have no blanks.
            command.env("LD_PRELOAD", CLOCK).env("LD_LIBRARY_PATH", &self.dir);
        }
        command
    }

    /// Moves the wall clock of all processes of this machine that were started after the first call.
    pub fn set_clock_ahead(&self, seconds: u64) {
        super::tools::move_clock(&self.path(CLOCK), seconds);
    }

    /// Runs a shell command in the machine's directory, with `cairn` in the path.
    pub fn shell(&self, script: &str) -> Output {
        let programs = super::program().parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        self.program("sh").args(["-c", script]).env("PATH", path).output().unwrap()
    }

    /// `cairn` on this machine. `DIR` in the arguments stands for the cluster's directory there.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let cluster = self.path("cluster");
        let place = |word: &&str| {
            if *word == "DIR" { cluster.to_str().unwrap().to_owned() } else { (*word).to_owned() }
        };
        let mut command = self.program(self.cairn.to_str().unwrap());
        command.args(arguments.iter().map(place));
        command
    }

    /// The options that select the machine's addresses.
    fn addresses(&self) -> [&str; 4] {
        ["--address", &self.address, "--cluster-address", &self.cluster_address]
    }

    /// A string with which another machine can join.
    pub fn invite(&self) -> String {
        self.ok(&["node", "invite", "--dir", "DIR"]).trim().to_owned()
    }

    /// Creates a cluster with this machine as the first.
    pub fn init(&self) {
        self.ok(&[&["node", "init", "--dir", "DIR", "--detach"][..], &self.addresses()].concat());
    }

    /// Joins this machine to a cluster.
    #[track_caller]
    pub fn join(&self, token: &str) {
        self.join_with(token, &[]);
    }

    /// Joins this machine to a cluster, with more options.
    #[track_caller]
    pub fn join_with(&self, token: &str, more: &[&str]) {
        let join = ["node", "join", token, "--dir", "DIR", "--detach"];
        self.ok(&[&join[..], &self.addresses(), more].concat());
    }

    /// Starts the node agent, as the service manager does when the machine is switched on.
    #[expect(clippy::zombie_processes, reason = "the agent ends with its host")]
    pub fn switch_on(&self) {
        [Network::Public, Network::Cluster].into_iter().for_each(|network| self.cable(network, true));
        let mut command = self.command(&["node", "run", "--dir", "DIR"]);
        let log = std::fs::File::options().append(true).open(self.path("cluster/log/node.log")).unwrap();
        command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
    }

    /// Sends a signal to a daemon of this machine if it runs, without telling its agent.
    pub fn signal_daemon(&self, name: &str, signal: rustix::process::Signal) {
        let pid_file = cairn_conf::Layout::new(self.path("cluster")).pid_file(&name.parse().unwrap());
        if let Some(held) = cairn_conf::running(&pid_file).unwrap() {
            held.signal(signal).unwrap();
        }
    }

    /// Runs `cairn` on this machine.
    pub fn run(&self, arguments: &[&str]) -> Output {
        super::tools::output(&mut self.command(arguments)).unwrap()
    }

    /// Runs `cairn`, which must succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: {arguments:?}: {said}", self.name);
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
        let output = self.run(arguments);
        let said = String::from_utf8_lossy(&output.stderr);
        let is_one = said.starts_with("cairn: ") && said.lines().count() == 1;
        assert!(is_one && said.contains(says), "{arguments:?}: {}: {said}", output.status);
    }

    /// Like [`Host::refused`], for a command that tells its steps first.
    #[track_caller]
    pub fn refused_after_steps(&self, arguments: &[&str], says: &str) {
        let output = self.run(arguments);
        let said = String::from_utf8_lossy(&output.stderr);
        let is_said =
            said.lines().last().is_some_and(|last| last.starts_with("cairn: ") && last.contains(says));
        assert!(is_said && !output.status.success(), "{arguments:?}: {said}");
    }

    /// The status by the monitors that this machine reaches; `None` without a quorum.
    pub fn status(&self) -> Option<Value> {
        let output = self.run(&["status", "--format", "json"]);
        output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap())
    }

    /// Attaches a disk of this size that begins with `content`, and returns its device. It goes with the
    /// machine.
    pub fn attach_disk(&self, content: &str, len: u64) -> String {
        let file = self.path("disk");
        std::fs::write(&file, content).unwrap();
        std::fs::File::options().write(true).open(&file).unwrap().set_len(len).unwrap();
        let output =
            Command::new("losetup").args(["--find", "--show", "--partscan"]).arg(&file).output().unwrap();
        assert!(output.status.success(), "losetup: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Waits until `test` accepts the status, and returns the status.
    #[track_caller]
    pub fn wait_for(&self, what: &str, test: impl Fn(&Value) -> bool) -> Value {
        let mut found = None;
        soon(what, || {
            found = self.status().filter(|status| test(status));
            found.is_some()
        });
        found.unwrap()
    }

    /// Waits until `cairn health` on this machine contains `says`.
    #[track_caller]
    pub fn wait_for_health(&self, says: &str) {
        let begun = Instant::now();
        loop {
            let health = String::from_utf8(self.run(&["health"]).stdout).unwrap();
            if health.contains(says) {
                return;
            }
            assert!(begun.elapsed() < SOON, "health does not say {says:?}: {health}");
            super::pause(begun);
        }
    }

    /// Sum of a metric over all OSDs, from the active mgr. It is asked from its own machine.
    pub fn metric(&self, name: &str) -> f64 {
        let status = self.status().unwrap();
        let active = status["mgr"]["active"].as_str().unwrap();
        let dir = self.dir.parent().unwrap().join(active);
        let conf = std::fs::read_to_string(dir.join(format!("cluster/mgr.{active}/daemon.toml"))).unwrap();
        let listen = conf.lines().find_map(|line| line.strip_prefix("metrics_listen = ")).unwrap();
        let (address, port) = listen.trim_matches('"').rsplit_once(':').unwrap();
        let script = format!(
            "exec 3<>/dev/tcp/{address}/{port}; printf 'GET /metrics HTTP/1.1\\r\\nHost: mgr\\r\\nConnection: close\\r\\n\\r\\n' >&3; cat <&3"
        );
        let output =
            Command::new("ip").args(["netns", "exec", &self.namespace, "bash", "-c", &script]).output();
        let page = String::from_utf8(output.unwrap().stdout).unwrap();
        let points = page.lines().filter(|line| line.starts_with(&format!("{name}{{")));
        points.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum()
    }

    /// Pulls the cable of a network, or plugs it in again.
    pub fn cable(&self, network: Network, is_plugged: bool) {
        let (port, state) = (self.port(network), if is_plugged { "up" } else { "down" });
        ip(&format!("-n {} link set {port} {state}", self.switch));
    }

    /// Gives this machine another address in a network.
    pub fn change_address(&self, network: Network, address: &str) {
        let (namespace, device) = (&self.namespace, format!("eth{}", network as usize));
        ip(&format!("-n {namespace} address flush dev {device}"));
        ip(&format!("-n {namespace} address add {address}/24 dev {device}"));
    }

    pub(super) fn port(&self, network: Network) -> String {
        format!("port{}-{}", network as usize, self.number)
    }

    /// Loses all that this machine sends to another one in a network, or nothing again. It still receives.
    pub fn mute(&self, network: Network, to: &Host, is_mute: bool) {
        let addr = if network == Network::Public { &to.address } else { &to.cluster_address };
        let (namespace, device) = (&self.namespace, format!("eth{}", network as usize));
        if is_mute {
            // No machine has this hardware address.
            ip(&format!(
                "-n {namespace} neigh replace {addr} lladdr 02:00:00:00:00:01 nud permanent dev {device}"
            ));
        } else {
            ip(&format!("-n {namespace} neigh del {addr} dev {device}"));
        }
    }

    /// Cuts the power of the machine: nobody closes its connections. Its cables work again when it is switched on.
    pub fn cut_power(&self) {
        [Network::Public, Network::Cluster].into_iter().for_each(|network| self.cable(network, false));
        self.switch_off();
    }

    /// Kills all processes of the machine at once. Its system closes their connections.
    pub fn switch_off(&self) {
        let pids = format!("ip netns pids {}", self.namespace);
        // Some end because others do, before it is their turn, and `kill` fails then.
        let script =
            format!("while [ -n \"$({pids})\" ]; do {pids} | xargs -r kill -9 2>/dev/null; done; true");
        assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            super::logs::print(self.dir.path());
        }
        drop(self.guard.stdin.take());
        let _ = self.guard.wait();
    }
}

/// Starts a process that removes the namespaces and their processes when the test ends, however it ends.
fn spawn_guard(dir: &Path, namespaces: &[String]) -> Child {
    // An agent may start a daemon between the listing and its own end.
    let script = "cat >/dev/null; dir=$1; shift; for ns; do for round in 1 2 3; do ip netns pids $ns | xargs -r kill -9; done; \
                  ip netns del $ns; done; \
                  for disk in \"$dir\"/*/disk; do losetup -j \"$disk\" | cut -d: -f1 | xargs -r losetup -d; done; rm -rf \"$dir\"";
    super::guard(Command::new("sh").args(["-c", script, "guard"]).arg(dir).args(namespaces))
}
