//! Messages on the frontend's socket.
//!
//! Nothing here blocks: QEMU may be frozen in the middle of a message, and this thread has to thaw it.

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};
use std::task::{Context, Poll, ready};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Requests of the frontend, by their names in the specification.
pub mod code {
    pub const GET_FEATURES: u32 = 1;
    pub const SET_FEATURES: u32 = 2;
    pub const SET_OWNER: u32 = 3;
    pub const RESET_OWNER: u32 = 4;
    pub const SET_MEM_TABLE: u32 = 5;
    pub const SET_LOG_BASE: u32 = 6;
    pub const SET_LOG_FD: u32 = 7;
    pub const SET_VRING_NUM: u32 = 8;
    pub const SET_VRING_ADDR: u32 = 9;
    pub const SET_VRING_BASE: u32 = 10;
    pub const GET_VRING_BASE: u32 = 11;
    pub const SET_VRING_KICK: u32 = 12;
    pub const SET_VRING_CALL: u32 = 13;
    pub const SET_VRING_ERR: u32 = 14;
    pub const GET_PROTOCOL_FEATURES: u32 = 15;
    pub const SET_PROTOCOL_FEATURES: u32 = 16;
    pub const GET_QUEUE_NUM: u32 = 17;
    pub const SET_VRING_ENABLE: u32 = 18;
    pub const SET_BACKEND_REQ_FD: u32 = 21;
    pub const GET_CONFIG: u32 = 24;
    pub const SET_CONFIG: u32 = 25;
    pub const GET_INFLIGHT_FD: u32 = 31;
    pub const SET_INFLIGHT_FD: u32 = 32;
    pub const GET_MAX_MEM_SLOTS: u32 = 36;
    pub const ADD_MEM_REG: u32 = 37;
    pub const REM_MEM_REG: u32 = 38;
}

/// The only request of the server.
pub const CONFIG_CHANGE: u32 = 2;

const VERSION: u32 = 1;
const VERSION_MASK: u32 = 3;
pub const REPLY: u32 = 4;
pub const NEED_REPLY: u32 = 8;

const HEADER_LEN: usize = 12;
const BODY_LEN_MAX: usize = 4096;
const FILES_MAX: usize = 32;

/// The reason for which a connection is closed.
#[derive(Debug, thiserror::Error)]
pub enum FrontendError {
    #[error("the peer does not speak vhost-user")]
    Header,
    #[error("request {0} is not supported")]
    Unknown(u32),
    #[error("request {0} is malformed")]
    Malformed(u32),
    #[error("cannot receive a message's file descriptors: there are too many, or `ulimit -n` is too low")]
    Files,
    #[error("another kind of server has left requests open; reset the guest")]
    ForeignRecord,
    #[error("cannot map shared memory: {0}")]
    Memory(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A message, or what has arrived of it.
#[derive(Default)]
pub struct Message {
    bytes: Vec<u8>,
    /// Bytes of the body that were decoded.
    decoded: usize,
    pub files: VecDeque<File>,
}

impl Message {
    fn header(&self, word: usize) -> u32 {
        u32::from_ne_bytes(self.bytes.as_chunks().0[word])
    }

    pub fn code(&self) -> u32 {
        self.header(0)
    }

    pub fn needs_reply(&self) -> bool {
        self.header(1) & NEED_REPLY != 0
    }

    pub fn body(&self) -> &[u8] {
        &self.bytes[HEADER_LEN..]
    }

    pub fn malformed(&self) -> FrontendError {
        FrontendError::Malformed(self.code())
    }

    pub fn field<const LEN: usize>(&mut self) -> Result<[u8; LEN], FrontendError> {
        let field = *self.body()[self.decoded..].first_chunk().ok_or(self.malformed())?;
        self.decoded += LEN;
        Ok(field)
    }

    pub fn u32(&mut self) -> Result<u32, FrontendError> {
        self.field().map(u32::from_ne_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, FrontendError> {
        self.field().map(u64::from_ne_bytes)
    }

    pub fn file(&mut self) -> Result<File, FrontendError> {
        self.files.pop_front().ok_or(self.malformed())
    }

    fn missing(&self) -> Result<usize, FrontendError> {
        if self.bytes.len() < HEADER_LEN {
            return Ok(HEADER_LEN - self.bytes.len());
        }
        let len = self.header(2) as usize;
        let is_valid = self.header(1) & VERSION_MASK == VERSION && len <= BODY_LEN_MAX;
        is_valid.then(|| len - self.body().len()).ok_or(FrontendError::Header)
    }

    /// Receives the rest, and leaves an empty message in its place. Returns `None` when the peer has closed.
    pub fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        socket: &UnixStream,
    ) -> Poll<Result<Option<Message>, FrontendError>> {
        while let missing @ 1.. = self.missing()? {
            ready!(socket.poll_read_ready(cx))?;
            // A longer read would also take the files of the next message.
            let mut bytes = vec![0; missing];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FILES_MAX))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let receive = || {
                Ok(recvmsg(
                    socket,
                    &mut [IoSliceMut::new(&mut bytes)],
                    &mut control,
                    RecvFlags::CMSG_CLOEXEC,
                )?)
            };
            let received = match socket.try_io(Interest::READABLE, receive) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Ok(received) if received.bytes == 0 => return Poll::Ready(Ok(None)),
                received => received?,
            };
            self.bytes.extend(&bytes[..received.bytes]);
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(files) = message {
                    self.files.extend(files.map(File::from));
                }
            }
            if received.flags.contains(ReturnFlags::CTRUNC) || self.files.len() > FILES_MAX {
                return Poll::Ready(Err(FrontendError::Files));
            }
        }
        Poll::Ready(Ok(Some(std::mem::take(self))))
    }
}

/// Sends a message. A frontend reads each reply before its next request, so a full socket is an error.
pub fn send(
    socket: impl AsFd,
    code: u32,
    flags: u32,
    body: &[u8],
    file: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let header = [code, VERSION | flags, body.len() as u32].map(u32::to_ne_bytes);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if file.is_some() {
        control.push(SendAncillaryMessage::ScmRights(file.as_slice()));
    }
    let parts = [header.as_flattened(), body].map(IoSlice::new);
    let sent = sendmsg(socket, &parts, &mut control, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
    if sent == HEADER_LEN + body.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}
