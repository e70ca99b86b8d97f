//! Reads the head, the table and block 0 of a region, each from its mirror if it is damaged.

use super::mirror::{CLEAN, Copies};
use super::{
    BLOCK, CheckedRegion, ENTRIES_PER_BLOCK, HEAD_BYTES, MAGIC, SECTOR, State, VERSION, checksum, head,
    invalid, sector_checksum,
};
use crate::limits::IO_BYTES_MAX;
use std::io;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Head {
    len_bytes: u64,
    /// The checksums that block 0 may have.
    allowed: [u32; 2],
}

fn words(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word))
}

/// The entries of a block of the table, or the number of its first damaged sector in the table.
fn entries(block: u64, bytes: &[u8]) -> Result<Vec<u32>, u64> {
    let mut entries = Vec::with_capacity(ENTRIES_PER_BLOCK as usize + 1);
    for (number, sector) in (block * (BLOCK / SECTOR)..).zip(bytes.as_chunks::<{ SECTOR as usize }>().0) {
        entries.extend(words(sector));
        if entries.pop() != Some(sector_checksum(number, sector)) {
            return Err(number);
        }
    }
    Ok(entries)
}

impl CheckedRegion {
    pub(super) fn load(&self) -> io::Result<()> {
        let own = self.read_block(self.start).and_then(|bytes| self.decode_head(&bytes));
        let mirror_bytes = self.read_mirror(self.start).unwrap_or_default();
        let mirror = self.decode_head(&mirror_bytes).ok();
        let has_own = own.is_ok();
        let found = own.or_else(|error| self.repaired(self.start, mirror).ok_or(error))?;
        let state = &mut *self.lock();
        state.len_bytes = found.len_bytes;
        state.head = head(found.len_bytes, found.allowed[0], found.allowed[1]);
        state.copies = Copies::new(mirror == Some(found) && mirror_bytes[HEAD_BYTES..].starts_with(CLEAN));
        // An outdated mirror agrees with itself, so the head or block 0 must confirm it.
        self.load_first(state, found.allowed, has_own)?;
        let is_current = mirror.is_some_and(|head| head.allowed.contains(&state.first_stable));
        self.load_table(state, is_current)?;
        state.table[0] = state.first_stable;
        Ok(())
    }

    fn read_block(&self, position: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; BLOCK as usize];
        self.device.read_at(position, &mut bytes).map(|()| bytes)
    }

    fn read_mirror(&self, position: u64) -> Option<Vec<u8>> {
        self.mirroring.is_on().then(|| self.read_block(position + self.shift()).ok())?
    }

    fn repaired<T>(&self, position: u64, replacement: Option<T>) -> Option<T> {
        replacement.inspect(|_| self.mirroring.count_repair("the index", position))
    }

    fn decode_head(&self, bytes: &[u8]) -> io::Result<Head> {
        let start = self.start;
        let damaged = || invalid(format!("the head of the index region at {start} is damaged"));
        let fields: Vec<u32> = words(bytes).take(HEAD_BYTES / 4).collect();
        let [_, _, version, zero, low, high, old, new, crc] = fields[..] else { return Err(damaged()) };
        if !bytes.starts_with(MAGIC) || crc != crc32fast::hash(&bytes[..32]) {
            return Err(damaged());
        }
        if version != VERSION {
            return Err(invalid(format!(
                "the index region at {start} has version {version}, but this release reads version {VERSION}"
            )));
        }
        let len_bytes = u64::from(low) | u64::from(high) << 32;
        if len_bytes > self.data_blocks * BLOCK || zero != 0 {
            return Err(damaged());
        }
        Ok(Head { len_bytes, allowed: [old, new] })
    }

    fn load_first(&self, state: &mut State, allowed: [u32; 2], trusts_mirror: bool) -> io::Result<()> {
        if allowed == [0, 0] {
            return Ok(());
        }
        let (position, is_allowed) = (self.position(0), |bytes: &Vec<u8>| allowed.contains(&checksum(bytes)));
        let error = match self.read_block(position) {
            // The head announced block 0, but the power failed before it was written.
            Ok(bytes) if allowed[0] == 0 && bytes.iter().all(|byte| *byte == 0) => return Ok(()),
            Ok(bytes) if is_allowed(&bytes) => {
                state.first_stable = checksum(&bytes);
                return Ok(());
            }
            Ok(_) => invalid(format!("block 0 of the index region at {} is damaged", self.start)),
            Err(error) => error,
        };
        let mirror = self.read_mirror(position).filter(|bytes| trusts_mirror && is_allowed(bytes));
        let bytes = self.repaired(position, mirror).ok_or(error)?;
        state.first_stable = checksum(&bytes);
        state.first = bytes.try_into().ok();
        Ok(())
    }

    fn load_table(&self, state: &mut State, trusts_mirror: bool) -> io::Result<()> {
        let used = state.len_bytes.div_ceil(BLOCK * ENTRIES_PER_BLOCK);
        // With a mirror, the rest is written when the database grows into it.
        let blocks = if self.mirroring.is_on() { used } else { self.table_blocks };
        let step = IO_BYTES_MAX as u64 / BLOCK;
        let read = |first| self.read_each(self.start + (1 + first) * BLOCK, step.min(blocks - first));
        for (block, bytes) in (0..).zip((0..blocks).step_by(step as usize).flat_map(read)) {
            let position = self.start + (1 + block) * BLOCK;
            let own = bytes.map_or(Err(block * (BLOCK / SECTOR)), |bytes| entries(block, &bytes));
            let found = own.or_else(|sector| {
                state.dirty[block as usize] = true;
                let mirror = self.read_mirror(position).filter(|_| trusts_mirror);
                self.repaired(position, mirror.and_then(|bytes| entries(block, &bytes).ok())).ok_or_else(
                    || {
                        let position = self.start + BLOCK + sector * SECTOR;
                        invalid(format!("the index's checksum table is damaged at device offset {position}"))
                    },
                )
            })?;
            let slots = state.table.iter_mut().skip((block * ENTRIES_PER_BLOCK) as usize);
            slots.zip(found).for_each(|(slot, entry)| *slot = entry);
        }
        Ok(())
    }
}
