//! Points in time, passed in by the caller; nothing here reads a clock.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use time::{Date, UtcDateTime};

/// Milliseconds in a day.
pub const DAY_MS: u64 = 86_400_000;
/// The calendar repeats after an era of 400 years.
const ERA_MS: u64 = 146_097 * DAY_MS;

/// Wall-clock time in milliseconds since 1970-01-01 UTC. The leading monitor stamps changes with it for
/// display. No safety property depends on two clocks agreeing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns the time `ms` milliseconds later.
    pub fn plus_ms(self, ms: u64) -> Timestamp {
        Timestamp(self.0.saturating_add(ms))
    }

    /// Milliseconds since `earlier`; 0 if the clock was set back.
    pub fn since_ms(self, earlier: Timestamp) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// The number of its calendar month in UTC. Months are numbered consecutively.
    pub fn month(self) -> u64 {
        let (year, time) = self.calendar();
        12 * year + u64::from(u8::from(time.month()))
    }

    /// The year, and a time with the same date in an earlier era. The library ends with the year 9999, and a peer
    /// can send any number.
    fn calendar(self) -> (u64, UtcDateTime) {
        let time = UtcDateTime::UNIX_EPOCH + Duration::from_millis(self.0 % ERA_MS);
        (self.0 / ERA_MS * 400 + time.year() as u64, time)
    }
}

impl fmt::Display for Timestamp {
    /// Writes RFC 3339 in UTC with milliseconds, such as `2026-11-21T04:08:21.807Z`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, time) = self.calendar();
        let (month, day) = (u8::from(time.month()), time.day());
        let (hour, minute, second, ms) = time.as_hms_milli();
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
    }
}

/// Error from parsing a [`Timestamp`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseTimestampError;

impl fmt::Display for ParseTimestampError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("must be a time in UTC such as 2026-11-21T04:08:21.807Z")
    }
}

impl std::error::Error for ParseTimestampError {}

impl FromStr for Timestamp {
    type Err = ParseTimestampError;

    /// Reads what `Display` writes, up to the year 9999.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // The comparison rejects other ways to write a time.
        from_numbers(text).filter(|time| time.to_string() == text).ok_or(ParseTimestampError)
    }
}

fn from_numbers(text: &str) -> Option<Timestamp> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    let year = numbers.next()?.parse().ok()?;
    let mut next = || numbers.next()?.parse::<u8>().ok();
    let date = Date::from_calendar_date(year, next()?.try_into().ok()?, next()?).ok()?;
    let seconds = date.with_hms(next()?, next()?, next()?).ok()?.as_utc().unix_timestamp();
    Some(Timestamp(u64::try_from(seconds).ok()? * 1_000).plus_ms(numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_it_is_written() {
        for day in 0..200_000 {
            let time = Timestamp(day * DAY_MS + day % DAY_MS);
            assert_eq!(time.to_string().parse(), Ok(time));
        }
        for text in [
            "",
            "2026-11-21",
            "2026-02-29T00:00:00.000Z",
            "2026-11-21T24:00:00.000Z",
            "2026-11-21T04:08:21.807",
            "2026-11-21 04:08:21.807Z",
            "1969-12-31T23:59:59.999Z",
            "99999-01-01T00:00:00.000Z",
        ] {
            assert!(text.parse::<Timestamp>().is_err(), "{text}");
        }
    }

    #[test]
    fn dates_are_those_of_the_calendar() {
        // From `date -u -d @N`.
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400, "2000-02-29T00:00:00.000Z"),
            (951_868_799, "2000-02-29T23:59:59.000Z"),
            (951_868_800, "2000-03-01T00:00:00.000Z"),
            (1_795_233_221, "2026-11-21T03:53:41.000Z"),
            (253_402_300_800, "10000-01-01T00:00:00.000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(Timestamp(seconds * 1_000).to_string(), text);
        }
    }
}
