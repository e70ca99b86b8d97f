//! TLS 1.3 over a socket.
//!
//! Records are read into a buffer of the thread, and decrypted from there into the reader's memory. What is sent is
//! encrypted into another buffer of the thread and written with one system call. A stream itself keeps only what is
//! incomplete (`docs/internals/network.md`).

mod buffer;
mod records;
mod session;
#[cfg(test)]
mod tests;

pub(super) use session::Session;

use super::{READ_LEN, consume};
use buffer::{BUFFERS, Buffers, DATA_LEN_MAX};
use bytes::{Buf, Bytes, BytesMut};
use records::{OVERHEAD_MAX, Records, alert_for, first_record};
use rustls::AlertDescription;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream of data over the socket `S`.
pub(super) struct TlsStream<S> {
    socket: S,
    records: Records,
    /// Beginning of a record whose rest has not arrived.
    partial: Vec<u8>,
    /// Decrypted data for which the reader had no space.
    unread: BytesMut,
    /// Encrypted records that the socket has not accepted yet.
    unsent: BytesMut,
    /// Error of TLS. Nothing can be received or sent after it.
    error: Option<rustls::Error>,
    /// Whether this side has sent an alert, which is its last record.
    write_closed: bool,
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream<S> {
    /// Runs the handshake. On failure it returns the socket, to which the alert for the peer was written.
    pub(super) async fn handshake(mut socket: S, session: Session) -> Result<Self, (io::Error, S)> {
        let (records, rest) = match session.handshake(&mut socket).await {
            Ok(done) => done,
            Err(error) => return Err((error, socket)),
        };
        let (partial, unread, unsent) = Default::default();
        let mut stream =
            TlsStream { socket, records, partial, unread, unsent, error: None, write_closed: false };
        stream.process(&rest, &mut BytesMut::new());
        Ok(stream)
    }

    pub(super) fn socket_mut(&mut self) -> &mut S {
        &mut self.socket
    }

    /// Reads available data and appends it to `inbox`. Returns 0 after a close_notify. If the socket ends
    /// without one, the error has the kind `UnexpectedEof`.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        inbox: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        let start = inbox.len();
        loop {
            if inbox.len() > start {
                return Poll::Ready(Ok(inbox.len() - start));
            }
            if !self.unread.is_empty() {
                inbox.reserve(1);
                let len = self.unread.len().min(inbox.capacity() - start);
                inbox.extend_from_slice(&self.unread[..len]);
                self.unread.advance(len);
                continue;
            }
            if self.records.is_closed {
                return Poll::Ready(Ok(0));
            }
            if let Some(error) = self.error.clone() {
                let _ = self.poll_flush(cx); // the alert
                return Poll::Ready(Err(invalid(error)));
            }
            ready!(self.receive(cx, inbox))?;
        }
    }

    /// Reads once from the socket and decrypts all complete records.
    fn receive(&mut self, cx: &mut Context<'_>, inbox: &mut BytesMut) -> Poll<io::Result<()>> {
        BUFFERS.with_borrow_mut(|Buffers { received, .. }| {
            let received = received.get();
            let start = self.partial.len();
            let space = inbox.capacity() - inbox.len();
            let end = (start + space.max(READ_LEN)).min(received.len());
            let mut buf = ReadBuf::new(&mut received[start..end]);
            ready!(Pin::new(&mut self.socket).poll_read(cx, &mut buf))?;
            let len = start + buf.filled().len();
            if len == start {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            received[..start].copy_from_slice(&self.partial);
            // Growing the inbox can copy it. That is not worth it if it has the first part of a large frame.
            if inbox.len() <= READ_LEN {
                inbox.reserve(len);
            }
            self.process(&received[..len], inbox);
            Poll::Ready(Ok(()))
        })
    }

    /// Decrypts the complete records, and keeps the rest or the error.
    fn process(&mut self, received: &[u8], inbox: &mut BytesMut) {
        self.partial.clear();
        if let Err(error) = self.decrypt(received, inbox) {
            alert_for(&error).into_iter().for_each(|alert| self.send_alert(alert));
            self.error = Some(error);
        }
    }

    fn decrypt(&mut self, mut received: &[u8], inbox: &mut BytesMut) -> Result<(), rustls::Error> {
        while !self.records.is_closed
            && let Some((record, space)) = first_record(received)?
        {
            let fits = self.unread.is_empty() && space <= inbox.capacity() - inbox.len();
            let target = if fits { &mut *inbox } else { &mut self.unread };
            target.reserve(space);
            // SAFETY: the memory was just reserved. The cipher fills all of it before any of it is read.
            let out = unsafe {
                std::slice::from_raw_parts_mut(target.spare_capacity_mut().as_mut_ptr().cast(), space)
            };
            let len = self.records.open(record, out)?;
            // SAFETY: these bytes are the front of `out`.
            unsafe { target.set_len(target.len() + len) };
            received = &received[record.len()..];
        }
        self.partial.extend_from_slice(received);
        Ok(())
    }

    fn send_alert(&mut self, alert: AlertDescription) {
        let mut record = [0; OVERHEAD_MAX];
        if !std::mem::replace(&mut self.write_closed, true)
            && self.error.is_none()
            && let Ok(len) = self.records.seal_alert(alert, &mut record)
        {
            self.unsent.extend_from_slice(&record[..len]);
        }
    }

    /// Encrypts data from the front of `chunks`, removes it there and sends it. What the socket does not
    /// accept is kept, and nothing more is taken until it is sent.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut VecDeque<Bytes>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_flush(cx))?;
        if let Some(error) = &self.error {
            return Poll::Ready(Err(invalid(error.clone())));
        }
        if self.write_closed {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        }
        BUFFERS.with_borrow_mut(|Buffers { data, encrypted, .. }| {
            let (encrypted, mut len) = (encrypted.get(), 0);
            while encrypted.len() - len >= DATA_LEN_MAX + OVERHEAD_MAX
                && let Some(data) = next_data(chunks, data.get())
            {
                let (sealed, data_len) = (self.records.seal(data, &mut encrypted[len..]), data.len());
                len += sealed.map_err(|error| invalid(self.error.insert(error).clone()))?;
                consume(chunks, data_len);
            }
            let mut records = &encrypted[..len];
            if self.unsent.is_empty()
                && !records.is_empty()
                && let Poll::Ready(sent) = Pin::new(&mut self.socket).poll_write(cx, records)
            {
                records = &records[sent?..];
            }
            self.unsent.extend_from_slice(records);
            Poll::Ready(Ok(()))
        })
    }

    /// Passes everything written so far to the system.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let len = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.unsent))?;
            if len == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent.advance(len);
            if self.unsent.is_empty() {
                self.unsent = BytesMut::new();
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends a close_notify and closes the sending direction of the socket.
    pub(super) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send_alert(AlertDescription::CloseNotify);
        ready!(self.poll_flush(cx))?;
        match ready!(Pin::new(&mut self.socket).poll_shutdown(cx)) {
            // The peer has closed the connection already.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Poll::Ready(Ok(())),
            result => Poll::Ready(result),
        }
    }
}

/// Returns the data for the next record. It is collected in `data` if it comes from several chunks.
fn next_data<'a>(chunks: &'a VecDeque<Bytes>, data: &'a mut [u8]) -> Option<&'a [u8]> {
    let front = chunks.front()?;
    // A record of its own for a frame's header lets each record of the payload be encrypted from where it is.
    if front.len() >= data.len() || chunks.get(1).is_none_or(|next| next.len() >= data.len()) {
        return Some(&front[..front.len().min(data.len())]);
    }
    let mut record_len = 0;
    for chunk in chunks {
        let len = chunk.len().min(data.len() - record_len);
        data[record_len..][..len].copy_from_slice(&chunk[..len]);
        record_len += len;
        if record_len == data.len() {
            break;
        }
    }
    Some(&data[..record_len])
}
