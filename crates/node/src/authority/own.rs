//! The certificates in this machine's directory.

use super::entities::Entities;
use super::env::Env;
use super::key;
use crate::NodeError;
use cairn_conf::{ClientConf, ConfError, CreateError, IdentityFiles, Layout, lifetime};
use cairn_mon_api::AuthCommand;
use cairn_net::pki::RENEWAL_BEFORE;
use cairn_net::{Identity, PublicKey, Validity};
use cairn_types::{AuthEntity, EntityName, Timestamp};
use std::time::Duration;

/// Life of a certificate that serves only to ask for proper ones. Longer than clocks that agree may differ.
const PROVISIONAL_VALIDITY: Duration = Duration::from_secs(2 * 3600);

pub(super) fn provisional_validity(env: &impl Env) -> Validity {
    let now = env.time();
    Validity { not_after: now + PROVISIONAL_VALIDITY, ..Validity::from_now(now) }
}

pub(super) fn is_valid(env: &impl Env, files: &IdentityFiles) -> Result<bool, NodeError> {
    let identity = files.load()?;
    Ok(identity.verify(&identity, env.time()).is_ok())
}

/// Whether no certificate has expired, begins in the future, or is of a CA that is no longer trusted.
pub(super) fn are_valid(env: &impl Env, layout: &Layout) -> Result<bool, NodeError> {
    layout.identities()?.iter().try_fold(true, |all, files| Ok(all && is_valid(env, files)?))
}

/// An identity with another certificate than that in its files.
pub(super) fn with_certificate(
    files: &IdentityFiles,
    ca_pem: &str,
    cert_pem: &str,
) -> Result<Identity, NodeError> {
    let key_pem = std::fs::read_to_string(&files.key);
    let key_pem = key_pem.map_err(|source| ConfError::Read { path: files.key.clone(), source })?;
    Ok(Identity::from_pem(ca_pem, cert_pem, &key_pem).map_err(CreateError::from)?)
}

/// The identity of the machine. If its certificate is invalid, a signer has a provisional one, which is never stored.
pub(super) fn identity(env: &impl Env, layout: &Layout) -> Result<Identity, NodeError> {
    let conf = ClientConf::load(&layout.client_conf())?;
    let stored = conf.load_identity()?;
    let Ok(ca) = key::load(layout) else { return Ok(stored) };
    // The others may have finished the replacement, and refuse the former CA.
    let is_outdated = !ca.chain_pem().is_empty()
        && !stored.is_issued_by(ca.certificate_pem()).map_err(CreateError::from)?;
    if !is_outdated && is_valid(env, &conf.identity)? {
        return Ok(stored);
    }
    let certificate = ca.certify(stored.name(), &stored.public_key(), provisional_validity(env));
    with_certificate(&conf.identity, ca.certificate_pem(), &certificate.map_err(CreateError::from)?)
}

/// Whether a certificate expires soon, or is not by the first CA in `ca_pem`.
pub(super) fn is_due(identity: &Identity, ca_pem: Option<&str>, now: Timestamp) -> Result<bool, NodeError> {
    let is_new = ca_pem.map_or(Ok(true), |pem| identity.is_issued_by(pem)).map_err(CreateError::from)?;
    Ok(!is_new || identity.key().expires < now.plus_ms(RENEWAL_BEFORE.as_millis() as u64))
}

/// The certificates that are due or begin in the future. Each with its files and key.
pub(super) fn due(
    layout: &Layout,
    ca_pem: Option<&str>,
    now: Timestamp,
) -> Result<Vec<(EntityName, IdentityFiles, PublicKey)>, NodeError> {
    let mut due = Vec::new();
    for files in layout.identities()? {
        let identity = files.load()?;
        if is_due(&identity, ca_pem, now)? || now < lifetime(&files.cert)?.start {
            due.push((identity.name().clone(), files, identity.public_key()));
        }
    }
    Ok(due)
}

pub(super) fn renew_here(env: &impl Env, layout: &Layout) -> Result<Vec<EntityName>, NodeError> {
    let _lock = key::lock(layout)?;
    let ca = key::load(layout)?;
    let validity = key::validity(layout, &ca, env.time())?;
    let mut renewed = Vec::new();
    for (name, files, key) in due(layout, Some(ca.certificate_pem()), env.now().wall)? {
        files.renew(&ca.certify(&name, &key, validity).map_err(CreateError::from)?)?;
        renewed.push(name);
    }
    Ok(renewed)
}

/// Tells the monitors until when the certificates are valid, where they know an earlier end. They take that
/// as this machine's consent to finishing a replacement of the CA.
pub(super) async fn record(layout: &Layout, entities: &impl Entities) -> Result<(), NodeError> {
    let (map, _) = entities.read().await.map_err(NodeError::Unavailable)?;
    for files in layout.identities()? {
        let identity = files.load()?;
        let (name, key) = (identity.name().clone(), identity.key());
        let is_older = |known: &AuthEntity| {
            known.keys.iter().any(|known| known.hash == key.hash && known.expires < key.expires)
        };
        if map.auth.get(&name).is_some_and(is_older) {
            entities.change(AuthCommand::AddKey { name, key }).await.map_err(NodeError::Rejected)?;
        }
    }
    Ok(())
}
