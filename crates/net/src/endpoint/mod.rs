//! Endpoints: one listening socket, outgoing and incoming connections.

mod accept;
mod connect;
mod handshakes;
#[cfg(test)]
mod helper_tests;
mod other;
#[cfg(test)]
mod tests;

pub use accept::Incoming;
pub use other::ClientPlace;

use crate::background::Background;
use crate::carrier::{quic, tcp};
use crate::config::{Carrier, Config};
use crate::connection::{Connection, EndpointGuard};
use crate::error::{BindError, ConnectError};
use crate::pki::{Expect, Identity};
use crate::receive::Receive;
use cairn_types::SocketAddrs;
use cairn_wire::LaneSet;
use cairn_wire::handshake::Offer;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, watch};

/// Opens and accepts connections, on the tokio runtime in which it was bound.
///
/// Dropping an endpoint closes its connections in an orderly way, without waiting for them.
pub struct Endpoint {
    core: Arc<Core>,
    local_addr: Option<SocketAddr>,
    incoming: Mutex<mpsc::Receiver<Incoming>>,
    closing: watch::Sender<bool>,
    /// Closes when the last connection and handshake has ended.
    ended: Mutex<mpsc::Receiver<()>>,
    /// `None` after the endpoint was closed.
    guard: parking_lot::Mutex<Option<EndpointGuard>>,
    /// Closes when the listening socket is closed.
    listening: parking_lot::Mutex<std::sync::mpsc::Receiver<()>>,
}

/// Maximum time to wait until the listening socket is closed. That normally takes microseconds.
const LISTENER_END_TIMEOUT: Duration = Duration::from_secs(1);

/// Data that handshakes in both directions need.
struct Core {
    config: Config,
    offer: Offer,
    quic: Option<quinn::Endpoint>,
    other: OnceLock<other::Greeter>,
}

impl Core {
    fn identity(&self) -> &Identity {
        &self.config.identity
    }
}

impl Endpoint {
    /// The configuration with which it was opened.
    pub fn config(&self) -> &Config {
        &self.core.config
    }

    /// Opens the sockets, and starts accepting connections if the configuration has a listening address.
    pub async fn bind(config: Config) -> Result<Endpoint, BindError> {
        Carrier::configured()?;
        let identity = &config.identity;
        let offer = Offer::ours(identity.fsid(), identity.name().clone(), config.incarnation);
        let (incoming_tx, incoming) = mpsc::channel(config.tuning.accept_queue_max.max(1));
        let (closing, closing_rx) = watch::channel(false);
        let (alive, ended) = mpsc::channel(1);
        let mut guard =
            EndpointGuard { closing: closing_rx, alive, background: None, helpers: config.helpers.clone() };
        let (listens, listening) = std::sync::mpsc::channel();
        let listen_error = |addr| move |source| BindError::Listen { addr, source };
        let (core, local_addr);
        match config.carrier {
            Carrier::Quic => {
                // One socket does: daemons also listen for TCP.
                let listen = config.listen.map(|addrs| addrs.first);
                let quic = quic::bind(listen, &config.tuning)?;
                local_addr = match listen {
                    Some(addr) => Some(quic.local_addr().map_err(listen_error(addr))?),
                    None => None,
                };
                core = Arc::new(Core { config, offer, quic: Some(quic.clone()), other: OnceLock::new() });
                if local_addr.is_some() {
                    accept::listen_quic(core.clone(), quic, incoming_tx, guard.clone());
                }
            }
            Carrier::Tcp | Carrier::PreferQuic => {
                let (mut listeners, mut first) = (Vec::new(), None);
                if let Some(addrs) = config.listen {
                    let background = Background::start("net-accept").map_err(listen_error(addrs.first))?;
                    {
                        // The listeners are registered with the current runtime, so the background runtime is
                        // entered first.
                        let _there = background.handle().enter();
                        for mut addr in addrs.all() {
                            // The system may have chosen the port.
                            addr.set_port(first.map_or(addr.port(), |first: SocketAddr| first.port()));
                            let listener = tcp::listen(addr).map_err(listen_error(addr))?;
                            let bound = listener.local_addr().map_err(listen_error(addr))?;
                            first.get_or_insert(bound);
                            listeners.push(listener);
                        }
                    }
                    guard.background = Some(Arc::new(background));
                }
                local_addr = first;
                let quic = match (config.carrier == Carrier::PreferQuic)
                    .then(|| quic::bind(first, &config.tuning))
                {
                    // The system chose the port for TCP, and another program may have it for UDP.
                    Some(Err(error @ BindError::Listen { .. })) => {
                        tracing::warn!(%error, "QUIC is not available; using TCP");
                        None
                    }
                    bound => bound.transpose()?,
                };
                core = Arc::new(Core { config, offer, quic: quic.clone(), other: OnceLock::new() });
                if let Some(quic) = quic.filter(|_| first.is_some()) {
                    accept::listen_quic(core.clone(), quic, incoming_tx.clone(), guard.clone());
                }
                for listener in listeners {
                    let (incoming, listens) = (incoming_tx.clone(), listens.clone());
                    accept::listen_tcp(core.clone(), listener, incoming, guard.clone(), listens);
                }
            }
        }
        Ok(Endpoint {
            core,
            local_addr,
            incoming: Mutex::new(incoming),
            closing,
            ended: Mutex::new(ended),
            guard: parking_lot::Mutex::new(Some(guard)),
            listening: parking_lot::Mutex::new(listening),
        })
    }

    /// Gives TCP connections that do not begin with TLS to `greet`; only the first call counts. It runs on the
    /// background thread, within the limits on the number and time of handshakes. So it must hand the socket on when
    /// the peer is authenticated, with a [`ClientPlace`].
    pub fn greet_others<F>(&self, greet: impl Fn(TcpStream, SocketAddr) -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let _ = self.core.other.set(Box::new(move |socket, addr| Box::pin(greet(socket, addr))));
    }

    /// Address on which the endpoint listens.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.local_addr
    }

    /// Certificate and key that the endpoint uses.
    pub fn identity(&self) -> &Identity {
        self.core.identity()
    }

    /// Connects to the peer `expect` at `addr`. Returns when the peer has accepted every lane. From then on
    /// its frames go to `receive`. If the peer has two addresses, the second is tried soon after the first.
    pub async fn connect(
        &self,
        addr: impl Into<SocketAddrs>,
        expect: &Expect,
        lanes: LaneSet,
        receive: Receive,
    ) -> Result<Connection, ConnectError> {
        let guard = self.guard.lock().clone().ok_or(ConnectError::EndpointClosed)?;
        connect::connect(&self.core, addr.into(), expect, lanes, receive, guard).await
    }

    /// Waits for the next incoming connection. It is authenticated but not yet accepted. Returns `None` if
    /// the endpoint is closed or does not listen.
    pub async fn accept(&self) -> Option<Incoming> {
        self.incoming.lock().await.recv().await
    }

    /// Runtime of the background thread that runs the handshakes. A connection stays there if
    /// [`Incoming::accept`] is called on it, which keeps its load off the caller's thread. `None` for QUIC
    /// and for endpoints that do not listen.
    pub fn background(&self) -> Option<Handle> {
        let guard = self.guard.lock();
        Some(guard.as_ref()?.background.as_ref()?.handle().clone())
    }

    /// Stops accepting, closes all connections in an orderly way and waits until the last has ended. Takes
    /// little longer than the close timeout at most.
    pub async fn close(&self) {
        self.guard.lock().take();
        self.closing.send_replace(true);
        // Drop the connections that were never accepted; each holds a copy of `alive`.
        self.incoming.lock().await.close();
        while self.incoming.lock().await.recv().await.is_some() {}
        let _ = self.ended.lock().await.recv().await;
        if let Some(quic) = &self.core.quic {
            quic.close(quic::CODE_DONE, b"");
            let _ = tokio::time::timeout(self.core.config.tuning.close_timeout, quic.wait_idle()).await;
        }
    }
}

impl Drop for Endpoint {
    /// Closes the listening socket, so that its port is free afterwards.
    fn drop(&mut self) {
        self.closing.send_replace(true);
        let _ = self.listening.get_mut().recv_timeout(LISTENER_END_TIMEOUT);
    }
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Endpoint({}", self.identity().name())?;
        match self.local_addr {
            Some(addr) => write!(f, " at {addr})"),
            None => f.write_str(")"),
        }
    }
}
