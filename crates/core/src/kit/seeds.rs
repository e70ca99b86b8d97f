//! The variables that steer all random tests.
//!
//! | variable | meaning |
//! |---|---|
//! | `CAIRN_SEED` | the first seed; without `CAIRN_RUNS`, the only one |
//! | `CAIRN_RUNS` | the number of seeds, or of the cases that a test counts instead, such as crash points |
//! | `CAIRN_TRACE` | if set, a simulation prints its events |

use std::ops::Range;

/// Returns the number in a variable, if it is set.
///
/// # Panics
/// If it is no number. A mistyped seed must not pass as the default one.
pub fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("invalid {variable} {text:?}: must be a whole number")))
}

pub fn first(default: u64) -> u64 {
    number("CAIRN_SEED").unwrap_or(default)
}

pub fn runs(default: u64) -> u64 {
    match (number("CAIRN_RUNS"), number("CAIRN_SEED")) {
        (Some(runs), _) => runs,
        (None, Some(_)) => 1,
        (None, None) => default,
    }
}

/// Returns the seeds that a test is to run.
pub fn range(default: Range<u64>) -> Range<u64> {
    let first = first(default.start);
    first..first + runs(default.end - default.start)
}

/// Whether a single seed is replayed. A test then skips its checks of the sums over all seeds.
pub fn is_replay() -> bool {
    number("CAIRN_SEED").is_some() && runs(1) == 1
}

pub fn is_traced() -> bool {
    std::env::var_os("CAIRN_TRACE").is_some()
}
