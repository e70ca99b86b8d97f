//! Edits of the live CRUSH map.

use bytes::Bytes;
use cairn_types::{OsdId, PoolId, VariantSince, Weight};
use serde::{Deserialize, Serialize};

/// Changes that take effect together. They are refused if a pool would lose the place of a copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CrushEdit {
    /// Version of the CRUSH map for which they are meant. With another one, the request fails with `STALE`.
    pub version: u32,
    /// The changes, in order.
    pub changes: Vec<CrushChange>,
    /// Whether upmaps keep each copy where it is, as far as its rule allows.
    pub pin: bool,
}

/// One change in a [`CrushEdit`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CrushChange {
    /// Sets or removes the device class of an OSD.
    Class { osd: OsdId, class: Option<String> },
    /// Sets the CRUSH weight of an OSD.
    Weight { osd: OsdId, weight: Weight },
    /// Moves a host into a rack, which is created if necessary, or directly below its root.
    Rack { host: String, rack: Option<String> },
    /// Replaces the map with an encoded one.
    Replace { bytes: Bytes },
    /// Creates a rule, unless it exists.
    Rule(RuleSpec),
    /// Gives a pool a rule, which is created if necessary.
    PoolRule { pool: PoolId, rule: RuleSpec },
    /// Gives a pool the rule with this name.
    PoolRuleNamed { pool: PoolId, rule: String },
    /// Adds a host without OSDs, so that it can have a rack, unless it exists.
    #[serde(with = "VariantSince::<4>")]
    Host(String),
    /// Stretches the cluster and all its pools over two rooms, or undoes that.
    #[serde(with = "VariantSince::<4>")]
    Stretch(Option<StretchSpec>),
}

/// The rooms that an operator has named.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StretchSpec {
    /// Each room with its machines, the preferred one first.
    pub rooms: [(String, Vec<String>); 2],
    pub witness: String,
}

/// A rule that puts each copy into another failure domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RuleSpec {
    /// The bucket below which it chooses.
    pub root: String,
    /// The device class to use; `None` for all.
    pub class: Option<String>,
    /// A bucket type such as `host`, `osd`, or [`RuleSpec::ROOMS`].
    pub failure_domain: String,
}

impl RuleSpec {
    /// The failure domain of a stretched cluster: two machines in each of two rooms.
    pub const ROOMS: &str = "rooms";

    /// The name of the rule, such as `default_host_ssd`.
    pub fn name(&self) -> String {
        let class = self.class.as_ref().map_or(String::new(), |class| format!("_{class}"));
        format!("{}_{}{class}", self.root, self.failure_domain)
    }
}
