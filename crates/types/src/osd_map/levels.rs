//! The levels that a cluster requires.

use crate::{Build, EntityKind, EntityName, Level};
use serde::{Deserialize, Serialize};

/// The levels of a cluster. They only rise, and `clients` is never above `cluster`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Levels {
    /// The highest level of anything that the cluster stores. Every daemon must have it.
    pub cluster: Level,
    /// The level that clients must have. Older ones would misread a feature that is in use.
    pub clients: Level,
}

impl Levels {
    /// Returns why a peer with this build may not connect.
    pub fn too_old(&self, who: &EntityName, build: &Build) -> Option<String> {
        let (needed, of) = match who.kind() {
            EntityKind::Client => (self.clients, "clients"),
            _ => (self.cluster, "daemons"),
        };
        let Build { version, level, .. } = build;
        (*level < needed).then(|| {
            format!(
                "{who} runs cairn {version} with level {level}, but this cluster needs level {needed} of its {of}: \
                 install a newer cairn on that machine"
            )
        })
    }
}
