//! Requests about cluster flags, full ratios, levels and the blocklist.

use cairn_types::{Fenced, Levels, OsdFlag, Ratios, SessionId, VariantSince};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// A change to cluster-wide settings in the OSD map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ClusterCommand {
    /// Sets or clears a flag.
    Flag {
        /// The flag to change.
        flag: OsdFlag,
        /// Whether to set or clear it.
        on: bool,
    },
    /// Changes the fill levels at which OSDs count as nearly full or full.
    Ratios(Ratios),
    /// Fences a client: OSDs reject its operations.
    Block {
        /// The client to fence.
        who: Fenced,
        /// Last known address of the client. For information only.
        addr: Option<IpAddr>,
        /// Duration in milliseconds.
        for_ms: u64,
    },
    /// Removes an entry from the blocklist.
    Unblock {
        /// The fenced client.
        who: Fenced,
    },
    /// Raises the levels to at least these. It cannot be undone.
    #[serde(with = "VariantSince::<2>")]
    Raise(Levels),
    /// Fences the owner of a lock if its beacons have ended. Fails with `AGAIN` while it may be alive.
    #[serde(with = "VariantSince::<2>")]
    BlockSilent(LockOwner),
}

/// The client that holds the lock of an image.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LockOwner {
    pub session: SessionId,
    /// Its last known address. For information only.
    pub addr: Option<IpAddr>,
}
