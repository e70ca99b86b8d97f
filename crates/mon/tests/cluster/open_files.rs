//! Test of a monitor with a low limit on open files. It runs in a separate process, because the limit applies
//! to a process.

use crate::cluster::support::{Cluster, PATIENCE, create_pool, name, next_snap, test};
use cairn_mon::daemon::{MonOptions, run};
use cairn_mon::monitor::CHECKPOINT_EVERY_SLOTS;
use cairn_net::{Credentials, Expect, Identity, Receive, Validity};
use cairn_types::EntityKind;
use cairn_wire::LaneSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;
use tokio::sync::mpsc;

const DIR_ENV: &str = "CAIRN_TEST_MON_DIR";
const ADDR_ENV: &str = "CAIRN_TEST_MON_ADDR";
const PEM_ENV: [&str; 3] = ["CAIRN_TEST_CA", "CAIRN_TEST_CERT", "CAIRN_TEST_KEY"];
/// Limit on the monitor's open files, also after it has raised its soft limit.
const OPEN_FILES: &str = "160";
/// Number of connections, which exceeds the limit.
const CONNECTIONS: usize = 300;

/// A child process that is killed when the test ends.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs in the child process, started by the test below.
#[test]
#[ignore = "the other process of the test below"]
fn the_monitor() {
    let dir = std::env::var(DIR_ENV).expect("the test below starts this one");
    let [ca_pem, cert_pem, key_pem] = PEM_ENV.map(|name| std::env::var(name).expect("a certificate"));
    let identity = Identity::try_from(&Credentials { ca_pem, cert_pem, key_pem }).expect("an identity");
    let addr: std::net::SocketAddr =
        std::env::var(ADDR_ENV).expect("an address").parse().expect("an address");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime
        .block_on(run(MonOptions::new(identity, PathBuf::from(dir), addr), std::future::pending()))
        .expect("it runs until it is killed");
}

fn start_monitor(cluster: &Cluster) -> Process {
    let credentials = cluster.ca.issue(&name("mon.a"), Validity::from_now(SystemTime::now())).expect("one");
    let pems = [credentials.ca_pem, credentials.cert_pem, credentials.key_pem];
    let child = Command::new("sh")
        .args([
            "-c",
            "ulimit -n \"$1\" && exec \"$0\" --exact cluster::open_files::the_monitor --ignored --nocapture",
        ])
        .arg(std::env::current_exe().expect("this program"))
        .arg(OPEN_FILES)
        .env(DIR_ENV, cluster.dir("a"))
        .env(ADDR_ENV, cluster.addrs["a"].to_string())
        .envs(PEM_ENV.into_iter().zip(pems))
        .stdout(Stdio::null())
        .spawn();
    Process(child.expect("it starts"))
}

/// Returns the number of the newest checkpoint.
fn checkpoint(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).expect("a folder");
    let number = |name: std::ffi::OsString| name.to_str()?.strip_prefix("checkpoint.")?.parse().ok();
    entries.filter_map(|entry| number(entry.expect("an entry").file_name())).max().expect("a checkpoint")
}

#[test]
fn a_crowd_of_clients_leaves_a_monitor_the_files_of_its_checkpoints() {
    test(async {
        let mut cluster = Cluster::start(&["a"]);
        cluster.take("a").stop().expect("it stops");
        let _monitor = start_monitor(&cluster);
        let (client, _updates) = cluster.client("client.admin").await;
        client.change(create_pool("vms")).await.expect("a leader");
        let before = checkpoint(&cluster.dir("a"));

        let crowd = cluster.endpoint("client.crowd").await;
        let connect = async |endpoint: &cairn_net::Endpoint| {
            let receive = Receive::Channel(mpsc::channel(1).0);
            let expect = Expect::Entity(name("mon.a"));
            let is_mon = endpoint.identity().name().kind() == EntityKind::Mon;
            let lanes = if is_mon { LaneSet::CLIENT } else { LaneSet::CONTROL };
            endpoint.connect(cluster.addrs["a"], &expect, lanes, receive).await
        };
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.extend(connect(&crowd).await.ok());
        }
        assert!((10..CONNECTIONS).contains(&connections.len()), "{} connections", connections.len());

        for snap in 1..=CHECKPOINT_EVERY_SLOTS {
            assert_eq!(next_snap(&client).await, snap);
        }
        while checkpoint(&cluster.dir("a")) == before {
            tokio::time::sleep(PATIENCE / 1000).await;
        }
        // Connections of daemons and monitors have limits of their own.
        for daemon in ["osd.1", "mon.b"] {
            let endpoint = cluster.endpoint(daemon).await;
            connect(&endpoint).await.expect(daemon);
        }
    });
}
