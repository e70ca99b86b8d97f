//! The socket of a session. It is always read, so an initiator that sends before it reads cannot deadlock.

use crate::outbox::{Outbox, SLICES_MAX};
use bytes::BytesMut;
use cairn_iscsi::pdu::{Digests, Pdu};
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Size of a read buffer in bytes. Small writes in the same buffer share its memory.
const READ_LEN: usize = 256 << 10;
/// Least free space for a read, in bytes.
const READ_LEN_MIN: usize = 16 << 10;
/// Unsent bytes at which a session begins no further command.
const CONGESTED_BYTES: u64 = 4 << 20;
/// Unsent bytes that commands cannot cause. Only a flood of pings does.
const BACKLOG_MAX: u64 = 64 << 20;

pub struct Reader {
    pub half: OwnedReadHalf,
    pub input: BytesMut,
}

impl Reader {
    /// `needed` bytes complete the next PDU.
    pub async fn read(&mut self, needed: usize) -> io::Result<()> {
        if self.input.capacity() - self.input.len() < needed.max(READ_LEN_MIN) {
            self.input.reserve(needed.max(READ_LEN));
        }
        match self.half.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

pub struct Connection {
    pub initiator: String,
    pub digests: Digests,
    pub writer: Arc<OwnedWriteHalf>,
    pub outbox: Outbox,
    /// Whether it waits until the socket takes more.
    pub is_blocked: bool,
    pub is_congested: bool,
}

impl Connection {
    pub fn push(&mut self, pdu: Pdu) {
        pdu.put_head(self.digests, self.outbox.head());
        if !pdu.data.is_empty() {
            self.outbox.push(pdu.data.clone());
            pdu.put_tail(self.digests, self.outbox.head());
        }
    }

    /// Sends as much as the socket takes.
    pub fn flush(&mut self) -> io::Result<()> {
        while !self.outbox.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let count = self.outbox.slices(&mut slices);
            match self.writer.try_write_vectored(&slices[..count]) {
                Ok(len) => self.outbox.advance(len),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        if self.backlog() > BACKLOG_MAX {
            return Err(io::Error::other("it does not read its responses"));
        }
        Ok(())
    }

    fn backlog(&self) -> u64 {
        self.outbox.end() - self.outbox.sent_bytes()
    }

    pub fn has_backlog(&self) -> bool {
        self.backlog() >= CONGESTED_BYTES
    }
}

impl Drop for Connection {
    /// Also ends the waits for the socket, which hold its halves.
    fn drop(&mut self) {
        _ = self.flush();
        _ = socket2::SockRef::from((*self.writer).as_ref()).shutdown(Shutdown::Both);
    }
}
