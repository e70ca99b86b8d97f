//! Load generator for a pool. It keeps many operations in flight and measures the latency of each.

pub mod image;

use crate::io::{ObjectIo, OpError};
use bytes::Bytes;
use cairn_wire::Payload;
use cairn_wire::op::{OBJECT_LEN_MAX, OpFlags, OpKind};
use hdrhistogram::Histogram;
use serde::Serialize;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum number of concurrent operations.
pub const DEPTH_MAX: usize = 1024;
/// Largest latency recorded, in microseconds: one hour. Longer ones count as this.
const LATENCY_MAX_US: u64 = 3_600_000_000;
/// Number of significant digits of recorded latencies.
const LATENCY_DIGITS: u8 = 3;

/// Kind of load.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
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
    fn is_read(self) -> bool {
        matches!(self, Work::Read | Work::RandomRead)
    }
}

/// Parameters of a benchmark.
#[derive(Clone, Debug, Serialize)]
pub struct BenchOptions {
    /// Kind of load.
    pub work: Work,
    /// Size of each operation in bytes, from 1 to `object_len`.
    pub block_len: u64,
    /// Size of each object in bytes, at most [`OBJECT_LEN_MAX`].
    pub object_len: u64,
    /// Number of objects. Their names are the prefix and a number.
    pub objects: u64,
    /// Number of concurrent operations, from 1 to [`DEPTH_MAX`].
    pub depth: usize,
    /// Time after which no new operation starts.
    #[serde(rename = "duration_ms", serialize_with = "as_ms")]
    pub duration: Duration,
    /// Maximum number of operations; `None` for no limit.
    pub ops_max: Option<u64>,
    /// Common prefix of the objects' names.
    pub prefix: String,
    /// Seed of the data and of the random order.
    pub seed: u64,
}

fn as_ms<S: serde::Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(duration.as_millis() as u64)
}

/// Error of a benchmark.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BenchError {
    /// The block size does not fit the object size.
    #[error("invalid block size {block_len}: must be 1 to {object_len} bytes")]
    BlockLen {
        /// Requested block size in bytes.
        block_len: u64,
        /// Requested object size in bytes.
        object_len: u64,
    },
    /// The object size exceeds the limit.
    #[error("invalid object size {object_len}: must be at most {OBJECT_LEN_MAX} bytes")]
    ObjectLen {
        /// Requested object size in bytes.
        object_len: u64,
    },
    /// The number of objects is zero.
    #[error("invalid number of objects 0: must be at least 1")]
    NoObjects,
    /// The number of concurrent operations is out of range.
    #[error("invalid depth {depth}: must be 1 to {DEPTH_MAX}")]
    Depth {
        /// Requested number of operations.
        depth: usize,
    },
    /// The objects to read do not exist or are too short.
    #[error("object {object} is missing or too short; run the write benchmark with the same sizes first")]
    NothingThere {
        /// Name of the first such object.
        object: String,
    },
    /// An operation failed.
    #[error(transparent)]
    Op(#[from] OpError),
}

/// Distribution of latencies from call to reply, in microseconds.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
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

/// Result of a benchmark.
#[derive(Clone, Debug, Serialize)]
pub struct BenchResult {
    /// Parameters with which it ran.
    pub options: BenchOptions,
    /// Number of completed operations.
    pub ops: u64,
    /// Bytes read or written.
    pub bytes: u64,
    /// Time from the first call to the last reply, in milliseconds.
    pub elapsed_ms: f64,
    /// Operations per second.
    pub ops_per_s: f64,
    /// MiB per second.
    pub mib_per_s: f64,
    /// Latencies of all operations.
    pub latency: Latency,
}

/// Counters that are updated while the benchmark runs, for display.
#[derive(Debug, Default)]
pub struct Progress {
    /// Number of operations completed so far.
    pub ops: AtomicU64,
    /// Bytes read or written so far.
    pub bytes: AtomicU64,
}

/// State shared by the workers.
struct Job<I> {
    io: I,
    options: BenchOptions,
    blocks_per_object: u64,
    data: Bytes,
    next: AtomicU64,
    until: Instant,
    progress: std::sync::Arc<Progress>,
}

/// Runs a benchmark. The first failed operation ends it with an error.
pub async fn run<I: ObjectIo>(
    io: &I,
    options: &BenchOptions,
    progress: std::sync::Arc<Progress>,
) -> Result<BenchResult, BenchError> {
    check(options)?;
    let started = Instant::now();
    let job = std::sync::Arc::new(Job {
        io: io.clone(),
        options: options.clone(),
        blocks_per_object: options.object_len / options.block_len,
        data: noise(options.seed, options.block_len as usize),
        next: AtomicU64::new(0),
        until: started + options.duration,
        progress,
    });
    let mut workers = JoinSet::new();
    for _ in 0..options.depth {
        let job = job.clone();
        workers.spawn(async move { job.work().await });
    }
    let mut latencies = histogram();
    while let Some(worker) = workers.join_next().await {
        // After an error, dropping the set aborts the other workers.
        let measured = worker.unwrap_or(Err(BenchError::Op(OpError::Closed)))?;
        latencies.add(&measured).expect("of the same bounds");
    }
    Ok(result(options, &latencies, started.elapsed()))
}

/// Removes the objects of a benchmark. Missing objects are ignored.
pub async fn clean_up(io: &impl ObjectIo, options: &BenchOptions) -> Result<(), OpError> {
    for n in 0..options.objects {
        let ops = vec![OpKind::Delete.into()];
        match io.operate(&options.object(n), ops, Payload::default(), OpFlags::FULL_TRY).await {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn check(options: &BenchOptions) -> Result<(), BenchError> {
    let &BenchOptions { block_len, object_len, depth, .. } = options;
    if object_len > OBJECT_LEN_MAX {
        return Err(BenchError::ObjectLen { object_len });
    }
    if block_len == 0 || block_len > object_len {
        return Err(BenchError::BlockLen { block_len, object_len });
    }
    if options.objects == 0 {
        return Err(BenchError::NoObjects);
    }
    if depth == 0 || depth > DEPTH_MAX {
        return Err(BenchError::Depth { depth });
    }
    Ok(())
}

impl BenchOptions {
    fn object(&self, n: u64) -> String {
        format!("{}{n:012x}", self.prefix)
    }
}

impl<I: ObjectIo> Job<I> {
    async fn work(&self) -> Result<Histogram<u64>, BenchError> {
        let mut latencies = histogram();
        let BenchOptions { work, block_len, ops_max, .. } = self.options;
        while Instant::now() < self.until {
            let n = self.next.fetch_add(1, Relaxed);
            if ops_max.is_some_and(|most| n >= most) {
                break;
            }
            let (object, offset) = self.block(n);
            let began = Instant::now();
            if work.is_read() {
                self.read(object, offset).await?;
            } else {
                let ops = vec![OpKind::Write { offset, len: block_len }.into()];
                let data = Payload::of(offset, self.data.clone());
                self.io.operate(&object, ops, data, OpFlags::default()).await?;
            }
            let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
            latencies.saturating_record(took_us.max(1));
            self.progress.ops.fetch_add(1, Relaxed);
            self.progress.bytes.fetch_add(block_len, Relaxed);
        }
        Ok(latencies)
    }

    async fn read(&self, object: String, offset: u64) -> Result<(), BenchError> {
        let len = self.options.block_len;
        let ops = vec![OpKind::Read { offset, len }.into()];
        match self.io.operate(&object, ops, Payload::default(), OpFlags::default()).await {
            Ok(answer) if answer.data.len() as u64 == len => Ok(()),
            Ok(_) => Err(BenchError::NothingThere { object }),
            Err(error) if error.is_not_found() => Err(BenchError::NothingThere { object }),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the object and the offset for operation `n`.
    fn block(&self, n: u64) -> (String, u64) {
        let BenchOptions { work, objects, block_len, seed, .. } = self.options;
        let blocks = objects.saturating_mul(self.blocks_per_object);
        let block = match work {
            Work::Write | Work::Read => n % blocks,
            Work::RandomWrite | Work::RandomRead => scramble(seed.wrapping_add(n)) % blocks,
        };
        let object = self.options.object(block / self.blocks_per_object);
        (object, block % self.blocks_per_object * block_len)
    }
}

/// SplitMix64 (Steele, Lea, Flood 2014): maps each number to a fixed pseudo-random number.
fn scramble(n: u64) -> u64 {
    let mut x = n.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

/// Returns incompressible data.
fn noise(seed: u64, len: usize) -> Bytes {
    let words = (0..len.div_ceil(8) as u64).flat_map(|n| scramble(seed ^ n << 32 ^ n).to_le_bytes());
    words.take(len).collect::<Vec<u8>>().into()
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX_US, LATENCY_DIGITS).expect("the bounds are in order")
}

fn result(options: &BenchOptions, latencies: &Histogram<u64>, elapsed: Duration) -> BenchResult {
    let ops = latencies.len();
    let bytes = ops * options.block_len;
    let seconds = elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
    let at = |quantile| latencies.value_at_quantile(quantile);
    BenchResult {
        options: options.clone(),
        ops,
        bytes,
        elapsed_ms: elapsed.as_secs_f64() * 1e3,
        ops_per_s: ops as f64 / seconds,
        mib_per_s: bytes as f64 / f64::from(1 << 20) / seconds,
        latency: Latency {
            mean_us: latencies.mean(),
            min_us: if ops == 0 { 0 } else { latencies.min() },
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: latencies.max(),
        },
    }
}
