//! The two directions of an open connection.

use bytes::{Buf, Bytes, BytesMut};
use cairn_ceph::Message;
use cairn_ceph::connection::{Received, Receiver, Sender};
use cairn_net::ClientPlace;
use cairn_net::polling::{self, Medium};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;

/// Size of a read while no large frame is arriving.
const READ_LEN: usize = 64 << 10;
/// Most memory that is set aside for bytes that are only announced.
const RESERVE_LEN_MAX: usize = 9 << 20;
/// Unsent bytes below which a connection has room.
const ROOM_LEN: usize = 4 << 20;
/// Unsent bytes at which a connection is given up. Its client sends its requests again.
const UNSENT_LEN_MAX: usize = 1 << 30;
const PIECES_PER_WRITE: usize = 64;

struct Queue {
    sender: Sender,
    pieces: VecDeque<Bytes>,
    /// Sum of the lengths of `pieces`.
    len: usize,
    is_closed: bool,
}

struct Shared {
    queue: Mutex<Queue>,
    /// Wakes the writer, which so sends all messages of one turn together.
    filled: Notify,
    /// Signals room, and the end.
    changed: Notify,
    _place: ClientPlace,
}

pub(crate) fn open(
    socket: TcpStream,
    input: BytesMut,
    receiver: Receiver,
    sender: Sender,
    place: ClientPlace,
) -> (Inbound, Outbound) {
    let queue = Mutex::new(Queue { sender, pieces: VecDeque::new(), len: 0, is_closed: false });
    let outbound =
        Outbound(Arc::new(Shared { queue, filled: Notify::new(), changed: Notify::new(), _place: place }));
    let (socket, write_half) = socket.into_split();
    tokio::spawn(outbound.clone().write(write_half));
    (Inbound { socket, input, receiver, outbound: outbound.clone(), heard: Instant::now() }, outbound)
}

/// The direction to the client.
#[derive(Clone)]
pub struct Outbound(Arc<Shared>);

impl Outbound {
    /// Queues a message, unless the connection is closed.
    pub fn send(&self, message: Message) {
        self.queue(|sender, pieces| sender.send(message, pieces));
    }

    fn queue(&self, encode: impl FnOnce(&mut Sender, &mut VecDeque<Bytes>)) {
        let Queue { sender, pieces, len, is_closed } = &mut *self.0.queue.lock();
        if !*is_closed {
            let before = pieces.len();
            encode(sender, pieces);
            *len += pieces.range(before..).map(Bytes::len).sum::<usize>();
            *is_closed = *len > UNSENT_LEN_MAX;
            self.0.filled.notify_one();
        }
    }

    /// Whether little is unsent.
    pub fn has_room(&self) -> bool {
        self.0.queue.lock().len < ROOM_LEN
    }

    /// Waits until little is unsent, or the connection is closed.
    pub async fn room(&self) {
        self.until(|queue| queue.is_closed || queue.len < ROOM_LEN).await;
    }

    /// Waits until the connection is closed.
    pub async fn closed(&self) {
        self.until(|queue| queue.is_closed).await;
    }

    async fn until(&self, holds: impl Fn(&Queue) -> bool) {
        loop {
            let changed = self.0.changed.notified();
            if holds(&self.0.queue.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Closes the connection. What is queued is still sent, as far as the system takes it at once.
    pub fn close(&self) {
        self.0.queue.lock().is_closed = true;
        self.0.filled.notify_one();
        self.0.changed.notify_waiters();
    }

    async fn write(self, socket: OwnedWriteHalf) {
        loop {
            let is_blocked = match self.flush(&socket) {
                _ if self.0.queue.lock().is_closed => break,
                Ok(()) => false,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => true,
                Err(_) => break,
            };
            tokio::select! {
                () = self.0.filled.notified() => {}
                _ = socket.writable(), if is_blocked => {}
            }
        }
        self.close();
        self.0.queue.lock().pieces.clear();
    }

    fn flush(&self, socket: &OwnedWriteHalf) -> io::Result<()> {
        let Queue { pieces, len, .. } = &mut *self.0.queue.lock();
        while !pieces.is_empty() {
            let slices: Vec<_> =
                pieces.iter().take(PIECES_PER_WRITE).map(|piece| IoSlice::new(piece)).collect();
            let mut written = socket.try_write_vectored(&slices)?;
            if *len >= ROOM_LEN {
                self.0.changed.notify_waiters();
            }
            *len -= written;
            while let Some(piece) = pieces.pop_front_if(|piece| piece.len() <= written) {
                written -= piece.len();
            }
            pieces.front_mut().into_iter().for_each(|piece| piece.advance(written));
        }
        Ok(())
    }
}

/// The direction from the client. Dropping it closes the connection.
pub struct Inbound {
    socket: OwnedReadHalf,
    input: BytesMut,
    receiver: Receiver,
    outbound: Outbound,
    heard: Instant,
}

impl Inbound {
    /// Waits for the next message, and answers keepalives meanwhile; `None` at the end. It may be cancelled.
    pub async fn next(&mut self) -> Option<Message> {
        while !self.outbound.0.queue.lock().is_closed {
            match self.receiver.receive(&mut self.input) {
                Ok(Some(Received::Message(message))) => return Some(message),
                Ok(Some(Received::Keepalive(stamp))) if self.outbound.has_room() => {
                    self.outbound.queue(|sender, pieces| sender.keepalive_ack(stamp, pieces));
                }
                Ok(Some(Received::Keepalive(_))) => {}
                Ok(None) => self.read().await,
                Err(fault) => {
                    let addr = self.socket.peer_addr().ok().map(tracing::field::display);
                    tracing::warn!(addr, %fault, "the connection of a client of the Ceph protocol is ended");
                    self.outbound.close();
                }
            }
        }
        None
    }

    async fn read(&mut self) {
        let missing = (self.receiver.wanted() - self.input.len()).min(RESERVE_LEN_MAX);
        if self.input.capacity() - self.input.len() < missing {
            self.input.reserve(missing.max(READ_LEN));
        }
        tokio::select! {
            biased;
            read = self.socket.read_buf(&mut self.input) => match read {
                Ok(1..) => self.heard = polling::heard(Medium::Socket),
                _ => self.outbound.close(),
            },
            () = self.outbound.closed() => {}
        }
    }

    /// Time since bytes last arrived.
    pub fn silent_for(&self) -> Duration {
        self.heard.elapsed()
    }
}

impl Drop for Inbound {
    fn drop(&mut self) {
        self.outbound.close();
    }
}
