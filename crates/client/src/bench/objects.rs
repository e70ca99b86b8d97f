//! A load on the objects of a pool.

use super::{Load, Progress, Summary, Target, Work, generate};
use crate::io::{ObjectIo, OpError};
use bytes::Bytes;
use cairn_wire::Payload;
use cairn_wire::op::{OBJECT_LEN_MAX, OpFlags, OpKind};
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of concurrent operations.
pub const DEPTH_MAX: u16 = 1024;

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
    pub depth: u16,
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
    #[error("invalid block size {block_len}: must be 1 to the object size, which is {object_len} bytes")]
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
        depth: u16,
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

/// Result of a benchmark.
#[derive(Clone, Debug, Serialize)]
pub struct BenchResult {
    /// Parameters with which it ran.
    pub options: BenchOptions,
    /// Its figures.
    #[serde(flatten)]
    pub summary: Summary,
}

/// Runs a benchmark. The first failed operation ends it with an error.
pub async fn run(
    io: &impl ObjectIo,
    options: &BenchOptions,
    progress: Arc<Progress>,
) -> Result<BenchResult, BenchError> {
    check(options)?;
    let BenchOptions { work, block_len, depth, seed, duration, .. } = *options;
    let used_len = options.object_len / block_len * block_len;
    let (span, ops_max) = (options.objects.saturating_mul(used_len), options.ops_max.unwrap_or(u64::MAX));
    let load = Load { work, block_len, depth, span, seed, ops_max, duration };
    let measured =
        generate(Objects { io: io.clone(), options: options.clone(), used_len }, load, progress).await?;
    Ok(BenchResult { options: options.clone(), summary: measured.summary(block_len) })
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

/// The objects of a benchmark, one after the other.
struct Objects<I> {
    io: I,
    options: BenchOptions,
    /// Bytes of each object that whole blocks fill.
    used_len: u64,
}

impl<I> Objects<I> {
    fn locate(&self, offset: u64) -> (String, u64) {
        (self.options.object(offset / self.used_len), offset % self.used_len)
    }
}

impl<I: ObjectIo> Target for Objects<I> {
    type Error = BenchError;
    type Data = ();

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), BenchError> {
        let (object, offset) = self.locate(offset);
        let ops = vec![OpKind::Write { offset, len: data.len() as u64 }.into()];
        self.io.operate(&object, ops, Payload::of(offset, data), OpFlags::default()).await?;
        Ok(())
    }

    async fn read(&self, offset: u64, len: u64) -> Result<(), BenchError> {
        let (object, offset) = self.locate(offset);
        let ops = vec![OpKind::Read { offset, len }.into()];
        match self.io.operate(&object, ops, Payload::default(), OpFlags::default()).await {
            Ok(answer) if answer.data.len() as u64 == len => Ok(()),
            Ok(_) => Err(BenchError::NothingThere { object }),
            Err(error) if error.is_not_found() => Err(BenchError::NothingThere { object }),
            Err(error) => Err(error.into()),
        }
    }
}
