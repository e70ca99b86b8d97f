//! Buffers for TLS records, shared by all streams of a thread.

use std::cell::RefCell;

/// Maximum length of the data in a record, in bytes (RFC 8446 §5.1).
pub(super) const DATA_LEN_MAX: usize = 16 << 10;
/// Size of the buffers for received and for encrypted records, in bytes. Smaller ones cost more system calls
/// (`docs/internals/network.md`).
const RECORDS_LEN: usize = 256 << 10;
/// Page size in bytes.
const PAGE_LEN: usize = 4096;

/// A buffer that starts 256 bytes into a page.
///
/// On some AMD processors, `memcpy` of glibc before 2.40 is up to thirty times slower from 2 KiB on if the
/// destination starts less than 64 bytes after the source, counted within their pages. The memory that records
/// are copied to and from often starts at a page.
pub(super) struct Buffer {
    bytes: Box<[u8]>,
    start: usize,
    len: usize,
}

impl Buffer {
    fn new(len: usize) -> Self {
        let bytes: Box<[u8]> = vec![0; len + 2 * PAGE_LEN].into();
        let start = bytes.as_ptr().align_offset(PAGE_LEN) + 256;
        Buffer { bytes, start, len }
    }

    pub(super) fn get(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..][..self.len]
    }
}

/// The buffers of a thread. They hold nothing between two polls.
pub(super) struct Buffers {
    /// Received records.
    pub(super) received: Buffer,
    /// Data of one record, collected from several chunks.
    pub(super) data: Buffer,
    /// Encrypted records.
    pub(super) encrypted: Buffer,
}

thread_local! {
    pub(super) static BUFFERS: RefCell<Buffers> = RefCell::new(Buffers {
        received: Buffer::new(RECORDS_LEN),
        data: Buffer::new(DATA_LEN_MAX),
        encrypted: Buffer::new(RECORDS_LEN),
    });
}
