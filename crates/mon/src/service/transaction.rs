//! Transactions. Each one is the change that a log slot makes to the cluster state.

use super::services::Change;
use cairn_mon_api::Reply;
use cairn_types::{Epoch, Level, MapFault, SharedMap, Timestamp};
use cairn_wire::RequestId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use thiserror::Error;

/// A change to the cluster state, created by the leader and ordered by the log. Applying it needs no clock
/// and makes no further decisions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// Version of the state after the transaction. It is one higher than that of the state it is based on.
    pub version: u64,
    /// The leader's wall-clock time when it created the transaction.
    pub made: Timestamp,
    /// Changes, at most one for each service.
    pub changes: Vec<Change>,
    /// Number of the last client session, if one was created.
    pub last_client: Option<u64>,
    /// Requests that must not be carried out again, with their replies.
    pub remember: Vec<(RequestId, Reply)>,
    /// Requests that must never be carried out.
    #[serde(default, with = "cairn_types::Since::<3>")]
    pub rejected: Vec<(RequestId, super::Rejection)>,
}

impl Transaction {
    /// Checks whether the transaction changes nothing but the version.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
            && self.last_client.is_none()
            && self.remember.is_empty()
            && self.rejected.is_empty()
    }

    /// The cluster's level after the transaction, if it changes the levels.
    pub fn level(&self) -> Option<Level> {
        self.changes.iter().find_map(|change| match change {
            Change::Osd(change) => Some(change.map.as_ref()?.levels?.cluster),
            _ => None,
        })
    }
}

/// The reason a transaction was rejected. It is the same on every monitor.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ApplyError {
    /// The transaction is based on an outdated version of the state.
    #[error("the change was made for version {made_for} of the state, which is at {have}; try again")]
    Stale {
        /// Version after the transaction.
        made_for: u64,
        /// Current version of the state.
        have: u64,
    },
    /// The change to the OSD map is invalid.
    #[error(transparent)]
    OsdMap(#[from] MapFault),
    /// A monitor or mgr map does not have the next epoch.
    #[error("the {map} map of the change is {found}, the one at hand {have}")]
    Epoch {
        /// Kind of map.
        map: &'static str,
        /// Epoch in the transaction.
        found: Epoch,
        /// Epoch in the state.
        have: Epoch,
    },
}

/// Checks that a map has the epoch after the current one.
pub(super) fn in_turn(map: &'static str, have: Epoch, found: Epoch) -> Result<(), ApplyError> {
    if found == have.next() { Ok(()) } else { Err(ApplyError::Epoch { map, found, have }) }
}

/// Applies changes to a map. `None` removes an entry.
pub(super) fn set<K: Ord + Clone, V: Clone>(map: &mut SharedMap<K, V>, changes: &BTreeMap<K, Option<V>>) {
    for (key, change) in changes {
        match change {
            Some(value) => map.insert(key.clone(), value.clone()),
            None => map.remove(key),
        };
    }
}

/// Returns the changes from `before` to `after`. `None` stands for a removed entry.
pub(super) fn changes<K: Ord + Clone, V: Clone + PartialEq>(
    before: &SharedMap<K, V>,
    after: &SharedMap<K, V>,
) -> BTreeMap<K, Option<V>> {
    before.changes(after).map(|(key, _, value)| (key.clone(), value.cloned())).collect()
}
