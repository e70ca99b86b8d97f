//! Requests to a *shelf*: the shards of one position of one code on one OSD. It has no log and no peering, and a
//! reader needs no lease, because a name has one content.

use crate::{BLOCK, BlockSet, Generation};
use cairn_types::{Epoch, ObjectId, ObjectKey, PgId, PoolId, Ratio, SnapId};
use cairn_wire::Payload;
use cairn_wire::op::OBJECT_NAME_LEN_MAX;
use serde::{Deserialize, Serialize};

/// Most blocks that one request reads or writes.
pub const BLOCKS_MAX: usize = 256;
/// Most shards that one request lists or removes.
pub const SHARDS_MAX: usize = 128;

/// Name of a shelf.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shelf {
    /// Pool of its objects.
    pub pool: PoolId,
    pub code: u16,
    /// Position in the code.
    pub position: u8,
}

impl Shelf {
    /// Its collection in a store. No pool has a negative id, and -1 is the OSD's own.
    pub fn collection(self) -> PgId {
        PgId { pool: PoolId(!self.pool.0), seed: u32::from(self.code) << 8 | u32::from(self.position) }
    }

    /// The shelf that a collection is, if any.
    pub fn of(PgId { pool, seed }: PgId) -> Option<Shelf> {
        (pool.0 < -1).then_some(Shelf {
            pool: PoolId(!pool.0),
            code: (seed >> 8) as u16,
            position: seed as u8,
        })
    }
}

/// Name of a shard on its shelf: that of its object, with the generation in place of the snapshot.
pub fn shard_name(object: &ObjectId, generation: Generation) -> ObjectKey {
    ObjectKey::new(ObjectId { snap: SnapId(generation.0), ..object.clone() })
}

/// A name before all objects with this hash.
pub fn start_of(pool: PoolId, hash: u32) -> ObjectKey {
    let [namespace, key, name] = Default::default();
    ObjectKey::new(ObjectId { pool, hash, namespace, key, name, snap: SnapId(0) })
}

/// A request with its address.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The map that the receiver needs.
    pub epoch: Epoch,
    pub shelf: Shelf,
    /// See [`shard_name`].
    pub shard: ObjectKey,
    /// What to do.
    pub verb: Verb,
}

/// What a request does with its shard.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Verb {
    Read(BlockSet),
    /// Returns the [`weighted_sum`](crate::weighted_sum) of blocks with this seed, as block 0.
    Sum(BlockSet, u64),
    /// Returns its [`Layout`] against another generation, or against nothing.
    Compare(Option<Generation>),
    /// Creates or replaces it, durably.
    Put(Box<Put>),
    /// Removes the older generations of its object, except these, which ascend.
    Keep(Vec<Generation>),
    /// Lists the durable shards after it whose hashes agree with its own in this many low bits.
    List(u8),
    /// Asks a replica for room to unfold its object.
    #[serde(with = "cairn_types::VariantSince::<4>")]
    Reserve(Reservation),
    /// Asks how full the OSD is.
    #[serde(with = "cairn_types::UnitSince::<4>")]
    Fill,
}

/// The room that a replica needs to unfold an object.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Reservation {
    /// Bytes that it gets.
    pub bytes: u64,
    /// Bytes of its own shard, which it drops afterwards.
    pub freed_bytes: u64,
    /// See [`Put::relieves`].
    pub relieves: Option<Ratio>,
}

/// The content of a shard, as its difference from another one.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Put {
    /// The generation with which it shares all other blocks. With its own, it is repaired in place.
    pub base: Option<Generation>,
    /// Blocks that have data.
    pub written: BlockSet,
    /// Blocks of zeros.
    pub zeroed: BlockSet,
    /// Blocks that could not be rebuilt. Reads still try those of them that have data.
    pub lost: BlockSet,
    /// How full the fullest OSD is that gets emptier by this work, if its sender has asked.
    #[serde(default, with = "cairn_types::Since::<4>")]
    pub relieves: Option<Ratio>,
    /// See [`BlockSet::pack`]. It is the payload of the frame.
    #[serde(skip)]
    pub data: Payload,
}

/// Which blocks a shard has.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Layout {
    /// All others are zeros.
    pub present: BlockSet,
    /// All others are the same in the generation that it was compared with.
    pub changed: BlockSet,
}

/// The result of a read. Blocks in neither set are zeros.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Found {
    /// Blocks that `data` has.
    pub blocks: BlockSet,
    /// Blocks that cannot be read.
    pub damaged: BlockSet,
    /// The payload of the frame.
    #[serde(skip)]
    pub data: Payload,
}

/// The answer of a shelf.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// To `Read` and `Sum`.
    Found(Box<Found>),
    /// To `Compare`.
    Layout(Box<Layout>),
    /// To `List`: shards, each with whether it has all its blocks. Fewer than [`SHARDS_MAX`] are the last ones.
    Listed(Vec<(ObjectKey, bool)>),
    /// To `Put`, `Keep` and `Reserve`.
    Done,
    /// To `Keep`: more is to be removed.
    More,
    /// The shelf lacks the shard or the base.
    Absent,
    /// The OSD is down, late, busy or full, or does not have the shelf any more.
    Unavailable,
    /// To `Fill`.
    #[serde(with = "cairn_types::VariantSince::<4>")]
    Fill(Ratio),
}

impl Request {
    /// The data that it carries.
    pub fn payload(&mut self) -> Option<&mut Payload> {
        if let Verb::Put(put) = &mut self.verb { Some(&mut put.data) } else { None }
    }

    /// Whether a store can carry it out.
    pub fn is_valid(&self) -> bool {
        let Request { shelf, shard, verb, .. } = self;
        let is_valid = match verb {
            Verb::Read(blocks) | Verb::Sum(blocks, _) => blocks.len() <= BLOCKS_MAX,
            Verb::Put(put) => {
                let lens = put.data.segments().iter().map(|segment| segment.data().len() as u64);
                put.written.len() + put.zeroed.len() <= BLOCKS_MAX
                    && put.written.ranges().map(|(_, len)| len).eq(lens)
            }
            Verb::Keep(kept) => kept.is_sorted(),
            Verb::Compare(_) | Verb::List(_) | Verb::Reserve(_) | Verb::Fill => true,
        };
        let names = [&shard.namespace, &shard.key, &shard.name];
        is_valid
            && shelf.pool.0 > 0
            && shard.pool == shelf.pool
            && names.iter().all(|name| name.len() <= OBJECT_NAME_LEN_MAX)
    }
}

impl Answer {
    /// The data that it carries.
    pub fn payload(&mut self) -> Option<&mut Payload> {
        if let Answer::Found(found) = self { Some(&mut found.data) } else { None }
    }

    /// Whether its parts agree.
    pub fn is_valid(&self) -> bool {
        match self {
            Answer::Found(found) => {
                found.data.len() as u64 == found.blocks.len() as u64 * BLOCK
                    && found
                        .data
                        .segments()
                        .iter()
                        .all(|segment| (segment.data().len() as u64).is_multiple_of(BLOCK))
            }
            Answer::Listed(shards) => shards.len() <= SHARDS_MAX && shards.is_sorted_by(|a, b| a.0 < b.0),
            _ => true,
        }
    }
}
