//! The connections of a move, on a thread of their own: the thread of the process serves the disks, and a guest's
//! memory must not hold them up.

use super::Message;
use crate::lines::Lines;
use cairn_net::pki::{accept, connect_to};
use cairn_net::{Expect, Identity, PeerId};
use cairn_types::{EntityKind, EntityName};
use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional_with_sizes, split};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Maximum length of a message in bytes. The longest is the hardware of a VM.
const MESSAGE_LEN_MAX: usize = 1 << 20;
/// Buffer for the memory of a guest. More would only make QEMU believe that the network is faster than it is.
const BUFFER_LEN: usize = 256 << 10;
/// Longest time for a connection and its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which a connection is lost on which the other machine acknowledges nothing.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Handshakes at the same time. More callers than one machine are not expected.
const HANDSHAKES_MAX: usize = 16;

/// First byte on the connection for messages.
const MESSAGES: u8 = b'C';
/// First byte on the connection for QEMU's stream.
const MEMORY: u8 = b'M';

/// What a link reports.
#[derive(Debug)]
pub enum LinkEvent {
    /// The other process said something.
    Message(Message),
    /// The link is gone, for this reason.
    Lost(io::Error),
}

/// The connections with the process on the other machine. They end when this is dropped, and QEMU then gives the
/// move up.
#[derive(Debug)]
pub struct Link(mpsc::UnboundedSender<Message>);

impl Link {
    /// Connects to the process that waits at `addrs` on the machine `peer`. QEMU sends the guest to the socket
    /// `outgoing`.
    pub fn connect(
        identity: Identity,
        peer: EntityName,
        addrs: Vec<SocketAddr>,
        outgoing: PathBuf,
        news: mpsc::UnboundedSender<LinkEvent>,
    ) -> io::Result<Self> {
        let (messages, received) = mpsc::unbounded_channel();
        let told = news.clone();
        run(news, async move {
            let _ = std::fs::remove_file(&outgoing);
            let qemu = UnixListener::bind(&outgoing)?;
            let dial = |kind| dial(&identity, &peer, &addrs, kind);
            let memory = async {
                let (qemu, _) = qemu.accept().await?;
                carry(qemu, dial(MEMORY).await?).await
            };
            let stream = dial(MESSAGES).await?;
            tokio::try_join!(converse(stream, received, &told), memory).map(drop)
        })?;
        Ok(Link(messages))
    }

    /// Waits for the process of another machine, which `is_machine` has to recognise. QEMU takes the guest from the
    /// socket `incoming`.
    pub fn accept(
        identity: Identity,
        listener: std::net::TcpListener,
        is_machine: impl Fn(&PeerId) -> bool + Send + Sync + 'static,
        incoming: PathBuf,
        news: mpsc::UnboundedSender<LinkEvent>,
    ) -> io::Result<Self> {
        let (messages, received) = mpsc::unbounded_channel();
        let told = news.clone();
        run(news, async move {
            let listener = TcpListener::from_std(listener)?;
            let welcome = Arc::new((identity, is_machine));
            let stream = next(&listener, &welcome, MESSAGES).await?;
            let memory = async {
                let stream = next(&listener, &welcome, MEMORY).await?;
                carry(UnixStream::connect(&incoming).await?, stream).await
            };
            tokio::try_join!(converse(stream, received, &told), memory).map(drop)
        })?;
        Ok(Link(messages))
    }

    /// Tells the other process something.
    pub fn tell(&self, message: Message) {
        // If the link is gone, the news say so.
        let _ = self.0.send(message);
    }
}

/// Runs a link on a thread of its own.
fn run(
    news: mpsc::UnboundedSender<LinkEvent>,
    link: impl Future<Output = io::Result<()>> + Send + 'static,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let work = move || {
        if let Err(error) = runtime.block_on(link) {
            let _ = news.send(LinkEvent::Lost(error));
        }
    };
    std::thread::Builder::new().name("migration".to_owned()).spawn(work).map(drop)
}

fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_user_timeout(Some(SILENCE_MAX))
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(CONNECT_TIMEOUT, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Connects to the first address that answers.
async fn dial(
    identity: &Identity,
    peer: &EntityName,
    addrs: &[SocketAddr],
    kind: u8,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
    let mut outcome = Err(io::ErrorKind::AddrNotAvailable.into());
    for addr in addrs {
        outcome = in_time(async {
            let stream = TcpStream::connect(addr).await?;
            tune(&stream)?;
            let expect = Expect::Entity(peer.clone());
            let mut stream = connect_to(identity, expect, stream).await.map_err(io::Error::other)?;
            stream.write_u8(kind).await?;
            stream.flush().await?;
            Ok(stream)
        })
        .await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Waits for a connection of this kind. Others are closed.
async fn next<F: Fn(&PeerId) -> bool + Send + Sync + 'static>(
    listener: &TcpListener,
    welcome: &Arc<(Identity, F)>,
    wanted: u8,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<F>> {
    let mut handshakes = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if handshakes.len() < HANDSHAKES_MAX => {
                let (stream, from) = accepted?;
                let welcome = welcome.clone();
                handshakes.spawn(in_time(async move {
                    tune(&stream)?;
                    let (identity, is_machine) = &*welcome;
                    let expect = Expect::Kind(EntityKind::Client);
                    let (mut stream, peer) = accept(identity, expect, stream).await.map_err(io::Error::other)?;
                    if !is_machine(&peer) || stream.read_u8().await? != wanted {
                        return Err(io::Error::other(format!("{peer} at {from} has no guest to send")));
                    }
                    Ok(stream)
                }));
            }
            Some(done) = handshakes.join_next() => match done {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => tracing::warn!(%error, "rejected a connection"),
                Err(error) => return Err(io::Error::other(error)),
            },
        }
    }
}

/// Passes messages on in both directions, until this process drops the link or the connection ends.
async fn converse(
    stream: impl AsyncRead + AsyncWrite,
    mut messages: mpsc::UnboundedReceiver<Message>,
    news: &mpsc::UnboundedSender<LinkEvent>,
) -> io::Result<()> {
    let (read, mut write) = split(stream);
    let mut lines = Lines::new(read, MESSAGE_LEN_MAX);
    loop {
        tokio::select! {
            message = messages.recv() => {
                // An error ends the other connection as well.
                let message = message.ok_or(io::ErrorKind::Interrupted)?;
                let mut line = serde_json::to_vec(&message)?;
                line.push(b'\n');
                write.write_all(&line).await?;
                write.flush().await?;
            }
            message = lines.next() => {
                let message = message?.ok_or(io::ErrorKind::UnexpectedEof)?;
                let _ = news.send(LinkEvent::Message(message));
            }
        }
    }
}

/// Passes QEMU's stream on.
async fn carry(mut qemu: UnixStream, mut peer: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    copy_bidirectional_with_sizes(&mut qemu, &mut peer, BUFFER_LEN, BUFFER_LEN).await.map(drop)
}

/// The socket of a move in a VM's directory, as QEMU names it.
pub(super) fn uri(name: &str) -> String {
    format!("unix:{}", Path::new(name).display())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_net::{ClusterCa, NewKey, Validity};
    use cairn_types::Fsid;
    use std::time::SystemTime;

    fn identity(ca: &ClusterCa, name: &str) -> Identity {
        let key = NewKey::create().unwrap();
        let validity = Validity::from_now(SystemTime::now());
        let certificate = ca.certify(&name.parse().unwrap(), &key.public, validity).unwrap();
        (&key.with_certificate(ca.certificate_pem().to_owned(), certificate)).try_into().unwrap()
    }

    #[tokio::test]
    async fn a_guest_passes_only_between_the_two_machines() {
        let dir = tempfile::tempdir().unwrap();
        let ca = ClusterCa::create(Fsid([1; 16]), SystemTime::now()).unwrap();
        let (incoming, outgoing) = (dir.path().join("incoming"), dir.path().join("outgoing"));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let addr = listener.local_addr().unwrap();
        let is_machine = |peer: &PeerId| peer.name.id() == "n1";
        let (told, mut there) = mpsc::unbounded_channel();
        let receiver = UnixListener::bind(&incoming).unwrap();
        let far = Link::accept(identity(&ca, "client.n2"), listener, is_machine, incoming, told).unwrap();

        // Neither a client that is no machine nor one that expects another machine gets through.
        let n2: EntityName = "client.n2".parse().unwrap();
        for (who, expected) in [("client.hv", n2.clone()), ("client.n1", "client.n3".parse().unwrap())] {
            let (told, mut news) = mpsc::unbounded_channel();
            let link =
                Link::connect(identity(&ca, who), expected, vec![addr], dir.path().join(who), told).unwrap();
            link.tell(Message::Stopped);
            assert!(matches!(news.recv().await, Some(LinkEvent::Lost(_))), "{who}");
        }
        assert!(there.try_recv().is_err());

        let (told, mut here) = mpsc::unbounded_channel();
        let near = Link::connect(identity(&ca, "client.n1"), n2, vec![addr], outgoing.clone(), told).unwrap();
        near.tell(Message::Stopped);
        assert!(matches!(there.recv().await, Some(LinkEvent::Message(Message::Stopped))));
        far.tell(Message::Ready);
        assert!(matches!(here.recv().await, Some(LinkEvent::Message(Message::Ready))));

        let mut sender = UnixStream::connect(&outgoing).await.unwrap();
        sender.write_all(b"memory").await.unwrap();
        let (mut receiver, _) = receiver.accept().await.unwrap();
        let mut memory = [0; 6];
        receiver.read_exact(&mut memory).await.unwrap();
        assert_eq!(&memory, b"memory");
        // QEMU at the one end learns that the other process is gone.
        drop(far);
        assert_eq!(sender.read(&mut memory).await.unwrap_or(0), 0);
        assert!(matches!(here.recv().await, Some(LinkEvent::Lost(_))));
    }
}
