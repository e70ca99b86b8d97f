//! A region as the file of the index library.

use super::CheckedRegion;
use redb::{BackendError, StorageBackend};
use std::sync::Arc;

/// The library's share of a region.
#[derive(Debug)]
pub struct Backend(pub Arc<CheckedRegion>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len_bytes())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, data)?)
    }

    fn close(&self) -> Result<(), BackendError> {
        Ok(self.0.mark_clean()?)
    }
}
