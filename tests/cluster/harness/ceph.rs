//! Ceph's clients with a key of a cluster. `./test` installs them for the modules whose names begin with `ceph`.

use super::{Cluster, tools};
use std::path::PathBuf;
use std::process::{Command, Output};

/// librados logs this if it exits during a handshake, as with the mgr, for which no command waits.
/// `MonClient::shutdown` drops the handler before the messenger stops; no answer of a server does.
const EXIT_RACE: &str = "monclient: get_auth_request but no auth handler is set up";

/// A cluster with one monitor and three OSDs that speaks the Ceph protocol.
pub fn cluster() -> Cluster {
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--mons", "1", "--osd-size", "1GiB"]);
    cluster.ok(&["ceph", "enable"]);
    cluster
}

/// The configuration and the key of a client.
pub struct CephClient {
    name: String,
    dir: PathBuf,
}

impl CephClient {
    /// Creates `client.NAME`, which may use the pool `vms`.
    pub fn hypervisor(cluster: &Cluster, name: &str) -> Self {
        Self::create(cluster, name, &["--kind", "hypervisor", "--pool", "vms"])
    }

    /// Creates `client.NAME`, which may do everything.
    pub fn operator(cluster: &Cluster, name: &str) -> Self {
        Self::create(cluster, name, &["--kind", "operator"])
    }

    /// Creates `client.NAME` with these options of `cairn auth create`.
    pub fn create(cluster: &Cluster, name: &str, rights: &[&str]) -> Self {
        cluster.ok(&[&["auth", "create", name, "--ceph", "--out", name], rights].concat());
        CephClient { name: name.to_owned(), dir: cluster.path(name) }
    }

    pub fn conf(&self) -> PathBuf {
        self.dir.join("ceph.conf")
    }

    pub fn keyring(&self) -> PathBuf {
        self.dir.join(format!("ceph.client.{}.keyring", self.name))
    }

    /// The name of `POOL/IMAGE` for QEMU.
    pub fn uri(&self, image: &str) -> String {
        format!("rbd:{image}:id={}:conf={}", self.name, self.conf().display())
    }

    /// A command that runs in the cluster's directory. `rbd`, `rados` and `ceph` take this client from its environment;
    /// fio and Python need the name, too.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env("CEPH_CONF", self.conf()).env("CEPH_ARGS", format!("--id {}", self.name));
        command.current_dir(self.dir.parent().unwrap());
        command
    }

    /// Runs a line such as `rbd ls vms` in a shell.
    pub fn run(&self, line: &str) -> Output {
        tools::output(self.command("sh").args(["-c", &format!("exec {line}")])).unwrap()
    }

    /// Runs a line that must succeed, and returns its output. librbd only logs many errors, at level -1.
    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        let [printed, said] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        let has_error = said.lines().any(|logged| logged.contains(" -1 ") && !logged.ends_with(EXIT_RACE));
        assert!(output.status.success() && !has_error, "{line}: {}\n{printed}{said}", output.status);
        printed.into_owned()
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.ok(&format!("{line} --format json"))).unwrap()
    }

    /// Runs a line that must fail with these words.
    #[track_caller]
    pub fn refused(&self, line: &str, says: &str) {
        let output = self.run(line);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(says), "{line}: {}\n{said}", output.status);
    }
}
