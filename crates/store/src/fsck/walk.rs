//! Visits everything that a store refers to, and compares it with the counts and the free map of the store.
//!
//! Memory is bounded: numbers and reference counts that do not fit into a [`Window`] take further walks.

use super::window::Window;
use super::{Finding, Findings};
use crate::alloc::{Allocator, CHUNK_BLOCKS};
use crate::device::BlockingDevice;
use crate::device::sim::SplitMix64;
use crate::error::{Damage, ReadError, StoreError};
use crate::format::family::Member;
use crate::format::journal::JournalHead;
use crate::format::superblock::Superblock;
use crate::format::values::{Head, Shard, ShardKey};
use crate::key::{object_of, pg_of};
use crate::limits::{BLOCK_BYTES, IO_BYTES_MAX, SHARD_BLOCKS};
use crate::state::{Located, State};
use bytes::Bytes;
use cairn_types::PgId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

const BLOCK: usize = BLOCK_BYTES as usize;
/// Number of objects looked up at a time.
const PAGE_OBJECTS: usize = 1024;

/// References to a device block that has several users, or a user that marks it as shared.
struct Sharing {
    count: u32,
    crc: u32,
    /// Whether all users mark it as shared.
    is_marked: bool,
}

/// Result of a walk: the correct values for the index.
pub(super) struct Walk {
    pub objects: u64,
    pub blocks: u64,
    pub deep_bytes: u64,
    /// Highest object or omap number in use.
    pub last_number: u64,
    /// The correct free map.
    pub alloc: Allocator,
    /// Chunks of the stored free map that are wrong.
    pub chunks: BTreeSet<u32>,
    /// Correct counts of those shared units whose stored count is wrong.
    pub refs: Vec<(u64, u32)>,
    /// Correct numbers of objects of those common shards whose stored number is wrong.
    pub shard_refs: Vec<(ShardKey, u32)>,
    pub orphan_shards: Vec<(u64, u32)>,
    pub orphan_omaps: Vec<u64>,
    pub orphan_journals: Vec<PgId>,
}

struct Walker<'a> {
    state: &'a mut State,
    device: &'a dyn BlockingDevice,
    findings: &'a mut Findings,
    progress: &'a mut dyn FnMut(u64, u64),
    deep: bool,
    done: u64,
    total: u64,
    walk: Walk,
    sharing: Window<Sharing>,
    /// Numbers of objects that have each common shard.
    common: BTreeMap<ShardKey, u32>,
    /// Sum of the fingerprints of all shards that are members of families.
    members: u64,
    nids: Window<()>,
    omaps: Window<()>,
    buf: Vec<u8>,
}

/// Adjacent device blocks of an object: (byte offset in the object, slot).
type Run = Vec<(u64, Located)>;

/// Visits everything. An error of the index ends the walk early and becomes a finding.
pub(super) fn walk(
    state: &mut State,
    superblock: &Superblock,
    device: &dyn BlockingDevice,
    deep: bool,
    findings: &mut Findings,
    progress: &mut dyn FnMut(u64, u64),
) -> Walk {
    let alloc = Allocator::new(superblock.data_offset / BLOCK_BYTES, superblock.data_blocks);
    let total = if deep { state.alloc.used_blocks() } else { state.objects() };
    let mut walker = Walker {
        state,
        device,
        findings,
        progress,
        deep,
        done: 0,
        total,
        walk: Walk {
            objects: 0,
            blocks: 0,
            deep_bytes: 0,
            last_number: 0,
            alloc,
            chunks: BTreeSet::new(),
            refs: Vec::new(),
            shard_refs: Vec::new(),
            orphan_shards: Vec::new(),
            orphan_omaps: Vec::new(),
            orphan_journals: Vec::new(),
        },
        sharing: Window::new(),
        common: BTreeMap::new(),
        members: 0,
        nids: Window::new(),
        omaps: Window::new(),
        buf: Vec::new(),
    };
    if let Err(error) = walker.everything() {
        walker.findings.add(Finding::Index(error));
    }
    (walker.progress)(walker.total, walker.total);
    walker.walk
}

/// Sums of these compare two sets of members without storing them.
fn fingerprint(Member { family, bit }: Member) -> u64 {
    SplitMix64::new(family.rotate_left(6) ^ u64::from(bit)).next_u64()
}

impl Walker<'_> {
    /// Visits all objects, and checks what is in the windows.
    fn objects(&mut self) -> Result<(), StoreError> {
        let mut after: Option<Bytes> = None;
        loop {
            let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let keys = self.state.head_keys(&[], from, PAGE_OBJECTS)?;
            let Some(last) = keys.last() else { break };
            after = Some(last.clone());
            for key in &keys {
                self.object(key)?;
            }
        }
        self.orphans()?;
        self.refs()
    }

    /// Visits all objects again for the next windows, and keeps only what these show.
    fn again(&mut self) -> Result<(), StoreError> {
        self.walk.alloc = Allocator::new(self.walk.alloc.base(), self.walk.alloc.blocks());
        (self.deep, self.walk.objects, self.walk.blocks) = (false, 0, 0);
        self.common.clear();
        let known = std::mem::take(self.findings);
        let result = self.objects();
        let found = std::mem::replace(self.findings, known);
        let known: BTreeSet<String> = self.findings.list.iter().map(Finding::to_string).collect();
        self.findings.left_out = self.findings.left_out.max(found.left_out);
        let new = found.list.into_iter().filter(|finding| !known.contains(&finding.to_string()));
        new.for_each(|finding| self.findings.add(finding));
        result
    }

    fn everything(&mut self) -> Result<(), StoreError> {
        self.objects()?;
        self.families()?;
        while self.sharing.advance() | self.nids.advance() | self.omaps.advance() {
            self.again()?;
        }
        self.journals()?;
        self.shard_refs()?;
        self.free_map();
        let found = self.state.objects();
        if self.walk.objects != found {
            self.findings.add(Finding::ObjectCount { counted: self.walk.objects, found });
        }
        let next = self.state.next_nid();
        if self.walk.last_number >= next {
            self.findings.add(Finding::NextNumber { used: self.walk.last_number, next });
        }
        Ok(())
    }

    fn advance(&mut self, by: u64) {
        self.done = (self.done + by).min(self.total);
        (self.progress)(self.done, self.total);
    }

    fn object(&mut self, key: &Bytes) -> Result<(), StoreError> {
        self.walk.objects += 1;
        if !self.deep && self.walk.objects.is_multiple_of(PAGE_OBJECTS as u64) {
            self.advance(PAGE_OBJECTS as u64);
        }
        let (named, owner) = (object_of(key), self.state.collection_of(key));
        let object: Box<str> = match &named {
            Some((pg, object)) => format!("{object} of {}", owner.unwrap_or(*pg)).into(),
            None => {
                let key = format!("{key:02x?}");
                self.findings.add(Finding::Entry(Damage::Entry { table: "heads", key: key.clone() }));
                key.into()
            }
        };
        if let Some(pg) = pg_of(key).filter(|_| owner.is_none()) {
            self.findings.add(Finding::NoCollection { object: object.clone(), pg });
        }
        let head = match self.state.head(key) {
            Ok(Some(head)) => head,
            Ok(None) => return Ok(()),
            Err(error) => return self.findings.entry(error),
        };
        self.walk.last_number = self.walk.last_number.max(head.nid).max(head.omap);
        if head.omap != 0 && self.omaps.insert(head.omap, ()) {
            self.findings.add(Finding::NumberTwice { object: object.clone(), number: head.omap });
        }
        if self.nids.insert(head.nid, ()) {
            self.findings.add(Finding::NumberTwice { object, number: head.nid });
            return Ok(());
        }
        self.blocks(&object, &head)
    }

    /// The references that a shard holds. Those of a family count for the first member that has each block.
    fn references(&mut self, key: ShardKey) -> Result<Option<Arc<Shard>>, StoreError> {
        let Some(member) = self.state.member(key)? else { return self.state.shard(key.0, key.1) };
        self.members = self.members.wrapping_add(fingerprint(member));
        let (family, mut shard) = (self.state.family(member.family)?, Shard::default());
        let own = family
            .blocks_of(member, 0..SHARD_BLOCKS)
            .filter(|block| block.members.trailing_zeros() == u32::from(member.bit));
        own.for_each(|block| shard.slots[usize::from(block.place)] = block.reference());
        Ok(Some(Arc::new(shard)))
    }

    /// Checks that each member of each family is a shard of exactly one object.
    fn families(&mut self) -> Result<(), StoreError> {
        let mut sum = 0_u64;
        let listed = self.state.each_family(|family, members| {
            let members = (0..u64::BITS as u8).filter(|bit| members >> bit & 1 == 1);
            sum = members.map(|bit| fingerprint(Member { family, bit })).fold(sum, u64::wrapping_add);
        });
        if listed.is_ok() && sum != self.members {
            self.findings.add(Finding::Entry(Damage::Entry { table: "families", key: "members".into() }));
        }
        listed.or_else(|error| self.findings.entry(error))
    }

    /// Whether an object may have a device block.
    fn is_data(&self, unit: u64) -> bool {
        let State { alloc, space, .. } = &*self.state;
        alloc.contains(unit) && (alloc.is_used(unit) || !space.contains(unit))
    }

    fn blocks(&mut self, object: &str, head: &Head) -> Result<(), StoreError> {
        let mut run = Run::new();
        let mut unmarked: Option<(u64, u64, u64)> = None;
        for number in self.state.shards_of(head.nid)? {
            let shard = match self.references((head.nid, number)) {
                Ok(Some(shard)) => shard,
                Ok(None) => continue,
                Err(error) => {
                    self.findings.entry(error)?;
                    continue;
                }
            };
            if let Some(key) = shard.common {
                let objects = self.common.entry(key).or_default();
                *objects += 1;
                // Its references to blocks count once.
                if *objects > 1 {
                    continue;
                }
            }
            for (place, slot) in shard.slots.iter().enumerate().filter(|(_, slot)| !slot.is_hole()) {
                let offset = (u64::from(number) * SHARD_BLOCKS as u64 + place as u64) * BLOCK_BYTES;
                let Some(device_offset) =
                    slot.unit.checked_mul(BLOCK_BYTES).filter(|_| self.is_data(slot.unit))
                else {
                    let device_offset = slot.unit.saturating_mul(BLOCK_BYTES);
                    self.findings.add(Finding::OutOfRange { object: object.into(), offset, device_offset });
                    continue;
                };
                if offset >= head.size {
                    let (object, size) = (object.into(), head.size);
                    self.findings.add(Finding::BeyondEnd { object, size, offset, device_offset });
                }
                if !self.state.alloc.is_used(slot.unit) {
                    unmarked = match unmarked {
                        Some((from, unit, count))
                            if unit + count == slot.unit && from + count * BLOCK_BYTES == offset =>
                        {
                            Some((from, unit, count + 1))
                        }
                        other => {
                            self.used_but_free(object, other);
                            Some((offset, slot.unit, 1))
                        }
                    };
                }
                let slot = match self.state.located(*slot) {
                    Ok(slot) => slot,
                    Err(error) => {
                        self.findings.entry(error)?;
                        break;
                    }
                };
                if !self.refer(object, offset, slot) || !self.deep {
                    continue;
                }
                if run.last().is_some_and(|(_, last)| last.unit + 1 != slot.unit)
                    || run.len() == IO_BYTES_MAX / BLOCK
                {
                    self.verify(object, &run);
                    run.clear();
                }
                run.push((offset, slot));
            }
        }
        self.used_but_free(object, unmarked);
        self.verify(object, &run);
        Ok(())
    }

    fn used_but_free(&mut self, object: &str, run: Option<(u64, u64, u64)>) {
        if let Some((offset, unit, blocks)) = run {
            let device_offset = unit * BLOCK_BYTES;
            let object = object.into();
            self.findings.add(Finding::UsedButFree { object, offset, device_offset, blocks });
        }
    }

    /// Counts a reference to a device block. Returns whether it is the first one with this checksum, so that
    /// the block needs to be verified.
    fn refer(&mut self, object: &str, offset: u64, slot: Located) -> bool {
        let device_offset = slot.unit * BLOCK_BYTES;
        let is_first = self.walk.alloc.mark_used(slot.unit);
        if is_first {
            self.walk.blocks += 1;
            if slot.shared {
                let sharing = Sharing { count: 1, crc: slot.crc, is_marked: true };
                self.sharing.insert(slot.unit, sharing);
            }
            return true;
        }
        if !self.sharing.keys.contains(&slot.unit) {
            return false;
        }
        let object = object.into();
        let Some(sharing) = self.sharing.entries.get_mut(&slot.unit) else {
            // The first user did not mark it as shared.
            self.sharing.insert(slot.unit, Sharing { count: 2, crc: slot.crc, is_marked: false });
            self.findings.add(Finding::CrossLinked { object, offset, device_offset });
            return true;
        };
        sharing.count += 1;
        let other = sharing.crc;
        if !slot.shared {
            sharing.is_marked = false;
            self.findings.add(Finding::CrossLinked { object, offset, device_offset });
        } else if other != slot.crc {
            let expected = slot.crc;
            self.findings.add(Finding::ChecksumsDiffer { object, offset, device_offset, expected, other });
        }
        other != slot.crc
    }

    /// Reads adjacent blocks and verifies their checksums.
    fn verify(&mut self, object: &str, run: &Run) {
        let Some((_, first)) = run.first() else { return };
        let first = first.unit;
        self.advance(run.len() as u64);
        self.walk.deep_bytes += (run.len() * BLOCK) as u64;
        let mut buf = std::mem::take(&mut self.buf);
        buf.resize(run.len() * BLOCK, 0);
        let is_whole = self.device.read_at(first * BLOCK_BYTES, &mut buf).is_ok();
        for ((offset, slot), content) in run.iter().zip(buf.as_chunks_mut::<BLOCK>().0) {
            let (offset, device_offset) = (*offset, slot.unit * BLOCK_BYTES);
            // If the log has newer content for the block, verify that.
            let found = match self.state.pending.get(slot.unit) {
                Some(data) => crc32fast::hash(&data),
                None => {
                    // One bad sector fails the whole read. In that case read each block on its own.
                    let at = self.state.content_offset(slot.unit);
                    let read = if is_whole && at == device_offset {
                        Ok(())
                    } else {
                        self.device.read_at(at, content)
                    };
                    if let Err(source) = read {
                        let (object, source) = (object.into(), Arc::new(source));
                        let error = ReadError::Device { object, offset, device_offset, source };
                        self.findings.add(Finding::Data(error));
                        continue;
                    }
                    crc32fast::hash(content)
                }
            };
            if found != slot.crc {
                let (object, expected) = (object.into(), slot.crc);
                let error = ReadError::Corrupt { object, offset, device_offset, expected, found };
                self.findings.add(Finding::Data(error));
            }
        }
        self.buf = buf;
    }

    fn orphans(&mut self) -> Result<(), StoreError> {
        let known = self.walk.orphan_shards.len();
        let (nids, orphans) = (&self.nids, &mut self.walk.orphan_shards);
        self.state.each_shard(.., |(nid, shard)| {
            if nids.lacks(nid) {
                orphans.push((nid, shard));
            }
        })?;
        for &(nid, shard) in &self.walk.orphan_shards[known..] {
            self.findings.add(Finding::OrphanShard { nid, shard });
            self.walk.last_number = self.walk.last_number.max(nid);
        }
        for omap in self.state.omap_numbers()? {
            if self.omaps.lacks(omap) {
                self.findings.add(Finding::OrphanOmap(omap));
                self.walk.orphan_omaps.push(omap);
                self.walk.last_number = self.walk.last_number.max(omap);
            }
        }
        Ok(())
    }

    fn journals(&mut self) -> Result<(), StoreError> {
        for pg in self.state.journals()? {
            if !self.state.collections().contains(&pg) {
                self.findings.add(Finding::OrphanJournal(pg));
                self.walk.orphan_journals.push(pg);
                continue;
            }
            let Some(mut left) = self.state.journal(pg).as_ref().map(JournalHead::range) else { continue };
            while !left.is_empty() {
                match self.state.journal_entries(pg, left.start, IO_BYTES_MAX) {
                    Ok(entries) => left.start += entries.len() as u64,
                    Err(error) => {
                        self.findings.entry(error)?;
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    fn refs(&mut self) -> Result<(), StoreError> {
        let mut said = self.state.refs_in(self.sharing.keys.clone())?;
        for (&unit, sharing) in &self.sharing.entries {
            let found = said.remove(&unit).unwrap_or(1);
            // If some users do not mark the block as shared, no count is right. That was reported before.
            if sharing.is_marked && sharing.count != found {
                let (device_offset, counted) = (unit * BLOCK_BYTES, sharing.count);
                self.findings.add(Finding::WrongRefs { device_offset, counted, found });
                self.walk.refs.push((unit, counted));
            }
        }
        for (unit, found) in said {
            let counted = u32::from(self.walk.alloc.contains(unit) && self.walk.alloc.is_used(unit));
            let device_offset = unit.saturating_mul(BLOCK_BYTES);
            self.findings.add(Finding::WrongRefs { device_offset, counted, found });
            self.walk.refs.push((unit, counted));
        }
        Ok(())
    }

    fn shard_refs(&mut self) -> Result<(), StoreError> {
        let mut said = self.state.all_shard_refs()?;
        let counted = std::mem::take(&mut self.common);
        let found = counted.into_iter().map(|(key, counted)| (key, counted, said.remove(&key).unwrap_or(0)));
        let mut found: Vec<(ShardKey, u32, u32)> = found.collect();
        found.extend(said.into_iter().map(|(key, found)| (key, 0, found)));
        for (key, counted, found) in found.into_iter().filter(|(_, counted, found)| counted != found) {
            let (nid, shard) = key;
            self.findings.add(Finding::WrongShardRefs { nid, shard, counted, found });
            self.walk.shard_refs.push((key, counted));
        }
        Ok(())
    }

    fn free_map(&mut self) {
        let base = self.walk.alloc.base();
        let mut leak: Option<(u64, u64)> = None;
        for chunk in 0..self.walk.alloc.blocks().div_ceil(CHUNK_BLOCKS) as u32 {
            let (is, should) = (self.state.alloc.chunk(chunk), self.walk.alloc.chunk(chunk));
            if is == should {
                continue;
            }
            self.walk.chunks.insert(chunk);
            for (byte, (is, should)) in is.iter().zip(&should).enumerate() {
                let wrong = is & !should;
                for bit in (0..8).filter(|bit| wrong >> bit & 1 == 1) {
                    let unit = base + u64::from(chunk) * CHUNK_BLOCKS + byte as u64 * 8 + bit;
                    leak = match leak {
                        Some((first, count)) if first + count == unit => Some((first, count + 1)),
                        other => {
                            self.leaked(other);
                            Some((unit, 1))
                        }
                    };
                }
            }
        }
        self.leaked(leak);
    }

    fn leaked(&mut self, run: Option<(u64, u64)>) {
        if let Some((unit, blocks)) = run {
            self.findings.add(Finding::Leaked { device_offset: unit * BLOCK_BYTES, blocks });
        }
    }
}
