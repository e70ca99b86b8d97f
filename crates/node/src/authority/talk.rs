//! The client's side of one conversation with one signer.

use super::{ANSWER_TIMEOUT, Certified, IS_MEMBER, JOINS, Reply, Request, receive, send};
use crate::NodeError;
use cairn_net::{Fingerprint, Identity, first_of, pki};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time after which a signer that has not sent its first message counts as gone.
const GREETING_TIMEOUT: Duration = Duration::from_secs(7);

/// What the client has to show, and how it knows the signer.
pub(crate) enum Who<'a> {
    /// No certificate. It has the CA's fingerprint from a join token.
    Invited(Fingerprint),
    /// No valid certificate. It has the CA's certificate.
    Stranger(&'a str),
    Member(&'a Identity),
}

pub(super) async fn ask(
    addrs: Vec<SocketAddr>,
    who: Who<'_>,
    request: &Request,
) -> Result<Certified, NodeError> {
    let Some(&addr) = addrs.first() else {
        return Err(NodeError::Rejected("the address of the authority is unknown".to_owned()));
    };
    let unreachable = |source| NodeError::Unreachable { addr, source };
    let first = if matches!(who, Who::Member(_)) { IS_MEMBER } else { JOINS };
    let greeted = timeout(GREETING_TIMEOUT, greet(addrs, first)).await;
    // Anybody on the way may have changed this text. It is good for no more than the handshake of a machine that joins.
    let (stream, ca_pem) = greeted.unwrap_or_else(|_| Err(no_answer())).map_err(unreachable)?;
    let talk = async {
        let stream = match who {
            Who::Invited(ca) if Fingerprint::of_pem(&ca_pem).ok() != Some(ca) => {
                return Err(NodeError::OtherCluster { addr });
            }
            Who::Invited(_) => pki::connect_as_stranger(&ca_pem, stream).await,
            Who::Stranger(trusted) => pki::connect_as_stranger(trusted, stream).await,
            Who::Member(identity) => pki::connect_as_member(identity, stream).await,
        };
        let stream = stream.map_err(|source| NodeError::Handshake { addr, source })?;
        outcome(exchange(stream, request).await.map_err(|source| NodeError::Broken { addr, source })?, addr)
    };
    timeout(ANSWER_TIMEOUT, talk).await.unwrap_or_else(|_| Err(unreachable(no_answer())))
}

/// What the reply of the signer at `addr` means for its client.
pub(super) fn outcome(reply: Reply, addr: SocketAddr) -> Result<Certified, NodeError> {
    match reply {
        Reply::Certified(certified) => Ok(*certified),
        Reply::Rejected(why) => Err(NodeError::Rejected(why)),
        Reply::Unavailable(why) => Err(NodeError::Unavailable(why)),
        Reply::Removed(why) => Err(NodeError::Removed { addr, why }),
    }
}

async fn greet(addrs: Vec<SocketAddr>, first: u8) -> io::Result<(TcpStream, String)> {
    let attempts: Vec<_> = addrs.into_iter().map(TcpStream::connect::<SocketAddr>).collect();
    let connected = first_of(attempts.into_iter()).await;
    let mut stream = connected.map_err(|errors| errors.into_iter().next().unwrap_or_else(no_answer))?;
    stream.set_nodelay(true)?;
    stream.write_u8(first).await?;
    let ca_pem = String::from_utf8(receive(&mut stream).await?).map_err(io::Error::other)?;
    Ok((stream, ca_pem))
}

fn no_answer() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "no answer")
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &Request) -> io::Result<Reply> {
    send(&mut stream, &serde_json::to_vec(request)?).await?;
    Ok(serde_json::from_slice(&receive(&mut stream).await?)?)
}
