//! A common stream type for all carriers. Lanes do not depend on the carrier in any other way.

pub(crate) mod memory;
pub(crate) mod quic;
pub(crate) mod tcp;
mod tls;

use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// Size of a read in bytes while no large frame is arriving. The data of a frame keeps the memory of
/// everything that was read with it.
const READ_LEN: usize = 64 << 10;

/// The authenticated byte stream of one lane, in both directions.
pub(crate) enum Stream {
    /// A TCP connection of its own.
    Tls(Box<tcp::TlsSocket>),
    /// A bidirectional stream of a QUIC connection.
    Quic(Box<quic::QuicStream>),
    /// Shared memory, which has replaced a TCP connection within the machine.
    Memory(Box<memory::MemoryStream>),
}

impl Stream {
    /// Replaces the socket by shared memory.
    pub(crate) fn move_to(&mut self, mut memory: memory::MemoryStream) {
        if let Stream::Tls(socket) = self {
            memory.place = socket.place.take();
        }
        *self = Stream::Memory(Box::new(memory));
    }

    pub(crate) fn is_memory(&self) -> bool {
        matches!(self, Stream::Memory(_))
    }

    /// Reads available bytes and appends them to `buf`, which grows if it holds no part of a large frame.
    /// Returns 0 at the end of the stream.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut BytesMut) -> Poll<io::Result<usize>> {
        match self {
            Stream::Tls(socket) => {
                match ready!(socket.stream.poll_read(cx, buf)) {
                    // A peer that died sends no close_notify. The caller knows from the goodbye whether the
                    // stream may end here.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
                    other => Poll::Ready(other),
                }
            }
            Stream::Quic(stream) => stream.poll_read(cx, buf),
            Stream::Memory(stream) => stream.poll_read(cx, buf),
        }
    }

    /// Writes from the front of `out`, which must not be empty, and removes the written bytes.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut VecDeque<Bytes>,
    ) -> Poll<io::Result<()>> {
        match self {
            Stream::Tls(socket) => socket.stream.poll_write(cx, out),
            Stream::Quic(stream) => stream.poll_write(cx, out),
            Stream::Memory(stream) => stream.poll_write(cx, out),
        }
    }

    /// Passes everything written so far to the system.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Tls(socket) => socket.stream.poll_flush(cx),
            // The task of the QUIC connection sends by itself.
            Stream::Quic(_) | Stream::Memory(_) => Poll::Ready(Ok(())),
        }
    }

    /// Closes the sending direction. For QUIC, completes when the peer has received everything.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Tls(socket) => socket.stream.poll_shutdown(cx),
            Stream::Quic(stream) => stream.poll_shutdown(cx),
            Stream::Memory(stream) => {
                stream.shut_down();
                Poll::Ready(Ok(()))
            }
        }
    }

    /// Moves the stream to the caller's runtime.
    pub(crate) fn move_here(&mut self) -> io::Result<()> {
        match self {
            Stream::Tls(socket) => socket.move_here(),
            // The task of the QUIC connection does the waiting.
            Stream::Quic(_) | Stream::Memory(_) => Ok(()),
        }
    }

    /// Limits the time for which the peer's system may leave sent data unacknowledged. Must not be used where
    /// the peer may have to pause reading: a full receive buffer counts, too.
    pub(crate) fn limit_unacknowledged(&mut self, time: Duration) -> io::Result<()> {
        match self {
            Stream::Tls(socket) => socket.limit_unacknowledged(time),
            Stream::Quic(_) | Stream::Memory(_) => Ok(()),
        }
    }

    /// Bytes that fill one packet of a TCP connection to another machine. QUIC tests its packet size itself.
    pub(crate) fn path_segment_len(&mut self) -> Option<usize> {
        match self {
            Stream::Tls(socket) => socket.path_segment_len(),
            Stream::Quic(_) | Stream::Memory(_) => None,
        }
    }

    /// The state of what was sent over TCP. With QUIC all lanes share their packets, so none stalls alone.
    pub(crate) fn flight(&mut self) -> Option<tcp::Flight> {
        match self {
            Stream::Tls(socket) => tcp::Flight::of(socket.stream.socket_mut()).ok(),
            Stream::Quic(_) | Stream::Memory(_) => None,
        }
    }

    /// Writes all of `bytes` and flushes. For handshakes.
    pub(crate) async fn write_all(&mut self, bytes: Bytes) -> io::Result<()> {
        let mut out = VecDeque::from([bytes]);
        std::future::poll_fn(|cx| {
            while !out.is_empty() {
                ready!(self.poll_write(cx, &mut out))?;
            }
            self.poll_flush(cx)
        })
        .await
    }

    /// Reads more bytes and appends them to `buf`. For handshakes.
    pub(crate) async fn read(&mut self, buf: &mut BytesMut) -> io::Result<usize> {
        std::future::poll_fn(|cx| self.poll_read(cx, buf)).await
    }

    /// Closes the sending direction and waits until the peer closes its own. Otherwise a reset could discard
    /// the last bytes written. The caller must limit the time.
    pub(crate) async fn linger(&mut self) {
        let mut buf = BytesMut::new();
        if std::future::poll_fn(|cx| self.poll_shutdown(cx)).await.is_ok() {
            while self.read(&mut buf).await.is_ok_and(|len| len > 0) {
                buf.clear();
            }
        }
    }
}

/// Removes `len` bytes from the front of `out`.
fn consume(out: &mut VecDeque<Bytes>, mut len: usize) {
    while let Some(front) = out.front_mut() {
        if len < front.len() {
            front.advance(len);
            return;
        }
        len -= front.len();
        out.pop_front();
    }
}

/// Polls a future once and drops it. The future must not keep state between polls.
fn poll_once<F: Future>(future: F, cx: &mut Context<'_>) -> Poll<F::Output> {
    pin!(future).poll(cx)
}
