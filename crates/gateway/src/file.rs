//! A local file as a read-only device.

use crate::{BlockDevice, BlockInfo, Extent, IoError, Segment, Zeroing};
use bytes::Bytes;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// A file that does not change.
#[derive(Debug)]
pub struct FileDevice {
    file: Arc<File>,
    size_bytes: u64,
}

impl FileDevice {
    /// Takes a file with its present length.
    pub fn new(file: File) -> io::Result<FileDevice> {
        Ok(FileDevice { size_bytes: file.metadata()?.len(), file: Arc::new(file) })
    }
}

impl BlockDevice for FileDevice {
    fn info(&self) -> BlockInfo {
        let size_bytes = self.size_bytes;
        BlockInfo {
            size_bytes,
            read_only: true,
            block_min_bytes: 1,
            block_preferred_bytes: 4096,
            zeroes_fast: false,
        }
    }

    async fn read(&self, offset: u64, len_bytes: u32) -> Result<Vec<Segment>, IoError> {
        let (file, mut data) = (self.file.clone(), vec![0; len_bytes as usize]);
        let read = tokio::task::spawn_blocking(move || file.read_exact_at(&mut data, offset).map(|()| data));
        let data =
            read.await.map_err(|_| IoError::Closing)?.map_err(|error| IoError::Failed(error.into()))?;
        Ok(vec![Segment::Data(data.into())])
    }

    async fn write(&self, _: u64, _: Bytes, _: bool) -> Result<(), IoError> {
        Err(IoError::ReadOnly)
    }

    async fn flush(&self) -> Result<(), IoError> {
        Ok(())
    }

    async fn discard(&self, _: u64, _: u64, _: bool) -> Result<(), IoError> {
        Err(IoError::ReadOnly)
    }

    async fn write_zeroes(&self, _: u64, _: u64, _: Zeroing) -> Result<(), IoError> {
        Err(IoError::ReadOnly)
    }

    async fn status(&self, _: u64, len_bytes: u64, _: usize) -> Result<Vec<Extent>, IoError> {
        Ok(vec![Extent { len_bytes, hole: false, zero: false }])
    }
}
