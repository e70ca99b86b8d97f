//! Verifies an object and makes its digest, to compare it with other copies.
//!
//! The digest is the CRC-32 of attributes, data and omap. That of the data follows from the checksums of its blocks,
//! so a block that several versions share is read only for the first.

use super::answer::{Reading, Step, version_of};
use super::damage_log::log_damage;
use crate::core::QueryAnswer;
use crate::object::{LOST_XATTR, VERSION_XATTR};
use bytes::Bytes;
use cairn_pg::{CopyState, ObjectKey, Version};
use cairn_store::device::Device;
use cairn_store::limits::BLOCK_BYTES;
use cairn_store::{Engine, ReadData, ReadError, ReadRequest, ScrubRange, Stat, StoreError};
use cairn_types::{ObjectId, PgId, SnapId};
use crc32fast::Hasher;
use std::sync::LazyLock;

/// Bytes read at once. Reads of clients wait for one of these at most.
const READ_BYTES: u64 = 512 << 10;
/// Omap entries read at once.
const STEP_ENTRIES: usize = 128;

/// Scrub of one version in progress.
#[derive(Clone, Debug)]
pub(super) struct Scrubbing {
    pub pgid: PgId,
    object: ObjectKey,
    found: Option<Found>,
    /// The parts of the head that are yet to be read. They come before the oldest clone, so that the store sees the
    /// head whole and can defragment it. Damage in them is found again with each version that it concerns.
    ahead: std::ops::Range<u64>,
    /// The reads in flight, and the checksums of the blocks that they complete.
    range: ScrubRange,
}

/// What was read so far.
#[derive(Clone, Debug)]
struct Found {
    version: Version,
    len: u64,
    digest: Hasher,
    /// All data before this offset was read.
    offset: u64,
    /// Whether the next reads are of single blocks, because a larger one failed.
    is_single: bool,
    damaged: Vec<(u64, u64)>,
    has_read_error: bool,
    has_lost: bool,
    last_key: Option<Bytes>,
}

fn add(digest: &mut Hasher, bytes: &[u8]) {
    digest.update(&(bytes.len() as u32).to_le_bytes()); // names and values are far shorter
    digest.update(bytes);
}

/// CRC-32 of some bytes and a block after them, from the CRC-32 of each.
fn append_block(before: u32, block: u32) -> u32 {
    // `combine` is linear in the first checksum, and too slow to call for each block.
    static SHIFTED: LazyLock<[u32; 32]> = LazyLock::new(|| {
        std::array::from_fn(|bit| {
            let mut hasher = Hasher::new_with_initial(1 << bit);
            hasher.combine(&Hasher::new_with_initial_len(0, BLOCK_BYTES));
            hasher.finalize()
        })
    });
    SHIFTED.iter().enumerate().fold(block, |crc, (bit, shifted)| crc ^ (shifted * (before >> bit & 1)))
}

impl Found {
    fn new(version: Version, stat: &Stat) -> Found {
        let mut digest = Hasher::new();
        for (name, value) in stat.xattrs.iter().filter(|(name, _)| *name != VERSION_XATTR) {
            add(&mut digest, name.as_bytes());
            add(&mut digest, value);
        }
        add(&mut digest, &stat.omap_header);
        let (damaged, last_key) = (Vec::new(), None);
        let (len, has_lost) = (stat.size, stat.xattrs.contains_key(LOST_XATTR));
        Found {
            version,
            len,
            digest,
            offset: 0,
            is_single: false,
            damaged,
            has_read_error: false,
            has_lost,
            last_key,
        }
    }

    /// Goes past whole blocks. Those that are damaged stay out of the digest.
    fn pass(&mut self, checksums: &[u32]) {
        let mut digest = self.digest.clone().finalize();
        for checksum in checksums {
            let before = self.damaged.iter().rfind(|(from, _)| *from <= self.offset);
            if before.is_none_or(|(from, len)| from + len <= self.offset) {
                digest = append_block(digest, *checksum);
            }
            self.offset += BLOCK_BYTES;
        }
        self.digest = Hasher::new_with_initial(digest);
    }
}

fn done(copy: CopyState) -> Step {
    Step::Done(QueryAnswer::Scrubbed(copy))
}

impl Scrubbing {
    pub fn new(pgid: PgId, object: ObjectKey) -> Scrubbing {
        Scrubbing { pgid, object, found: None, ahead: 0..0, range: ScrubRange::default() }
    }

    fn head(&self) -> ObjectKey {
        ObjectKey::new(ObjectId { snap: SnapId::HEAD, ..ObjectId::clone(&self.object) })
    }

    /// Runs the next step.
    pub fn step<D: Device>(self, engine: &mut Engine<D>) -> Result<Step, StoreError> {
        let (pgid, object, is_first) = (self.pgid, self.object.clone(), self.found.is_none());
        let step = match self.advance(engine) {
            Ok(step) => step,
            Err(ReadError::NoObject { .. }) => {
                done(if is_first { CopyState::Absent } else { CopyState::Changed })
            }
            Err(ReadError::Store(error)) => return Err(error),
            Err(error) => {
                log_damage(format_args!("a scrub found damage: {object}: {error}"));
                done(CopyState::Unreadable)
            }
        };
        if matches!(step, Step::Done(_)) && object.snap == SnapId::HEAD {
            engine.end_scrub(pgid);
        }
        Ok(step)
    }

    fn advance<D: Device>(mut self, engine: &mut Engine<D>) -> Result<Step, ReadError> {
        let (pgid, object) = (self.pgid, self.object.clone());
        let stat = engine.stat(pgid, &object)?;
        let Some(version) = version_of(&object, &stat) else { return Ok(done(CopyState::Unreadable)) };
        let Some(found) = &mut self.found else {
            let head_len = match engine.stat(pgid, &self.head()) {
                Err(ReadError::NoObject { .. }) => 0,
                head => head?.size,
            };
            if engine.begin_scrub(pgid, &object) && object.snap != SnapId::HEAD {
                self.ahead = 0..head_len;
            }
            self.found = Some(Found::new(version, &stat));
            return Ok(Step::Again(self.into()));
        };
        if (found.version, found.len) != (version, stat.size) {
            return Ok(done(CopyState::Changed));
        }
        let request = |object: &ObjectKey, (offset, len)| ReadRequest {
            pg: pgid,
            object: object.clone(),
            offset,
            len,
            bypass_cache: true,
        };
        if !self.ahead.is_empty() {
            return Ok(Step::Read(
                vec![request(&self.head(), (self.ahead.start, READ_BYTES))],
                Reading::scrub(self),
            ));
        }
        if found.offset < found.len {
            self.range = engine.scrub_range(pgid, &object, found.offset, READ_BYTES)?;
            let ScrubRange { checksums, unverified } = &mut self.range;
            if checksums.is_empty() {
                // The checksum of a last part of a block covers the zeros after it, so the digest needs its data.
                unverified.push((found.offset, found.len - found.offset));
            } else if found.is_single {
                let blocks = unverified
                    .iter()
                    .flat_map(|(from, len)| (*from..from + len).step_by(BLOCK_BYTES as usize));
                *unverified = blocks.map(|offset| (offset, BLOCK_BYTES)).collect();
            }
            let requests: Vec<ReadRequest> =
                unverified.iter().map(|range| request(&object, *range)).collect();
            return Ok(if requests.is_empty() {
                self.read(Vec::new())?
            } else {
                Step::Read(requests, Reading::scrub(self))
            });
        }
        let page = engine.omap_list(pgid, &object, found.last_key.as_deref(), STEP_ENTRIES)?;
        for (key, value) in &page {
            add(&mut found.digest, key);
            add(&mut found.digest, value);
        }
        if page.len() == STEP_ENTRIES {
            found.last_key = page.into_iter().last().map(|(key, _)| key);
            return Ok(Step::Again(self.into()));
        }
        let digest =
            if found.has_read_error { CopyState::READ_ERROR } else { found.digest.clone().finalize() };
        let (damaged, has_lost) = (std::mem::take(&mut found.damaged), found.has_lost);
        Ok(done(CopyState::Read { version, len: found.len, digest, damaged, has_lost }))
    }

    /// Handles the results of the reads.
    pub fn read(mut self, reads: Vec<Result<ReadData, ReadError>>) -> Result<Step, StoreError> {
        let Some(found) = self.found.as_mut().filter(|_| self.ahead.is_empty()) else {
            self.ahead.start += READ_BYTES;
            return Ok(Step::Again(self.into()));
        };
        let ScrubRange { checksums, unverified } = std::mem::take(&mut self.range);
        found.is_single =
            unverified.iter().zip(&reads).any(|((_, len), read)| *len > BLOCK_BYTES && read.is_err());
        // The next step finds that it was removed.
        if found.is_single || reads.iter().any(|read| matches!(read, Err(ReadError::NoObject { .. }))) {
            return Ok(Step::Again(self.into()));
        }
        for ((offset, len), read) in unverified.into_iter().zip(reads) {
            match read {
                Ok(read) if checksums.is_empty() => found.digest.update(&read.data),
                Ok(_) => {}
                Err(ReadError::Store(error)) => return Err(error),
                Err(error) => {
                    log_damage(format_args!("a scrub found damage: {}: {error}", self.object));
                    found.has_read_error |= matches!(error, ReadError::Device { .. });
                    match found.damaged.last_mut() {
                        Some((from, before)) if *from + *before == offset => *before += len,
                        _ => found.damaged.push((offset, len)),
                    }
                }
            }
        }
        if checksums.is_empty() {
            found.offset = found.len;
        } else {
            found.pass(&checksums)
        }
        Ok(Step::Again(self.into()))
    }
}
