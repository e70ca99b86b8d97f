//! Verification of a peer's certificate, once for each stream, during the TLS handshake.

use super::lifetime::expires;
use super::{key_hash, names_of};
use cairn_types::{EntityKind, EntityName, Fsid, KeyHash};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use webpki::{EndEntityCert, KeyUsage};

/// Entities that are accepted as the peer of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expect {
    /// Only this entity.
    Entity(EntityName),
    /// Any entity of this kind. Clients use it because they know the addresses of monitors before their
    /// names.
    Kind(EntityKind),
    /// Any entity with a certificate of the cluster.
    Member,
}

impl Expect {
    pub(crate) fn kind(&self) -> Option<EntityKind> {
        match self {
            Expect::Entity(name) => Some(name.kind()),
            Expect::Kind(kind) => Some(*kind),
            Expect::Member => None,
        }
    }
}

impl fmt::Display for Expect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Expect::Entity(name) => write!(f, "{name}"),
            Expect::Kind(kind) => write!(f, "a {kind}"),
            Expect::Member => f.write_str("a member of the cluster"),
        }
    }
}

/// An authenticated peer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PeerId {
    /// Name in its certificate.
    pub name: EntityName,
    /// Hash of its public key. Certificates of one name differ in it.
    pub key: KeyHash,
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.name, f)
    }
}

/// Reason for not trusting a peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthError {
    /// The peer belongs to another cluster.
    #[error("its certificate is of cluster {theirs}, this is cluster {ours}")]
    OtherCluster {
        /// Cluster named by its certificate.
        theirs: Fsid,
        /// Cluster of this side.
        ours: Fsid,
    },
    /// The certificate names this cluster, but this cluster's CA did not sign it.
    #[error("its certificate was not made by the CA of cluster {ours}")]
    UnknownIssuer {
        /// Cluster of this side.
        ours: Fsid,
    },
    /// The certificate has expired.
    #[error("its certificate has expired: issue a new one, or set this machine's clock")]
    Expired,
    /// The certificate is not valid yet.
    #[error("its certificate is not valid yet: a clock is wrong on one of the two machines")]
    NotYetValid,
    /// The peer is another entity of the cluster.
    #[error("it is {found}, expected {expected}")]
    WrongName {
        /// Expected entity.
        expected: Expect,
        /// Entity named by the certificate.
        found: EntityName,
    },
    /// The certificate names no cairn entity.
    #[error("its certificate names no entity of a cairn cluster")]
    Nameless,
    /// The certificate is invalid for another reason.
    #[error("its certificate is not valid: {0}")]
    Invalid(webpki::Error),
}

/// Verifies the peer of one stream and stores the outcome, because neither TLS nor QUIC passes on a typed
/// error.
pub(crate) struct PeerVerifier {
    roots: Arc<RootCertStore>,
    ours: Fsid,
    expect: Expect,
    algorithms: WebPkiSupportedAlgorithms,
    outcome: Mutex<Option<Result<PeerId, AuthError>>>,
}

impl fmt::Debug for PeerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerVerifier(for {} of {})", self.expect, self.ours)
    }
}

/// Returns whether one of these CAs has signed a certificate itself. Ignores the time of day.
pub(super) fn is_signed_by(certificate: &CertificateDer<'_>, cas: &RootCertStore) -> bool {
    let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
    // Outside of its validity, the signature would not be checked.
    let Some(end) = expires(certificate) else { return false };
    let now = unix_time(end);
    let outcome = EndEntityCert::try_from(certificate).and_then(|parsed| {
        parsed
            .verify_for_usage(algorithms.all, &cas.roots, &[], now, KeyUsage::server_auth(), None, None)
            .map(drop)
    });
    outcome.is_ok()
}

pub(super) fn unix_time(time: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

impl PeerVerifier {
    pub(crate) fn new(roots: Arc<RootCertStore>, ours: Fsid, expect: Expect) -> Arc<Self> {
        let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
        Arc::new(PeerVerifier { roots, ours, expect, algorithms, outcome: Mutex::new(None) })
    }

    /// The peer, or the reason for rejecting it; `None` before it has shown a certificate.
    pub(crate) fn outcome(&self) -> Option<Result<PeerId, AuthError>> {
        self.outcome.lock().clone()
    }

    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<PeerId, AuthError> {
        let parsed = EndEntityCert::try_from(certificate).map_err(AuthError::Invalid)?;
        let names = names_of(certificate);
        parsed
            .verify_for_usage(self.algorithms.all, &self.roots.roots, intermediates, now, usage, None, None)
            .map_err(|error| match error {
                webpki::Error::CertExpired { .. } => AuthError::Expired,
                webpki::Error::CertNotValidYet { .. } => AuthError::NotYetValid,
                webpki::Error::UnknownIssuer
                | webpki::Error::InvalidSignatureForPublicKey
                | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => match names {
                    // The name is not authenticated, but it helps to distinguish a mistake from an attack.
                    Some((theirs, _)) if theirs != self.ours => {
                        AuthError::OtherCluster { theirs, ours: self.ours }
                    }
                    _ => AuthError::UnknownIssuer { ours: self.ours },
                },
                other => AuthError::Invalid(other),
            })?;
        let Some((theirs, Some(found))) = names else { return Err(AuthError::Nameless) };
        if theirs != self.ours {
            return Err(AuthError::OtherCluster { theirs, ours: self.ours });
        }
        let expected = match &self.expect {
            Expect::Entity(name) => *name == found,
            Expect::Kind(kind) => *kind == found.kind(),
            Expect::Member => true,
        };
        if !expected {
            return Err(AuthError::WrongName { expected: self.expect.clone(), found });
        }
        Ok(PeerId { name: found, key: key_hash(&parsed) })
    }

    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), rustls::Error> {
        let outcome = self.check(certificate, intermediates, now, usage);
        // The error selects the TLS alert for the peer, which decodes it into `error::PeerRefusal`.
        let told = outcome.as_ref().map(|_| ()).map_err(|error| {
            rustls::Error::InvalidCertificate(match error {
                AuthError::OtherCluster { .. } | AuthError::UnknownIssuer { .. } => {
                    CertificateError::UnknownIssuer
                }
                AuthError::Expired => CertificateError::Expired,
                AuthError::NotYetValid => CertificateError::NotValidYet,
                AuthError::WrongName { .. } | AuthError::Nameless => {
                    CertificateError::ApplicationVerificationFailure
                }
                AuthError::Invalid(_) => CertificateError::BadSignature,
            })
        });
        *self.outcome.lock() = Some(outcome);
        told
    }

    fn signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }
}

/// Rejects TLS 1.2. It is not compiled in, but the traits require these methods.
fn no_tls12() -> Result<HandshakeSignatureValid, rustls::Error> {
    Err(rustls::Error::PeerIncompatible(rustls::PeerIncompatible::ServerDoesNotSupportTls12Or13))
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, now, KeyUsage::server_auth())?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, now, KeyUsage::client_auth())?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
