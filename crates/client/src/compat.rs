//! Adapters for programs that were written for release 8da68bb. New programs need none of them.
//!
//! Deprecated methods of [`ObjectIo`](crate::ObjectIo) are in that trait, and the former interface of the state
//! machine is [`core::Core`](crate::core::Core).

use crate::Client;
use crate::image::{Chunk, Destination, Piece, Pipe, Source};
use cairn_types::EntityAddr;
use std::io::{self, Cursor, SeekFrom};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::time::Duration;
use tokio::fs::File;
use tokio::io::{
    AsyncRead, AsyncSeekExt, AsyncWriteExt, BufReader, Chain, DuplexStream, Empty, Stdin, Stdout, Take,
};
use tokio::net::{TcpStream, UnixStream};

/// Default duration of a blocklist entry in 8da68bb: one hour.
#[deprecated(note = "use `FENCE_DURATION`, which is 12 hours")]
pub const BLOCKLIST_DURATION: Duration = Duration::from_secs(3600);

impl Client {
    /// Returns this machine's address on the route to the monitors, with port 0 and the session number as nonce.
    /// Without a route, the IP address is unspecified.
    #[deprecated(note = "use `Client::session`: addresses do not identify clients")]
    pub fn addr(&self) -> EntityAddr {
        let mut monitors = self.monitors().iter().flat_map(|addrs| addrs.all());
        addr_of(monitors.find_map(|monitor| own_ip(monitor).ok()), self.session())
    }
}

pub(crate) fn addr_of(ip: Option<IpAddr>, session: u64) -> EntityAddr {
    EntityAddr { socket: (ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), 0).into(), nonce: session }
}

/// Asks the kernel for the source address of packets to `peer`. Nothing is sent.
fn own_ip(peer: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(peer)?;
    Ok(socket.local_addr()?.ip())
}

/// What [`import`](crate::image::import) reads: a [`Source`], or one of tokio's common readers. Wrap other readers
/// in a [`Pipe`].
pub trait Input: Send {
    /// Returns the next chunk. The previous one ended at `offset`, which a reader does not know.
    fn chunk_after(&mut self, offset: u64) -> impl Future<Output = io::Result<Option<Chunk>>> + Send;
}

impl<S: Source> Input for S {
    fn chunk_after(&mut self, _offset: u64) -> impl Future<Output = io::Result<Option<Chunk>>> + Send {
        self.next()
    }
}

/// One implementation for every `AsyncRead` would overlap with that for every `Source`.
macro_rules! readers {
    ($([$($generics:tt)*] $reader:ty,)*) => {$(
        impl<$($generics)*> Input for $reader {
            async fn chunk_after(&mut self, offset: u64) -> io::Result<Option<Chunk>> {
                Ok(Pipe::new(self).next().await?.map(|chunk| Chunk { offset, ..chunk }))
            }
        }
    )*};
}

readers! {
    [] File,
    [] Stdin,
    [] Empty,
    [] TcpStream,
    [] UnixStream,
    [] DuplexStream,
    [] &[u8],
    [] Box<dyn AsyncRead + Unpin + Send + '_>,
    [] Pin<Box<dyn AsyncRead + Send + '_>>,
    [T: AsRef<[u8]> + Unpin + Send] Cursor<T>,
    [R: AsyncRead + Unpin + Send] BufReader<R>,
    [R: AsyncRead + Unpin + Send] Take<R>,
    [A: AsyncRead + Unpin + Send, B: AsyncRead + Unpin + Send] Chain<A, B>,
}

/// What [`export`](crate::image::export) writes to: a [`Destination`], a new file, or the standard output.
///
/// A file is no `Destination` itself, because `file.write(…)` would then be ambiguous.
pub trait Output: Send {
    /// As [`Destination::write`].
    fn write_piece(&mut self, piece: Piece) -> impl Future<Output = io::Result<()>> + Send;

    /// As [`Destination::end`].
    fn end_pieces(&mut self) -> impl Future<Output = io::Result<()>> + Send;
}

impl<D: Destination> Output for D {
    fn write_piece(&mut self, piece: Piece) -> impl Future<Output = io::Result<()>> + Send {
        self.write(piece)
    }

    fn end_pieces(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        self.end()
    }
}

/// Zeros become holes. The caller sets the file's length, since it may end with a hole.
impl Output for File {
    async fn write_piece(&mut self, piece: Piece) -> io::Result<()> {
        match piece {
            Piece::Data(data) => self.write_all(&data).await,
            Piece::Zero(len) => {
                self.seek(SeekFrom::Current(len.try_into().map_err(io::Error::other)?)).await.map(drop)
            }
        }
    }

    async fn end_pieces(&mut self) -> io::Result<()> {
        self.flush().await
    }
}

impl Output for Stdout {
    async fn write_piece(&mut self, piece: Piece) -> io::Result<()> {
        Pipe::new(self).write(piece).await
    }

    async fn end_pieces(&mut self) -> io::Result<()> {
        self.flush().await
    }
}
