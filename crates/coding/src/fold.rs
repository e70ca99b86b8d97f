//! Folds the versions of an object, oldest first, so that shards share what the replicas have shared.

use crate::blocks::{BLOCK, BlockSet, Blocks, ZEROS, zeros};
use crate::coded::Allocation;
use crate::diff::same_blocks;
use crate::reader::{Reader, overlay};
use crate::shelf::{Answer, Layout, Put, Verb, shard_name};
use crate::stripe::{self, Codec, block_at, place, widen};
use crate::task::{Call, Context, Conversion, Error, Result, Stored};
use crate::{Canary, Coded, Generation};
use cairn_types::{Code, ObjectKey, OsdId, ShardSet};
use std::sync::Arc;

/// Chunks that are compressed before the OSD's thread serves its clients again.
const COMPRESSED_AT_ONCE: usize = 16;

/// What one shelf needs to make a shard from its base.
pub(crate) struct Patch {
    pub shelf: (usize, OsdId),
    pub rows: Blocks,
    pub lost: BlockSet,
    /// Whether its base is the shard itself, whose unreadable blocks must stay.
    pub is_in_place: bool,
}

/// Stores shards durably. One that exceeds a transaction grows through generations that nothing names, so that no
/// shelf ever has a part of a shard under its name.
pub(crate) async fn put(
    cx: &Context,
    set: &ShardSet,
    shard: &ObjectKey,
    mut base: Option<Generation>,
    patches: &[Patch],
) -> Result<()> {
    cx.call(Call::BeginStoring(set.code.id)).await?;
    let step = cx.setting.step_blocks;
    let steps = patches.iter().map(|patch| patch.rows.len().div_ceil(step)).fold(1, usize::max);
    for at in 0..steps {
        let name =
            if at + 1 == steps { shard.clone() } else { shard_name(shard, cx.new_generation().await?) };
        let ask = |Patch { shelf, rows, lost, is_in_place }: &Patch| {
            let (name, base) =
                if *is_in_place { (shard, Some(Generation(shard.snap.0))) } else { (&name, base) };
            let mut put =
                Box::new(Put { base, lost: *lost, relieves: cx.setting.relieves, ..Put::default() });
            for (row, block) in rows.iter().skip(at * step).take(step) {
                if *block == ZEROS[..] { &mut put.zeroed } else { &mut put.written }.insert(*row);
            }
            put.data = put.written.pack(rows);
            cx.ask(set, *shelf, name, Verb::Put(put))
        };
        let awaited = if Canary::CommitAfterKShards.is_on() { set.code.data.into() } else { usize::MAX };
        let tickets: Vec<_> = patches.iter().map(ask).collect();
        for ticket in tickets.into_iter().take(awaited) {
            match cx.answer(ticket).await {
                Answer::Done => {}
                Answer::Unavailable if Canary::SkipPosition.is_on() => {}
                Answer::Absent => return Err(Error::Lost),
                _ => return Err(Error::NotStored),
            }
        }
        base = Some(Generation(name.snap.0));
    }
    Ok(())
}

/// Makes a generation from the coded sectors of a version, and `written` as its replicated blocks.
pub async fn write_shards(cx: &Context, code: u16, version: &Stored, written: Blocks) -> Result<Coded> {
    Chain { replica: written, ..Chain::new(cx, cx.set(code)?, false) }.store(version).await
}

/// What a generation stores whose base has the blocks `present`, of which `unshared` were its own.
fn allocation(code: Code, present: BlockSet, changed: &Blocks, unshared: u16) -> Allocation {
    let numbers: BlockSet = changed.keys().copied().collect();
    let written: BlockSet =
        changed.iter().filter(|(_, data)| **data != ZEROS[..]).map(|(block, _)| *block).collect();
    let data = (present - numbers) | written;
    let rows = stripe::rows_of(code, &data);
    let parity = |rows: BlockSet| rows.len() * usize::from(code.parity);
    let (all, new) =
        (data.len() + parity(rows), written.len() + parity(rows & stripe::rows_of(code, &numbers)));
    Allocation {
        data: data.len() as u16,
        all: all as u16,
        unshared: all.min(new + usize::from(unshared)) as u16,
    }
}

/// The folds of one object.
pub(crate) struct Chain<'a> {
    cx: &'a Context,
    set: &'a ShardSet,
    compresses: bool,
    /// The next older version that is in this code.
    previous: Option<Arc<Coded>>,
    /// That version before its fold, if this chain has folded it.
    source: Option<Stored>,
    /// What the last fold has read of its replica.
    replica: Blocks,
    /// The generations that it has replaced and made.
    readers: Vec<Reader<'a>>,
}

impl<'a> Chain<'a> {
    pub fn new(cx: &'a Context, set: &'a ShardSet, compresses: bool) -> Chain<'a> {
        Chain {
            cx,
            set,
            compresses,
            previous: None,
            source: None,
            replica: Blocks::new(),
            readers: Vec::new(),
        }
    }

    /// Passes a version that stays as it is.
    pub fn skip(&mut self, version: &Stored) {
        self.previous = version.coded.clone().filter(|coded| coded.code == self.set.code.id);
        self.source = None;
        self.replica.clear();
    }

    fn reader(&self, object: &ObjectKey, coded: &Coded) -> Result<Reader<'a>> {
        let known = self.readers.iter().find(|reader| reader.generation() == coded.generation);
        known.cloned().map_or_else(|| Reader::new(self.cx, object, coded), Ok)
    }

    pub async fn fold(&mut self, version: &Stored) -> Result<()> {
        self.replica.retain(|block, _| version.shared.contains(*block));
        let new = self.store(version).await?;
        self.cx.commit(version, Conversion::Fold(new.clone())).await?;
        (self.previous, self.source) = (Some(Arc::new(new)), Some(version.clone()));
        Ok(())
    }

    /// The blocks in which a version may differ from the one that was folded last, if their old shards tell.
    async fn difference(&mut self, version: &Stored) -> Result<Option<BlockSet>> {
        let Some(Stored { coded: Some(old), replicated, .. }) = self.source.take() else { return Ok(None) };
        let Some(own) = &version.coded else { return Ok(None) };
        let same = same_blocks(self.cx, &version.object, &old, own).await?;
        Ok(Some(((old.blocks() | own.blocks()) - same) | replicated | version.replicated))
    }

    /// Makes a generation that encodes all blocks of a version.
    async fn store(&mut self, version: &Stored) -> Result<Coded> {
        let (code, object, none) = (self.set.code, &version.object, Coded::default());
        let own = version.coded.as_deref().unwrap_or(&none);
        let live = version.replicated | own.blocks();
        // With nothing left to read, even a generation that is lost is replaced.
        let is_in_place = own.code == code.id && self.previous.is_none() && Canary::PatchInPlace.is_on();
        let keeps_own = own.code == code.id && !own.blocks().is_empty() && !is_in_place;
        let rewrites = !keeps_own || self.compresses && !own.is_compressed;
        let previous = self.previous.take();
        let sibling = previous.as_deref().filter(|previous| rewrites || previous.origin == own.generation);
        let mut base = sibling.or(keeps_own.then_some(own));
        let Layout { present, changed } = match base {
            Some(coded) => {
                match self.reader(object, coded)?.data_layout((!rewrites).then_some(own.generation)).await {
                    Err(Error::Lost) if rewrites => {
                        base = None;
                        Layout::default()
                    }
                    layout => layout?,
                }
            }
            None => Layout::default(),
        };

        let difference = match base {
            Some(base) if rewrites && base.is_compressed == self.compresses => {
                self.difference(version).await?.map(|dirty| (dirty, base.packed()))
            }
            _ => None,
        };

        // The blocks in which the new generation may differ from its base, and the compressed chunks that it may keep.
        let (mut dirty, kept) = match difference {
            Some(known) => known,
            None if rewrites => (live | changed | (present - widen(&live, &own.packed())), BlockSet::EMPTY),
            None => (version.replicated | changed | (present - widen(&live, &own.packed())), own.packed()),
        };
        let whole_chunks = if self.compresses { stripe::chunks_of(&dirty) } else { own.packed() | kept };
        dirty = widen(&dirty, &whole_chunks);
        let mut blocks = self.content(version, &dirty).await?;
        let mut packed = kept - stripe::chunks_of(&dirty);
        if self.compresses {
            for part in whole_chunks.parts(COMPRESSED_AT_ONCE) {
                packed |= stripe::compress(&mut blocks, &part);
                self.cx.pause(object).await?;
            }
        }

        let generation = if is_in_place { own.generation } else { self.cx.new_generation().await? };
        let mut new = Coded {
            code: code.id,
            generation,
            origin: own.generation,
            folded: live.len() as u16,
            // A version that only records its allocation stays as it is.
            is_compressed: self.compresses || own.is_compressed && dirty.is_empty(),
            packed: packed.to_bitmap(),
            ..Coded::default()
        };
        let mut reader = self.reader(object, base.unwrap_or(&new))?;
        // Only equal bytes are shared. A checksum would not prove that.
        reader
            .fetch((dirty & present & changed & live).iter().map(|block| place(code, block)).collect())
            .await?;
        let trusts_checksums = Canary::EqualChecksumIsEqual.is_on();
        let checksum = |data: &[u8]| cairn_wire::Segment::new(0, data.to_vec().into()).ok()?.sums().next();
        let is_same = |block: usize, data: &[u8]| {
            if present.contains(block) {
                reader
                    .get(place(code, block))
                    .is_some_and(|old| old == data || trusts_checksums && checksum(old) == checksum(data))
            } else {
                data == ZEROS
            }
        };
        blocks.retain(|block, data| !is_same(*block, data));
        let patches = self.encode(&mut reader, &present, &blocks).await?;
        put(self.cx, self.set, &shard_name(object, generation), base.map(|base| base.generation), &patches)
            .await?;

        let is_on_previous = base
            .zip(previous.as_deref())
            .is_some_and(|(base, previous)| base.generation == previous.generation);
        new.unshared = (blocks.len() as u16)
            .saturating_add(if is_on_previous { 0 } else { own.unshared })
            .min(new.folded);
        if self.cx.setting.is_level_4 {
            let before = if is_on_previous || rewrites { 0 } else { own.allocation(code).unshared };
            new.allocation = Some(allocation(code, present, &blocks, before));
        }
        reader.advance(generation, |(position, _)| position >= code.data.into());
        blocks.into_iter().for_each(|(block, data)| reader.learn(place(code, block), data));
        self.readers.retain(|reader| reader.generation() == own.generation);
        self.readers.push(reader);
        Ok(new)
    }

    /// Some blocks of a version, as a client would read them.
    async fn content(&mut self, version: &Stored, wanted: &BlockSet) -> Result<Blocks> {
        let unread = version.replicated - self.replica.keys().copied().collect();
        self.replica.extend(self.cx.read_replica(&version.object, &unread).await?);
        let mut blocks: Blocks = wanted
            .iter()
            .map(|block| (block, self.replica.get(&block).cloned().unwrap_or_else(zeros)))
            .collect();
        if let Some(own) = version.coded.as_ref().filter(|own| !own.blocks().is_empty()) {
            let mut reader = self.reader(&version.object, own)?;
            let coded = reader.content(own, &(*wanted & own.blocks())).await?;
            blocks
                .iter_mut()
                .for_each(|(block, data)| *data = overlay(own, &coded, *block as u64 * BLOCK, data));
            self.readers.insert(0, reader);
            self.readers.dedup_by_key(|reader| reader.generation());
        }
        Ok(blocks)
    }

    /// Encodes the rows in which blocks change. Their other blocks come from the base.
    async fn encode(
        &self,
        base: &mut Reader<'_>,
        present: &BlockSet,
        changed: &Blocks,
    ) -> Result<Vec<Patch>> {
        let (code, numbers) = (self.set.code, changed.keys().copied().collect());
        let in_row = |row| (0..code.data.into()).map(move |position| block_at(code, (position, row)));
        let rows = stripe::rows_of(code, &numbers);
        let neighbours = (rows.iter().flat_map(in_row).collect::<BlockSet>() & *present) - numbers;
        let neighbours = base.stored(&neighbours).await?;

        let (codec, mut shards) = (Codec::new(code), vec![Blocks::new(); code.width()]);
        for row in rows.iter() {
            let data = in_row(row)
                .map(|block| changed.get(&block).or(neighbours.get(&block)).map_or(&ZEROS[..], |data| data));
            for (shard, parity) in
                shards[code.data.into()..].iter_mut().zip(codec.parity(&data.collect::<Vec<_>>()))
            {
                shard.insert(row, parity);
            }
        }
        let forgets_zeros = Canary::DeadNeighbourNotZeroed.is_on();
        for (block, data) in changed.iter().filter(|(_, data)| !(forgets_zeros && **data == ZEROS[..])) {
            let (position, row) = place(code, *block);
            shards[position].insert(row, data.clone());
        }
        let patch = |(position, rows): (usize, Blocks)| {
            Some(Patch {
                shelf: (position, self.set.holders[position].complete()?),
                rows,
                lost: BlockSet::EMPTY,
                is_in_place: false,
            })
        };
        Ok(shards.into_iter().enumerate().filter_map(patch).collect())
    }
}
