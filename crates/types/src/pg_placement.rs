//! Placement of a placement group in one interval.

use crate::{Epoch, OsdId, OsdSet, Since};
use serde::{Deserialize, Serialize};

/// Copies of a placement group, and the settings that decide whether they serve clients.
///
/// A change of any field begins a new interval. OSDs then void the operations in flight, and clients resend them.
/// So both have to compare this type and nothing else.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PgPlacement {
    pub acting: OsdSet,
    pub up: OsdSet,
    /// Primary of the acting set.
    pub primary: Option<OsdId>,
    /// Primary of the up set.
    pub up_primary: Option<OsdId>,
    /// Number of copies that the pool should have.
    pub size: usize,
    /// Least number of copies with which writes are acknowledged.
    pub min_size: usize,
    /// `up_from` of every member, in the order up, acting. A restarted member has lost everything in flight.
    pub up_from: Vec<Epoch>,
    /// See [`crate::PgId::split_bits`].
    #[serde(default, with = "Since::<2>")]
    pub split_bits: u8,
}
