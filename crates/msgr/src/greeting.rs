//! Drives a handshake. The endpoint limits its time.

use crate::socket::{Inbound, Outbound, open};
use bytes::BytesMut;
use cairn_ceph::connection::{Receiver, Sender};
use cairn_ceph::handshake::{Handshake, Need, Peer, Role};
use cairn_ceph::ticket::Grant;
use cairn_net::{ClientPlace, random_bytes};
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A connection whose client is not yet authenticated.
pub struct Greeting {
    socket: TcpStream,
    addr: SocketAddr,
    input: BytesMut,
    handshake: Handshake,
}

impl Greeting {
    /// Begins with a socket from which nothing has been read.
    pub fn new(socket: TcpStream, addr: SocketAddr, role: Role) -> Greeting {
        let handshake = Handshake::new(role, addr, random_bytes());
        Greeting { socket, addr, input: BytesMut::with_capacity(1 << 10), handshake }
    }

    /// Runs until the handshake needs something else than bytes; `None` if it has failed.
    pub async fn advance(&mut self) -> Option<Need> {
        loop {
            let need = self.handshake.advance(&mut self.input);
            self.socket.write_all(&self.handshake.output()).await.ok()?;
            match need {
                Ok(Need::Bytes) => self.socket.read_buf(&mut self.input).await.ok().filter(|len| *len > 0)?,
                Ok(need) => return Some(need),
                Err(fault) => {
                    // Anybody can cause this, so it must not fill the log.
                    tracing::debug!(addr = %self.addr, %fault, "a client of the Ceph protocol is refused");
                    linger(&mut self.socket).await;
                    return None;
                }
            };
        }
    }

    /// Answers [`Need::Grant`].
    pub fn grant(&mut self, grant: &Grant<'_>) {
        self.handshake.grant(grant);
    }

    /// Runs to the end. The connection takes messages of up to `len_max` bytes.
    pub async fn finish(mut self, len_max: usize) -> Option<Accepted> {
        self.advance().await?;
        let (peer, receiver, sender) = self.handshake.finish(len_max)?;
        let (socket, place) = (self.socket.into_std().ok()?, ClientPlace::take()?);
        Some(Accepted {
            peer,
            ip: self.addr.ip().to_canonical(),
            socket,
            input: self.input,
            receiver,
            sender,
            place,
        })
    }
}

/// Waits for the peer to close, since a reset could discard the last bytes sent.
async fn linger(socket: &mut TcpStream) {
    let _ = socket.shutdown().await;
    let _ = tokio::io::copy(&mut socket.take(64 << 10), &mut tokio::io::sink()).await;
}

/// An authenticated connection that belongs to no thread yet.
pub struct Accepted {
    /// Its client.
    pub peer: Peer,
    /// The client's address.
    pub ip: IpAddr,
    socket: std::net::TcpStream,
    input: BytesMut,
    receiver: Receiver,
    sender: Sender,
    place: ClientPlace,
}

impl Accepted {
    /// Opens it on the caller's runtime.
    pub fn open(self) -> Option<(Peer, Inbound, Outbound)> {
        let socket = TcpStream::from_std(self.socket).ok()?;
        let (inbound, outbound) = open(socket, self.input, self.receiver, self.sender, self.place);
        Some((self.peer, inbound, outbound))
    }
}
