//! The copy of a disk that is in use. Each write goes to both devices, while one pass copies the rest.

use crate::block::{BlockDevice, IoError, Segment};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::RwLock;
use tokio::time::timeout;

/// Bytes that are copied at once: an object of the default size.
pub(super) const CHUNK_LEN: u64 = 4 << 20;
const CHUNKS_AT_A_TIME: usize = 4;
/// Chunks share so many locks, so that a larger disk takes no more memory.
const LOCKS: u64 = 256;
/// Longest time for which the guest waits for the target. Its disk is still the source.
const PATIENCE: Duration = Duration::from_secs(20);

/// A device that is being made equal to a disk.
pub struct Mirror<D> {
    source: Arc<D>,
    pub(super) target: Arc<D>,
    /// A write must not fall between the read and the write that copy its chunk.
    locks: Vec<RwLock<()>>,
    copied_bytes: AtomicU64,
    failure: OnceLock<String>,
}

impl<D: BlockDevice> Mirror<D> {
    pub(super) fn new(source: Arc<D>, target: D) -> Self {
        let locks = (0..LOCKS).map(|_| RwLock::new(())).collect();
        Mirror { source, target: Arc::new(target), locks, copied_bytes: 0.into(), failure: OnceLock::new() }
    }

    /// Ends the copy for good. The target gets no further write.
    pub fn abandon(&self, why: impl ToString) {
        self.failure.get_or_init(|| why.to_string());
    }

    /// Fails with the reason for which the target cannot become equal any more.
    pub fn check(&self) -> Result<(), String> {
        if self.source.info().size_bytes != self.target.info().size_bytes {
            self.abandon("the disk was resized meanwhile");
        }
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// The share that was copied. It is 100 only for all.
    pub fn percent(&self) -> u8 {
        let copied = u128::from(self.copied_bytes.load(Ordering::Relaxed));
        (copied * 100).checked_div(self.source.info().size_bytes.into()).unwrap_or(100) as u8
    }

    async fn attempt(&self, work: impl Future<Output = Result<(), IoError>>) {
        if self.failure.get().is_none() {
            match timeout(PATIENCE, work).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => self.abandon(error),
                Err(_) => self.abandon(format!("no answer within {} s", PATIENCE.as_secs())),
            }
        }
    }

    /// Copies the whole disk, whatever the target held before. Call it once.
    pub async fn copy(&self) -> Result<(), String> {
        let size = self.source.info().size_bytes;
        let copy = |chunk: u64| async move {
            let _alone = self.locks[(chunk % LOCKS) as usize].write().await;
            let len = CHUNK_LEN.min(size - chunk * CHUNK_LEN);
            self.attempt(self.copy_range(chunk * CHUNK_LEN, len)).await;
            self.check().map(|()| _ = self.copied_bytes.fetch_add(len, Ordering::Relaxed))
        };
        stream::iter(0..size.div_ceil(CHUNK_LEN))
            .map(Ok)
            .try_for_each_concurrent(CHUNKS_AT_A_TIME, copy)
            .await
    }

    async fn copy_range(&self, mut offset: u64, len: u64) -> Result<(), IoError> {
        let segments = self.source.read(offset, len as u32).await?;
        if segments.iter().any(|segment| matches!(segment, Segment::Zero(_))) {
            self.target.discard(offset, len, true).await?;
        }
        let mut writes = Vec::new();
        for segment in segments {
            offset += match segment {
                Segment::Zero(len) => u64::from(len),
                Segment::Data(data) => {
                    writes.push(self.target.write(offset, data.clone(), true));
                    data.len() as u64
                }
            };
        }
        futures_util::future::try_join_all(writes).await.map(drop)
    }

    /// Changes a range of both devices. Only the source's result counts for the guest.
    pub(super) async fn change<F>(
        &self,
        offset: u64,
        len: u64,
        change: impl Fn(Arc<D>) -> F,
    ) -> Result<(), IoError>
    where
        F: Future<Output = Result<(), IoError>>,
    {
        let chunks = offset / CHUNK_LEN..offset.saturating_add(len).div_ceil(CHUNK_LEN);
        let mut needed: Vec<u64> = chunks.take(LOCKS as usize).map(|chunk| chunk % LOCKS).collect();
        // One order for all, so that none waits for another in a circle.
        needed.sort_unstable();
        let mut held = Vec::new();
        for lock in needed {
            held.push(self.locks[lock as usize].read().await);
        }
        let (changed, ()) =
            tokio::join!(change(self.source.clone()), self.attempt(change(self.target.clone())));
        changed.inspect_err(|error| self.abandon(error))
    }
}
