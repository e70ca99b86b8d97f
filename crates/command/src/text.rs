//! Parses and formats sizes, times and UUIDs.

pub use crate::units::*;
pub use cairn_files::nbd_unix_uri;
use cairn_types::{Fsid, OsdId};

/// Binary units, largest first.
const UNITS: [(&str, u64); 5] =
    [("PiB", 1 << 50), ("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// The smallest unit that clients read or write. A disk must be a multiple of it, so that its end can be
/// used.
const SECTOR_BYTES: u64 = 512;

/// Parses the size of a disk like [`parse_size`], and rounds it up to whole sectors.
pub fn parse_disk_size(text: &str) -> Result<u64, String> {
    parse_size(text).map(whole_sectors)
}

/// Rounds a size up to whole sectors.
pub fn whole_sectors(bytes: u64) -> u64 {
    bytes.checked_next_multiple_of(SECTOR_BYTES).unwrap_or(bytes)
}

/// Formats a size, such as `1.5 GiB`. Sizes below 1 KiB are in bytes.
pub fn size(bytes: u64) -> String {
    match UNITS.iter().find(|(_, scale)| bytes >= *scale) {
        None => format!("{bytes} B"),
        Some((name, scale)) if bytes.is_multiple_of(*scale) => format!("{} {name}", bytes / scale),
        Some((name, scale)) => format!("{:.2} {name}", bytes as f64 / *scale as f64),
    }
}

/// Parses a cluster's id: a UUID, with or without hyphens.
pub fn parse_fsid(text: &str) -> Result<Fsid, String> {
    let wanted = |_| "must be 32 hexadecimal digits, in groups of 8-4-4-4-12".to_owned();
    if text.len() == 32 && text.is_ascii() {
        let groups = [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]];
        return groups.join("-").parse().map_err(wanted);
    }
    text.parse().map_err(wanted)
}

/// Formats the time since something happened, in its largest unit: `90 s`, `5 min`, `3 h`, `12 d`.
pub fn age(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

/// A number with a noun whose plural is regular: `1 pool`, `2 pools`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The name of an OSD, such as `osd.3`. A negative number means that it is not known yet.
pub fn osd(number: i32) -> String {
    if number < 0 { "not assigned".to_owned() } else { OsdId(number).to_string() }
}

/// A cluster's UUID, or a text that it is not known yet.
pub fn cluster(fsid: Option<Fsid>) -> String {
    fsid.map_or_else(|| "not assigned".to_owned(), |fsid| fsid.to_string())
}

/// Formats a number of bytes in binary units with at most three significant digits: `793 B`, `9.5 GiB`, `24
/// GiB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    // The value in tenths of the unit, rounded half up.
    let unit = (count.ilog2() / 10).min(6);
    let tenths = (u128::from(count) * 10 + (1 << (10 * unit - 1))) >> (10 * unit);
    let name = UNITS[unit as usize - 1];
    if tenths < 100 && !tenths.is_multiple_of(10) {
        format!("{}.{} {name}", tenths / 10, tenths % 10)
    } else {
        format!("{} {name}", (tenths + 5) / 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::time::Duration;

    #[test]
    fn bytes_are_short_and_rounded() {
        for (count, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1 KiB"),
            (1536, "1.5 KiB"),
            (10_200, "10 KiB"),
            (1_048_575, "1024 KiB"),
            (24 << 30, "24 GiB"),
            (u64::MAX, "16 EiB"),
        ] {
            assert_eq!(bytes(count), text, "{count}");
        }
    }

    #[test]
    fn sizes_are_read_in_units_of_1024() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("4096B", 4096),
            ("4KiB", 4096),
            ("10GiB", 10 << 30),
            ("10 GiB", 10 << 30),
            ("10g", 10 << 30),
            ("512MiB", 512 << 20),
            ("1.5TiB", 3 << 39),
            ("0.25KiB", 256),
            ("16383PiB", 16383 << 50),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn disks_have_whole_sectors() {
        for (text, bytes) in
            [("0", 0), ("1", 512), ("1000", 1024), ("1.001GiB", 1_074_816_000), ("10GiB", 10 << 30)]
        {
            assert_eq!(parse_disk_size(text), Ok(bytes), "{text}");
            assert_eq!(bytes % 512, 0);
        }
    }

    #[test]
    fn invalid_sizes_are_rejected() {
        for text in [
            "",
            "GiB",
            "-1",
            "+1",
            "1.",
            ".5GiB",
            "1.5",
            "1.5B",
            "10GX",
            "1 2",
            "1.2345GiB",
            "16384PiB",
            "1e3",
            "é",
        ] {
            assert!(parse_size(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn sizes_print_in_the_largest_unit_that_fits() {
        for (bytes, text) in
            [(0, "0 B"), (1023, "1023 B"), (4096, "4 KiB"), (3 << 29, "1.50 GiB"), (1 << 40, "1 TiB")]
        {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn a_cluster_is_named_by_its_uuid_with_or_without_hyphens() {
        let text = "0d5f3a51-6f0e-4b36-8a36-3f2f6d1c9e70";
        for spelling in [text.to_owned(), text.replace('-', ""), text.to_uppercase()] {
            assert_eq!(parse_fsid(&spelling).map(|fsid| fsid.to_string()), Ok(text.to_owned()));
        }
        for text in ["", "0d5f", "0d5f3a516f0e4b368a363f2f6d1c9e7g", "0d5f3a516f-0e4b368a363f2f6d1c9e70", "é"]
        {
            assert!(parse_fsid(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_socket_of_any_path_has_a_uri() {
        let uri = |path: &str| nbd_unix_uri(Path::new(path));
        assert_eq!(uri("/run/vm-1/disk_a.sock"), "nbd+unix:///?socket=/run/vm-1/disk_a.sock");
        assert_eq!(uri("/my disks/a&b,ü%"), "nbd+unix:///?socket=/my%20disks/a%26b%2C%C3%BC%25");
    }

    #[test]
    fn times_are_read_with_their_unit() {
        for (text, ms) in [
            ("10s", 10_000),
            ("10", 10_000),
            ("500ms", 500),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("7d", 604_800_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "-1s", "1x", "1.5ms", "18446744073709551615s"] {
            assert!(parse_duration(text).is_err(), "{text:?}");
        }
    }
}
