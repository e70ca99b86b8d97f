//! The slowest operations of the last day, with where their time went.

use super::Osd;
use super::client::Op;
use super::meters::client_key;
use cairn_core::Steady;
use cairn_pg::OpKind as Kind;
use cairn_types::Timestamp;
use cairn_wire::probe::{SLOW_OPS_MAX, SlowOp};
use std::cmp::Reverse;
use std::collections::VecDeque;

/// Length of a period in milliseconds, the periods that are kept, and the operations of each.
const PERIOD_MS: u64 = 600_000;
const PERIODS: usize = 144;
const OPS_PER_PERIOD: usize = 8;
/// Latency up to which an operation is never kept, microseconds.
const SLOW_US: u64 = 5_000;
/// A stage that an operation has not reached.
pub(super) const NOT_YET: u64 = u64::MAX;

/// When an operation reached its stages, in microseconds of the steady clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stages {
    /// It left the queue.
    pub begun_us: u64,
    /// Its PG let it run.
    pub released_us: u64,
    /// It had read what it needs, and went to the copies if it writes.
    pub executed_us: u64,
    /// Whether its PG was peering or lacked its lease, or its object was being recovered, when it began.
    pub meets_recovery: bool,
}

#[derive(Clone, Debug)]
pub(super) struct SlowOps {
    /// The operations of each period, the slowest first. The last period is the present one.
    periods: VecDeque<Vec<SlowOp>>,
    period_ends: Steady,
    /// Latency that an operation must exceed to be kept now.
    pub least_us: u64,
}

impl SlowOps {
    pub fn new(now: Steady) -> SlowOps {
        SlowOps { periods: [Vec::new()].into(), period_ends: now.plus_ms(PERIOD_MS), least_us: SLOW_US }
    }

    pub fn tick(&mut self, now: Steady) {
        if now >= self.period_ends {
            if self.periods.len() == PERIODS {
                self.periods.pop_front();
            }
            self.periods.push_back(Vec::new());
            (self.period_ends, self.least_us) = (now.plus_ms(PERIOD_MS), SLOW_US);
        }
    }

    fn add(&mut self, op: SlowOp) {
        let Some(kept) = self.periods.back_mut() else { return };
        kept.insert(kept.partition_point(|slower| slower.total_us() >= op.total_us()), op);
        kept.truncate(OPS_PER_PERIOD);
        self.least_us = kept.get(OPS_PER_PERIOD - 1).map_or(SLOW_US, SlowOp::total_us);
    }
}

impl Osd {
    /// Keeps an operation that has just ended. Unless it `is_unconfirmed` by its copies, the event that ended it tells
    /// whether it waited for a peer.
    #[cold]
    pub(super) fn keep_slow_op(&mut self, op: &Op, is_unconfirmed: bool) {
        let peer = self.event_from.and_then(|conn| self.peers.osd_of(conn));
        let waits_for_peer =
            peer.is_some() || is_unconfirmed && !self.store_waits.is_pending(op.stages.executed_us);
        self.slow_ops.add(SlowOp { peer, ..self.explain(op, waits_for_peer) });
    }

    /// The slowest operations that have arrived since a time, including those in progress, the slowest first.
    pub fn slow_ops(&self, since: Timestamp) -> Vec<SlowOp> {
        let is_slow = |op: &&Op| op.conn.is_some() && self.now.steady.0 - op.arrived_us > SLOW_US;
        let pending = self.ops.values().filter(is_slow).take(OPS_PER_PERIOD).map(|op| {
            let awaited = self.pgs.get(&op.pgid).map_or(&[][..], |group| group.pg.unconfirmed_by());
            let peer = awaited
                .first()
                .copied()
                .filter(|_| op.kind != Kind::Read && !awaited.contains(&self.whoami()));
            SlowOp { is_pending: true, peer, ..self.explain(op, peer.is_some()) }
        });
        let ended = self.slow_ops.periods.iter().flatten().filter(|op| op.arrived >= since).cloned();
        let mut all: Vec<_> = pending.chain(ended).collect();
        all.sort_by_key(|op| Reverse(op.total_us()));
        all.truncate(SLOW_OPS_MAX);
        all
    }

    fn explain(&self, op: &Op, waits_for_peer: bool) -> SlowOp {
        let now_us = self.now.steady.0;
        let Stages { begun_us, released_us, executed_us, meets_recovery } = op.stages;
        let released_us = released_us.min(now_us);
        let executed_us = executed_us.clamp(released_us, now_us);
        let peer_from_us = match op.kind {
            _ if !waits_for_peer => now_us,
            Kind::Read => released_us,
            _ => self.store_waits.durable_at_us(executed_us).min(now_us),
        };
        let in_pg_us = released_us - begun_us;
        let recovery_us = if meets_recovery { in_pg_us } else { 0 };
        SlowOp {
            arrived: Timestamp(self.now.wall.0.saturating_sub((now_us - op.arrived_us) / 1_000)),
            is_pending: false,
            client: client_key(&op.sender),
            is_write: op.kind != Kind::Read,
            bytes: op.load.bytes as u64,
            pg: op.pgid,
            object: op.request.object.clone(),
            resend_us: op.request.age_ms.saturating_mul(1_000),
            queue_us: released_us - op.arrived_us - recovery_us,
            recovery_us,
            disk_us: peer_from_us - released_us,
            peer_us: now_us - peer_from_us,
            peer: None,
        }
    }
}
