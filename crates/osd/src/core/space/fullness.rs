//! Free space in the store. Writes since the last reading may have taken space, so there are an upper and a
//! lower bound.
//!
//! Clients' writes end well before the index does. The rest is its reserve, which is given out in this order, so that
//! an OSD with a full index can still boot, recover by log and delete:
//!
//! | share of the reserve in use | what happens |
//! |---|---|
//! | any | clients' changes are refused, unless they are small and marked FULL_TRY |
//! | a third | logs are shortened while no replica needs them |
//! | five sixths | recovery ends, and all logs are shortened |
//! | all | only removals, peering and maps are stored |

use super::amount::Amount;
use crate::core::Effect;
use crate::core::event::{Space, Usage};
use cairn_core::Steady;
use cairn_types::Ratio;

/// First pause before a vague reading is repeated. It is short, since clients may wait meanwhile.
const REPEAT_FIRST_MS: u64 = 8;
/// Longest such pause. Each report brings a reading anyway.
const REPEAT_LAST_MS: u64 = 512;

/// Result of a check whether a change fits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SpaceCheck {
    /// The change fits.
    Yes,
    /// A new reading of the store's usage will tell.
    Unknown,
    /// The change does not fit.
    No,
}

/// What a full index asks of the groups' logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogPressure {
    /// Logs have their share of the index.
    None,
    /// Logs are short unless a replica needs them.
    Clean,
    /// All logs are short.
    All,
}

/// Free space for clients' changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FreeSpace {
    /// Upper bound: the free space at the last reading.
    pub at_most: Amount,
    /// Lower bound: all writes since then are taken off.
    pub at_least: Amount,
    /// Lower bound of the free index bytes, with the reserve.
    pub with_reserve: u64,
}

/// Last reading of the store's usage, and the writes after it.
#[derive(Clone, Debug)]
pub struct Fullness {
    usage: Usage,
    is_asked: bool,
    /// Space of the writes handed to the store since the last reading was requested. Overwriting takes space
    /// until the old blocks are freed, so all writes count.
    since_asked: Amount,
    /// Space of the writes between the previous request and the pending one. Zero if no reading is pending.
    before_asked: Amount,
    /// Time of the next reading, if the last one was vague.
    repeat_at: Option<Steady>,
    /// Pause before that. It doubles while nothing is written, so that an idle store is not polled.
    repeat_ms: u64,
}

/// Usable bytes of a space up to a share, in millionths.
fn within(space: Space, share: u32) -> u64 {
    let (total, share, one) =
        (space.total_bytes.saturating_sub(space.reserve_bytes), u64::from(share), u64::from(Ratio::ONE.0));
    (total / one).saturating_mul(share).saturating_add(total % one * share / one)
}

/// Bytes of a space up to so many sixths of its reserve.
fn with_reserve(space: Space, sixths: u64) -> u64 {
    space.total_bytes.saturating_sub(space.reserve_bytes / 6 * (6 - sixths))
}

/// Sixths of the index's reserve from which on logs are shortened.
const LOG_SIXTHS: u64 = 2;
/// Sixths of the index's reserve that recovery may use.
const RECOVERY_SIXTHS: u64 = 5;

impl Fullness {
    pub fn new(usage: Usage) -> Self {
        Fullness {
            usage,
            is_asked: false,
            since_asked: Amount::ZERO,
            before_asked: Amount::ZERO,
            repeat_at: None,
            repeat_ms: REPEAT_FIRST_MS,
        }
    }

    /// Last reading of the usage.
    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// The used bytes that the cluster is told, with all data that was written since that reading.
    pub fn used_at_most(&self) -> u64 {
        self.usage.used_bytes().saturating_add(self.before_asked.plus(self.since_asked).data)
    }

    /// Requests a reading, unless one is pending.
    pub fn ask(&mut self, out: &mut Vec<Effect>) {
        if self.is_asked {
            return;
        }
        self.is_asked = true;
        self.repeat_at = None;
        self.before_asked = std::mem::take(&mut self.since_asked);
        out.push(Effect::AskUsage);
    }

    /// Takes a reading. It includes all writes handed in before the request.
    pub fn told(&mut self, usage: Usage) {
        self.usage = usage;
        self.is_asked = false;
        self.before_asked = Amount::ZERO;
    }

    /// Schedules another reading if the last one leaves most of the free space below `share` in doubt.
    ///
    /// The store ends that doubt by itself, with a checkpoint. But other OSDs get little credit meanwhile, so
    /// no write may arrive here that would request the next reading.
    pub fn repeat_if_vague(&mut self, now: Steady, share: u32) {
        let left = self.left(share);
        self.repeat_at = None;
        if !left.at_most.share(2).fits(left.at_least) && self.repeat_ms <= REPEAT_LAST_MS {
            self.repeat_at = Some(now.plus_ms(self.repeat_ms));
            self.repeat_ms *= 2;
        }
    }

    pub fn wake_at(&self) -> Option<Steady> {
        self.repeat_at
    }

    pub fn tick(&mut self, now: Steady, out: &mut Vec<Effect>) {
        if self.repeat_at.take_if(|at| *at <= now).is_some() {
            self.ask(out);
        }
    }

    /// Counts a transaction that is handed to the store and takes at most `takes`.
    pub fn handed_in(&mut self, takes: Amount) {
        self.since_asked = self.since_asked.plus(takes);
        self.repeat_ms = REPEAT_FIRST_MS;
    }

    /// Free space below a share of the store, in millionths.
    pub fn left(&self, share: u32) -> FreeSpace {
        let Usage { data, index, growth, .. } = self.usage;
        let most = within(data, share);
        let index = match growth {
            None => within(index, share),
            // It ends with the space for data, into which it has grown.
            Some(growth) if growth.overflow_bytes > 0 && data.used_bytes >= most => 0,
            Some(_) => within(index, Ratio::ONE.0),
        };
        self.left_below(Amount { data: most, index })
    }

    /// Free space for recovered objects. `share` limits only their data: without recovery, operations on a missing
    /// object would wait for ever, even those that free the index.
    pub fn left_for_recovery(&self, share: u32) -> FreeSpace {
        let Usage { data, index, .. } = self.usage;
        self.left_below(Amount { data: within(data, share), index: with_reserve(index, RECOVERY_SIXTHS) })
    }

    /// How far logs have to yield to other entries of the index.
    pub fn log_pressure(&self) -> LogPressure {
        let index = self.usage.index;
        match index.used_bytes {
            used if used > with_reserve(index, RECOVERY_SIXTHS) => LogPressure::All,
            used if used > with_reserve(index, LOG_SIXTHS) => LogPressure::Clean,
            _ => LogPressure::None,
        }
    }

    /// Whether optional entries of the index would soon take the space of clients' writes.
    pub fn is_index_half_full(&self) -> bool {
        self.usage.index.used_bytes > self.usage.index.total_bytes / 2
    }

    fn left_below(&self, most: Amount) -> FreeSpace {
        let Usage { data, index, .. } = self.usage;
        let used = Amount { data: data.used_bytes, index: index.used_bytes };
        let may_be_used = Amount { data: data.used_at_most_bytes, index: index.used_at_most_bytes };
        let recent = self.before_asked.plus(self.since_asked);
        let may_be_used = may_be_used.max(used).plus(recent);
        let with_reserve = index.total_bytes.saturating_sub(may_be_used.index);
        FreeSpace { at_most: most.less(used), at_least: most.less(may_be_used), with_reserve }
    }

    /// Checks whether `bytes` fit into the index with its reserve, after those `before`. Requests a new reading if
    /// that could decide.
    pub fn has_reserve_for(&mut self, bytes: u64, before: u64, out: &mut Vec<Effect>) -> SpaceCheck {
        let index = self.usage.index;
        if index.used_bytes.saturating_add(bytes) > index.total_bytes {
            return SpaceCheck::No;
        }
        let left = self.left_below(Amount::ZERO);
        let fits = bytes + before <= left.with_reserve;
        if !fits || self.is_reserve_stale() {
            self.ask(out);
        }
        if fits { SpaceCheck::Yes } else { SpaceCheck::Unknown }
    }

    fn is_reserve_stale(&self) -> bool {
        let index = self.usage.index;
        self.before_asked.plus(self.since_asked).index
            > index.total_bytes.saturating_sub(index.used_bytes) / 2
    }

    /// Checks whether a change fits below a share of the store, besides the space granted to others. Requests
    /// a new reading if that could decide.
    pub fn has_room_for(
        &mut self,
        takes: Amount,
        promised: Amount,
        share: u32,
        out: &mut Vec<Effect>,
    ) -> SpaceCheck {
        let left = self.left(share);
        if !takes.fits(left.at_most) {
            return SpaceCheck::No;
        }
        if takes.fits_after(promised, left.at_least) {
            if self.is_stale(left) {
                self.ask(out);
            }
            return SpaceCheck::Yes;
        }
        // The others keep at most half of the free space once they know how much there is. So no future event
        // could make this change fit.
        let at_best = left.at_most.less(promised).max(left.at_most.share(2));
        if !takes.fits(at_best) {
            return SpaceCheck::No;
        }
        self.ask(out);
        SpaceCheck::Unknown
    }

    /// Whether [`Fullness::has_room_for`] would say yes without a request for a new reading.
    pub fn has_ample_room(&self, takes: Amount, promised: Amount, share: u32) -> bool {
        let left = self.left(share);
        takes.fits_after(promised, left.at_least) && (self.is_asked || !self.is_stale(left))
    }

    /// Returns whether writes since the last reading may have used most of the free space.
    pub fn is_stale(&self, left: FreeSpace) -> bool {
        !self.before_asked.plus(self.since_asked).fits(left.at_most.share(2))
    }

    /// Returns whether a recovered object certainly fits.
    pub fn fits(&self, takes: Amount, promised: Amount, share: u32) -> bool {
        takes.plus(promised).fits(self.left_for_recovery(share).at_least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(used_bytes: u64) -> Usage {
        let space =
            Space { total_bytes: 1_000, used_bytes, used_at_most_bytes: used_bytes, reserve_bytes: 0 };
        let index = Space { total_bytes: 1_000, ..Space::default() };
        Usage { data: space, index, ..Usage::default() }
    }

    fn data(data: u64) -> Amount {
        Amount { data, index: 0 }
    }

    fn ask(fullness: &mut Fullness, bytes: u64, promised: u64, out: &mut Vec<Effect>) -> SpaceCheck {
        fullness.has_room_for(data(bytes), data(promised), 900_000, out)
    }

    #[test]
    fn what_came_after_the_last_look_counts_until_the_next() {
        let mut out = Vec::new();
        let mut fullness = Fullness::new(usage(500));
        assert_eq!(ask(&mut fullness, 100, 0, &mut out), SpaceCheck::Yes);
        fullness.handed_in(data(350));
        assert_eq!(ask(&mut fullness, 100, 0, &mut out), SpaceCheck::Unknown);
        assert!(matches!(out[..], [Effect::AskUsage]));
        // One request is enough.
        assert_eq!(ask(&mut fullness, 100, 0, &mut out), SpaceCheck::Unknown);
        assert_eq!(out.len(), 1);
        // The pending reading may not include writes handed in after its request.
        fullness.handed_in(data(20));
        fullness.told(usage(600));
        assert_eq!(ask(&mut fullness, 100, 0, &mut out), SpaceCheck::Yes);
        fullness.told(usage(790));
        assert_eq!(ask(&mut fullness, 100, 0, &mut out), SpaceCheck::Unknown);
        // No operation in progress could free space.
        let mut fullness = Fullness::new(usage(810));
        assert_eq!(ask(&mut fullness, 40, 0, &mut out), SpaceCheck::Yes);
        assert_eq!(ask(&mut fullness, 100, 0, &mut out), SpaceCheck::No);
        fullness.told(usage(900));
        assert_eq!(ask(&mut fullness, 1, 0, &mut out), SpaceCheck::No);
        let only_index = Amount { data: 0, index: 1 };
        assert_eq!(fullness.has_room_for(only_index, data(50), 900_000, &mut out), SpaceCheck::Yes);
    }

    #[test]
    fn a_change_that_can_never_fit_does_not_wait_for_an_exact_reading() {
        let index = Space { used_at_most_bytes: 10, ..usage(800).index };
        let mut fullness = Fullness::new(Usage { index, ..usage(800) });
        assert_eq!(ask(&mut fullness, 80, 50, &mut Vec::new()), SpaceCheck::No);
        fullness.handed_in(data(30));
        assert_eq!(ask(&mut fullness, 80, 50, &mut Vec::new()), SpaceCheck::No);
        assert_eq!(ask(&mut fullness, 40, 70, &mut Vec::new()), SpaceCheck::Unknown);
    }

    #[test]
    fn a_vague_reading_is_repeated_until_it_is_exact_or_the_store_is_idle() {
        let vague = Usage { data: Space { used_at_most_bytes: 800, ..usage(500).data }, ..usage(500) };
        let mut fullness = Fullness::new(usage(500));
        let pauses_ms = |fullness: &mut Fullness, usage| {
            let read = || {
                fullness.told(usage);
                fullness.repeat_if_vague(Steady(0), 900_000);
                let (at, mut out) = (fullness.wake_at()?, Vec::new());
                fullness.tick(at, &mut out);
                assert!(matches!(out[..], [Effect::AskUsage]));
                Some(at.0 / 1_000)
            };
            std::iter::from_fn(read).take(20).collect::<Vec<u64>>()
        };
        assert!(pauses_ms(&mut fullness, usage(500)).is_empty());
        assert!(pauses_ms(&mut fullness, usage(950)).is_empty(), "a full store is not vague");
        assert_eq!(pauses_ms(&mut fullness, vague), [8, 16, 32, 64, 128, 256, 512]);
        assert!(pauses_ms(&mut fullness, vague).is_empty());
        fullness.handed_in(data(1));
        assert_eq!(pauses_ms(&mut fullness, vague).first(), Some(&8));
    }

    #[test]
    fn what_others_were_promised_is_not_spent_twice() {
        let mut out = Vec::new();
        let mut fullness = Fullness::new(usage(500));
        assert_eq!(ask(&mut fullness, 200, 200, &mut out), SpaceCheck::Yes);
        assert_eq!(ask(&mut fullness, 200, 201, &mut out), SpaceCheck::Unknown);
        // The others will keep only half of the free space, not all that was granted.
        assert_eq!(ask(&mut fullness, 201, 400, &mut out), SpaceCheck::No);
        assert!(
            fullness.fits(data(200), data(200), 900_000) && !fullness.fits(data(201), data(200), 900_000)
        );
    }

    #[test]
    fn the_reserve_goes_to_logs_then_recovery_then_small_changes() {
        let with = |used_bytes| {
            let index =
                Space { total_bytes: 900, used_bytes, used_at_most_bytes: used_bytes, reserve_bytes: 300 };
            let mut fullness = Fullness::new(Usage { index, ..usage(0) });
            let (takes, out) = (Amount { data: 0, index: 10 }, &mut Vec::new());
            let writes = fullness.has_room_for(takes, Amount::ZERO, 900_000, out) == SpaceCheck::Yes;
            let small = fullness.has_reserve_for(10, 0, out) == SpaceCheck::Yes;
            (writes, fullness.log_pressure(), fullness.fits(takes, Amount::ZERO, 900_000), small)
        };
        assert_eq!(with(530), (true, LogPressure::None, true, true));
        assert_eq!(with(531), (false, LogPressure::None, true, true));
        assert_eq!(with(701), (false, LogPressure::Clean, true, true));
        assert_eq!(with(851), (false, LogPressure::All, false, true));
        assert_eq!(with(891), (false, LogPressure::All, false, false));
    }

    #[test]
    fn an_index_that_runs_out_is_a_store_that_runs_out() {
        let mut out = Vec::new();
        let index =
            Space { total_bytes: 1_000, used_bytes: 300, used_at_most_bytes: 800, reserve_bytes: 125 };
        let mut fullness = Fullness::new(Usage { index, ..usage(0) });
        let takes = |index| Amount { data: 0, index };
        // 90 % of the index without its reserve for removals is 787, of which 300 are in use for certain.
        assert_eq!(fullness.has_room_for(takes(1), Amount::ZERO, 900_000, &mut out), SpaceCheck::Unknown);
        assert_eq!(fullness.has_room_for(takes(488), Amount::ZERO, 900_000, &mut out), SpaceCheck::No);
        let index = Space { used_at_most_bytes: 300, ..index };
        fullness.told(Usage { index, ..usage(0) });
        assert_eq!(fullness.has_room_for(takes(487), Amount::ZERO, 900_000, &mut out), SpaceCheck::Yes);
    }
}
