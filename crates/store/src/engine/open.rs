//! Creates and opens stores: superblock, index, then the log.

use super::checkpoint::Checkpointing;
use super::commit::Commit;
use super::discard::Discards;
use super::log::Log;
use super::read::Reads;
use super::runner::IndexRunner;
use super::{Counters, Engine};
use crate::canary::Canary;
use crate::device::crypt::{Crypt, unlock};
use crate::device::{BlockingDevice, BufferPool, Device};
use crate::error::{Damage, StoreError};
use crate::format::codec::{Malformed, Reader};
use crate::format::features::Features;
use crate::format::mutation::Mutation;
use crate::format::record::HEADER_BYTES;
use crate::format::superblock::{Reserved, SUPERBLOCK_BYTES, Superblock, log_lengths, second_places};
use crate::format::values::Checkpoint;
use crate::index::Index;
use crate::keys::{DiskKey, KeyArea, KeyError};
use crate::limits::BLOCK_BYTES;
use crate::regions;
use crate::state::{Misfit, State};
use bytes::Bytes;
use slab::Slab;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Minimum size of the index region in any case. The index library starts with more than 1 MiB.
const INDEX_BYTES_LEAST: u64 = 2 << 20;
/// Minimum size of the data region.
const DATA_BYTES_MIN: u64 = 1 << 20;

/// Parameters for creating a store.
#[derive(Clone, Debug, Default)]
pub struct CreateOptions {
    /// ID of the cluster; zero if it is not known yet.
    pub cluster: [u8; 16],
    /// ID of the OSD; −1 if it is not known yet.
    pub osd: i32,
    /// ID of the store, chosen at random.
    pub store: [u8; 16],
    /// Size of the log ring in bytes, rounded up to a power of two from 128 KiB to 4 GiB. By default it
    /// depends on the size of the device.
    pub log_bytes: Option<u64>,
    /// Size of the index region in bytes. By default it depends on the size of the device.
    pub index_bytes: Option<u64>,
    /// Whether to replace an existing store, whose content is lost.
    pub force: bool,
    /// Whether log and index are on flash, and the data on a hard disk.
    pub has_flash_log: bool,
}

/// Parameters for opening a store.
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// Memory for decoded index entries, in bytes.
    pub cache_bytes: usize,
    /// Page cache of the index library, in bytes.
    pub page_cache_bytes: usize,
    /// Memory for data that was read, in bytes. Without it everything is read from the device again.
    pub read_cache_bytes: usize,
    /// Memory for I/O buffers, in bytes.
    pub buffer_bytes: usize,
    /// Expected cluster. The store of another cluster is rejected.
    pub cluster: Option<[u8; 16]>,
    /// Whether a rejected transaction stops the store, so that no later transaction takes effect. For callers
    /// whose transactions build on each other. Such a caller has to keep the index within its limit by itself
    /// ([`crate::Usage`]). The store goes on beyond the limit while the index region has pages, because a stop would
    /// also prevent removals.
    pub stops_at_refusal: bool,
    /// Whether a partial change of a damaged block is accepted and leaves the block damaged, unless several
    /// objects share the block. Otherwise the change is rejected. For callers that have other copies of the
    /// data, and fetch one when they read the block.
    pub keeps_damage: bool,
    /// Whether freed blocks are returned to a medium that takes them.
    pub discards: bool,
}

impl Default for OpenOptions {
    fn default() -> Self {
        OpenOptions {
            cache_bytes: 96 << 20,
            page_cache_bytes: 32 << 20,
            read_cache_bytes: 0,
            buffer_bytes: 64 << 20,
            cluster: None,
            stops_at_refusal: false,
            keeps_damage: false,
            discards: true,
        }
    }
}

fn layout(device: &dyn BlockingDevice, options: &CreateOptions) -> Result<Superblock, StoreError> {
    let geometry = device.geometry();
    let device_bytes = geometry.len_bytes / BLOCK_BYTES * BLOCK_BYTES;
    let too_small = |what, given, least| StoreError::TooSmall { what, given, least };
    let log_bytes = match options.log_bytes {
        Some(wanted) => log_lengths().find(|len| *len >= wanted).ok_or_else(|| StoreError::LogTooLarge {
            wanted,
            most: log_lengths().next_back().unwrap_or(0),
        })?,
        None => regions::log_bytes(device_bytes),
    };
    let index_bytes = options.index_bytes.unwrap_or(regions::index_bytes(device_bytes));
    let index_bytes = index_bytes.next_multiple_of(BLOCK_BYTES);
    if index_bytes < INDEX_BYTES_LEAST {
        return Err(too_small("the index region is too small", index_bytes, INDEX_BYTES_LEAST));
    }
    let index_offset = 2 * SUPERBLOCK_BYTES + log_bytes;
    let data_offset = index_offset + index_bytes;
    let least = data_offset + DATA_BYTES_MIN;
    if device_bytes < least {
        return Err(too_small("the device is too small for a store", device_bytes, least));
    }
    Ok(Superblock {
        features: Features {
            compat: if options.has_flash_log { Features::FLASH_LOG } else { 0 },
            ..Features::default()
        },
        store: options.store,
        cluster: options.cluster,
        osd: options.osd,
        device_bytes,
        log_unit_bytes: device.physical_sector_bytes(),
        log_offset: SUPERBLOCK_BYTES,
        log_bytes,
        index_offset,
        index_bytes,
        data_offset,
        data_blocks: (device_bytes - data_offset) / BLOCK_BYTES,
        reserved: Reserved::default(),
    })
}

impl<D: Device> Engine<D> {
    /// Creates an empty store. The superblocks are written last, so that a half-made store is not recognised.
    ///
    /// # Errors
    /// [`StoreError::AlreadyAStore`] unless forced, [`StoreError::TooSmall`], and I/O errors of the device.
    pub fn create(
        device: Arc<dyn BlockingDevice>,
        options: &CreateOptions,
    ) -> Result<Superblock, StoreError> {
        Self::create_with_key(device, options, None)
    }

    /// As [`Self::create`]. With a key, the store is encrypted, and has this key area.
    ///
    /// # Errors
    /// As [`Self::create`], and if the area has another key.
    pub fn create_with_key(
        device: Arc<dyn BlockingDevice>,
        options: &CreateOptions,
        key: Option<(&DiskKey, &KeyArea)>,
    ) -> Result<Superblock, StoreError> {
        match Superblock::read(&*device) {
            Err(StoreError::NotAStore) => {}
            _ if options.force => {}
            Ok(found) => return Err(StoreError::AlreadyAStore { osd: found.osd }),
            Err(StoreError::Truncated { .. }) => return Err(StoreError::AlreadyAStore { osd: -1 }),
            Err(error) => return Err(error),
        }
        let flush_failed = |source| StoreError::Flush(Arc::new(source));
        let mut superblock = layout(&*device, options)?;
        if let Some((key, area)) = key {
            if !area.has(key) {
                return Err(KeyError::WrongKey.into());
            }
            superblock.set_key_area(area.clone());
        }
        let failed =
            |action, offset| move |source| StoreError::Device { action, offset, source: Arc::new(source) };
        // Erase both copies of an old superblock, wherever the old log ended. Neither may ever be read with
        // new content behind it.
        let zeros = vec![0; 1 << 20];
        for place in std::iter::once(0).chain(second_places(superblock.device_bytes)) {
            device
                .write_at(place, &zeros[..SUPERBLOCK_BYTES as usize])
                .map_err(failed("write the superblock", place))?;
        }
        device.sync().map_err(flush_failed)?;
        // Write the log instead of only reserving it, so that a file needs no block allocation during
        // commits. The zeros are not encrypted: the device still counts as empty after an interruption.
        let mut at = superblock.log_offset;
        let end = at + superblock.log_bytes;
        while at < end {
            let len = (end - at).min(zeros.len() as u64);
            device.write_at(at, &zeros[..len as usize]).map_err(failed("write the log", at))?;
            at += len;
        }
        superblock.log_unit_bytes = device
            .log_unit_bytes(superblock.log_offset)
            .map_err(failed("write the log", superblock.log_offset))?;
        let device = unlock(&device, &superblock, key.map(|(key, _)| key))?;
        let checkpoint = Checkpoint { next_seq: 1, next_nid: 1, ..Checkpoint::default() };
        Index::create(Arc::clone(&device), (superblock.index_offset, superblock.index_bytes), checkpoint)?;
        device.sync().map_err(flush_failed)?;
        superblock.write(&*device)?;
        Ok(superblock)
    }

    /// Opens the store on a device: loads the last checkpoint, then replays every valid record of the log.
    /// Before that, the store takes the rest of a device that has grown, and an index that has shrunk gives space back.
    ///
    /// # Errors
    /// If the store cannot be opened.
    pub fn open(device: D, options: &OpenOptions, runner: Box<dyn IndexRunner>) -> Result<Self, StoreError> {
        Self::open_with_key(device, None, options, runner)
    }

    /// As [`Self::open`], also for a store whose key is sealed.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with_key(
        device: D,
        key: Option<&DiskKey>,
        options: &OpenOptions,
        runner: Box<dyn IndexRunner>,
    ) -> Result<Self, StoreError> {
        let blocking = device.blocking();
        let mut superblock = Superblock::read(&*blocking)?;
        superblock.check_writable()?;
        if let Some(wanted) = options.cluster.filter(|wanted| *wanted != superblock.cluster) {
            let (found, wanted) = (hex(&superblock.cluster), hex(&wanted));
            return Err(StoreError::OtherCluster { found, wanted });
        }
        let sector_bytes = blocking.geometry().sector_bytes;
        if sector_bytes > superblock.log_unit_bytes {
            return Err(StoreError::Sector { made: superblock.log_unit_bytes, found: sector_bytes });
        }
        if blocking.physical_sector_bytes() > superblock.log_unit_bytes {
            tracing::warn!(
                "the disk now has larger physical sectors than the store: writes are slower until the OSD is replaced"
            );
        }
        let pool = BufferPool::new(options.buffer_bytes);
        let device = Crypt::new(device, &superblock, key, pool.clone())?;
        let blocking = device.blocking();
        let repaired = super::reshape::prepare(&blocking, &mut superblock)?;
        let (mut state, log, last_seq) = load(&blocking, &superblock, options)?;
        repaired
            .into_iter()
            .for_each(|place| state.index().mirroring.count_repair("the store's layout", place));
        state.keeps_damage = options.keeps_damage;
        if let Some(key) = superblock.key(key)? {
            state.pending.encrypt(crate::device::crypt::ciphers(&key));
        }
        if let Some(offset) = log.torn {
            // Later writes could give its blocks the right content, and so bring it back.
            let failed =
                |source| StoreError::Device { action: "write the log", offset, source: Arc::new(source) };
            blocking.write_at(offset, &vec![0; superblock.log_unit_bytes as usize]).map_err(failed)?;
        }
        if log.usage().0 > 0 || log.torn.is_some() || superblock.key_area().is_some() {
            // After a process was killed, records and key area may be in the device's cache only. They must
            // be durable before anyone sees their effect or overwrites a block. (The index library flushes
            // when it opens, but that is an implementation detail.)
            let failed = |source| StoreError::Flush(Arc::new(source));
            blocking.sync().map_err(failed)?;
        }
        let mut engine = Engine {
            device,
            superblock,
            state,
            log,
            pool,
            runner,
            queue: VecDeque::new(),
            queue_bytes: 0,
            staged: VecDeque::new(),
            bodies: Default::default(),
            staged_bytes: 0,
            arriving_bytes: 0,
            commit: Commit::default(),
            last_seq,
            durable_seq: last_seq,
            unstable: Default::default(),
            checkpointing: Checkpointing::default(),
            conversion: Default::default(),
            starved: false,
            writebacks: 0,
            dirty_bytes: crate::limits::DIRTY_BYTES_START,
            reload: Default::default(),
            sweep: Default::default(),
            evicts_from: 0,
            audit: super::audit::Audit::at_open(),
            discards: Discards::default(),
            may_discard: options.discards,
            is_writing_back: false,
            is_resting: false,
            reads: Reads::default(),
            releases: 0,
            may_wait: true,
            spare_tokens: Vec::new(),
            scrubs: BTreeMap::new(),
            moves: BTreeMap::new(),
            has_fetched: false,
            purposes: Slab::new(),
            queued_ios: 0,
            backlog: VecDeque::new(),
            completions: Vec::new(),
            events: Vec::new(),
            failure: None,
            stops_at_refusal: options.stops_at_refusal,
            counters: Counters::default(),
        };
        // The first checkpoint would wait minutes for a hard disk to take what was replayed.
        engine.evict();
        if let Some(offset) = engine.log.damaged {
            engine.state.index().mirroring.count_repair("the log", offset);
            engine.request_checkpoint();
        }
        Ok(engine)
    }
}

/// Loads the state of a store, including its log. Returns the state, the log, and the sequence number of the
/// last transaction.
pub(crate) fn load(
    device: &Arc<dyn BlockingDevice>,
    superblock: &Superblock,
    options: &OpenOptions,
) -> Result<(State, Log, u64), StoreError> {
    let (mut state, checkpoint) = State::open(device, superblock, options)?;
    let position = checkpoint.log_position;
    if position >= superblock.log_bytes || !position.is_multiple_of(superblock.log_unit_bytes.into()) {
        return Err(Damage::Entry { table: "meta", key: "checkpoint".into() }.into());
    }
    let mut log = Log::new(superblock, position);
    log.keep_from(state.pending.evicted().oldest().map(|oldest| oldest.position));
    let mut next_seq = checkpoint.next_seq;
    let mut next = log.read_next(&**device, next_seq, false)?;
    while let Some((header, offset, body)) = next {
        next = log.read_next(&**device, header.seq + u64::from(header.count), true)?;
        let damaged = |why| StoreError::from(Damage::Record { seq: header.seq, offset, why });
        // A checkpoint within a record, or any trace of a later one, shows that it was flushed.
        if next.is_none()
            && header.seq == next_seq
            && !Canary::TrustLastRecord.is_on()
            && super::torn::lacks_data(&**device, body.clone())
                .map_err(|Malformed| damaged("it does not decode"))?
            && log.without_last().find_later(&**device, next_seq)?.is_none()
        {
            log = log.without_last();
            break;
        }
        let (start, first_position) =
            (body.as_ptr().addr(), offset - superblock.log_offset + HEADER_BYTES as u64);
        let position_of = |payload: &Bytes| {
            superblock.has_flash_log().then(|| first_position + (payload.as_ptr().addr() - start) as u64)
        };
        let mut reader = Reader::new(body);
        for seq in header.seq..header.seq + u64::from(header.count) {
            let transaction =
                take_transaction(&mut reader).map_err(|Malformed| damaged("it does not decode"))?;
            // The checkpoint may already contain the first transactions of a record.
            if seq < next_seq {
                continue;
            }
            replay(&mut state, transaction, seq, log.damaged.is_some(), position_of).map_err(|misfit| {
                match misfit {
                    None => damaged("it does not decode"),
                    Some(Misfit::Contradiction(why)) => damaged(why),
                    Some(Misfit::Store(error)) => error,
                }
            })?;
        }
        reader.end().map_err(|Malformed| damaged("it does not decode"))?;
        next_seq = header.seq + u64::from(header.count);
    }
    if log.find_later(&**device, next_seq)?.is_some() {
        let why = "it is damaged, although a later record exists";
        return Err(Damage::Record { seq: next_seq, offset: log.head_offset(), why }.into());
    }
    state.replayed();
    Ok((state, log, next_seq - 1))
}

pub(crate) fn take_transaction(reader: &mut Reader) -> Result<Bytes, Malformed> {
    let len = reader.u32()? as usize;
    reader.take(len)
}

/// `position_of` tells where a payload is in the ring, if it may be evicted.
fn replay(
    state: &mut State,
    transaction: Bytes,
    seq: u64,
    verifies: bool,
    position_of: impl Fn(&Bytes) -> Option<u64>,
) -> Result<(), Option<Misfit>> {
    let mut reader = Reader::new(transaction);
    while reader.left() > 0 {
        let mutation = Mutation::decode(&mut reader).map_err(|Malformed| None)?;
        state.apply(&mutation, seq).map_err(Some)?;
        if let Mutation::Map { unit, payload: Some(payload), .. } = &mutation
            && let Some(position) = position_of(payload)
        {
            for block in 0..payload.len() as u64 / BLOCK_BYTES {
                state.pending.logged(unit + block, seq, (position + block * BLOCK_BYTES) as u32);
            }
        }
        if verifies {
            // Reads then go to the block's place, and fail their checksum unless it was written back.
            super::salvage::damaged_units(&mutation).into_iter().for_each(|unit| state.pending.free(unit));
        }
    }
    Ok(())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::canary::Canary;
    use crate::device::Wait;
    use crate::device::sim::{Cut, SimDevice, SimOptions};
    use crate::engine::runner::Inline;
    use crate::{Op, Transaction};
    use cairn_types::{PgId, PoolId};

    fn open(device: SimDevice) -> Engine<SimDevice> {
        Engine::open(device, &OpenOptions::default(), Box::new(Inline::default())).unwrap()
    }

    #[test]
    fn a_device_with_larger_sectors_than_at_creation_is_rejected() {
        let device = SimDevice::new(16 << 20, SimOptions::default());
        let handle = device.handle();
        Engine::<SimDevice>::create(handle.blocking(), &CreateOptions::default()).unwrap();
        let larger = SimOptions { sector_bytes: 4096, ..SimOptions::default() };
        let device = SimDevice::from_image(handle.image(), larger);
        let error = Engine::open(device, &OpenOptions::default(), Box::new(Inline::default())).unwrap_err();
        assert!(matches!(error, StoreError::Sector { made: 512, found: 4096 }), "{error}");
    }

    #[test]
    fn a_checkpoint_with_an_invalid_log_position_is_damage() {
        for log_position in [100, 128 << 10, u64::MAX] {
            let device = SimDevice::new(16 << 20, SimOptions::default());
            let blocking = device.handle().blocking();
            let options = CreateOptions { log_bytes: Some(128 << 10), ..CreateOptions::default() };
            let superblock = Engine::<SimDevice>::create(Arc::clone(&blocking), &options).unwrap();
            let region = (superblock.index_offset, superblock.index_bytes);
            let checkpoint = Checkpoint { next_seq: 1, next_nid: 1, log_position, ..Checkpoint::default() };
            Index::create(blocking, region, checkpoint).unwrap();
            let error =
                Engine::open(device, &OpenOptions::default(), Box::new(Inline::default())).unwrap_err();
            assert!(matches!(error, StoreError::Damaged(Damage::Entry { table: "meta", .. })), "{error}");
        }
    }

    #[test]
    fn records_are_flushed_at_open_before_they_count() {
        let device = SimDevice::new(16 << 20, SimOptions::default());
        let handle = device.handle();
        Engine::<SimDevice>::create(handle.blocking(), &CreateOptions::default()).unwrap();
        let pg = PgId { pool: PoolId(1), seed: 0 };
        let mut engine = open(device);
        // As if the process was killed between the record's write and its flush.
        Canary::set(Some(Canary::RecordNotDurable));
        engine.submit(1, Transaction { ops: vec![Op::CreateCollection(pg)] }).unwrap();
        while engine.unfinished() > 0 {
            engine.poll(Wait::Event, &mut Vec::new()).unwrap();
        }
        assert!(handle.unstable() > 0);
        std::mem::forget(engine);
        // The record is replayed: readers see its effect, and its blocks may be overwritten.
        assert!(open(handle.reopen()).collections().contains(&pg));
        let after = SimDevice::from_image(handle.power_cut(&Cut::LoseAll), SimOptions::default());
        assert!(open(after).collections().contains(&pg));
    }
}
