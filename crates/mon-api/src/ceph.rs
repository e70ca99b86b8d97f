//! Requests about the Ceph protocol, and its secrets.

use cairn_types::{EntityName, KeyHash, UnitSince, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A secret key for AES-128. It is not written to logs.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key(pub [u8; 16]);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// A kind of daemon to which clients show a ticket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Service {
    /// The OSDs.
    Osd,
    Mgr,
}

/// The keys that open valid tickets, by the number of their period.
pub type TicketKeys = BTreeMap<u64, Key>;

/// A change to the Ceph protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CephCommand {
    /// Turns it on, with a random secret from which the keys of tickets are derived.
    Enable(Key),
    /// Turns it off, and voids all tickets. Keys of clients stay.
    Disable,
    /// Gives a client a cephx key.
    SetKey {
        /// The client.
        name: EntityName,
        /// The key of one of its certificates. Both are revoked together.
        beside: KeyHash,
        /// The cephx key.
        key: Key,
    },
    /// Has librbd read the settings of pools again, also for open images.
    #[serde(with = "UnitSince::<3>")]
    RefreshPoolSettings,
    /// Records whether the monitor with this name listens on Ceph's usual port.
    #[serde(with = "VariantSince::<3>")]
    UsualPort((String, bool)),
}
