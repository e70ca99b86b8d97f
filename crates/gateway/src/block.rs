//! The interface of a block device that a gateway serves.

use bytes::Bytes;
use std::error::Error;
use std::future::Future;

/// Properties of a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockInfo {
    pub size_bytes: u64,
    /// Whether the device rejects all changes.
    pub read_only: bool,
    /// Alignment required for offsets and lengths, in bytes: a power of two, at most 65,536. It is 1 if every
    /// byte can be addressed.
    pub block_min_bytes: u32,
    /// Alignment in bytes at which a write needs no read before it: a power of two, at least 512.
    pub block_preferred_bytes: u32,
    /// Whether zeroing a range is faster than writing zeros, if the device may free its space.
    pub zeroes_fast: bool,
}

/// Part of the data that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Segment {
    /// Stored bytes, at least one.
    Data(Bytes),
    /// A number of zeros, at least one, that take no space in the device.
    Zero(u32),
}

impl Segment {
    /// Length in bytes.
    pub fn len_bytes(&self) -> u64 {
        match self {
            Segment::Data(data) => data.len() as u64,
            Segment::Zero(len) => u64::from(*len),
        }
    }
}

/// Allocation status of a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    /// Length in bytes, at least 1.
    pub len_bytes: u64,
    /// Whether the range takes no space. A write to it can then fail for lack of space.
    pub hole: bool,
    /// Whether the range reads as zeros. False if that is unknown.
    pub zero: bool,
}

/// Options for zeroing a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Zeroing {
    /// Whether the device may free the space of the range. If false, the space stays or becomes allocated.
    pub may_unmap: bool,
    /// Whether the request must be durable before it completes.
    pub fua: bool,
}

/// Error of a device.
#[derive(Debug, thiserror::Error)]
pub enum IoError {
    /// The device is read-only, and the request would change it.
    #[error("the device is read-only")]
    ReadOnly,
    /// The device has no free space for the data.
    #[error("no space left")]
    NoSpace,
    /// The range ends after the end of the device, which may have shrunk.
    #[error("the range exceeds the device's size of {size_bytes} bytes")]
    OutOfRange {
        /// Current size of the device in bytes.
        size_bytes: u64,
    },
    /// The device is closing or closed.
    #[error("the device is being closed")]
    Closing,
    /// Any other error of the underlying storage.
    #[error("{0}")]
    Failed(#[source] Box<dyn Error + Send + Sync>),
}

/// A block device.
///
/// Many requests run concurrently, and the device does not order them. A client that needs an order must wait
/// for replies. Durability follows the rules of a disk with a volatile cache. A flush makes every request
/// durable that had completed before the flush began, whichever handle or connection it used. A request with
/// `fua` is durable when it completes.
///
/// Ranges are never empty, and they lie within the [`BlockInfo::size_bytes`] at the time the client attached.
/// A gateway polls every future to completion even if the client has disconnected, unless the process is
/// about to exit.
pub trait BlockDevice: Send + Sync + 'static {
    /// Returns the current properties of the device.
    fn info(&self) -> BlockInfo;

    /// Reads a range. The segments together have exactly `len_bytes` bytes.
    fn read(&self, offset: u64, len_bytes: u32)
    -> impl Future<Output = Result<Vec<Segment>, IoError>> + Send;

    /// Writes `data`. With `fua`, it is durable when this completes.
    fn write(&self, offset: u64, data: Bytes, fua: bool) -> impl Future<Output = Result<(), IoError>> + Send;

    /// Makes all requests durable that have completed before.
    fn flush(&self) -> impl Future<Output = Result<(), IoError>> + Send;

    /// Discards a range. Its space may be freed, and its content is undefined until it is written again.
    fn discard(
        &self,
        offset: u64,
        len_bytes: u64,
        fua: bool,
    ) -> impl Future<Output = Result<(), IoError>> + Send;

    /// Sets a range to zeros.
    fn write_zeroes(
        &self,
        offset: u64,
        len_bytes: u64,
        how: Zeroing,
    ) -> impl Future<Output = Result<(), IoError>> + Send;

    /// Returns the allocation status of a range, from its start: at least one extent and at most
    /// `extents_max`. The extents may end before the range, and the last one may extend beyond it.
    fn status(
        &self,
        offset: u64,
        len_bytes: u64,
        extents_max: usize,
    ) -> impl Future<Output = Result<Vec<Extent>, IoError>> + Send;
}
