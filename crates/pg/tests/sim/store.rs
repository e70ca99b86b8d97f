//! In-memory store. Transactions are visible at once and become durable later, in order. A crash loses the
//! others.

use bytes::Bytes;
use cairn_pg::{
    Base, Blob, CopyState, ListRange, LogEntry, ObjectKey, Patch, PersistedPg, PgTransaction, Piece,
    Progress, StoreChange, Version,
};
use cairn_types::SnapId;
use std::collections::{BTreeMap, VecDeque};

pub type Objects = BTreeMap<ObjectKey, (Version, Bytes)>;

#[derive(Clone, Default)]
pub struct State {
    pub objects: Objects,
    /// Received pieces of incomplete objects.
    pub partial: BTreeMap<ObjectKey, (Version, Vec<u8>)>,
    pub meta: Option<PersistedPg>,
}

#[derive(Default)]
pub struct Store {
    pub durable: State,
    pub view: State,
    pub pending: VecDeque<PgTransaction>,
    /// Whether reads see transactions that are not durable yet. The core must work either way.
    pub reads_see_pending: bool,
    /// Objects with a damaged block, until they are replaced as a whole, and the offset of that block.
    pub rotten: BTreeMap<ObjectKey, usize>,
    /// Whether damage shows as a read error of the device, and not as a wrong checksum.
    pub has_read_errors: bool,
    /// Whether the store is stuck: nothing becomes durable.
    pub is_stuck: bool,
}

/// Length of a block that can be damaged.
pub const BLOCK_BYTES: usize = 8;

/// In place of the offset of a damaged block: the whole object is damaged.
pub const WHOLE: usize = usize::MAX;

/// Every object begins with the newest snapshot when it was last written.
pub const SEQ_BYTES: usize = 8;

/// Newest snapshot when the object was last written.
pub fn seq_of(content: &[u8]) -> u64 {
    u64::from_be_bytes(content[..SEQ_BYTES].try_into().expect("eight bytes"))
}

/// Applies a change to an object's content. Payload: `S` (set), `A` (append) or `D` (delete), a value, and the
/// newest snapshot, eight bytes each.
pub fn change(content: Option<&Bytes>, payload: &Blob) -> Option<Bytes> {
    let (value, snap) = payload.meta[1..].split_at(8);
    let seq = content.map_or(0, |content| seq_of(content)).max(seq_of(snap)).to_be_bytes();
    match payload.meta[0] {
        b'S' => Some([&seq, value].concat().into()),
        b'A' => {
            let old: &[u8] = content.map_or(&[], |content| &content[SEQ_BYTES..]);
            Some([&seq, old, value].concat().into())
        }
        _ => None,
    }
}

impl State {
    fn apply(&mut self, txn: &PgTransaction) {
        for change_of in &txn.objects {
            match change_of {
                StoreChange::Apply { payload, objects } => {
                    let (object, version) = objects.last().expect("an object");
                    let content = self.objects.get(object).map(|(_, content)| content.clone());
                    if let [(clone, Some(version)), _] = &objects[..] {
                        let content = content.clone().expect("the preserved object is there");
                        self.objects.insert(clone.clone(), (*version, content));
                    }
                    match (change(content.as_ref(), payload), version) {
                        (Some(content), Some(version)) => {
                            self.objects.insert(object.clone(), (*version, content));
                        }
                        _ => drop(self.objects.remove(object)),
                    }
                }
                StoreChange::Restore { object, clone, version } => {
                    let (_, content) = self.objects.remove(clone).expect("the clone is there");
                    self.objects.insert(object.clone(), (*version, content));
                }
                StoreChange::Put { object, version, piece } => {
                    let new = || (*version, Vec::new());
                    let (of, mut content) = self.partial.remove(object).unwrap_or_else(new);
                    assert_eq!(
                        (of, &piece.from),
                        (*version, &Progress::Data(content.len() as u64)),
                        "{object}"
                    );
                    content.extend_from_slice(&piece.data.meta);
                    for base in &piece.bases {
                        let (at, shared) = (base.ranges[0].0 as usize, self.part(object, base));
                        content.splice(at..at, shared.expect("the base is there").iter().copied());
                    }
                    if piece.next.is_some() {
                        self.partial.insert(object.clone(), (of, content));
                    } else {
                        self.objects.insert(object.clone(), (of, content.into()));
                    }
                }
                StoreChange::Discard(object) => {
                    self.partial.remove(object).expect("there are pieces");
                }
                StoreChange::Relabel { object, version } => {
                    self.objects.get_mut(object).expect("the object is there").0 = *version;
                }
                StoreChange::Index(_) | StoreChange::SplitFrom(_) => {}
                StoreChange::Remove(object) => drop(self.objects.remove(object)),
            }
        }
        self.meta.get_or_insert_with(|| PersistedPg::new(txn.info.clone())).apply(txn);
    }

    /// Piece of an object from a position on. Pieces are small if steps are small, and end before a damaged
    /// block.
    fn piece(
        &self,
        object: &ObjectKey,
        from: &Progress,
        step_bytes: usize,
        damaged: Option<usize>,
    ) -> Option<(Version, Piece)> {
        let (version, content) = self.objects.get(object)?;
        let Progress::Data(begin) = *from else { panic!("{from:?}: there is no omap") };
        let len_max = if step_bytes < 1 << 20 { 8 } else { usize::MAX };
        let begin = begin as usize;
        let end = begin.saturating_add(len_max).min(content.len());
        let end = match damaged {
            Some(WHOLE) => return None,
            Some(block) if (block..block + BLOCK_BYTES).contains(&begin) => return None,
            Some(block) if begin < block => end.min(block),
            _ => end,
        };
        let next = (end < content.len()).then_some(Progress::Data(end as u64));
        Some((
            *version,
            Piece { from: from.clone(), next, data: content.slice(begin..end).into(), bases: Vec::new() },
        ))
    }

    /// Bytes that a base stands for, if the store has it.
    fn part(&self, object: &ObjectKey, base: &Base) -> Option<&[u8]> {
        let (version, content) = self.objects.get(&base.of(object))?;
        let (offset, len) = base.ranges[0];
        content.get(offset as usize..(offset + len) as usize).filter(|_| *version == base.version)
    }

    /// Leaves the first values of a piece to the next older clone, as far as it has the same.
    pub fn make_delta(&self, object: &ObjectKey, piece: &mut Piece) {
        let older =
            self.objects.range(..object).next_back().filter(|(older, _)| older.head() == object.head());
        let (Some((clone, (version, content))), &Progress::Data(from)) = (older, &piece.from) else { return };
        let offset = SEQ_BYTES.max(from as usize);
        let (seq, values) = piece.data.meta.split_at(offset - from as usize);
        let len = values.iter().zip(content.iter().skip(offset)).take_while(|(a, b)| a == b).count();
        if len > 0 {
            let ranges = vec![(offset as u64, len as u64)];
            piece.bases.push(Base { clone: clone.snap, version: *version, ranges, digest: 0 });
            piece.data.meta = [seq, &values[len..]].concat().into();
        }
    }

    pub fn list(&self, range: &ListRange) -> Vec<(ObjectKey, Version)> {
        let within = self.objects.iter().filter(|(key, _)| !range.begin.covers(key) && range.end.covers(key));
        within.take(range.limit).map(|(key, (version, _))| (key.clone(), *version)).collect()
    }
}

/// Leaves the values of a piece that precede the first changed one to the receiver's outdated head.
pub fn make_patch(patch: &Patch, piece: &mut Piece) {
    let Progress::Data(from) = piece.from else { return };
    let offset = from.max(SEQ_BYTES as u64);
    let (seq, values) = piece.data.meta.split_at((offset - from) as usize);
    let len =
        patch.dirty.first().map_or(u64::MAX, |(at, _)| at.saturating_sub(offset)).min(values.len() as u64);
    if len > 0 {
        piece.bases.push(Base {
            clone: SnapId::HEAD,
            version: patch.have,
            ranges: vec![(offset, len)],
            digest: 0,
        });
        piece.data.meta = [seq, &values[len as usize..]].concat().into();
    }
}

/// Object that a change replaces as a whole or removes.
fn replaced(change: &StoreChange) -> Option<&ObjectKey> {
    match change {
        StoreChange::Put { object, piece, .. } => piece.next.is_none().then_some(object),
        StoreChange::Remove(object) | StoreChange::Restore { object, .. } => Some(object),
        // A removed object is no longer unreadable.
        StoreChange::Apply { objects, .. } => {
            objects.last().filter(|(_, version)| version.is_none()).map(|(object, _)| object)
        }
        StoreChange::Discard(_)
        | StoreChange::Relabel { .. }
        | StoreChange::Index(_)
        | StoreChange::SplitFrom(_) => None,
    }
}

fn names_len(object: &ObjectKey) -> usize {
    object.namespace.len() + object.key.len() + object.name.len()
}

fn entry_bytes(entry: &LogEntry) -> usize {
    147 + names_len(&entry.object) + entry.result.len()
}

impl Store {
    /// Length of the record that a real store would write to its log for a transaction, bytes.
    pub fn record_bytes(&self, txn: &PgTransaction) -> usize {
        let objects = txn.objects.iter().map(|change| match change {
            StoreChange::Apply { payload: data, .. } | StoreChange::Put { piece: Piece { data, .. }, .. } => {
                300 + data.meta.len()
            }
            StoreChange::Remove(object) | StoreChange::Discard(object) => 145 + names_len(object),
            StoreChange::Relabel { .. }
            | StoreChange::Restore { .. }
            | StoreChange::Index(_)
            | StoreChange::SplitFrom(_) => 300,
        });
        let log = &txn.log;
        let older = log.prepend.iter().flat_map(|(_, older)| older);
        let entries = log.append.iter().chain(older).map(entry_bytes);
        let missing = txn.missing.iter().map(|(object, item)| match item {
            Some(item) => 147 + 2 * names_len(object) + item.undone.iter().map(entry_bytes).sum::<usize>(),
            None => 62 + names_len(object),
        });
        let old = self.view.meta.iter().flat_map(|meta| meta.log.iter());
        let gone = old.filter(|entry| {
            log.reset_to.is_some()
                || log.trim_to.is_some_and(|to| entry.version <= to)
                || log.rewind_to.is_some_and(|to| entry.version > to)
        });
        let kept = txn.requests.keep.iter().map(|kept| 130 + kept.result.as_ref().map_or(0, Bytes::len));
        let dropped = gone.count() + txn.requests.drop.len();
        objects.chain(entries).chain(missing).chain(kept).sum::<usize>() + 29 * dropped
    }

    /// State that reads see.
    pub fn readable(&self) -> &State {
        if self.reads_see_pending { &self.view } else { &self.durable }
    }

    pub fn submit(&mut self, txn: PgTransaction) {
        self.view.apply(&txn);
        self.pending.push_back(txn);
    }

    /// Makes the oldest `count` transactions durable.
    pub fn harden(&mut self, count: usize) {
        let count = if self.is_stuck { 0 } else { count };
        for txn in self.pending.drain(..count) {
            for change in &txn.objects {
                if let Some(object) = replaced(change) {
                    self.rotten.remove(object);
                }
                if let StoreChange::Restore { clone, .. } = change {
                    self.rotten.remove(clone);
                }
            }
            self.durable.apply(&txn);
        }
    }

    /// Returns whether a pending transaction replaces or adds a version of an object.
    pub fn is_changing(&self, head: &ObjectKey) -> bool {
        let changed = |change: &StoreChange| match change {
            StoreChange::Apply { objects, .. } => objects.iter().any(|(object, _)| object.head() == *head),
            change => replaced(change).is_some_and(|object| object.head() == *head),
        };
        self.pending.iter().any(|txn| txn.objects.iter().any(changed))
    }

    /// Returns whether an execution cannot read the object. While a replacement is pending, executions wait
    /// for it instead.
    pub fn is_rotten(&self, object: &ObjectKey) -> bool {
        let replaces = |change: &StoreChange| {
            replaced(change) == Some(object)
                || matches!(change, StoreChange::Restore { clone, .. } if clone == object)
        };
        self.rotten.contains_key(object) && !self.pending.iter().any(|txn| txn.objects.iter().any(replaces))
    }

    /// Reads a piece of an object for another copy.
    /// Lost parts keep their content here, so that the model need not know of them.
    pub fn piece(
        &self,
        object: &ObjectKey,
        from: &Progress,
        step_bytes: usize,
        lost: &[(u64, u64)],
    ) -> Option<(Version, Piece)> {
        let is_lost = |block: &usize| lost.iter().any(|(at, len)| (*at..at + len).contains(&(*block as u64)));
        let damaged = self.rotten.get(object).copied().filter(|block| !is_lost(block));
        self.readable().piece(object, from, step_bytes, damaged)
    }

    /// Returns whether a base is there and intact.
    pub fn has_base(&self, object: &ObjectKey, base: &Base) -> bool {
        self.readable().part(object, base).is_some() && !self.rotten.contains_key(&base.of(object))
    }

    /// Reads an object completely for a scrub.
    pub fn scrub(&self, object: &ObjectKey) -> CopyState {
        let Some((version, content)) = self.readable().objects.get(object) else { return CopyState::Absent };
        let damaged = self.rotten.get(object).map(|block| match *block {
            WHOLE => (0, content.len() as u64),
            block => (block as u64, BLOCK_BYTES as u64),
        });
        let digest =
            content.iter().fold(7_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add((*byte).into()));
        let digest = if damaged.is_some() && self.has_read_errors { CopyState::READ_ERROR } else { digest };
        let (version, len) = (*version, content.len() as u64);
        CopyState::Read { version, len, digest, damaged: damaged.into_iter().collect(), has_lost: false }
    }

    /// Simulates a power loss after `survive` of the pending transactions have become durable.
    pub fn crash(&mut self, survive: usize) {
        self.harden(survive.min(self.pending.len()));
        self.pending.clear();
        self.view = self.durable.clone();
    }

    pub fn remove(&mut self) {
        *self = Store { reads_see_pending: self.reads_see_pending, ..Store::default() };
    }
}
