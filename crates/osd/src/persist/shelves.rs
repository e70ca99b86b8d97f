//! Shards in the store, and the queries of erasure coding (`docs/internals/format/shards.md`).

use super::answer::{Reading, Step, state_of, unless_damaged};
use super::{Purpose, Writer};
use crate::core::{CodingAnswer, CodingQuery, QueryAnswer, ShelfChange, keeps_shard};
use crate::object::whole_block_sums;
use cairn_coding::shelf::{Answer, Found, Layout, Request, SHARDS_MAX, Shelf, Verb, shard_name, start_of};
use cairn_coding::task::Stored;
use cairn_coding::{BLOCK, BlockSet, Generation, weighted_sum};
use cairn_store::device::Device;
use cairn_store::{Edit, Edits, Engine, Op, ReadData, ReadError, ReadRequest, StoreError, Transaction};
use cairn_types::{ObjectKey, OsdId, OsdMap, PgId};
use cairn_wire::{Payload, Segment};

/// Attribute of a shard: a bitmap of the blocks that could not be rebuilt.
const LOST_XATTR: &str = "_x";
/// Versions in a page of a scan.
const PAGE_VERSIONS: usize = 16;

impl Writer {
    pub fn shelf(&mut self, shelf: Shelf, change: ShelfChange) -> (Transaction, Purpose) {
        let pg = shelf.collection();
        let mut ops = Vec::from_iter(self.shelves.insert(pg).then_some(Op::CreateCollection(pg)));
        match change {
            ShelfChange::Put { shard, put, replaces, .. } => {
                let mut edits = Edits::from_iter(replaces.then_some(Edit::Remove));
                let source = put.base.map(|base| shard_name(&shard, base)).filter(|source| *source != shard);
                edits.push(source.map_or(Edit::Touch, |source| Edit::Clone { source }));
                edits.extend(put.zeroed.ranges().map(|(offset, len)| Edit::Zero { offset, len }));
                for ((offset, _), run) in put.written.ranges().zip(put.data.segments()) {
                    edits.push(Edit::Write {
                        offset,
                        data: run.data().clone(),
                        checksums: whole_block_sums(offset, run),
                    });
                }
                edits.push(if put.lost.is_empty() {
                    Edit::RemoveXattr(LOST_XATTR.into())
                } else {
                    Edit::SetXattrs(vec![(LOST_XATTR.into(), put.lost.to_bitmap().into())])
                });
                ops.push(Op::Object(pg, shard, edits));
            }
            ShelfChange::Remove(shards) => {
                ops.extend(shards.into_iter().map(|shard| Op::edit(pg, shard, Edit::Remove)))
            }
            ShelfChange::RemoveShelf => {
                self.shelves.remove(&pg);
                ops.push(Op::RemoveCollection(pg));
            }
        }
        (Transaction { ops }, Purpose::Shelf)
    }
}

fn done(answer: CodingAnswer) -> Step {
    Step::Done(QueryAnswer::Coding(answer.into()))
}

/// Begins to answer a query about the collection `pg`.
pub(super) fn answer<D: Device>(
    engine: &mut Engine<D>,
    pg: PgId,
    query: CodingQuery,
) -> Result<Step, StoreError> {
    let (object, step) = match query {
        CodingQuery::Scan { after, is_single } => return scan(engine, pg, after, is_single).map(done),
        CodingQuery::Strays { map, whoami, after } => return strays(engine, (&map, whoami), after).map(done),
        CodingQuery::Read(object, blocks) => {
            (object.clone(), BlockRead::begin(engine, pg, object, &blocks, None))
        }
        CodingQuery::Shelf(request) => (request.shard.clone(), serve(engine, *request)),
    };
    Ok(unless_damaged(&object, step)?.unwrap_or_else(|| done(CodingAnswer::Answer(Answer::Absent))))
}

fn lost<D: Device>(engine: &mut Engine<D>, pg: PgId, shard: &ObjectKey) -> Result<BlockSet, ReadError> {
    Ok(engine
        .stat(pg, shard)?
        .xattrs
        .get(LOST_XATTR)
        .map_or(BlockSet::EMPTY, |bitmap| BlockSet::from_bitmap(bitmap)))
}

fn present<D: Device>(engine: &mut Engine<D>, pg: PgId, object: &ObjectKey) -> Result<BlockSet, ReadError> {
    Ok(BlockSet::touching(&engine.extents(pg, object, 0, u64::MAX)?))
}

fn shared<D: Device>(
    engine: &mut Engine<D>,
    pg: PgId,
    [object, other]: [&ObjectKey; 2],
    among: &BlockSet,
) -> Result<BlockSet, ReadError> {
    Ok(BlockSet::touching(&engine.shared_extents(pg, object, other, &among.ranges().collect::<Vec<_>>())?))
}

/// Up to `limit` names after one, as long as they are wanted.
fn list_while<D: Device>(
    engine: &mut Engine<D>,
    pg: PgId,
    after: &ObjectKey,
    limit: usize,
    is_wanted: impl Fn(&ObjectKey) -> bool,
) -> Result<Vec<ObjectKey>, StoreError> {
    let mut found: Vec<ObjectKey> = Vec::new();
    // Most objects have few versions.
    while let (before, step @ 1..) = (found.len(), (found.len() + 4).min(limit - found.len())) {
        let page = engine.list(pg, Some(found.last().unwrap_or(after)), step)?;
        found.extend(page.into_iter().map(ObjectKey::new).take_while(&is_wanted));
        if found.len() < before + step {
            break;
        }
    }
    Ok(found)
}

fn serve<D: Device>(
    engine: &mut Engine<D>,
    Request { shelf, shard, verb, .. }: Request,
) -> Result<Step, ReadError> {
    let pg = shelf.collection();
    Ok(done(match verb {
        Verb::Read(blocks) => return BlockRead::begin(engine, pg, shard, &blocks, None),
        Verb::Sum(blocks, seed) => return BlockRead::begin(engine, pg, shard, &blocks, Some(seed)),
        Verb::Reserve(_) | Verb::Fill => CodingAnswer::Answer(Answer::Unavailable),
        Verb::Compare(since) => {
            let (stored, unknown) = (present(engine, pg, &shard)?, lost(engine, pg, &shard)?);
            let changed = match since.map(|since| shard_name(&shard, since)) {
                None => stored | unknown,
                Some(same) if same == shard => BlockSet::EMPTY,
                Some(other) => {
                    ((stored | present(engine, pg, &other)?) - shared(engine, pg, [&shard, &other], &stored)?)
                        | unknown
                        | lost(engine, pg, &other)?
                }
            };
            CodingAnswer::Answer(Answer::Layout(Layout { present: stored | unknown, changed }.into()))
        }
        Verb::Put(mut put) => {
            let mut shared_blocks = 0;
            if let Some(base) = put.base.map(|base| shard_name(&shard, base)) {
                shared_blocks = engine.stat(pg, &base)?.size / BLOCK;
                put.lost |= lost(engine, pg, &base)? - put.written - put.zeroed;
            }
            let replaces = put.base != Some(Generation(shard.snap.0))
                && unless_damaged(&shard, engine.stat(pg, &shard))?.is_some();
            CodingAnswer::Change(ShelfChange::Put { shard, put, replaces, shared_blocks }, Answer::Done)
        }
        Verb::Keep(kept) => {
            let first = shard_name(&shard, Generation(0));
            let mut dead = list_while(engine, pg, &first, kept.len() + SHARDS_MAX, |other| *other < shard)?;
            dead.retain(|other| kept.binary_search(&Generation(other.snap.0)).is_err());
            dead.truncate(SHARDS_MAX);
            match dead.len() {
                0 => CodingAnswer::Answer(Answer::Done),
                count => CodingAnswer::Change(
                    ShelfChange::Remove(dead),
                    if count < SHARDS_MAX { Answer::Done } else { Answer::More },
                ),
            }
        }
        Verb::List(bits) => {
            let found = list_while(engine, pg, &shard, SHARDS_MAX, |other| {
                (other.hash ^ shard.hash).trailing_zeros() >= bits.into()
            })?;
            let listed =
                found.into_iter().map(|shard| lost(engine, pg, &shard).map(|lost| (shard, lost.is_empty())));
            CodingAnswer::Answer(Answer::Listed(listed.collect::<Result<_, _>>()?))
        }
    }))
}

/// The next versions of a PG.
fn scan<D: Device>(
    engine: &mut Engine<D>,
    pg: PgId,
    mut after: ObjectKey,
    is_single: bool,
) -> Result<CodingAnswer, StoreError> {
    let (head, mut page) = (after.head(), Vec::new());
    let is_wanted = |other: &ObjectKey| {
        !is_single
            || (other.hash, &other.namespace, &other.key, &other.name)
                == (head.hash, &head.namespace, &head.key, &head.name)
    };
    while page.is_empty() {
        let found = list_while(engine, pg, &after, PAGE_VERSIONS, is_wanted)?;
        let Some(last) = found.last() else { break };
        after = last.clone();
        for object in found.into_iter().filter(|object| object.pool == pg.pool) {
            let Some(Some(version)) = unless_damaged(&object, stored(engine, pg, &object))? else {
                return Ok(CodingAnswer::Unreadable(object));
            };
            page.push(version);
        }
    }
    Ok(CodingAnswer::Versions(page))
}

fn stored<D: Device>(
    engine: &mut Engine<D>,
    pg: PgId,
    object: &ObjectKey,
) -> Result<Option<Stored>, ReadError> {
    let Some(state) = state_of(engine, pg, object)? else { return Ok(None) };
    let is_whole = state.coded().is_some_and(|coded| coded.whole_at == state.info.user_version);
    let replicated = if is_whole { BlockSet::EMPTY } else { present(engine, pg, object)? };
    let older = if replicated.is_empty() { None } else { engine.older_version(pg, object)? };
    Ok(Some(Stored {
        object: object.clone(),
        version: state.version,
        snap_seq: state.info.snap_seq,
        mtime: state.info.mtime,
        size: state.size,
        shared: older
            .map_or(Ok(BlockSet::EMPTY), |older| shared(engine, pg, [object, &older.into()], &replicated))?,
        replicated,
        is_foldable: state.is_foldable(),
        image_bytes: image_bytes(engine, pg, object)?,
        coded: state.coded,
    }))
}

fn image_bytes<D: Device>(engine: &mut Engine<D>, pg: PgId, object: &ObjectKey) -> Result<u64, ReadError> {
    if !object.name.starts_with(crate::core::IMAGE_HEADER_PREFIX) {
        return Ok(0);
    }
    let found = engine.omap_get(pg, object, &[bytes::Bytes::from_static(b"size")])?;
    Ok(found.first().and_then(|(_, size)| size[..].try_into().ok()).map_or(0, u64::from_le_bytes))
}

/// Looks at the next PG on the shelves, and finds its shards if the map does not keep them here.
fn strays<D: Device>(
    engine: &mut Engine<D>,
    (map, whoami): (&OsdMap, OsdId),
    after: Option<(Shelf, Option<ObjectKey>)>,
) -> Result<CodingAnswer, StoreError> {
    let (shelf, from) = match after {
        Some((shelf, Some(from))) => (shelf, from),
        ended => {
            let ended = ended.map(|(shelf, _)| shelf.collection());
            let next = engine.collections().into_iter().filter(|pg| Some(*pg) > ended).min();
            let Some(shelf) = next.and_then(Shelf::of) else { return Ok(CodingAnswer::Answer(Answer::Done)) };
            (shelf, start_of(shelf.pool, 0))
        }
    };
    let pg = shelf.collection();
    let found =
        list_while(engine, pg, &from, SHARDS_MAX, |shard| !keeps_shard(map, whoami, shelf, shard.hash))?;
    if !found.is_empty() {
        return Ok(CodingAnswer::Strays {
            shelf,
            change: Some(ShelfChange::Remove(found)),
            next: Some(from),
        });
    }
    let next =
        engine.list(pg, Some(&from), 1)?.pop().zip(map.pools.get(&shelf.pool)).and_then(|(kept, pool)| {
            let bits =
                PgId { pool: shelf.pool, seed: kept.hash }.ancestor(pool.pg_num).hash_bits(pool.pg_num);
            // Keys have the bits of the hash reversed, so a PG is a range.
            let end = (kept.hash.reverse_bits() | u32::MAX >> bits).checked_add(1)?;
            Some(start_of(shelf.pool, end.reverse_bits()))
        });
    let change = engine.list(pg, None, 1)?.is_empty().then_some(ShelfChange::RemoveShelf);
    Ok(CodingAnswer::Strays { shelf, change, next })
}

/// A read of scattered blocks. If it meets damage, it is repeated block by block, so that only those are lost.
#[derive(Debug)]
pub(super) struct BlockRead {
    pg: PgId,
    object: ObjectKey,
    ranges: Vec<(u64, u64)>,
    lost: BlockSet,
    /// Set if their sum is wanted.
    seed: Option<u64>,
}

impl BlockRead {
    fn begin<D: Device>(
        engine: &mut Engine<D>,
        pg: PgId,
        object: ObjectKey,
        wanted: &BlockSet,
        seed: Option<u64>,
    ) -> Result<Step, ReadError> {
        let (lost, mut ranges) = (lost(engine, pg, &object)? & *wanted, Vec::new());
        for (offset, len) in wanted.ranges() {
            ranges.extend(
                engine
                    .extents(pg, &object, offset, len)?
                    .into_iter()
                    .map(|(offset, len)| (offset, len.next_multiple_of(BLOCK))),
            );
        }
        // A read error may have passed.
        let lost = lost - BlockSet::touching(&ranges);
        Ok(Box::new(BlockRead { pg, object, ranges, lost, seed }).read()?)
    }

    fn read(self: Box<Self>) -> Result<Step, StoreError> {
        if self.ranges.is_empty() {
            return self.finish(Vec::new());
        }
        let bypass_cache = self.seed.is_some() || self.ranges.len() > 1;
        let read = |&(offset, len): &(u64, u64)| ReadRequest {
            pg: self.pg,
            object: self.object.clone(),
            offset,
            len,
            bypass_cache,
        };
        Ok(Step::Read(self.ranges.iter().map(read).collect(), Reading::blocks(self)))
    }

    pub fn finish(mut self: Box<Self>, reads: Vec<Result<ReadData, ReadError>>) -> Result<Step, StoreError> {
        let mut found = Box::new(Found { damaged: self.lost, ..Found::default() });
        for (read, (offset, len)) in reads.into_iter().zip(self.ranges.clone()) {
            if matches!(read, Err(ReadError::NoObject { .. })) {
                return Ok(done(CodingAnswer::Answer(Answer::Absent)));
            }
            match unless_damaged(&self.object, read)? {
                Some(read) => {
                    (offset / BLOCK..(offset + len) / BLOCK)
                        .for_each(|block| found.blocks.insert(block as usize));
                    found.data.push(padded(read, len as usize));
                }
                None if len == BLOCK => found.damaged.insert((offset / BLOCK) as usize),
                None => {
                    self.ranges = BlockSet::touching(&self.ranges)
                        .iter()
                        .map(|block| (block as u64 * BLOCK, BLOCK))
                        .collect();
                    return self.read();
                }
            }
        }
        if let Some(seed) = self.seed {
            (found.data, found.blocks) =
                (Payload::of(0, weighted_sum(found.blocks.unpack(&found.data), seed)), (0..1).collect());
        }
        Ok(done(CodingAnswer::Answer(Answer::Found(found))))
    }
}

/// Whole blocks, although a replica may end earlier.
fn padded(read: ReadData, len: usize) -> Segment {
    Segment::of_blocks(read.data.clone(), &read.checksums).filter(|_| read.data.len() == len).unwrap_or_else(
        || {
            let mut data = read.data.to_vec();
            data.resize(len, 0);
            Segment::new(0, data.into()).expect("a range is not empty")
        },
    )
}
