//! The accepting side: the TLS handshake, the hello, and the grouping of streams into connections.

use super::Core;
use super::handshakes::{Handshakes, Place};
use crate::carrier::memory::{self, MemoryStream};
use crate::carrier::{Stream, quic, tcp};
use crate::connection::{Connection, EndpointGuard, Peer, ReadyLane, Rest, start};
use crate::error::CloseReason;
use crate::pki::{PeerId, tls};
use crate::receive::Receive;
use crate::sockets::Sockets;
use bytes::{Buf, BytesMut};
use cairn_types::{Build, EntityName, HostName, KeyHash};
use cairn_wire::handshake::{
    Handshake, Hello, Offer, PROTOCOL_MAX, PROTOCOL_MIN, Refusal, RefusalCode, SHARED_MEMORY, Welcome,
};
use cairn_wire::{Lane, LaneSet};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// Pause after an accept that failed for lack of file descriptors or memory. The system does not signal when
/// they are available again.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Ensures that connections rejected for lack of file descriptors are logged only once.
static NO_PLACE: Once = Once::new();

/// An authenticated connection that waits to be accepted or refused. Dropping it closes the connection
/// without a reply.
pub struct Incoming {
    core: Arc<Core>,
    addr: SocketAddr,
    key: KeyHash,
    hello: Hello,
    welcome: Welcome,
    lanes: Vec<ReadyLane>,
    quic: Option<quinn::Connection>,
    guard: EndpointGuard,
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Incoming({} at {})", self.hello.offer.name, self.addr)
    }
}

impl Incoming {
    /// Name of the peer, from its certificate.
    pub fn name(&self) -> &EntityName {
        &self.hello.offer.name
    }

    /// Hash of the public key in its certificate.
    pub fn key(&self) -> KeyHash {
        self.key
    }

    /// Address of the peer.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Incarnation of the peer's process: larger after every start.
    pub fn incarnation(&self) -> u64 {
        self.hello.offer.incarnation
    }

    /// Host name of the peer, if it sent one.
    pub fn host(&self) -> Option<&HostName> {
        self.hello.host.as_ref()
    }

    /// Build of the peer.
    pub fn build(&self) -> &Build {
        &self.lanes[0].rest.build
    }

    /// Lanes that the peer requests.
    pub fn lanes(&self) -> LaneSet {
        self.hello.lanes
    }

    /// Accepts the connection. From now on its frames go to `receive`, on the runtime of the caller.
    pub async fn accept(mut self, receive: Receive) -> Result<Connection, CloseReason> {
        let tuning = &self.core.config.tuning;
        for lane in &mut self.lanes {
            lane.stream.move_here().map_err(CloseReason::of_io)?;
        }
        let is_invited = self.hello.offer.features & SHARED_MEMORY != 0 && self.core.config.shares_memory;
        let memory = is_invited.then(|| memory::setup::bring(&self.hello.connection).ok()).flatten();
        if memory.is_some() {
            self.welcome.features |= SHARED_MEMORY;
        }
        let mut buf = BytesMut::new();
        Handshake::Welcome(self.welcome.clone()).encode_with_build(self.core.config.build.as_ref(), &mut buf);
        let bytes = buf.freeze();
        let all = async {
            for lane in &mut self.lanes {
                lane.stream.write_all(bytes.clone()).await?;
            }
            match memory.zip(self.lanes.iter_mut().find(|ready| ready.lane == Lane::Client)) {
                Some((memory, ready)) => move_if_confirmed(ready, memory).await,
                None => Ok(()),
            }
        };
        tokio::time::timeout(tuning.handshake_timeout, all)
            .await
            .map_err(|_elapsed| CloseReason::Silent)?
            .map_err(CloseReason::of_io)?;
        let peer = Peer {
            name: self.hello.offer.name,
            key: self.key,
            addr: self.addr,
            incarnation: self.hello.offer.incarnation,
            version: self.welcome.version,
            features: self.welcome.features,
        };
        Ok(start(peer, self.lanes, self.quic, tuning, receive, self.guard))
    }

    /// Rejects the connection with a one-sentence explanation.
    pub async fn refuse(self, code: RefusalCode, text: impl Into<String>) {
        let refusal =
            Refusal { code, version_min: PROTOCOL_MIN, version_max: PROTOCOL_MAX, text: text.into() };
        let streams = self.lanes.into_iter().map(|lane| lane.stream).collect();
        say_no(streams, refusal, self.core.config.tuning.handshake_timeout).await;
    }
}

/// Moves a lane to shared memory if the client's next byte says that it has taken that.
async fn move_if_confirmed(ready: &mut ReadyLane, memory: MemoryStream) -> io::Result<()> {
    let inbox = &mut ready.rest.inbox;
    if inbox.is_empty() && ready.stream.read(inbox).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if inbox.get_u8() == 1 {
        ready.stream.move_to(memory);
    }
    Ok(())
}

/// Sends a refusal on every stream and waits, at most for `within`, until the peer has read it.
async fn say_no(streams: Vec<Stream>, refusal: Refusal, within: Duration) {
    let mut buf = BytesMut::new();
    Handshake::Refusal(refusal).encode(&mut buf);
    let bytes = buf.freeze();
    let all = async {
        for mut stream in streams {
            if stream.write_all(bytes.clone()).await.is_ok() {
                stream.linger().await;
            }
        }
    };
    let _ = tokio::time::timeout(within, all).await;
}

/// Connections of which some lanes are still missing, by peer and connection id.
type Halves = Mutex<BTreeMap<(PeerId, [u8; 16]), Half>>;

/// The lanes of one connection that have arrived so far.
struct Half {
    hello: Hello,
    lanes: Vec<ReadyLane>,
}

impl Half {
    /// Returns whether a lane with this hello belongs to this connection.
    fn takes(&self, hello: &Hello) -> bool {
        let first = &self.hello;
        hello.offer == first.offer
            && hello.connection == first.connection
            && hello.lanes == first.lanes
            && self.lanes.iter().all(|ready| ready.lane != hello.lane)
    }

    fn complete(&self) -> bool {
        self.lanes.len() == self.hello.lanes.count()
    }
}

/// State shared by the handshakes of one listener.
struct Listener {
    core: Arc<Core>,
    incoming: mpsc::Sender<Incoming>,
    guard: EndpointGuard,
    halves: Halves,
}

fn refuse(code: RefusalCode, text: String) -> Refusal {
    Refusal { code, version_min: PROTOCOL_MIN, version_max: PROTOCOL_MAX, text }
}

/// Reads the hello of a stream. Returns `None` if the peer sends anything else. Only peers with a certificate
/// of this cluster get here.
async fn read_hello(stream: &mut Stream, addr: SocketAddr) -> Option<(Hello, Rest)> {
    let mut buf = BytesMut::new();
    loop {
        match Handshake::decode_with_build(&mut buf) {
            Ok(Some((Handshake::Hello(hello), build))) => return Some((hello, Rest::new(build, buf))),
            Ok(None) => {}
            Ok(Some(_)) => {
                tracing::warn!(%addr, "a peer did not start with a hello");
                return None;
            }
            Err(error) => {
                tracing::warn!(%addr, %error, "no valid hello from a peer");
                return None;
            }
        }
        if stream.read(&mut buf).await.ok()? == 0 {
            return None;
        }
    }
}

impl Listener {
    /// Answers the hello of a peer with the certificate of `found`.
    fn agree(&self, hello: &Hello, found: &PeerId) -> Result<Welcome, Refusal> {
        if hello.offer.name != found.name {
            let text =
                format!("your certificate belongs to {found}, but your hello names {}", hello.offer.name);
            return Err(refuse(RefusalCode::IDENTITY, text));
        }
        let ours: &Offer = &self.core.offer;
        ours.answer(&hello.offer, [self.core.config.host.as_ref(), hello.host.as_ref()])
    }

    async fn hand_on(
        &self,
        (addr, key): (SocketAddr, KeyHash),
        half: Half,
        welcome: Welcome,
        quic: Option<quinn::Connection>,
    ) {
        let incoming = Incoming {
            core: self.core.clone(),
            addr,
            key,
            hello: half.hello,
            welcome,
            lanes: half.lanes,
            quic,
            guard: self.guard.clone(),
        };
        // This fails if the endpoint is closing, or if the accept queue stays full.
        let within = self.core.config.tuning.handshake_timeout;
        let _ = self.incoming.send_timeout(incoming, within).await;
    }

    async fn tcp_stream(self: Arc<Self>, socket: TcpStream, addr: SocketAddr, place: Place) {
        let within = self.core.config.tuning.handshake_timeout;
        let handshake = async {
            let first = super::other::first_byte(&socket).await;
            if first == Some(crate::probe::FILLER) {
                // The prober ends it with a reset.
                let _ = crate::probe::echo(socket).await;
                return None;
            }
            if let Some(greet) = self.core.other.get().filter(|_| first.is_some()) {
                tcp::tune(&socket).ok()?;
                greet(socket, addr).await;
                return None;
            }
            let (config, verifier) = tls::server(self.core.identity());
            match tcp::server_tls(socket, config).await {
                Ok(mut socket) => {
                    let found = verifier.outcome()?.ok()?;
                    let place = Sockets::of_process().place(found.name.kind());
                    let has_place = place.is_some();
                    place.into_iter().for_each(|place| socket.put_in(place));
                    let mut stream = Stream::Tls(Box::new(socket));
                    let (hello, rest) = read_hello(&mut stream, addr).await?;
                    Some((found, has_place, hello, stream, rest))
                }
                Err((error, mut socket)) => {
                    match verifier.outcome() {
                        Some(Err(reason)) => {
                            tracing::warn!(%addr, %reason, "untrusted certificate of a peer")
                        }
                        _ => tracing::debug!(%addr, %error, "TLS handshake failed"),
                    }
                    discard_until_end(&mut socket).await;
                    None
                }
            }
        };
        let Ok(Some((found, has_place, hello, stream, rest))) = tokio::time::timeout(within, handshake).await
        else {
            return;
        };
        // The peer is authenticated now. Its socket counts against the limit of its kind, no longer as a
        // handshake.
        drop(place);
        if !has_place {
            // Logged only once, because peers could fill the log otherwise.
            NO_PLACE.call_once(|| {
                tracing::warn!(peer = %found, "connections are rejected; raise the limit of open files (ulimit -n)");
            });
            let text = format!(
                "{} has reached its limit of connections from {}",
                self.core.offer.name,
                found.name.kind()
            );
            return say_no(vec![stream], refuse(RefusalCode::BUSY, text), within).await;
        }
        let welcome = match self.agree(&hello, &found) {
            Ok(welcome) => welcome,
            Err(refusal) => return say_no(vec![stream], refusal, within).await,
        };
        let key = (found, hello.connection);
        let ready = ReadyLane { lane: hello.lane, stream, rest };
        match self.join(&key, hello, ready) {
            Joined::Complete(half) => self.hand_on((addr, key.0.key), half, welcome, None).await,
            Joined::Refused(stream, refusal) => say_no(vec![stream], refusal, within).await,
            Joined::Waits => {}
            Joined::First => {
                // The other lanes arrive within this time or not at all.
                tokio::time::sleep(within).await;
                self.halves.lock().remove(&key);
            }
        }
    }

    fn join(&self, key: &(PeerId, [u8; 16]), hello: Hello, ready: ReadyLane) -> Joined {
        let mut halves = self.halves.lock();
        if let Some(half) = halves.get_mut(key) {
            if !half.takes(&hello) {
                let text = "this lane belongs to another connection".to_owned();
                return Joined::Refused(ready.stream, refuse(RefusalCode::LANES, text));
            }
            half.lanes.push(ready);
            if !half.complete() {
                return Joined::Waits;
            }
            return match halves.remove(key) {
                Some(half) => Joined::Complete(half),
                None => Joined::Waits,
            };
        }
        let half = Half { hello, lanes: vec![ready] };
        if half.complete() {
            return Joined::Complete(half);
        }
        if halves.len() >= self.core.config.tuning.handshakes_max {
            let text = "too many connection attempts; retry".to_owned();
            let stream = half.lanes.into_iter().next().expect("put in above").stream;
            return Joined::Refused(stream, refuse(RefusalCode::BUSY, text));
        }
        halves.insert(key.clone(), half);
        Joined::First
    }

    async fn quic_connection(self: Arc<Self>, incoming: quinn::Incoming, place: Place) {
        let within = self.core.config.tuning.handshake_timeout;
        let addr = incoming.remote_address();
        let handshake = async {
            let (config, verifier) = tls::server(self.core.identity());
            let config = Arc::new(quic::server_config(config, &self.core.config.tuning));
            let connection = match incoming.accept_with(config).ok()?.await {
                Ok(connection) => connection,
                Err(error) => {
                    match verifier.outcome() {
                        Some(Err(reason)) => {
                            tracing::warn!(%addr, %reason, "untrusted certificate of a peer")
                        }
                        _ => tracing::debug!(%addr, %error, "QUIC handshake failed"),
                    }
                    return None;
                }
            };
            let found = verifier.outcome()?.ok()?;
            let (mut half, mut agreed): (Option<Half>, Option<Welcome>) = (None, None);
            while half.as_ref().is_none_or(|half| !half.complete()) {
                let mut stream =
                    Stream::Quic(Box::new(quic::QuicStream::new(connection.accept_bi().await.ok()?)));
                let (hello, rest) = read_hello(&mut stream, addr).await?;
                let fits = half.as_ref().is_none_or(|half| half.takes(&hello));
                let welcome = self.agree(&hello, &found).and_then(|welcome| {
                    let text = "this lane belongs to another connection";
                    if fits { Ok(welcome) } else { Err(refuse(RefusalCode::LANES, text.into())) }
                });
                match welcome {
                    Ok(welcome) => agreed = Some(welcome),
                    Err(refusal) => {
                        say_no(vec![stream], refusal, within).await;
                        return None;
                    }
                }
                let ready = ReadyLane { lane: hello.lane, stream, rest };
                half.get_or_insert_with(|| Half { hello, lanes: Vec::new() }).lanes.push(ready);
            }
            Some((found.key, half?, agreed?, connection))
        };
        let done = tokio::time::timeout(within, handshake).await;
        drop(place);
        if let Ok(Some((key, half, welcome, connection))) = done {
            self.hand_on((addr, key), half, welcome, Some(connection)).await;
        }
    }
}

enum Joined {
    Complete(Half),
    /// The first of several lanes.
    First,
    Waits,
    Refused(Stream, Refusal),
}

/// Reads and discards bytes until the peer closes. Closing a socket with unread bytes resets it, and the peer
/// would not receive the alert that explains the failure. The caller must limit the time.
async fn discard_until_end(socket: &mut TcpStream) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut buf = [0; 1024];
    if socket.shutdown().await.is_ok() {
        while socket.read(&mut buf).await.is_ok_and(|len| len > 0) {}
    }
}

fn listener(
    core: Arc<Core>,
    incoming: mpsc::Sender<Incoming>,
    guard: EndpointGuard,
) -> (Arc<Listener>, Handshakes) {
    let places = core.config.tuning.handshakes_max.min(Sockets::of_process().handshakes_max());
    (Arc::new(Listener { core, incoming, guard, halves: Halves::default() }), Handshakes::new(places))
}

/// Runs `work` until it completes or the endpoint closes.
async fn until_closing(guard: EndpointGuard, work: impl Future<Output = ()>) {
    let EndpointGuard { mut closing, alive: _alive, background: _background, .. } = guard;
    tokio::select! {
        () = work => {}
        _ = closing.wait_for(|closing| *closing) => {}
    }
}

/// Starts a handshake in a new task if a place for it is free.
fn make<W: Future<Output = ()> + Send + 'static>(
    handshakes: &Handshakes,
    guard: &EndpointGuard,
    addr: SocketAddr,
    work: impl FnOnce(Place) -> W,
) {
    if let Some(place) = handshakes.admit(addr.ip(), Instant::now()) {
        let name = place.name();
        let task = tokio::spawn(until_closing(guard.clone(), work(place)));
        handshakes.started(name, task.abort_handle());
    }
}

/// Accepts TCP connections. `listens` is dropped when the listening socket is closed.
pub(super) fn listen_tcp(
    core: Arc<Core>,
    socket: TcpListener,
    incoming: mpsc::Sender<Incoming>,
    guard: EndpointGuard,
    listens: std::sync::mpsc::Sender<()>,
) {
    let (listener, handshakes) = listener(core, incoming, guard.clone());
    let background = guard.background.clone().expect("an endpoint that listens for TCP has one");
    let tasks = guard.clone();
    let accept = async move {
        let _listens = listens;
        let socket = socket;
        loop {
            match socket.accept().await {
                Ok((stream, addr)) => {
                    make(&handshakes, &tasks, addr, |place| listener.clone().tcp_stream(stream, addr, place));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    };
    background.handle().spawn(until_closing(guard, accept));
}

pub(super) fn listen_quic(
    core: Arc<Core>,
    endpoint: quinn::Endpoint,
    incoming: mpsc::Sender<Incoming>,
    guard: EndpointGuard,
) {
    // quinn accepts connections only if the endpoint has a server configuration. Each connection gets its own
    // configuration and verifier later.
    let (config, _) = tls::server(core.identity());
    endpoint.set_server_config(Some(quic::server_config(config, &core.config.tuning)));
    let (listener, handshakes) = listener(core, incoming, guard.clone());
    let tasks = guard.clone();
    tokio::spawn(until_closing(guard, async move {
        while let Some(incoming) = endpoint.accept().await {
            let addr = incoming.remote_address();
            make(&handshakes, &tasks, addr, |place| listener.clone().quic_connection(incoming, place));
        }
    }));
}
