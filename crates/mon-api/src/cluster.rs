//! Requests about cluster flags, full ratios, levels and the blocklist.

use cairn_types::{Fenced, Levels, OsdFlag, Ratios, VariantSince};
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
}
