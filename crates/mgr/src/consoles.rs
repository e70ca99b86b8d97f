//! Shows the consoles of this machine's VMs, and the services of the machine itself, to operators.
//!
//! They run on the thread of the handshakes, so that moving pictures do not hold up the statistics.

use cairn_mon_client::console::{carry, send};
use cairn_net::{Connection, Delivery};
use cairn_types::EntityName;
use cairn_wire::console::{ConsoleData, ConsoleReply, ConsoleRequest};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

/// Consoles that are watched at the same time.
const CONSOLES_MAX: usize = 32;

/// Where the sockets of this machine's VMs are.
#[derive(Clone, Debug)]
pub struct Sockets {
    /// The directory of all VMs.
    pub dir: PathBuf,
    /// Returns the path of a console. It need not exist.
    pub find: fn(&Path, &ConsoleRequest) -> PathBuf,
    /// Begins to serve a peer's request to the machine itself on a socket.
    pub serve_host: fn(&Path, &EntityName, &[u8], std::os::unix::net::UnixStream) -> std::io::Result<()>,
}

/// What a peer asks for with its first message.
pub(crate) enum Wanted {
    Vm(ConsoleRequest),
    Host(ConsoleData),
}

/// The consoles that are watched. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Consoles {
    sockets: Option<Sockets>,
    watched: Arc<Mutex<Vec<Connection>>>,
}

impl Consoles {
    pub fn new(sockets: Option<Sockets>) -> Consoles {
        Consoles { sockets, watched: Arc::default() }
    }

    /// Connects a peer that may do so to a console, until one of them ends.
    pub async fn show(
        &self,
        request: &Wanted,
        connection: &Connection,
        frames: &mut mpsc::Receiver<Delivery>,
    ) {
        let connected = self.connect(request, connection).await;
        let failure = connected.as_ref().err().cloned();
        if send(connection, &ConsoleReply { failure }).await.is_ok()
            && let Ok(socket) = connected
        {
            if let Wanted::Vm(request) = request {
                tracing::info!(peer = %connection.peer().name, ?request, "shows a console");
            }
            carry(connection, frames, socket).await;
        }
        self.end_unless(|other| !other.same(connection));
    }

    async fn connect(&self, request: &Wanted, connection: &Connection) -> Result<UnixStream, String> {
        {
            let mut watched = self.watched.lock().unwrap_or_else(PoisonError::into_inner);
            if watched.len() >= CONSOLES_MAX {
                return Err(format!("{CONSOLES_MAX} others watch its VMs"));
            }
            watched.push(connection.clone());
        }
        let sockets = self.sockets.as_ref().ok_or("it has no VMs")?;
        let request = match request {
            Wanted::Vm(request) => request,
            Wanted::Host(request) => {
                let served = UnixStream::pair().and_then(|(near, far)| {
                    (sockets.serve_host)(
                        &sockets.dir,
                        &connection.peer().name,
                        &request.bytes,
                        far.into_std()?,
                    )
                    .map(|()| near)
                });
                return served.map_err(|error| error.to_string());
            }
        };
        let socket = UnixStream::connect((sockets.find)(&sockets.dir, request)).await;
        // It starts, or has just ended or moved.
        socket.map_err(|_| "it does not run there yet, or not any more".to_owned())
    }

    /// Ends those whose peers have lost their right.
    pub fn end_unless(&self, may: impl Fn(&Connection) -> bool) {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner).retain(|connection| {
            let stays = may(connection);
            if !stays {
                connection.close(cairn_wire::GoodbyeReason::Done);
            }
            stays
        });
    }
}
