//! Listeners for clients: a unix socket, or a TCP port with TLS.

use super::connection::Tls;
use cairn_net::{Expect, Identity, PeerId};
use socket2::{Domain, Socket, Type};
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// Number of connections that the system queues until they are accepted.
const BACKLOG: i32 = 128;
/// Maximum length in bytes of a unix socket's path on Linux: `sun_path` without the final zero.
const SOCKET_PATH_MAX: usize = 107;
/// Mode of the socket file: only the user who runs the server may attach.
const SOCKET_MODE: u32 = 0o600;

/// Error from creating a listener.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another server listens on the socket.
    #[error("{} is in use by another process; stop it or choose another path", path.display())]
    Served {
        /// Path of the socket.
        path: PathBuf,
    },
    /// The path exists and is not a socket. It is left alone.
    #[error("{} exists and is not a socket; choose another path", path.display())]
    NotASocket {
        /// Path of the existing file.
        path: PathBuf,
    },
    /// The path is longer than the system allows.
    #[error("invalid socket path {}: {len} bytes, must be at most {SOCKET_PATH_MAX}", path.display())]
    PathTooLong {
        /// Requested path.
        path: PathBuf,
        /// Its length in bytes.
        len: usize,
    },
    /// The server cannot listen on the path.
    #[error("cannot listen on {}: {source}", path.display())]
    Unix {
        /// Requested path.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
    /// Another process uses the port.
    #[error("{addr} is in use by another process; choose another port")]
    InUse {
        /// Requested address.
        addr: SocketAddr,
    },
    /// The server cannot listen on the address.
    #[error("cannot listen on {addr}: {source}")]
    Tcp {
        /// Requested address.
        addr: SocketAddr,
        /// Error of the system.
        source: io::Error,
    },
}

/// Decides which clients may use the exports.
pub trait Admission: Send + Sync {
    /// Completes when a client may not use them any more, and at once if it never might.
    fn rejected<'a>(&'a self, client: &'a PeerId) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>>;
}

/// A socket on which clients connect.
pub struct Listener(pub(crate) Kind);

pub(crate) enum Kind {
    Unix(UnixSocket),
    Tcp { listener: TcpListener, tls: Tls },
}

/// A client that has just connected.
pub(crate) enum Incoming {
    Unix(UnixStream),
    Tcp(TcpStream, SocketAddr),
}

/// A listening unix socket. Dropping it removes its file.
pub struct UnixSocket {
    listener: UnixListener,
    file: SocketFile,
}

impl UnixSocket {
    /// Listens on a unix socket that only the current user can open. Replaces a socket file if no process
    /// listens on it any more. Must be called within a tokio runtime.
    pub fn bind(path: &Path) -> Result<Self, BindError> {
        let owned = || path.to_path_buf();
        let fail = |source| BindError::Unix { path: path.to_path_buf(), source };
        let len = path.as_os_str().len();
        if len > SOCKET_PATH_MAX {
            return Err(BindError::PathTooLong { path: owned(), len });
        }
        match fs::symlink_metadata(path) {
            Ok(there) if !there.file_type().is_socket() => {
                return Err(BindError::NotASocket { path: owned() });
            }
            Ok(_) => match StdUnixStream::connect(path) {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    fs::remove_file(path).map_err(fail)?;
                }
                Ok(_) => return Err(BindError::Served { path: owned() }),
                // A full backlog also means that a server is running.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(BindError::Served { path: owned() });
                }
                Err(error) => return Err(fail(error)),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(fail(error)),
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None).map_err(fail)?;
        let addr = socket2::SockAddr::unix(path).map_err(fail)?;
        socket.bind(&addr).map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => BindError::Served { path: owned() },
            _ => fail(error),
        })?;
        // The mode is set before the socket listens, so that no other user can connect in between.
        fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE)).map_err(fail)?;
        let file = SocketFile::of(path).map_err(fail)?;
        socket.listen(BACKLOG).map_err(fail)?;
        socket.set_nonblocking(true).map_err(fail)?;
        let listener = UnixListener::from_std(socket.into()).map_err(fail)?;
        Ok(UnixSocket { listener, file })
    }

    /// Waits for the next client.
    pub async fn accept(&self) -> io::Result<UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

impl Listener {
    /// Listens on a unix socket, as [`UnixSocket::bind`] does.
    pub fn unix(path: &Path) -> Result<Self, BindError> {
        Ok(Listener(Kind::Unix(UnixSocket::bind(path)?)))
    }

    /// Listens on a TCP port. Clients must use TLS 1.3 with a certificate of the cluster that matches
    /// `expect`. The server uses the certificate of `identity`. Must be called within a tokio runtime.
    pub fn tcp(addr: SocketAddr, identity: Identity, expect: Expect) -> Result<Self, BindError> {
        let listen = || -> io::Result<TcpListener> {
            let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.set_nonblocking(true)?;
            socket.bind(&addr.into())?;
            socket.listen(BACKLOG)?;
            TcpListener::from_std(socket.into())
        };
        match listen() {
            Ok(listener) => {
                Ok(Listener(Kind::Tcp { listener, tls: Tls { identity, expect, admission: None } }))
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(BindError::InUse { addr }),
            Err(source) => Err(BindError::Tcp { addr, source }),
        }
    }

    /// Accepts only the clients that `admission` admits, and disconnects them when it no longer does. A unix socket needs
    /// none: it is open to one user.
    #[must_use]
    pub fn with_admission(mut self, admission: Arc<dyn Admission>) -> Self {
        if let Kind::Tcp { tls, .. } = &mut self.0 {
            tls.admission = Some(admission);
        }
        self
    }

    /// TCP address of the listener, including a port chosen by the system. `None` for a unix socket.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        match &self.0 {
            Kind::Unix(_) => None,
            Kind::Tcp { listener, .. } => listener.local_addr().ok(),
        }
    }

    pub(crate) async fn accept(&self) -> io::Result<Incoming> {
        match &self.0 {
            Kind::Unix(socket) => Ok(Incoming::Unix(socket.accept().await?)),
            Kind::Tcp { listener, .. } => {
                let (stream, addr) = listener.accept().await?;
                // It fails for a client that has left already. An error here would make all others wait.
                let _ = cairn_net::tune_socket(&stream);
                Ok(Incoming::Tcp(stream, addr))
            }
        }
    }

    pub(crate) fn tls(&self) -> Option<Tls> {
        match &self.0 {
            Kind::Unix(_) => None,
            Kind::Tcp { tls, .. } => Some(tls.clone()),
        }
    }

    /// Removes the socket file, so that clients do not wait for a server that is stopping.
    pub(crate) fn retire(&self) {
        if let Kind::Unix(socket) = &self.0 {
            socket.file.remove();
        }
    }
}

/// The file of a unix socket. Dropping it removes the file, unless another file has replaced it.
pub(crate) struct SocketFile {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl SocketFile {
    fn of(path: &Path) -> io::Result<Self> {
        let about = fs::symlink_metadata(path)?;
        Ok(SocketFile { path: path.to_path_buf(), device: about.dev(), inode: about.ino() })
    }

    fn remove(&self) {
        let ours = fs::symlink_metadata(&self.path)
            .is_ok_and(|about| (about.dev(), about.ino()) == (self.device, self.inode));
        if ours {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        self.remove();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_net::{ClusterCa, Validity};
    use cairn_types::{EntityKind, EntityName, Fsid};
    use std::time::{Duration, SystemTime};

    #[tokio::test]
    async fn a_client_that_has_reset_its_connection_is_no_error_of_the_listener() {
        let (now, name) = (SystemTime::now(), EntityName::new(EntityKind::Client, "admin").unwrap());
        let ca = ClusterCa::create(Fsid([7; 16]), now).unwrap();
        let identity = Identity::try_from(&ca.issue(&name, Validity::from_now(now)).unwrap()).unwrap();
        let listener = Listener::tcp("127.0.0.1:0".parse().unwrap(), identity, Expect::Entity(name)).unwrap();
        let Kind::Tcp { listener: socket, .. } = &listener.0 else { unreachable!() };
        let client = Socket::from(std::net::TcpStream::connect(socket.local_addr().unwrap()).unwrap());
        client.set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        assert!(matches!(listener.accept().await, Ok(Incoming::Tcp(..))));
    }
}
