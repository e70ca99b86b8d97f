//! A second protocol on the TCP port of an endpoint. Its clients must speak first, and not begin as TLS does.

use crate::sockets::{Place, Sockets};
use cairn_types::EntityKind;
use std::net::SocketAddr;
use std::pin::Pin;
use tokio::net::TcpStream;

/// First byte of a TLS connection: the record type of a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// Runs the handshake of the second protocol, and hands the socket on.
pub(super) type Greeter =
    Box<dyn Fn(TcpStream, SocketAddr) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// Counts a socket against the process-wide limit for clients until it is dropped.
#[derive(Debug)]
pub struct ClientPlace {
    _place: Place,
}

impl ClientPlace {
    /// Returns `None` if the limit is reached.
    pub fn take() -> Option<ClientPlace> {
        Sockets::of_process().place(EntityKind::Client).map(|_place| ClientPlace { _place })
    }
}

/// Waits for the first byte, and leaves it unread. Returns it unless it begins TLS.
pub(super) async fn first_byte(socket: &TcpStream) -> Option<u8> {
    let mut first = [0];
    (matches!(socket.peek(&mut first).await, Ok(1)) && first != [TLS_HANDSHAKE]).then_some(first[0])
}
