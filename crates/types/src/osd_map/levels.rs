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
    /// What to do about a running cluster of a [retired](Level::is_retired) level.
    pub const WAY_FROM_RETIRED: &str = "upgrade it to release 0.3.0 first, and run its `cairn upgrade finish`; or stop all of \
                                        its VMs and machines, install this cairn on each, and start them";

    /// Returns why this program cannot work with a running cluster that has these levels.
    pub fn retired(&self) -> Option<String> {
        let (level, needed) = (self.cluster, Level::OLDEST_RUNNING);
        level.is_retired().then(|| {
            format!(
                "the cluster runs at level {level}, but this cairn needs level {needed}: {}",
                Self::WAY_FROM_RETIRED
            )
        })
    }

    /// Returns why a peer with this build may not connect.
    pub fn too_old(&self, who: &EntityName, build: &Build) -> Option<String> {
        let (needed, of) = match who.kind() {
            EntityKind::Client => (self.clients, "clients"),
            _ => (self.cluster, "daemons"),
        };
        let (Build { version, level, .. }, needed) = (build, needed.max(Level::OLDEST_RUNNING));
        (*level < needed).then(|| {
            format!(
                "{who} runs cairn {version} with level {level}, but this cluster needs level {needed} of its {of}: \
                 install a newer cairn on that machine"
            )
        })
    }
}
