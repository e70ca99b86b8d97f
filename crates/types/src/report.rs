//! The report that each OSD sends to the mgr every few seconds.

use crate::{Epoch, OsdId, OsdStat, PgCounts, PgId, PgState, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Number of classes in a [`Latencies`]. The last one includes everything above half an hour.
pub const LATENCY_CLASSES: usize = 32;

/// Sum of numbers that a daemon reported, which may be any.
pub fn saturating_sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

/// Histogram of latencies. Class `n` counts operations that took at least `2^n` and less than `2^(n+1)`
/// microseconds. Class 0 also counts those below one microsecond.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Latencies {
    /// Number of operations by class. Classes after the last one in use are left out.
    pub classes: Vec<u64>,
    /// Sum of all latencies in microseconds.
    pub sum_us: u64,
}

impl Latencies {
    /// Counts an operation that took `us` microseconds.
    pub fn add(&mut self, us: u64) {
        let class = us.max(1).ilog2().min(LATENCY_CLASSES as u32 - 1) as usize;
        if self.classes.len() <= class {
            self.classes.resize(class + 1, 0);
        }
        self.classes[class] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// Adds the operations of another histogram, `times` over.
    pub fn merge(&mut self, other: &Latencies, times: u64) {
        self.classes.resize(self.classes.len().max(other.classes.len().min(LATENCY_CLASSES)), 0);
        for (sum, count) in self.classes.iter_mut().zip(&other.classes) {
            *sum = sum.saturating_add(count.saturating_mul(times));
        }
        self.sum_us = self.sum_us.saturating_add(other.sum_us.saturating_mul(times));
    }

    /// The latency that this share of the operations stays below, microseconds; 0 without any. It is interpolated
    /// within its class.
    pub fn percentile_us(&self, percent: u8) -> u64 {
        let mut wanted = u128::from(self.count()) * u128::from(percent);
        for (class, count) in self.classes.iter().take(LATENCY_CLASSES).enumerate() {
            let within = 100 * u128::from(*count);
            if within > 0 && wanted <= within {
                return (((within + wanted) << class) / within) as u64;
            }
            wanted -= within;
        }
        0
    }

    /// Number of operations counted.
    pub fn count(&self) -> u64 {
        saturating_sum(self.classes.iter().copied())
    }
}

/// Totals since the OSD process started. They never decrease.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OsdCounters {
    /// Client operations that only read.
    pub read_ops: u64,
    /// Bytes returned by those reads.
    pub read_bytes: u64,
    /// Client operations that write.
    pub write_ops: u64,
    /// Bytes written by them.
    pub write_bytes: u64,
    /// Objects that this OSD pulled or pushed as primary.
    pub recovered_objects: u64,
    /// Bytes of those objects.
    pub recovered_bytes: u64,
    /// Latency of client operations that only read, from arrival to reply.
    pub read_latency: Latencies,
    /// Latency of client operations that write, from arrival to reply.
    pub write_latency: Latencies,
}

/// State of one placement group as reported by its primary.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PgReport {
    /// Id of the group.
    pub pg: PgId,
    /// Epoch of the OSD map used by the primary. If two primaries report, the one with the newer map counts.
    pub epoch: Epoch,
    /// Current state.
    pub state: PgState,
    /// Up set: the OSDs that should hold the group.
    pub up: Vec<OsdId>,
    /// Acting set: the OSDs that serve it now.
    pub acting: Vec<OsdId>,
    /// Newest epoch in which every copy was known to be complete.
    pub last_epoch_clean: Epoch,
    /// End of the last complete scrub; 0 if there was none.
    pub last_scrub: Timestamp,
    /// Objects, not counting copies.
    pub objects: u64,
    /// Bytes stored by clients, not counting copies.
    pub stored_bytes: u64,
    /// State of the copies.
    pub counts: PgCounts,
    /// OSDs whose answers peering or a slow write waits for. They may be down.
    pub blocked_by: Vec<OsdId>,
    /// Present if it has a shard set.
    #[serde(default, with = "crate::Since::<3>")]
    pub coding: Option<crate::CodingStat>,
    /// Present once it is counted. Until then, `stored_bytes` includes holes.
    #[serde(default, with = "crate::Since::<4>")]
    pub space: Option<crate::SpaceStat>,
}

/// Everything that an OSD reports to the mgr.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OsdReport {
    /// Number of the reporting OSD.
    pub osd: OsdId,
    /// Its incarnation: the epoch in which it was marked up.
    pub up_from: Epoch,
    /// Epoch of its newest OSD map.
    pub epoch: Epoch,
    /// Space, load and commit time of the OSD itself.
    pub stat: OsdStat,
    /// Totals of its operations.
    pub counters: OsdCounters,
    /// All groups of which it is the primary.
    pub pgs: Vec<PgReport>,
    /// OSDs that answer it on only one of the two networks.
    pub unheard: Vec<Unheard>,
    /// Who has caused its load.
    #[serde(default, with = "crate::Since::<4>")]
    pub load: crate::LoadReport,
}

/// One of the two networks of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Network {
    /// Network of the clients.
    Public,
    /// Network between OSDs.
    Cluster,
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Network::Public => "public",
            Network::Cluster => "cluster",
        })
    }
}

/// An OSD that answers on one network but not on the other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Unheard {
    /// Number of the OSD.
    pub osd: OsdId,
    /// Network on which it does not answer.
    pub network: Network,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_counted_in_powers_of_two() {
        let mut latencies = Latencies::default();
        for us in [0, 1, 2, 3, 4, 1_000, u64::MAX] {
            latencies.add(us);
        }
        assert_eq!(latencies.count(), 7);
        assert_eq!(latencies.classes[..3], [2, 2, 1]);
        assert_eq!((latencies.classes[9], latencies.classes[LATENCY_CLASSES - 1]), (1, 1));
    }

    #[test]
    fn percentiles_lie_within_their_class() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile_us(50), 0);
        (0..98).for_each(|_| latencies.add(700));
        (0..2).for_each(|_| latencies.add(40_000));
        assert_eq!([50, 99].map(|percent| latencies.percentile_us(percent)), [773, 49_152]);
    }
}
