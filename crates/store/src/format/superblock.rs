//! The superblock. There are two copies: at the start of the device and after the log.

use super::codec::{Malformed, Put, Reader};
use super::extension::Link;
use super::features::Features;
use crate::device::BlockingDevice;
use crate::error::StoreError;
use crate::keys::{DiskKey, KEY_AREA_BYTES, KeyArea, KeyError, Locked};
use crate::limits::BLOCK_BYTES;
use bytes::Bytes;
use cairn_types::OsdId;
use std::fmt;
use std::sync::Arc;

/// First bytes of a superblock. The magic, the version after it and the checksum at the sector's end have the
/// same place in every version, so that each version can recognise a store of another one.
pub const MAGIC: &[u8; 8] = b"cairnosd";
/// Version of the whole format.
pub const VERSION: u32 = 4;
/// Space that a superblock takes, in bytes.
pub const SUPERBLOCK_BYTES: u64 = BLOCK_BYTES;
/// Bytes of a superblock before its key area: the smallest unit that any device writes atomically.
const SECTOR: usize = 512;
/// Offset of the CRC-32, which covers everything before it in the sector.
const CRC_AT: usize = SECTOR - 4;
/// Offset at which the fields end.
const FIELDS_END: usize = 132;

/// Identity and layout of a store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Superblock {
    /// Features that the store uses beyond this version.
    pub features: Features,
    /// Random ID of the store.
    pub store: [u8; 16],
    /// ID of the cluster; zero before it is known.
    pub cluster: [u8; 16],
    /// ID of the OSD; −1 before it is known.
    pub osd: i32,
    /// Bytes of the device that the store uses.
    pub device_bytes: u64,
    /// Unit of log writes in bytes: the sector size of the device on which the store was created.
    pub log_unit_bytes: u32,
    /// Device offset of the log ring.
    pub log_offset: u64,
    /// Length of the log ring, in bytes.
    pub log_bytes: u64,
    /// Device offset of the index region.
    pub index_offset: u64,
    /// Length of the index region, in bytes.
    pub index_bytes: u64,
    /// Device offset of the data region.
    pub data_offset: u64,
    /// Number of 4 KiB blocks in the data region.
    pub data_blocks: u64,
    /// Space for features that this version does not know.
    pub reserved: Reserved,
}

/// The part of a superblock that is zero unless a feature uses it. It is written back as it was found.
/// It includes the key area, which a store has exactly if it has [`Features::ENCRYPTED`].
#[derive(Clone, PartialEq, Eq)]
pub struct Reserved([u8; CRC_AT - FIELDS_END], Option<Arc<KeyArea>>);

impl Default for Reserved {
    fn default() -> Self {
        Reserved([0; CRC_AT - FIELDS_END], None)
    }
}

impl fmt::Debug for Reserved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Reserved::default() { "zeros" } else { "in use" })
    }
}

impl Superblock {
    /// Device offsets of the two copies: the first block, and the one before the index.
    pub fn places(&self) -> [u64; 2] {
        [0, self.log_offset + self.log_bytes]
    }

    /// Whether this version may write to the store.
    ///
    /// # Errors
    /// [`StoreError::ReadOnlyFeatures`] when it must not.
    pub fn check_writable(&self) -> Result<(), StoreError> {
        self.features.unknown_ro_compat().map_or(Ok(()), |bits| Err(StoreError::ReadOnlyFeatures(bits)))
    }

    /// Whether the store has [`Features::FLASH_LOG`], and a level at which it can use that.
    pub fn has_flash_log(&self) -> bool {
        self.features.compat & Features::FLASH_LOG != 0 && self.features.incompat & Features::LEVEL_3 != 0
    }

    /// Whether the store uses [`Features::LEVEL_2`].
    pub fn is_upgraded(&self) -> bool {
        self.features.incompat & Features::LEVEL_2 != 0
    }

    /// The key area of an encrypted store.
    pub fn key_area(&self) -> Option<&KeyArea> {
        self.reserved.1.as_deref()
    }

    pub(crate) fn set_key_area(&mut self, area: KeyArea) {
        self.features.incompat |= Features::ENCRYPTED;
        if area.basic().is_some() {
            self.features.incompat |= Features::CLUSTER_KEYS;
        }
        self.reserved.1 = Some(Arc::new(area));
    }

    /// Overwrites the key area in both copies, so that nothing opens the store any more. It still tells whose it was.
    ///
    /// # Errors
    /// If a copy cannot be written. The other one is overwritten all the same.
    pub fn erase_key(mut self, device: &dyn BlockingDevice) -> Result<(), StoreError> {
        if self.key_area().is_none() {
            return Ok(());
        }
        self.set_key_area(KeyArea::erased());
        let [first, second] = self.places();
        self.write_copy(device, second).and(self.write_copy(device, first))
    }

    /// The sealed key, unless the store opens without one.
    pub fn locked(&self) -> Option<Locked> {
        let area = self.key_area().filter(|area| area.open_key().is_none())?.clone();
        Some(Locked { osd: OsdId(self.osd), store: self.store, area })
    }

    /// The key of the store: the one in the open, or else `given`. `None` if the store is not encrypted.
    ///
    /// # Errors
    /// If the key is sealed, and `given` is not that key.
    pub fn key(&self, given: Option<&DiskKey>) -> Result<Option<DiskKey>, KeyError> {
        match (self.locked(), given) {
            (None, _) => Ok(self.key_area().and_then(KeyArea::open_key).cloned()),
            (Some(locked), Some(key)) if locked.area.has(key) => Ok(Some(key.clone())),
            (Some(_), Some(_)) => Err(KeyError::WrongKey),
            (Some(locked), None) => Err(KeyError::Locked(Box::new(locked))),
        }
    }

    /// The newest extension of the index.
    pub(crate) fn newest_extension(&self) -> Link {
        let [a, b, c, d, e, f, g, h, i, j, k, l, ..] = self.reserved.0;
        let link = Link {
            unit: u64::from_le_bytes([a, b, c, d, e, f, g, h]),
            crc: u32::from_le_bytes([i, j, k, l]),
        };
        if self.is_upgraded() { link } else { Link::default() }
    }

    pub(crate) fn set_newest_extension(&mut self, link: Link) {
        self.reserved.0[..8].copy_from_slice(&link.unit.to_le_bytes());
        self.reserved.0[8..12].copy_from_slice(&link.crc.to_le_bytes());
    }

    /// Writes both copies durably. The first one counts, so it comes last.
    pub(crate) fn write(&self, device: &dyn BlockingDevice) -> Result<(), StoreError> {
        self.places().into_iter().rev().try_for_each(|offset| self.write_copy(device, offset))
    }

    fn write_copy(&self, device: &dyn BlockingDevice, offset: u64) -> Result<(), StoreError> {
        let failed =
            |source| StoreError::Device { action: "write the superblock", offset, source: Arc::new(source) };
        device.write_at(offset, &self.encode()).map_err(failed)?;
        device.sync().map_err(|source| StoreError::Flush(Arc::new(source)))
    }

    /// Whether the second copy is another valid superblock of this store, which an unfinished [`Self::write`] left.
    pub(crate) fn was_interrupted(&self, device: &dyn BlockingDevice) -> bool {
        let mut block = vec![0; SUPERBLOCK_BYTES as usize];
        let identity = |of: &Superblock| (of.store, of.cluster, of.osd, of.data_offset);
        device.read_at(self.places()[1], &mut block).is_ok()
            && matches!(Superblock::decode(&block), Ok(Some(second)) if second != *self && identity(&second) == identity(self))
    }

    /// Encodes the superblock as one block.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SUPERBLOCK_BYTES as usize);
        out.extend_from_slice(MAGIC);
        out.put_u32(VERSION);
        out.put_u32(self.log_unit_bytes);
        out.put_u64(self.features.compat);
        out.put_u64(self.features.ro_compat);
        out.put_u64(self.features.incompat);
        out.extend_from_slice(&self.store);
        out.extend_from_slice(&self.cluster);
        for field in [
            self.device_bytes,
            self.log_offset,
            self.log_bytes,
            self.index_offset,
            self.index_bytes,
            self.data_offset,
            self.data_blocks,
        ] {
            out.put_u64(field);
        }
        out.put_u32(self.osd as u32);
        debug_assert_eq!(out.len(), FIELDS_END);
        out.extend_from_slice(&self.reserved.0);
        let crc = crc32fast::hash(&out);
        out.put_u32(crc);
        out.extend(self.key_area().map(|area| area.encode(&self.store)).unwrap_or_default());
        out.resize(SUPERBLOCK_BYTES as usize, 0);
        out
    }

    /// Decodes a superblock. Returns `None` if there is none, or if it is damaged.
    ///
    /// # Errors
    /// If this version cannot read the store.
    pub fn decode(block: &[u8]) -> Result<Option<Self>, StoreError> {
        let Some((sector, rest)) = block.split_first_chunk::<SECTOR>() else { return Ok(None) };
        let mut reader = Reader::new(Bytes::copy_from_slice(sector));
        let crc = crc32fast::hash(&sector[..CRC_AT]).to_le_bytes();
        if !sector.starts_with(MAGIC) || sector[CRC_AT..] != crc {
            return Ok(None);
        }
        match Self::take(&mut reader) {
            Ok((VERSION, superblock)) => match superblock.features.unknown_incompat() {
                Some(bits) => Err(StoreError::IncompatFeatures(bits)),
                None => Ok(superblock.with_key_area(rest).filter(Superblock::is_sound)),
            },
            Ok((found, _)) => Err(StoreError::Version { found, known: VERSION }),
            Err(Malformed) => Ok(None),
        }
    }

    fn with_key_area(mut self, bytes: &[u8]) -> Option<Self> {
        if self.features.incompat & Features::ENCRYPTED != 0 {
            self.set_key_area(KeyArea::decode(bytes.get(..KEY_AREA_BYTES)?, &self.store).ok()?);
        }
        Some(self)
    }

    fn take(reader: &mut Reader) -> Result<(u32, Self), Malformed> {
        reader.array::<8>()?;
        let version = reader.u32()?;
        let log_unit_bytes = reader.u32()?;
        let features = Features { compat: reader.u64()?, ro_compat: reader.u64()?, incompat: reader.u64()? };
        let (store, cluster) = (reader.array()?, reader.array()?);
        let superblock = Superblock {
            features,
            store,
            cluster,
            log_unit_bytes,
            device_bytes: reader.u64()?,
            log_offset: reader.u64()?,
            log_bytes: reader.u64()?,
            index_offset: reader.u64()?,
            index_bytes: reader.u64()?,
            data_offset: reader.u64()?,
            data_blocks: reader.u64()?,
            osd: reader.u32()? as i32,
            reserved: Reserved(reader.array()?, None),
        };
        Ok((version, superblock))
    }

    /// Whether the regions are aligned, in order, without overlap, and within the device.
    fn is_sound(&self) -> bool {
        let aligned =
            [self.log_offset, self.log_bytes, self.index_offset, self.index_bytes, self.data_offset]
                .iter()
                .all(|field| field % BLOCK_BYTES == 0);
        let behind = |start: u64, len: u64, next: u64| start.checked_add(len).is_some_and(|end| end <= next);
        aligned
            && matches!(self.log_unit_bytes, 512 | 4096)
            && self.log_offset >= SUPERBLOCK_BYTES
            && self.log_bytes >= 16 * BLOCK_BYTES
            && behind(self.log_offset, self.log_bytes.saturating_add(SUPERBLOCK_BYTES), self.index_offset)
            && behind(self.index_offset, self.index_bytes, self.data_offset)
            && self
                .data_blocks
                .checked_mul(BLOCK_BYTES)
                .is_some_and(|len| behind(self.data_offset, len, self.device_bytes))
    }

    /// Reads the first copy, or the second if the first is damaged or unreadable.
    ///
    /// # Errors
    /// [`StoreError::NotAStore`]; an unknown version or feature; a device that is smaller than the store; the
    /// device's error, if the first copy is unreadable and there is no second.
    pub fn read(device: &dyn BlockingDevice) -> Result<Self, StoreError> {
        let found_bytes = device.geometry().len_bytes;
        let mut block = vec![0; SUPERBLOCK_BYTES as usize];
        let mut refused = None;
        let mut found = None;
        // The first copy tells where the second is. If the first is lost, all possible places are tried.
        for place in std::iter::once(0).chain(second_places(found_bytes)) {
            if place + SUPERBLOCK_BYTES > found_bytes {
                break;
            }
            if let Err(source) = device.read_at(place, &mut block) {
                let source = Arc::new(source);
                let action = "read the superblock";
                refused.get_or_insert(StoreError::Device { action, offset: place, source });
                continue;
            }
            found = Superblock::decode(&block)?.filter(|superblock| superblock.places().contains(&place));
            if found.is_some() {
                break;
            }
        }
        let superblock = found.ok_or_else(|| refused.unwrap_or(StoreError::NotAStore))?;
        if superblock.device_bytes > found_bytes {
            return Err(StoreError::Truncated { wanted: superblock.device_bytes, found: found_bytes });
        }
        Ok(superblock)
    }
}

/// Possible lengths of a log ring: powers of two from 128 KiB to 4 GiB. There are only a few, so that the
/// second superblock can be found when the first is lost.
pub fn log_lengths() -> impl DoubleEndedIterator<Item = u64> {
    (17..=32).map(|power| 1_u64 << power)
}

/// Possible device offsets of the second copy.
pub fn second_places(device_bytes: u64) -> impl Iterator<Item = u64> {
    log_lengths()
        .map(|len| SUPERBLOCK_BYTES + len)
        .filter(move |place| place + SUPERBLOCK_BYTES <= device_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::sim::{Fault, FaultRule, OpKind, SimDevice, SimHandle, SimOptions};
    use crate::dump::Dump;
    use crate::engine::runner::Inline;
    use crate::fsck::{self, FsckOptions};
    use crate::{CreateOptions, Engine, OpenOptions};

    const LOG_BYTES: u64 = 1 << 20;

    fn options() -> CreateOptions {
        CreateOptions { store: [7; 16], log_bytes: Some(LOG_BYTES), ..CreateOptions::default() }
    }

    fn store() -> (SimDevice, Arc<dyn BlockingDevice>) {
        let device = SimDevice::new(16 << 20, SimOptions::default());
        let blocking = device.handle().blocking();
        Engine::<SimDevice>::create(Arc::clone(&blocking), &options()).unwrap();
        (device, blocking)
    }

    /// A store as a later version may leave it, with data in the reserved part.
    fn store_with(features: Features) -> (SimDevice, Arc<dyn BlockingDevice>, Superblock) {
        let (device, blocking) = store();
        let mut superblock = Superblock::read(&*blocking).unwrap();
        superblock.features = features;
        superblock.reserved.0[300] = 0x5a;
        for place in superblock.places() {
            blocking.write_at(place, &superblock.encode()).unwrap();
        }
        (device, blocking, superblock)
    }

    fn open(device: SimDevice) -> Result<Engine<SimDevice>, StoreError> {
        Engine::open(device, &OpenOptions::default(), Box::new(Inline::default()))
    }

    fn check(blocking: &Arc<dyn BlockingDevice>, repair: bool) -> Result<fsck::FsckReport, StoreError> {
        fsck::check(blocking, &FsckOptions { deep: true, repair }, &mut |_, _| {})
    }

    #[test]
    fn an_unknown_compat_feature_is_ignored_and_outlives_a_repair() {
        let features = Features { compat: 1 << 63 | 1, ..Features::default() };
        let (device, blocking, superblock) = store_with(features);
        assert!(check(&blocking, false).unwrap().is_clean());
        blocking.write_at(superblock.places()[1], &[0; 512]).unwrap();
        assert_eq!(check(&blocking, true).unwrap().repaired.len(), 1);
        let mut block = vec![0; SUPERBLOCK_BYTES as usize];
        blocking.read_at(superblock.places()[1], &mut block).unwrap();
        assert_eq!(Superblock::decode(&block).unwrap(), Some(superblock));
        open(device).unwrap();
    }

    #[test]
    fn an_unknown_ro_compat_feature_allows_only_reads() {
        let features = Features { ro_compat: 1 << 3 | 1 << 40, ..Features::default() };
        let (device, blocking, _) = store_with(features);
        assert!(check(&blocking, false).unwrap().is_clean());
        assert_eq!(Dump::open(&blocking).unwrap().superblock().ro_compat_features, features.ro_compat);
        let handle = device.handle();
        let before = handle.event_count();
        for error in [check(&blocking, true).unwrap_err(), open(device).unwrap_err()] {
            assert!(matches!(error, StoreError::ReadOnlyFeatures(bits) if bits.mask() == features.ro_compat));
            assert!(error.to_string().contains("ro_compat feature bits 3, 40;"), "{error}");
        }
        assert_eq!(handle.event_count(), before, "nothing was written");
    }

    #[test]
    fn an_unknown_incompat_feature_is_refused() {
        let features = Features { incompat: 1 << 17, ..Features::default() };
        let (device, blocking, _) = store_with(features);
        let refusals = [
            check(&blocking, false).unwrap_err(),
            Dump::open(&blocking).unwrap_err(),
            Engine::<SimDevice>::create(Arc::clone(&blocking), &options()).unwrap_err(),
            open(device).unwrap_err(),
        ];
        for error in refusals {
            assert!(matches!(error, StoreError::IncompatFeatures(bits) if bits.mask() == 1 << 17), "{error}");
            assert!(error.to_string().contains("incompat feature bit 17;"), "{error}");
        }
    }

    #[test]
    fn another_version_is_rejected_before_anything_else() {
        let (device, blocking) = store();
        let mut block = vec![0xff; SUPERBLOCK_BYTES as usize];
        block[..8].copy_from_slice(MAGIC);
        block[8..12].copy_from_slice(&(VERSION + 1).to_le_bytes());
        let crc = crc32fast::hash(&block[..508]);
        block[508..512].copy_from_slice(&crc.to_le_bytes());
        blocking.write_at(0, &block).unwrap();
        let error = open(device).unwrap_err();
        assert!(matches!(error, StoreError::Version { found: 5, known: 4 }), "{error}");
    }

    fn unreadable(handle: &SimHandle, start: u64) {
        let (kind, range) = (OpKind::Read, start..start + SUPERBLOCK_BYTES);
        let fault = Fault::Error(libc::EIO);
        handle.inject(FaultRule { kind, range, skip: 0, count: u64::MAX, fault });
    }

    #[test]
    fn an_unreadable_superblock_copy_counts_as_damaged() {
        let (device, blocking) = store();
        let superblock = Superblock::read(&*blocking).unwrap();
        unreadable(&device.handle(), 0);
        assert_eq!(Superblock::read(&*blocking).unwrap(), superblock);
        unreadable(&device.handle(), superblock.places()[1]);
        let error = Superblock::read(&*blocking).unwrap_err();
        assert!(matches!(error, StoreError::Device { offset: 0, .. }), "not `no store`: {error}");
    }

    #[test]
    fn a_new_store_removes_the_superblocks_of_an_old_one() {
        let (_device, blocking) = store();
        let shorter = CreateOptions { log_bytes: Some(128 << 10), force: true, ..options() };
        let superblock = Engine::<SimDevice>::create(Arc::clone(&blocking), &shorter).unwrap();
        for place in superblock.places() {
            blocking.write_at(place, &[0; 512]).unwrap();
        }
        let error = Superblock::read(&*blocking).unwrap_err();
        assert!(matches!(error, StoreError::NotAStore), "{error}");
    }
}
