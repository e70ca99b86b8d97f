//! A disk whose writes wait instead of failing. QEMU pauses a guest after an error of a disk, but it drops a failed write of
//! UEFI variables, and a TPM cannot take a command back.

use bytes::Bytes;
use cairn_gateway::{BlockDevice, BlockInfo, Extent, IoError, Segment, Zeroing};
use cairn_ha::Halt;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const RETRY: Duration = Duration::from_secs(1);

pub struct RetryingDisk<D> {
    pub device: D,
    /// Why a write waits; QEMU makes one at a time. It fails when nobody receives this any more.
    pub halt: watch::Sender<Option<Halt>>,
}

impl<D> RetryingDisk<D> {
    async fn repeat<F: Future<Output = Result<(), IoError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<(), IoError> {
        loop {
            let outcome = attempt().await;
            let halt = match outcome {
                Err(IoError::NoSpace) => Some(Halt::OutOfSpace),
                Err(IoError::Failed(_)) => Some(Halt::DiskError),
                _ => None,
            };
            if self.halt.send_replace(halt) != halt
                && let Err(error) = &outcome
            {
                tracing::warn!("the guest waits to write its UEFI variables or its TPM: {error}");
            }
            if halt.is_none() || timeout(RETRY, self.halt.closed()).await.is_ok() {
                return outcome;
            }
        }
    }
}

impl<D: BlockDevice> BlockDevice for RetryingDisk<D> {
    fn info(&self) -> BlockInfo {
        self.device.info()
    }

    async fn read(&self, offset: u64, len_bytes: u32) -> Result<Vec<Segment>, IoError> {
        self.device.read(offset, len_bytes).await
    }

    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), IoError> {
        self.repeat(|| self.device.write(offset, data.clone(), fua)).await
    }

    async fn flush(&self) -> Result<(), IoError> {
        self.device.flush().await
    }

    async fn discard(&self, offset: u64, len_bytes: u64, fua: bool) -> Result<(), IoError> {
        self.repeat(|| self.device.discard(offset, len_bytes, fua)).await
    }

    async fn write_zeroes(&self, offset: u64, len_bytes: u64, how: Zeroing) -> Result<(), IoError> {
        self.repeat(|| self.device.write_zeroes(offset, len_bytes, how)).await
    }

    async fn status(&self, offset: u64, len_bytes: u64, extents_max: usize) -> Result<Vec<Extent>, IoError> {
        self.device.status(offset, len_bytes, extents_max).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_waits_for_space_until_the_disks_are_closed() {
        let (halt, shown) = watch::channel(None);
        let disk = RetryingDisk { device: (), halt };
        let needs_attention =
            || async { (*shown.borrow() == Some(Halt::OutOfSpace)).then_some(()).ok_or(IoError::NoSpace) };
        disk.repeat(needs_attention).await.unwrap();
        assert_eq!(*shown.borrow(), None);
        drop(shown);
        assert!(matches!(disk.repeat(|| async { Err(IoError::NoSpace) }).await, Err(IoError::NoSpace)));
    }
}
