//! End of a certificate's validity.

use rustls_pki_types::CertificateDer;
use std::time::SystemTime;
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// Returns the end of a certificate's validity; `None` if the certificate is malformed.
pub(super) fn expires(certificate: &CertificateDer<'_>) -> Option<SystemTime> {
    let certificate = Certificate::from_der(certificate).ok()?;
    Some(SystemTime::UNIX_EPOCH + certificate.tbs_certificate().validity().not_after.to_unix_duration())
}
