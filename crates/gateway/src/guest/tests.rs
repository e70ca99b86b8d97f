use super::mirror::CHUNK_LEN;
use super::*;
use futures_util::FutureExt;
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::Instant;

const LEN: usize = 2 * CHUNK_LEN as usize + 512;

/// Its reads return late, with what it held when they began.
#[derive(Clone)]
struct Memory {
    bytes: Arc<Mutex<Vec<u8>>>,
    is_full: bool,
}

fn memory(fill: u8) -> Memory {
    Memory { bytes: Arc::new(vec![fill; LEN].into()), is_full: false }
}

async fn pause(turns: usize) {
    for _ in 0..turns {
        yield_now().await;
    }
}

impl BlockDevice for Memory {
    fn info(&self) -> BlockInfo {
        let size_bytes = lock(&self.bytes).len() as u64;
        BlockInfo {
            size_bytes,
            read_only: false,
            block_min_bytes: 1,
            block_preferred_bytes: 512,
            zeroes_fast: true,
        }
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Vec<Segment>, IoError> {
        let data = lock(&self.bytes)[offset as usize..][..len as usize].to_vec();
        pause(4).await;
        Ok(vec![if data == vec![0; data.len()] { Segment::Zero(len) } else { Segment::Data(data.into()) }])
    }

    async fn write(&self, offset: u64, data: Bytes, _: bool) -> Result<(), IoError> {
        pause(1).await;
        if self.is_full {
            return Err(IoError::NoSpace);
        }
        lock(&self.bytes)[offset as usize..][..data.len()].copy_from_slice(&data);
        Ok(())
    }

    async fn flush(&self) -> Result<(), IoError> {
        Ok(())
    }

    async fn discard(&self, offset: u64, len: u64, fua: bool) -> Result<(), IoError> {
        self.write(offset, vec![0; len as usize].into(), fua).await
    }

    async fn write_zeroes(&self, offset: u64, len: u64, _: Zeroing) -> Result<(), IoError> {
        self.discard(offset, len, true).await
    }

    async fn status(&self, _: u64, len_bytes: u64, _: usize) -> Result<Vec<Extent>, IoError> {
        Ok(vec![Extent { len_bytes, hole: false, zero: false }])
    }
}

#[tokio::test]
async fn a_write_at_any_moment_of_a_move_reaches_the_new_device() {
    for turns in 0..14 {
        let (source, target) = (memory(0), memory(9));
        let disk = GuestDisk::new(source.clone(), Meter::default());
        disk.write(0, "old".into(), true).await.unwrap();
        let write = async {
            pause(turns).await;
            disk.write(CHUNK_LEN - 1, "new".into(), true).await.unwrap();
        };
        let move_over = async {
            pause(1).await;
            disk.mirror_to(target.clone()).await.copy().await.unwrap();
            let switch = disk.end_mirror().await.unwrap();
            pause(3).await;
            assert!(*lock(&source.bytes) == *lock(&target.bytes), "{turns}");
            switch.complete();
        };
        tokio::join!(write, move_over);
        assert_eq!(&lock(&target.bytes)[CHUNK_LEN as usize - 1..][..3], b"new", "{turns}");
    }
}

#[tokio::test]
async fn a_full_incomplete_or_outgrown_copy_is_not_used() {
    let (source, meter) = (memory(1), Meter::default());
    let disk = GuestDisk::new(source.clone(), meter.clone());
    let mirror = disk.mirror_to(Memory { is_full: true, ..memory(0) }).await;
    disk.write(0, "new".into(), true).await.expect("the guest does not need the copy");
    assert_eq!(mirror.copy().await, Err(IoError::NoSpace.to_string()));
    assert!(disk.end_mirror().await.is_err());
    disk.mirror_to(memory(0)).await;
    assert!(disk.end_mirror().await.is_err());
    disk.mirror_to(memory(0)).await.copy().await.unwrap();
    lock(&source.bytes).push(0);
    assert!(disk.end_mirror().await.is_err());
    assert_eq!(meter.read(), Traffic { writes: 1, written_bytes: 3, ..Traffic::default() });
}

#[test]
fn the_tighter_limit_counts_and_idle_time_earns_a_tenth_of_a_second() {
    for (bytes, expected) in [(4096, 110), (100_000, 11)] {
        let (limits, mut due) = (Limits { iops: 100, bytes_per_s: 1_000_000 }, Instant::now());
        let (start, mut count) = (due + Duration::from_secs(60), 0);
        while due < start + Duration::from_secs(1) {
            (due, count) = (limits.next_due(due, due.max(start), bytes), count + 1);
        }
        assert_eq!(count, expected);
    }
}

#[tokio::test]
async fn a_lifted_limit_frees_the_requests_that_wait() {
    let throttle = Throttle::new();
    throttle.set(Limits { iops: 0, bytes_per_s: 1 });
    throttle.admit(1 << 20).await;
    let mut waiting = std::pin::pin!(throttle.admit(1));
    assert!(waiting.as_mut().now_or_never().is_none());
    throttle.set(Limits::default());
    assert!(waiting.now_or_never().is_some());
}
