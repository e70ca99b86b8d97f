//! TLS settings of a stream, the same for both carriers.

use super::Identity;
use super::verify::{Expect, PeerVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};
use std::sync::{Arc, LazyLock};

/// ALPN identifier of cairn's protocol. Frozen, like the handshake that follows.
const ALPN: &[u8] = b"cairn/1";

/// AES-128-GCM is first, because it is the cheapest on processors with AES instructions. The others are for
/// machines without them.
pub(super) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites = vec![
        aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256,
        aws_lc_rs::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384,
    ];
    Arc::new(provider)
});

#[derive(Debug)]
struct Own(Arc<CertifiedKey>);

impl ResolvesClientCert for Own {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for Own {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }
}

/// Returns the settings for connecting to `expect`, and the verifier that will know the outcome.
///
/// Session resumption is disabled, because it would skip the check of the certificate.
pub(crate) fn client(identity: &Identity, expect: Expect) -> (ClientConfig, Arc<PeerVerifier>) {
    client_with(PROVIDER.clone(), identity, expect)
}

pub(crate) fn client_with(
    provider: Arc<CryptoProvider>,
    identity: &Identity,
    expect: Expect,
) -> (ClientConfig, Arc<PeerVerifier>) {
    let verifier = PeerVerifier::new(identity.roots(), identity.fsid, expect);
    let mut config = client_of_any_protocol(provider, Some(identity), verifier.clone());
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.enable_secret_extraction = true;
    (config, verifier)
}

/// Returns the same settings without an ALPN identifier. Without an identity, the client shows no certificate.
pub(super) fn client_of_any_protocol(
    provider: Arc<CryptoProvider>,
    identity: Option<&Identity>,
    verifier: Arc<PeerVerifier>,
) -> ClientConfig {
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has TLS 1.3 suites")
        .dangerous() // checks entity names instead of DNS names, see `PeerVerifier`
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some(identity) => config.with_client_cert_resolver(Arc::new(Own(identity.certified()))),
        None => config.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    config
}

/// Returns the settings for accepting a stream, and the verifier that will know the client's name.
pub(crate) fn server(identity: &Identity) -> (ServerConfig, Arc<PeerVerifier>) {
    let (mut config, verifier) = server_of_any_protocol(identity, Expect::Member);
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.enable_secret_extraction = true;
    (config, verifier)
}

/// Returns the same settings for foreign protocols, without an ALPN identifier.
pub(super) fn server_of_any_protocol(
    identity: &Identity,
    expect: Expect,
) -> (ServerConfig, Arc<PeerVerifier>) {
    let verifier = PeerVerifier::new(identity.roots(), identity.fsid, expect);
    let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has TLS 1.3 suites")
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(Arc::new(Own(identity.certified())));
    config.send_tls13_tickets = 0;
    (config, verifier)
}

/// Returns the settings for accepting a stream from a client without a certificate.
pub(super) fn server_for_strangers(identity: &Identity) -> ServerConfig {
    let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has TLS 1.3 suites")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Own(identity.certified())));
    config.send_tls13_tickets = 0;
    config
}
