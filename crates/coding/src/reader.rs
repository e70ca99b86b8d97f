//! Reads of a generation. A block comes from its holder. If that is down, damaged or late, k others decode it.

use crate::blocks::{BLOCK, BlockSet, Blocks, zeros};
use crate::shelf::{Answer, BLOCKS_MAX, Layout, Verb, shard_name};
use crate::stripe::{self, Codec, Place, block_at, place};
use crate::task::{Context, Error, Reply, Result, Ticket};
use crate::{Canary, Coded, Generation};
use bytes::Bytes;
use cairn_types::{ObjectKey, ShardSet};
use std::collections::BTreeMap;

/// What is known of a block that was asked for.
#[derive(Clone, PartialEq)]
enum Cell {
    Asked,
    /// Its answer may still come, but others are asked as well.
    Late,
    Unavailable,
    /// Its shard is there. The read error may pass.
    Unreadable,
    Lost,
    Known(Bytes),
}

impl Cell {
    fn is_lost(&self) -> bool {
        matches!(self, Cell::Unreadable | Cell::Lost)
    }
}

/// Reads one generation, and keeps what it has read.
#[derive(Clone)]
pub(crate) struct Reader<'a> {
    cx: &'a Context,
    pub set: &'a ShardSet,
    shard: ObjectKey,
    cells: BTreeMap<Place, Cell>,
    /// A position whose answers are wrong although their checksums are right.
    pub distrusted: Option<usize>,
}

impl<'a> Reader<'a> {
    pub fn new(cx: &'a Context, object: &ObjectKey, coded: &Coded) -> Result<Reader<'a>> {
        let shard = shard_name(object, coded.generation);
        Ok(Reader { cx, set: cx.set(coded.code)?, shard, cells: BTreeMap::new(), distrusted: None })
    }

    pub fn generation(&self) -> Generation {
        Generation(self.shard.snap.0)
    }

    /// Goes on with another generation of the object, which differs at most in some places.
    pub fn advance(&mut self, to: Generation, differs: impl Fn(Place) -> bool) {
        self.shard = shard_name(&self.shard, to);
        self.cells.retain(|place, cell| matches!(cell, Cell::Known(_)) && !differs(*place));
    }

    pub fn learn(&mut self, place: Place, block: Bytes) {
        self.cells.insert(place, Cell::Known(block));
    }

    /// `None` if the block is lost, or was not fetched.
    pub fn get(&self, place: Place) -> Option<&Bytes> {
        if let Some(Cell::Known(block)) = self.cells.get(&place) { Some(block) } else { None }
    }

    /// Whether the block is lost although the OSD that was asked has its shard.
    pub fn is_unreadable(&self, place: Place) -> bool {
        self.cells.get(&place) == Some(&Cell::Unreadable)
    }

    /// Asks the holder, or else the target. `None` if the position has nobody to believe.
    pub fn ask(&self, position: usize, verb: Verb) -> Option<Ticket> {
        let osd = self.set.holders[position].osds().next().filter(|_| self.distrusted != Some(position))?;
        Some(self.cx.ask(self.set, (position, osd), &self.shard, verb))
    }

    fn count(&self, row: usize, counts: impl Fn(&Cell) -> bool) -> usize {
        (0..self.set.code.width())
            .filter(|position| self.cells.get(&(*position, row)).is_some_and(&counts))
            .count()
    }

    /// Gets blocks, except those that are lost.
    pub async fn fetch(&mut self, mut wanted: Vec<Place>) -> Result<()> {
        self.cells.retain(|_, cell| matches!(cell, Cell::Known(_)) || cell.is_lost());
        let (mut pending, mut codec) = (BTreeMap::<Ticket, (usize, Box<BlockSet>)>::new(), None);
        loop {
            wanted.retain(|place| !self.resolve(*place, &mut codec));
            if wanted.is_empty() {
                return Ok(());
            }
            let choice = self.choose(&wanted);
            if choice.is_empty() && pending.is_empty() {
                return Err(Error::Unavailable);
            }
            let mut is_refused = false;
            for same in choice.chunk_by(|a, b| a.0 == b.0).flat_map(|same| same.chunks(BLOCKS_MAX)) {
                let (position, rows) = (same[0].0, same.iter().map(|(_, row)| *row).collect());
                match self.ask(position, Verb::Read(rows)) {
                    Some(ticket) => drop(pending.insert(ticket, (position, rows.into()))),
                    None => {
                        self.mark(position, &rows, &Cell::Lost);
                        is_refused = true;
                    }
                }
            }
            if !is_refused {
                let (ticket, reply) = self.cx.next(|ticket| pending.contains_key(&ticket)).await;
                let (position, rows) = &pending[&ticket];
                self.take(*position, rows, &reply);
                pending.retain(|other, _| *other != ticket || matches!(reply, Reply::Late));
            }
        }
    }

    /// Decodes a block if it can. Returns whether the block is known or lost.
    fn resolve(&mut self, (position, row): Place, codec: &mut Option<Codec>) -> bool {
        let code = self.set.code;
        match self.cells.get(&(position, row)) {
            None | Some(Cell::Asked) => return false,
            Some(Cell::Known(_)) => return true,
            _ => {}
        }
        let known: Vec<_> =
            (0..code.width()).map(|other| self.get((other, row)).map(|block| &block[..])).collect();
        if known.iter().flatten().count() < code.data.into() {
            return self.cells[&(position, row)].is_lost()
                && self.count(row, Cell::is_lost) > code.parity.into();
        }
        let block = codec.get_or_insert_with(|| Codec::new(code)).decode(&known, position);
        self.learn((position, row), block);
        true
    }

    /// Marks the blocks to ask for next, and returns them in order.
    fn choose(&mut self, wanted: &[Place]) -> Vec<Place> {
        let mut chosen: Vec<Place> =
            wanted.iter().copied().filter(|place| !self.cells.contains_key(place)).collect();
        self.cells.extend(chosen.iter().map(|place| (*place, Cell::Asked)));
        for &(position, row) in wanted {
            if self.cells[&(position, row)] != Cell::Asked {
                let (code, before) = (self.set.code, chosen.len());
                let hopeful = self.count(row, |cell| matches!(cell, Cell::Asked | Cell::Known(_)));
                let others = (0..code.width())
                    .map(|other| (other, row))
                    .filter(|place| !self.cells.contains_key(place));
                chosen.extend(others.take(usize::from(code.data).saturating_sub(hopeful)));
                self.cells.extend(chosen[before..].iter().map(|place| (*place, Cell::Asked)));
            }
        }
        chosen.sort_unstable();
        chosen
    }

    fn take(&mut self, position: usize, rows: &BlockSet, reply: &Reply) {
        match reply {
            Reply::Late => self.mark(position, rows, &Cell::Late),
            Reply::Answer(Answer::Found(found)) => {
                found.blocks.unpack(&found.data).for_each(|(row, block)| self.learn((position, row), block));
                for row in rows.iter().filter(|row| !found.blocks.contains(*row)) {
                    self.note(
                        (position, row),
                        if found.damaged.contains(row) { Cell::Unreadable } else { Cell::Known(zeros()) },
                    );
                }
            }
            Reply::Answer(Answer::Absent) if Canary::AbsentShardIsZeros.is_on() => {
                self.mark(position, rows, &Cell::Known(zeros()))
            }
            Reply::Answer(Answer::Absent) => self.mark(position, rows, &Cell::Lost),
            _ => self.mark(position, rows, &Cell::Unavailable),
        }
    }

    fn mark(&mut self, position: usize, rows: &BlockSet, cell: &Cell) {
        rows.iter().for_each(|row| self.note((position, row), cell.clone()));
    }

    fn note(&mut self, place: Place, cell: Cell) {
        if self.get(place).is_none() {
            self.cells.insert(place, cell);
        }
    }

    /// Blocks of the data shards, numbered as in the object.
    pub async fn stored(&mut self, blocks: &BlockSet) -> Result<Blocks> {
        let code = self.set.code;
        self.fetch(blocks.iter().map(|block| place(code, block)).collect()).await?;
        blocks
            .iter()
            .map(|block| Ok((block, self.get(place(code, block)).ok_or(Error::Lost)?.clone())))
            .collect()
    }

    /// At least these blocks of the object, decompressed.
    pub async fn content(&mut self, coded: &Coded, wanted: &BlockSet) -> Result<Blocks> {
        if coded.packed.is_empty() {
            return self.stored(wanted).await;
        }
        let mut blocks = self.stored(&stripe::widen(wanted, &coded.packed())).await?;
        for chunk in (stripe::chunks_of(wanted) & coded.packed()).iter() {
            stripe::decompress(&mut blocks, chunk).ok_or(Error::Lost)?;
        }
        Ok(blocks)
    }

    /// The layout of each shard, and whether its own holder has told it. Otherwise it is a superset: a row is zero, or
    /// unchanged, if it is so in any k shards.
    pub async fn layouts(&self, since: Option<Generation>) -> Result<Vec<(Layout, bool)>> {
        let code = self.set.code;
        let asked = (0..code.width())
            .filter_map(|position| Some((self.ask(position, Verb::Compare(since))?, (position, false))));
        let (mut pending, mut told): (BTreeMap<_, _>, _) = (asked.collect(), vec![None; code.width()]);
        let mut absent = code.width() - pending.len();
        let is_enough = |told: &[Option<Layout>]| told.iter().flatten().count() >= code.data.into();
        while pending.values().any(|(_, is_late)| !is_late || !is_enough(&told)) {
            let (ticket, reply) = self.cx.next(|ticket| pending.contains_key(&ticket)).await;
            let (position, _) = pending.remove(&ticket).expect("it was waited for");
            match reply {
                Reply::Late => drop(pending.insert(ticket, (position, true))),
                Reply::Answer(Answer::Layout(layout)) => told[position] = Some(*layout),
                Reply::Answer(Answer::Absent) => absent += 1,
                _ => {}
            }
        }
        if !is_enough(&told) {
            return Err(if absent > code.parity.into() { Error::Lost } else { Error::Unavailable });
        }
        let any = told.iter().flatten().fold(Layout::default(), |all, one| Layout {
            present: all.present | one.present,
            changed: all.changed | one.changed,
        });
        Ok(told.iter().map(|layout| (layout.unwrap_or(any), layout.is_some())).collect())
    }

    /// The layout of the data shards, with blocks numbered as in the object.
    pub async fn data_layout(&self, since: Option<Generation>) -> Result<Layout> {
        let (code, mut all) = (self.set.code, Layout::default());
        for (position, (layout, _)) in self.layouts(since).await?.iter().enumerate().take(code.data.into()) {
            all.present |= layout.present.iter().map(|row| block_at(code, (position, row))).collect();
            all.changed |= layout.changed.iter().map(|row| block_at(code, (position, row))).collect();
        }
        Ok(all)
    }
}

/// Replaces the coded sectors in what a replica has at `offset`.
pub(crate) fn overlay(coded: &Coded, blocks: &Blocks, offset: u64, replica: &Bytes) -> Bytes {
    let (bytes, first) = (offset..offset + replica.len() as u64, offset / BLOCK);
    if !coded.overlaps(bytes.clone()) {
        return replica.clone();
    }
    if bytes.end <= (first + 1) * BLOCK && coded.covers(bytes.clone()) {
        return blocks[&(first as usize)]
            .slice((offset % BLOCK) as usize..(bytes.end - first * BLOCK) as usize);
    }
    let mut out = replica.to_vec();
    for (mut at, len) in coded.ranges(bytes) {
        let end = at + len;
        while at < end {
            let part = &blocks[&((at / BLOCK) as usize)][(at % BLOCK) as usize..];
            let len = part.len().min((end - at) as usize);
            out[(at - offset) as usize..][..len].copy_from_slice(&part[..len]);
            at += len as u64;
        }
    }
    out.into()
}

/// Fills the coded sectors into parts of a version that were read from its replica, each with its offset.
pub async fn fill(cx: &Context, object: &ObjectKey, coded: &Coded, parts: &mut [(u64, Bytes)]) -> Result<()> {
    let ranges: Vec<_> =
        parts.iter().flat_map(|(offset, data)| coded.ranges(*offset..offset + data.len() as u64)).collect();
    let blocks = Reader::new(cx, object, coded)?.content(coded, &BlockSet::touching(&ranges)).await?;
    parts.iter_mut().for_each(|(offset, data)| *data = overlay(coded, &blocks, *offset, data));
    Ok(())
}
