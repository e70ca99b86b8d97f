//! How the two ends of an authenticated connection come to share memory (`docs/internals/format/wire.md`).
//!
//! The client listens on an abstract Unix socket, and the server brings the memory. Any process of the machine can see
//! that name and connect to it, so all trust comes from the connection's id, which only travels within TLS.

use super::{MEMORY_LEN, MemoryStream, Side};
use aws_lc_rs::{constant_time, hmac};
use cairn_sandbox::descriptor;
use memmap2::MmapOptions;
use rustix::fs::{MemfdFlags, SealFlags};
use socket2::{Domain, SockAddr, Socket, Type};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;

/// Connections that may wait at the client's socket. If strangers fill it, the lane stays on TCP.
const BACKLOG: i32 = 8;

/// What both ends derive from the id of their connection.
struct Rendezvous {
    address: SockAddr,
    /// The server shows it with the memory.
    proof: hmac::Tag,
}

impl Rendezvous {
    fn of(connection: &[u8; 16]) -> io::Result<Rendezvous> {
        // A name that is seen on the client's machine must be of no use for posing as the client on another.
        let boot = std::fs::read("/proc/sys/kernel/random/boot_id")?;
        let namespace = std::fs::read_link("/proc/thread-self/ns/net")?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, connection);
        let derive =
            |purpose: &[u8]| hmac::sign(&key, &[purpose, &boot, namespace.as_os_str().as_bytes()].concat());
        let name = format!("\0cairn-{}", data_encoding::HEXLOWER.encode(derive(b"name").as_ref()));
        Ok(Rendezvous { address: SockAddr::unix(OsStr::new(&name))?, proof: derive(b"proof") })
    }
}

fn unix_socket() -> io::Result<Socket> {
    Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)
}

/// The client's side, from before its hello until the welcome.
pub(crate) struct Invitation {
    listener: Socket,
    proof: hmac::Tag,
}

impl Invitation {
    pub(crate) fn new(connection: &[u8; 16]) -> io::Result<Invitation> {
        let (Rendezvous { address, proof }, listener) = (Rendezvous::of(connection)?, unix_socket()?);
        listener.bind(&address)?;
        listener.listen(BACKLOG)?;
        Ok(Invitation { listener, proof })
    }

    /// Takes the memory that the server has brought before its welcome.
    pub(crate) fn take(self) -> io::Result<MemoryStream> {
        for _ in 0..=BACKLOG {
            let socket = UnixStream::from(self.listener.accept()?.0);
            socket.set_nonblocking(true)?;
            let mut shown = [0; 32];
            if let Ok((len, Some(file))) = descriptor::receive(&socket, &mut shown)
                && constant_time::verify_slices_are_equal(&shown[..len], self.proof.as_ref()).is_ok()
            {
                let memory = MmapOptions::new().map_raw(&file)?;
                if memory.len() != MEMORY_LEN {
                    return Err(io::Error::other(format!("the memory has {} bytes", memory.len())));
                }
                return MemoryStream::new(Side::Client, memory, socket);
            }
        }
        Err(io::Error::other("only strangers have connected"))
    }
}

/// The server's side. It fails if the client is on another machine. The stream may be used only after the client has
/// confirmed it within TLS: if the client has died, anybody could have taken the name.
pub(crate) fn bring(connection: &[u8; 16]) -> io::Result<MemoryStream> {
    let (Rendezvous { address, proof }, socket) = (Rendezvous::of(connection)?, unix_socket()?);
    socket.connect(&address)?;
    let file =
        File::from(rustix::fs::memfd_create("cairn-lane", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    file.set_len(MEMORY_LEN as u64)?;
    // Access to a file that the client has cut would kill the server.
    rustix::fs::fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
    let memory = MmapOptions::new().map_raw(&file)?;
    descriptor::send(&socket, proof.as_ref(), &file)?;
    MemoryStream::new(Side::Server, memory, socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_takes_no_memory_from_a_stranger() {
        let connection = crate::random_bytes();
        let stranger = || {
            let socket = unix_socket().unwrap();
            socket.connect(&Rendezvous::of(&connection).unwrap().address).unwrap();
            let file = File::from(rustix::fs::memfd_create("forged", MemfdFlags::CLOEXEC).unwrap());
            file.set_len(MEMORY_LEN as u64).unwrap();
            descriptor::send(&socket, &[0; 32], file).unwrap();
            socket
        };
        let (invitation, _stranger) = (Invitation::new(&connection).unwrap(), stranger());
        assert!(invitation.take().is_err());

        let (invitation, _stranger) = (Invitation::new(&connection).unwrap(), stranger());
        let mut server = bring(&connection).unwrap();
        let client = invitation.take().unwrap();
        server.shut_down();
        assert_eq!(client.reader.available().unwrap(), None, "it is the server's");
    }

    #[tokio::test]
    async fn a_client_cannot_cut_the_memory() {
        let connection = crate::random_bytes();
        assert!(bring(&connection).is_err(), "nobody listens here");
        let invitation = Invitation::new(&connection).unwrap();
        let _server = bring(&connection).unwrap();
        let (_, file) = descriptor::receive(invitation.listener.accept().unwrap().0, &mut [0; 32]).unwrap();
        let error = File::from(file.unwrap()).set_len(0).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
    }
}
