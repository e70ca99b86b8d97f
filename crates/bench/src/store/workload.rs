//! The workloads that can be measured, and the goals for each.

use super::load::{Content, OBJECT_BYTES, Request, SMALL_BYTES};
use cairn_store::ReadRequest;
use cairn_store::device::sim::SplitMix64;
use cairn_types::{ObjectKey, PgId};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A kind of load.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Kind {
    /// Durable overwrites at random offsets
    Randwrite,
    /// Sequential durable overwrites
    Seqwrite,
    /// Sequential reads
    Seqread,
    /// Reads at random offsets
    Randread,
}

/// The parameters of a workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Workload {
    pub kind: Kind,
    /// Size of an operation, which divides that of an object.
    pub block_bytes: u64,
    pub depth: usize,
}

/// The goal for the store, relative to the raw disk.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Goal {
    /// Highest mean latency, as a multiple of the disk's.
    Latency(f64),
    /// Lowest number of operations per second, as a share of the disk's.
    Rate(f64),
}

/// The workloads that are measured by default.
pub const TABLE: [Workload; 5] = [
    Workload { kind: Kind::Randwrite, block_bytes: SMALL_BYTES, depth: 1 },
    Workload { kind: Kind::Randwrite, block_bytes: SMALL_BYTES, depth: 32 },
    Workload { kind: Kind::Seqwrite, block_bytes: OBJECT_BYTES, depth: 4 },
    Workload { kind: Kind::Seqread, block_bytes: OBJECT_BYTES, depth: 4 },
    Workload { kind: Kind::Randread, block_bytes: SMALL_BYTES, depth: 32 },
];

impl Kind {
    pub fn is_write(self) -> bool {
        matches!(self, Kind::Randwrite | Kind::Seqwrite)
    }

    pub fn is_random(self) -> bool {
        matches!(self, Kind::Randwrite | Kind::Randread)
    }

    /// The name of the workload. fio has the same name for random workloads (`randwrite`), and a part of it
    /// for the others (`seqwrite`).
    pub fn name(self) -> &'static str {
        match self {
            Kind::Randwrite => "randwrite",
            Kind::Seqwrite => "seqwrite",
            Kind::Seqread => "seqread",
            Kind::Randread => "randread",
        }
    }
}

impl Workload {
    /// Whether all objects are read once before the measurement. The host of a virtual disk, or the disk
    /// itself, caches what was written or read last. That may be the store's objects or fio's file, whichever
    /// came later, and the cache would be measured. Sequential reads do not need this, since each round reads
    /// everything.
    pub fn is_read_through_first(&self) -> bool {
        self.kind == Kind::Randread
    }

    /// The goal for a workload of [`TABLE`]; `None` for others.
    pub fn goal(&self) -> Option<Goal> {
        let goals =
            [Goal::Latency(1.25), Goal::Rate(0.6), Goal::Rate(0.85), Goal::Rate(0.85), Goal::Rate(0.85)];
        TABLE.iter().position(|workload| workload == self).map(|at| goals[at])
    }

    /// The requests of the workload, for `runtime` from the first one on. There is always at least one.
    pub fn requests(
        self,
        objects: Arc<[(PgId, ObjectKey)]>,
        content: Arc<Content>,
        mut rng: SplitMix64,
        runtime: Duration,
    ) -> impl FnMut() -> Option<Request> + Send + 'static {
        let per_object = OBJECT_BYTES / self.block_bytes;
        let blocks = per_object * objects.len() as u64;
        let (mut next, mut start) = (0, None::<Instant>);
        move || {
            match start {
                Some(start) if start.elapsed() > runtime => return None,
                Some(_) => {}
                None => start = Some(Instant::now()),
            }
            let block = if self.kind.is_random() { rng.below(blocks) } else { next % blocks };
            next += 1;
            let place = &objects[(block / per_object) as usize];
            let (offset, len) = (block % per_object * self.block_bytes, self.block_bytes);
            Some(if self.kind.is_write() {
                content.write(place, offset, len, &mut rng)
            } else {
                Request::Read(ReadRequest {
                    pg: place.0,
                    object: place.1.clone(),
                    offset,
                    len,
                    bypass_cache: false,
                })
            })
        }
    }
}
