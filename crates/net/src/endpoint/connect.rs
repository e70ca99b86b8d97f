//! The connecting side.

use super::Core;
use crate::carrier::memory::setup::Invitation;
use crate::carrier::{Stream, quic, tcp};
use crate::config::Carrier;
use crate::connection::{Connection, EndpointGuard, Peer, ReadyLane, Rest, start};
use crate::error::{ConnectError, PeerRefusal, StrangerError};
use crate::pki::{AuthError, Expect, PeerId, tls};
use crate::probe::loses_large_packets;
use crate::race::first_of;
use crate::receive::Receive;
use aws_lc_rs::rand::SecureRandom;
use bytes::{Bytes, BytesMut};
use cairn_types::{Build, EntityKind, SocketAddrs};
use cairn_wire::handshake::{Handshake, Hello, SHARED_MEMORY, Welcome};
use cairn_wire::{Lane, LaneSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Longest wait for QUIC if TCP is tried as well. Only TCP reports that nothing listens, and QUIC's silence
/// must not hide that.
const QUIC_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects to a peer that may have two addresses. The first completed handshake counts.
pub(super) async fn connect(
    core: &Arc<Core>,
    addrs: SocketAddrs,
    expect: &Expect,
    lanes: LaneSet,
    receive: Receive,
    guard: EndpointGuard,
) -> Result<Connection, ConnectError> {
    let after = core.config.tuning.handshake_timeout;
    let attempt = async {
        let open = |(addr, carrier)| open(core.clone(), addr, carrier, expect.clone(), lanes, guard.clone());
        let ways: Vec<_> = match core.config.carrier {
            Carrier::PreferQuic => {
                let quic = core.quic.as_ref().map(|_| (addrs.first, Carrier::Quic));
                quic.into_iter().chain(addrs.all().map(|addr| (addr, Carrier::Tcp))).collect()
            }
            only => addrs.all().map(|addr| (addr, only)).collect(),
        };
        match ways[..] {
            [only] => open(only).await,
            _ => {
                // A handshake may fit through a path with a wrong MTU, and would win each time.
                let checked = |(addr, carrier): (SocketAddr, Carrier)| {
                    let (opened, has_other) = (open((addr, carrier)), addrs.second.is_some());
                    async move {
                        let reached = opened.await?;
                        if has_other && carrier == Carrier::Tcp && loses_large_packets(addr).await {
                            let source = io::Error::other("large packets are lost; check the MTU");
                            return Err(ConnectError::Unreachable { addr, source });
                        }
                        Ok(reached)
                    }
                };
                first_of(ways.into_iter().map(checked)).await.map_err(clearest)
            }
        }
    };
    let (addr, PeerId { name, key }, ready, quic) = tokio::time::timeout(after, attempt)
        .await
        .map_err(|_elapsed| ConnectError::TimedOut { addr: addrs.first, after })??;
    let mut peers = ready.iter().map(|(_, welcome)| welcome);
    let first = peers.next().expect("every connection has the control lane").clone();
    // The peer restarted while the lanes were being opened.
    if peers.any(|other| *other != first) {
        return Err(ConnectError::Lost { addr });
    }
    let peer = Peer {
        name,
        key,
        addr,
        incarnation: first.incarnation,
        version: first.version,
        features: first.features,
    };
    let ready = ready.into_iter().map(|(lane, _)| lane).collect();
    Ok(start(peer, ready, quic, &core.config.tuning, receive, guard))
}

pub(super) type Opened = Vec<(ReadyLane, Welcome)>;
/// A peer with the address at which it was reached, and its lanes.
type Reached = (SocketAddr, PeerId, Opened, Option<quinn::Connection>);

/// Opens the lanes to one address.
async fn open(
    core: Arc<Core>,
    addr: SocketAddr,
    carrier: Carrier,
    expect: Expect,
    lanes: LaneSet,
    guard: EndpointGuard,
) -> Result<Reached, ConnectError> {
    let (found, ready, quic) = match core.quic.as_ref().filter(|_| carrier == Carrier::Quic) {
        Some(endpoint) if core.config.carrier == Carrier::PreferQuic => {
            let after = QUIC_TIMEOUT;
            let attempt = tokio::time::timeout(after, connect_quic(&core, endpoint, addr, &expect, lanes));
            attempt.await.map_err(|_elapsed| ConnectError::TimedOut { addr, after })??
        }
        Some(endpoint) => connect_quic(&core, endpoint, addr, &expect, lanes).await?,
        None => {
            let (found, ready) = connect_tcp(&core, addr, &expect, lanes, &guard).await?;
            (found, ready, None)
        }
    };
    Ok((addr, found, ready, quic))
}

/// Returns the error that says most about the peer: an answer counts more than silence.
fn clearest(errors: Vec<ConnectError>) -> ConnectError {
    let weight = |error: &ConnectError| match error {
        _ if error.is_refusal() => 2,
        ConnectError::Refused { .. } => 1,
        _ => 0,
    };
    // Of several equal ones this is the first.
    errors.into_iter().rev().max_by_key(weight).expect("every attempt has failed")
}

/// Draws the random id that identifies the streams of one connection. Third parties cannot guess it.
fn draw_connection_id() -> [u8; 16] {
    let mut id = [0; 16];
    aws_lc_rs::rand::SystemRandom::new().fill(&mut id).expect("the system has entropy");
    id
}

pub(super) async fn connect_tcp(
    core: &Arc<Core>,
    addr: SocketAddr,
    expect: &Expect,
    lanes: LaneSet,
    guard: &EndpointGuard,
) -> Result<(PeerId, Opened), ConnectError> {
    let (connection, mut offer) = (draw_connection_id(), core.offer.clone());
    // Only the peer can tell whether it is on this machine: its address may lead elsewhere.
    let is_for_data = lanes.contains(Lane::Client)
        && offer.name.kind() != EntityKind::Osd
        && expect.kind() == Some(EntityKind::Osd);
    let invitation =
        (core.config.shares_memory && is_for_data).then(|| Invitation::new(&connection).ok()).flatten();
    if invitation.is_some() {
        offer.features |= SHARED_MEMORY;
    }
    let mut tasks = JoinSet::new();
    for lane in lanes.iter() {
        let hello = Hello { offer: offer.clone(), connection, lane, lanes, host: core.config.host.clone() };
        let (core, expect) = (core.clone(), expect.clone());
        let open = async move { open_tcp(&core, addr, expect, hello).await };
        match &guard.background {
            Some(background) => tasks.spawn_on(open, background.handle()),
            None => tasks.spawn(open),
        };
    }
    let mut opened = Vec::with_capacity(lanes.count());
    let mut peer: Option<PeerId> = None;
    while let Some(result) = tasks.join_next().await {
        let (found, mut ready, welcome) = result.expect("a handshake does not panic and is not aborted")?;
        ready.stream.move_here().map_err(|source| ConnectError::Unreachable { addr, source })?;
        if *peer.get_or_insert_with(|| found.clone()) != found {
            return Err(ConnectError::Lost { addr });
        }
        opened.push((ready, welcome));
    }
    if let Some(invitation) = invitation
        && let Some((ready, welcome)) = opened.iter_mut().find(|(ready, _)| ready.lane == Lane::Client)
        && welcome.features & SHARED_MEMORY != 0
    {
        take_memory(invitation, &mut ready.stream).await.map_err(|_| ConnectError::Lost { addr })?;
    }
    Ok((peer.expect("at least one lane"), opened))
}

/// Moves a lane to the memory that the peer has brought if that is possible, and tells the peer.
async fn take_memory(invitation: Invitation, stream: &mut Stream) -> io::Result<()> {
    let memory = invitation.take().inspect_err(|error| tracing::debug!(%error, "no shared memory"));
    stream.write_all(Bytes::from(vec![u8::from(memory.is_ok())])).await?;
    if let Ok(memory) = memory {
        stream.move_to(memory);
    }
    Ok(())
}

pub(super) async fn open_tcp(
    core: &Core,
    addr: SocketAddr,
    expect: Expect,
    hello: Hello,
) -> Result<(PeerId, ReadyLane, Welcome), ConnectError> {
    let socket = tcp::dial(addr).await.map_err(|source| match source.kind() {
        io::ErrorKind::ConnectionRefused => ConnectError::Refused { addr },
        _ => ConnectError::Unreachable { addr, source },
    })?;
    let (config, verifier) = tls::client(core.identity(), expect);
    let stream = tcp::client_tls(socket, config).await;
    let found = trusted(addr, verifier.outcome(), || match &stream {
        Err(error) => tls_error(addr, error),
        Ok(_) => ConnectError::Lost { addr },
    })?;
    let stream = stream.map_err(|error| tls_error(addr, &error))?;
    let mut stream = Stream::Tls(Box::new(stream));
    let lane = hello.lane;
    let (welcome, rest) = greet(addr, &mut stream, (hello, core.config.build.as_ref()), &found, |error| {
        tls_error(addr, &error)
    })
    .await?;
    Ok((found, ReadyLane { lane, stream, rest }, welcome))
}

/// Returns the authenticated peer, or the reason for not trusting it. If the peer showed no
/// certificate, returns the error from `otherwise`.
fn trusted(
    addr: SocketAddr,
    outcome: Option<Result<PeerId, AuthError>>,
    otherwise: impl FnOnce() -> ConnectError,
) -> Result<PeerId, ConnectError> {
    match outcome {
        Some(Ok(peer)) => Ok(peer),
        Some(Err(source)) => Err(ConnectError::Untrusted { addr, source }),
        None => Err(otherwise()),
    }
}

/// Converts an error of TLS over TCP.
fn tls_error(addr: SocketAddr, error: &io::Error) -> ConnectError {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::AlertReceived(alert)) => {
            ConnectError::NotTrusted { addr, reason: PeerRefusal::from(*alert) }
        }
        Some(other) => ConnectError::Stranger { addr, source: other.clone().into() },
        None => ConnectError::Lost { addr },
    }
}

/// Sends a hello on one lane and waits for the reply.
async fn greet(
    addr: SocketAddr,
    stream: &mut Stream,
    (hello, build): (Hello, Option<&Build>),
    found: &PeerId,
    io_error: impl Fn(io::Error) -> ConnectError,
) -> Result<(Welcome, Rest), ConnectError> {
    let mut buf = BytesMut::new();
    Handshake::Hello(hello).encode_with_build(build, &mut buf);
    // A peer that does not trust this side may have closed already. Its reason is read below.
    let _ = stream.write_all(buf.split().freeze()).await;
    loop {
        let answer = Handshake::decode_with_build(&mut buf)
            .map_err(|error| ConnectError::Stranger { addr, source: error.into() })?;
        match answer {
            Some((Handshake::Welcome(welcome), build)) if welcome.name == found.name => {
                let rest = Rest::new(build, buf);
                if rest.build.level.is_retired() {
                    return Err(ConnectError::Retired { addr, version: rest.build.version });
                }
                return Ok((welcome, rest));
            }
            Some((Handshake::Refusal(refusal), _)) => return Err(ConnectError::Denied { addr, refusal }),
            Some(_) => {
                return Err(ConnectError::Stranger { addr, source: StrangerError::OutOfPlace });
            }
            None => {
                if stream.read(&mut buf).await.map_err(&io_error)? == 0 {
                    return Err(ConnectError::Lost { addr });
                }
            }
        }
    }
}

pub(super) async fn connect_quic(
    core: &Arc<Core>,
    endpoint: &quinn::Endpoint,
    addr: SocketAddr,
    expect: &Expect,
    lanes: LaneSet,
) -> Result<(PeerId, Opened, Option<quinn::Connection>), ConnectError> {
    let (config, verifier) = tls::client(core.identity(), expect.clone());
    let config = quic::client_config(config, &core.config.tuning);
    let connecting = endpoint.connect_with(config, addr, "cairn").map_err(|error| match error {
        quinn::ConnectError::EndpointStopping => ConnectError::EndpointClosed,
        other => ConnectError::Unreachable { addr, source: io::Error::other(other) },
    })?;
    let connection = connecting.await;
    let found = trusted(addr, verifier.outcome(), || match &connection {
        Err(error) => quic_error(addr, error.clone(), core),
        Ok(_) => ConnectError::Lost { addr },
    })?;
    let connection = connection.map_err(|error| quic_error(addr, error, core))?;
    let lost = |error: Option<quinn::ConnectionError>| match error {
        Some(error) => quic_error(addr, error, core),
        None => ConnectError::Lost { addr },
    };
    let id = draw_connection_id();
    // All hellos must be sent before waiting for a reply: the peer replies when it has all lanes.
    let mut tasks = JoinSet::new();
    for lane in lanes.iter() {
        let hello =
            Hello { offer: core.offer.clone(), connection: id, lane, lanes, host: core.config.host.clone() };
        let (connection, found, build) = (connection.clone(), found.clone(), core.config.build.clone());
        tasks.spawn(async move {
            let streams = connection.open_bi().await.map_err(|_| ConnectError::Lost { addr })?;
            let mut stream = Stream::Quic(Box::new(quic::QuicStream::new(streams)));
            let answer =
                greet(addr, &mut stream, (hello, build.as_ref()), &found, |_| ConnectError::Lost { addr })
                    .await?;
            Ok::<_, ConnectError>((lane, stream, answer))
        });
    }
    let mut opened = Vec::with_capacity(lanes.count());
    while let Some(result) = tasks.join_next().await {
        match result.expect("a handshake does not panic and is not aborted") {
            Ok((lane, stream, (welcome, rest))) => opened.push((ReadyLane { lane, stream, rest }, welcome)),
            // The connection has a more precise reason than the stream.
            Err(ConnectError::Lost { .. }) => return Err(lost(connection.close_reason())),
            Err(other) => return Err(other),
        }
    }
    Ok((found, opened, Some(connection)))
}

/// Converts an error of QUIC.
fn quic_error(addr: SocketAddr, error: quinn::ConnectionError, core: &Core) -> ConnectError {
    use quinn::ConnectionError as Error;
    if let Some(alert) = quic::alert_of(&error) {
        return ConnectError::NotTrusted { addr, reason: PeerRefusal::from(alert) };
    }
    match error {
        Error::TimedOut => ConnectError::TimedOut { addr, after: core.config.tuning.handshake_timeout },
        Error::TransportError(_) | Error::VersionMismatch => {
            ConnectError::Stranger { addr, source: error.into() }
        }
        Error::LocallyClosed => ConnectError::EndpointClosed,
        _ => ConnectError::Lost { addr },
    }
}
