//! A simple model of the store's content. It implements every operation, knows when the store must reject
//! one, and generates transactions that are valid in a given state.
#![allow(dead_code, reason = "each test uses its part of it")]

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_store::device::Device;
use cairn_store::device::sim::SplitMix64;
use cairn_store::limits::{NAME_BYTES_MAX, OBJECT_BYTES_MAX};
use cairn_store::{Edit, Engine, JournalChange, Op, StoreError, Transaction, TransactionError};
use cairn_types::{ObjectId, ObjectKey, PgId, PoolId, SnapId};
use smallvec::SmallVec;

const BLOCK: u64 = 4096;
/// Object with an attribute that counts the transactions. It shows which prefix of the history a store
/// contains.
pub const MARKER: &str = "marker";
const MARKER_ATTRIBUTE: &str = "seq";

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Object {
    pub data: Vec<u8>,
    pub xattrs: BTreeMap<String, Bytes>,
    pub omap: BTreeMap<Bytes, Bytes>,
    pub header: Bytes,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Journal {
    pub header: Bytes,
    pub first: u64,
    pub entries: Vec<Bytes>,
}

impl Journal {
    /// Reads a collection's journal, a few entries at a time.
    pub fn read<D: Device>(engine: &Engine<D>, pg: PgId) -> Result<Option<Journal>, StoreError> {
        let Some(head) = engine.journal(pg) else { return Ok(None) };
        let mut entries = Vec::new();
        while head.first + (entries.len() as u64) < head.end {
            entries.extend(engine.journal_entries(pg, head.first + entries.len() as u64, 100)?);
        }
        Ok(Some(Journal { header: head.header, first: head.first, entries }))
    }

    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// The journal after a change; `None` if that leaves a gap.
    fn after(&self, change: &JournalChange) -> Option<Journal> {
        let mut all: BTreeMap<u64, Bytes> = (self.first..).zip(self.entries.iter().cloned()).collect();
        let is_outside = |number: &u64| !(change.first..change.end).contains(number);
        if (change.at..).zip(&change.entries).any(|(number, _)| is_outside(&number)) {
            return None;
        }
        all.extend((change.at..).zip(change.entries.iter().cloned()));
        let entries = (change.first..change.end).map(|number| all.remove(&number)).collect::<Option<_>>()?;
        Some(Journal { header: change.header.clone(), first: change.first, entries })
    }
}

/// The content of a whole store. It is cheap to clone, because unchanged objects are shared.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct State {
    pub collections: BTreeMap<u32, BTreeMap<String, Arc<Object>>>,
    pub journals: BTreeMap<u32, Journal>,
}

pub fn pg(seed: u32) -> PgId {
    PgId { pool: PoolId(1), seed }
}

pub fn object(name: &str) -> ObjectKey {
    ObjectKey::new(ObjectId {
        pool: PoolId(1),
        hash: crc32fast::hash(name.as_bytes()),
        namespace: String::new(),
        key: String::new(),
        name: name.to_owned(),
        snap: SnapId::HEAD,
    })
}

impl State {
    /// Number of transactions that led to this state, according to the marker.
    pub fn sequence(&self) -> Result<usize, String> {
        let Some(marker) = self.collections.get(&0).and_then(|objects| objects.get(MARKER)) else {
            return if self.collections.is_empty() { Ok(0) } else { Err("there is no marker".into()) };
        };
        let text = marker.xattrs.get(MARKER_ATTRIBUTE).ok_or("the marker has no sequence")?;
        std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or_else(|| "bad sequence".into())
    }

    pub fn get(&self, pg: PgId, object: &ObjectId) -> Option<&Object> {
        self.collections.get(&pg.seed)?.get(&object.name).map(|object| &**object)
    }

    /// Objects of a collection in the order of listings: by hash with the bits reversed, then by name.
    pub fn list(&self, pg: PgId, after: Option<&ObjectId>, limit: usize) -> Vec<ObjectId> {
        let order = |id: &ObjectId| (id.hash.reverse_bits(), id.name.clone());
        let names = self.collections.get(&pg.seed).into_iter().flat_map(BTreeMap::keys);
        let mut ids: Vec<ObjectId> = names.map(|name| ObjectId::clone(&object(name))).collect();
        ids.retain(|id| after.is_none_or(|after| order(id) > order(after)));
        ids.sort_unstable_by_key(order);
        ids.truncate(limit);
        ids
    }

    /// Describes the first difference between this state and `found`.
    pub fn difference(&self, found: &State) -> String {
        for (pg, objects) in &self.collections {
            let Some(found) = found.collections.get(pg) else {
                return format!("collection {pg} is missing");
            };
            for (name, object) in objects {
                let Some(found) = found.get(name) else { return format!("{pg}/{name} is missing") };
                if found.data.len() != object.data.len() {
                    let (found, expected) = (found.data.len(), object.data.len());
                    return format!("{pg}/{name} has {found} bytes instead of {expected}");
                }
                if let Some(at) = (0..found.data.len()).find(|at| found.data[*at] != object.data[*at]) {
                    return format!("{pg}/{name} differs at byte {at} of {}", object.data.len());
                }
                if found != object {
                    return format!("{pg}/{name} has other attributes or keys");
                }
            }
        }
        for (pg, journal) in &self.journals {
            if found.journals.get(pg) != Some(journal) {
                return format!("the journal of {pg} is {:?} instead of {journal:?}", found.journals.get(pg));
            }
        }
        "there is more than there should be".into()
    }

    pub fn apply(&mut self, transaction: &Transaction) {
        transaction.ops.iter().for_each(|op| self.apply_op(op));
    }

    fn edit(&mut self, pg: &PgId, object: &ObjectId) -> &mut Object {
        let objects = self.collections.get_mut(&pg.seed).expect("the collection exists");
        Arc::make_mut(objects.entry(object.name.clone()).or_default())
    }

    fn objects(&mut self, pg: &PgId) -> &mut BTreeMap<String, Arc<Object>> {
        self.collections.get_mut(&pg.seed).expect("the collection exists")
    }

    fn apply_op(&mut self, op: &Op) {
        match op {
            Op::SplitCollection { .. } => unreachable!("no history splits"),
            Op::CreateCollection(pg) => {
                self.collections.insert(pg.seed, BTreeMap::new());
            }
            Op::RemoveCollection(pg) => {
                self.collections.remove(&pg.seed);
                self.journals.remove(&pg.seed);
            }
            Op::Journal(pg, change) => {
                let journal = self.journals.entry(pg.seed).or_default();
                *journal = journal.after(change).expect("a change without a gap");
            }
            Op::Object(pg, object, edits) => edits.iter().for_each(|edit| self.apply_edit(pg, object, edit)),
        }
    }

    fn apply_edit(&mut self, pg: &PgId, object: &ObjectId, edit: &Edit) {
        match edit {
            Edit::Touch => {
                self.edit(pg, object);
            }
            Edit::Write { offset, data, .. } => put(&mut self.edit(pg, object).data, *offset, data),
            Edit::Dedupe { .. } => {}
            Edit::Zero { offset, len } => {
                put(&mut self.edit(pg, object).data, *offset, &vec![0; *len as usize]);
            }
            Edit::Truncate { size } => self.edit(pg, object).data.resize(*size as usize, 0),
            Edit::Remove => {
                self.objects(pg).remove(&object.name);
            }
            Edit::CloneRange { source, source_offset, len, target_offset } => {
                let data = &self.objects(pg)[&source.name].data;
                let (from, len) = ((*source_offset as usize).min(data.len()), *len as usize);
                let mut bytes = data[from..data.len().min(from + len)].to_vec();
                // The source reads as zeros after its end.
                bytes.resize(len, 0);
                put(&mut self.edit(pg, object).data, *target_offset, &bytes);
            }
            Edit::Clone { source } => {
                let mut copy = Object::clone(&self.objects(pg)[&source.name]);
                (copy.omap, copy.header) = Default::default();
                self.objects(pg).insert(object.name.clone(), Arc::new(copy));
            }
            Edit::Rename { target_pg, target } => {
                let moved = self.objects(pg).remove(&object.name).expect("the object exists");
                self.objects(target_pg).insert(target.name.clone(), moved);
            }
            Edit::SetXattrs(xattrs) => self.edit(pg, object).xattrs.extend(xattrs.iter().cloned()),
            Edit::RemoveXattr(name) => {
                self.edit(pg, object).xattrs.remove(name);
            }
            Edit::OmapSet(entries) => self.edit(pg, object).omap.extend(entries.iter().cloned()),
            Edit::OmapRemove(keys) => {
                let omap = &mut self.edit(pg, object).omap;
                keys.iter().for_each(|key| drop(omap.remove(key)));
            }
            Edit::OmapRemoveRange { first, end } => {
                self.edit(pg, object).omap.retain(|key, _| key < first || key >= end);
            }
            Edit::OmapClear => {
                let object = self.edit(pg, object);
                object.omap.clear();
                object.header = Bytes::new();
            }
            Edit::OmapSetHeader(header) => self.edit(pg, object).header = header.clone(),
        }
    }
}

/// Joins the edits of an object that follow each other.
pub fn grouped(single: Vec<Op>) -> Transaction {
    let mut ops = Vec::new();
    for op in single {
        match (ops.last_mut(), op) {
            (Some(Op::Object(last_pg, last, all)), Op::Object(pg, object, edits))
                if *last_pg == pg && *last == object =>
            {
                all.extend(edits);
            }
            (_, op) => ops.push(op),
        }
    }
    Transaction { ops }
}

/// Operation that stores the number of the transaction, for [`State::sequence`].
pub fn marker(sequence: usize) -> Op {
    let marker = (MARKER_ATTRIBUTE.to_owned(), Bytes::from(sequence.to_string()));
    Op::edit(pg(0), object(MARKER), Edit::SetXattrs(vec![marker]))
}

fn put(data: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let end = offset as usize + bytes.len();
    if data.len() < end {
        data.resize(end, 0);
    }
    data[offset as usize..end].copy_from_slice(bytes);
}

/// Reason why a store must reject a transaction, however much space it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    NoCollection,
    CollectionExists,
    CollectionNotEmpty,
    NoObject,
    ObjectExists,
    TooLarge,
    Checksums,
    JournalGap,
}

impl Refusal {
    pub fn of(error: &TransactionError) -> Option<Self> {
        Some(match error {
            TransactionError::NoCollection(_) => Refusal::NoCollection,
            TransactionError::CollectionExists(_) => Refusal::CollectionExists,
            TransactionError::CollectionNotEmpty(_) => Refusal::CollectionNotEmpty,
            TransactionError::NoObject { .. } => Refusal::NoObject,
            TransactionError::ObjectExists { .. } => Refusal::ObjectExists,
            TransactionError::TooLarge { .. } => Refusal::TooLarge,
            TransactionError::Checksums { .. } => Refusal::Checksums,
            TransactionError::JournalGap(_) => Refusal::JournalGap,
            _ => return None,
        })
    }
}

impl State {
    /// The state after a transaction, or the reason why it must be rejected.
    pub fn after(&self, transaction: &Transaction) -> Result<State, Refusal> {
        let mut state = self.clone();
        for op in &transaction.ops {
            let Op::Object(pg, object, edits) = op else {
                state.check(op)?;
                state.apply_op(op);
                continue;
            };
            for edit in edits {
                state.check_edit(pg, object, edit)?;
                state.apply_edit(pg, object, edit);
            }
        }
        Ok(state)
    }

    fn check(&self, op: &Op) -> Result<(), Refusal> {
        let collection = |pg: &PgId| self.collections.get(&pg.seed).ok_or(Refusal::NoCollection);
        match op {
            Op::SplitCollection { .. } => unreachable!("no history splits"),
            Op::CreateCollection(pg) => match collection(pg) {
                Ok(_) => Err(Refusal::CollectionExists),
                Err(_) => Ok(()),
            },
            Op::RemoveCollection(pg) => {
                if collection(pg)?.is_empty() {
                    Ok(())
                } else {
                    Err(Refusal::CollectionNotEmpty)
                }
            }
            Op::Journal(pg, change) => {
                collection(pg)?;
                let journal = self.journals.get(&pg.seed).cloned().unwrap_or_default();
                journal.after(change).map(drop).ok_or(Refusal::JournalGap)
            }
            Op::Object(..) => Ok(()),
        }
    }

    fn check_edit(&self, pg: &PgId, object: &ObjectId, edit: &Edit) -> Result<(), Refusal> {
        let collection = |pg: &PgId| self.collections.get(&pg.seed).ok_or(Refusal::NoCollection);
        let named = |object: &ObjectId| {
            let bytes = object.namespace.len() + object.key.len() + object.name.len();
            if bytes > NAME_BYTES_MAX { Err(Refusal::TooLarge) } else { Ok(()) }
        };
        let existing = |pg: &PgId, object: &ObjectId| {
            let objects = collection(pg)?;
            named(object)?;
            objects.get(&object.name).map(|_| ()).ok_or(Refusal::NoObject)
        };
        let open = |pg: &PgId, object: &ObjectId| collection(pg).and_then(|_| named(object));
        let within = |end: u64| if end > OBJECT_BYTES_MAX { Err(Refusal::TooLarge) } else { Ok(()) };
        match edit {
            Edit::Touch | Edit::SetXattrs(_) | Edit::OmapSet(_) => open(pg, object),
            Edit::OmapSetHeader(_) => open(pg, object),
            Edit::Write { offset, data, checksums } => {
                open(pg, object)?;
                within(offset.saturating_add(data.len() as u64))?;
                let Some(given) = checksums else { return Ok(()) };
                let blocks = data.chunks(BLOCK as usize);
                let is_whole = offset.is_multiple_of(BLOCK) && (data.len() as u64).is_multiple_of(BLOCK);
                if !is_whole || given.len() != blocks.len() {
                    return Err(Refusal::Checksums);
                }
                Ok(())
            }
            Edit::Zero { offset, len } => {
                open(pg, object)?;
                within(offset.saturating_add(*len))
            }
            Edit::Truncate { size } => {
                open(pg, object)?;
                within(*size)
            }
            Edit::CloneRange { source, source_offset, len, target_offset } => {
                existing(pg, source)?;
                open(pg, object)?;
                within(source_offset.saturating_add(*len))?;
                within(target_offset.saturating_add(*len))
            }
            Edit::Clone { source } => {
                existing(pg, source)?;
                named(object)
            }
            Edit::Rename { target_pg, target } => {
                existing(pg, object)?;
                let objects = collection(target_pg)?;
                named(target)?;
                if objects.contains_key(&target.name) { Err(Refusal::ObjectExists) } else { Ok(()) }
            }
            Edit::Remove
            | Edit::Dedupe { .. }
            | Edit::RemoveXattr(_)
            | Edit::OmapRemove(_)
            | Edit::OmapRemoveRange { .. }
            | Edit::OmapClear => existing(pg, object),
        }
    }
}

/// Parameters of generated histories.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Maximum size of an object, in bytes.
    pub object_bytes: u64,
    /// Number of different object names in each collection.
    pub objects: u64,
    /// Maximum number of blocks of a large write, in addition to 16.
    pub large_blocks: u64,
    /// Whether ranges are also cloned within an object and from beyond its end.
    pub odd_clones: bool,
    /// Approximate maximum of what a transaction puts into the log, in bytes. A store rejects a transaction
    /// that needs more than a quarter of its log.
    pub logged_bytes: u64,
}

/// Histories that are small enough to test every possible power cut.
pub const SMALL: Shape = Shape {
    object_bytes: 160 << 10,
    objects: 4,
    large_blocks: 16,
    odd_clones: false,
    // 128 KiB, less the space for descriptions.
    logged_bytes: 112 << 10,
};

/// Upper bound of the payload that an operation puts into the log, in bytes. Partial blocks and short ranges
/// of blocks are logged, and partly changed blocks are logged as a whole.
fn logged_bytes(op: &Op) -> u64 {
    match op {
        Op::Journal(_, change) => change.entries.iter().map(|entry| entry.len() as u64).sum(),
        _ => op.edits().iter().map(logged_for_edit).sum(),
    }
}

fn logged_for_edit(edit: &Edit) -> u64 {
    let entries = |lens: &mut dyn Iterator<Item = usize>| lens.sum::<usize>() as u64;
    match edit {
        Edit::Write { data, .. }
            if (data.len() as u64).is_multiple_of(BLOCK) && data.len() as u64 >= 16 * BLOCK =>
        {
            0
        }
        Edit::Write { data, .. } => data.len() as u64 + 2 * BLOCK,
        Edit::CloneRange { source_offset, len, target_offset, .. }
            if [source_offset, len, target_offset].iter().all(|at| at.is_multiple_of(BLOCK)) =>
        {
            0
        }
        Edit::CloneRange { len, .. } => len + 2 * BLOCK,
        Edit::Zero { .. } | Edit::Truncate { .. } => 2 * BLOCK,
        Edit::SetXattrs(xattrs) => entries(&mut xattrs.iter().map(|(name, value)| name.len() + value.len())),
        Edit::OmapSet(omap) => entries(&mut omap.iter().map(|(key, value)| key.len() + value.len())),
        Edit::OmapSetHeader(header) => header.len() as u64,
        _ => 0,
    }
}

/// Generates random transactions.
#[derive(Debug)]
pub struct Generator {
    rng: SplitMix64,
    shape: Shape,
}

impl Generator {
    pub fn new(seed: u64, shape: Shape) -> Self {
        Generator { rng: SplitMix64::new(seed), shape }
    }

    /// Transaction number `sequence` (from 1) of a history, valid in `state`.
    pub fn next(&mut self, state: &State, sequence: usize) -> Transaction {
        let mut ops = Vec::new();
        let mut room = self.shape.logged_bytes;
        let mut state = state.clone();
        if sequence == 1 {
            ops.extend([Op::CreateCollection(pg(0)), Op::CreateCollection(pg(1))]);
        }
        for _ in 0..if sequence == 1 { 0 } else { 1 + self.rng.below(4) } {
            let op = self.op(&state);
            let Some(left) = room.checked_sub(logged_bytes(&op)) else { continue };
            room = left;
            state.apply_op(&op);
            ops.push(op);
        }
        ops.push(marker(sequence));
        grouped(ops)
    }

    /// An operation that is valid in `state`, which has collections 0 and 1.
    pub fn op(&mut self, state: &State) -> Op {
        let at = self.rng.below(2) as u32;
        let target = object(&format!("object-{}", self.rng.below(self.shape.objects)));
        let existing = state.collections[&at]
            .keys()
            .filter(|name| *name != MARKER)
            .nth(self.rng.below(self.shape.objects) as usize);
        let pg_id = pg(at);
        match (self.rng.below(22), existing) {
            (0, Some(name)) => Op::edit(pg_id, object(name), Edit::Remove),
            (1, Some(name)) => Op::edit(pg_id, object(name), Edit::Truncate { size: self.position() }),
            (2, Some(name)) => {
                let object = object(name);
                let offset = self.position();
                Op::edit(
                    pg_id,
                    object,
                    Edit::Zero { offset, len: 1 + self.rng.below(self.shape.object_bytes - offset) },
                )
            }
            (3 | 4, Some(name)) => self.clone_range(state, at, name, target),
            (5, Some(name)) if *name != target.name => {
                Op::edit(pg_id, target, Edit::Clone { source: object(name) })
            }
            (6, Some(name)) if !state.collections[&(1 - at)].contains_key(&target.name) => {
                Op::edit(pg_id, object(name), Edit::Rename { target_pg: pg(1 - at), target })
            }
            (7, _) => {
                let count = 1 + self.rng.below(3);
                Op::edit(
                    pg_id,
                    target,
                    Edit::SetXattrs((0..count).map(|_| (self.name(), self.value())).collect()),
                )
            }
            (8, Some(name)) => Op::edit(pg_id, object(name), Edit::RemoveXattr(self.name())),
            (9 | 10, _) => {
                let count = 1 + self.rng.below(6);
                Op::edit(
                    pg_id,
                    target,
                    Edit::OmapSet((0..count).map(|_| (self.name().into(), self.value())).collect()),
                )
            }
            (11, Some(name)) => {
                Op::edit(pg_id, object(name), Edit::OmapRemove(vec![self.name().into(), self.name().into()]))
            }
            (12, Some(name)) => {
                let (mut first, mut end) = (self.name(), self.name());
                if first > end {
                    std::mem::swap(&mut first, &mut end);
                }
                Op::edit(pg_id, object(name), Edit::OmapRemoveRange { first: first.into(), end: end.into() })
            }
            (13, Some(name)) if self.rng.one_in(3) => Op::edit(pg_id, object(name), Edit::OmapClear),
            (13, _) => Op::edit(pg_id, target, Edit::OmapSetHeader(self.value())),
            (14, _) => Op::edit(pg_id, target, Edit::Touch),
            (15 | 16, _) => Op::Journal(pg_id, self.journal(state.journals.get(&at))),
            (17, Some(name)) => self.copy(state, at, name, target),
            (18, Some(name)) => {
                let first = self.rng.below(self.shape.object_bytes);
                let ranges = vec![(0, first), (first, self.rng.below(self.shape.object_bytes))];
                Op::edit(pg_id, object(name), Edit::Dedupe { like: target, ranges })
            }
            _ => self.write(pg_id, target),
        }
    }

    /// Adds entries at the end of a journal or in front of it, replaces some, or removes some at either end.
    fn journal(&mut self, before: Option<&Journal>) -> JournalChange {
        let none = Journal { first: 1_000, ..Journal::default() };
        let before = before.unwrap_or(&none);
        let (mut first, mut end) = (before.first, before.end());
        let entries: SmallVec<Bytes, 1> = (0..self.rng.below(4)).map(|_| self.value()).collect();
        let (count, some) = (entries.len() as u64, self.rng.below(1 + before.entries.len() as u64));
        let at = match self.rng.below(8) {
            0 if first >= count => {
                first -= count;
                first
            }
            1 => {
                end -= some;
                end += count;
                end - count
            }
            2 => {
                // Everything is replaced.
                (first, end) = (end, end + count);
                first
            }
            _ => {
                end += count;
                first += if self.rng.one_in(2) { some } else { 0 };
                end - count
            }
        };
        JournalChange { header: self.value(), first, end, at, entries }
    }

    fn write(&mut self, pg: PgId, object: ObjectKey) -> Op {
        let (offset, len) = match self.rng.below(6) {
            // A few whole blocks, like a random overwrite of a guest.
            0..3 => {
                let blocks = 1 + self.rng.below(3);
                (self.rng.below(self.shape.object_bytes / BLOCK - blocks) * BLOCK, blocks * BLOCK)
            }
            // Many blocks: the data goes to newly allocated blocks before its record.
            3 => {
                let blocks = 16 + self.rng.below(self.shape.large_blocks);
                (self.rng.below(self.shape.object_bytes / BLOCK - blocks) * BLOCK, blocks * BLOCK)
            }
            // Any range.
            _ => {
                let offset = self.position();
                (offset, 1 + self.rng.below((self.shape.object_bytes - offset).min(9000)))
            }
        };
        let mut data = vec![0; len as usize];
        data.chunks_mut(8)
            .for_each(|word| word.copy_from_slice(&self.rng.next_u64().to_le_bytes()[..word.len()]));
        let aligned = offset % BLOCK == 0 && len % BLOCK == 0;
        let checksums = (aligned && self.rng.one_in(2))
            .then(|| data.chunks(BLOCK as usize).map(crc32fast::hash).collect::<Vec<u32>>());
        Op::edit(pg, object, Edit::Write { offset, data: data.into(), checksums: checksums.map(Into::into) })
    }

    /// Writes blocks that another object has there, too, of which one may have changed.
    fn copy(&mut self, state: &State, at: u32, source: &str, object: ObjectKey) -> Op {
        let content = &state.collections[&at][source].data;
        let blocks = content.len() as u64 / BLOCK;
        if blocks == 0 {
            return Op::edit(pg(at), object, Edit::Touch);
        }
        let first = self.rng.below(blocks);
        let count = 1 + self.rng.below((blocks - first).min(6));
        let mut data = content[(first * BLOCK) as usize..((first + count) * BLOCK) as usize].to_vec();
        if self.rng.one_in(2) {
            data[(self.rng.below(count) * BLOCK) as usize] ^= 1;
        }
        Op::edit(pg(at), object, Edit::Write { offset: first * BLOCK, data: data.into(), checksums: None })
    }

    fn clone_range(&mut self, state: &State, at: u32, source: &str, target: ObjectKey) -> Op {
        let size = state.collections[&at][source].data.len() as u64;
        let odd = self.shape.odd_clones;
        if size == 0 || (source == target.name && !odd) {
            return Op::edit(pg(at), target, Edit::Touch);
        }
        // Sometimes clone from beyond the end of the source.
        let size = if odd && self.rng.one_in(8) { (2 * size).min(self.shape.object_bytes) } else { size };
        let (source_offset, len, target_offset) = if size >= BLOCK && !self.rng.one_in(3) {
            let first = self.rng.below(size / BLOCK);
            let blocks = 1 + self.rng.below(size / BLOCK - first);
            (
                first * BLOCK,
                blocks * BLOCK,
                self.rng.below((self.shape.object_bytes / BLOCK - blocks) + 1) * BLOCK,
            )
        } else {
            let offset = self.rng.below(size);
            let len = 1 + self.rng.below(size - offset);
            (offset, len, self.rng.below(self.shape.object_bytes - len + 1))
        };
        Op::edit(
            pg(at),
            target,
            Edit::CloneRange { source: object(source), source_offset, len, target_offset },
        )
    }

    fn position(&mut self) -> u64 {
        self.rng.below(self.shape.object_bytes)
    }

    fn name(&mut self) -> String {
        format!("key-{}", self.rng.below(6))
    }

    fn value(&mut self) -> Bytes {
        let len = self.rng.below(60) as usize;
        (0..len).map(|_| self.rng.next_u64() as u8).collect::<Vec<_>>().into()
    }
}
