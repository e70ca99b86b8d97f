//! A disk in memory that can be full, broken or slow.

use crate::{BlockDevice, BlockInfo, Extent, IoError, Segment, Zeroing};
use bytes::Bytes;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Default)]
pub struct State {
    pub bytes: Vec<u8>,
    pub is_read_only: bool,
    pub is_full: bool,
    pub is_broken: bool,
    /// Writes stay in progress.
    pub is_stalled: bool,
    /// Bytes of all writes that have begun.
    pub begun: u64,
    pub freed: u64,
}

#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<State>>);

impl Disk {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl BlockDevice for Disk {
    fn info(&self) -> BlockInfo {
        let state = self.state();
        BlockInfo {
            size_bytes: state.bytes.len() as u64,
            read_only: state.is_read_only,
            block_min_bytes: 1,
            block_preferred_bytes: 4096,
            zeroes_fast: true,
        }
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Vec<Segment>, IoError> {
        let data = Bytes::copy_from_slice(&self.state().bytes[offset as usize..][..len as usize]);
        Ok(vec![if data.iter().all(|byte| *byte == 0) { Segment::Zero(len) } else { Segment::Data(data) }])
    }

    async fn write(&self, offset: u64, data: Bytes, _: bool) -> Result<(), IoError> {
        self.state().begun += data.len() as u64;
        super::until(|| !self.state().is_stalled).await;
        match &mut *self.state() {
            State { is_full: true, .. } => return Err(IoError::NoSpace),
            State { is_broken: true, .. } => return Err(IoError::Failed("broken".into())),
            State { bytes, .. } => bytes[offset as usize..][..data.len()].copy_from_slice(&data),
        }
        Ok(())
    }

    async fn flush(&self) -> Result<(), IoError> {
        Ok(())
    }

    async fn discard(&self, offset: u64, len: u64, fua: bool) -> Result<(), IoError> {
        self.write_zeroes(offset, len, Zeroing { may_unmap: true, fua }).await
    }

    async fn write_zeroes(&self, offset: u64, len: u64, how: Zeroing) -> Result<(), IoError> {
        self.state().freed += if how.may_unmap { len } else { 0 };
        self.write(offset, vec![0; len as usize].into(), how.fua).await
    }

    async fn status(&self, _: u64, _: u64, _: usize) -> Result<Vec<Extent>, IoError> {
        unreachable!("virtio has no such request")
    }
}
