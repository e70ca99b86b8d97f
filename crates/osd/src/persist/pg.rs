//! State of a group. Its log and info are in the journal of the group's collection; what changes seldom is in
//! omap entries of one object there.

use super::{FormError, JournalValues, OWN_POOL, PersistError, clone_index, form};
use crate::core::LoggedWrite;
use crate::object::{
    BadChange, VERSION_XATTR, apply, encode_version, partial_object, remove, restore, unpack,
};
use crate::object::{INFO_XATTR, version_array, whole_block_sums};
use bytes::{BufMut, Bytes};
use cairn_pg::{
    KeptRequest, LogChange, LogEntry, MissingItem, MissingSet, ObjectKey, PastIntervals, PersistedPg, PgInfo,
    PgLog, PgTransaction, RequestMemory, StoreChange, Version,
};
use cairn_store::{Edit, Engine, JournalChange, Op, ReadError, Transaction};
use cairn_store::{FastWrite, JournalAppend};
use cairn_types::{Epoch, ObjectId, PgId, SnapId};
use serde::Serialize;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Keys of the past intervals and the time of forgotten requests; and the first byte of the keys of remembered
/// requests, missing objects, and partly received objects.
const FORGOTTEN: &[u8] = b"f";
const REQUEST: u8 = b'k';
const PAST: &[u8] = b"p";
const MISSING: u8 = b'q';
const PARTIAL: u8 = b't';

/// Omap entries read at once during a start.
const LOAD_STEP: usize = 4096;
/// Bytes of log entries read at once during a start.
const LOAD_BYTES: usize = 1 << 20;

/// Number of the first entry of a new group's journal. Older entries can be put in front of it.
const FIRST_NUMBER: u64 = 1 << 32;

/// Object that holds a group's state. It is the first in its collection, under a pool id that no client's
/// object has.
pub fn meta_object() -> ObjectKey {
    ObjectKey::new(ObjectId {
        pool: OWN_POOL,
        hash: 0,
        namespace: String::new(),
        key: String::new(),
        name: "group".into(),
        snap: SnapId::HEAD,
    })
}

/// Bytes of a long list that one transaction may hold, by the length of the store's log. The store accepts a
/// quarter of its log, at most 4 MiB. A quarter of that leaves space for the rest of the transaction, and for
/// an entry that exceeds a step.
pub fn step_bytes(store_log_bytes: u64) -> u64 {
    (store_log_bytes / 4).min(4 << 20) / 4
}

const VERSION_KEY_LEN: usize = 13;

fn put_version_key(kind: u8, version: Version, out: &mut Vec<u8>) {
    out.put_u8(kind);
    out.put_u32(version.epoch.0);
    out.put_u64(version.version);
}

/// Keys of remembered requests, in one allocation.
fn request_keys(versions: &[Version]) -> Vec<Bytes> {
    if versions.is_empty() {
        return Vec::new();
    }
    let mut out = Vec::with_capacity(versions.len() * VERSION_KEY_LEN);
    versions.iter().for_each(|version| put_version_key(REQUEST, *version, &mut out));
    let all = Bytes::from(out);
    (0..versions.len()).map(|at| all.slice(at * VERSION_KEY_LEN..(at + 1) * VERSION_KEY_LEN)).collect()
}

/// Encoded info and log entries, in one allocation.
pub(super) fn journal_values(info: &PgInfo, entries: &[LogEntry]) -> (Bytes, SmallVec<Bytes, 1>) {
    let mut bytes = Vec::with_capacity((entries.len() + 1) * 224);
    form::encode_into(info, &mut bytes);
    let mut ends: SmallVec<usize, 4> = SmallVec::from([bytes.len()]);
    for entry in entries {
        form::encode_into(entry, &mut bytes);
        ends.push(bytes.len());
    }
    let all = Bytes::from(bytes);
    (all.slice(..ends[0]), ends.windows(2).map(|part| all.slice(part[0]..part[1])).collect())
}

/// Omap keys with their values, in one allocation.
#[derive(Default)]
struct Entries {
    bytes: Vec<u8>,
    /// End offsets of each key and its value.
    ends: Vec<(usize, usize)>,
}

impl Entries {
    fn request(&mut self, kept: &KeptRequest) {
        put_version_key(REQUEST, kept.version, &mut self.bytes);
        self.value(kept);
    }

    fn put(&mut self, key: &[u8], value: &impl Serialize) {
        self.bytes.extend_from_slice(key);
        self.value(value);
    }

    /// Adds the value of the key that was just written.
    fn value(&mut self, value: &impl Serialize) {
        let key_end = self.bytes.len();
        form::encode_into(value, &mut self.bytes);
        self.ends.push((key_end, self.bytes.len()));
    }

    fn finish(self) -> Vec<(Bytes, Bytes)> {
        let all = Bytes::from(self.bytes);
        let mut start = 0;
        let entry = |(key_end, end)| {
            let begin = std::mem::replace(&mut start, end);
            (all.slice(begin..key_end), all.slice(key_end..end))
        };
        self.ends.into_iter().map(entry).collect()
    }
}

fn version_of(of: u8, key: &[u8]) -> Option<Version> {
    let (&[kind, e0, e1, e2, e3], version) = key.split_first_chunk::<5>()?;
    let version = u64::from_be_bytes(version.try_into().ok()?);
    (kind == of).then_some(Version { epoch: Epoch(u32::from_be_bytes([e0, e1, e2, e3])), version })
}

/// Key of an object: the kind, followed by the encoded name. Names are far below the limit of an omap key.
fn object_key(kind: u8, object: &ObjectKey) -> Bytes {
    let mut key = vec![kind];
    key.extend_from_slice(&form::encode(object));
    key.into()
}

/// Converts a group's transactions into the store's. It knows which log entry has which number in the
/// journal.
#[derive(Debug)]
pub struct PgWriter {
    pgid: PgId,
    meta: ObjectKey,
    /// Number of the first log entry in the journal.
    first: u64,
    /// Versions of the stored log entries, in order; 16 bytes each.
    entries: VecDeque<Version>,
    /// Whether the collection exists.
    exists: bool,
}

impl PgWriter {
    /// Creates the writer for a group that is not stored yet.
    pub fn new(pgid: PgId) -> PgWriter {
        let (first, entries) = (FIRST_NUMBER, VecDeque::new());
        PgWriter { pgid, meta: meta_object(), first, entries, exists: false }
    }

    /// Converts a transaction: objects and the group's own state.
    ///
    /// # Errors
    /// Fails if the transaction has an invalid change. The copies would then differ, so the process must end.
    pub fn transaction(&mut self, txn: &PgTransaction) -> Result<Transaction, BadChange> {
        // A client's write changes its object and the group's log.
        let (pgid, mut out) = (self.pgid, Transaction { ops: Vec::with_capacity(2) });
        let split_from = |parent| Op::SplitCollection { parent, child: pgid, bits: txn.info.split_bits };
        // Children of an earlier copy may still have keys that begin with this group.
        let narrows = !self.exists && txn.info.split_bits > 0;
        self.begin(&mut out);
        out.ops.extend(narrows.then(|| split_from(pgid)));
        for change in &txn.objects {
            match change {
                StoreChange::Apply { payload, objects } => apply(payload, pgid, objects, &mut out)?,
                StoreChange::Put { object, version, piece } => {
                    unpack(piece, pgid, object, *version, &mut out)?
                }
                StoreChange::Remove(object) => remove(pgid, object.clone(), &mut out.ops),
                StoreChange::Discard(object) => remove(pgid, partial_object(object), &mut out.ops),
                StoreChange::Index(change) => out.ops.push(clone_index::operation(pgid, change)),
                StoreChange::SplitFrom(parent) => out.ops.push(split_from(*parent)),
                StoreChange::Restore { object, clone, version } => {
                    restore(pgid, object, clone, *version, &mut out.ops);
                }
                StoreChange::Relabel { object, version } => {
                    let version = (VERSION_XATTR.to_owned(), encode_version(*version));
                    out.ops.push(Op::edit(pgid, object.clone(), Edit::SetXattrs(vec![version])));
                }
            }
        }
        self.write(txn, &mut out);
        Ok(out)
    }

    /// As [`PgWriter::transaction`], for a fast-path write. The group is active, so it is stored already.
    #[inline(always)]
    pub(super) fn fast_write(&mut self, write: LoggedWrite) -> FastWrite {
        let LoggedWrite { version, object, journal, offset, data, info, coded, .. } = write;
        let (JournalValues { values, header_len }, at) = (journal, self.end());
        self.entries.push_back(version);
        let mut write = FastWrite {
            pg: self.pgid,
            object,
            offset,
            checksums: whole_block_sums(offset, &data),
            data: data.into_data(),
            xattrs: [(INFO_XATTR, info.to_array().into()), (VERSION_XATTR, version_array(version).into())],
            journal: JournalAppend { first: self.first, at, values, header_len },
        };
        if let Some(coded) = coded {
            write.xattrs[0].1 = info.encode_with(Some(&coded));
        }
        write
    }

    /// Begins a transaction: creates the collection if it does not exist.
    pub fn begin(&mut self, out: &mut Transaction) {
        if !self.exists {
            self.exists = true;
            out.ops.push(Op::CreateCollection(self.pgid));
            out.ops.push(Op::edit(self.pgid, self.meta.clone(), Edit::Touch));
        }
    }

    /// Adds the changes of log, missing set, info and past intervals, with the effect of
    /// [`PersistedPg::apply`]. Call it after [`PgWriter::begin`]; changes of objects may come before or
    /// after it.
    pub fn write(&mut self, txn: &PgTransaction, out: &mut Transaction) {
        self.write_log(txn, out);
        let mut gone = request_keys(&txn.requests.drop);
        let mut set = Entries::default();
        txn.requests.keep.iter().for_each(|kept| set.request(kept));
        if let Some(forgotten_ms) = &txn.requests.forgotten_ms {
            set.put(FORGOTTEN, forgotten_ms);
        }
        // The last change of an object counts, as if they were applied one by one.
        let missing: BTreeMap<&ObjectKey, _> =
            txn.missing.iter().map(|(object, item)| (object, item)).collect();
        for (object, item) in missing {
            match item {
                Some(item) => set.put(&object_key(MISSING, object), &(object, item)),
                None => gone.push(object_key(MISSING, object)),
            }
        }
        let mut partial: BTreeMap<&ObjectKey, bool> = BTreeMap::new();
        for change in &txn.objects {
            match change {
                StoreChange::Put { object, piece, .. } if piece.is_first() != piece.next.is_none() => {
                    partial.insert(object, piece.is_first());
                }
                StoreChange::Discard(object) => drop(partial.insert(object, false)),
                _ => {}
            }
        }
        for (object, is_partial) in partial {
            if is_partial {
                set.put(&object_key(PARTIAL, object), object)
            } else {
                gone.push(object_key(PARTIAL, object))
            }
        }
        if let Some(past) = &txn.past_intervals {
            set.put(PAST, past);
        }
        // Removals go first: a request may be remembered again under the same version.
        let gone = (!gone.is_empty()).then(|| Edit::OmapRemove(gone));
        let set = (!set.ends.is_empty()).then(|| Edit::OmapSet(set.finish()));
        if gone.is_some() || set.is_some() {
            out.ops.push(Op::Object(self.pgid, self.meta.clone(), gone.into_iter().chain(set).collect()));
        }
    }

    /// Adds the changes of the log, and the info.
    fn write_log(&mut self, txn: &PgTransaction, out: &mut Transaction) {
        let LogChange { reset_to, rewind_to, prepend, append, trim_to } = &txn.log;
        if reset_to.is_some() {
            self.first = self.end();
            self.entries.clear();
        }
        if let Some(to) = rewind_to {
            self.entries.truncate(self.entries.partition_point(|version| version <= to));
        }
        if let Some((_, older)) = prepend {
            self.first -= older.len() as u64;
            older.iter().rev().for_each(|entry| self.entries.push_front(entry.version));
            let (header, entries) = journal_values(&txn.info, older);
            let (first, end) = (self.first, self.end());
            out.ops.push(Op::Journal(self.pgid, JournalChange { header, first, end, at: first, entries }));
        }
        let at = self.end();
        self.entries.extend(append.iter().map(|entry| entry.version));
        if let Some(to) = trim_to {
            let cut = self.entries.partition_point(|version| version <= to);
            self.entries.drain(..cut);
            self.first += cut as u64;
        }
        // Entries may be trimmed as soon as they are added.
        let (first, end) = (self.first, self.end());
        let trimmed = first.saturating_sub(at).min(append.len() as u64);
        let (header, entries) = journal_values(&txn.info, &append[trimmed as usize..]);
        out.ops.push(Op::Journal(self.pgid, JournalChange { header, first, end, at: at + trimmed, entries }));
    }

    /// Number after the last log entry in the journal.
    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }
}

/// Transaction that marks a group as removed, whatever is stored of it. Without the group's state, the rest
/// of the collection is garbage that a start deletes.
pub fn begin_removal(pgid: PgId) -> Transaction {
    let mut out = Transaction::default();
    remove(pgid, meta_object(), &mut out.ops);
    out
}

/// Contents of a collection.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "lives for a moment at a start")]
pub enum LoadedPg {
    /// A group's state, and the writer that continues it.
    Pg(PersistedPg, PgWriter),
    /// Remains of a removed group.
    Litter,
}

/// Reads a group's state during a start.
///
/// # Errors
/// Fails if the state cannot be read or is inconsistent.
pub fn load_pg<D: cairn_store::device::Device>(
    engine: &mut Engine<D>,
    pgid: PgId,
) -> Result<LoadedPg, PersistError> {
    let damaged = |what: &str, source: FormError| PersistError::Form {
        what: format!("{what} of group {pgid}"),
        source,
    };
    let contradiction = |why| PersistError::Pg { pgid, why };
    let meta = meta_object();
    let mut past = None::<PastIntervals>;
    let (mut requests, mut forgotten_ms) = (Vec::new(), None::<u64>);
    let mut missing = MissingSet::default();
    let mut partial = BTreeSet::new();
    let mut after: Option<Bytes> = None;
    loop {
        let page = match engine.omap_list(pgid, &meta, after.as_deref(), LOAD_STEP) {
            Err(ReadError::NoObject { .. }) => return Ok(LoadedPg::Litter),
            page => page?,
        };
        for (key, value) in &page {
            match key.first() {
                _ if *key == PAST => {
                    past = Some(form::decode(value).map_err(|e| damaged("the past intervals", e))?);
                }
                _ if *key == FORGOTTEN => {
                    let at_ms =
                        form::decode(value).map_err(|e| damaged("the time of what was forgotten", e))?;
                    forgotten_ms = Some(at_ms);
                }
                Some(&REQUEST) => {
                    let kept: KeptRequest =
                        form::decode(value).map_err(|e| damaged("a remembered request", e))?;
                    if version_of(REQUEST, key) != Some(kept.version) {
                        return Err(contradiction("a remembered request is not where its version says"));
                    }
                    requests.push(kept);
                }
                Some(&MISSING) => {
                    let (object, item): (ObjectKey, MissingItem) =
                        form::decode(value).map_err(|e| damaged("a missing object", e))?;
                    missing.insert(object, item);
                }
                Some(&PARTIAL) => {
                    let object = form::decode(value).map_err(|e| damaged("an object on its way", e))?;
                    partial.insert(object);
                }
                _ => return Err(contradiction("an entry of no kind")),
            }
        }
        after = match page.into_iter().last() {
            Some((key, _)) => Some(key),
            None => break,
        };
    }
    // No transaction creates a group without its info.
    let journal = engine.journal(pgid).ok_or_else(|| contradiction("no info"))?;
    let info: PgInfo = form::decode(&journal.header).map_err(|e| damaged("the info", e))?;
    let mut entries: Vec<LogEntry> = Vec::new();
    while journal.first + (entries.len() as u64) < journal.end {
        let page = engine.journal_entries(pgid, journal.first + entries.len() as u64, LOAD_BYTES)?;
        for value in page {
            entries.push(form::decode(&value).map_err(|e| damaged("a log entry", e))?);
        }
    }
    let head = entries.last().map_or(info.log_tail, |entry| entry.version);
    if info.pgid != pgid || head != info.last_update {
        return Err(contradiction("the log does not end where the info says"));
    }
    if !entries.is_sorted_by(|a, b| a.version < b.version) {
        return Err(contradiction("the log is not in order"));
    }
    if entries.first().is_some_and(|entry| entry.version <= info.log_tail) {
        return Err(contradiction("the log does not begin where the info says"));
    }
    let versions = entries.iter().map(|entry| entry.version).collect();
    let writer = PgWriter { pgid, meta, first: journal.first, entries: versions, exists: true };
    let mut log = PgLog::from_parts(info.log_tail, entries);
    log.set_tally(info.tally);
    let requests = RequestMemory::from_parts(requests, forgotten_ms);
    let past_intervals = past.unwrap_or_default();
    let group = PersistedPg { info, log, requests, missing, past_intervals, partial };
    Ok(LoadedPg::Pg(group, writer))
}
