//! A mgr and a monitor on loopback, in one process.

use cairn_mgr::daemon::{MgrOptions, run};
use cairn_mon::daemon::{MonOptions, Seed, create};
use cairn_mon::service::Genesis;
use cairn_net::{ClusterCa, Config, Endpoint, Expect, Identity, Receive, Validity};
use cairn_types::{EntityAddr, Fsid, OsdReport, Timestamp};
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

#[test]
fn a_slow_handshake_does_not_delay_other_peers() {
    let ca = ClusterCa::create(Fsid([3; 16]), SystemTime::now()).expect("a CA");
    let identity = |name: &str| {
        let name = name.parse().expect("a name");
        let credentials = ca.issue(&name, Validity::from_now(SystemTime::now())).expect("a certificate");
        Identity::try_from(&credentials).expect("an identity")
    };
    let (mon, mgr, metrics) = (free_addr(), free_addr(), free_addr());
    let dir = tempfile::tempdir().expect("a folder");
    let mons = [("a".to_owned(), vec![EntityAddr { socket: mon.into(), nonce: 0 }])].into();
    let genesis =
        Genesis { fsid: Fsid([3; 16]), now: Timestamp(1_700_000_000_000), mons, auth: Default::default() };
    create(dir.path(), &"mon.a".parse().expect("a name"), Seed::Founding(genesis)).expect("it is made");
    let options = MgrOptions {
        identity: identity("mgr.a"),
        listen: mgr.into(),
        prometheus_listen: Some(metrics),
        monitors: vec![mon].into(),
        read_report: no_report,
        figures: Some(dir.path().join("figures")),
        consoles: None,
    };
    let test = async {
        while !page(metrics).await.is_ok_and(|page| page.contains("200 OK")) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        // The mgr rejects a client and waits until the connection closes, which the relay prevents.
        let endpoint = Endpoint::bind(Config::new(identity("client.slow"), None)).await.expect("an endpoint");
        for _ in 0..REFUSED {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let addr = listener.local_addr().expect("an address");
            tokio::spawn(relay(listener, mgr));
            let (expect, receive) = (Expect::Entity("mgr.a".parse().expect("a name")), mpsc::channel(1).0);
            let refused = endpoint.connect(addr, &expect, LaneSet::CONTROL, Receive::Channel(receive)).await;
            assert!(refused.is_err());
            assert!(page(metrics).await.expect("a page").contains("200 OK"));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        tokio::select! {
            ended = cairn_mon::daemon::run(MonOptions::new(identity("mon.a"), dir.path(), mon), pending()) => {
                panic!("the monitor ended: {ended:?}")
            }
            ended = run(options, pending()) => panic!("the mgr ended: {ended:?}"),
            done = tokio::time::timeout(PATIENCE, test) => done.expect("the test hangs"),
        }
    });
}
