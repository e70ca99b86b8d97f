//! The requests that were taken from a queue and not yet answered.
//!
//! Requests complete in any order, so the rings do not tell which are open. The frontend keeps this record for the next
//! server, in case this one is killed. For each queue it has: 6 bytes of magic, the index of the used ring (u16), and
//! one byte for each descriptor, which is 1 if an open request begins there.

use crate::vhost::config::QUEUE_LEN_MAX;
use crate::vhost::memory::shared_file;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use vm_memory::{Bytes, MmapRegion, VolatileMemory, VolatileSlice};

const MAGIC: [u8; 6] = *b"cairn1";
const USED_AT: usize = MAGIC.len();
const HEADS_AT: usize = USED_AT + 2;
const RECORD_LEN: usize = HEADS_AT + QUEUE_LEN_MAX as usize;
const CHECKED: &str = "the record's length and the head were checked";

/// Creates empty records, and returns them with their length in bytes.
pub fn create(queues: usize) -> io::Result<(File, u64)> {
    let len = (queues * RECORD_LEN) as u64;
    let file = shared_file(len)?;
    (0..len).step_by(RECORD_LEN).try_for_each(|at| file.write_all_at(&MAGIC, at))?;
    Ok((file, len))
}

/// The record of one queue.
pub struct Record {
    all: Arc<MmapRegion>,
    at: usize,
}

impl Record {
    /// Returns `None` if the memory has no such record.
    pub fn find(all: &Arc<MmapRegion>, queue: usize) -> Option<Record> {
        let at = queue * RECORD_LEN;
        let magic: [u8; 6] = all.get_slice(at, RECORD_LEN).ok()?.read_obj(0).ok()?;
        (magic == MAGIC).then(|| Record { all: all.clone(), at })
    }

    /// A record for a frontend that keeps none.
    pub fn private() -> io::Result<Record> {
        Ok(Record { all: Arc::new(MmapRegion::new(RECORD_LEN).map_err(io::Error::other)?), at: 0 })
    }

    fn bytes(&self) -> VolatileSlice<'_> {
        self.all.get_slice(self.at, RECORD_LEN).expect(CHECKED)
    }

    pub fn is_open(&self, head: u16) -> bool {
        self.bytes().load::<u8>(HEADS_AT + usize::from(head), Acquire).expect(CHECKED) != 0
    }

    pub fn set_open(&self, head: u16, is_open: bool) {
        self.bytes().store(u8::from(is_open), HEADS_AT + usize::from(head), Release).expect(CHECKED);
    }

    pub fn used(&self) -> u16 {
        self.bytes().load(USED_AT, Acquire).expect(CHECKED)
    }

    pub fn set_used(&self, index: u16) {
        self.bytes().store(index, USED_AT, Release).expect(CHECKED);
    }
}
