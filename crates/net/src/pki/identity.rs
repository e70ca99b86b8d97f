//! The identity of this process, loaded from its files and checked before anything listens.

use super::lifetime::expires;
use super::verify::{AuthError, Expect, PeerId, PeerVerifier, is_signed_by, unix_time};
use super::{Credentials, PublicKey, key_hash, names_of};
use cairn_types::{AuthKey, EntityName, Fsid, Timestamp};
use parking_lot::RwLock;
use rustls::RootCertStore;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Certificate and private key of this process, and the CAs that may have signed the certificates of its
/// peers. Clones share a renewed certificate.
#[derive(Clone)]
pub struct Identity {
    pub(crate) fsid: Fsid,
    pub(crate) name: EntityName,
    current: Arc<RwLock<Current>>,
}

#[derive(Clone)]
struct Current {
    certified: Arc<CertifiedKey>,
    roots: Arc<RootCertStore>,
    key: AuthKey,
    public: PublicKey,
}

/// Error from creating or loading an identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The text is not valid PEM or contains something else.
    #[error("the {what} is not valid PEM: {source}")]
    Pem {
        /// Name of the file's content.
        what: &'static str,
        /// Error of the parser.
        source: rustls_pki_types::pem::Error,
    },
    /// The certificate names no cairn cluster or entity.
    #[error("the {what} was not made by cairn: it names no cluster and entity")]
    NotOurs {
        /// Name of the certificate.
        what: &'static str,
    },
    /// The certificate and the CA belong to different clusters.
    #[error("the certificate of {name} is of cluster {certificate}, the CA of cluster {ca}")]
    MixedClusters {
        /// Entity that the certificate names.
        name: EntityName,
        /// Cluster named by the certificate.
        certificate: Fsid,
        /// Cluster named by the CA certificate.
        ca: Fsid,
    },
    /// The private key does not match the certificate.
    #[error("the private key does not belong to the certificate of {name}")]
    KeyMismatch {
        /// Entity that the certificate names.
        name: String,
    },
    /// The certificate cannot be parsed.
    #[error("a certificate is malformed: {0}")]
    Certificate(#[from] webpki::Error),
    /// TLS rejects the key or the CA certificate.
    #[error("the key or CA certificate cannot be used: {0}")]
    Tls(#[from] rustls::Error),
    /// The certificate cannot be created.
    #[error("a certificate cannot be made: {0}")]
    Make(#[from] rcgen::Error),
}

impl Identity {
    /// Loads and checks an identity from PEM texts: CA certificates, own certificate with the certificates of
    /// CAs between it and those, own private key.
    pub fn from_pem(ca_pem: &str, cert_pem: &str, key_pem: &str) -> Result<Self, IdentityError> {
        let pem = |what| move |source| IdentityError::Pem { what, source };
        let certificates = |text: &str, what| -> Result<Vec<CertificateDer<'static>>, IdentityError> {
            let all = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
            let all = all.map_err(pem(what))?;
            if all.is_empty() { Err(IdentityError::NotOurs { what }) } else { Ok(all) }
        };
        let chain = certificates(cert_pem, "certificate")?;
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(pem("private key"))?;
        let Some((fsid, Some(name))) = names_of(&chain[0]) else {
            return Err(IdentityError::NotOurs { what: "certificate" });
        };
        let mut roots = RootCertStore::empty();
        for ca in certificates(ca_pem, "CA certificate")? {
            let Some((ca_fsid, None)) = names_of(&ca) else {
                return Err(IdentityError::NotOurs { what: "CA certificate" });
            };
            if fsid != ca_fsid {
                return Err(IdentityError::MixedClusters { name, certificate: fsid, ca: ca_fsid });
            }
            roots.add(ca)?;
        }
        let expires = expires(&chain[0]).ok_or(IdentityError::NotOurs { what: "certificate" })?;
        let expires = expires.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let (own, public) = {
            let certificate = webpki::EndEntityCert::try_from(&chain[0])?;
            let public = PublicKey::of(&certificate).ok_or(IdentityError::NotOurs { what: "certificate" })?;
            let expires = Timestamp(expires.try_into().unwrap_or(u64::MAX));
            (AuthKey { hash: key_hash(&certificate), expires }, public)
        };
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key)?;
        let certified = CertifiedKey::new(chain, key);
        certified.keys_match().map_err(|_| IdentityError::KeyMismatch { name: name.to_string() })?;
        let (certified, roots) = (Arc::new(certified), Arc::new(roots));
        let current = Arc::new(RwLock::new(Current { certified, roots, key: own, public }));
        Ok(Identity { fsid, name, current })
    }

    /// Uses a newer certificate for the same key from now on, and the CAs that came with it. Returns whether the
    /// new one fits.
    pub fn renew(&self, newer: &Identity) -> bool {
        let newer_current = newer.current.read().clone();
        let fits =
            (self.fsid, &self.name, self.key().hash) == (newer.fsid, &newer.name, newer_current.key.hash);
        if fits {
            *self.current.write() = newer_current;
        }
        fits
    }

    /// Returns whether the first CA in a PEM text has signed the certificate of this process.
    pub fn is_issued_by(&self, ca_pem: &str) -> Result<bool, IdentityError> {
        let pem = |source| IdentityError::Pem { what: "CA certificate", source };
        let mut newest = RootCertStore::empty();
        newest.add(CertificateDer::from_pem_slice(ca_pem.as_bytes()).map_err(pem)?)?;
        let certificate = self.certified().cert[0].clone();
        Ok(is_signed_by(&certificate, &newest))
    }

    /// Checks the certificate of `peer` as a handshake of this process would at the time `now`.
    pub fn verify(&self, peer: &Identity, now: SystemTime) -> Result<PeerId, AuthError> {
        let (verifier, chain) =
            (PeerVerifier::new(self.roots(), self.fsid, Expect::Member), &peer.certified().cert);
        verifier.check(&chain[0], &chain[1..], unix_time(now), webpki::KeyUsage::client_auth())
    }

    pub(crate) fn certified(&self) -> Arc<CertifiedKey> {
        self.current.read().certified.clone()
    }

    pub(crate) fn roots(&self) -> Arc<RootCertStore> {
        self.current.read().roots.clone()
    }

    /// The public key, for a new certificate.
    pub fn public_key(&self) -> PublicKey {
        self.current.read().public
    }

    /// Id of the cluster.
    pub fn fsid(&self) -> Fsid {
        self.fsid
    }

    /// The public key, as the cluster lists it.
    pub fn key(&self) -> AuthKey {
        self.current.read().key
    }

    /// Name of this process.
    pub fn name(&self) -> &EntityName {
        &self.name
    }
}

impl TryFrom<&Credentials> for Identity {
    type Error = IdentityError;

    fn try_from(files: &Credentials) -> Result<Self, Self::Error> {
        Identity::from_pem(&files.ca_pem, &files.cert_pem, &files.key_pem)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({} of {})", self.name, self.fsid)
    }
}
