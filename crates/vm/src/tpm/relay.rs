//! The two connections between QEMU and swtpm. QEMU sends the socket for commands through the one for control.

use cairn_sandbox::descriptor::{self, send};
use std::io;
use std::os::fd::OwnedFd;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// Longest command, answer or control message in bytes. Only the state of a migration is longer.
const MESSAGE_LEN_MAX: usize = 8192;
/// An answer begins with a tag of two bytes, and its length.
const HEADER_LEN: usize = 6;

fn stream(file: OwnedFd) -> io::Result<UnixStream> {
    let stream = std::os::unix::net::UnixStream::from(file);
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

/// A connection, with its end for swtpm.
pub fn pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (own, other) = std::os::unix::net::UnixStream::pair()?;
    Ok((stream(own.into())?, other.into()))
}

fn receive(socket: &UnixStream) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
    let mut bytes = vec![0; MESSAGE_LEN_MAX];
    let (len, file) = descriptor::receive(socket, &mut bytes)?;
    bytes.truncate(len);
    Ok((bytes, file))
}

/// Passes control messages on until the socket for commands comes, and gives swtpm another one. Returns the connections
/// for commands to QEMU and to swtpm.
pub async fn intercept(
    qemu: &mut UnixStream,
    swtpm: &mut UnixStream,
) -> io::Result<(UnixStream, UnixStream)> {
    loop {
        match qemu.async_io(Interest::READABLE, || receive(qemu)).await? {
            (bytes, _) if bytes.is_empty() => return Err(io::ErrorKind::UnexpectedEof.into()),
            (bytes, None) => {
                swtpm.write_all(&bytes).await?;
                qemu.write_all(&read_some(swtpm).await?).await?;
            }
            (bytes, Some(file)) => {
                let (own, other) = pair()?;
                swtpm.async_io(Interest::WRITABLE, || send(&*swtpm, &bytes, &other)).await?;
                return Ok((stream(file)?, own));
            }
        }
    }
}

/// Reads what was written at once. The length in a command is the guest's claim, so it does not say where that ends.
pub async fn read_some(socket: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(MESSAGE_LEN_MAX);
    match socket.read_buf(&mut bytes).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(bytes),
    }
}

pub async fn read_answer(swtpm: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut header = [0; HEADER_LEN];
    swtpm.read_exact(&mut header).await?;
    let ([_, _, len @ ..], mut answer) = (header, header.to_vec());
    answer.resize((u32::from_be_bytes(len) as usize).clamp(HEADER_LEN, MESSAGE_LEN_MAX), 0);
    swtpm.read_exact(&mut answer[HEADER_LEN..]).await?;
    Ok(answer)
}
