//! The TCP carrier: one socket with TLS 1.3 for each lane.

use super::tls::{Session, TlsStream};
use crate::sockets::Place;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls_pki_types::{DnsName, ServerName};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Number of connections that the system queues while no place for a handshake is free.
const BACKLOG: i32 = 1024;

/// Longest segment with which a path is tested: a jumbo frame.
pub(crate) const SEGMENT_LEN_MAX: usize = 9_216;

/// Bytes that fill one packet of a connection.
pub(crate) fn segment_len(socket: &impl AsFd) -> io::Result<usize> {
    Ok((SockRef::from(socket).tcp_mss()? as usize).min(SEGMENT_LEN_MAX))
}

/// The kernel's account of the segments that a socket has sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flight {
    /// Bytes that are not acknowledged, sent or not.
    pub queued_bytes: i32,
    /// Retransmission timeouts since the last progress. A peer that does not read causes none.
    pub timeouts: u8,
    /// Segments that were ever sent again.
    pub retransmitted: u32,
}

impl Flight {
    pub(crate) fn of(socket: &impl AsFd) -> io::Result<Flight> {
        // SAFETY: the struct has only integers, for which zero is valid.
        let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
        let (fd, mut len) = (socket.as_fd().as_raw_fd(), size_of_val(&info) as libc::socklen_t);
        // SAFETY: the descriptor is open, and the kernel writes at most `len` bytes.
        if unsafe {
            libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len)
        } != 0
        {
            return Err(io::Error::last_os_error());
        }
        let mut queued_bytes: libc::c_int = 0;
        // SAFETY: the descriptor is open, and this request writes one integer.
        if unsafe { libc::ioctl(fd, libc::TIOCOUTQ, &raw mut queued_bytes) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Flight { queued_bytes, timeouts: info.tcpi_retransmits, retransmitted: info.tcpi_total_retrans })
    }
}

/// An authenticated TLS socket.
pub(crate) struct TlsSocket {
    pub(super) stream: TlsStream<TcpStream>,
    /// Place of an accepted socket in the process-wide limit, held until the socket is closed.
    pub(super) place: Option<Place>,
}

impl TlsSocket {
    /// Counts the socket against the process-wide limit for accepted sockets.
    pub(crate) fn put_in(&mut self, place: Place) {
        self.place = Some(place);
    }

    /// Sets the time after which the system gives the connection up if what was sent is not acknowledged.
    pub(super) fn limit_unacknowledged(&mut self, time: Duration) -> io::Result<()> {
        SockRef::from(&*self.stream.socket_mut()).set_tcp_user_timeout(Some(time))
    }

    /// Bytes that fill one packet, if the connection leaves this machine.
    pub(super) fn path_segment_len(&mut self) -> Option<usize> {
        let socket = &*self.stream.socket_mut();
        let is_local = is_within_host(socket.local_addr().ok()?.ip(), socket.peer_addr().ok()?.ip());
        segment_len(socket).ok().filter(|_| !is_local)
    }

    /// Registers the socket with the caller's runtime instead of the one that ran the handshake. Otherwise
    /// every event would pass through another thread on its way to the lane.
    pub(super) fn move_here(&mut self) -> io::Result<()> {
        let socket = self.stream.socket_mut();
        let same = socket.as_fd().try_clone_to_owned()?;
        *socket = TcpStream::from_std(same.into())?;
        Ok(())
    }
}

impl From<TlsStream<TcpStream>> for TlsSocket {
    fn from(stream: TlsStream<TcpStream>) -> Self {
        TlsSocket { stream, place: None }
    }
}

pub(crate) fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    // Lets a restarted daemon bind its port while old connections of it linger.
    socket.set_reuse_address(true)?;
    if addr.is_ipv6() {
        socket.set_only_v6(!addr.ip().is_unspecified())?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Sets the options of a socket. Buffer sizes are left to the system, which adapts them to bandwidth and
/// delay; a fixed size would disable that.
///
/// # Errors
/// If the connection has ended.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    // Frames are already batched, so no write should wait for an acknowledgement.
    stream.set_nodelay(true)?;
    if is_within_host(stream.local_addr()?.ip(), stream.peer_addr()?.ip()) {
        // Nothing is congested here, and BBR would set a timer for each 64 KiB: a fifth of the time of a large read.
        // Every kernel has Reno. If a sandbox refuses it, the socket is only slower.
        let _ = SockRef::from(stream).set_tcp_congestion(b"reno");
    }
    SockRef::from(stream).set_keepalive(true)
}

/// Linux connects to an address of its own from that same address.
fn is_within_host(local: IpAddr, peer: IpAddr) -> bool {
    local == peer || peer.to_canonical().is_loopback()
}

pub(crate) async fn dial(addr: SocketAddr) -> io::Result<TcpStream> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    let stream = socket.connect(addr).await?;
    tune(&stream)?;
    Ok(stream)
}

pub(crate) async fn client_tls(stream: TcpStream, config: rustls::ClientConfig) -> io::Result<TlsSocket> {
    // Required by the API but unused: SNI is off, and the verifier checks the entity name instead.
    let name = ServerName::DnsName(DnsName::try_from("cairn").expect("a valid name"));
    let client = UnbufferedClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    TlsStream::handshake(stream, Session::Client(client))
        .await
        .map(TlsSocket::from)
        .map_err(|(error, _)| error)
}

/// Runs the server side of the TLS handshake. On failure it returns the socket, which must stay open until
/// the peer has received the alert.
pub(crate) async fn server_tls(
    stream: TcpStream,
    config: rustls::ServerConfig,
) -> Result<TlsSocket, (io::Error, TcpStream)> {
    if let Err(error) = tune(&stream) {
        return Err((error, stream));
    }
    match UnbufferedServerConnection::new(Arc::new(config)) {
        Ok(server) => TlsStream::handshake(stream, Session::Server(server)).await.map(TlsSocket::from),
        Err(error) => Err((io::Error::other(error), stream)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_within_the_host_is_not_paced() {
        let listener = listen("127.0.0.2:0".parse().unwrap()).unwrap();
        let dialled = dial(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        tune(&accepted).unwrap();
        for stream in [dialled, accepted] {
            assert!(SockRef::from(&stream).tcp_congestion().unwrap().starts_with(b"reno"));
        }
    }

    #[test]
    fn a_socket_to_another_host_keeps_the_congestion_control_of_the_system() {
        let within = |local: &str, peer: &str| is_within_host(local.parse().unwrap(), peer.parse().unwrap());
        assert!(within("10.0.0.1", "10.0.0.1") && within("::ffff:127.0.0.2", "::ffff:127.0.0.1"));
        assert!(!within("10.0.0.1", "10.0.0.2") && !within("fd00::1", "fd00::2"));
    }
}
