//! VMA, the format of Proxmox's VM backups: a header, then extents with the clusters of all devices in any
//! order. Numbers are big-endian. All of this blocks.

use crate::decompress::Reader;
use anyhow::{Context, ensure};
use bytes::{Buf, Bytes};
use cairn_client::image::{CHUNK_LEN, data_ranges};
use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;

pub const MAGIC: &[u8] = b"VMA\0";
pub const CONFIG: &str = "qemu-server.conf";
pub const BLOCK_LEN: usize = 4096;
pub const CLUSTER_LEN: u64 = 64 << 10;

/// Offset of the UUID, in the archive's header and in that of each extent.
pub const UUID: Range<usize> = 8..24;
pub const HEADER_SUM: Range<usize> = 32..48;
/// Offset of three words: offset and length of the blobs, and the length of the header with them.
pub const LENGTHS_AT: usize = 48;
pub const CONFIG_NAMES_AT: usize = 2044;
pub const CONFIG_DATA_AT: usize = 3068;
pub const DEVICES_AT: usize = 4096;
pub const TABLES_LEN: usize = 12_288;
pub const EXTENT_SUM: Range<usize> = 24..40;
pub const EXTENT_HEADER_LEN: usize = 512;

const HEADER_LEN_MAX: usize = 4 << 20;
/// Bytes of all devices. Each TiB needs 2 MiB of memory, to notice missing clusters.
const SIZE_MAX: u64 = 64 << 40;
const TRUNCATED: &str = "the VMA archive is truncated; copy it again, or make a new backup";

pub struct Device {
    pub name: String,
    pub size: u64,
    /// A bit for each cluster that was read.
    seen: Vec<u8>,
    /// Bytes that were read, including zeros.
    done: u64,
}

/// Adjacent blocks of a device that are not zeros, at most [`CHUNK_LEN`] bytes.
pub struct Run {
    pub device: u8,
    pub offset: u64,
    pub data: Bytes,
}

pub struct Vma {
    input: Reader,
    position: u64,
    uuid: Vec<u8>,
    pub configs: BTreeMap<String, Vec<u8>>,
    pub devices: BTreeMap<u8, Device>,
}

/// Writes a header's checksum into it. Returns whether it was there already.
pub fn seal(header: &mut [u8], field: Range<usize>) -> bool {
    let stored = header[field.clone()].to_vec();
    header[field.clone()].fill(0);
    let sum = md5::compute(&*header).0;
    header[field].copy_from_slice(&sum);
    stored == sum
}

fn word(bytes: &[u8], at: usize) -> usize {
    (&bytes[at..]).get_u32() as usize
}

impl Vma {
    /// Reads the header.
    pub fn open(input: Reader) -> anyhow::Result<Vma> {
        const DAMAGED: &str = "the header of the VMA archive is damaged";
        let mut vma =
            Vma { input, position: 0, uuid: Vec::new(), configs: BTreeMap::new(), devices: BTreeMap::new() };
        let mut header = vma.read(TABLES_LEN)?;
        let (version, len) = (word(&header, 4), word(&header, LENGTHS_AT + 8));
        ensure!(version == 1, "the VMA archive has version {version}: must be 1");
        ensure!((TABLES_LEN..=HEADER_LEN_MAX).contains(&len), DAMAGED);
        header.extend(vma.read(len - TABLES_LEN)?);
        ensure!(seal(&mut header, HEADER_SUM), "{DAMAGED}: wrong checksum");
        vma.read_tables(&header).context(DAMAGED)?;
        ensure!(vma.size() <= SIZE_MAX, "the disks of the VMA archive have more than {} TiB", SIZE_MAX >> 40);
        for device in vma.devices.values_mut() {
            device.seen = vec![0; device.size.div_ceil(8 * CLUSTER_LEN) as usize];
        }
        Ok(vma)
    }

    fn read_tables(&mut self, header: &[u8]) -> Option<()> {
        self.uuid = header[UUID].to_vec();
        let blobs = header.get(word(header, LENGTHS_AT)..)?.get(..word(header, LENGTHS_AT + 4))?;
        let blob = |at| {
            // This length alone is little-endian.
            let (len, rest) = blobs.get(word(header, at)..)?.split_first_chunk()?;
            rest.get(..u16::from_le_bytes(*len).into())
        };
        let name = |at| Some(str::from_utf8(blob(at)?).ok()?.trim_end_matches('\0').to_owned());
        for index in 0..256 {
            let (config, device) = (CONFIG_NAMES_AT + 4 * index, DEVICES_AT + 32 * index);
            if word(header, config) != 0 {
                self.configs.insert(name(config)?, blob(CONFIG_DATA_AT + 4 * index)?.to_vec());
            }
            let size = (&header[device + 8..]).get_u64();
            if index != 0 && size != 0 {
                self.devices
                    .insert(index as u8, Device { name: name(device)?, size, seen: Vec::new(), done: 0 });
            }
        }
        Some(())
    }

    /// Bytes of all devices.
    pub fn size(&self) -> u64 {
        self.devices.values().fold(0, |sum, device| sum.saturating_add(device.size))
    }

    /// The part of [`Vma::size`] that was read.
    pub fn done(&self) -> u64 {
        self.devices.values().map(|device| device.done).sum()
    }

    fn read_up_to(&mut self, len: usize) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        self.position += self.input.by_ref().take(len as u64).read_to_end(&mut bytes)? as u64;
        Ok(bytes)
    }

    fn read(&mut self, len: usize) -> anyhow::Result<Vec<u8>> {
        Some(self.read_up_to(len)?).filter(|bytes| bytes.len() == len).context(TRUNCATED)
    }

    /// Returns the data of an extent, at most 3.7 MiB, or `None` at the end of a complete archive.
    pub fn next_extent(&mut self) -> anyhow::Result<Option<Vec<Run>>> {
        let position = self.position;
        let mut header = self.read_up_to(EXTENT_HEADER_LEN)?;
        if header.is_empty() {
            // Nothing marks the end, but even clusters of zeros are listed.
            for Device { name, size, done, .. } in self.devices.values() {
                ensure!(done == size, "{name:?} has {done} of {size} bytes: {TRUNCATED}");
            }
            return Ok(None);
        }
        ensure!(header.len() == EXTENT_HEADER_LEN, TRUNCATED);
        let (parts, len) = self
            .decode_extent(&mut header)
            .with_context(|| format!("the VMA archive is damaged at byte {position}"))?;
        let (blocks, mut runs) = (Bytes::from(self.read(len)?), Vec::new());
        for Part { device, offset, within } in parts {
            let data = blocks.slice(within);
            runs.extend(data_ranges(&data).into_iter().map(|range| Run {
                device,
                offset: offset + range.start as u64,
                data: data.slice(range),
            }));
        }
        Ok(Some(runs))
    }

    /// Returns where the blocks after an extent's header belong, and their length.
    fn decode_extent(&mut self, header: &mut [u8]) -> anyhow::Result<(Vec<Part>, usize)> {
        ensure!(header.starts_with(b"VMAE") && seal(header, EXTENT_SUM), "wrong checksum");
        ensure!(header[UUID] == self.uuid, "the extent belongs to another backup");
        let (mut parts, mut len) = (Vec::<Part>::new(), 0);
        for entry in header[EXTENT_SUM.end..].chunks(8).filter(|entry| entry[3] != 0) {
            let (mask, id, cluster) = (word(entry, 0) >> 16, entry[3], word(entry, 4));
            let device = self.devices.get_mut(&id).context("unknown device")?;
            let (start, bit) = (cluster as u64 * CLUSTER_LEN, 1 << (cluster % 8));
            ensure!(start < device.size, "a cluster lies beyond the end of {:?}", device.name);
            ensure!(device.seen[cluster / 8] & bit == 0, "it has a cluster of {:?} twice", device.name);
            device.seen[cluster / 8] |= bit;
            device.done += CLUSTER_LEN.min(device.size - start);
            for block in (0..16).filter(|block| mask & (1 << block) != 0) {
                let offset = start + (block * BLOCK_LEN) as u64;
                // The last cluster may reach beyond the device.
                let end = len + device.size.saturating_sub(offset).min(BLOCK_LEN as u64) as usize;
                match parts.last_mut() {
                    _ if end == len => {}
                    Some(last) if last.continues_with(id, offset, len) => last.within.end = end,
                    _ => parts.push(Part { device: id, offset, within: len..end }),
                }
                len += BLOCK_LEN;
            }
        }
        ensure!(len == (word(header, 4) & 0xffff) * BLOCK_LEN, "wrong count of blocks");
        Ok((parts, len))
    }
}

/// Blocks that are adjacent both on a device and `within` an extent.
struct Part {
    device: u8,
    offset: u64,
    within: Range<usize>,
}

impl Part {
    fn continues_with(&self, device: u8, offset: u64, at: usize) -> bool {
        let next = (self.device, self.offset + self.within.len() as u64, self.within.end);
        next == (device, offset, at) && !offset.is_multiple_of(CHUNK_LEN as u64)
    }
}
