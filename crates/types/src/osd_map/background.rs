//! How OSDs weigh recovery and scrubs against their clients.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;

const HOUR_MS: u64 = 3_600_000;

/// The settings for work that no client has asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Background {
    pub recovery: RecoveryPriority,
    /// The hours in which scrubs run that nobody has requested.
    pub scrub_hours: Hours,
}

/// Who comes first while recovery and clients use the same OSD.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecoveryPriority {
    Clients,
    #[default]
    Balanced,
    Recovery,
}

impl RecoveryPriority {
    /// All values, from the slowest recovery to the fastest.
    pub const ALL: [RecoveryPriority; 3] =
        [RecoveryPriority::Clients, RecoveryPriority::Balanced, RecoveryPriority::Recovery];
    /// Their names, in the same order.
    pub const NAMES: [&str; 3] = ["clients", "balanced", "recovery"];
}

impl fmt::Display for RecoveryPriority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(RecoveryPriority::NAMES[*self as usize])
    }
}

/// A span of each day in UTC, which may cross midnight. Equal ends stand for the whole day.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Hours {
    /// The first hour, 0 to 23.
    pub from: u8,
    /// The first hour after it.
    pub to: u8,
}

impl Hours {
    /// Reads a span such as `22-6`.
    pub fn parse(text: &str) -> Option<Hours> {
        let (from, to) = text.split_once('-')?;
        let hour = |text: &str| text.trim().parse::<u8>().ok().filter(|hour| *hour <= 24);
        let (from, to) = (hour(from)?, hour(to)?);
        (from != to).then_some(Hours { from: from % 24, to: to % 24 })
    }

    /// Its length, 1 to 24.
    pub fn count(self) -> u64 {
        (u64::from(self.to % 24) + 23 - u64::from(self.from % 24)) % 24 + 1
    }

    pub fn contains(self, time: Timestamp) -> bool {
        (time.0 / HOUR_MS % 24 + 24 - u64::from(self.from % 24)) % 24 < self.count()
    }
}

impl fmt::Display for Hours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.from, if self.to == 0 { 24 } else { self.to })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_may_cross_midnight() {
        let within = |text: &str| -> Vec<u64> {
            let hours = Hours::parse(text).unwrap();
            assert_eq!(hours.to_string(), text);
            (0..24).filter(|hour| hours.contains(Timestamp((48 + hour) * HOUR_MS + 5))).collect()
        };
        assert_eq!(within("22-2"), [0, 1, 22, 23]);
        assert_eq!(within("1-3"), [1, 2]);
        assert_eq!(within("23-24"), [23]);
        assert_eq!(within("0-24").len(), 24);
        assert_eq!(Hours::parse("0-24"), Some(Hours::default()));
        assert_eq!(["3-3", "25-1", "22", "a-b", ""].map(Hours::parse), [None; 5]);
    }
}
