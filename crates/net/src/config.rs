//! Settings of an endpoint, with all limits and timeouts.

use crate::endpoint::Endpoint;
use crate::error::BindError;
use crate::pki::Identity;
use cairn_types::{Build, HostName, SocketAddrs};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Transport protocol. Both ends of a connection must use the same one. Their port numbers are independent
/// (TCP and UDP).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Carrier {
    /// One TCP connection with TLS per lane. The default; see `docs/internals/network.md`.
    #[default]
    Tcp,
    /// One QUIC connection with a stream per lane.
    Quic,
    /// Listens for both on the same port number. Connects with QUIC, and with TCP if the peer does not answer
    /// that. So each process of a cluster can choose for itself.
    PreferQuic,
}

impl Carrier {
    /// The carrier that the environment variable `CAIRN_CARRIER` selects.
    pub(crate) fn configured() -> Result<Carrier, BindError> {
        Carrier::named(&std::env::var_os("CAIRN_CARRIER").unwrap_or_default().to_string_lossy())
    }

    pub(crate) fn named(name: &str) -> Result<Carrier, BindError> {
        match name.trim().to_ascii_lowercase().as_str() {
            "" | "tcp" => Ok(Carrier::Tcp),
            "quic" => Ok(Carrier::PreferQuic),
            _ => Err(BindError::Carrier { name: name.to_owned() }),
        }
    }
}

/// Configuration of an endpoint.
#[derive(Clone, Debug)]
pub struct Config {
    /// Certificate and key of this process.
    pub identity: Identity,
    /// Transport protocol.
    pub carrier: Carrier,
    /// Whether a client and an OSD of the same machine may move their client lane from TCP to shared memory.
    pub shares_memory: bool,
    /// Threads for the client lanes under a high load. The receivers of these are then called there.
    pub helpers: Option<std::sync::Arc<crate::Helpers>>,
    /// Addresses to listen on; with port 0 the system chooses a port. `None` for an endpoint that only connects.
    pub listen: Option<SocketAddrs>,
    /// Incarnation of this process: larger after every start. Peers receive it.
    pub incarnation: u64,
    /// Host name that peers receive.
    pub host: Option<HostName>,
    /// Build that peers receive. Without one, they take this process for release 0.1.1, and refuse it.
    pub build: Option<Build>,
    /// Limits and timeouts.
    pub tuning: Tuning,
}

impl Config {
    /// Returns the default configuration for `identity`, with the carrier of `CAIRN_CARRIER`.
    pub fn new(identity: Identity, listen: Option<SocketAddr>) -> Self {
        // `Endpoint::bind` reports an invalid setting.
        let (carrier, tuning) = (Carrier::configured().unwrap_or_default(), Tuning::default());
        let listen = listen.map(SocketAddrs::from);
        Config {
            identity,
            carrier,
            shares_memory: true,
            helpers: None,
            listen,
            incarnation: 0,
            host: host_name(),
            build: Some(crate::own_build()),
            tuning,
        }
    }
}

/// Where a daemon is reached, and where it listens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listen {
    /// Addresses that others use.
    pub published: SocketAddrs,
    /// Address to listen on instead, if the published ones only lead to it: with a forwarded port, or an address that
    /// moves between machines.
    pub bind: Option<IpAddr>,
}

impl From<SocketAddr> for Listen {
    fn from(addr: SocketAddr) -> Self {
        Listen { published: addr.into(), bind: None }
    }
}

impl Listen {
    /// Returns the addresses to listen on.
    pub fn sockets(&self) -> SocketAddrs {
        let bind = self.bind.map(|ip| SocketAddrs::from((ip, self.published.port())));
        bind.unwrap_or(self.published)
    }

    /// Returns the published addresses of an endpoint that listens on [`Listen::sockets`]. They have its port if the
    /// system chose that.
    pub fn published_by(&self, endpoint: &Endpoint) -> SocketAddrs {
        match endpoint.local_addr() {
            Some(local) if self.published.port() == 0 => self.published.ips().at(local.port()),
            _ => self.published,
        }
    }
}

/// Host name reported by the operating system; `None` if it is not a valid [`HostName`].
pub fn host_name() -> Option<HostName> {
    std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim_end().parse().ok()
}

/// Limits and timeouts of an endpoint and its connections.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tuning {
    /// Maximum time from the start of a connection attempt to the last welcome message.
    pub handshake_timeout: Duration,
    /// Time without sending after which a side sends a keep-alive. Above 500 ms it must be a multiple of that.
    pub keep_alive_interval: Duration,
    /// Number of keep-alive intervals without any received byte after which a peer is considered dead, for
    /// example because its process is stopped or a cable is cut.
    pub silent_intervals_max: u32,
    /// Time for which the peer's system may leave something on the control lane unacknowledged. Systems do that
    /// by themselves, however busy their processes are, so this peer has lost power or its network. Only for TCP.
    pub unacknowledged_max: Duration,
    /// Number of keep-alive intervals after which a connection is closed if a frame has begun to arrive but
    /// is still incomplete.
    pub stalled_intervals_max: u32,
    /// Maximum duration of an orderly close. After that the connection is aborted.
    pub close_timeout: Duration,
    /// Size of the send queue of a lane in bytes. Senders wait while it is full. A frame counts as at least
    /// [`SEND_COST_MIN`]. A frame larger than the queue is sent when the queue is empty.
    pub send_queue_bytes_max: usize,
    /// Maximum number of concurrent handshakes. When it is reached, source addresses share the places.
    pub handshakes_max: usize,
    /// Number of connections that may wait for [`Endpoint::accept`](crate::Endpoint::accept).
    pub accept_queue_max: usize,
    /// Requested size of the send and receive buffers of the QUIC socket, in bytes. A warning is logged if
    /// the system grants less.
    pub udp_buffer_len: usize,
    /// Packet size for QUIC.
    pub quic_mtu: QuicMtu,
}

/// Packet size for QUIC. `docs/internals/network.md` has measurements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuicMtu {
    /// Discovered by probing, up to 1,452 bytes, with segmentation offload. Works on any network.
    Usual,
    /// A fixed packet size in bytes that the whole path is known to support, at most
    /// [`QuicMtu::OFFLOAD_MAX`]. Uses segmentation offload, for which ten packets must fit into one send of
    /// 65,507 bytes.
    Jumbo(u16),
}

impl QuicMtu {
    /// Largest packet size that works with segmentation offload. With larger packets the system silently
    /// drops the whole send.
    pub const OFFLOAD_MAX: u16 = 6_500;
}

/// Default of [`Tuning::handshake_timeout`].
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Default of [`Tuning::keep_alive_interval`]. Together with [`SILENT_INTERVALS_MAX`], a stopped peer is
/// detected within 4 s, and with [`UNACKNOWLEDGED_MAX`] a machine without power within 1.5 s. A killed process
/// is detected at once, because its system closes its sockets.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// Default of [`Tuning::silent_intervals_max`].
pub const SILENT_INTERVALS_MAX: u32 = 6;
/// Default of [`Tuning::unacknowledged_max`]. Linux repeats what is unacknowledged after 200 ms and 600 ms, so
/// three packets in a row were lost.
pub const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(1);
/// Default of [`Tuning::stalled_intervals_max`]: enough for the largest frame at 5 Mbit/s.
pub const STALLED_INTERVALS_MAX: u32 = 60;
/// Default of [`Tuning::close_timeout`].
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Default of [`Tuning::send_queue_bytes_max`]: twice the largest payload.
pub const SEND_QUEUE_BYTES_MAX: usize = 32 << 20;
/// Minimum cost of a frame in the send queue, in bytes. It limits the number of small frames.
pub const SEND_COST_MIN: usize = 512;
/// Default of [`Tuning::handshakes_max`].
pub const HANDSHAKES_MAX: usize = 256;
/// Default of [`Tuning::accept_queue_max`].
pub const ACCEPT_QUEUE_MAX: usize = 64;
/// Default of [`Tuning::udp_buffer_len`].
pub const UDP_BUFFER_LEN: usize = 4 << 20;

impl Default for Tuning {
    fn default() -> Self {
        Tuning {
            handshake_timeout: HANDSHAKE_TIMEOUT,
            keep_alive_interval: KEEP_ALIVE_INTERVAL,
            silent_intervals_max: SILENT_INTERVALS_MAX,
            unacknowledged_max: UNACKNOWLEDGED_MAX,
            stalled_intervals_max: STALLED_INTERVALS_MAX,
            close_timeout: CLOSE_TIMEOUT,
            send_queue_bytes_max: SEND_QUEUE_BYTES_MAX,
            handshakes_max: HANDSHAKES_MAX,
            accept_queue_max: ACCEPT_QUEUE_MAX,
            udp_buffer_len: UDP_BUFFER_LEN,
            quic_mtu: QuicMtu::Usual,
        }
    }
}
