//! The certificate for browsers.
//!
//! Each machine makes its own, which signs itself. Browsers warn about any that their user has not installed. An authority
//! for all machines would spare installing it more than once, but whoever has its key can pass for every site in the
//! browsers that trust it. So the key for one address stays on its machine, and the authority of the daemons has no part
//! in this. Who has a certificate that browsers know puts it in its place.

use anyhow::Context;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Certificate chain and key that an operator has put into the mgr's directory.
const GIVEN: &str = "web.pem";
/// The same, made here.
const MADE: &str = "web-made.pem";

const DAY: Duration = Duration::from_secs(86_400);
/// Apple refuses certificates that are valid for more than 825 days.
const VALIDITY: Duration = Duration::from_secs(820 * 86_400);
/// Age after which a certificate is made anew.
const AGE_MAX: Duration = Duration::from_secs(790 * 86_400);

/// Returns the configuration for connections of browsers.
pub fn load(dir: &Path, name: &str, address: IpAddr) -> anyhow::Result<Arc<ServerConfig>> {
    let (given, made) = (dir.join(GIVEN), dir.join(MADE));
    let path = if given.exists() { given } else { made };
    if path.ends_with(MADE) && !is_fresh(&path) {
        make(&path, name, address, SystemTime::now())
            .with_context(|| format!("cannot make {}", path.display()))?;
    }
    let wrong =
        || format!("cannot use {}: it must have a certificate and its key in PEM form", path.display());
    let chain = CertificateDer::pem_file_iter(&path).with_context(wrong)?;
    let chain = chain.collect::<Result<Vec<_>, _>>().with_context(wrong)?;
    let key = PrivateKeyDer::from_pem_file(&path).with_context(wrong)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13])?.with_no_client_auth();
    let mut config = builder.with_single_cert(chain, key).with_context(wrong)?;
    // With HTTP/1.1, the seventh tab of a browser gets no connection.
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Completes when [`load`] has another certificate than now: its own has grown old, or an operator has replaced theirs.
pub async fn renewed(dir: &Path, name: &str, address: IpAddr, interval: Duration) {
    let served = stamp(dir);
    loop {
        tokio::time::sleep(interval).await;
        // A file that is half written, or wrong, must not end the serving.
        match load(dir, name, address) {
            Ok(_) if stamp(dir) != served => return,
            Ok(_) => {}
            Err(error) => tracing::warn!("the web UI keeps its certificate: {error:#}"),
        }
    }
}

fn stamp(dir: &Path) -> [Option<Vec<u8>>; 2] {
    [GIVEN, MADE].map(|file| fs::read(dir.join(file)).ok())
}

/// By the certificate's own dates: the clock may have been wrong when it was made, and a restored file seems new.
fn is_fresh(path: &Path) -> bool {
    let fresh =
        cairn_conf::lifetime(path).map(|valid| valid.start..valid.start.plus_ms(AGE_MAX.as_millis() as u64));
    fresh.is_ok_and(|fresh| fresh.contains(&cairn_net::clock::now().wall))
}

fn make(path: &Path, name: &str, address: IpAddr, now: SystemTime) -> anyhow::Result<()> {
    let names = [name.to_owned(), address.to_string(), "localhost".to_owned()];
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, format!("cairn on {name}"));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    (params.not_before, params.not_after) = ((now - DAY).into(), (now + VALIDITY).into());
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let text = params.self_signed(&key)?.pem() + &key.serialize_pem();
    Ok(cairn_conf::replace_file(path, text.as_bytes(), 0o600)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_old_certificate_is_renewed_while_it_is_served() {
        let (dir, address) = (tempfile::tempdir().unwrap(), IpAddr::from([127, 0, 0, 1]));
        load(dir.path(), "n1", address).unwrap();
        let renewal = || renewed(dir.path(), "n1", address, Duration::from_millis(1));
        assert!(tokio::time::timeout(Duration::from_millis(100), renewal()).await.is_err());
        for then in [SystemTime::now() - AGE_MAX, SystemTime::now() + 400 * DAY] {
            make(&dir.path().join(MADE), "n1", address, then).unwrap();
            assert!(!is_fresh(&dir.path().join(MADE)));
            renewal().await;
            assert!(is_fresh(&dir.path().join(MADE)));
        }
    }

    #[test]
    fn a_certificate_is_made_once_and_a_given_one_is_preferred() {
        let dir = tempfile::tempdir().unwrap();
        let load = || load(dir.path(), "n1", "10.0.0.1".parse().unwrap());
        load().unwrap();
        let made = fs::read(dir.path().join(MADE)).unwrap();
        load().unwrap();
        assert_eq!(fs::read(dir.path().join(MADE)).unwrap(), made);
        fs::write(dir.path().join(GIVEN), "nothing").unwrap();
        let error = load().unwrap_err().to_string();
        assert!(error.contains("web.pem: it must have a certificate and its key in PEM form"), "{error}");
        fs::write(dir.path().join(GIVEN), made).unwrap();
        load().unwrap();
    }
}
