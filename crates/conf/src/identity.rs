//! The certificate, private key and CA certificate to which a configuration refers.

use crate::document::read_text;
use crate::{ConfError, document};
use cairn_net::{Credentials, Identity};
use rustix::fs::{Access, FlockOperation, flock};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Name of the certificate's file in the directory of a daemon or client.
pub(crate) const CERT: &str = "cert.pem";
/// Name of the private key's file in the same directory.
pub(crate) const KEY: &str = "key.pem";

/// Time between two looks for a renewed certificate. A daemon whose own has expired waits this long.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);

/// Paths of three PEM files. In a configuration file they are relative to its directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdentityFiles {
    /// Certificate of the cluster's CA.
    pub ca: PathBuf,
    /// Certificate of the daemon or client.
    pub cert: PathBuf,
    /// Private key of the daemon or client.
    pub key: PathBuf,
}

impl IdentityFiles {
    pub(crate) fn resolved(&self, dir: &Path) -> Self {
        IdentityFiles { ca: dir.join(&self.ca), cert: dir.join(&self.cert), key: dir.join(&self.key) }
    }

    /// Loads and checks the three files.
    pub fn load(&self) -> Result<Identity, ConfError> {
        let texts = (read_text(&self.ca)?, read_text(&self.cert)?, read_text(&self.key)?);
        Identity::from_pem(&texts.0, &texts.1, &texts.2)
            .map_err(|source| ConfError::Identity { path: self.cert.clone(), source })
    }

    /// Replaces the certificate by a newer one for the same key.
    pub fn renew(&self, cert_pem: &str) -> Result<(), ConfError> {
        let (ca, key) = (read_text(&self.ca)?, read_text(&self.key)?);
        Identity::from_pem(&ca, cert_pem, &key)
            .map_err(|source| ConfError::Identity { path: self.cert.clone(), source })?;
        document::replace(&self.cert, cert_pem.as_bytes(), document::PUBLIC)
            .map_err(|source| ConfError::Write { path: self.cert.clone(), source })
    }

    /// Locks the files of a standalone client for a renewal, and returns the lock with the CA certificates. Returns
    /// `None` while another process has it. Fails if a renewal could not be stored, because the cluster would count on it.
    pub fn begin_renewal(&self) -> Result<Option<(File, String)>, ConfError> {
        let dir = crate::client::directory(&self.cert).join(".");
        let failed = |source| ConfError::Write { path: self.cert.clone(), source };
        rustix::fs::access(&dir, Access::WRITE_OK).map_err(|error| failed(error.into()))?;
        let lock = File::open(&dir).map_err(failed)?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Ok(None);
        }
        Ok(Some((lock, read_text(&self.ca)?)))
    }

    /// Replaces the CA certificates, if they differ. Call it with the certificate that they have signed, if that is new.
    pub fn trust(&self, ca_pem: &str, cert_pem: Option<&str>) -> Result<(), ConfError> {
        if read_text(&self.ca)? == ca_pem {
            return Ok(());
        }
        let cert = cert_pem.map_or_else(|| read_text(&self.cert), |pem| Ok(pem.to_owned()))?;
        Identity::from_pem(ca_pem, &cert, &read_text(&self.key)?)
            .map_err(|source| ConfError::Identity { path: self.ca.clone(), source })?;
        document::replace(&self.ca, ca_pem.as_bytes(), document::PUBLIC)
            .map_err(|source| ConfError::Write { path: self.ca.clone(), source })
    }

    /// Replaces certificate and key.
    pub fn replace(&self, credentials: &Credentials) -> Result<(), ConfError> {
        let key = (&self.key, &credentials.key_pem, document::SECRET);
        for (path, pem, mode) in [key, (&self.cert, &credentials.cert_pem, document::PUBLIC)] {
            document::replace(path, pem.as_bytes(), mode)
                .map_err(|source| ConfError::Write { path: path.clone(), source })?;
        }
        Ok(())
    }

    /// Starts a thread that gives `identity` each renewed certificate, until the process ends.
    pub fn follow(self, identity: &Identity) {
        let identity = identity.clone();
        let follow = move || {
            loop {
                std::thread::sleep(LOOK_INTERVAL);
                if let Ok(newer) = self.load() {
                    identity.renew(&newer);
                }
            }
        };
        if let Err(error) = std::thread::Builder::new().name("certificate".to_owned()).spawn(follow) {
            tracing::warn!(%error, "a renewed certificate is used only after a restart");
        }
    }
}

/// Writes certificate and key of a daemon or client into its directory.
pub(crate) fn write(dir: &Path, credentials: &Credentials) -> io::Result<()> {
    document::write_new(&dir.join(CERT), credentials.cert_pem.as_bytes(), document::PUBLIC)?;
    document::write_new(&dir.join(KEY), credentials.key_pem.as_bytes(), document::SECRET)
}
