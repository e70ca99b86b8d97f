//! A mgr and a monitor on loopback, in one process.

use cairn_mgr::daemon::{MgrOptions, run};
use cairn_mon::daemon::{MonOptions, Seed, create};
use cairn_mon::service::Genesis;
use cairn_net::{ClusterCa, Config, ConnectError, Connection, Endpoint, Expect, Identity, Receive, Validity};
use cairn_types::{AuthEntity, EntityAddr, Fsid, OsdReport, Rights, Timestamp};
use cairn_wire::{Frame, LaneSet, MessageError};
use std::future::pending;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// Timeout of the test.
const PATIENCE: Duration = Duration::from_secs(60);
/// Clients that are refused. A mgr that waited the 5 s of a handshake for each would exceed [`PATIENCE`].
const REFUSED: usize = 20;

fn no_report(frame: &Frame) -> Result<OsdReport, MessageError> {
    panic!("nobody reports: {frame:?}")
}

fn free_addr() -> SocketAddr {
    std::net::TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr()).expect("a free port")
}

/// Forwards one connection. Keeps both sides open when one of them closes.
async fn relay(listener: TcpListener, to: SocketAddr) {
    let (near, _) = listener.accept().await.expect("a client connects");
    let far = TcpStream::connect(to).await.expect("it listens");
    let ((mut near_in, mut near_out), (mut far_in, mut far_out)) = (near.into_split(), far.into_split());
    let _ = tokio::join!(copy(&mut near_in, &mut far_out), copy(&mut far_in, &mut near_out));
    pending().await
}

/// The metrics page, with its HTTP headers.
async fn page(addr: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(addr).await?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    Ok(text)
}

/// A monitor that knows one operator, and a mgr.
struct Pair {
    ca: ClusterCa,
    operator: Identity,
    mon: SocketAddr,
    mgr: SocketAddr,
    metrics: SocketAddr,
}

fn identity(ca: &ClusterCa, name: &str) -> Identity {
    let name = name.parse().expect("a name");
    let credentials = ca.issue(&name, Validity::from_now(SystemTime::now())).expect("a certificate");
    Identity::try_from(&credentials).expect("an identity")
}

async fn connect(endpoint: &Endpoint, addr: SocketAddr) -> Result<Connection, ConnectError> {
    let (expect, receive) = (Expect::Entity("mgr.a".parse().expect("a name")), mpsc::channel(1).0);
    endpoint.connect(addr, &expect, LaneSet::CONTROL, Receive::Channel(receive)).await
}

impl Pair {
    fn new() -> Pair {
        let ca = ClusterCa::create(Fsid([3; 16]), SystemTime::now()).expect("a CA");
        let operator = identity(&ca, "client.admin");
        Pair { ca, operator, mon: free_addr(), mgr: free_addr(), metrics: free_addr() }
    }

    /// Runs a test beside both daemons. The monitor starts when `delay` completes.
    fn run(&self, delay: impl Future<Output = ()>, test: impl Future<Output = ()>) {
        let dir = tempfile::tempdir().expect("a folder");
        let mons = [("a".to_owned(), vec![EntityAddr { socket: self.mon.into(), nonce: 0 }])].into();
        let operator = (self.operator.name().clone(), AuthEntity::new(self.operator.key(), Rights::Operator));
        let auth = [operator].into_iter().collect();
        let genesis = Genesis { fsid: Fsid([3; 16]), now: Timestamp(1_700_000_000_000), mons, auth };
        create(dir.path(), &"mon.a".parse().expect("a name"), Seed::Founding(genesis)).expect("it is made");
        let options = MgrOptions {
            identity: identity(&self.ca, "mgr.a"),
            listen: self.mgr.into(),
            prometheus_listen: Some(self.metrics),
            monitors: vec![self.mon].into(),
            read_report: no_report,
            figures: Some(dir.path().join("figures")),
            consoles: None,
        };
        let monitor = async {
            delay.await;
            let options = MonOptions::new(identity(&self.ca, "mon.a"), dir.path(), self.mon);
            cairn_mon::daemon::run(options, pending()).await
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            tokio::select! {
                ended = monitor => panic!("the monitor ended: {ended:?}"),
                ended = run(options, pending()) => panic!("the mgr ended: {ended:?}"),
                done = tokio::time::timeout(PATIENCE, test) => done.expect("the test hangs"),
            }
        });
    }
}

#[test]
fn a_slow_handshake_does_not_delay_other_peers() {
    let pair = Pair::new();
    pair.run(async {}, async {
        while !page(pair.metrics).await.is_ok_and(|page| page.contains("200 OK")) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        // The mgr rejects a client and waits until the connection closes, which the relay prevents.
        let config = Config::new(identity(&pair.ca, "client.slow"), None);
        let endpoint = Endpoint::bind(config).await.expect("an endpoint");
        for _ in 0..REFUSED {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let addr = listener.local_addr().expect("an address");
            tokio::spawn(relay(listener, pair.mgr));
            assert!(connect(&endpoint, addr).await.is_err());
            assert!(page(pair.metrics).await.expect("a page").contains("200 OK"));
        }
    });
}

#[test]
fn a_mgr_that_has_no_map_yet_rejects_no_operator() {
    let pair = Pair::new();
    // The operator's connection then waits for the mgr, which waits for the monitor.
    let delay = async { tokio::time::sleep(Duration::from_millis(500)).await };
    pair.run(delay, async {
        let endpoint = Endpoint::bind(Config::new(pair.operator.clone(), None)).await.expect("an endpoint");
        while let Err(error) = connect(&endpoint, pair.mgr).await {
            assert!(matches!(error, ConnectError::Refused { .. } | ConnectError::TimedOut { .. }), "{error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
}
