//! Erasure coding in the OSD map: the code that a pool wants, and where the shards of each PG are.

use super::OsdMap;
use crate::{Epoch, OsdId, PgId, Ratio, Ratios, Since};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A Reed-Solomon code, and how its shards are spread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Code {
    /// Number of the code in its pool. It is used again only while a PG still has a shard set with it.
    pub id: u16,
    /// Number of data shards, k.
    pub data: u8,
    /// Number of parity shards, m.
    pub parity: u8,
    /// Most shards of a PG in one failure domain.
    pub per_domain: u8,
}

impl Code {
    /// Most data shards.
    pub const DATA_MAX: u8 = 12;
    /// Most parity shards.
    pub const PARITY_MAX: u8 = 4;

    /// Returns a code that may not be [valid](Code::is_valid).
    pub fn new(id: u16, data: u8, parity: u8, per_domain: u8) -> Code {
        Code { id, data, parity, per_domain }
    }

    /// Number of all shards.
    pub fn width(self) -> usize {
        usize::from(self.data) + usize::from(self.parity)
    }

    /// Whether it is within the limits, and survives the loss of a failure domain.
    pub fn is_valid(self) -> bool {
        (2..=Code::DATA_MAX).contains(&self.data)
            && self.parity <= Code::PARITY_MAX
            && (1..=self.parity).contains(&self.per_domain)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

/// How much a pool needs the space that folding frees, by its fullest OSD.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Pressure {
    /// There is room for replicas.
    #[default]
    Low,
    /// Data is folded.
    High,
    /// Data is folded even without all shards, and writers are slowed down if that lags.
    Urgent,
}

/// Settings of a pool that has, or has had, erasure coding.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Coding {
    /// The code for all data; `None` if it is to be replicated.
    pub code: Option<Code>,
    /// Highest [`Code::id`] so far.
    pub last_id: u16,
    /// Whether data is folded although there is room for replicas.
    pub is_eager: bool,
    /// Seconds without a write after which an object is compressed; `None` for never.
    pub compress_after_s: Option<u32>,
    /// Set by the monitors.
    pub pressure: Pressure,
}

impl Coding {
    /// The fill level of an OSD at which the pressure is [`Pressure::Urgent`].
    pub fn urgent_from(&self, map: &OsdMap) -> Ratio {
        // An unfolding that ends below nearfull may pass it on its way.
        if self.code.is_some() { map.ratios.nearfull } else { map.ratios.backfillfull }
    }
}

impl Ratios {
    /// The fill level up to which an OSD takes shards that it has missed, or that continue an object. Clients
    /// keep a point, so that this never sets the flag `full`.
    pub fn almost_full(&self) -> Ratio {
        Ratio(self.full.0.saturating_sub(Ratio::percent(1).0))
    }
}

/// Who has the shards of one position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Holder {
    /// `None` if its disk was destroyed.
    pub osd: Option<OsdId>,
    /// Whether that OSD has a shard of all coded data. No fold leaves such an OSD out.
    pub is_complete: bool,
    /// The OSD that is being filled, perhaps the same one, and the epoch in which it was chosen.
    pub target: Option<(OsdId, Epoch)>,
}

impl Holder {
    /// Returns a complete holder.
    pub fn new(osd: OsdId) -> Holder {
        Holder { osd: Some(osd), is_complete: true, target: None }
    }

    pub fn complete(&self) -> Option<OsdId> {
        self.osd.filter(|_| self.is_complete)
    }

    /// The distinct OSDs that keep shards of this position. The last one will stay.
    pub fn osds(&self) -> impl Iterator<Item = OsdId> + use<> {
        self.osd.into_iter().chain(self.target.map(|(osd, _)| osd).filter(|osd| Some(*osd) != self.osd))
    }
}

/// The holders of a PG's shards in one code. No OSD has two positions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardSet {
    pub code: Code,
    /// Epoch of the last change. Requests for shards wait until their receiver has it.
    pub changed: Epoch,
    /// By position: the data shards, then parity.
    pub holders: Vec<Holder>,
    /// Whether no shard was stored yet. Its holders can then be exchanged at once, and their loss costs nothing.
    #[serde(default, with = "Since::<4>")]
    pub is_unused: bool,
}

impl ShardSet {
    /// Returns a set without data, whose holders are therefore complete.
    pub fn new(code: Code, changed: Epoch, osds: impl IntoIterator<Item = OsdId>) -> ShardSet {
        ShardSet { code, changed, holders: osds.into_iter().map(Holder::new).collect(), is_unused: false }
    }

    /// All holders and targets.
    pub fn osds(&self) -> impl Iterator<Item = OsdId> {
        self.holders.iter().flat_map(Holder::osds)
    }

    /// The complete holders that are up.
    pub fn serving(&self, map: &OsdMap) -> impl Iterator<Item = OsdId> {
        self.holders.iter().filter_map(Holder::complete).filter(|osd| map.is_up(*osd))
    }

    /// Whether all positions have a complete holder that is up.
    pub fn is_whole(&self, map: &OsdMap) -> bool {
        self.serving(map).count() == self.code.width()
    }

    /// Whether shards are being moved or rebuilt.
    pub fn has_target(&self) -> bool {
        self.holders.iter().any(|holder| holder.target.is_some())
    }

    pub(super) fn is_valid(&self) -> bool {
        let mut seen = BTreeSet::new();
        self.code.is_valid()
            && self.holders.len() == self.code.width()
            && self.osds().all(|osd| seen.insert(osd))
    }
}

impl OsdMap {
    /// The shard sets of a PG: none without coded data, and two while its code changes.
    pub fn shard_sets(&self, pg: PgId) -> &[ShardSet] {
        self.shards.get(&pg).map_or(&[], Vec::as_slice)
    }

    /// Those of them that may have data.
    pub fn used_shard_sets(&self, pg: PgId) -> impl DoubleEndedIterator<Item = &ShardSet> + Clone {
        self.shard_sets(pg).iter().filter(|set| !set.is_unused)
    }

    /// The shard sets of all PGs that may have data.
    pub fn all_used_shard_sets(&self) -> impl Iterator<Item = (PgId, &ShardSet)> {
        self.shards.keys().flat_map(|pg| self.used_shard_sets(*pg).map(move |set| (*pg, set)))
    }
}

/// What primaries know of the erasure coding of one or more PGs. Bytes count once, with snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CodingStat {
    pub replicated_bytes: u64,
    /// Bytes that are in shards, before compression.
    pub coded_bytes: u64,
    /// PGs that have data to fold, unfold or count.
    pub busy_pgs: u64,
    /// Ids of images with data that has too few intact shards; at most [`CodingStat::LOST_MAX`].
    pub lost: BTreeSet<String>,
}

impl CodingStat {
    /// Most images that are listed.
    pub const LOST_MAX: usize = 64;

    /// Adds the figures of other PGs, which may be any.
    pub fn add(&mut self, other: &CodingStat) {
        self.replicated_bytes = self.replicated_bytes.saturating_add(other.replicated_bytes);
        self.coded_bytes = self.coded_bytes.saturating_add(other.coded_bytes);
        self.busy_pgs = self.busy_pgs.saturating_add(other.busy_pgs);
        other.lost.iter().for_each(|id| self.note_lost(id));
    }

    /// Lists an image, if there is room.
    pub fn note_lost(&mut self, id: &str) {
        if self.lost.len() < CodingStat::LOST_MAX {
            self.lost.insert(id.chars().take(64).collect());
        }
    }
}

/// What the planner of shards knows about space.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ShardLoads {
    /// Used and total bytes of the OSDs that have reported.
    pub osds: BTreeMap<OsdId, (u64, u64)>,
    /// Bytes of one position of a PG. Shards of other PGs stay where they are.
    pub positions: BTreeMap<PgId, u64>,
}
