//! The log ring: places records, tracks which are still needed, and reads them back.
//!
//! A record is contiguous. If it does not fit before the ring's end, it is placed at the ring's start. A
//! reader that finds no record at the expected position also looks there.

use crate::device::BlockingDevice;
use crate::error::StoreError;
use crate::format::record::{BODY_BYTES_MAX, HEADER_BYTES, Header};
use crate::format::superblock::Superblock;
use crate::limits::{BLOCK_BYTES, IO_BYTES_MAX};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// Most records that a scrub reads in one step.
const PART_RECORDS: usize = 64;

/// The log ring of a store.
#[derive(Clone, Debug)]
pub struct Log {
    store: [u8; 16],
    offset: u64,
    len: u64,
    unit: u64,
    /// Position of the next record, if it fits before the end.
    head: u64,
    used: u64,
    /// The part of `used` before the first record: what the last checkpoint keeps for its evicted blocks.
    kept: u64,
    records: VecDeque<Record>,
    /// Device offset of a record that is intact, but lacks its data.
    pub torn: Option<u64>,
    /// Device offset of the last record that was read with damaged payload.
    pub damaged: Option<u64>,
}

/// A record that is still needed.
#[derive(Clone, Copy, Debug)]
struct Record {
    position: u64,
    last_seq: u64,
    /// Size, including the space left unused before it.
    bytes: u64,
}

impl Log {
    /// An empty ring whose next record is at position `head`.
    pub fn new(superblock: &Superblock, head: u64) -> Self {
        Log {
            store: superblock.store,
            offset: superblock.log_offset,
            len: superblock.log_bytes,
            unit: u64::from(superblock.log_unit_bytes),
            head,
            used: 0,
            kept: 0,
            records: VecDeque::new(),
            torn: None,
            damaged: None,
        }
    }

    /// Size of a record with a body of this length, in bytes.
    pub fn record_bytes(&self, body: usize) -> u64 {
        ((HEADER_BYTES + body) as u64 + self.unit - 1) & !(self.unit - 1)
    }

    /// Used and total bytes of the ring.
    pub fn usage(&self) -> (u64, u64) {
        (self.used, self.len)
    }

    /// Position in the ring and bytes consumed for a record of `bytes` bytes, or `None` if there is no room.
    fn place(&self, bytes: u64) -> Option<(u64, u64)> {
        let (position, consumed) = if self.head + bytes <= self.len {
            (self.head, bytes)
        } else {
            (0, self.len - self.head + bytes)
        };
        (self.used + consumed <= self.len && bytes <= self.len).then_some((position, consumed))
    }

    /// Whether records with a total of `bytes` bytes, none longer than `longest`, fit wherever they begin.
    /// The space left unused at the ring's end is less than `longest`.
    pub fn has_room_for_all(&self, bytes: u64, longest: u64) -> bool {
        self.used + bytes + longest <= self.len
    }

    /// Reserves space for a record and returns its device offset, or `None` if there is no room.
    pub fn append(&mut self, bytes: u64, last_seq: u64) -> Option<u64> {
        let (position, consumed) = self.place(bytes)?;
        self.records.push_back(Record { position, last_seq, bytes: consumed });
        self.used += consumed;
        self.head = (position + bytes) % self.len;
        Some(self.offset + position)
    }

    /// Encoded header of a record.
    pub fn header(&self, seq: u64, count: u32, body: &[u8]) -> [u8; HEADER_BYTES] {
        let header = Header { seq, count, body_bytes: body.len() as u32, body_crc: crc32fast::hash(body) };
        header.encode(&self.store)
    }

    /// Position of the record that has or will have the transaction after `seq`.
    pub fn position_after(&self, seq: u64) -> u64 {
        self.records.iter().find(|record| record.last_seq > seq).map_or(self.head, |record| record.position)
    }

    /// Releases the records that only have transactions up to `seq`.
    pub fn trim(&mut self, seq: u64) {
        while let Some(record) = self.records.front().filter(|record| record.last_seq <= seq) {
            self.used -= record.bytes;
            self.records.pop_front();
        }
    }

    /// Keeps the ring from this position on, or only the records.
    pub fn keep_from(&mut self, position: Option<u32>) {
        let records = self.replay_bytes();
        self.used = position.map_or(0, |position| self.bytes_from(position)).max(records);
        self.kept = self.used - records;
    }

    /// Bytes from the sector with this position to the head.
    pub fn bytes_from(&self, position: u32) -> u64 {
        let start = u64::from(position) & !(self.unit - 1);
        if start <= self.head { self.head - start } else { self.head + self.len - start }
    }

    /// Bytes of the records that an open would replay.
    pub fn replay_bytes(&self) -> u64 {
        self.used - self.kept
    }

    /// Reads the next valid record and moves past it. The record must contain transaction `next_seq`, and
    /// with `exact` must start with it. Its payload may be damaged if [`Self::damaged`] is set afterwards.
    pub fn read_next(
        &mut self,
        device: &dyn BlockingDevice,
        next_seq: u64,
        exact: bool,
    ) -> Result<Option<(Header, u64, Bytes)>, StoreError> {
        let mut failure = None;
        for (position, salvages) in [(self.head, false), (0, false), (self.head, true), (0, true)] {
            let read =
                if salvages { Ok(self.salvage_at(device, position)) } else { self.read_at(device, position) };
            let (header, body) = match read {
                Ok(Some(record)) => record,
                Err(error) if position == self.head || self.head + self.longest_record() > self.len => {
                    failure.get_or_insert(error);
                    continue;
                }
                _ => continue,
            };
            let holds = header.seq <= next_seq && next_seq < header.seq + u64::from(header.count);
            if !holds || (exact && header.seq != next_seq) {
                continue;
            }
            let bytes = self.record_bytes(body.len());
            let unused = if position == self.head { 0 } else { self.len - self.head };
            if self.used + unused + bytes > self.len {
                // The ring never holds more than its length, so this is an old record.
                continue;
            }
            self.used += unused + bytes;
            self.head = (position + bytes) % self.len;
            let last_seq = header.seq + u64::from(header.count) - 1;
            self.records.push_back(Record { position, last_seq, bytes: unused + bytes });
            self.damaged = salvages.then_some(self.offset + position).or(self.damaged);
            return Ok(Some((header, self.offset + position, body)));
        }
        failure.map_or(Ok(None), Err)
    }

    /// A record that is intact but for its payload. Only its successor shows that no power cut has torn it.
    fn salvage_at(&self, device: &dyn BlockingDevice, position: u64) -> Option<(Header, Bytes)> {
        let header_at = |position| {
            let mut first = vec![0; self.unit as usize];
            self.read_ring(device, position, &mut first).ok()?;
            Header::decode(&first, &self.store)
        };
        let header = header_at(position)?;
        let bytes = self.record_bytes(header.body_bytes as usize);
        let is_successor =
            |at| header_at(at).is_some_and(|next| next.seq == header.seq + u64::from(header.count));
        if position + bytes > self.len || ![(position + bytes) % self.len, 0].into_iter().any(is_successor) {
            return None;
        }
        let mut record = vec![0; bytes as usize];
        self.read_leniently(device, position, &mut record).ok()?;
        let body = Bytes::from(record).slice(HEADER_BYTES..HEADER_BYTES + header.body_bytes as usize);
        (super::salvage::crc_with_intact_payload(&body) == Ok(header.body_crc)).then_some((header, body))
    }

    /// The ring as it was before the last record was read, which counts as torn.
    pub fn without_last(&self) -> Log {
        let mut log = self.clone();
        if let Some(Record { position, bytes, .. }) = log.records.pop_back() {
            (log.used, log.head) = (self.used - bytes, (self.head + self.len - bytes) % self.len);
            log.torn = Some(self.offset + position);
        }
        log
    }

    /// Searches for a record with transactions after `next_seq` when the record with `next_seq` itself is
    /// missing. Returns its device offset.
    ///
    /// A record is written only when the previous one is durable, and sequence numbers only grow. Such a
    /// record therefore shows that an acknowledged record is lost, and that the log does not end here because
    /// of a power cut. (Payload may contain a copy of a log ring, but the sequence numbers in it are older
    /// than the record that carries it.) The search covers every position at which such a record can start.
    pub fn find_later(&self, device: &dyn BlockingDevice, next_seq: u64) -> Result<Option<u64>, StoreError> {
        let longest = self.longest_record();
        let ahead = (self.head + self.unit, self.len.min(self.head + longest + self.unit));
        // The lost record, or the one after it, may be at the start of the ring.
        let around = (0, if self.head + 2 * longest > self.len { longest + self.unit } else { 0 });
        let mut buf = vec![0; IO_BYTES_MAX.min((longest + self.unit) as usize)];
        for (start, end) in [ahead, around] {
            let mut at = start;
            while at < end.min(self.len) {
                let count = (end.min(self.len) - at).min(buf.len() as u64);
                let piece = &mut buf[..count as usize];
                self.read_leniently(device, at, piece)?;
                let found = piece.chunks_exact(self.unit as usize).position(|unit| {
                    Header::decode(unit, &self.store).is_some_and(|header| header.seq > next_seq)
                });
                if let Some(found) = found {
                    return Ok(Some(self.offset + at + found as u64 * self.unit));
                }
                at += count;
            }
        }
        Ok(None)
    }

    /// Device offset of the next record.
    pub fn head_offset(&self) -> u64 {
        self.offset + self.head
    }

    /// The first records with transactions after `after`, up to `last`, and the last transaction that they have.
    pub fn part(&self, (after, last): (u64, u64)) -> Option<(Log, u64)> {
        let (first, mut bytes) = (self.records.partition_point(|record| record.last_seq <= after), 0);
        let fits = |record: &&Record| {
            bytes += record.bytes;
            record.last_seq <= last && bytes - record.bytes < IO_BYTES_MAX as u64
        };
        let records: VecDeque<Record> =
            self.records.range(first..).take(PART_RECORDS).take_while(fits).copied().collect();
        let last_seq = records.back()?.last_seq;
        Some((Log { records, ..*self }, last_seq))
    }

    /// Device offset of the first record that the device does not return intact.
    pub fn first_damaged(&self, device: &dyn BlockingDevice) -> Option<u64> {
        let is_intact = |record: &&Record| matches!(self.read_at(device, record.position), Ok(Some((header, _))) if header.seq + u64::from(header.count) - 1 == record.last_seq);
        self.records.iter().find(|record| !is_intact(record)).map(|record| self.offset + record.position)
    }

    fn read_ring(&self, device: &dyn BlockingDevice, at: u64, out: &mut [u8]) -> Result<(), StoreError> {
        let offset = self.offset + at;
        device.read_at(offset, out).map_err(|source| StoreError::Device {
            action: "read the log",
            offset,
            source: Arc::new(source),
        })
    }

    /// As [`Self::read_ring`], but one bad block reads as zeros.
    fn read_leniently(&self, device: &dyn BlockingDevice, at: u64, out: &mut [u8]) -> Result<(), StoreError> {
        let Err(error) = self.read_ring(device, at, out) else { return Ok(()) };
        let mut bad_bytes = 0;
        for (at, sector) in (at..).step_by(self.unit as usize).zip(out.chunks_mut(self.unit as usize)) {
            if self.read_ring(device, at, sector).is_err() {
                bad_bytes += self.unit;
                if bad_bytes > BLOCK_BYTES {
                    return Err(error);
                }
                tracing::warn!(offset = self.offset + at, "a sector of the log cannot be read");
                sector.fill(0);
            }
        }
        Ok(())
    }

    fn longest_record(&self) -> u64 {
        self.record_bytes(BODY_BYTES_MAX.min(self.len as usize / 4))
    }

    fn read_at(
        &self,
        device: &dyn BlockingDevice,
        position: u64,
    ) -> Result<Option<(Header, Bytes)>, StoreError> {
        if position + self.unit > self.len {
            return Ok(None);
        }
        let mut first = vec![0; self.unit as usize];
        self.read_ring(device, position, &mut first)?;
        let Some(header) = Header::decode(&first, &self.store) else { return Ok(None) };
        let body_bytes = header.body_bytes as usize;
        if position + self.record_bytes(body_bytes) > self.len {
            return Ok(None);
        }
        let mut body = vec![0; body_bytes];
        let have = body_bytes.min(first.len() - HEADER_BYTES);
        body[..have].copy_from_slice(&first[HEADER_BYTES..HEADER_BYTES + have]);
        if have < body_bytes {
            self.read_ring(device, position + self.unit, &mut body[have..])?;
        }
        Ok((crc32fast::hash(&body) == header.body_crc).then(|| (header, Bytes::from(body))))
    }
}
