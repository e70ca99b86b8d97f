//! The load generator: many operations at once, each measured from the call to the answer.

pub mod image;
pub mod objects;

use bytes::Bytes;
use cairn_core::Steady;
use cairn_net::clock::steady;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Latencies are stored with three significant digits. The longest is an hour.
const LATENCY_DIGITS: u8 = 3;
const LATENCY_MAX_US: u64 = 3_600_000_000;

/// Kind of load.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Work {
    /// Writes blocks in order, and starts again from the first.
    Write,
    /// Reads, in order, blocks that [`Work::Write`] has written.
    Read,
    /// Writes blocks in random order.
    RandomWrite,
    /// Reads blocks in random order.
    RandomRead,
}

impl Work {
    pub fn is_read(self) -> bool {
        matches!(self, Work::Read | Work::RandomRead)
    }
}

/// The parameters of a load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The kind of its operations.
    pub work: Work,
    /// Bytes per operation, at least 1.
    pub block_len: u64,
    /// Number of operations in flight.
    pub depth: u16,
    /// Bytes at the start of the target that the load uses, at least one block.
    pub span: u64,
    /// Seed for the data and for random offsets.
    pub seed: u64,
    /// Most operations.
    pub ops_max: u64,
    /// Time after which no operation starts.
    pub duration: Duration,
}

/// The progress of a load, and a flag to end it early.
#[derive(Debug, Default)]
pub struct Progress {
    /// Number of answered operations.
    pub done: AtomicU64,
    /// Set it to start no further operation.
    pub is_over: AtomicBool,
    /// If there is a histogram, it gets each latency, too. Its owner may empty it while the load runs.
    pub recent: std::sync::OnceLock<parking_lot::Mutex<Histogram<u64>>>,
}

/// Distribution of latencies from call to reply, in microseconds.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Latency {
    /// Arithmetic mean.
    pub mean_us: f64,
    /// Minimum.
    pub min_us: u64,
    /// Median.
    pub p50_us: u64,
    /// 90th percentile.
    pub p90_us: u64,
    /// 99th percentile.
    pub p99_us: u64,
    /// 99.9th percentile.
    pub p999_us: u64,
    /// Maximum.
    pub max_us: u64,
}

/// The figures of a load, as commands print them.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// Number of completed operations.
    pub ops: u64,
    /// Bytes read or written.
    pub bytes: u64,
    /// Time from the first call to the last answer, in milliseconds.
    pub elapsed_ms: f64,
    /// Operations per second.
    pub ops_per_s: f64,
    /// MiB per second.
    pub mib_per_s: f64,
    /// Latencies of all operations.
    pub latency: Latency,
}

/// The result of a load.
#[derive(Debug)]
pub struct Measured {
    /// Latency of each operation, in microseconds.
    pub latencies: Histogram<u64>,
    /// Time from the first call to the last answer.
    pub elapsed: Duration,
}

impl Measured {
    /// Number of answered operations.
    pub fn ops(&self) -> u64 {
        self.latencies.len()
    }

    /// The figures of a load with operations of this size.
    pub fn summary(&self, block_len: u64) -> Summary {
        let (ops, bytes) = (self.ops(), self.ops() * block_len);
        let seconds = self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
        Summary {
            ops,
            bytes,
            elapsed_ms: seconds * 1e3,
            ops_per_s: ops as f64 / seconds,
            mib_per_s: bytes as f64 / f64::from(1 << 20) / seconds,
            latency: self.latency(),
        }
    }

    /// Mean and percentiles of the latencies.
    pub fn latency(&self) -> Latency {
        let latencies = &self.latencies;
        let at = |quantile| latencies.value_at_quantile(quantile);
        Latency {
            mean_us: latencies.mean(),
            min_us: if latencies.is_empty() { 0 } else { latencies.min() },
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: latencies.max(),
        }
    }
}

/// What a load reads and writes.
trait Target: Send + Sync + 'static {
    type Error: Send + 'static;
    /// The result of a read.
    type Data;

    fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = Result<(), Self::Error>> + Send;

    fn read(&self, offset: u64, len: u64) -> impl Future<Output = Result<Self::Data, Self::Error>> + Send;
}

/// State that the workers share.
struct Job<T> {
    target: T,
    load: Load,
    data: Bytes,
    until: Steady,
    next: AtomicU64,
    progress: Arc<Progress>,
}

/// Runs a load to its end. The first failed operation ends it early.
async fn generate<T: Target>(target: T, load: Load, progress: Arc<Progress>) -> Result<Measured, T::Error> {
    let data = noise(load.seed, load.block_len as usize);
    let began = Instant::now();
    let (until, next) = (steady() + load.duration, AtomicU64::new(0));
    let job = Arc::new(Job { target, load, data, until, next, progress });
    let mut workers = JoinSet::new();
    for _ in 0..load.depth {
        workers.spawn(work(job.clone()));
    }
    let mut latencies = histogram();
    while let Some(worker) = workers.join_next().await {
        let measured = worker.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        latencies.add(&measured).expect("all have the same bounds");
    }
    Ok(Measured { latencies, elapsed: began.elapsed() })
}

async fn work<T: Target>(job: Arc<Job<T>>) -> Result<Histogram<u64>, T::Error> {
    let mut latencies = histogram();
    let Load { work, block_len, span, seed, ops_max, .. } = job.load;
    // Each operation begins when the last one has ended.
    let (mut began, blocks) = (steady(), span / block_len);
    while began < job.until && !job.progress.is_over.load(Relaxed) {
        let n = job.next.fetch_add(1, Relaxed);
        if n >= ops_max {
            break;
        }
        let block = match work {
            Work::Write | Work::Read => n,
            Work::RandomWrite | Work::RandomRead => scramble(seed.wrapping_add(n)),
        };
        let offset = block % blocks * block_len;
        if work.is_read() {
            job.target.read(offset, block_len).await?;
        } else {
            job.target.write(offset, job.data.clone()).await?;
        }
        let ended = steady();
        let took_us = (ended.0 - began.0).max(1);
        began = ended;
        latencies.saturating_record(took_us);
        job.progress.recent.get().into_iter().for_each(|recent| recent.lock().saturating_record(took_us));
        job.progress.done.fetch_add(1, Relaxed);
    }
    Ok(latencies)
}

/// An empty histogram of latencies in microseconds.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX_US, LATENCY_DIGITS).expect("the bounds are in order")
}

/// SplitMix64 (Steele, Lea, Flood 2014): maps each number to a fixed number without a visible pattern.
fn scramble(n: u64) -> u64 {
    let mut x = n.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

/// Random bytes, which cannot be compressed.
fn noise(seed: u64, len: usize) -> Bytes {
    let words = (0..len.div_ceil(8) as u64).flat_map(|n| scramble(seed.wrapping_add(n)).to_le_bytes());
    words.take(len).collect::<Vec<u8>>().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_the_operations_that_were_answered() {
        let mut latencies = histogram();
        let nothing = Measured { latencies: latencies.clone(), elapsed: Duration::ZERO }.latency();
        assert_eq!((nothing.min_us, nothing.p50_us, nothing.max_us), (0, 0, 0));
        (1..=1_000).for_each(|us| latencies.saturating_record(us));
        let measured = Measured { latencies, elapsed: Duration::from_secs(1) };
        let Latency { mean_us, min_us, p50_us, p90_us, p99_us, p999_us, max_us } = measured.latency();
        assert_eq!((measured.ops(), mean_us), (1_000, 500.5));
        assert_eq!([min_us, p50_us, p90_us, p99_us, p999_us, max_us], [1, 500, 900, 990, 999, 1_000]);
    }
}
