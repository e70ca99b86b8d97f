//! Turns a transaction into mutations. Here everything is checked, looked up and placed, against the state
//! with the transaction's own earlier operations on top. The state is not changed until all of the
//! transaction is known to be possible.

use super::State;
use super::spans::is_key_of;
use crate::alloc::Run;
use crate::error::{StoreError, TransactionError};
use crate::fast_write::FastWrite;
use crate::format::mutation::Mutation;
use crate::format::span::Span;
use crate::format::values::{Head, Shard, ShardKey};
use crate::key::{object_key, object_key_buf};
use crate::limits::{
    BLOCK_BYTES, DIRECT_BYTES_MIN, JOURNAL_ENTRY_BYTES_MAX, NAME_BYTES_MAX, OBJECT_BYTES_MAX,
    OMAP_KEY_BYTES_MAX, OMAP_VALUE_BYTES_MAX, SHARD_COPY_BYTES, XATTR_NAME_BYTES_MAX, XATTRS_BYTES_MAX,
};
use crate::size::{head_bytes, record_bytes};
use crate::txn::{Edit, JournalChange, Op, Transaction};
use bytes::Bytes;
use cairn_types::{ObjectId, ObjectKey, PgId};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;

/// Maximum number of omap keys that one operation may remove by range.
const OMAP_KEYS_MAX: usize = 64 << 10;

/// Number of blocks reserved for transactions that free space. They need them for the partial blocks at the
/// edges of what they remove.
pub const RESERVE_BLOCKS: u64 = 16;

/// Reason why a transaction cannot be carried out now.
#[derive(Debug)]
pub enum PlanError {
    /// The transaction is rejected.
    Refused(TransactionError),
    /// The transaction must wait until a checkpoint has released freed space.
    AfterCheckpoint,
}

impl<E: Into<TransactionError>> From<E> for PlanError {
    fn from(error: E) -> Self {
        PlanError::Refused(error.into())
    }
}

/// A planned transaction.
#[derive(Debug, Default)]
pub struct Plan {
    /// Changes to the state, in order.
    pub mutations: Vec<Mutation>,
    /// Data for newly allocated blocks, by the first block.
    pub direct: Vec<(u64, Bytes)>,
    /// Keys of the objects that it refers to. A key may appear more than once.
    pub keys: SmallVec<Bytes, 2>,
    /// If it is one write to an existing object: the bytes for which a read gets another result.
    pub written: Option<Range<u64>>,
    /// Upper bound of the bytes that the mutations take in a record, with their payload.
    pub record_bytes: usize,
    /// Payload in the record, in bytes.
    pub logged_bytes: usize,
    /// Whether a block gets a wrong checksum on purpose.
    pub spoils: bool,
    /// Reserved blocks, which are released if the plan is not carried out.
    pub(super) reserved: Vec<Run>,
}

/// The state as the transaction sees it after its first operations.
pub(super) struct Planner<'a> {
    pub state: &'a mut State,
    pub plan: Plan,
    /// Collections that this transaction changed; `None` for removed ones.
    collections: BTreeMap<PgId, Option<Span>>,
    /// Entries of journals that this transaction has changed, the newest last.
    journals: SmallVec<(PgId, Range<u64>), 1>,
    /// Heads that this transaction changed, without that of `last`.
    heads: BTreeMap<Bytes, Laid>,
    /// The object of the last edit. The next one is usually about the same.
    last: Option<Last<'a>>,
    pub shards: BTreeMap<ShardKey, Arc<Shard>>,
    /// Shards of which this transaction shares blocks with another object. They are not overwritten.
    pub sharing: BTreeSet<ShardKey>,
    /// Content of the blocks that this transaction writes.
    pub blocks: BTreeMap<u64, Bytes>,
    omap: BTreeMap<(u64, Bytes), Option<Bytes>>,
    next_nid: u64,
    /// Whether the transaction only frees space and notes that. It may then use the reserves.
    pub removes: bool,
    /// Number of common shards of which a discard leaves a part, so that the object needs a copy.
    pub shard_copies: u64,
    /// Whether the current edit is a write and no later one accesses blocks. Its changes to blocks then
    /// need not be tracked, because nothing reads them.
    pub is_last_write: bool,
    /// Whether the transaction writes so much that even short ranges go directly to blocks that are new anyway.
    pub is_bulk: bool,
    /// Number of later edits that access blocks.
    block_edits_left: usize,
    /// Number of later edits that read omap entries.
    omap_reads_left: usize,
    /// Maximum length of a record's body, in bytes.
    pub record_bytes_max: usize,
}

/// A head as this transaction leaves it; `None` if there is no such object.
#[derive(Clone, Default)]
struct Laid {
    head: Option<Arc<Head>>,
    /// Index of the mutation that sets it, if this transaction changed it.
    at: Option<usize>,
}

struct Last<'a> {
    pg: PgId,
    object: &'a ObjectKey,
    key: Bytes,
    laid: Laid,
    is_changed: bool,
}

impl State {
    /// Plans a transaction. It is rejected if its encoded form is longer than `record_bytes_max`.
    pub fn plan(&mut self, transaction: &Transaction, record_bytes_max: usize) -> Result<Plan, PlanError> {
        self.plan_with(record_bytes_max, |planner| {
            // This shortens its lifetime to that of the transaction.
            let mut planner = planner;
            let writes = transaction.edits().filter(|edit| matches!(edit, Edit::Write { .. }));
            planner.is_bulk = writes.map(Edit::payload_bytes).sum::<usize>() >= DIRECT_BYTES_MIN;
            planner.removes = only_frees(transaction);
            planner.block_edits_left = transaction.edits().filter(|edit| has_blocks(edit)).count();
            planner.omap_reads_left = transaction.edits().filter(|edit| reads_omap(edit)).count();
            (planner.run(transaction), planner.plan)
        })
    }

    /// Plans only the blocks of a write to an existing object.
    pub(super) fn plan_blocks(
        &mut self,
        head: &Head,
        write: &FastWrite,
        record_bytes_max: usize,
    ) -> Result<Plan, PlanError> {
        self.plan_with(record_bytes_max, |mut planner| {
            (planner.is_last_write, planner.is_bulk) = (true, write.data.len() >= DIRECT_BYTES_MIN);
            let planned =
                planner.write(head, &write.object, write.offset, &write.data, write.checksums.as_deref());
            (planned.and_then(|()| planner.prefetch()), planner.plan)
        })
    }

    fn plan_with(
        &mut self,
        record_bytes_max: usize,
        run: impl FnOnce(Planner<'_>) -> (Result<(), PlanError>, Plan),
    ) -> Result<Plan, PlanError> {
        let (next_nid, mutations) = (self.next_nid, std::mem::take(&mut self.spare_mutations));
        let planner = Planner {
            state: self,
            plan: Plan { mutations, ..Plan::default() },
            collections: BTreeMap::new(),
            journals: SmallVec::new(),
            heads: BTreeMap::new(),
            last: None,
            shards: BTreeMap::new(),
            sharing: BTreeSet::new(),
            blocks: BTreeMap::new(),
            omap: BTreeMap::new(),
            next_nid,
            removes: false,
            shard_copies: 0,
            is_last_write: false,
            is_bulk: false,
            block_edits_left: 0,
            omap_reads_left: 0,
            record_bytes_max,
        };
        let (result, plan) = run(planner);
        match result {
            Ok(()) => Ok(plan),
            Err(error) => {
                self.abandon(plan);
                Err(error)
            }
        }
    }

    /// Releases the reservations of a plan that is not carried out.
    pub fn abandon(&mut self, plan: Plan) {
        plan.reserved.into_iter().for_each(|run| self.alloc.unreserve(run));
    }
}

impl<'a> Planner<'a> {
    fn run(&mut self, transaction: &'a Transaction) -> Result<(), PlanError> {
        if let Some((pg, object, offset, len)) = only_write(transaction)
            && self.has_collection(pg)
            && let (_, Some(head)) = self.find(pg, object)?
        {
            self.plan.written = Some(offset.min(head.size)..offset.saturating_add(len));
        }
        transaction.ops.iter().try_for_each(|op| self.op(op))?;
        let record_bytes = record_bytes(&self.plan.mutations);
        self.plan.record_bytes = record_bytes;
        debug_assert!(self.is_bounded(transaction, record_bytes), "{record_bytes} are more than reckoned");
        limit("a transaction's record", record_bytes, self.record_bytes_max)?;
        let entries: u64 = self.plan.mutations.iter().map(entry_bytes).sum();
        let copies = self.shard_copies * SHARD_COPY_BYTES;
        if !self.state.index_has_room(entries + copies, self.removes && copies == 0) {
            // The length of entries added since the checkpoint is an upper bound. A checkpoint makes it
            // exact.
            return Err(match self.state.added_bytes + self.state.committing_bytes {
                0 => PlanError::Refused(TransactionError::IndexFull),
                _ => PlanError::AfterCheckpoint,
            });
        }
        self.prefetch()
    }

    fn prefetch(&mut self) -> Result<(), PlanError> {
        Ok(self.plan.mutations.iter().try_for_each(|mutation| self.state.prefetch_mutation(mutation))?)
    }

    /// Whether the bound computed before planning covers what the transaction actually takes.
    fn is_bounded(&self, transaction: &Transaction, record_bytes: usize) -> bool {
        let heads = self.plan.mutations.iter().map(|mutation| match mutation {
            Mutation::PutHead { head, .. } => head_bytes(head),
            _ => 0,
        });
        transaction.record_size().is_none_or(|mut size| {
            size.add(heads.sum());
            record_bytes <= size.at_most(self.record_bytes_max)
        })
    }

    fn op(&mut self, op: &'a Op) -> Result<(), PlanError> {
        match op {
            Op::CreateCollection(pg) => {
                if self.has_collection(*pg) {
                    return Err(TransactionError::CollectionExists(*pg).into());
                }
                self.collections.insert(*pg, Some(Span::whole(*pg)));
                self.push(Mutation::PutCollection(*pg));
            }
            Op::RemoveCollection(pg) => {
                self.collection(*pg)?;
                if self.has_objects(*pg)? {
                    return Err(TransactionError::CollectionNotEmpty(*pg).into());
                }
                self.collections.insert(*pg, None);
                self.journals.push((*pg, 0..0));
                self.push(Mutation::DropCollection(*pg));
            }
            Op::SplitCollection { parent, child, bits } => self.split(*parent, *child, *bits)?,
            Op::Journal(pg, change) => self.journal(*pg, change)?,
            Op::Object(pg, object, edits) => {
                for edit in edits {
                    self.block_edits_left -= usize::from(has_blocks(edit));
                    self.omap_reads_left -= usize::from(reads_omap(edit));
                    self.is_last_write = self.block_edits_left == 0 && matches!(edit, Edit::Write { .. });
                    self.edit(*pg, object, edit)?;
                }
            }
        }
        Ok(())
    }

    fn edit(&mut self, pg: PgId, object: &'a ObjectKey, edit: &'a Edit) -> Result<(), PlanError> {
        match edit {
            Edit::Touch => {
                self.open(pg, object)?;
            }
            Edit::Write { offset, data, checksums } => {
                let (key, head) = self.open(pg, object)?;
                let end = end_of(*offset, data.len() as u64)?;
                self.write(&head, object, *offset, data, checksums.as_deref())?;
                self.grow(key, &head, end);
            }
            Edit::Dedupe { like, ranges } => {
                let (_, head) = self.existing(pg, object)?;
                if let (_, Some(like)) = self.find(pg, like)? {
                    self.dedupe(&head, &like, ranges)?;
                }
            }
            Edit::Zero { offset, len } => {
                let (key, head) = self.open(pg, object)?;
                let end = end_of(*offset, *len)?;
                self.zero(&head, object, *offset, end.min(head.size))?;
                self.grow(key, &head, end);
            }
            Edit::Truncate { size } => {
                let (key, head) = self.open(pg, object)?;
                limit("an object's size", *size as usize, OBJECT_BYTES_MAX as usize)?;
                if *size < head.size {
                    self.zero(&head, object, *size, head.size)?;
                }
                if *size != head.size {
                    self.put_head(key, Head { size: *size, ..Head::clone(&head) });
                }
            }
            Edit::Remove => {
                let (key, head) = self.existing(pg, object)?;
                self.drop_content(&head)?;
                self.put_no_head(key);
            }
            Edit::CloneRange { source, source_offset, len, target_offset } => {
                let (_, from) = self.existing(pg, source)?;
                let (key, to) = self.open(pg, object)?;
                end_of(*source_offset, *len)?;
                let end = end_of(*target_offset, *len)?;
                self.clone_range((&from, source, *source_offset), (&to, object, *target_offset), *len)?;
                self.grow(key, &to, end);
            }
            Edit::Clone { source } => self.clone(pg, source, object)?,
            Edit::Rename { target_pg, target } => {
                let (key, head) = self.existing(pg, object)?;
                self.collection(*target_pg)?;
                let target_key = object_key(self.key_pg(*target_pg, target)?, target);
                if self.head(&target_key)?.is_some() {
                    let object = Box::new(ObjectId::clone(target));
                    return Err(TransactionError::ObjectExists { pg: *target_pg, object }.into());
                }
                self.put_no_head(key);
                self.put_shared_head(target_key, head);
            }
            Edit::SetXattrs(xattrs) => {
                let (key, head) = self.open(pg, object)?;
                for (name, _) in xattrs {
                    limit("an attribute's name", name.len(), XATTR_NAME_BYTES_MAX)?;
                }
                let xattrs = head.xattrs.with(xattrs);
                limit("an object's attributes", xattrs.bytes(), XATTRS_BYTES_MAX)?;
                self.put_head(key, Head { xattrs, ..Head::clone(&head) });
            }
            Edit::RemoveXattr(name) => {
                let (key, head) = self.existing(pg, object)?;
                if let Some(xattrs) = head.xattrs.without(name) {
                    self.put_head(key, Head { xattrs, ..Head::clone(&head) });
                }
            }
            Edit::OmapSet(entries) => {
                let (key, head) = self.open(pg, object)?;
                let omap = self.own_omap(key, &head);
                for (key, value) in entries {
                    limit("an omap key", key.len(), OMAP_KEY_BYTES_MAX)?;
                    limit("an omap value", value.len(), OMAP_VALUE_BYTES_MAX)?;
                    self.put_omap(omap, key.clone(), value.clone());
                }
            }
            Edit::OmapRemove(keys) => {
                let (_, head) = self.existing(pg, object)?;
                keys.iter().for_each(|key| self.drop_omap_key(head.omap, key.clone()));
            }
            Edit::OmapRemoveRange { first, end } => {
                let (_, head) = self.existing(pg, object)?;
                for (key, _) in self.omap_entries(head.omap, first, Some(end))? {
                    self.drop_omap_key(head.omap, key);
                }
            }
            Edit::OmapClear => {
                let (key, head) = self.existing(pg, object)?;
                if head.omap != 0 {
                    self.drop_omap(head.omap);
                }
                if head.omap != 0 || !head.omap_header.is_empty() {
                    let head = Head { omap: 0, omap_header: Bytes::new(), ..Head::clone(&head) };
                    self.put_head(key, head);
                }
            }
            Edit::OmapSetHeader(header) => {
                let (key, head) = self.open(pg, object)?;
                limit("an omap header", header.len(), OMAP_VALUE_BYTES_MAX)?;
                self.put_head(key, Head { omap_header: header.clone(), ..Head::clone(&head) });
            }
        }
        Ok(())
    }

    fn journal(&mut self, pg: PgId, change: &JournalChange) -> Result<(), PlanError> {
        self.collection(pg)?;
        let longest = change.entries.iter().map(Bytes::len).fold(change.header.len(), usize::max);
        limit("a journal's entry", longest, JOURNAL_ENTRY_BYTES_MAX)?;
        let before =
            self.journals.iter().rfind(|(changed, _)| *changed == pg).map(|(_, range)| range.clone());
        if !change.fits(&before.unwrap_or_else(|| self.state.journal_range(pg))) {
            return Err(TransactionError::JournalGap(pg).into());
        }
        self.journals.push((pg, change.first..change.end));
        self.push(Mutation::Journal(pg, change.clone()));
        Ok(())
    }

    pub(super) fn push(&mut self, mutation: Mutation) {
        self.plan.mutations.push(mutation);
    }

    fn has_collection(&self, pg: PgId) -> bool {
        self.collections.get(&pg).map_or_else(|| self.state.collections.contains(&pg), Option::is_some)
    }

    fn span(&self, pg: PgId) -> Span {
        self.collections.get(&pg).copied().flatten().unwrap_or_else(|| self.state.span(pg))
    }

    fn split(&mut self, parent: PgId, child: PgId, bits: u8) -> Result<(), TransactionError> {
        self.collection(parent)?;
        self.collection(child)?;
        let whole = self.span(parent);
        let is_part = child.pool == parent.pool
            && parent.contains(whole.bits, child.seed)
            && (whole.bits..=32).contains(&bits)
            && child.seed.unbounded_shr(bits.into()) == 0;
        if !is_part || !self.state.is_upgraded {
            return Err(TransactionError::BadSplit { parent, child });
        }
        self.lay_last();
        let span = Span { bits, ..whole };
        self.collections.insert(child, Some(span));
        self.push(Mutation::PutSpan(child, span));
        Ok(())
    }

    /// The group in the key of an object, if the collection can have that object.
    fn key_pg(&self, pg: PgId, object: &ObjectId) -> Result<PgId, TransactionError> {
        check_name(object)?;
        let span = self.span(pg);
        if !span.admits(pg, object.hash) {
            return Err(TransactionError::OutsideSpan { pg, object: Box::new(object.clone()) });
        }
        Ok(span.key_pg(pg, object.hash))
    }

    fn collection(&self, pg: PgId) -> Result<(), TransactionError> {
        if self.has_collection(pg) { Ok(()) } else { Err(TransactionError::NoCollection(pg)) }
    }

    fn has_objects(&mut self, pg: PgId) -> Result<bool, StoreError> {
        self.lay_last();
        let span = self.span(pg);
        let here = |key: &&Bytes| is_key_of(pg, span, key);
        if self.heads.iter().any(|(key, laid)| here(&key) && laid.head.is_some()) {
            return Ok(true);
        }
        // Each name removed by this transaction may hide one that stays.
        let gone = self.heads.keys().filter(here).count();
        let found = self.state.keys_of(pg, span, None, gone + 1)?;
        Ok(found.iter().any(|key| !self.heads.contains_key(key)))
    }

    /// Keeps what this transaction changed of the last object while another one is looked up.
    fn lay_last(&mut self) {
        if let Some(last) = self.last.take().filter(|last| last.is_changed) {
            self.heads.insert(last.key, last.laid);
        }
    }

    fn head(&mut self, key: &Bytes) -> Result<Option<Arc<Head>>, StoreError> {
        self.lay_last();
        match self.heads.get(key) {
            Some(laid) => Ok(laid.head.clone()),
            None => self.state.head(key),
        }
    }

    /// Looks up the object of an operation. Returns its key, and its head if it exists.
    fn find(&mut self, pg: PgId, object: &'a ObjectKey) -> Result<(Bytes, Option<Arc<Head>>), PlanError> {
        if let Some(last) = &self.last
            && last.pg == pg
            && last.object == object
        {
            return Ok((last.key.clone(), last.laid.head.clone()));
        }
        let name = object_key_buf(self.key_pg(pg, object)?, object);
        self.lay_last();
        let changed = self.heads.get_key_value(&name[..]).map(|(key, laid)| (key.clone(), laid.clone()));
        let is_changed = changed.is_some();
        let (key, laid) = match changed {
            Some(changed) => changed,
            None => {
                let (key, head) = self.state.find_head(&name)?;
                (key, Laid { head, at: None })
            }
        };
        self.is_about(&key);
        let head = laid.head.clone();
        self.last = Some(Last { pg, object, key: key.clone(), laid, is_changed });
        Ok((key, head))
    }

    fn is_about(&mut self, key: &Bytes) {
        if self.plan.keys.last() != Some(key) {
            self.plan.keys.push(key.clone());
        }
    }

    /// Looks up an object, and creates it if it does not exist.
    fn open(&mut self, pg: PgId, object: &'a ObjectKey) -> Result<(Bytes, Arc<Head>), PlanError> {
        self.collection(pg)?;
        let (key, head) = self.find(pg, object)?;
        if let Some(head) = head {
            return Ok((key, head));
        }
        self.plan.written = None;
        let head = Arc::new(Head { nid: self.new_nid(), ..Head::default() });
        self.put_shared_head(key.clone(), head.clone());
        Ok((key, head))
    }

    fn existing(&mut self, pg: PgId, object: &'a ObjectKey) -> Result<(Bytes, Arc<Head>), PlanError> {
        self.collection(pg)?;
        match self.find(pg, object)? {
            (key, Some(head)) => Ok((key, head)),
            (_, None) => {
                Err(TransactionError::NoObject { pg, object: Box::new(ObjectId::clone(object)) }.into())
            }
        }
    }

    fn new_nid(&mut self) -> u64 {
        self.next_nid += 1;
        self.next_nid - 1
    }

    fn put_head(&mut self, key: Bytes, head: Head) {
        self.put_shared_head(key, Arc::new(head));
    }

    fn put_shared_head(&mut self, key: Bytes, head: Arc<Head>) {
        self.is_about(&key);
        let laid = match &mut self.last {
            Some(last) if last.key == key => {
                last.is_changed = true;
                &mut last.laid
            }
            _ => self.heads.entry(key.clone()).or_default(),
        };
        laid.head = Some(head.clone());
        // All changes of one head need only one mutation. The mutations between them refer to numbers, not to
        // names.
        if let Some(Mutation::PutHead { head: old, .. }) =
            laid.at.and_then(|at| self.plan.mutations.get_mut(at))
        {
            *old = head;
            return;
        }
        laid.at = Some(self.plan.mutations.len());
        self.push(Mutation::PutHead { key, head });
    }

    fn put_no_head(&mut self, key: Bytes) {
        match &mut self.last {
            Some(last) if last.key == key => (last.laid, last.is_changed) = (Laid::default(), true),
            _ => drop(self.heads.insert(key.clone(), Laid::default())),
        }
        self.push(Mutation::DropHead { key });
    }

    fn grow(&mut self, key: Bytes, head: &Head, end: u64) {
        if end > head.size {
            self.put_head(key, Head { size: end, ..head.clone() });
        }
    }

    fn clone(&mut self, pg: PgId, source: &'a ObjectKey, target: &'a ObjectKey) -> Result<(), PlanError> {
        let (source_key, from) = self.existing(pg, source)?;
        let key = object_key(self.key_pg(pg, target)?, target);
        if key == source_key {
            return Ok(());
        }
        let nid = match self.head(&key)? {
            Some(old) => {
                self.drop_content(&old)?;
                old.nid
            }
            None => self.new_nid(),
        };
        self.put_head(key, Head { nid, omap: 0, omap_header: Bytes::new(), ..Head::clone(&from) });
        self.share((from.nid, 0), (nid, 0), from.size.div_ceil(BLOCK_BYTES))?;
        Ok(())
    }

    /// Plans the removal of an object's blocks and omap.
    fn drop_content(&mut self, head: &Head) -> Result<(), PlanError> {
        self.unmap(head.nid, 0, head.size.div_ceil(BLOCK_BYTES))?;
        if head.omap != 0 {
            self.drop_omap(head.omap);
        }
        Ok(())
    }

    fn own_omap(&mut self, key: Bytes, head: &Head) -> u64 {
        if head.omap != 0 {
            return head.omap;
        }
        let omap = self.new_nid();
        self.put_head(key, Head { omap, ..head.clone() });
        omap
    }

    fn put_omap(&mut self, omap: u64, key: Bytes, value: Bytes) {
        if self.omap_reads_left > 0 {
            self.omap.insert((omap, key.clone()), Some(value.clone()));
        }
        self.push(Mutation::PutOmap { omap, key, value });
    }

    fn drop_omap_key(&mut self, omap: u64, key: Bytes) {
        if omap != 0 {
            if self.omap_reads_left > 0 {
                self.omap.insert((omap, key.clone()), None);
            }
            self.push(Mutation::DropOmapKey { omap, key });
        }
    }

    fn drop_omap(&mut self, omap: u64) {
        self.omap.retain(|(number, _), _| *number != omap);
        self.push(Mutation::DropOmap { omap });
    }

    /// Omap entries from `first` to before `end`, as this transaction sees them.
    fn omap_entries(
        &self,
        omap: u64,
        first: &Bytes,
        end: Option<&Bytes>,
    ) -> Result<BTreeMap<Bytes, Bytes>, PlanError> {
        let within = |key: &Bytes| end.is_none_or(|end| key < end);
        let own = self.omap.range((omap, first.clone())..).take_while(|((number, _), _)| *number == omap);
        let own = own.filter(|((_, key), _)| within(key));
        // Entries that this transaction has already removed do not count.
        let most = OMAP_KEYS_MAX + own.clone().filter(|(_, value)| value.is_none()).count();
        let end = end.map(|end| &end[..]);
        let stored = self.state.omap_range(omap, Bound::Included(first), end, most + 1, usize::MAX)?;
        let mut entries: BTreeMap<Bytes, Bytes> = stored.into_iter().collect();
        for ((_, key), value) in own {
            match value {
                Some(value) => entries.insert(key.clone(), value.clone()),
                None => entries.remove(key),
            };
        }
        limit("the number of omap keys at once", entries.len(), OMAP_KEYS_MAX)?;
        Ok(entries)
    }
}

/// Maximum length of the notes that a transaction may write and still count as one that frees space.
const NOTE_BYTES_MAX: usize = 4 << 10;

/// Whether a transaction frees space and otherwise only notes that. An OSD adds an entry to the log of a
/// placement group with each change.
fn only_frees(transaction: &Transaction) -> bool {
    if transaction.ops.iter().any(|op| matches!(op, Op::CreateCollection(_))) {
        return false;
    }
    let mut frees = transaction.ops.iter().any(|op| matches!(op, Op::RemoveCollection(_)));
    for edit in transaction.edits() {
        match edit {
            Edit::Remove
            | Edit::Truncate { .. }
            | Edit::Zero { .. }
            | Edit::RemoveXattr(_)
            | Edit::OmapRemoveRange { .. }
            | Edit::OmapClear => frees = true,
            // Every change trims a log, so removed keys alone do not count.
            Edit::OmapRemove(_) | Edit::Touch | Edit::OmapSet(_) | Edit::SetXattrs(_) => {}
            _ => return false,
        }
    }
    let only_keys = |op: &Op| match op {
        Op::Object(_, _, edits) => edits.iter().all(|edit| matches!(edit, Edit::OmapRemove(_))),
        _ => false,
    };
    (frees && transaction.payload_bytes() <= NOTE_BYTES_MAX) || transaction.ops.iter().all(only_keys)
}

/// The collection, object, offset and length of a transaction's write, if it changes no other data of any object.
fn only_write(transaction: &Transaction) -> Option<(PgId, &ObjectKey, u64, u64)> {
    let mut found = None;
    for op in &transaction.ops {
        let (pg, object, edits) = match op {
            Op::Object(pg, object, edits) => (pg, object, edits),
            Op::Journal(..) => continue,
            _ => return None,
        };
        for edit in edits {
            match edit {
                Edit::Write { offset, data, .. } if found.is_none() => {
                    found = Some((*pg, object, *offset, data.len() as u64));
                }
                Edit::Touch | Edit::SetXattrs(_) | Edit::OmapSet(_) | Edit::OmapRemove(_) => {}
                _ => return None,
            }
        }
    }
    found
}

/// Whether an edit reads, writes or frees blocks.
fn has_blocks(edit: &Edit) -> bool {
    match edit {
        Edit::Write { .. }
        | Edit::Dedupe { .. }
        | Edit::Zero { .. }
        | Edit::Truncate { .. }
        | Edit::Remove
        | Edit::CloneRange { .. }
        | Edit::Clone { .. } => true,
        Edit::Touch
        | Edit::Rename { .. }
        | Edit::SetXattrs(_)
        | Edit::RemoveXattr(_)
        | Edit::OmapSet(_)
        | Edit::OmapRemove(_)
        | Edit::OmapRemoveRange { .. }
        | Edit::OmapClear
        | Edit::OmapSetHeader(_) => false,
    }
}

/// Whether an edit reads omap entries.
fn reads_omap(edit: &Edit) -> bool {
    matches!(edit, Edit::OmapRemoveRange { .. })
}

/// Checks a value against a limit of the store.
fn limit(what: &'static str, given: usize, most: usize) -> Result<(), TransactionError> {
    if given <= most {
        return Ok(());
    }
    Err(TransactionError::TooLarge { what, given: given as u64, limit: most as u64 })
}

fn end_of(offset: u64, len: u64) -> Result<u64, TransactionError> {
    let end = offset.saturating_add(len);
    limit("an object's size", end as usize, OBJECT_BYTES_MAX as usize)?;
    Ok(end)
}

fn check_name(object: &ObjectId) -> Result<(), TransactionError> {
    limit("an object's name", object.namespace.len() + object.key.len() + object.name.len(), NAME_BYTES_MAX)
}

/// Upper bound of the bytes that a mutation adds to the index.
fn entry_bytes(mutation: &Mutation) -> u64 {
    match mutation {
        Mutation::PutHead { key, head } => (64 + key.len() + head_bytes(head)) as u64,
        Mutation::Map { crcs, .. } => 64 + 16 * crcs.len() as u64,
        Mutation::Share { count, .. } => 64 + 24 * count,
        Mutation::PutOmap { key, value, .. } => (16 + key.len() + value.len()) as u64,
        Mutation::PutCollection(_) | Mutation::PutSpan(..) => 64,
        Mutation::Journal(_, change) => (64 + change.bytes()) as u64,
        _ => 0,
    }
}
