//! The disk of a VM. It counts and limits requests, and can move to another device while they go on.

mod mirror;
#[cfg(test)]
mod tests;
mod throttle;
mod waits;

pub use mirror::Mirror;
pub use throttle::Limits;

use crate::block::{BlockDevice, BlockInfo, Extent, IoError, Segment, Zeroing};
use bytes::Bytes;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use throttle::Throttle;
use tokio::sync::{RwLock, RwLockWriteGuard};

/// The requests that have succeeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// Counts the traffic of several disks.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Mutex<Traffic>>, Arc<waits::Waits>);

impl Meter {
    /// The sums so far.
    pub fn read(&self) -> Traffic {
        *lock(&self.0)
    }

    /// Returns for at least how many intervals a request has waited for its device. Call it once in each interval.
    pub fn tick(&self) -> u32 {
        self.1.tick()
    }
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A handle of such a disk.
pub struct GuestDisk<D>(Arc<Shared<D>>);

struct Shared<D> {
    device: Mutex<Arc<D>>,
    /// Each request holds it for reading, so a writer waits for those in progress and holds the others back.
    mirror: RwLock<Option<Arc<Mirror<D>>>>,
    throttle: Throttle,
    meter: Meter,
}

impl<D> Clone for GuestDisk<D> {
    fn clone(&self) -> Self {
        GuestDisk(self.0.clone())
    }
}

/// Holds all requests back while a disk and its mirror are equal. If it is dropped, the disk keeps its device.
pub struct Switch<'a, D> {
    disk: &'a Shared<D>,
    target: Arc<D>,
    _held: RwLockWriteGuard<'a, Option<Arc<Mirror<D>>>>,
}

impl<D> Switch<'_, D> {
    /// Continues on the mirror.
    pub fn complete(self) {
        *lock(&self.disk.device) = self.target;
    }
}

impl<D: BlockDevice> GuestDisk<D> {
    /// A disk without limits.
    pub fn new(device: D, meter: Meter) -> Self {
        let device = Mutex::new(Arc::new(device));
        GuestDisk(Arc::new(Shared { device, mirror: RwLock::new(None), throttle: Throttle::new(), meter }))
    }

    /// Also applies to requests that wait.
    pub fn set_limits(&self, limits: Limits) {
        self.0.throttle.set(limits);
    }

    /// Sends all further writes to `target`, too. Its discards must read as zeros. [`Mirror::copy`] does the rest.
    pub async fn mirror_to(&self, target: D) -> Arc<Mirror<D>> {
        self.0.mirror.write().await.insert(Arc::new(Mirror::new(self.device(), target))).clone()
    }

    /// Ends the mirror. Fails unless it is equal to the disk.
    pub async fn end_mirror(&self) -> Result<Switch<'_, D>, String> {
        let mut held = self.0.mirror.write().await;
        let mirror = held.take().ok_or("it has no copy")?;
        if mirror.percent() < 100 {
            mirror.abandon("its copy is incomplete");
        }
        mirror.check().map(|()| Switch { disk: &*self.0, target: mirror.target.clone(), _held: held })
    }

    fn device(&self) -> Arc<D> {
        lock(&self.0.device).clone()
    }

    async fn change<F>(&self, offset: u64, len: u64, change: impl Fn(Arc<D>) -> F) -> Result<(), IoError>
    where
        F: Future<Output = Result<(), IoError>>,
    {
        let _open = self.0.meter.1.begin();
        let mirror = self.0.mirror.read().await;
        match &*mirror {
            None => change(self.device()).await,
            // It would triple the size of each request's future.
            Some(mirror) => Box::pin(mirror.change(offset, len, change)).await,
        }
    }
}

impl<D: BlockDevice> BlockDevice for GuestDisk<D> {
    fn info(&self) -> BlockInfo {
        lock(&self.0.device).info()
    }

    async fn read(&self, offset: u64, len_bytes: u32) -> Result<Vec<Segment>, IoError> {
        self.0.throttle.admit(len_bytes.into()).await;
        let _in_progress = self.0.mirror.read().await;
        let _open = self.0.meter.1.begin();
        let segments = self.device().read(offset, len_bytes).await?;
        let mut traffic = lock(&self.0.meter.0);
        traffic.reads += 1;
        traffic.read_bytes += u64::from(len_bytes);
        Ok(segments)
    }

    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), IoError> {
        let (len, data) = (data.len() as u64, &data);
        self.0.throttle.admit(len).await;
        self.change(offset, len, |device| async move { device.write(offset, data.clone(), fua).await })
            .await?;
        let mut traffic = lock(&self.0.meter.0);
        traffic.writes += 1;
        traffic.written_bytes += len;
        Ok(())
    }

    async fn flush(&self) -> Result<(), IoError> {
        self.change(0, 0, |device| async move { device.flush().await }).await
    }

    async fn discard(&self, offset: u64, len_bytes: u64, fua: bool) -> Result<(), IoError> {
        self.0.throttle.admit(0).await;
        self.change(offset, len_bytes, |device| async move { device.discard(offset, len_bytes, fua).await })
            .await
    }

    async fn write_zeroes(&self, offset: u64, len_bytes: u64, how: Zeroing) -> Result<(), IoError> {
        self.0.throttle.admit(if how.may_unmap { 0 } else { len_bytes }).await;
        self.change(
            offset,
            len_bytes,
            |device| async move { device.write_zeroes(offset, len_bytes, how).await },
        )
        .await
    }

    async fn status(&self, offset: u64, len_bytes: u64, extents_max: usize) -> Result<Vec<Extent>, IoError> {
        let _in_progress = self.0.mirror.read().await;
        self.device().status(offset, len_bytes, extents_max).await
    }
}
