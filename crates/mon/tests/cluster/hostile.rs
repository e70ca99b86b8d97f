//! Denial-of-service tests. The monitors must answer a well-behaved client while the attack goes on.

use crate::cluster::support::{Cluster, create_pool, name, next_snap, quorum, test};
use cairn_mon_api::{Call, CallTag, Once, OsdCommand, Request, message::MonCall};
use cairn_mon_client::MonClient;
use cairn_net::{Config, Endpoint, Expect, Receive};
use cairn_types::EntityName;
use cairn_wire::{Frame, Lane, LaneSet, Payload, RequestId};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// Rounds of changes that have to complete before the attack ends. How fast they are depends on the machine,
/// so only the timeout of the test limits their time.
const ROUNDS: u64 = 15;
/// Connections kept open without a certificate.
const HALF_OPEN: usize = 2_000;
/// Clients with a certificate that send the largest possible requests at full speed.
const GREEDY: usize = 24;
/// Size of the largest requests, in bytes.
const LARGE_LEN: usize = 3 << 20;

/// Requests changes through new and existing sessions during the attack.
async fn live_through(cluster: &Cluster) {
    let (client, _updates) = cluster.client("client.admin").await;
    client.change(create_pool("vms")).await.expect("a leader");
    quorum(&client, &["a", "b", "c"]).await;
    let mut longest = Duration::ZERO;
    for round in 0..ROUNDS {
        let asked = Instant::now();
        // A new client has to connect during the attack.
        let (newcomer, _updates) = cluster.client("client.new").await;
        assert_eq!(next_snap(&newcomer).await, 2 * round + 1);
        assert_eq!(next_snap(&client).await, 2 * round + 2);
        longest = longest.max(asked.elapsed());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    eprintln!("the longest of {ROUNDS} rounds took {} ms", longest.as_millis());
}

/// Opens connections to every monitor from another loopback address until `over` is set. Sends a few bytes on
/// each and then nothing more. Reopens closed connections.
fn besiege(monitors: Vec<SocketAddr>, over: &AtomicBool) {
    let mut held: Vec<TcpStream> = Vec::new();
    while !over.load(Relaxed) {
        for addr in &monitors {
            let socket =
                socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("one");
            socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).expect("loopback has it");
            if socket.connect_timeout(&(*addr).into(), Duration::from_millis(100)).is_ok() {
                let mut stream = TcpStream::from(socket);
                // The header of a TLS record whose body never arrives.
                let _ = stream.write_all(&[22, 3, 1, 2, 0, 1]);
                held.push(stream);
            }
        }
        if held.len() > HALF_OPEN {
            held.drain(..monitors.len());
        }
    }
}

#[test]
fn thousands_of_half_open_connections_keep_nobody_out() {
    test(async {
        let cluster = Cluster::start(&["a", "b", "c"]);
        let over = Arc::new(AtomicBool::new(false));
        let monitors = cluster.addrs.values().copied().collect();
        let crowd = std::thread::spawn({
            let over = over.clone();
            move || besiege(monitors, &over)
        });
        live_through(&cluster).await;
        over.store(true, Relaxed);
        crowd.join().expect("no panic");
    });
}

/// Sends the largest possible requests until the monitor closes the connection, and counts them.
async fn be_greedy(
    endpoint: Arc<Endpoint>,
    monitors: Vec<SocketAddr>,
    mon: (EntityName, SocketAddr),
    sent: Arc<AtomicU64>,
) {
    let (updates, _updates) = mpsc::channel(4);
    // Requests without a valid session would be rejected before they reach the core.
    let client = MonClient::start(endpoint.clone(), monitors, updates).session().await.expect("a session");
    let (sender, mut answers) = mpsc::channel(1);
    let (expect, receive) = (Expect::Entity(mon.0), Receive::Channel(sender));
    let connection = endpoint.connect(mon.1, &expect, LaneSet::CONTROL, receive).await.expect("it connects");
    tokio::spawn(async move { while answers.recv().await.is_some() {} });
    let once = Some(Once { id: RequestId { client, incarnation: 0, tid: 0 }, born: 0 });
    let request = Request::Osd(OsdCommand::CrushSet { bytes: vec![7; LARGE_LEN].into() });
    let call = MonCall { tag: CallTag(0), call: Call::Change { once, request } };
    let frame = Frame::new(&call, Payload::none()).expect("a frame");
    while connection.send(Lane::Control, frame.clone()).await.is_ok() {
        sent.fetch_add(1, Relaxed);
    }
}

#[test]
fn clients_that_send_the_largest_requests_hold_up_nobody() {
    test(async {
        let cluster = Cluster::start(&["a", "b", "c"]);
        let monitors: Vec<SocketAddr> = cluster.addrs.values().copied().collect();
        let identities = (0..GREEDY).map(|n| cluster.identity(&format!("client.greedy{n}")));
        let mons = cluster.addrs.iter().map(|(mon, addr)| (name(&format!("mon.{mon}")), *addr)).cycle();
        let crowd: Vec<_> = identities.zip(mons).collect();
        let (sent, (over, ended)) = (Arc::new(AtomicU64::new(0)), oneshot::channel::<()>());
        // Run the attack on a separate thread, because the test measures only the monitors' response time.
        let siege = std::thread::spawn({
            let sent = sent.clone();
            move || {
                let runtime =
                    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async move {
                    let mut greedy = tokio::task::JoinSet::new();
                    for (identity, mon) in crowd {
                        let endpoint =
                            Endpoint::bind(Config::new(identity, None)).await.expect("an endpoint");
                        greedy.spawn(be_greedy(Arc::new(endpoint), monitors.clone(), mon, sent.clone()));
                    }
                    // Ends when the sender is dropped.
                    let _ = ended.await;
                });
            }
        });
        while sent.load(Relaxed) < GREEDY as u64 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let before = sent.load(Relaxed);
        live_through(&cluster).await;
        let meanwhile = sent.load(Relaxed) - before;
        eprintln!("{meanwhile} requests of {LARGE_LEN} bytes meanwhile");
        assert!(meanwhile > GREEDY as u64, "the crowd is still there: {meanwhile}");
        drop(over);
        siege.join().expect("no panic");
    });
}
