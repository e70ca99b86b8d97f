//! The time during which a certificate is valid.

use crate::ConfError;
use crate::document::read_text;
use cairn_types::Timestamp;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::ops::Range;
use std::path::Path;
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// Returns from when until when the first certificate in a PEM file is valid.
pub fn lifetime(path: &Path) -> Result<Range<Timestamp>, ConfError> {
    let malformed = |why: String| {
        let why = format!("is malformed: {why}");
        ConfError::Value { path: path.to_owned(), key: "the certificate", why }
    };
    let der = CertificateDer::from_pem_slice(read_text(path)?.as_bytes());
    let der = der.map_err(|error| malformed(error.to_string()))?;
    let certificate = Certificate::from_der(&der).map_err(|error| malformed(error.to_string()))?;
    let validity = certificate.tbs_certificate().validity();
    let [start, end] = [validity.not_before, validity.not_after]
        .map(|time| Timestamp(time.to_unix_duration().as_millis() as u64));
    Ok(start..end)
}
