//! A disk whose writes can be held back. While a guest moves, its disks must not change under the other process.

use crate::block::{BlockDevice, BlockInfo, Extent, IoError, Segment, Zeroing};
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::watch;

/// Lets the writes of several disks pass, or holds them back. It is closed at first.
#[derive(Clone, Debug)]
pub struct Valve(Arc<watch::Sender<bool>>);

impl Default for Valve {
    fn default() -> Self {
        Valve(Arc::new(watch::Sender::new(false)))
    }
}

impl Valve {
    /// Lets writes pass, also those that wait.
    pub fn open(&self) {
        self.0.send_replace(true);
    }

    /// Returns whether writes pass.
    pub fn is_open(&self) -> bool {
        *self.0.borrow()
    }

    /// Holds back all writes that begin from now on.
    pub fn close(&self) {
        self.0.send_replace(false);
    }
}

/// A disk behind a [`Valve`]. Reads always pass.
pub struct Gated<D> {
    device: D,
    valve: Valve,
}

impl<D: BlockDevice> Gated<D> {
    /// Puts a disk behind a valve.
    pub fn new(device: D, valve: &Valve) -> Self {
        Gated { device, valve: valve.clone() }
    }

    async fn passes(&self) -> Result<(), IoError> {
        if self.valve.is_open() {
            return Ok(());
        }
        let mut is_open = self.valve.0.subscribe();
        is_open.wait_for(|is_open| *is_open).await.map(drop).map_err(|_| IoError::Closing)
    }
}

impl<D: BlockDevice> BlockDevice for Gated<D> {
    fn info(&self) -> BlockInfo {
        self.device.info()
    }

    async fn read(&self, offset: u64, len_bytes: u32) -> Result<Vec<Segment>, IoError> {
        self.device.read(offset, len_bytes).await
    }

    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), IoError> {
        self.passes().await?;
        self.device.write(offset, data, fua).await
    }

    async fn flush(&self) -> Result<(), IoError> {
        self.device.flush().await
    }

    async fn discard(&self, offset: u64, len_bytes: u64, fua: bool) -> Result<(), IoError> {
        self.passes().await?;
        self.device.discard(offset, len_bytes, fua).await
    }

    async fn write_zeroes(&self, offset: u64, len_bytes: u64, how: Zeroing) -> Result<(), IoError> {
        self.passes().await?;
        self.device.write_zeroes(offset, len_bytes, how).await
    }

    async fn status(&self, offset: u64, len_bytes: u64, extents_max: usize) -> Result<Vec<Extent>, IoError> {
        self.device.status(offset, len_bytes, extents_max).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use std::time::Duration;
    use tokio::time::timeout;

    /// Remembers the offsets of writes.
    #[derive(Default)]
    struct Memory(Mutex<Vec<u64>>);

    impl BlockDevice for Memory {
        fn info(&self) -> BlockInfo {
            BlockInfo {
                size_bytes: 4096,
                read_only: false,
                block_min_bytes: 1,
                block_preferred_bytes: 512,
                zeroes_fast: true,
            }
        }

        async fn read(&self, _: u64, len_bytes: u32) -> Result<Vec<Segment>, IoError> {
            Ok(vec![Segment::Zero(len_bytes)])
        }

        async fn write(&self, offset: u64, _: Bytes, _: bool) -> Result<(), IoError> {
            self.0.lock().unwrap().push(offset);
            Ok(())
        }

        async fn flush(&self) -> Result<(), IoError> {
            Ok(())
        }

        async fn discard(&self, offset: u64, _: u64, _: bool) -> Result<(), IoError> {
            self.write(offset, Bytes::new(), false).await
        }

        async fn write_zeroes(&self, offset: u64, _: u64, _: Zeroing) -> Result<(), IoError> {
            self.write(offset, Bytes::new(), false).await
        }

        async fn status(&self, _: u64, _: u64, _: usize) -> Result<Vec<Extent>, IoError> {
            Err(IoError::Closing)
        }
    }

    #[tokio::test]
    async fn changes_wait_and_reads_do_not() {
        let valve = Valve::default();
        let disk = Gated::new(Memory::default(), &valve);
        let zeroing = Zeroing { may_unmap: true, fua: false };
        let mut changes = Box::pin(async {
            let all = tokio::join!(
                disk.write(1, Bytes::new(), false),
                disk.discard(2, 1, false),
                disk.write_zeroes(3, 1, zeroing)
            );
            assert!(all.0.is_ok() && all.1.is_ok() && all.2.is_ok());
        });
        assert!(timeout(Duration::from_millis(20), &mut changes).await.is_err());
        assert_eq!(disk.read(0, 5).await.unwrap(), [Segment::Zero(5)]);
        disk.flush().await.unwrap();
        assert!(disk.device.0.lock().unwrap().is_empty());
        valve.open();
        changes.await;
        assert_eq!(disk.device.0.lock().unwrap().len(), 3);
        valve.close();
        let late = disk.write(4, Bytes::new(), false);
        assert!(timeout(Duration::from_millis(20), late).await.is_err());
    }
}
