//! Retention rules for scheduled snapshots, as people write and read them.

use cairn_types::Since;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::mem::replace;
use std::str::FromStr;
use thiserror::Error;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// Which scheduled snapshots of an image stay: each one for which a rule says so, and the newest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Keep {
    /// All that are not older than this, milliseconds.
    pub all_ms: u64,
    /// The first one of each day in UTC, for this number of days.
    pub days: u32,
    /// The first one of each week, which begins on Monday in UTC, for this number of weeks.
    pub weeks: u32,
    /// The first one of each calendar month in UTC, for this number of months.
    #[serde(default, with = "Since::<2>")]
    pub months: u32,
}

/// The reason why a text is not a [`Keep`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error(
    "must be times such as 8h,7d,4w,12mo: all snapshots of 8 hours, one a day for 7 days, one a week for 4 weeks, and \
     one a month for 12 months"
)]
pub struct ParseKeepError;

/// Splits off a number and its unit. Returns thousandths of the unit, the unit in lower case, and the rest.
fn term(text: &str) -> Option<(u64, String, &str)> {
    let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fraction: u64 = format!("{fraction:0<3}").parse().ok().filter(|_| fraction.len() <= 3)?;
    let thousandths = u64::from(whole.parse::<u32>().ok()?) * 1_000 + fraction;
    let rest = rest.trim_start();
    let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len()));
    // Some programs mean months by `M`, and others minutes.
    (unit != "M").then(|| (thousandths, unit.to_ascii_lowercase(), rest.trim_start()))
}

/// Reads hours, minutes and seconds in this order, such as `1h30m`.
fn time_ms(mut text: &str) -> Option<u64> {
    let (mut sum_ms, mut larger) = (0, u64::MAX);
    while !text.is_empty() {
        let (thousandths, unit, rest) = term(text)?;
        let seconds = match unit.as_str() {
            "s" | "sec" | "secs" | "second" | "seconds" => 1,
            "m" | "min" | "mins" | "minute" | "minutes" => 60,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600,
            _ => return None,
        };
        if replace(&mut larger, seconds) <= seconds {
            return None;
        }
        (sum_ms, text) = (sum_ms + thousandths * seconds, rest);
    }
    (sum_ms > 0 && sum_ms.is_multiple_of(1_000)).then_some(sum_ms)
}

impl FromStr for Keep {
    type Err = ParseKeepError;

    fn from_str(text: &str) -> Result<Self, ParseKeepError> {
        let mut keep = Keep::default();
        text.split(',').try_for_each(|rule| keep.add(rule.trim())).ok_or(ParseKeepError)?;
        Ok(keep)
    }
}

impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules: Vec<String> = self.rules().map(|(count, short, _)| format!("{count}{short}")).collect();
        f.write_str(&rules.join(","))
    }
}

impl Keep {
    /// The rules of a schedule for which none are given: `8h,7d,4w`.
    pub const USUAL: Keep = Keep { all_ms: 8 * HOUR_MS, days: 7, weeks: 4, months: 0 };

    /// Adds a rule, unless it is invalid or the second of its kind.
    fn add(&mut self, rule: &str) -> Option<()> {
        let (thousandths, unit, rest) = term(rule)?;
        let (field, thousandths) = match unit.as_str() {
            "d" | "day" | "days" => (&mut self.days, thousandths),
            "w" | "week" | "weeks" => (&mut self.weeks, thousandths),
            "mo" | "month" | "months" => (&mut self.months, thousandths),
            "y" | "year" | "years" => (&mut self.months, 12 * thousandths),
            _ => return (replace(&mut self.all_ms, time_ms(rule)?) == 0).then_some(()),
        };
        let count = u32::try_from(thousandths / 1_000).ok().filter(|_| thousandths.is_multiple_of(1_000))?;
        (rest.is_empty() && count > 0 && replace(field, count) == 0).then_some(())
    }

    /// The rules that are set: a count, and the short and long name of its unit.
    fn rules(&self) -> impl Iterator<Item = (u64, &'static str, &'static str)> {
        let all = match self.all_ms {
            ms if ms.is_multiple_of(HOUR_MS) => (ms / HOUR_MS, "h", "hour"),
            ms if ms.is_multiple_of(MINUTE_MS) => (ms / MINUTE_MS, "m", "minute"),
            ms => (ms / 1_000, "s", "second"),
        };
        let [days, weeks, months] = [self.days, self.weeks, self.months].map(u64::from);
        let rules = [all, (days, "d", "day"), (weeks, "w", "week"), (months, "mo", "month")];
        rules.into_iter().filter(|(count, ..)| *count > 0)
    }

    /// The rules for people: "all of the last 8 hours, one a day for 7 days".
    pub fn in_words(&self) -> String {
        let words = |(count, short, unit)| match (short, count) {
            ("h" | "m" | "s", 1) => format!("all of the last {unit}"),
            ("h" | "m" | "s", _) => format!("all of the last {count} {unit}s"),
            (_, 1) => format!("one a {unit} for 1 {unit}"),
            _ => format!("one a {unit} for {count} {unit}s"),
        };
        self.rules().map(words).collect::<Vec<_>>().join(", ")
    }

    /// Refuses minutes that are less than the interval. They keep nothing, so they were meant as months.
    pub fn check(&self, every_ms: u64) -> Result<(), String> {
        let count = self.all_ms / MINUTE_MS;
        let has_minutes = matches!(self.rules().next(), Some((_, "m", _)));
        if !has_minutes || self.all_ms >= every_ms || self.months > 0 {
            return Ok(());
        }
        let meant = Keep { all_ms: 0, months: count.try_into().unwrap_or(u32::MAX), ..*self };
        Err(format!(
            "{count}m means {count} minutes, which is less than the interval and keeps no snapshot: for months, write {meant}"
        ))
    }

    /// Most snapshots that stay if one is made at each interval.
    pub fn count_max(&self, every_ms: u64) -> u64 {
        let firsts: u64 = [self.days, self.weeks, self.months].map(u64::from).iter().sum();
        (self.all_ms / every_ms.max(1)).saturating_add(firsts + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keep(text: &str) -> Keep {
        text.parse().expect(text)
    }

    #[test]
    fn rules_are_read_as_they_are_written() {
        for (text, all_ms, days, weeks, months) in [
            ("8h,7d,4w", 8 * HOUR_MS, 7, 4, 0),
            ("90m", 90 * MINUTE_MS, 0, 0, 0),
            ("10s,1w", 10_000, 0, 1, 0),
            ("7d,12mo", 0, 7, 0, 12),
        ] {
            let keep = Keep { all_ms, days, weeks, months };
            assert_eq!((text.parse(), keep.to_string().as_str()), (Ok(keep), text));
        }
        let invalid =
            "|8|h|0h|8h,|8h,90m|7d,7d|-1d|4294967296h|1y,1mo|12M|1.5d|1d12h|1m1h|1.2.3h|0.5s|4294967295y|1ä";
        for text in invalid.split('|') {
            assert_eq!(text.parse::<Keep>(), Err(ParseKeepError), "{text}");
        }
        assert_eq!(keep("8h,7d,4w,1y").count_max(900_000), 32 + 7 + 4 + 12 + 1);
    }

    #[test]
    fn other_spellings_are_understood_and_said_back() {
        for (typed, meant) in [
            ("15min", "15m"),
            ("8 h, 7 days, 4 Weeks", "8h,7d,4w"),
            ("1h30m", "90m"),
            ("1.5h,12months", "90m,12mo"),
            ("2y", "24mo"),
        ] {
            assert_eq!(keep(typed).to_string(), meant);
        }
        let words = "all of the last 8 hours, one a day for 7 days, one a week for 4 weeks";
        assert_eq!(Keep::USUAL.in_words(), words);
        assert_eq!(keep("1h,1mo").in_words(), "all of the last hour, one a month for 1 month");
    }

    #[test]
    fn minutes_that_keep_nothing_are_taken_for_months() {
        assert!(keep("7d,12m").check(24 * HOUR_MS).unwrap_err().ends_with("write 7d,12mo"));
        assert_eq!(keep("12m").check(MINUTE_MS), Ok(()));
        assert_eq!(Keep::USUAL.check(24 * HOUR_MS), Ok(()));
    }
}
