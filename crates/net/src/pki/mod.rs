//! Authentication: the cluster's certificate authority, the certificates that it issues, and the checks of a
//! peer's certificate.
//!
//! A certificate names its entity in a single URI among its subject alternative names,
//! `cairn://FSID/KIND.ID`. The signature chain proves that the cluster issued it. The name is then compared
//! with the expected one.

mod accept;
mod authority;
mod ca;
mod identity;
mod lifetime;
pub(crate) mod tls;
mod verify;

pub use accept::{TlsAcceptError, accept, connect_to};
pub use authority::{accept_stranger, authority_name, connect_as_member, connect_as_stranger};
pub use ca::{
    CERTIFICATE_VALIDITY, ClusterCa, Credentials, Fingerprint, NewKey, ParsePublicKeyError, PublicKey,
    RENEWAL_BEFORE, Validity,
};
pub use identity::{Identity, IdentityError};
pub use verify::{AuthError, Expect, PeerId};

use cairn_types::{EntityName, Fsid, KeyHash};
use rustls_pki_types::CertificateDer;

const SCHEME: &str = "cairn://";

fn entity_uri(fsid: Fsid, name: &EntityName) -> String {
    format!("{SCHEME}{fsid}/{name}")
}

fn cluster_uri(fsid: Fsid) -> String {
    format!("{SCHEME}{fsid}")
}

/// Returns the hash of a certificate's public key. The cluster keeps it to tell certificates of one name apart.
fn key_hash(certificate: &webpki::EndEntityCert<'_>) -> KeyHash {
    let digest =
        aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, certificate.subject_public_key_info().as_ref());
    KeyHash(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Returns the cluster and the entity that a certificate names, without checking who signed it. A CA
/// certificate names no entity.
fn names_of(certificate: &CertificateDer<'_>) -> Option<(Fsid, Option<EntityName>)> {
    let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
    let mut uris = parsed.valid_uri_names().filter_map(|uri| uri.strip_prefix(SCHEME));
    let uri = uris.next()?;
    // With two names, a certificate would be valid for either.
    if uris.next().is_some() {
        return None;
    }
    match uri.split_once('/') {
        Some((fsid, name)) => Some((fsid.parse().ok()?, Some(name.parse().ok()?))),
        None => Some((uri.parse().ok()?, None)),
    }
}
