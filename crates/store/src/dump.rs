//! Read-only view of a store that is not in use, as plain data for people and as JSON.
//!
//! It uses the same decoders as the store itself, and includes the changes since the last checkpoint. Numbers
//! are those of the format (`docs/internals/format/store.md`). Bytes that need not be text are escaped as in a byte
//! string of Rust.

use crate::alloc::Run;
use crate::device::BlockingDevice;
use crate::device::crypt::unlock;
use crate::engine::OpenOptions;
use crate::engine::log::Log;
use crate::engine::open::{hex, load, take_transaction};
use crate::error::{Damage, ReadError, StoreError};
use crate::format::codec::{Malformed, Reader};
use crate::format::mutation::Mutation;
use crate::format::superblock::Superblock;
use crate::fsck::reading_only;
use crate::key::object_of;
use crate::keys::DiskKey;
use crate::limits::{BLOCK_BYTES, SHARD_BLOCKS};
use crate::state::State;
use crate::txn::JournalChange;
use bytes::Bytes;
use cairn_types::{ObjectId, PgId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Number of objects or omap entries read at a time.
const PAGE: usize = 1024;

/// A store opened for reading only.
#[derive(Debug)]
pub struct Dump {
    device: Arc<dyn BlockingDevice>,
    superblock: Superblock,
    state: State,
}

/// Content of the superblock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct SuperblockDump {
    pub store: String,
    pub cluster: String,
    pub osd: i32,
    pub compat_features: u64,
    pub ro_compat_features: u64,
    pub incompat_features: u64,
    pub device_bytes: u64,
    pub log_unit_bytes: u32,
    pub log_offset: u64,
    pub log_bytes: u64,
    pub index_offset: u64,
    pub index_bytes: u64,
    pub data_offset: u64,
    pub data_blocks: u64,
    /// Device offsets of the two copies.
    pub copies: [u64; 2],
}

/// Content of the last checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CheckpointDump {
    pub next_seq: u64,
    pub log_position: u64,
    pub next_nid: u64,
    pub objects: u64,
    pub index_bytes: u64,
}

/// A valid log record that is not in the checkpoint.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct RecordDump {
    /// Byte offset on the device.
    pub device_offset: u64,
    /// Sequence number of its first transaction.
    pub seq: u64,
    /// Number of transactions.
    pub count: u32,
    /// Length of the body in bytes.
    pub body_bytes: u64,
    /// Steps of each transaction, one line each.
    pub transactions: Vec<Vec<String>>,
}

/// A collection in a listing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CollectionDump {
    /// Placement group.
    pub pg: String,
    /// Number of objects in it.
    pub objects: u64,
}

/// An object in a listing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ObjectSummary {
    /// Name, with pool, hash, namespace and snapshot.
    pub object: String,
    /// Number that the store gave to the object.
    pub nid: u64,
    /// Size in bytes.
    pub size: u64,
    /// Number of 4 KiB blocks that have data; the rest are holes.
    pub blocks: u64,
    /// Number of runs of adjacent device blocks that hold the data.
    pub extents: u64,
}

/// Blocks that are adjacent both in the object and on the device.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ExtentDump {
    /// Byte offset in the object.
    pub offset: u64,
    /// Byte offset on the device.
    pub device_offset: u64,
    /// Number of blocks.
    pub blocks: u64,
    /// Whether other objects may use the blocks too.
    pub shared: bool,
    /// Number of users of each block.
    pub refs: u32,
    /// Number of blocks whose content is still in the log and not yet in place.
    pub in_log: u64,
    /// CRC-32 of each block, in hexadecimal.
    pub crcs: Vec<String>,
}

/// Everything about an object except its data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ObjectDump {
    /// The object as in a listing.
    #[serde(flatten)]
    pub summary: ObjectSummary,
    /// Number of its omap; 0 if it has none.
    pub omap: u64,
    pub omap_header: String,
    /// Extended attributes.
    pub xattrs: BTreeMap<String, String>,
    /// Location of its data.
    pub extents: Vec<ExtentDump>,
    /// Keys of its omap, with the lengths of their values in bytes.
    pub omap_keys: Vec<(String, usize)>,
}

/// Free space and its fragmentation.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct FreeSpaceDump {
    /// Number of blocks in the data region.
    pub blocks: u64,
    /// Number of unused blocks.
    pub free_blocks: u64,
    /// Number of unused blocks that the last checkpoint still counts as used. They can be allocated after the
    /// next one.
    pub waiting_blocks: u64,
    /// Number of runs of adjacent unused blocks.
    pub runs: u64,
    /// Length of the longest run, in blocks.
    pub longest_run_blocks: u64,
    /// Runs by length, in classes of powers of two: (minimum length in blocks, runs, blocks).
    pub histogram: Vec<(u64, u64, u64)>,
    /// Share of the unused blocks that are in runs shorter than 1 MiB: 0 without fragmentation, up to 1.
    pub fragmentation: f64,
}

impl Dump {
    /// Opens a store that is not in use. Writes nothing.
    ///
    /// # Errors
    /// If the store cannot be opened.
    pub fn open(device: &Arc<dyn BlockingDevice>) -> Result<Self, StoreError> {
        Self::open_with_key(device, None)
    }

    /// As [`Self::open`], also for a store whose key is sealed.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with_key(
        device: &Arc<dyn BlockingDevice>,
        key: Option<&DiskKey>,
    ) -> Result<Self, StoreError> {
        let superblock = Superblock::read(&**device)?;
        let device = reading_only(&unlock(device, &superblock, key)?);
        let (state, _, _) = load(&device, &superblock, &OpenOptions::default())?;
        Ok(Dump { device, superblock, state })
    }

    /// Content of the superblock.
    pub fn superblock(&self) -> SuperblockDump {
        let superblock = &self.superblock;
        SuperblockDump {
            store: hex(&superblock.store),
            cluster: hex(&superblock.cluster),
            osd: superblock.osd,
            compat_features: superblock.features.compat,
            ro_compat_features: superblock.features.ro_compat,
            incompat_features: superblock.features.incompat,
            device_bytes: superblock.device_bytes,
            log_unit_bytes: superblock.log_unit_bytes,
            log_offset: superblock.log_offset,
            log_bytes: superblock.log_bytes,
            index_offset: superblock.index_offset,
            index_bytes: superblock.index_bytes,
            data_offset: superblock.data_offset,
            data_blocks: superblock.data_blocks,
            copies: superblock.places(),
        }
    }

    /// Content of the last checkpoint.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn checkpoint(&self) -> Result<CheckpointDump, StoreError> {
        let (checkpoint, _) = self.state.index().load(|_, _| true)?;
        Ok(CheckpointDump {
            next_seq: checkpoint.next_seq,
            log_position: checkpoint.log_position,
            next_nid: checkpoint.next_nid,
            objects: checkpoint.objects,
            index_bytes: checkpoint.index_bytes,
        })
    }

    /// Calls `visit` for each record since the checkpoint, in order.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn each_record(&self, mut visit: impl FnMut(RecordDump)) -> Result<(), StoreError> {
        let (checkpoint, _) = self.state.index().load(|_, _| true)?;
        let mut log = Log::new(&self.superblock, checkpoint.log_position % self.superblock.log_bytes);
        let mut next_seq = checkpoint.next_seq;
        let mut exact = false;
        while let Some((header, device_offset, body)) = log.read_next(&*self.device, next_seq, exact)? {
            exact = true;
            let body_bytes = body.len() as u64;
            let transactions = steps(body, header.count).map_err(|Malformed| Damage::Record {
                seq: header.seq,
                offset: device_offset,
                why: "it does not decode",
            })?;
            let (seq, count) = (header.seq, header.count);
            visit(RecordDump { device_offset, seq, count, body_bytes, transactions });
            next_seq = header.seq + u64::from(header.count);
        }
        Ok(())
    }

    /// All collections, in order.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn collections(&self) -> Result<Vec<CollectionDump>, StoreError> {
        let count = |pg: &PgId| {
            let mut objects = 0;
            each_key(&self.state, *pg, |_| {
                objects += 1;
                Ok(())
            })?;
            Ok(CollectionDump { pg: pg.to_string(), objects })
        };
        self.state.collections().iter().map(count).collect()
    }

    /// Calls `visit` for each object of a collection, in the order of their keys.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn each_object(&mut self, pg: PgId, mut visit: impl FnMut(ObjectSummary)) -> Result<(), StoreError> {
        let mut keys = Vec::new();
        each_key(&self.state, pg, |key| {
            keys.push(key.clone());
            Ok(())
        })?;
        for key in &keys {
            let (_, object) =
                object_of(key).ok_or_else(|| Damage::Entry { table: "heads", key: format!("{key:02x?}") })?;
            let Some(head) = self.state.head(key)? else { continue };
            visit(summary(&object, head.nid, head.size, &self.extents(head.nid)?));
        }
        Ok(())
    }

    /// Finds the objects whose name is `name`, or that a listing prints as `name`. The same name may exist in
    /// several groups, pools, namespaces and snapshots.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn find(&self, name: &str) -> Result<Vec<(PgId, ObjectId)>, StoreError> {
        let mut found = Vec::new();
        for &pg in self.state.collections() {
            each_key(&self.state, pg, |key| {
                let object = object_of(key).map(|(_, object)| object);
                found
                    .extend(object.filter(|it| it.name == name || it.to_string() == name).map(|it| (pg, it)));
                Ok(())
            })?;
        }
        Ok(found)
    }

    /// Everything about an object except its data.
    ///
    /// # Errors
    /// [`ReadError::NoObject`], or when the index cannot be read.
    pub fn object(&mut self, pg: PgId, object: &ObjectId) -> Result<ObjectDump, ReadError> {
        let head = self.state.head(&self.state.key(pg, object))?;
        let head = head.ok_or_else(|| ReadError::NoObject { pg, object: Box::new(object.clone()) })?;
        let extents = self.extents(head.nid)?;
        let mut omap_keys = Vec::new();
        let mut last: Option<Bytes> = None;
        loop {
            let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let entries = self.state.omap_range(head.omap, from, None, PAGE, usize::MAX)?;
            let Some((key, _)) = entries.last() else { break };
            last = Some(key.clone());
            omap_keys.extend(entries.iter().map(|(key, value)| (escape(key), value.len())));
        }
        Ok(ObjectDump {
            summary: summary(object, head.nid, head.size, &extents),
            omap: head.omap,
            omap_header: escape(&head.omap_header),
            xattrs: head.xattrs.to_map().into_iter().map(|(name, value)| (name, escape(&value))).collect(),
            extents,
            omap_keys,
        })
    }

    fn extents(&mut self, nid: u64) -> Result<Vec<ExtentDump>, StoreError> {
        let mut extents: Vec<ExtentDump> = Vec::new();
        for number in self.state.shards_of(nid)? {
            let Some(shard) = self.state.shard(nid, number)? else { continue };
            // All of its objects but one, which counts with each block.
            let others = shard.common.map_or(Ok(1), |key| self.state.shard_refs(key))?.saturating_sub(1);
            for (place, slot) in shard.slots.iter().enumerate().filter(|(_, slot)| !slot.is_hole()) {
                let offset = (u64::from(number) * SHARD_BLOCKS as u64 + place as u64) * BLOCK_BYTES;
                let device_offset = slot.unit.saturating_mul(BLOCK_BYTES);
                let others = others + self.state.relatives(nid, offset / BLOCK_BYTES)?;
                let refs = others + if slot.shared { self.state.refs(slot.unit)? } else { 1 };
                let in_log = u64::from(
                    self.state.pending.contains(slot.unit)
                        || self.state.pending.evicted().position(slot.unit).is_some(),
                );
                let crc = format!("{:08x}", self.state.located(*slot)?.crc);
                match extents.last_mut() {
                    Some(last)
                        if last.offset + last.blocks * BLOCK_BYTES == offset
                            && last.device_offset + last.blocks * BLOCK_BYTES == device_offset
                            && (last.shared, last.refs) == (slot.shared, refs) =>
                    {
                        last.blocks += 1;
                        last.in_log += in_log;
                        last.crcs.push(crc);
                    }
                    _ => extents.push(ExtentDump {
                        offset,
                        device_offset,
                        blocks: 1,
                        shared: slot.shared,
                        refs,
                        in_log,
                        crcs: vec![crc],
                    }),
                }
            }
        }
        Ok(extents)
    }

    /// Free space and its fragmentation.
    pub fn free_space(&self) -> FreeSpaceDump {
        const WHOLE_BLOCKS: u64 = SHARD_BLOCKS as u64;
        let alloc = &self.state.alloc;
        let mut histogram: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        let (mut runs, mut longest_run_blocks, mut in_pieces) = (0, 0, 0);
        alloc.each_unused_run(|Run { count, .. }| {
            let class = histogram.entry(1 << count.ilog2()).or_default();
            *class = (class.0 + 1, class.1 + count);
            runs += 1;
            longest_run_blocks = count.max(longest_run_blocks);
            in_pieces += if count < WHOLE_BLOCKS { count } else { 0 };
        });
        let free_blocks = alloc.blocks() - alloc.used_blocks();
        FreeSpaceDump {
            blocks: alloc.blocks(),
            free_blocks,
            waiting_blocks: alloc.waiting_blocks(),
            runs,
            longest_run_blocks,
            histogram: histogram.into_iter().map(|(len, (runs, blocks))| (len, runs, blocks)).collect(),
            fragmentation: if free_blocks == 0 { 0.0 } else { in_pieces as f64 / free_blocks as f64 },
        }
    }
}

fn each_key(
    state: &State,
    pg: PgId,
    mut visit: impl FnMut(&Bytes) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut after: Option<Bytes> = None;
    loop {
        let keys = state.keys_of(pg, state.span(pg), after.as_deref(), PAGE)?;
        keys.iter().try_for_each(&mut visit)?;
        match keys.last() {
            Some(last) => after = Some(last.clone()),
            None => return Ok(()),
        }
    }
}

fn summary(object: &ObjectId, nid: u64, size: u64, extents: &[ExtentDump]) -> ObjectSummary {
    let blocks = extents.iter().map(|extent| extent.blocks).sum();
    ObjectSummary { object: object.to_string(), nid, size, blocks, extents: extents.len() as u64 }
}

fn steps(body: Bytes, count: u32) -> Result<Vec<Vec<String>>, Malformed> {
    let mut reader = Reader::new(body);
    let mut transactions = Vec::new();
    for _ in 0..count {
        let mut transaction = Reader::new(take_transaction(&mut reader)?);
        let mut steps = Vec::new();
        while transaction.left() > 0 {
            steps.push(step(&Mutation::decode(&mut transaction)?));
        }
        transactions.push(steps);
    }
    Ok(transactions)
}

fn step(mutation: &Mutation) -> String {
    let name = |key: &Bytes| match object_of(key) {
        Some((pg, object)) => format!("{object} of {pg}"),
        None => escape(key),
    };
    match mutation {
        Mutation::PutCollection(pg) => format!("create collection {pg}"),
        Mutation::Unflushed => "data is flushed with the record".to_owned(),
        Mutation::PutSpan(pg, span) => {
            format!("split collection {pg}: {} bits, keys of seed {:x}", span.bits, span.key_seed)
        }
        Mutation::DropCollection(pg) => format!("drop collection {pg}"),
        Mutation::PutHead { key, head } => format!(
            "put {}: number {}, {} bytes, {} xattrs, omap {}",
            name(key),
            head.nid,
            head.size,
            head.xattrs.count(),
            head.omap
        ),
        Mutation::DropHead { key } => format!("drop {}", name(key)),
        Mutation::Map { nid, block, unit, crcs, payload } => format!(
            "map {nid}: blocks {block}+{} to device offset {}{}",
            crcs.len(),
            unit.saturating_mul(BLOCK_BYTES),
            if payload.is_some() { ", content in the log" } else { "" }
        ),
        Mutation::Move { nid, block, unit, count } => {
            format!("move {nid}: blocks {block}+{count} to unit {unit}")
        }
        Mutation::Unmap { nid, block, count } => format!("unmap {nid}: blocks {block}+{count}"),
        Mutation::Share { from_nid, from_block, nid, block, count } => {
            format!("share {from_nid} with {nid}: blocks {from_block}+{count} as {block}")
        }
        Mutation::PutOmap { omap, key, value } => {
            format!("put omap {omap}: {} = {} bytes", escape(key), value.len())
        }
        Mutation::DropOmapKey { omap, key } => format!("drop omap {omap}: {}", escape(key)),
        Mutation::DropOmap { omap } => format!("drop omap {omap}"),
        Mutation::Journal(pg, JournalChange { first, end, at, entries, .. }) => {
            format!("journal of {pg}: {} entries from {at}, then it has {first} to {end}", entries.len())
        }
    }
}

fn escape(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::Wait;
    use crate::device::sim::{SimDevice, SimOptions};
    use crate::engine::runner::Inline;
    use crate::{CreateOptions, Edit, Engine, Op, Transaction};
    use cairn_types::{ObjectKey, PoolId, SnapId};

    const PG: PgId = PgId { pool: PoolId(1), seed: 3 };

    fn object(name: &str) -> ObjectKey {
        ObjectKey::new(ObjectId {
            pool: PoolId(1),
            hash: 1,
            namespace: String::new(),
            key: String::new(),
            name: name.to_owned(),
            snap: SnapId::HEAD,
        })
    }

    #[test]
    fn a_dump_lists_the_whole_content() {
        let device = SimDevice::new(16 << 20, SimOptions::default());
        let handle = device.handle();
        let blocking = handle.blocking();
        let options = CreateOptions { store: [0xab; 16], osd: 4, ..CreateOptions::default() };
        Engine::<SimDevice>::create(Arc::clone(&blocking), &options).unwrap();
        let mut engine = Engine::open(device, &OpenOptions::default(), Box::new(Inline::default())).unwrap();
        let run = |engine: &mut Engine<SimDevice>, ops| {
            engine.submit(0, Transaction { ops }).unwrap();
            while engine.unfinished() > 0 || engine.is_checkpointing() {
                engine.poll(Wait::Event, &mut Vec::new()).unwrap();
            }
        };
        let write = |offset, byte: u8, blocks: u64| {
            Op::edit(
                PG,
                object("a"),
                Edit::Write {
                    offset,
                    data: vec![byte; (blocks * BLOCK_BYTES) as usize].into(),
                    checksums: None,
                },
            )
        };
        engine.request_checkpoint();
        run(&mut engine, vec![Op::CreateCollection(PG), write(0, 1, 20)]);
        engine.request_checkpoint();
        run(&mut engine, vec![Op::edit(PG, object("b"), Edit::Touch)]);
        let range = (30 * BLOCK_BYTES, 2 * BLOCK_BYTES);
        let clone = Op::edit(
            PG,
            object("b"),
            Edit::CloneRange { source: object("a"), source_offset: 0, len: range.1, target_offset: range.0 },
        );
        let omap = vec![("key\n".into(), "value".into())];
        run(&mut engine, vec![clone, Op::edit(PG, object("b"), Edit::OmapSet(omap))]);
        run(&mut engine, vec![write(5 * BLOCK_BYTES, 2, 1)]);

        let writes = handle.stats().writes;
        let mut dump = Dump::open(&blocking).unwrap();
        let superblock = dump.superblock();
        assert_eq!((superblock.osd, &superblock.store[..4]), (4, "abab"));
        let first_in_log = dump.checkpoint().unwrap().next_seq;
        let mut records = Vec::new();
        dump.each_record(|record| records.push(record)).unwrap();
        assert!(!records.is_empty() && records[0].seq + u64::from(records[0].count) > first_in_log);
        let steps: Vec<String> = records.iter().flat_map(|r| r.transactions.concat()).collect();
        for part in ["share 1 with 2: blocks 0+2 as 30", "key\\n = 5 bytes", "content in the log"] {
            assert!(steps.iter().any(|step| step.contains(part)), "{steps:?} without {part:?}");
        }
        assert_eq!(dump.collections().unwrap(), [CollectionDump { pg: PG.to_string(), objects: 2 }]);
        let mut objects = Vec::new();
        dump.each_object(PG, |object| objects.push(object)).unwrap();
        assert_eq!(objects.iter().map(|object| object.blocks).collect::<Vec<_>>(), [20, 2]);
        let a = dump.object(PG, &object("a")).unwrap();
        assert_eq!(
            a.extents.iter().map(|extent| (extent.blocks, extent.refs)).collect::<Vec<_>>(),
            [(2, 2), (18, 1)]
        );
        assert_eq!(a.extents[1].in_log, 1);
        assert_eq!(a.extents[1].crcs[3], format!("{:08x}", crc32fast::hash(&[2; 4096])));
        let b = dump.object(PG, &object("b")).unwrap();
        assert_eq!((b.extents.len(), b.extents[0].offset), (1, range.0));
        assert_eq!(b.extents[0].device_offset, a.extents[0].device_offset);
        assert_eq!(b.omap_keys, [("key\\n".to_owned(), 5)]);
        assert_eq!(dump.find("b").unwrap(), [(PG, ObjectId::clone(&object("b")))]);
        assert_eq!(dump.find(&object("b").to_string()).unwrap(), [(PG, ObjectId::clone(&object("b")))]);
        assert_eq!(dump.find("c").unwrap(), []);
        assert!(matches!(dump.object(PG, &object("c")), Err(ReadError::NoObject { .. })));
        let free = dump.free_space();
        assert_eq!(free.free_blocks, free.blocks - 20);
        assert_eq!(free.histogram.iter().map(|(_, runs, _)| runs).sum::<u64>(), free.runs);
        assert_eq!(free.histogram.iter().map(|(_, _, blocks)| blocks).sum::<u64>(), free.free_blocks);
        assert!(free.fragmentation < 0.1 && free.longest_run_blocks > 1000, "{free:?}");
        assert_eq!(handle.stats().writes, writes, "a dump writes nothing");
        let json = serde_json::to_value(&b).unwrap();
        assert_eq!(json["size"], 32 * BLOCK_BYTES);
        assert_eq!(json["extents"][0]["refs"], 2);
    }
}
