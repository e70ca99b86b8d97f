//! Durations of the protocol, and the random numbers for its timers.

use std::time::Duration;

use thiserror::Error;

/// Durations of the protocol. All monitors of a cluster must use the same `lease` and `drift_ppm`, because
/// lease reads are only safe then. The other values affect only speed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Timing {
    /// Interval between two heartbeats of a leader, and between resends of an unanswered accept.
    pub heartbeat: Duration,
    /// Time for which a follower refuses to help another candidate after a message from its leader.
    pub lease: Duration,
    /// Time without a message from the leader after which a follower starts an election. Also how long a
    /// leader continues without replies from a majority.
    pub election: Duration,
    /// Delay added to `election` per rank, so that the lowest monitor usually campaigns first.
    pub rank_step: Duration,
    /// Upper bound of the random part of the election timer.
    pub jitter: Duration,
    /// Largest error in the rate of a monitor's clock, in parts per million.
    pub drift_ppm: u32,
    /// Delay before a request for missing entries is repeated.
    pub learn_retry: Duration,
    /// Delay before a proposal without an outcome is sent to the leader again.
    pub forward_retry: Duration,
    /// Time after which a proposal without an outcome is reported as uncertain.
    pub proposal: Duration,
    /// Time after its last use when an application state kept for lagging monitors is dropped.
    pub snapshot_idle: Duration,
}

impl Default for Timing {
    /// Default durations. They replace a lost leader in about one second, because an OSD failure at the same
    /// time must still be handled within two.
    fn default() -> Self {
        Timing {
            // Less than a third of the lease, so two heartbeats may be lost before a read has to wait. Each one wakes
            // all monitors of an idle cluster.
            heartbeat: Duration::from_millis(150),
            lease: Duration::from_millis(500),
            // Longer than the lease, so that a candidate is not rejected for a lease that is still valid.
            election: Duration::from_millis(600),
            // One round trip plus a flush on a slow disk, so the next rank sees the prepare before its own
            // timer expires.
            rank_step: Duration::from_millis(60),
            // Less than the rank step, so that the lowest running monitor leads.
            jitter: Duration::from_millis(40),
            // Crystal oscillators stay within 100 ppm and kernels adjust clocks by up to 500 ppm. Virtual
            // machines need more.
            drift_ppm: 10_000,
            learn_retry: Duration::from_millis(200),
            forward_retry: Duration::from_millis(300),
            proposal: Duration::from_secs(10),
            snapshot_idle: Duration::from_secs(10),
        }
    }
}

/// The reason a [`Timing`] is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum TimingError {
    /// A single lost heartbeat could end the lease.
    #[error("the heartbeat must be less than half of the lease")]
    HeartbeatTooSlow,
    /// Candidates would always be rejected because of a lease that is still valid.
    #[error("the election timeout must be longer than the lease")]
    ElectionTooShort,
    /// The allowance for clock drift would use up too much of the lease.
    #[error("clock drift must be below 100000 ppm (a tenth)")]
    DriftTooLarge,
}

impl Timing {
    /// Checks the relations between the durations.
    pub fn check(&self) -> Result<(), TimingError> {
        if self.heartbeat.is_zero() || self.heartbeat * 2 >= self.lease {
            return Err(TimingError::HeartbeatTooSlow);
        }
        if self.election <= self.lease {
            return Err(TimingError::ElectionTooShort);
        }
        if self.drift_ppm >= 100_000 {
            return Err(TimingError::DriftTooLarge);
        }
        Ok(())
    }

    /// Returns the time for which a leader may rely on a lease, by its own clock. The follower counts
    /// [`Timing::lease`] by its clock, which may run fast by the allowed drift while the leader's runs slow:
    /// `lease × (1 − d) / (1 + d)`, rounded down.
    #[must_use]
    pub fn leader_lease(&self) -> Duration {
        const MILLION: u128 = 1_000_000;
        let drift = u128::from(self.drift_ppm);
        let us = self.lease.as_micros() * MILLION.saturating_sub(drift) / (MILLION + drift);
        Duration::from_micros(u64::try_from(us).unwrap_or(u64::MAX))
    }
}

/// SplitMix64 generator for the random part of the election timers. The driver supplies the seed, so that a
/// run can be repeated.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct SplitMix(pub(crate) u64);

impl SplitMix {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random duration below `bound`, or zero if `bound` is less than a microsecond.
    pub(crate) fn below(&mut self, bound: Duration) -> Duration {
        let us = u64::try_from(bound.as_micros()).unwrap_or(u64::MAX);
        if us == 0 { Duration::ZERO } else { Duration::from_micros(self.next() % us) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_timing_is_sound() {
        assert_eq!(Timing::default().check(), Ok(()));
        assert!(Timing::default().leader_lease() < Timing::default().lease);
    }

    #[test]
    fn unsound_timings_are_refused() {
        let good = Timing::default();
        let slow = Timing { heartbeat: good.lease / 2, ..good };
        assert_eq!(slow.check(), Err(TimingError::HeartbeatTooSlow));
        let eager = Timing { election: good.lease, ..good };
        assert_eq!(eager.check(), Err(TimingError::ElectionTooShort));
        let wild = Timing { drift_ppm: 100_000, ..good };
        assert_eq!(wild.check(), Err(TimingError::DriftTooLarge));
    }

    #[test]
    fn the_lease_of_a_slow_leader_ends_before_that_of_a_fast_follower() {
        let timing = Timing::default();
        let drift = f64::from(timing.drift_ppm) / 1e6;
        let leader_real = timing.leader_lease().as_secs_f64() / (1.0 - drift);
        let follower_real = timing.lease.as_secs_f64() / (1.0 + drift);
        assert!(leader_real <= follower_real);
    }
}
