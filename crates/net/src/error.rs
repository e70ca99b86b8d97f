//! Errors of binding, connecting and sending, and the reasons for the end of a connection.

use crate::pki::AuthError;
use crate::receive::NotAdmitted;
use cairn_wire::handshake::{HandshakeError, Refusal, RefusalCode};
use cairn_wire::{Frame, FrameError, GoodbyeReason, Lane};
use rustls::AlertDescription;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Error from creating an endpoint.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The environment selects an unknown carrier.
    #[error("invalid CAIRN_CARRIER {name:?}: must be tcp or quic")]
    Carrier {
        /// Value of the variable.
        name: String,
    },
    /// The endpoint cannot listen on the address.
    #[error("cannot listen on {addr}: {source}{}", hint(source))]
    Listen {
        /// Requested address.
        addr: SocketAddr,
        /// Error of the system.
        source: io::Error,
    },
    /// QUIC cannot use this packet size.
    #[error("invalid QUIC packet size {mtu}: {why}")]
    Mtu {
        /// Configured packet size in bytes.
        mtu: u16,
        /// Limit that it violates.
        why: &'static str,
    },
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "; another process uses the port; stop it or choose another port",
        io::ErrorKind::AddrNotAvailable => "; this machine does not have the address",
        io::ErrorKind::PermissionDenied => "; ports below 1024 need privileges",
        _ => "",
    }
}

/// Error from opening a connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Nothing listens on the address: the process is not running.
    #[error("{addr} refuses connections; no process listens there")]
    Refused {
        /// Address of the peer.
        addr: SocketAddr,
    },
    /// The system cannot reach the address.
    #[error("cannot reach {addr}: {source}")]
    Unreachable {
        /// Address of the peer.
        addr: SocketAddr,
        /// Error of the system.
        source: io::Error,
    },
    /// The handshake did not complete in time.
    #[error("{addr} did not answer within {} ms", after.as_millis())]
    TimedOut {
        /// Address of the peer.
        addr: SocketAddr,
        /// Time waited.
        after: Duration,
    },
    /// This side does not trust the peer's certificate.
    #[error("{addr} is not trusted: {source}")]
    Untrusted {
        /// Address of the peer.
        addr: SocketAddr,
        /// Reason for the distrust.
        source: AuthError,
    },
    /// The peer does not trust this side's certificate.
    #[error("{addr} does not trust this side: {reason}")]
    NotTrusted {
        /// Address of the peer.
        addr: SocketAddr,
        /// Reason sent by the peer.
        reason: PeerRefusal,
    },
    /// The peer is authenticated and rejects the connection.
    #[error("{addr} rejected the connection: {}", refusal.text)]
    Denied {
        /// Address of the peer.
        addr: SocketAddr,
        /// Reason sent by the peer.
        refusal: Refusal,
    },
    /// The peer runs a release that this one does not work with.
    #[error(
        "{addr} runs cairn {version}, which is too old for this one; if it is of a running cluster, {}",
        cairn_types::Levels::WAY_FROM_RETIRED
    )]
    Retired {
        /// Address of the peer.
        addr: SocketAddr,
        version: String,
    },
    /// The TLS or QUIC handshake failed: the listener is not cairn, or uses the other carrier.
    #[error("{addr} is not a cairn process: {source}")]
    Stranger {
        /// Address of the peer.
        addr: SocketAddr,
        /// Error of the handshake.
        source: StrangerError,
    },
    /// The peer closed the connection during the handshake.
    #[error("{addr} closed the connection during the handshake")]
    Lost {
        /// Address of the peer.
        addr: SocketAddr,
    },
    /// This endpoint has been closed.
    #[error("this endpoint is closed")]
    EndpointClosed,
}

impl ConnectError {
    /// Returns whether the two sides are incompatible: a different cluster, name or release. Retrying is then
    /// useless until an operator changes something.
    pub fn is_refusal(&self) -> bool {
        match self {
            ConnectError::Untrusted { .. }
            | ConnectError::NotTrusted { .. }
            | ConnectError::Retired { .. } => true,
            ConnectError::Denied { refusal, .. } => {
                !matches!(refusal.code, RefusalCode::BUSY | RefusalCode::CLOSING)
            }
            _ => false,
        }
    }
}

/// Error from a listener that is not a cairn process or uses another carrier.
#[derive(Debug, thiserror::Error)]
pub enum StrangerError {
    /// The TLS handshake failed.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    /// The QUIC handshake failed.
    #[error(transparent)]
    Quic(#[from] quinn::ConnectionError),
    /// The data inside TLS is not a handshake message of cairn.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// The peer sent a handshake message that is not valid at this point.
    #[error("the peer's reply is not a handshake message")]
    OutOfPlace,
}

/// Reason for which the peer rejected this side's certificate, derived from its TLS alert.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerRefusal {
    /// Another cluster issued the certificate.
    OtherCluster,
    /// By the peer's clock, the certificate has expired or is not valid yet.
    Expired,
    /// The certificate is valid, but the peer expected another name.
    WrongName,
    /// Any other alert.
    Alert(AlertDescription),
}

impl From<AlertDescription> for PeerRefusal {
    fn from(alert: AlertDescription) -> Self {
        match alert {
            AlertDescription::UnknownCA => PeerRefusal::OtherCluster,
            AlertDescription::CertificateExpired => PeerRefusal::Expired,
            AlertDescription::AccessDenied => PeerRefusal::WrongName,
            other => PeerRefusal::Alert(other),
        }
    }
}

impl fmt::Display for PeerRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerRefusal::OtherCluster => f.write_str("this side's certificate belongs to another cluster"),
            PeerRefusal::Expired => f.write_str(
                "by the peer's clock, this side's certificate is not valid now; issue a new one or set the clocks",
            ),
            PeerRefusal::WrongName => f.write_str("it expected another name"),
            PeerRefusal::Alert(alert) => write!(f, "TLS alert {alert:?}"),
        }
    }
}

/// Error from queueing a frame.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SendError {
    /// The connection is closed or closing.
    #[error("the connection is closed")]
    Closed,
    /// The connection was opened without this lane.
    #[error("the connection has no {0} lane")]
    NoLane(Lane),
}

/// Error from queueing a frame without waiting.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TrySendError {
    /// The queue of the lane is full. Contains the frame.
    #[error("the send queue is full")]
    Full(Box<Frame>),
    /// The frame can never be sent on this connection.
    #[error(transparent)]
    Never(SendError),
}

/// Reason for the end of a connection. The receiver of its frames gets it once; any handle can ask for it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CloseReason {
    /// This side closed the connection in an orderly way.
    #[error("closed by this side ({0})")]
    Local(GoodbyeReason),
    /// The peer closed the connection in an orderly way.
    #[error("closed by the peer ({0})")]
    Peer(GoodbyeReason),
    /// The peer is gone: its process died, or its system reset the connection.
    #[error("lost: the peer's socket has closed")]
    Lost,
    /// The peer sent nothing, or left a frame incomplete, for too long.
    #[error("lost: no message from the peer within the timeout")]
    Silent,
    /// The peer's system has stopped to acknowledge what it is sent: it lost power or its network.
    #[error("lost: the peer's machine does not answer")]
    Unacknowledged,
    /// The system or TLS reported an error on the stream.
    #[error("failed: {0}")]
    Io(Arc<io::Error>),
    /// The peer sent an invalid frame.
    #[error("closed after an invalid frame on the {lane} lane: {error}")]
    Frame {
        /// Lane on which it arrived.
        lane: Lane,
        error: Arc<FrameError>,
    },
    /// The peer sent a frame that this side does not accept.
    #[error("closed because {0}")]
    NotAdmitted(NotAdmitted),
    /// The handler on this side panicked, or the channel for received frames was dropped.
    #[error("closed because the receiver on this side has ended")]
    ReceiverGone,
    /// This side aborted the connection.
    #[error("aborted by this side")]
    Aborted,
    /// The packets of a data lane do not arrive, although those of the control lane do.
    #[error("lost: the peer's machine does not acknowledge data")]
    Stalled,
}

impl CloseReason {
    /// Converts an error of the stream.
    pub(crate) fn of_io(error: io::Error) -> Self {
        use io::ErrorKind as Kind;
        match error.kind() {
            Kind::ConnectionReset
            | Kind::ConnectionAborted
            | Kind::BrokenPipe
            | Kind::NotConnected
            | Kind::UnexpectedEof => CloseReason::Lost,
            // From QUIC, which does not know whether the process or its machine is silent.
            Kind::TimedOut if error.raw_os_error().is_none() => CloseReason::Silent,
            // The last two if the system has noticed by other means that there is nobody.
            Kind::TimedOut | Kind::HostUnreachable | Kind::NetworkUnreachable => CloseReason::Unacknowledged,
            _ => CloseReason::Io(Arc::new(error)),
        }
    }
}
