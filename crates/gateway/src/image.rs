//! A cluster's disk image as a block device.

use crate::block::{BlockDevice, BlockInfo, Extent, IoError, Segment, Zeroing};
use crate::gated::{Gated, Valve};
use crate::nbd::{Listener, Server};
use bytes::Bytes;
use cairn_client::image::{Image, ImageError, Piece};
use cairn_client::{ObjectIo, OpError, Pool};
use cairn_wire::ErrorCode;
use futures_util::future::BoxFuture;

/// Most objects that one query for allocation covers: 4 GiB of an image with 4 MiB objects.
const STATUS_OBJECTS_MAX: usize = 1024;
/// The store's block size. Smaller writes must read the rest of the block first.
const PREFERRED_BYTES: u32 = 4096;

/// An open image. Every write is durable on all replicas when it returns, so a flush has nothing to write.
pub struct ImageDevice<I: ObjectIo>(Image<I>);

impl<I: ObjectIo> ImageDevice<I> {
    /// Serves an image. The caller keeps a handle to close it.
    pub fn new(image: Image<I>) -> Self {
        ImageDevice(image)
    }
}

/// An image of a pool, as cairn itself serves it.
pub type PoolDisk = Gated<ImageDevice<Pool>>;

impl PoolDisk {
    /// A disk whose writes are never held back.
    pub fn of(image: Image<Pool>) -> PoolDisk {
        let valve = Valve::default();
        valve.open();
        Gated::new(ImageDevice::new(image), &valve)
    }
}

impl Server<PoolDisk> {
    /// The same as [`Server::run`]. The future is boxed so that the way of reads and writes is compiled once, here,
    /// whether or not the caller's crate is optimised.
    pub fn serve<'a>(self, listener: Listener, stop: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
        Box::pin(self.run(listener, stop))
    }
}

impl Server<crate::GuestDisk<PoolDisk>> {
    /// The same for the disk of a VM.
    pub fn serve_guest<'a>(self, listener: Listener, stop: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
        Box::pin(self.run(listener, stop))
    }
}

fn failed(error: ImageError) -> IoError {
    match error {
        ImageError::ReadOnly { .. } => IoError::ReadOnly,
        ImageError::OutOfRange { size } => IoError::OutOfRange { size_bytes: size },
        ImageError::Closed => IoError::Closing,
        ImageError::Op(OpError::Code { code: ErrorCode::NOSPC | ErrorCode::DQUOT, .. }) => IoError::NoSpace,
        other => IoError::Failed(Box::new(other)),
    }
}

impl<I: ObjectIo> BlockDevice for ImageDevice<I> {
    fn info(&self) -> BlockInfo {
        BlockInfo {
            size_bytes: self.0.size(),
            read_only: self.0.is_read_only(),
            block_min_bytes: 1,
            block_preferred_bytes: PREFERRED_BYTES,
            zeroes_fast: true,
        }
    }

    async fn read(&self, offset: u64, len_bytes: u32) -> Result<Vec<Segment>, IoError> {
        let pieces = self.0.read(offset, len_bytes.into()).await.map_err(failed)?;
        let segment = |piece| match piece {
            Piece::Data(data) => Segment::Data(data),
            // The length is at most that of the request, which has 32 bits.
            Piece::Zero(len) => Segment::Zero(len as u32),
        };
        Ok(pieces.into_iter().map(segment).collect())
    }

    async fn write(&self, offset: u64, data: Bytes, _fua: bool) -> Result<(), IoError> {
        self.0.write(offset, data).await.map_err(failed)
    }

    async fn flush(&self) -> Result<(), IoError> {
        self.0.flush().await.map_err(failed)
    }

    async fn discard(&self, offset: u64, len_bytes: u64, _fua: bool) -> Result<(), IoError> {
        self.0.discard(offset, len_bytes).await.map_err(failed)
    }

    /// Also frees the space if it is to stay allocated. Stored zeros would reserve nothing: writes take fresh blocks.
    async fn write_zeroes(&self, offset: u64, len_bytes: u64, _: Zeroing) -> Result<(), IoError> {
        self.0.discard(offset, len_bytes).await.map_err(failed)
    }

    async fn status(&self, offset: u64, len_bytes: u64, extents_max: usize) -> Result<Vec<Extent>, IoError> {
        let parts = self.0.allocated(offset, len_bytes, STATUS_OBJECTS_MAX).await.map_err(failed)?;
        let extent = |(len_bytes, stored): (u64, bool)| Extent { len_bytes, hole: !stored, zero: !stored };
        Ok(parts.into_iter().take(extents_max).map(extent).collect())
    }
}
