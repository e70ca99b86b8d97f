//! A load on an image: many operations at once, each measured from the call to the answer.

use super::{Latency, Work};
use crate::Pool;
use crate::image::{Image, ImageError};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hdrhistogram::Histogram;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Latencies are stored with three significant digits. The longest is an hour.
const LATENCY_DIGITS: u8 = 3;
const LATENCY_MAX_US: u64 = 3_600_000_000;

/// The parameters of a load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The kind of its operations.
    pub work: Work,
    /// Bytes per operation, at least 1.
    pub block_len: u64,
    /// Number of operations in flight.
    pub depth: u16,
    /// Bytes at the start of the image that the load uses, at least one block.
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

/// State that the workers share.
struct Job {
    image: Image<Pool>,
    load: Load,
    data: Bytes,
    until: Instant,
    next: AtomicU64,
    progress: Arc<Progress>,
}

/// Runs a load to its end. The first failed operation ends it early.
///
/// The future is boxed so that it is compiled here, whether or not the caller's crate is optimised.
pub fn run(
    image: &Image<Pool>,
    load: Load,
    progress: Arc<Progress>,
) -> BoxFuture<'_, Result<Measured, ImageError>> {
    Box::pin(measure(image, load, progress))
}

async fn measure(image: &Image<Pool>, load: Load, progress: Arc<Progress>) -> Result<Measured, ImageError> {
    let data = noise(load.seed, load.block_len as usize);
    let began = Instant::now();
    let (until, next) = (began + load.duration, AtomicU64::new(0));
    let job = Arc::new(Job { image: image.clone(), load, data, until, next, progress });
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

async fn work(job: Arc<Job>) -> Result<Histogram<u64>, ImageError> {
    let mut latencies = histogram();
    let Load { work, block_len, span, seed, ops_max, .. } = job.load;
    while Instant::now() < job.until && !job.progress.is_over.load(Relaxed) {
        let n = job.next.fetch_add(1, Relaxed);
        if n >= ops_max {
            break;
        }
        let block = match work {
            Work::Write | Work::Read => n,
            Work::RandomWrite | Work::RandomRead => scramble(seed.wrapping_add(n)),
        };
        let offset = block % (span / block_len) * block_len;
        let began = Instant::now();
        match work {
            Work::Write | Work::RandomWrite => job.image.write(offset, job.data.clone()).await?,
            Work::Read | Work::RandomRead => drop(job.image.read(offset, block_len).await?),
        }
        latencies.saturating_record(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX).max(1));
        job.progress.done.fetch_add(1, Relaxed);
    }
    Ok(latencies)
}

fn histogram() -> Histogram<u64> {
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
