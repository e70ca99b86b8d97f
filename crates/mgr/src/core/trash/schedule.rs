//! The times of a purge schedule.

use cairn_types::Timestamp;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u32 = 1_440;
const UNITS: [(char, u32); 3] = [('d', DAY_MINUTES), ('h', 60), ('m', 1)];

/// Runs at the multiples of an interval since 1970, shifted by a time of day.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Schedule {
    /// The interval.
    pub minutes: NonZeroU32,
    /// Minutes after midnight in UTC.
    pub start: Option<u32>,
    /// When it was added. It has no earlier runs.
    pub added: Timestamp,
}

/// Reads `HH[:MM[:SS]]` as minutes.
fn clock(text: &str) -> Option<u32> {
    let numbers: Vec<u32> = text.split(':').map(|it| it.parse().ok()).collect::<Option<_>>()?;
    match numbers[..] {
        [hour @ ..24] => Some(60 * hour),
        [hour @ ..24, minute @ ..60] | [hour @ ..24, minute @ ..60, ..60] => Some(60 * hour + minute),
        _ => None,
    }
}

fn time_of_day(text: &str) -> Option<u32> {
    let Some((local, zone)) = text.split_once(['+', '-']) else { return clock(text.trim_end_matches('Z')) };
    let behind = if text[local.len()..].starts_with('-') { clock(zone)? } else { DAY_MINUTES - clock(zone)? };
    Some((clock(local)? + behind) % DAY_MINUTES)
}

impl Schedule {
    /// Reads an interval such as `30m`, `6h` or `1d`, and a time such as `14:00` or `14:00:00-05:00`.
    pub fn parse(interval: &str, start: Option<&str>) -> Option<Schedule> {
        let split = UNITS.iter().find_map(|(unit, minutes)| Some((interval.strip_suffix(*unit)?, *minutes)));
        let (count, unit) = split.unwrap_or((interval, 1));
        let minutes = NonZeroU32::new(count.parse::<u32>().ok()?.checked_mul(unit)?)?;
        Some(Schedule {
            minutes,
            added: Timestamp(0),
            start: start.map_or(Some(None), |text| time_of_day(text).map(Some))?,
        })
    }

    /// The first run after a time.
    pub fn next_after(&self, time: Timestamp) -> Timestamp {
        let time = time.max(self.added);
        let period = u64::from(self.minutes.get()) * MINUTE_MS;
        let shift = u64::from(self.start.unwrap_or(0)) * MINUTE_MS % period;
        time.plus_ms(period - (time.0 % period + period - shift) % period)
    }

    /// The form in which `rbd` reads it.
    pub fn document(&self) -> serde_json::Value {
        let minutes = self.minutes.get();
        let (unit, size) =
            UNITS.into_iter().find(|(_, size)| minutes.is_multiple_of(*size)).unwrap_or(('m', 1));
        let start = self.start.map(|start| format!("{:02}:{:02}:00", start / 60, start % 60));
        serde_json::json!({ "interval": format!("{}{unit}", minutes / size), "start_time": start })
    }
}
