//! Certificates for machines that join, and for new daemons of machines that have joined.
//!
//! Each machine with a monitor is a *signer*: it has the private key of the cluster's CA. Its node agent signs
//! certificates for the others, whose own keys never leave them. `docs/internals/certificates.md` has the reasons. A
//! conversation:
//!
//! 1. The client sends one byte: whether it joins, or is a member already.
//! 2. The authority sends the CA certificate. Who joins compares its fingerprint with that of the join token, and uses
//!    it for this handshake only. A member does not need it.
//! 3. TLS begins. Only a member shows a certificate.
//! 4. The client sends a `Request`, the authority a `Reply`, each as JSON behind its length.
//!
//! Before the authority answers, it records the new keys with the monitors. Only they make a certificate useful.
//!
//! | behaviour | module |
//! |---|---|
//! | asking for certificates, at one signer after the other | `client`, `talk` |
//! | the certificates of this machine, and its CA key | `own`, `key` |
//! | what the agent does to keep both current | `keeper` |
//! | what an operator does if the agent cannot | `recover` |
//! | the other signers, and whether this clock agrees with the quorum's | `signers`, `clocks` |
//! | shares of the keys of encrypted disks | `shares` |
//! | renewal in a cluster of `cairn up` | `alone` |
//! | who may have which certificate; invitations | `rules` |
//! | the entries of entities that the monitors keep | `entities` |
//! | the listening side, and its answers | `server`, `issuer` |
//! | clock and network, real or simulated; the entry points with the real ones | `env`, `commands` |

mod alone;
mod canary;
mod client;
mod clocks;
mod cluster_keys;
mod commands;
mod entities;
mod env;
mod issuer;
mod keeper;
mod key;
mod own;
mod recover;
mod rules;
mod server;
mod shares;
mod signers;
mod talk;
#[cfg(test)]
mod tests;

pub use alone::keep_renewed_here;
pub use client::{Extended, Joined};
pub use cluster_keys::cluster_key;
pub use commands::{
    credentials, extend, invitation, invite, join, left_behind, publish_ca, recover, recover_from, renew,
    renew_here, report_arrival,
};
pub(crate) use env::System;
pub(crate) use keeper::Keeper;
pub use keeper::registration;
pub use key::{ca_created, restore_key};
pub use shares::{disk_key, hold_keys, remember_signers};

use cairn_mon_api::notices::Secret;
use cairn_store::keys::{Share, ShareRequest};
use cairn_types::{EntityName, Fsid, SocketAddrs, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Longest time until a signer has the request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for its answer. It may wait for the monitors, and for the clocks of their machines.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest message in bytes. A request has a few hundred, a reply some thousand.
const MESSAGE_LEN_MAX: u32 = 64 << 10;
/// Most certificates in one request.
const CERTIFICATES_MAX: usize = 16;
/// First byte of a client that shows no certificate.
const JOINS: u8 = b'j';
/// First byte of a member of the cluster.
const IS_MEMBER: u8 = b'm';

/// A request for certificates.
#[derive(Serialize, Deserialize, Debug)]
pub(crate) struct Request {
    /// Name of the machine.
    node: String,
    /// The join token, if the machine is not a member yet.
    token: Option<String>,
    /// The entities and their public keys.
    keys: BTreeMap<EntityName, String>,
    want: Want,
    /// Where a signer that asks for the time signs itself. Anybody can claim that.
    signs_at: Option<SocketAddrs>,
}

impl Request {
    fn new(node: &str, want: Want) -> Self {
        Request { node: node.to_owned(), token: None, keys: BTreeMap::new(), want, signs_at: None }
    }
}

/// What a client asks for.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
enum Want {
    /// Certificates for a machine and its daemons.
    Certificates,
    /// The same for keys that are in use. It does not bring back one that was revoked.
    Renewal,
    /// Only the signer's time and CA certificates. Anybody may ask.
    Time,
    /// A short-lived certificate for the listed key of a machine that has no valid one to show.
    Provisional,
    /// A later end for the certificate that a hypervisor shows. Another cluster that makes mirrors here is one.
    Extension,
    /// The CA's private key.
    Key,
    /// A join token, which only this signer accepts.
    Invitation { lifetime_s: u64 },
    /// That the signer looks for a newer CA now.
    Refresh,
    /// The signer's shares of the key of an encrypted disk.
    Shares(ShareRequest),
}

/// The answer of the authority.
#[derive(Serialize, Deserialize, Debug)]
enum Reply {
    Certified(Box<Certified>),
    /// A sentence with the reason.
    Rejected(String),
    /// This signer cannot answer now, but another one may.
    Unavailable(String),
    /// The key of the client is revoked.
    Removed(String),
}

/// Certificates, and what else a machine has to know of its cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Certified {
    fsid: Fsid,
    monitors: Vec<SocketAddr>,
    authority: SocketAddrs,
    /// The CA certificates to trust from now on.
    ca_pem: String,
    /// PEM texts.
    certificates: BTreeMap<EntityName, String>,
    /// The signer's clock. Older signers send none of the following.
    time: Option<Timestamp>,
    ca_key: Option<CaKey>,
    invitation: Option<Secret>,
    #[serde(default)]
    shares: Vec<Share>,
}

/// What a signer has beside the CA's certificate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct CaKey {
    key_pem: Secret,
    chain_pem: String,
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    stream.write_u32(message.len() as u32).await?;
    stream.write_all(message).await?;
    stream.flush().await
}

async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let len = stream.read_u32().await?;
    if len > MESSAGE_LEN_MAX {
        return Err(io::Error::other(format!(
            "a message of {len} bytes: at most {MESSAGE_LEN_MAX} are allowed"
        )));
    }
    let mut message = vec![0; len as usize];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
