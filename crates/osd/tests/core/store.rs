//! In-memory store. Writes become visible at once or when they are durable, and become durable later, in
//! order. A crash loses the others.

use bytes::Bytes;
use cairn_osd::core::{Effect, LOG_BYTES_MIN, Query, QueryAnswer, Superblock};
use cairn_osd::object::{
    Changes, LOST_XATTR, OWN_POOL, ObjectState, PieceLimit, ReadNeeded, ReadResult, Shared, VERSION_XATTR,
    apply, decode_version, encode_version, note_lost, pack, partial_object, restore, unpack,
};
use cairn_osd::persist::{CloneStore, clone_index, find_clones, sizes};
use cairn_pg::{
    Base, CopyState, ListRange, ObjectKey, PersistedPg, PgTransaction, Piece, Progress, StoreChange, Version,
};
use cairn_store::limits::record_bytes_max;
use cairn_store::{Edit, Op, ReadData, ReadError, Stat, StoreError, Transaction};
use cairn_types::{Epoch, ObjectId, OsdMap, OsdMapIncremental, PgId, SnapId, subtract};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Object {
    pub data: Vec<u8>,
    pub xattrs: BTreeMap<String, Bytes>,
    pub omap: BTreeMap<Bytes, Bytes>,
    pub header: Bytes,
    /// Offset of a damaged block.
    pub damaged_at: Option<u64>,
}

impl Object {
    /// Returns whether a part of the data cannot be read.
    fn is_damaged(&self, offset: u64, len: u64) -> bool {
        self.damaged_at.is_some_and(|at| at < offset.saturating_add(len) && offset < at + 4096)
    }

    pub fn version(&self) -> Version {
        decode_version(&self.xattrs[VERSION_XATTR]).expect("a version")
    }

    pub fn stat(&self) -> Stat {
        let (size, xattrs) = (self.data.len() as u64, self.xattrs.clone());
        Stat { size, xattrs, has_omap: !self.omap.is_empty(), omap_header: self.header.clone() }
    }

    fn read(&self, offset: u64, len: u64) -> ReadData {
        let end =
            (offset.saturating_add(len)).min(self.data.len() as u64).max(offset.min(self.data.len() as u64));
        let data = Bytes::copy_from_slice(&self.data[offset.min(end) as usize..end as usize]);
        let sum = |block: &[u8]| {
            let mut whole = block.to_vec();
            whole.resize(4096, 0);
            crc32fast::hash(&whole)
        };
        let is_aligned = offset.is_multiple_of(4096);
        let checksums = if is_aligned { data.chunks(4096).map(sum).collect() } else { Vec::new() };
        ReadData { data, checksums }
    }
}

#[derive(Clone, Default)]
pub struct Group {
    pub meta: Option<PersistedPg>,
    pub objects: BTreeMap<ObjectKey, Object>,
    /// The object of the clone index, if there is one. It differs between replicas.
    pub index: BTreeMap<ObjectKey, Object>,
}

thread_local! {
    /// Names, keys and attributes that searches for clones have read, in all stores.
    pub static VISITS: Cell<usize> = const { Cell::new(0) };
}

fn visit() {
    VISITS.set(VISITS.get() + 1);
}

impl CloneStore for &Group {
    fn list(&mut self, _: PgId, after: Option<&ObjectId>, limit: usize) -> Result<Vec<ObjectId>, StoreError> {
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(ObjectKey::new(after.clone())));
        let found = self.objects.range((from, Bound::Unbounded)).take(limit).inspect(|_| visit());
        Ok(found.map(|(object, _)| ObjectId::clone(object)).collect())
    }

    fn stat(&mut self, pg: PgId, object: &ObjectId) -> Result<Stat, ReadError> {
        visit();
        let key = ObjectKey::new(object.clone());
        let found = self.objects.get(&key).or(self.index.get(&key));
        found.map(Object::stat).ok_or_else(|| ReadError::NoObject { pg, object: Box::new(object.clone()) })
    }

    fn index_keys(&mut self, _: PgId, after: &[u8], limit: usize) -> Result<Vec<Bytes>, ReadError> {
        let keys = self.index[&clone_index::object()].omap.keys().filter(|key| &key[..] > after);
        Ok(keys.take(limit).inspect(|_| visit()).cloned().collect())
    }
}

impl Group {
    /// Answers a read of a version of an object.
    pub fn supply(&self, object: &ObjectKey, need: &ReadNeeded) -> ReadResult {
        match need {
            ReadNeeded::Version { snap } => version(self, object, *snap),
            ReadNeeded::Changes { from, to } => {
                let version = |snap: SnapId| {
                    self.objects.get(&ObjectKey::new(ObjectId { snap, ..ObjectId::clone(object) }))
                };
                ReadResult::Changes(changes(from.and_then(version), to.and_then(version)))
            }
            &ReadNeeded::Sample { at, offset, len } => {
                let version = ObjectKey::new(ObjectId { snap: at, ..ObjectId::clone(object) });
                supply(self.objects.get(&version), &ReadNeeded::Data { offset, len })
            }
            need => supply(self.objects.get(object), need),
        }
    }
}

#[derive(Clone)]
pub struct State {
    pub superblock: Superblock,
    pub fulls: BTreeMap<Epoch, Arc<OsdMap>>,
    pub increments: BTreeMap<Epoch, OsdMapIncremental>,
    pub groups: BTreeMap<PgId, Group>,
}

#[derive(Clone)]
pub enum Write {
    Group(PgId, Box<PgTransaction>),
    Remove(PgId),
    Maps { full: Option<Arc<OsdMap>>, increments: Vec<OsdMapIncremental>, remove_before: Option<Epoch> },
    Superblock(Superblock),
}

impl Write {
    /// Length of the objects' data in the write, bytes.
    pub fn data_len(&self) -> u64 {
        let Write::Group(_, txn) = self else { return 0 };
        let len = |change: &StoreChange| match change {
            StoreChange::Apply { payload: data, .. } | StoreChange::Put { piece: Piece { data, .. }, .. } => {
                data.data.len()
            }
            _ => 0,
        };
        txn.objects.iter().map(len).sum::<usize>() as u64
    }
}

pub struct Store {
    pub durable: State,
    pub view: State,
    pub pending: VecDeque<Write>,
    /// Whether queries see writes that are not durable yet. The core must work either way.
    pub reads_see_pending: bool,
    /// Bytes of objects' data that were submitted.
    pub written_bytes: u64,
}

impl State {
    /// Copy of the state without the maps.
    pub fn without_maps(&self) -> State {
        let (fulls, increments) = Default::default();
        State { superblock: self.superblock, fulls, increments, groups: self.groups.clone() }
    }

    /// Copy of the state with only one group.
    pub fn only(&self, pgid: PgId) -> State {
        let (fulls, increments) = Default::default();
        let group = self.groups.get(&pgid).cloned().unwrap_or_default();
        State { superblock: self.superblock, fulls, increments, groups: BTreeMap::from([(pgid, group)]) }
    }

    pub fn apply(&mut self, write: &Write) {
        match write {
            Write::Superblock(superblock) => self.superblock = *superblock,
            Write::Remove(pgid) => drop(self.groups.remove(pgid)),
            Write::Maps { full, increments, remove_before } => {
                self.fulls.extend(full.iter().map(|full| (full.epoch, Arc::clone(full))));
                self.increments.extend(increments.iter().map(|change| (change.epoch, change.clone())));
                if let Some(first) = remove_before {
                    assert!(self.fulls.contains_key(first), "a whole map to begin with");
                    let old = self.increments.range(..=first).take(cairn_osd::core::KEEP_MAPS_STEP).last();
                    let is_done = old.is_none_or(|(last, _)| {
                        self.increments.range(last.next()..first.next()).count() == 0
                    });
                    let until = if is_done { *first } else { *old.unwrap().0 };
                    self.fulls = self.fulls.split_off(&until);
                    self.increments = self.increments.split_off(&until.next());
                }
            }
            Write::Group(pgid, txn) => {
                for change in &txn.objects {
                    if let StoreChange::SplitFrom(parent) = change {
                        let mut objects = self.groups.entry(*parent).or_default().objects.clone();
                        objects.retain(|object, _| pgid.contains(txn.info.split_bits, object.hash));
                        self.groups.entry(*pgid).or_default().objects = objects;
                    }
                }
                let group = self.groups.entry(*pgid).or_default();
                let mut changes = Transaction::default();
                for change in &txn.objects {
                    match change {
                        StoreChange::Apply { payload, objects } => {
                            apply(payload, *pgid, objects, &mut changes).expect("a change");
                        }
                        StoreChange::Restore { object, clone, version } => {
                            restore(*pgid, object, clone, *version, &mut changes.ops);
                        }
                        StoreChange::Put { object, version, piece } => {
                            unpack(piece, *pgid, object, *version, &mut changes).expect("an object");
                        }
                        StoreChange::Index(change) => {
                            operate(&mut group.index, clone_index::operation(*pgid, change))
                        }
                        StoreChange::SplitFrom(_) => {}
                        StoreChange::Discard(object) => {
                            changes.ops.push(Op::edit(*pgid, partial_object(object), Edit::Remove));
                        }
                        StoreChange::Relabel { object, version } => {
                            let version = (VERSION_XATTR.to_owned(), encode_version(*version));
                            changes.ops.push(Op::edit(*pgid, object.clone(), Edit::SetXattrs(vec![version])));
                        }
                        StoreChange::Remove(object) => {
                            if group.objects.contains_key(object) {
                                changes.ops.push(Op::edit(*pgid, object.clone(), Edit::Remove));
                            }
                        }
                    }
                    if let Some(size) = changes.record_size() {
                        let max = record_bytes_max(LOG_BYTES_MIN);
                        assert!(size.at_most(max) <= max, "a store takes it");
                    }
                    for op in changes.ops.drain(..) {
                        operate(&mut group.objects, op);
                    }
                }
                group.meta.get_or_insert_with(|| PersistedPg::new(txn.info.clone())).apply(txn);
            }
        }
    }

    /// Stored maps as a start reads them.
    pub fn maps(&self) -> Option<(OsdMap, Vec<OsdMapIncremental>)> {
        let (first, full) = self.fulls.first_key_value()?;
        let changes = self.increments.range(first.next()..).map(|(_, change)| change.clone());
        Some(((**full).clone(), changes.collect()))
    }
}

/// The object, created if it does not exist.
fn at(objects: &mut BTreeMap<ObjectKey, Object>, object: ObjectKey) -> &mut Object {
    objects.entry(object).or_default()
}

pub fn operate(objects: &mut BTreeMap<ObjectKey, Object>, op: Op) {
    let Op::Object(_, object, edits) = op else { panic!("not an operation of this test's: {op:?}") };
    edits.into_iter().for_each(|edit| apply_edit(objects, object.clone(), edit));
}

fn apply_edit(objects: &mut BTreeMap<ObjectKey, Object>, object: ObjectKey, edit: Edit) {
    match edit {
        Edit::Touch => {
            at(objects, object);
        }
        Edit::Write { offset, data, .. } => {
            let bytes = &mut at(objects, object).data;
            let end = offset as usize + data.len();
            bytes.resize(bytes.len().max(end), 0);
            bytes[offset as usize..end].copy_from_slice(&data);
        }
        Edit::Zero { offset, len } => {
            let bytes = &mut at(objects, object).data;
            let end = (offset + len) as usize;
            bytes.resize(bytes.len().max(end), 0);
            bytes[offset as usize..end].fill(0);
        }
        Edit::Truncate { size } => at(objects, object).data.resize(size as usize, 0),
        Edit::Dedupe { .. } => {}
        Edit::CloneRange { source, source_offset, len, target_offset } => {
            let source = objects.get(&source).expect("what is shared is there");
            let mut data = source.read(source_offset, len).data.to_vec();
            data.resize(len as usize, 0);
            apply_edit(
                objects,
                object,
                Edit::Write { offset: target_offset, data: data.into(), checksums: None },
            );
        }
        Edit::Remove => {
            objects.remove(&object).expect("what is removed is there");
        }
        Edit::Clone { source } => {
            let (omap, header) = Default::default();
            let copy =
                Object { omap, header, ..objects.get(&source).expect("what is cloned is there").clone() };
            objects.insert(object, copy);
        }
        Edit::Rename { target, .. } => {
            let object = objects.remove(&object).expect("what is renamed is there");
            assert!(objects.insert(target, object).is_none());
        }
        Edit::SetXattrs(xattrs) => at(objects, object).xattrs.extend(xattrs),
        Edit::RemoveXattr(name) => drop(at(objects, object).xattrs.remove(&name)),
        Edit::OmapSet(entries) => at(objects, object).omap.extend(entries),
        Edit::OmapRemove(keys) => at(objects, object).omap.retain(|key, _| !keys.contains(key)),
        Edit::OmapRemoveRange { first, end } => {
            at(objects, object).omap.retain(|key, _| *key < first || *key >= end);
        }
        Edit::OmapClear => {
            let object = at(objects, object);
            object.omap.clear();
            object.header = Bytes::new();
        }
        Edit::OmapSetHeader(header) => at(objects, object).header = header,
    }
}

impl Store {
    pub fn new(superblock: Superblock, reads_see_pending: bool) -> Store {
        let (fulls, increments, groups) = Default::default();
        let state = State { superblock, fulls, increments, groups };
        Store {
            durable: state.clone(),
            view: state,
            pending: VecDeque::new(),
            reads_see_pending,
            written_bytes: 0,
        }
    }

    fn readable(&self) -> &State {
        if self.reads_see_pending { &self.view } else { &self.durable }
    }

    pub fn submit(&mut self, write: Write) {
        self.view.apply(&write);
        self.written_bytes += write.data_len();
        self.pending.push_back(write);
    }

    /// Makes the oldest pending write durable.
    pub fn harden(&mut self) -> Option<Write> {
        let write = self.pending.pop_front()?;
        self.durable.apply(&write);
        Some(write)
    }

    /// Simulates a power loss after `survive` of the pending writes have become durable.
    pub fn crash(&mut self, survive: usize) {
        for _ in 0..survive {
            self.harden();
        }
        self.pending.clear();
        self.view = self.durable.clone();
    }

    pub fn query(&self, pgid: PgId, query: &Query) -> QueryAnswer {
        self.readable().query(pgid, query)
    }
}

impl State {
    pub fn query(&self, pgid: PgId, query: &Query) -> QueryAnswer {
        let empty = Group::default();
        let group = self.groups.get(&pgid).unwrap_or(&empty);
        match query {
            Query::Reads { object, needed } => {
                QueryAnswer::Reads(needed.iter().map(|need| group.supply(object, need)).collect())
            }
            Query::Object { object, from, step_bytes, lost } => {
                let object = group.objects.get(object);
                let piece =
                    |object: &Object| Some((object.version(), piece(object, from, *step_bytes, lost, None)?));
                QueryAnswer::Object(object.and_then(piece))
            }
            Query::Delta { object, from, step_bytes, patch: Some(patch) }
                if group
                    .objects
                    .get(object)
                    .is_some_and(|own| !subtract(&[(0, own.data.len() as u64)], &patch.dirty).is_empty()) =>
            {
                let older = Some(Older::Head(patch));
                let piece = |own: &Object| Some((own.version(), piece(own, from, *step_bytes, &[], older)?));
                QueryAnswer::Object(group.objects.get(object).and_then(piece))
            }
            Query::Delta { object, from, step_bytes, .. } => {
                let mut older = group.objects.range(..object).rev();
                let older = older
                    .find(|(key, _)| key.head() == object.head())
                    .map(|(key, older)| Older::Clone(key.snap, older));
                let piece = |own: &Object| Some((own.version(), piece(own, from, *step_bytes, &[], older)?));
                QueryAnswer::Object(group.objects.get(object).and_then(piece))
            }
            Query::Bases { object, bases, reads_data } => {
                let is_usable = |base: &Base| {
                    group.objects.get(&base.of(object)).is_some_and(|clone| {
                        clone.version() == base.version && !(*reads_data && clone.damaged_at.is_some())
                    })
                };
                QueryAnswer::Bases { are_usable: bases.iter().all(is_usable) }
            }
            Query::Clones { search, removed } => {
                QueryAnswer::Clones(find_clones(&mut &*group, pgid, search, removed).expect("it never fails"))
            }
            // This store has no shelves.
            Query::Coding(_) => QueryAnswer::Damaged,
            Query::Sizes { after } => {
                QueryAnswer::Sizes(sizes(&mut &*group, pgid, after).expect("it never fails"))
            }
            Query::List { range } => QueryAnswer::Listed(list(group, range)),
            Query::Scrub { object } => QueryAnswer::Scrubbed(scrub(group.objects.get(object))),
        }
    }
}

fn scrub(object: Option<&Object>) -> CopyState {
    let Some(object) = object else { return CopyState::Absent };
    let mut text = format!("{:?}{:?}{:?}", object.data, object.omap, object.header);
    for (name, value) in object.xattrs.iter().filter(|(name, _)| *name != VERSION_XATTR) {
        text += &format!("{name}{value:?}");
    }
    let (version, len, digest) =
        (object.version(), object.data.len() as u64, crc32fast::hash(text.as_bytes()));
    let damaged = object.damaged_at.map(|at| (at, len.saturating_sub(at).min(4096))).into_iter().collect();
    let has_lost = object.xattrs.contains_key(LOST_XATTR);
    CopyState::Read { version, len, digest, damaged, has_lost }
}

/// Differences between two versions of an object, in blocks.
fn changes(from: Option<&Object>, to: Option<&Object>) -> Changes {
    const BLOCK: usize = 4096;
    let bytes = |object: Option<&Object>| object.map_or_else(Vec::new, |object| object.data.clone());
    let (before, now) = (bytes(from), bytes(to));
    let blocks = now.chunks(BLOCK).enumerate();
    let changed = blocks.filter(|(n, block)| before.chunks(BLOCK).nth(*n) != Some(*block));
    let data = changed.map(|(n, block)| ((n * BLOCK) as u64, block.len() as u64)).collect();
    let cut = before.len().saturating_sub(now.len()) as u64;
    Changes { data, zeros: (cut > 0).then_some((now.len() as u64, cut)).into_iter().collect() }
}

/// What the receiver of a delta has.
#[derive(Clone, Copy)]
enum Older<'a> {
    Clone(SnapId, &'a Object),
    Head(&'a cairn_pg::Patch),
}

/// Piece of an object, which ends before a damaged block. Blocks that are equal in `older` count as shared.
fn piece(
    object: &Object,
    from: &Progress,
    step_bytes: usize,
    lost: &[(u64, u64)],
    older: Option<Older<'_>>,
) -> Option<Piece> {
    let mut stat = object.stat();
    if !lost.is_empty() {
        note_lost(&mut stat, lost).ok()?;
    }
    let mut room = PieceLimit::new(&stat, from, step_bytes);
    let (mut extents, mut omap, mut next) = (Vec::new(), Vec::new(), None);
    let mut after = Bytes::new();
    match from {
        Progress::Data(offset) => {
            let mut left = (object.data.len() as u64).saturating_sub(*offset);
            let is_lost = |at: &u64| lost.iter().any(|(from, len)| (*from..from + len).contains(at));
            let damaged_at = object.damaged_at.filter(|at| object.is_damaged(*offset, left) && !is_lost(at));
            if let Some(at) = damaged_at {
                left = at.checked_sub(*offset).filter(|left| *left > 0)?;
            }
            let all: Vec<(u64, u64)> = (left > 0).then_some((*offset, left)).into_iter().collect();
            let (first, rest) = room.extents(&subtract(&all, lost));
            (extents, next) = (first, rest.or(damaged_at).map(Progress::Data));
        }
        Progress::Omap(last) => after = last.clone(),
    }
    let entries = object.omap.iter().filter(|(key, _)| **key > after);
    for (key, value) in entries.take_while(|_| next.is_none()).collect::<Vec<_>>() {
        if !room.takes_entry(key, value) {
            next = Some(Progress::Omap(omap.last().map_or(after, |(key, _): &(Bytes, Bytes)| key.clone())));
            break;
        }
        omap.push((key.clone(), value.clone()));
    }
    let mut bases = Vec::new();
    if let Some(older) = older {
        let (clone, version) = match older {
            Older::Clone(clone, older) => (clone, older.version()),
            Older::Head(patch) => (SnapId::HEAD, patch.have),
        };
        let blocks = extents.iter().flat_map(|(at, len)| at.div_ceil(4096)..(at + len) / 4096);
        let is_equal = |(at, len): &(u64, u64)| match older {
            Older::Clone(_, older) => object.read(*at, *len).data == older.read(*at, *len).data,
            Older::Head(patch) => subtract(&[(*at, *len)], &patch.dirty) == [(*at, *len)],
        };
        let ranges: Vec<_> = blocks.map(|block| (block * 4096, 4096)).filter(is_equal).collect();
        extents = subtract(&extents, &ranges);
        bases.extend((!ranges.is_empty()).then_some(Base { clone, version, ranges, digest: 0 }));
    }
    let reads: Vec<ReadData> = extents.iter().map(|(at, len)| object.read(*at, *len)).collect();
    let data = pack(&stat, from, &extents, &reads, &omap, &Shared::default()).expect("it does not change");
    Some(Piece { from: from.clone(), next, data, bases })
}

/// Oldest version of an object that may show it as it was at a snapshot.
fn version(group: &Group, head: &ObjectKey, snap: SnapId) -> ReadResult {
    let first = ObjectKey::new(ObjectId { snap, ..ObjectId::clone(head) });
    // A client may name a snapshot beyond the head.
    let last = head.head();
    let mut versions = group
        .objects
        .range(&first..)
        .take_while(|(key, _)| **key <= last)
        .filter(|(key, _)| key.pool == head.pool);
    let found = versions.next();
    let at = found.map_or(SnapId::HEAD, |(key, _)| key.snap);
    ObjectState::from_stored(found.map(|(_, object)| object.stat()))
        .map_or(ReadResult::UnreadableVersion { at }, |state| ReadResult::Version { at, state })
}

fn supply(object: Option<&Object>, need: &ReadNeeded) -> ReadResult {
    match need {
        ReadNeeded::Version { .. } | ReadNeeded::Changes { .. } | ReadNeeded::Sample { .. } => {
            ReadResult::Unreadable
        }
        ReadNeeded::Attrs => {
            // As the real store's answers: a hostile peer may have stored it.
            ObjectState::from_stored(object.map(Object::stat))
                .map_or(ReadResult::Unreadable, ReadResult::Attrs)
        }
        ReadNeeded::Data { offset, len } if object.is_some_and(|object| object.is_damaged(*offset, *len)) => {
            ReadResult::Unreadable
        }
        ReadNeeded::Data { offset, len } => {
            ReadResult::Data(object.map_or(Object::default().read(0, 0), |object| object.read(*offset, *len)))
        }
        ReadNeeded::Intact { offset } if object.is_some_and(|object| object.is_damaged(*offset, 1)) => {
            ReadResult::Unreadable
        }
        ReadNeeded::Intact { .. } => ReadResult::Intact,
        ReadNeeded::Extents { offset, len } => {
            let end = object.map_or(0, |object| object.data.len() as u64).min(offset + len);
            ReadResult::Extents((end > *offset).then(|| (*offset, end - offset)).into_iter().collect())
        }
        ReadNeeded::OmapKeys(keys) => {
            let entry = |key: &Bytes| Some((key.clone(), object?.omap.get(key)?.clone()));
            ReadResult::OmapKeys(keys.iter().filter_map(entry).collect())
        }
        ReadNeeded::OmapRange { after, prefix, max } => {
            let all = object.into_iter().flat_map(|object| &object.omap);
            let all = all.filter(|(key, _)| (after.is_empty() || *key > after) && key.starts_with(prefix));
            let mut entries: Vec<_> =
                all.map(|(k, v)| (k.clone(), v.clone())).take(*max as usize + 1).collect();
            let more = entries.len() > *max as usize;
            entries.truncate(*max as usize);
            ReadResult::OmapRange { entries, more }
        }
    }
}

fn list(group: &Group, range: &ListRange) -> Vec<(ObjectKey, Version)> {
    let within = group.objects.iter().filter(|(key, _)| key.pool != OWN_POOL);
    let within = within.filter(|(key, _)| !range.begin.covers(key) && range.end.covers(key));
    let all = within.map(|(key, object)| (key.clone(), object.version()));
    all.take(range.limit).collect()
}

/// Write that an effect requests, or the effect itself.
pub fn write_of(effect: Effect) -> Result<Write, Box<Effect>> {
    match effect {
        Effect::Persist { pgid, txn, .. } => Ok(Write::Group(pgid, Box::new(txn))),
        Effect::PersistWrite(write) => Ok(Write::Group(write.pgid, Box::new(write.into()))),
        Effect::RemovePg { pgid } => Ok(Write::Remove(pgid)),
        Effect::KeepMaps { full, increments, remove_before } => {
            Ok(Write::Maps { full, increments, remove_before })
        }
        Effect::SaveSuperblock(superblock) => Ok(Write::Superblock(superblock)),
        other => Err(Box::new(other)),
    }
}
