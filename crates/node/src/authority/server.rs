//! The listening side.

use super::entities::Entities;
use super::issuer::Issuer;
use super::{ANSWER_TIMEOUT, IS_MEMBER, JOINS, REQUEST_TIMEOUT, Reply, Request, System, key, receive, send};
use crate::NodeError;
use cairn_conf::{Layout, NodeConf};
use cairn_net::{Expect, Identity, Validity, pki};
use cairn_types::{EntityKind, SocketAddrs};
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};

/// Most conversations at once.
const CONVERSATIONS_MAX: usize = 32;
/// Longest wait for a client to take its answer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after an error of the listening socket, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Signs certificates for other machines.
#[derive(Debug)]
pub(crate) struct Authority<E> {
    listeners: Vec<TcpListener>,
    issuer: Arc<Issuer<System, E>>,
}

impl<E: Entities> Authority<E> {
    /// Listens for requests. Returns `None` on a machine without the private key of the CA.
    pub(crate) async fn bind(
        layout: &Layout,
        entities: E,
        wake: Arc<Notify>,
    ) -> Result<Option<Self>, NodeError> {
        let Some(mut node) = NodeConf::load(layout)?.filter(|_| layout.ca_key().exists()) else {
            return Ok(None);
        };
        key::load(layout)?;
        let choose_port =
            |node: &NodeConf| key::lock(layout).and_then(|_lock| key::choose_port(layout, node));
        if node.authority.ips() != node.address {
            // An operator has copied the key here.
            node = choose_port(&node)?;
        }
        let listeners = match listen(&node).await {
            Err(NodeError::Listen { source, .. }) if source.kind() == io::ErrorKind::AddrInUse => {
                node = choose_port(&node)?;
                listen(&node).await?
            }
            listeners => listeners?,
        };
        let issuer = Issuer { env: System, entities, layout: layout.clone(), node, wake };
        Ok(Some(Authority { listeners, issuer: Arc::new(issuer) }))
    }

    /// Where others reach it.
    pub(crate) fn address(&self) -> SocketAddrs {
        self.issuer.node.authority
    }

    /// Serves for as long as the future is polled.
    pub(crate) async fn serve(self) {
        let Authority { listeners, issuer } = self;
        let places = Arc::new(Semaphore::new(CONVERSATIONS_MAX));
        loop {
            let Ok(place) = places.clone().acquire_owned().await else { return };
            match accept(&listeners).await {
                Ok((stream, peer)) => {
                    let issuer = issuer.clone();
                    tokio::spawn(async move {
                        match talk(&issuer, stream).await {
                            Ok(Some(done)) => tracing::info!(%peer, "{done}"),
                            Ok(None) => {}
                            Err(error) => tracing::info!(%peer, %error, "no certificate"),
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Accepts a connection on one of the listeners.
async fn accept(listeners: &[TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    poll_fn(|cx| {
        let mut accepted = listeners.iter().map(|listener| listener.poll_accept(cx));
        accepted.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

async fn listen(node: &NodeConf) -> Result<Vec<TcpListener>, NodeError> {
    let mut listeners = Vec::new();
    for addr in node.authority_listen().all() {
        listeners.push(TcpListener::bind(addr).await.map_err(|source| NodeError::Listen { addr, source })?);
    }
    Ok(listeners)
}

type Failure = Box<dyn Error + Send + Sync>;

/// Returns a sentence for the log, if anything was signed.
async fn talk<E: Entities>(
    issuer: &Issuer<System, E>,
    mut stream: TcpStream,
) -> Result<Option<String>, Failure> {
    let asked = async {
        stream.set_nodelay(true)?;
        let kind = stream.read_u8().await?;
        // An operator may have replaced it.
        let ca = key::load(&issuer.layout)?;
        let own = ca.issue(&pki::authority_name(), Validity::from_now(SystemTime::now()))?;
        let identity = Identity::try_from(&own)?;
        send(&mut stream, ca.certificate_pem().as_bytes()).await?;
        let (mut stream, member) = match kind {
            JOINS => (pki::accept_stranger(&identity, stream).await?, None),
            IS_MEMBER => {
                let (stream, peer) = pki::accept(&identity, Expect::Kind(EntityKind::Client), stream).await?;
                (stream, Some(peer))
            }
            _ => return Err(Failure::from("it is no machine of cairn")),
        };
        let request: Request = serde_json::from_slice(&receive(&mut stream).await?)?;
        Ok((ca, stream, member, request))
    };
    let (ca, mut stream, member, request) = timeout(REQUEST_TIMEOUT, asked).await??;
    let reply = timeout(ANSWER_TIMEOUT, issuer.reply(&ca, &request, member.as_ref())).await?;
    timeout(CLOSE_TIMEOUT, send(&mut stream, &serde_json::to_vec(&reply)?)).await??;
    // Waits until the client has read the reply and closes.
    let _ = timeout(CLOSE_TIMEOUT, stream.read_u8()).await;
    match reply {
        Reply::Certified(certified) => {
            let names: Vec<String> = certified.certificates.keys().map(ToString::to_string).collect();
            Ok((!names.is_empty())
                .then(|| format!("{} has certificates for {}", request.node, names.join(", "))))
        }
        Reply::Rejected(why) | Reply::Unavailable(why) | Reply::Removed(why) => Err(why.into()),
    }
}
