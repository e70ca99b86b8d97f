//! Sizes and times as people type them.

use crate::text::counted;
use cairn_types::DAY_MS;
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;
/// Units of time, largest first, with their abbreviations.
const TIMES: [(&str, &[&str], u64); 8] = [
    ("year", &["y"], 365 * DAY_MS),
    ("month", &["mo"], 30 * DAY_MS),
    ("week", &["w"], 7 * DAY_MS),
    ("day", &["d"], DAY_MS),
    ("hour", &["h", "hr", "hrs"], HOUR_MS),
    ("minute", &["m", "min", "mins"], 60_000),
    ("second", &["s", "sec", "secs"], 1_000),
    ("millisecond", &["ms"], 1),
];

/// A size, and how it was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Size {
    /// The number of bytes.
    pub bytes: u64,
    /// Whether it had no unit. Other programs read such a number as MiB or GiB.
    pub is_bare: bool,
    /// Whether it began with `+`.
    pub is_relative: bool,
}

impl Size {
    /// No disk and no memory is smaller, so a bare number below this is not meant as bytes.
    pub const PLAUSIBLE_MIN: u64 = 1 << 20;

    /// Says how a bare number is read, and what it may have meant.
    pub fn ask_for_unit(self) -> String {
        let number = self.bytes;
        format!(
            "{number} without a unit means bytes; write {number}GiB or {number}MiB, or {number}B if that is meant"
        )
    }
}

/// Splits off a number and its unit. Returns the rest, too.
fn split(text: &str) -> (&str, &str, &str) {
    let (number, rest) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != ',').unwrap_or(text.len()));
    let rest = rest.trim_start();
    let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len()));
    (number, unit, rest.trim_start())
}

/// Multiplies a number with up to three decimals. After a comma only two, since `1,000` may be a thousand.
fn scaled(number: &str, scale: u64) -> Option<u128> {
    let whole = |digits: &str| Some(u128::from(digits.parse::<u64>().ok()?) * u128::from(scale));
    let Some((before, after)) = number.split_once(['.', ',']) else { return whole(number) };
    if scale == 1 || after.len() > if number.contains(',') { 2 } else { 3 } {
        return None;
    }
    Some(whole(before)? + whole(after)? / 10_u128.pow(after.len() as u32))
}

/// Parses a size such as `10GiB`, `10 GB`, `1.5T`, `+10G` or `4096`. All units are powers of 1024, so a disk is never
/// smaller than was meant.
pub fn parse_typed_size(text: &str) -> Result<Size, String> {
    let wanted = || "must be bytes or have a binary unit, such as 4096, 512MiB or 1.5TiB".to_owned();
    let relative = text.trim().strip_prefix('+');
    let (number, unit, "") = split(relative.unwrap_or(text).trim()) else { return Err(wanted()) };
    let scale = match unit.to_ascii_lowercase().as_bytes() {
        [] | b"b" => 1,
        [prefix] | [prefix, b'i' | b'b'] | [prefix, b'i', b'b'] => {
            1024 << (10 * b"kmgtp".iter().position(|known| known == prefix).ok_or_else(wanted)?)
        }
        _ => return Err(wanted()),
    };
    let bytes = scaled(number, scale).ok_or_else(wanted)?.try_into().map_err(|_| "too large")?;
    Ok(Size { bytes, is_bare: unit.is_empty(), is_relative: relative.is_some() })
}

/// Parses a size in bytes, like [`parse_typed_size`] but without `+`.
pub fn parse_size(text: &str) -> Result<u64, String> {
    match parse_typed_size(text)? {
        Size { is_relative: true, .. } => Err("a relative size is not valid here: remove the +".to_owned()),
        size => Ok(size.bytes),
    }
}

/// Like [`parse_size`], for what cannot work with a few bytes: memory, a VM's disk, a quota.
pub fn parse_large_size(text: &str) -> Result<u64, String> {
    match parse_typed_size(text)? {
        size @ Size { bytes: 1..Size::PLAUSIBLE_MIN, is_bare: true, .. } => Err(size.ask_for_unit()),
        _ => parse_size(text),
    }
}

/// Parses a time such as `10s`, `15min`, `1h30m`, `1.5h` or `6 months`. Without a unit it is in seconds. A month has 30 days.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let wanted = || "must be a number with a unit, such as 500ms, 10s, 15min, 1h30m, 7d or 6mo".to_owned();
    let (mut rest, mut sum, mut last) = (text.trim(), 0, u64::MAX);
    loop {
        let (number, unit);
        (number, unit, rest) = split(rest);
        if unit == "M" {
            return Err(format!("M may be minutes or months: write {number}min or {number}mo"));
        }
        let unit = if number == text.trim() { "s".to_owned() } else { unit.to_ascii_lowercase() };
        let singular = unit.strip_suffix('s').unwrap_or(&unit);
        let found = TIMES.iter().find(|(word, short, _)| *word == singular || short.contains(&unit.as_str()));
        let ms = found.map(|(.., ms)| *ms).filter(|ms| *ms < last).ok_or_else(wanted)?;
        if unit == "m" && last == TIMES[0].2 {
            return Err(format!("m means minutes: write {number}mo for months"));
        }
        last = ms;
        sum += scaled(number, ms).ok_or_else(wanted)?;
        if rest.is_empty() {
            return sum.try_into().map(Duration::from_millis).map_err(|_| wanted());
        }
    }
}

/// Like [`parse_duration`], for a time after which data is deleted. A small bare number was meant as days.
pub fn parse_retention(text: &str) -> Result<Duration, String> {
    match text.trim().replace(',', ".").parse::<f64>() {
        Ok(number) if number > 0.0 && number < 400.0 => Err(format!(
            "{number} without a unit means seconds; write {number}d for days, or {number}s if that is meant"
        )),
        _ => parse_duration(text),
    }
}

/// Says a time back exactly, such as `1 hour 30 minutes`.
pub fn time_in_words(time: Duration) -> String {
    let mut left = millis(time);
    let parts = TIMES.iter().filter(|(.., ms)| *ms <= DAY_MS).filter_map(|(word, _, ms)| {
        let count = left / ms;
        left %= ms;
        (count > 0).then(|| counted(count, word))
    });
    parts.reduce(|all, part| format!("{all} {part}")).unwrap_or_else(|| counted(0, "second"))
}

/// The milliseconds of a time, as requests have them.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_of_sizes_are_read() {
        for text in ["10GB", "10 GB", "10Gi", "10gb", " 10G ", "10\u{a0}GiB", "10240MB"] {
            assert_eq!(parse_size(text), Ok(10 << 30), "{text}");
        }
        assert_eq!(parse_size("1,5T"), Ok(3 << 39));
        assert_eq!(parse_typed_size("+10G"), Ok(Size { bytes: 10 << 30, is_bare: false, is_relative: true }));
        for text in ["1,000G", "1.000.000G", "10Gbit", "10G5M", "++1G", "-10G"] {
            assert!(parse_typed_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_are_said_back_as_they_were_understood() {
        for (text, words) in [
            ("15min", "15 minutes"),
            ("1h30m", "1 hour 30 minutes"),
            ("1.5h", "1 hour 30 minutes"),
            ("1 H", "1 hour"),
            ("2 days 1 hour", "2 days 1 hour"),
            ("6mo", "180 days"),
            ("1y 1 month", "395 days"),
            ("1.5s", "1 second 500 milliseconds"),
            ("0", "0 seconds"),
        ] {
            assert_eq!(parse_duration(text).map(time_in_words).as_deref(), Ok(words), "{text}");
        }
        for text in ["1h30", "30m1h", "1h1h", "6M", "1y6m", "1 2", "1h!"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn implausible_bare_numbers_get_their_likely_spelling() {
        assert!(parse_large_size("32").unwrap_err().contains("32GiB"));
        assert!(parse_retention("7").unwrap_err().contains("7d"));
        assert_eq!(["0", "32B", "1048576"].map(parse_large_size), [0, 32, 1 << 20].map(Ok));
        assert_eq!(["0", "7s", "3600"].map(parse_retention), [0, 7, 3600].map(Duration::from_secs).map(Ok));
    }
}
