//! Detection of a store that no longer answers. A disk may hang without an error. The OSD's groups then make
//! no progress, while its process and connections work.

use super::{Asked, Osd, QueryToken, StopReason};
use cairn_core::RingMap;
use cairn_core::Steady;
use std::collections::VecDeque;
use std::time::Duration;

/// Most time to count between two events. Every heartbeat wakes the process, so longer pauses
/// are its own: it was stopped or the machine was suspended, and the store's answers may be queued.
const STEP_MAX: Duration = Duration::from_secs(1);

/// Time from which on a transaction is remembered as slow, microseconds, and how many batches of them are.
const SLOW_COMMIT_US: u64 = 2_000;
const SLOW_COMMITS_MAX: usize = 4_096;

/// Operations per second of a working hard disk together with its log, at the least.
const HARD_DISK_RATE_MIN: u64 = 100;
/// Time after a wait for the hard disk in which transactions still show it.
const HELD_FOR: Duration = Duration::from_secs(10);

/// Unanswered requests to the store, by age.
#[derive(Clone, Debug, Default)]
pub(super) struct StoreWaits {
    /// A clock that goes only while this process runs.
    ran: Steady,
    last: Steady,
    /// Pending transactions in order: `ran` and the steady clock in microseconds when each was handed in.
    writes: VecDeque<(Steady, u64)>,
    /// Number of transactions that became durable since the last report. `commits_us` is their total time,
    /// microseconds.
    commits: u64,
    commits_us: u64,
    /// For the last batches of slow transactions: when the first was handed in, and when they became durable.
    slow_commits: VecDeque<(u64, u64)>,
    /// Last mean that was reported, microseconds.
    mean_us: u64,
    /// Time of the last report, microseconds.
    asked_us: u64,
    /// Pending queries.
    queries: RingMap<QueryToken, Asked>,
    last_query: u64,
    /// Pending reads in the order of their tokens. Some may have been answered.
    reads: VecDeque<(QueryToken, Steady)>,
    /// The last [`super::Usage::device_progress`], and `ran` when it was read.
    progress: (u64, Steady),
    /// The latest `ran` after which the disk is known to have completed requests.
    worked_after: Steady,
    /// `ran` when the store last answered a write, and a query.
    answered_at: (Steady, Steady),
    /// The last [`super::Usage::holds`], and `ran` until which durations tell of the load and not of the disk.
    holds: (u64, Steady),
}

impl StoreWaits {
    /// Advances the running time at each event.
    pub fn run_until(&mut self, now: Steady) {
        self.ran.0 += now.0.saturating_sub(self.last.0).min(STEP_MAX.as_micros() as u64);
        self.last = now;
    }

    #[inline(always)]
    pub fn handed_in(&mut self, now_us: u64) {
        self.writes.push_back((self.ran, now_us));
    }

    #[inline]
    pub fn persisted(&mut self, now_us: u64) {
        if let Some((_, at_us)) = self.writes.pop_front() {
            self.answered_at.0 = self.ran;
            self.commits += 1;
            self.commits_us += now_us.saturating_sub(at_us);
            if now_us >= at_us + SLOW_COMMIT_US
                && self.slow_commits.back().is_none_or(|(_, end)| *end < now_us)
            {
                if self.slow_commits.len() == SLOW_COMMITS_MAX {
                    self.slow_commits.pop_front();
                }
                self.slow_commits.push_back((at_us, now_us));
            }
        }
    }

    /// Whether a transaction that was handed in at this time, or before, is not durable yet.
    pub fn is_pending(&self, handed_in_us: u64) -> bool {
        self.writes.front().is_some_and(|(_, at_us)| *at_us <= handed_in_us)
    }

    /// When a transaction that was handed in at this time became durable, to within [`SLOW_COMMIT_US`].
    pub fn durable_at_us(&self, handed_in_us: u64) -> u64 {
        let earlier = self.slow_commits.partition_point(|(first, _)| *first <= handed_in_us);
        earlier.checked_sub(1).map_or(0, |last| self.slow_commits[last].1).max(handed_in_us)
    }

    /// Mean duration of the transactions finished since the last call, microseconds; 0 if there were none. If
    /// none has finished, but some are pending: the age of one that was pending at the last call, or the last
    /// mean. A disk that is slow without a break must not seem to be idle in between.
    pub fn mean_commit_us(&mut self, now_us: u64) -> u32 {
        let (commits, us) = (std::mem::take(&mut self.commits), std::mem::take(&mut self.commits_us));
        let last_asked_us = std::mem::replace(&mut self.asked_us, now_us);
        let oldest_us = self.writes.front().map(|(_, at_us)| *at_us).filter(|at_us| *at_us <= last_asked_us);
        let mean_us = match (commits, oldest_us) {
            (0, Some(at_us)) => now_us.saturating_sub(at_us),
            (0, None) if !self.writes.is_empty() => self.mean_us,
            _ => us / commits.max(1),
        };
        let mean_us = if self.ran < self.holds.1 { 0 } else { mean_us };
        self.mean_us = mean_us;
        u32::try_from(mean_us).unwrap_or(u32::MAX)
    }

    /// Registers a query.
    pub fn ask(&mut self, asked: Asked) -> QueryToken {
        self.last_query += 1;
        let token = QueryToken(self.last_query);
        // Listings and scrubs are not watched for time-outs: they may read a lot and take long.
        if matches!(
            asked,
            Asked::FastRead { .. } | Asked::Reads { .. } | Asked::Object { .. } | Asked::Shelf(_)
        ) {
            self.reads.push_back((token, self.ran));
        }
        self.queries.insert(token, asked);
        token
    }

    /// Returns the purpose of an answered query.
    #[inline(always)]
    pub fn answered(&mut self, token: QueryToken) -> Option<Asked> {
        self.answered_at.1 = self.ran;
        self.reads.pop_front_if(|(first, _)| *first == token);
        self.queries.remove(&token)
    }

    /// Takes a reading of the waits for a hard disk. The first OSD whose log is full slows all writers down, so the
    /// others stay at the latency of flash. That must not make a working disk look slow.
    pub fn held(&mut self, holds: u64, progress: u64) {
        let (before, read_at) = self.progress;
        let least = HARD_DISK_RATE_MIN * self.ran.ms_since(read_at) / 1_000;
        if std::mem::replace(&mut self.holds.0, holds) != holds && progress.saturating_sub(before) >= least {
            self.holds.1 = self.ran + HELD_FOR;
        }
    }

    /// Takes a reading of the disk's progress.
    pub fn progressed(&mut self, progress: u64) {
        let (before, read_at) = std::mem::replace(&mut self.progress, (progress, self.ran));
        if progress != before {
            self.worked_after = read_at;
        }
    }

    /// Time for which the store has hung, milliseconds. Waiting in the queue of a disk that works does not count,
    /// unless nothing of a kind is answered for `patience`: the disk may serve reads while a checkpoint hangs.
    fn hung_ms(&mut self, patience: Duration) -> u64 {
        let waited_ms = self.oldest_ms();
        let write = self.writes.front().map(|(at, _)| self.answered_at.0.max(*at));
        let read = self.reads.front().map(|(_, at)| self.answered_at.1.max(*at));
        let since =
            write.into_iter().chain(read).map(|at| at + patience).fold(self.worked_after, Steady::min);
        waited_ms.min(self.ran.ms_since(since))
    }

    /// Age of the oldest unanswered request, milliseconds.
    fn oldest_ms(&mut self) -> u64 {
        while self.reads.pop_front_if(|(token, _)| !self.queries.contains_key(token)).is_some() {}
        let write = self.writes.front().map(|(at, _)| *at);
        let read = self.reads.front().map(|(_, at)| *at);
        write.into_iter().chain(read).min().map_or(0, |at| self.ran.ms_since(at))
    }
}

impl Osd {
    /// Checks the store. While it hangs, this OSD reports itself dead and sends no heartbeats.
    pub(super) fn tick_store(&mut self) {
        let for_ms = self.store_waits.hung_ms(Duration::from_millis(self.config.store_dead_ms));
        if for_ms >= self.config.store_dead_ms {
            return self.stop(StopReason::StoreHangs { for_ms });
        }
        self.peers.hangs_ms = (for_ms >= self.config.store_hangs_ms).then_some(for_ms);
    }

    pub(super) fn store_hangs(&self) -> bool {
        self.peers.hangs_ms.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_disk_hangs_only_from_its_last_completion_on() {
        let hung_s = |works_until: u64, now: u64| {
            let mut waits = StoreWaits::default();
            waits.handed_in(0);
            for second in 1..=now {
                waits.run_until(Steady(second * 1_000_000));
                waits.progressed(second.min(works_until));
            }
            waits.hung_ms(Duration::from_secs(60)) / 1_000
        };
        assert_eq!([hung_s(0, 9), hung_s(30, 30), hung_s(20, 30), hung_s(70, 70)], [9, 1, 11, 10]);
    }
    use cairn_types::{PgId, PoolId};

    #[test]
    fn the_oldest_request_without_an_answer_counts() {
        let pgid = PgId { pool: PoolId(1), seed: 0 };
        let mut waits = StoreWaits::default();
        waits.run_until(Steady(0));
        assert_eq!(waits.oldest_ms(), 0);
        waits.handed_in(0);
        waits.run_until(Steady(100_000));
        waits.handed_in(100_000);
        let query = waits.ask(Asked::Object { pgid, token: cairn_pg::ReadToken(1) });
        waits.run_until(Steady(300_000));
        assert_eq!(waits.oldest_ms(), 300);
        waits.persisted(300_000);
        assert_eq!(waits.oldest_ms(), 200);
        waits.persisted(300_000);
        assert_eq!((waits.mean_commit_us(300_000), waits.mean_commit_us(400_000)), (250_000, 0));
        waits.handed_in(500_000);
        assert_eq!(waits.mean_commit_us(600_000), 0, "it may be done in a moment");
        assert_eq!(waits.mean_commit_us(2_600_000), 2_100_000, "it has taken all that time");
        waits.persisted(3_000_000);
        assert_eq!(waits.oldest_ms(), 200, "the read");
        waits.answered(query);
        assert_eq!(waits.oldest_ms(), 0);
    }

    #[test]
    fn a_slow_disk_does_not_seem_idle_between_two_writes() {
        let mut waits = StoreWaits::default();
        waits.handed_in(0);
        waits.persisted(4_000_000);
        assert_eq!(waits.mean_commit_us(5_000_000), 4_000_000);
        waits.handed_in(6_000_000);
        assert_eq!(waits.mean_commit_us(7_000_000), 4_000_000);
        waits.persisted(9_000_000);
        assert_eq!((waits.mean_commit_us(10_000_000), waits.mean_commit_us(12_000_000)), (3_000_000, 0));
    }

    #[test]
    fn a_process_that_was_stopped_does_not_blame_its_disk() {
        let mut waits = StoreWaits::default();
        waits.run_until(Steady(1_000_000));
        waits.handed_in(0);
        waits.run_until(Steady(3_600_000_000));
        assert_eq!(waits.oldest_ms(), STEP_MAX.as_millis() as u64);
    }
}
