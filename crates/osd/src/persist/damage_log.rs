//! The log of what cannot be read. A disk that fails all reads would otherwise write a thousand lines a second.

use std::fmt::Arguments;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const LINES_MAX: u64 = 20;
const PERIOD: Duration = Duration::from_secs(60);

/// The lines of the current period.
#[derive(Default)]
struct Period {
    began: Option<Instant>,
    lines: u64,
}

impl Period {
    /// Returns `None` if a line is left out, and otherwise how many were before it.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let mut left_out = 0;
        if self.began.is_none_or(|began| now - began >= PERIOD) {
            left_out = self.lines.saturating_sub(LINES_MAX);
            *self = Period { began: Some(now), lines: 0 };
        }
        self.lines += 1;
        (self.lines <= LINES_MAX).then_some(left_out)
    }
}

/// Logs an error, unless there were many in the last minute.
pub(super) fn log_damage(line: Arguments<'_>) {
    static CURRENT: Mutex<Period> = Mutex::new(Period { began: None, lines: 0 });
    match CURRENT.lock().unwrap_or_else(PoisonError::into_inner).admit(Instant::now()) {
        Some(0) => tracing::error!("{line}"),
        Some(left_out) => tracing::error!("{line} ({left_out} earlier errors were not logged)"),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_cut_and_counted() {
        let (mut period, now) = (Period::default(), Instant::now());
        assert_eq!((0..16_600).filter_map(|_| period.admit(now)).count(), 20);
        assert_eq!([period.admit(now + PERIOD), period.admit(now + PERIOD)], [Some(16_580), Some(0)]);
    }
}
