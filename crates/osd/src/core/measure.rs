//! Speed of the store while the monitors keep this OSD down.
//!
//! The monitors keep an OSD with a slow disk down, so no requests show when it is fast again. It therefore
//! writes its superblock at intervals, and reports with each boot request how long that took.

use super::boot::Phase;
use super::{Effect, Osd};
use cairn_core::Steady;
use cairn_mon_api::timing::COPIES_LEFT_MIN;
use std::collections::VecDeque;

/// Writes in the mean. At `Config::measure_interval_ms` these are the writes of the last 20 s.
const MEASURES: usize = 10;

/// Times that writes of the superblock took.
#[derive(Clone, Debug, Default)]
pub(super) struct Measures {
    /// Start times of the pending writes, by the steady clock, microseconds.
    under_way: VecDeque<u64>,
    /// Durations of the last finished writes, microseconds.
    took_us: VecDeque<u64>,
    /// Time of the next write; `None` while no measurement is needed.
    next_at: Option<Steady>,
}

impl Measures {
    /// Starts measuring, because the monitors keep this OSD down.
    pub fn go_on(&mut self, now: Steady) {
        self.next_at.get_or_insert(now);
    }

    /// Stops measuring when the OSD is up: clients' writes tell more.
    pub fn stop(&mut self) {
        self.next_at = None;
        self.took_us.clear();
    }

    pub fn saved(&mut self, now_us: u64) {
        if let Some(at_us) = self.under_way.pop_front()
            && self.next_at.is_some()
        {
            if self.took_us.len() == MEASURES {
                self.took_us.pop_front();
            }
            self.took_us.push_back(now_us.saturating_sub(at_us));
        }
    }

    /// Mean duration of a write, microseconds; `None` until there are enough. A pending write counts with its
    /// age, since a disk that hangs is not fast. It is at least the median, so that most writes must be fast.
    pub fn mean_us(&self, now_us: u64) -> Option<u32> {
        if self.took_us.len() < MEASURES {
            return None;
        }
        let ages = self.under_way.iter().map(|at_us| now_us.saturating_sub(*at_us));
        let count = self.took_us.len() + self.under_way.len();
        let sum: u64 = self.took_us.iter().copied().chain(ages).sum();
        let mut sorted = Vec::from(self.took_us.clone());
        sorted.sort_unstable();
        let median = sorted[MEASURES / 2];
        Some(u32::try_from(median.max(sum / count as u64)).unwrap_or(u32::MAX))
    }

    pub fn wake_at(&self) -> Option<Steady> {
        self.next_at.filter(|_| self.under_way.is_empty())
    }
}

impl Osd {
    pub(super) fn save_superblock(&mut self) {
        self.measures.under_way.push_back(self.now.steady.0);
        self.out.push(Effect::SaveSuperblock(self.superblock));
    }

    pub(super) fn tick_measures(&mut self) {
        let is_due = self.measures.wake_at().is_some_and(|at| at <= self.now.steady);
        if is_due && matches!(self.boot.phase, Phase::Booting { .. }) {
            self.measures.next_at = Some(self.now.steady.plus_ms(self.config.measure_interval_ms));
            self.save_superblock();
        }
    }

    /// Returns whether a group with a copy here lacks copies: its other OSDs that are up are fewer than
    /// `min_size`, or fewer than two.
    pub(super) fn is_needed(&mut self) -> bool {
        let Some(view) = self.view().cloned() else { return false };
        let Osd { pgs, places, .. } = self;
        pgs.keys().any(|pgid| {
            let map = view.group(*pgid, places);
            map.is_some_and(|map| map.acting.len() < map.min_size.max(COPIES_LEFT_MIN.into()).min(map.size))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_is_of_the_last_ones_and_of_what_hangs() {
        let mut measures = Measures::default();
        let save = |measures: &mut Measures, at_us: u64, took_us: u64| {
            measures.under_way.push_back(at_us);
            measures.saved(at_us + took_us);
        };
        save(&mut measures, 0, 90_000);
        assert!(measures.took_us.is_empty(), "nobody keeps it down");
        measures.go_on(Steady(0));
        (1..10).for_each(|n| save(&mut measures, n * 2_000_000, 90_000));
        assert_eq!(measures.mean_us(20_000_000), None, "nine are too few");
        (10..20).for_each(|n| save(&mut measures, n * 2_000_000, 1_000));
        assert_eq!(measures.mean_us(40_000_000), Some(1_000), "what was slow is over");
        measures.under_way.push_back(40_000_000);
        assert_eq!(measures.wake_at(), None, "one at a time");
        assert_eq!(measures.mean_us(51_000_000), Some(1_000_909));
        measures.stop();
        assert_eq!(measures.mean_us(51_000_000), None);
    }
}
