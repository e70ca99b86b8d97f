//! The content of shards. Chunks of 16 KiB go to the data shards in turn. A *row* is the block with the same number
//! in each shard, and is a code word.

use crate::blocks::{BlockSet, Blocks, ZEROS, zeros};
use bytes::Bytes;
use cairn_types::Code;
use cairn_wire::BLOCK_LEN;
use rusty_erasure::{Coder, DecodePlan, Matrix};
use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) const CHUNK_BLOCKS: usize = 4;
const CHUNK_LEN: usize = CHUNK_BLOCKS * BLOCK_LEN;
const ZSTD_LEVEL: i32 = 3;

/// Position of a shard, and a row.
pub(crate) type Place = (usize, usize);

pub(crate) fn place(code: Code, block: usize) -> Place {
    let (chunk, k) = (block / CHUNK_BLOCKS, usize::from(code.data));
    (chunk % k, chunk / k * CHUNK_BLOCKS + block % CHUNK_BLOCKS)
}

pub(crate) fn block_at(code: Code, (position, row): Place) -> usize {
    (row / CHUNK_BLOCKS * usize::from(code.data) + position) * CHUNK_BLOCKS + row % CHUNK_BLOCKS
}

pub(crate) fn rows_of(code: Code, blocks: &BlockSet) -> BlockSet {
    blocks.iter().map(|block| place(code, block).1).collect()
}

pub(crate) fn chunks_of(blocks: &BlockSet) -> BlockSet {
    blocks.iter().map(|block| block / CHUNK_BLOCKS).collect()
}

pub(crate) fn chunk_range(chunk: usize) -> Range<usize> {
    chunk * CHUNK_BLOCKS..(chunk + 1) * CHUNK_BLOCKS
}

/// Adds the other blocks of those `chunks` that the set touches.
pub(crate) fn widen(blocks: &BlockSet, chunks: &BlockSet) -> BlockSet {
    *blocks | (chunks_of(blocks) & *chunks).iter().flat_map(chunk_range).collect()
}

fn cauchy(data: usize, parity: usize) -> Coder {
    Matrix::cauchy(data, parity).and_then(rusty_erasure::coder).expect("maps have only valid codes")
}

/// Encodes and decodes rows.
pub(crate) struct Codec {
    coder: Coder,
    /// By the positions that are known, and the one that is wanted.
    plans: BTreeMap<(Vec<bool>, usize), DecodePlan>,
}

impl Codec {
    pub fn new(code: Code) -> Codec {
        Codec { coder: cauchy(code.data.into(), code.parity.into()), plans: BTreeMap::new() }
    }

    pub fn parity(&self, data: &[&[u8]]) -> Vec<Bytes> {
        let mut parity = vec![0; self.coder.p() * BLOCK_LEN];
        self.coder
            .encode(data, &mut parity.chunks_mut(BLOCK_LEN).collect::<Vec<_>>())
            .expect("a row has k whole blocks");
        split(&parity.into()).collect()
    }

    /// Computes one block of a row from at least k others.
    pub fn decode(&mut self, row: &[Option<&[u8]>], position: usize) -> Bytes {
        let known = row.iter().map(Option::is_some).collect();
        let plan = self.plans.entry((known, position)).or_insert_with_key(|(known, _)| {
            self.coder.decode_plan(known, &[position]).expect("any k shards decode")
        });
        let mut block = vec![0; BLOCK_LEN];
        self.coder.recover_with(plan, row, &mut [&mut block]).expect("a row has whole blocks");
        block.into()
    }

    /// Whether the known blocks of a row belong to one code word.
    pub fn agrees(&mut self, row: &[Option<&[u8]>]) -> bool {
        let spare: Vec<usize> = (0..row.len()).filter(|at| row[*at].is_some()).skip(self.coder.k()).collect();
        let mut first = row.to_vec();
        spare.iter().for_each(|at| first[*at] = None);
        spare.into_iter().all(|at| row[at] == Some(&self.decode(&first, at)))
    }
}

fn split(data: &Bytes) -> impl Iterator<Item = Bytes> {
    data.chunks(BLOCK_LEN).map(|block| data.slice_ref(block))
}

/// Sum of a shard's blocks, each times a factor that the seed gives its row. The sums of all shards are a code word.
pub fn weighted_sum(blocks: impl Iterator<Item = (usize, Bytes)>, seed: u64) -> Bytes {
    let (factors, mut sum) = (cauchy(128, 1), vec![0; BLOCK_LEN]);
    for (row, block) in blocks {
        let factor = (seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1).wrapping_mul(row as u64 + 1) >> 57;
        factors.update(factor as usize, &block, &mut [&mut sum]).expect("blocks are whole");
    }
    sum.into()
}

fn join(blocks: &Blocks, chunk: usize) -> Vec<u8> {
    chunk_range(chunk).map(|block| &blocks[&block][..]).collect::<Vec<_>>().concat()
}

/// Replaces each chunk by a zstd frame and zeros, if that saves a block. Returns those chunks.
pub(crate) fn compress(blocks: &mut Blocks, chunks: &BlockSet) -> BlockSet {
    let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).expect("the level is valid");
    let mut replace = |chunk: usize| {
        let used = chunk_range(chunk).filter(|block| blocks[block] != ZEROS[..]).count();
        let mut frame = compressor
            .compress(&join(blocks, chunk))
            .ok()
            .filter(|frame| frame.len().div_ceil(BLOCK_LEN) < used)?;
        frame.resize(frame.len().next_multiple_of(BLOCK_LEN), 0);
        blocks.extend(chunk_range(chunk).zip(split(&frame.into()).chain(std::iter::repeat_with(zeros))));
        Some(chunk)
    };
    chunks.iter().filter_map(&mut replace).collect()
}

/// The reverse of [`compress`] for one chunk; `None` if it has no valid frame.
pub(crate) fn decompress(blocks: &mut Blocks, chunk: usize) -> Option<()> {
    let stored = join(blocks, chunk);
    let frame = stored.get(..zstd::zstd_safe::find_frame_compressed_size(&stored).ok()?)?;
    let data = zstd::bulk::decompress(frame, CHUNK_LEN).ok().filter(|data| data.len() == CHUNK_LEN)?;
    blocks.extend(chunk_range(chunk).zip(split(&data.into())));
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(code: Code, salt: usize) -> Vec<Bytes> {
        let block = |position: usize| {
            (0..BLOCK_LEN).map(|at| (at * (salt + position) + position + 1) as u8).collect()
        };
        let mut row: Vec<Bytes> = (0..code.data.into()).map(block).collect();
        row.extend(Codec::new(code).parity(&row.iter().map(|block| &block[..]).collect::<Vec<_>>()));
        row
    }

    /// The formula of `docs/internals/format/shards.md`, without the library.
    #[test]
    fn parity_is_as_the_format_says() {
        let double = |value: u8| (value << 1) ^ if value >= 0x80 { 0x1d } else { 0 };
        let times = |a: u8, b: u8| {
            (0..8).rev().fold(0, |sum, bit| double(sum) ^ if b >> bit & 1 == 1 { a } else { 0 })
        };
        let divide = |a: u8, b: u8| (0..=255).find(|quotient| times(*quotient, b) == a).unwrap();
        let row = row(Code::new(1, 4, 2, 1), 7);
        for (i, at) in [4, 5].into_iter().flat_map(|i| (0..256).map(move |at| (i, at))) {
            assert_eq!(row[i][at], (0..4).fold(0, |sum, j| sum ^ divide(row[j][at], (i ^ j) as u8)));
        }
    }

    #[test]
    fn any_k_shards_decode_the_others() {
        for (data, parity) in [(2, 1), (2, 2), (3, 3), (4, 2), (8, 2), (12, 4)] {
            let code = Code::new(1, data, parity, 1);
            let (whole, mut codec) = (row(code, 3), Codec::new(code));
            for lost in (0..1_u32 << code.width()).filter(|lost| lost.count_ones() == parity.into()) {
                let known: Vec<_> =
                    (0..code.width()).map(|at| (lost >> at & 1 == 0).then(|| &whole[at][..])).collect();
                assert!(
                    (0..code.width())
                        .filter(|at| known[*at].is_none())
                        .all(|at| codec.decode(&known, at) == whole[at])
                );
            }
            assert!((0..3_840).all(|block| block_at(code, place(code, block)) == block));
        }
    }

    #[test]
    fn sums_show_which_shard_has_a_wrong_block() {
        let code = Code::new(1, 4, 2, 1);
        let mut rows: Vec<_> = (0..5).map(|salt| row(code, salt)).collect();
        rows[3][1] = zeros();
        let sums: Vec<_> = (0..6)
            .map(|position| weighted_sum(rows.iter().map(|row| row[position].clone()).enumerate(), 99))
            .collect();
        for left_out in 0..=6 {
            let known: Vec<_> = (0..6).map(|at| (at != left_out).then(|| &sums[at][..])).collect();
            assert_eq!(Codec::new(code).agrees(&known), left_out == 1);
        }
    }
}
