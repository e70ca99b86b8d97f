//! The provider of identities whose people may sign in to the page, by OpenID Connect. The monitors keep it. The
//! processes of the mgrs ask it.

use crate::notices::Secret;
use cairn_types::Since;
use serde::{Deserialize, Serialize};

/// Longest text of a provider in bytes.
pub const TEXT_LEN_MAX: usize = 1024;

/// A provider of identities, and how this cluster is known there.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Provider {
    /// URL below which `/.well-known/openid-configuration` is.
    pub issuer: String,
    /// Id of the cluster.
    pub client_id: String,
    /// Secret of the cluster, if it has one.
    pub client_secret: Option<Secret>,
    /// Name of the claim with the groups of a person.
    pub groups_claim: String,
    /// Whether e-mail addresses count that it does not report as verified.
    #[serde(default, with = "Since::<2>")]
    pub trusts_email: bool,
    /// Scopes to request besides the usual ones, with spaces between them.
    #[serde(default, with = "Since::<2>")]
    pub scopes: String,
}

/// The provider, if there is one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ProviderMap {
    /// Version of the map. It increases with every change.
    pub version: u64,
    pub provider: Option<Provider>,
}

impl ProviderMap {
    /// Returns a copy without the secret.
    pub fn hidden(&self) -> ProviderMap {
        let mut map = self.clone();
        if let Some(secret) = map.provider.as_mut().and_then(|provider| provider.client_secret.as_mut()) {
            secret.0.clear();
        }
        map
    }
}

/// A change to the provider.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProviderCommand {
    /// Adds or replaces it.
    Set(Provider),
    /// Removes it. Those who have signed in stay until their session ends.
    Remove,
}
