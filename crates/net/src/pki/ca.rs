//! The certificate authority (CA) of a cluster, created together with the cluster.

use super::identity::IdentityError;
use super::{cluster_uri, entity_uri, names_of};
use cairn_types::{EntityName, Fsid, KeyHash};
use data_encoding::HEXLOWER;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

/// Default validity of certificates for daemons and clients: three years. Machines renew theirs after one year,
/// so that one can be off for two. To exclude somebody, revoke the key, which takes effect at once.
pub const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(3 * 366 * 86_400);
/// Remaining validity below which a machine renews a certificate.
pub const RENEWAL_BEFORE: Duration = Duration::from_secs(2 * 366 * 86_400);
/// Validity of the CA certificate. It must outlive the certificates that it signs.
const CA_VALIDITY: Duration = Duration::from_secs(30 * 366 * 86_400);
/// Certificates are valid from a day before their creation, for machines with slow clocks.
const CLOCK_SLACK: Duration = Duration::from_secs(86_400);

/// Validity period of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validity {
    /// Start of the period.
    pub not_before: SystemTime,
    /// End of the period.
    pub not_after: SystemTime,
}

impl Validity {
    /// Returns the period from one day before `now` to [`CERTIFICATE_VALIDITY`] after it.
    pub fn from_now(now: SystemTime) -> Self {
        Validity { not_before: now - CLOCK_SLACK, not_after: now + CERTIFICATE_VALIDITY }
    }
}

/// SHA-256 of the CA certificate in DER form. A joining node uses it to authenticate the monitors.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// Fingerprint of a certificate in PEM form.
    pub fn of_pem(certificate_pem: &str) -> Result<Self, IdentityError> {
        let certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes());
        let certificate = certificate.map_err(|source| IdentityError::Pem { what: "certificate", source })?;
        Ok(Fingerprint::of(&certificate))
    }

    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Self {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, certificate);
        Fingerprint(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Fingerprint {
    type Err = crate::token::ParseJoinTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        crate::token::hex_array(text).map(Fingerprint).ok_or(crate::token::ParseJoinTokenError::Fingerprint)
    }
}

/// Certificates and key that a daemon or client keeps on disk, as PEM. `key_pem` is secret: write it with
/// mode 0600.
#[derive(Clone)]
pub struct Credentials {
    /// Certificate of the cluster's CA.
    pub ca_pem: String,
    /// Certificate of the daemon or client.
    pub cert_pem: String,
    /// Private key of the daemon or client.
    pub key_pem: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

/// The CA of a cluster, including its private key.
///
/// When another CA takes its place, the cluster trusts both for a while. Processes that do not know the new one
/// yet trust it because the old one has certified it, too.
pub struct ClusterCa {
    fsid: Fsid,
    /// The certificate of this CA, and those of its predecessors while they are trusted.
    certificate_pem: String,
    /// Certificate of this CA by its predecessor, or nothing.
    chain_pem: String,
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterCa").field("fsid", &self.fsid).finish_non_exhaustive()
    }
}

/// Parameters of the CA certificate that depend only on the cluster. Issued certificates contain its name.
fn ca_params(fsid: Fsid) -> Result<CertificateParams, IdentityError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("cairn cluster {fsid}"));
    params.subject_alt_names = vec![SanType::URI(cluster_uri(fsid).try_into()?)];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Returns the certificates in a text, each as PEM.
fn certificates(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive("-----END CERTIFICATE-----\n").filter(|block| !block.trim().is_empty())
}

fn parse(certificate_pem: &str) -> Result<CertificateDer<'static>, IdentityError> {
    CertificateDer::from_pem_slice(certificate_pem.as_bytes())
        .map_err(|source| IdentityError::Pem { what: "CA certificate", source })
}

fn is_of(certificate: &CertificateDer<'_>, key: &KeyPair) -> Result<bool, IdentityError> {
    let of_certificate = webpki::EndEntityCert::try_from(certificate)?.subject_public_key_info();
    Ok(of_certificate.as_ref() == key.subject_public_key_info())
}

impl ClusterCa {
    /// Creates the CA of a new cluster with a new P-256 key.
    pub fn create(fsid: Fsid, now: SystemTime) -> Result<Self, IdentityError> {
        let mut params = ca_params(fsid)?;
        params.not_before = (now - CLOCK_SLACK).into();
        params.not_after = (now + CA_VALIDITY).into();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.self_signed(&key)?;
        let certificate_pem = certificate.pem();
        let certificate = certificate.der().clone();
        let (chain_pem, issuer) = (String::new(), Issuer::new(params, key));
        Ok(ClusterCa { fsid, certificate_pem, chain_pem, certificate, issuer })
    }

    /// Creates a CA that takes the place of this one. Certificates of both are valid until
    /// [`ClusterCa::without_predecessors`].
    pub fn successor(&self, now: SystemTime) -> Result<Self, IdentityError> {
        let new = ClusterCa::create(self.fsid, now)?;
        let mut params = ca_params(self.fsid)?;
        params.not_before = (now - CLOCK_SLACK).into();
        params.not_after = (now + CA_VALIDITY).into();
        let chain_pem = params.signed_by(new.issuer.key(), &self.issuer)?.pem();
        let certificate_pem = format!("{}{}", new.certificate_pem, self.certificate_pem);
        Ok(ClusterCa { certificate_pem, chain_pem, ..new })
    }

    /// Ends the trust in the CAs before this one.
    #[must_use]
    pub fn without_predecessors(self) -> Self {
        let certificate_pem = certificates(&self.certificate_pem).next().unwrap_or_default().to_owned();
        ClusterCa { certificate_pem, chain_pem: String::new(), ..self }
    }

    /// Loads a CA from the output of [`ClusterCa::certificate_pem`], [`ClusterCa::chain_pem`] and
    /// [`ClusterCa::key_pem`].
    pub fn from_pem(certificate_pem: &str, chain_pem: &str, key_pem: &str) -> Result<Self, IdentityError> {
        let key = KeyPair::from_pem(key_pem)?;
        let (mut own, mut others) = (None, String::new());
        for block in certificates(certificate_pem) {
            let certificate = parse(block)?;
            if is_of(&certificate, &key)? { own = Some((block, certificate)) } else { others.push_str(block) }
        }
        // The key is replaced last. Before that, the older one of two CAs is still in use.
        let Some((own_pem, certificate)) = own else {
            return Err(IdentityError::KeyMismatch { name: "the CA".to_owned() });
        };
        let Some((fsid, None)) = names_of(&certificate) else {
            return Err(IdentityError::NotOurs { what: "CA certificate" });
        };
        let mut chain = String::new();
        for block in certificates(chain_pem) {
            if is_of(&parse(block)?, &key)? {
                chain.push_str(block);
            }
        }
        let (certificate_pem, issuer) = (format!("{own_pem}{others}"), Issuer::new(ca_params(fsid)?, key));
        Ok(ClusterCa { fsid, certificate_pem, chain_pem: chain, certificate, issuer })
    }

    /// Id of the cluster.
    pub fn fsid(&self) -> Fsid {
        self.fsid
    }

    /// The certificates of this CA and of trusted predecessors as PEM, the newest first. They are public.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The certificate of this CA by its predecessor as PEM, or nothing. It is public.
    pub fn chain_pem(&self) -> &str {
        &self.chain_pem
    }

    /// The private key as PEM. It is secret: its owner can impersonate any entity of the cluster.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Fingerprint of the CA certificate, as used in join tokens.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.certificate)
    }

    /// Creates a key and a certificate for `name`.
    pub fn issue(&self, name: &EntityName, validity: Validity) -> Result<Credentials, IdentityError> {
        let key = NewKey::create()?;
        Ok(key.with_certificate(self.certificate_pem.clone(), self.certify(name, &key.public, validity)?))
    }

    /// Creates a certificate for `name`, as PEM with its chain. Its owner keeps the private key.
    pub fn certify(
        &self,
        name: &EntityName,
        key: &PublicKey,
        validity: Validity,
    ) -> Result<String, IdentityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name.to_string());
        // The DNS name is for NBD clients. Beside a URI, GnuTLS does not take the common name as the host name.
        params.subject_alt_names = vec![
            SanType::URI(entity_uri(self.fsid, name).try_into()?),
            SanType::DnsName(name.to_string().try_into()?),
        ];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_before = validity.not_before.into();
        params.not_after = validity.not_after.into();
        params.use_authority_key_identifier_extension = true;
        // Peers that trust only the predecessor need the certificate in between.
        Ok(format!("{}{}", params.signed_by(key, &self.issuer)?.pem(), self.chain_pem))
    }
}

/// Length of a P-256 point that is not compressed.
const PUBLIC_KEY_LEN: usize = 65;

/// Public key of a daemon or client: a point of P-256.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublicKey([u8; PUBLIC_KEY_LEN]);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl PublicKey {
    /// Returns the key in a certificate, if it is a point of P-256.
    pub(super) fn of(certificate: &webpki::EndEntityCert<'_>) -> Option<Self> {
        let info = certificate.subject_public_key_info();
        let key = PublicKey(*info.as_ref().last_chunk()?);
        (key.subject_public_key_info() == info.as_ref()).then_some(key)
    }

    /// Hash of the key, as in certificates.
    pub fn hash(&self) -> KeyHash {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &self.subject_public_key_info());
        KeyHash(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

impl fmt::Display for PublicKey {
    /// Writes 130 hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}

/// The text is not a public key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid public key: need 130 hexadecimal digits that start with 04")]
pub struct ParsePublicKeyError;

impl FromStr for PublicKey {
    type Err = ParsePublicKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = crate::token::hex_array(text).filter(|bytes: &[u8; PUBLIC_KEY_LEN]| bytes[0] == 4);
        bytes.map(PublicKey).ok_or(ParsePublicKeyError)
    }
}

/// A key without a certificate yet.
pub struct NewKey {
    /// The part for the CA.
    pub public: PublicKey,
    key_pem: String,
}

impl fmt::Debug for NewKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewKey").field("public", &self.public).finish_non_exhaustive()
    }
}

impl NewKey {
    /// Creates a new P-256 key.
    pub fn create() -> Result<Self, IdentityError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let public = key.der_bytes().try_into().expect("a P-256 point has 65 bytes");
        Ok(NewKey { public: PublicKey(public), key_pem: key.serialize_pem() })
    }

    /// Returns what the owner of the key stores. [`Identity::from_pem`](super::Identity::from_pem) checks that the
    /// parts fit.
    pub fn with_certificate(&self, ca_pem: String, cert_pem: String) -> Credentials {
        Credentials { ca_pem, cert_pem, key_pem: self.key_pem.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{
        AuthError, Expect, Identity, TlsAcceptError, accept, authority_name, connect_as_member,
    };
    use tokio::io::duplex;

    /// Lets a member talk to the authority, and returns what either side says against it.
    fn talk(member: &Identity, authority: &Identity) -> Result<(), TlsAcceptError> {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            let (near, far) = duplex(1 << 16);
            let (accepted, connected) =
                tokio::join!(accept(authority, Expect::Member, far), connect_as_member(member, near));
            // The member checks first.
            connected.map(drop).and(accepted.map(drop))
        })
    }

    #[test]
    fn a_ca_is_replaced_while_old_and_new_certificates_work_together() {
        let now = SystemTime::now();
        let old = ClusterCa::create(Fsid([1; 16]), now).unwrap();
        let new = old.successor(now).unwrap();
        let new = ClusterCa::from_pem(new.certificate_pem(), new.chain_pem(), &new.key_pem()).unwrap();
        let issue = |ca: &ClusterCa, name: &EntityName| {
            Identity::try_from(&ca.issue(name, Validity::from_now(now)).unwrap()).unwrap()
        };
        let (member, authority) = ("client.a".parse().unwrap(), authority_name());
        let both = [&old, &new];
        for (of, to) in both.iter().flat_map(|of| both.iter().map(move |to| (of, to))) {
            talk(&issue(of, &member), &issue(to, &authority)).unwrap();
        }
        let alone = new.without_predecessors();
        assert_eq!(alone.fingerprint(), Fingerprint::of_pem(alone.certificate_pem()).unwrap());
        talk(&issue(&alone, &member), &issue(&alone, &authority)).unwrap();
        let error = talk(&issue(&old, &member), &issue(&alone, &authority)).unwrap_err();
        assert!(matches!(error, TlsAcceptError::Auth(AuthError::UnknownIssuer { .. })), "{error}");
    }
}
