//! Sets of the blocks of an object or a shard.

use bytes::Bytes;
use cairn_wire::{BLOCK_LEN, Payload, Segment};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{BitAnd, BitOr, BitOrAssign, Range, Sub};

/// Bytes of a block.
pub const BLOCK: u64 = BLOCK_LEN as u64;
const WORDS: usize = 64;
const END: usize = 64 * WORDS;
const _: () = assert!(cairn_wire::op::OBJECT_LEN_MAX < END as u64 * BLOCK);

/// Whole blocks by their numbers.
pub type Blocks = BTreeMap<usize, Bytes>;

pub(crate) static ZEROS: [u8; BLOCK_LEN] = [0; BLOCK_LEN];

pub(crate) fn zeros() -> Bytes {
    Bytes::from_static(&ZEROS)
}

/// Numbers of blocks. Those that no object can have are left out.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u8, u64)>", into = "Vec<(u8, u64)>")]
pub struct BlockSet([u64; WORDS]);

impl BlockSet {
    /// No block.
    pub const EMPTY: BlockSet = BlockSet([0; WORDS]);

    /// The blocks that ranges of (offset, length) touch.
    pub fn touching(ranges: &[(u64, u64)]) -> BlockSet {
        let blocks = |&(offset, len): &(u64, u64)| {
            offset / BLOCK..offset.saturating_add(len).div_ceil(BLOCK).min(END as u64)
        };
        ranges.iter().filter(|(_, len)| *len > 0).flat_map(blocks).map(|block| block as usize).collect()
    }

    pub fn contains(&self, block: usize) -> bool {
        self.0.get(block / 64).is_some_and(|word| word >> (block % 64) & 1 == 1)
    }

    /// Adds a block.
    pub fn insert(&mut self, block: usize) {
        if let Some(word) = self.0.get_mut(block / 64) {
            *word |= 1 << (block % 64);
        }
    }

    /// Number of blocks.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether it has no block.
    pub fn is_empty(&self) -> bool {
        *self == BlockSet::EMPTY
    }

    /// The blocks, ascending.
    pub fn iter(&self) -> impl Iterator<Item = usize> + use<> {
        let (mut words, mut at) = (self.0, 0);
        std::iter::from_fn(move || {
            at += words[at..].iter().position(|word| *word != 0)?;
            let bit = words[at].trailing_zeros() as usize;
            words[at] ^= 1 << bit;
            Some(64 * at + bit)
        })
    }

    fn runs(&self) -> impl Iterator<Item = Range<usize>> + use<> {
        let mut blocks = self.iter().peekable();
        std::iter::from_fn(move || {
            let start = blocks.next()?;
            let mut end = start + 1;
            while blocks.next_if_eq(&end).is_some() {
                end += 1;
            }
            Some(start..end)
        })
    }

    /// Runs of adjacent blocks, as offset and length in bytes.
    pub fn ranges(&self) -> impl Iterator<Item = (u64, u64)> + use<> {
        self.runs().map(|run| (run.start as u64 * BLOCK, run.len() as u64 * BLOCK))
    }

    /// The parts of [`BlockSet::ranges`] that are within some bytes.
    pub fn ranges_in(&self, within: Range<u64>) -> Vec<(u64, u64)> {
        let clipped =
            self.ranges().map(|(offset, len)| (offset.max(within.start), (offset + len).min(within.end)));
        clipped.filter(|(from, to)| from < to).map(|(from, to)| (from, to - from)).collect()
    }

    /// Splits it into sets of at most `len` blocks.
    pub(crate) fn parts(&self, len: usize) -> impl Iterator<Item = BlockSet> + use<> {
        let mut blocks = self.iter();
        std::iter::from_fn(move || {
            Some(blocks.by_ref().take(len).collect::<BlockSet>()).filter(|part| !part.is_empty())
        })
    }

    /// The data of these blocks, as a segment for each run.
    pub fn pack(&self, blocks: &Blocks) -> Payload {
        let data = |run: Range<usize>| match run.len() {
            1 => blocks[&run.start].clone(),
            _ => run.map(|block| &blocks[&block][..]).collect::<Vec<_>>().concat().into(),
        };
        self.runs().map(|run| Segment::new(0, data(run)).expect("a run is not empty")).collect()
    }

    /// Pairs these blocks with their data.
    pub fn unpack<'a>(&self, data: &'a Payload) -> impl Iterator<Item = (usize, Bytes)> + use<'a> {
        let split =
            |data: &'a Bytes| data.as_chunks::<BLOCK_LEN>().0.iter().map(|block| data.slice_ref(block));
        self.iter().zip(data.segments().iter().map(Segment::data).flat_map(split))
    }

    /// A bit for each block, the lowest first, without zeros at the end.
    pub fn to_bitmap(&self) -> Vec<u8> {
        let words = self.0.map(u64::to_le_bytes);
        let bytes = words.as_flattened();
        bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)].to_vec()
    }

    /// The reverse of [`BlockSet::to_bitmap`].
    pub fn from_bitmap(bytes: &[u8]) -> BlockSet {
        let mut words = [[0; 8]; WORDS];
        let len = bytes.len().min(8 * WORDS);
        words.as_flattened_mut()[..len].copy_from_slice(&bytes[..len]);
        BlockSet(words.map(u64::from_le_bytes))
    }

    fn combine(mut self, other: &BlockSet, word: impl Fn(u64, u64) -> u64) -> BlockSet {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own = word(*own, *other));
        self
    }
}

impl Default for BlockSet {
    fn default() -> BlockSet {
        BlockSet::EMPTY
    }
}

impl fmt::Debug for BlockSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.runs()).finish()
    }
}

impl FromIterator<usize> for BlockSet {
    fn from_iter<I: IntoIterator<Item = usize>>(blocks: I) -> BlockSet {
        let mut set = BlockSet::EMPTY;
        blocks.into_iter().for_each(|block| set.insert(block));
        set
    }
}

impl From<Vec<(u8, u64)>> for BlockSet {
    fn from(words: Vec<(u8, u64)>) -> BlockSet {
        let mut set = BlockSet::EMPTY;
        words
            .into_iter()
            .filter(|(at, _)| usize::from(*at) < WORDS)
            .for_each(|(at, word)| set.0[usize::from(at)] = word);
        set
    }
}

impl From<BlockSet> for Vec<(u8, u64)> {
    fn from(set: BlockSet) -> Self {
        (0..).zip(set.0).filter(|(_, word)| *word != 0).collect()
    }
}

impl BitOr for BlockSet {
    type Output = BlockSet;

    fn bitor(self, other: BlockSet) -> BlockSet {
        self.combine(&other, |own, other| own | other)
    }
}

impl BitAnd for BlockSet {
    type Output = BlockSet;

    fn bitand(self, other: BlockSet) -> BlockSet {
        self.combine(&other, |own, other| own & other)
    }
}

impl Sub for BlockSet {
    type Output = BlockSet;

    fn sub(self, other: BlockSet) -> BlockSet {
        self.combine(&other, |own, other| own & !other)
    }
}

impl BitOrAssign for BlockSet {
    fn bitor_assign(&mut self, other: BlockSet) {
        *self = *self | other;
    }
}
