//! Internal to cairn's daemons and commands, except for the items that `docs/reference/libraries.md` covers.
//!
//! Authenticated connections between cairn processes.
//!
//! An [`Endpoint`] uses the [`Identity`] that the cluster's CA issued to this process. It opens connections
//! to peers and accepts connections from them. Both sides always authenticate each other. A [`Connection`]
//! has up to three [lanes](cairn_wire::Lane) that carry [frames](cairn_wire::Frame). Each lane is ordered and
//! has its own bounded send queue. Received frames go to a [`Handler`] on the reading task or to a bounded
//! channel. TCP with TLS 1.3 and QUIC are available behind the same interface ([`Carrier`]). A client and an
//! OSD of the same machine move their data to shared memory by themselves.
//!
//! `docs/internals/format/wire.md` describes the wire format. [`clock`] has the time for the drivers of cores.

mod addresses;
mod background;
mod build;
mod carrier;
pub mod clock;
mod config;
mod connection;
mod endpoint;
mod error;
mod helpers;
mod lane;
pub mod pki;
pub mod polling;
mod probe;
mod queue;
mod race;
mod random;
mod receive;
mod runtime;
mod sockets;
mod speed;
mod stall;
mod ticks;
mod token;

pub use addresses::own_addresses;
pub use build::{announce, own_build};
pub use carrier::tcp::tune as tune_socket;
pub use config::{
    ACCEPT_QUEUE_MAX, CLOSE_TIMEOUT, Carrier, Config, HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, KEEP_ALIVE_INTERVAL,
    Listen, QuicMtu, SEND_COST_MIN, SEND_QUEUE_BYTES_MAX, SILENT_INTERVALS_MAX, STALLED_INTERVALS_MAX,
    Tuning, UDP_BUFFER_LEN, UNACKNOWLEDGED_MAX, host_name,
};
pub use connection::{Connection, Peer};
pub use endpoint::{ClientPlace, Endpoint, Incoming};
pub use error::{BindError, CloseReason, ConnectError, PeerRefusal, SendError, StrangerError, TrySendError};
pub use helpers::Helpers;
pub use pki::{
    AuthError, ClusterCa, Credentials, Expect, Fingerprint, Identity, IdentityError, NewKey, PeerId,
    PublicKey, Validity,
};
pub use probe::probe_path;
pub use race::first_of;
pub use random::{random_bytes, random_u64};
pub use receive::{Delivery, Handler, NotAdmitted, Receive};
pub use runtime::block_on;
pub use sockets::raise_open_files;
pub use speed::{SpeedError, answer_echo};
pub use token::{JoinToken, ParseJoinTokenError};
