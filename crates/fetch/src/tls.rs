//! Trust in servers outside the cluster: the authorities that the machine trusts.

use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

/// Returns a configuration with the certificates of `/etc/ssl/certs`, or of `SSL_CERT_FILE`.
pub(crate) fn config(needs_roots: bool) -> Result<ClientConfig, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(found.certs);
    if added == 0 && needs_roots {
        return Err(
            "this machine has no trusted CA certificates: install the package ca-certificates".to_owned()
        );
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
