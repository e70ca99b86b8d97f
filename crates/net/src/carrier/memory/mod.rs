//! The carrier between a client and an OSD of the same machine: a ring of shared memory for each direction
//! (`docs/internals/network.md`).
//!
//! A Unix socket wakes a side that sleeps, and tells when it has died. With an eventfd, which both would share, a client
//! could make the OSD's write block.

#[cfg(test)]
mod fuzzing;
mod ring;
pub(crate) mod setup;
#[cfg(test)]
mod tests;

use super::{READ_LEN, consume};
use crate::polling::{self, Medium, Source};
use crate::sockets::Place;
use bytes::{Bytes, BytesMut};
use memmap2::MmapRaw;
use ring::{HEADER_LEN, Reader, Ring, Writer};
use rustix::net::{RecvFlags, SendFlags};
use std::collections::VecDeque;
use std::io;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Sleep;

/// Bytes of data in a ring.
const RING_LEN: usize = 1 << 20;
const MEMORY_LEN: usize = 2 * (HEADER_LEN + RING_LEN);
/// Most bytes that are copied before the peer is told, so that both sides copy a large frame at the same time.
const STEP_LEN: usize = RING_LEN / 4;
/// Each byte on the socket is a new event, so they are read only this often. The socket holds some hundred.
const SLEEPS_PER_DRAIN: u32 = 16;
/// Interval at which the pages of an empty ring are freed. A machine has a thousand rings, and most are idle.
const FREE_AFTER: Duration = Duration::from_secs(10);

/// Which ring a side writes.
#[derive(Clone, Copy)]
enum Side {
    Client = 0,
    Server = 1,
}

pub(crate) struct MemoryStream {
    reader: Reader,
    writer: Writer,
    /// The reader's ring, for the poller.
    incoming: Arc<dyn Source>,
    doorbell: AsyncFd<UnixStream>,
    /// Times that the peer may have rung since the socket was read.
    sleeps: u32,
    is_peer_gone: bool,
    heard_at: Instant,
    /// Runs while the writer's ring has pages.
    freeing: Option<Pin<Box<Sleep>>>,
    /// That of the socket which this stream replaces.
    pub(crate) place: Option<Place>,
}

impl Source for Ring {
    fn is_ready(&self) -> bool {
        self.has_news()
    }
}

impl MemoryStream {
    fn new(side: Side, memory: MmapRaw, doorbell: UnixStream) -> io::Result<MemoryStream> {
        let memory = Arc::new(memory);
        let ring = |number: usize| Ring::new(memory.clone(), number * (HEADER_LEN + RING_LEN), RING_LEN);
        let (outgoing, incoming) = (ring(side as usize), ring(1 - side as usize));
        Ok(MemoryStream {
            reader: Reader::new(incoming.clone()),
            writer: Writer::new(outgoing),
            incoming: Arc::new(incoming),
            // SAFETY: the socket is owned, so it stays open while it is registered.
            doorbell: unsafe { AsyncFd::register_with_interest(doorbell, Interest::READABLE) }?,
            sleeps: 0,
            is_peer_gone: false,
            heard_at: Instant::now(),
            freeing: None,
            place: None,
        })
    }

    /// See [`super::Stream::poll_read`].
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        inbox: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        let mut available = self.reader.available()?;
        if available == Some(0) {
            if polling::watch(&self.incoming, self.heard_at, cx) {
                self.sleeps = self.sleeps.saturating_sub(self.reader.withdraw_sleep().into());
                return Poll::Pending;
            }
            self.free_pages_when_due(cx);
            self.sleeps += u32::from(self.reader.announce_sleep());
            self.listen(cx)?;
            available = self.reader.available()?;
        }
        let available = match available {
            Some(0) if !self.is_peer_gone => return Poll::Pending,
            Some(0) | None => return Poll::Ready(Ok(0)),
            Some(len) => len,
        };
        // Growing the inbox would copy the part of a frame that it has.
        let space = inbox.capacity() - inbox.len();
        let most = if inbox.is_empty() || space == 0 { space.max(READ_LEN) } else { space };
        let len = available.min(most).min(STEP_LEN);
        if self.reader.read(len, inbox) {
            self.ring();
        }
        self.heard_at = polling::heard(Medium::Memory);
        Poll::Ready(Ok(len))
    }

    /// See [`super::Stream::poll_write`].
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut VecDeque<Bytes>,
    ) -> Poll<io::Result<()>> {
        let mut room = self.writer.room()?;
        if room == 0 {
            self.sleeps += u32::from(self.writer.announce_sleep());
            self.listen(cx)?;
            room = self.writer.room()?;
        }
        if self.is_peer_gone {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if room == 0 {
            return Poll::Pending;
        }
        room = room.min(STEP_LEN);
        while let Some(front) = out.front().filter(|_| room > 0) {
            let len = front.len().min(room);
            self.writer.write(&front[..len]);
            room -= len;
            consume(out, len);
        }
        if self.writer.publish() {
            self.ring();
        }
        if self.freeing.is_none() {
            self.freeing = Some(Box::pin(tokio::time::sleep(FREE_AFTER)));
            self.free_pages_when_due(cx);
        }
        Poll::Ready(Ok(()))
    }

    /// Closes the sending direction.
    pub(super) fn shut_down(&mut self) {
        if self.writer.close() {
            self.ring();
        }
    }

    fn ring(&self) {
        // It fails only for a peer that is gone, or that never reads.
        let _ = rustix::net::send(self.doorbell.get_ref(), &[0], SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    }

    /// Has the task woken when the peer rings or dies.
    fn listen(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.sleeps >= SLEEPS_PER_DRAIN {
            self.sleeps = 0;
            let _ = rustix::net::recv(self.doorbell.get_ref(), &mut [0; 256], RecvFlags::DONTWAIT);
            // The event of a byte that has just come is lost with it, and it may have been for the other direction.
            cx.waker().wake_by_ref();
        }
        while !self.is_peer_gone
            && let Poll::Ready(mut rung) = self.doorbell.poll_read_ready(cx)?
        {
            self.is_peer_gone = rung.ready().is_read_closed();
            rung.clear_ready();
        }
        Ok(())
    }

    fn free_pages_when_due(&mut self, cx: &mut Context<'_>) {
        while self.freeing.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready()) {
            self.freeing = (!self.writer.free_pages()).then(|| Box::pin(tokio::time::sleep(FREE_AFTER)));
        }
    }
}
