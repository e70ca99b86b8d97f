//! Draws a run as a picture for light and dark backgrounds. It shows the reached share of the hardware's
//! limit and the latencies.

use super::hardware::{Disk, Link};
use super::report::{Report, Row, mb, number};
use cairn_command::text;
use std::fmt::Write;

const WIDTH: f64 = 920.0;
const MARGIN: f64 = 20.0;
/// Position of the first row.
const TOP: f64 = 96.0;
const ROW_HEIGHT: f64 = 46.0;
/// Left end and width of the bars. [`LATENCIES`] is the same for the scale of latencies.
const BARS: (f64, f64) = (270.0, 270.0);
const LATENCIES: (f64, f64) = (600.0, 290.0);
const LINE_HEIGHT: f64 = 18.0;
/// Most characters in a line of the footer.
const LINE_CHARS: usize = 130;

/// Colours are those for a light background, unless the viewer prefers dark.
const STYLE: &str = "text{fill:#1f2328;font-family:system-ui,sans-serif;font-size:13px}.title{font-size:15px;font-weight:600}\
.small{fill:#59636e;font-size:12px}.end{text-anchor:end}.middle{text-anchor:middle}.paper{fill:#ffffff}\
.most{fill:#dfe7ef}.reached{fill:#2f6f9f}.grid{stroke:#d5dbe1}.spread{stroke:#8a6d1d;stroke-width:2}\
.usual{stroke:#8a6d1d;stroke-width:8}.median{fill:#1f2328}\
@media (prefers-color-scheme:dark){text{fill:#e6e9ec}.small{fill:#a3adb8}.paper{fill:#14181d}.most{fill:#2b3540}\
.reached{fill:#6db1e0}.grid{stroke:#303942}.spread,.usual{stroke:#d9b44a}.median{fill:#ffffff}}";

pub(super) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out += "&amp;",
            '<' => out += "&lt;",
            '>' => out += "&gt;",
            '"' => out += "&quot;",
            // XML cannot represent control characters.
            c if c.is_control() => out.push(' '),
            c => out.push(c),
        }
    }
    out
}

/// Microseconds in the unit that reads best.
pub(super) fn time(us: f64) -> String {
    match us {
        us if us < 1e3 => format!("{us:.0} µs"),
        us if us < 1e6 => format!("{} ms", number(us / 1e3)),
        us => format!("{} s", number(us / 1e6)),
    }
}

pub(super) fn grouped(value: f64) -> String {
    let digits = number(value);
    let whole = digits.split('.').next().unwrap_or_default().len();
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && at < whole && (whole - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// The rate of a row: operations per second, or MB/s for large blocks.
pub(super) fn rate(row: &Row, ops_per_s: f64) -> String {
    match row.block_len {
        0..=65_536 => format!("{}/s", grouped(ops_per_s)),
        len => format!("{} MB/s", grouped(ops_per_s * len as f64 / 1e6)),
    }
}

pub(super) fn what(work: &str) -> &str {
    match work {
        "randwrite" => "random writes",
        "randread" => "random reads",
        "write" => "writes",
        "read" => "reads",
        other => other,
    }
}

struct Picture {
    out: String,
}

impl Picture {
    fn text(&mut self, x: f64, y: f64, class: &str, text: &str) {
        // Writing to a String cannot fail.
        let _ = writeln!(self.out, r#"<text x="{x:.1}" y="{y:.1}" class="{class}">{}</text>"#, escaped(text));
    }

    fn rect(&mut self, class: &str, x: f64, y: f64, width: f64, height: f64) {
        let _ = writeln!(
            self.out,
            r#"<rect x="{x:.1}" y="{y:.1}" width="{width:.1}" height="{height:.1}" class="{class}"/>"#
        );
    }

    fn line(&mut self, class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) {
        let _ = writeln!(
            self.out,
            r#"<line x1="{x1:.1}" y1="{y1:.1}" x2="{x2:.1}" y2="{y2:.1}" class="{class}"/>"#
        );
    }
}

/// The powers of ten, in microseconds, that enclose all latencies.
fn decades(rows: &[Row]) -> (i32, i32) {
    let least = rows.iter().map(|row| row.latency.p50_us).min().unwrap_or(1).max(1);
    let most = rows.iter().map(|row| row.latency.max_us).max().unwrap_or(1).max(1);
    let (first, last) = (least.ilog10() as i32, (most as f64).log10().ceil() as i32);
    (first, last.max(first + 1))
}

/// The content of the SVG file.
pub fn draw(report: &Report) -> String {
    let footer = footer(report);
    let chart_end = TOP + ROW_HEIGHT * report.rows.len() as f64;
    let height = chart_end + LINE_HEIGHT * footer.len() as f64 + 2.0 * MARGIN;
    let mut picture = Picture { out: String::new() };
    let _ = writeln!(
        picture.out,
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}" role="img">
<title>{}</title>
<style>{STYLE}</style>"#,
        escaped(&report.title()),
    );
    picture.rect("paper", 0.0, 0.0, WIDTH, height);
    picture.text(MARGIN, MARGIN + 12.0, "title", &report.title());
    picture.text(BARS.0, TOP - 34.0, "small", "of what disks and network allow");
    picture.text(LATENCIES.0, TOP - 34.0, "small", "latency: median, 99 %, longest");
    let (first, last) = decades(&report.rows);
    let x_of = |us: f64| {
        let share = (us.max(1.0).log10() - f64::from(first)) / f64::from(last - first);
        LATENCIES.0 + LATENCIES.1 * share.clamp(0.0, 1.0)
    };
    for decade in first..=last {
        let us = 10_f64.powi(decade);
        // The grid is behind the bars only, not behind the numbers.
        for at in 0..report.rows.len() {
            let top = TOP + ROW_HEIGHT * at as f64;
            picture.line("grid", (x_of(us), top - 6.0), (x_of(us), top + 17.0));
        }
        picture.text(x_of(us), TOP - 16.0, "small middle", &time(us).replace(".0", ""));
    }
    for (at, row) in report.rows.iter().enumerate() {
        load(&mut picture, row, TOP + ROW_HEIGHT * at as f64, &x_of);
    }
    for (at, line) in footer.iter().enumerate() {
        picture.text(MARGIN, chart_end + MARGIN + LINE_HEIGHT * at as f64, "small", line);
    }
    picture.out += "</svg>\n";
    picture.out
}

fn load(picture: &mut Picture, row: &Row, top: f64, x_of: &impl Fn(f64) -> f64) {
    let name = format!("{} {}, depth {}", text::size(row.block_len), what(&row.work), row.depth);
    let cpu = time(row.osds_cpu_us + row.client_cpu_us);
    let figures = format!("{}, CPU {cpu} each, {:.0} % busy", rate(row, row.ops_per_s), row.busy * 100.0);
    picture.text(MARGIN, top + 12.0, "", &name);
    picture.text(MARGIN, top + 28.0, "small", &figures);
    let (x, width) = BARS;
    match (row.hardware, row.share()) {
        (Some(bound), Some(share)) => {
            picture.rect("most", x, top + 2.0, width, 12.0);
            picture.rect("reached", x, top + 2.0, width * share.clamp(0.0, 1.0), 12.0);
            let most = rate(row, bound.ops_per_s);
            let label = format!("{:.0} % of {most} ({})", share * 100.0, bound.by.name());
            picture.text(x, top + 28.0, "small", &label);
        }
        _ => picture.text(x, top + 12.0, "small", "disks or network were not measured"),
    }
    let (latency, y) = (row.latency, top + 9.0);
    let [median, usual, longest] = [latency.p50_us, latency.p99_us, latency.max_us].map(|us| x_of(us as f64));
    picture.line("spread", (median, y), (longest, y));
    picture.line("usual", (median, y), (usual, y));
    picture.rect("median", median - 1.5, y - 7.0, 3.0, 14.0);
    let label = [latency.p50_us, latency.p99_us, latency.max_us].map(|us| time(us as f64)).join(", ");
    picture.text(LATENCIES.0 + LATENCIES.1, top + 28.0, "small end", &label);
}

/// The text below the rows, in lines that fit the width.
fn footer(report: &Report) -> Vec<String> {
    let mut sentences = Vec::new();
    let mean = |value: fn(&Disk) -> f64| {
        report.disks.iter().map(value).sum::<f64>() / report.disks.len().max(1) as f64
    };
    if !report.disks.is_empty() {
        sentences.push(format!(
            "A disk without cairn (mean of {}, all at once): writes {}, {}/s, {} MB/s; reads {}, {}/s, {} MB/s.",
            report.disks.len(),
            time(mean(|disk| disk.write_us)),
            grouped(mean(|disk| disk.writes_per_s)),
            mb(mean(|disk| disk.write_bytes_per_s)),
            time(mean(|disk| disk.read_us)),
            grouped(mean(|disk| disk.reads_per_s)),
            mb(mean(|disk| disk.read_bytes_per_s)),
        ));
    }
    if !report.network.is_empty() {
        let mean = |value: fn(&Link) -> f64| {
            report.network.iter().map(value).sum::<f64>() / report.network.len() as f64
        };
        sentences.push(format!(
            "The network (mean of {} ways): round trip {}, {} MB/s over one connection.",
            report.network.len(),
            time(mean(|link| link.round_trip_us)),
            mb(mean(|link| link.bytes_per_s)),
        ));
    }
    sentences.extend(report.recovery.as_ref().map(|recovery| recovery.sentence()));
    sentences.extend(report.notes.iter().cloned());
    sentences.iter().flat_map(|sentence| wrapped(sentence)).collect()
}

fn wrapped(sentence: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in sentence.split_whitespace() {
        let line = lines.last_mut().expect("there is one from the start");
        if line.is_empty() {
            line.push_str(word);
        } else if line.chars().count() + 1 + word.chars().count() <= LINE_CHARS {
            *line = format!("{line} {word}");
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::report::tests::sample;

    /// Checks that every element is closed in order, every attribute is quoted, and everything is escaped.
    fn check_xml(text: &str) {
        let mut open: Vec<&str> = Vec::new();
        let mut rest = text;
        while let Some(at) = rest.find('<') {
            let (before, tag) = rest.split_at(at);
            assert!(!before.contains('>') || open.last() == Some(&"style"), "{before}");
            for entity in before.split('&').skip(1) {
                let known = ["amp;", "lt;", "gt;", "quot;"];
                assert!(known.iter().any(|known| entity.starts_with(known)), "&{entity}");
            }
            let end = tag.find('>').expect("a tag ends");
            let inside = &tag[1..end];
            match inside.strip_prefix('/') {
                Some(name) => assert_eq!(open.pop(), Some(name)),
                None => {
                    assert!(inside.matches('"').count().is_multiple_of(2), "{inside}");
                    if !inside.ends_with('/') {
                        open.push(inside.split_whitespace().next().unwrap());
                    }
                }
            }
            rest = &tag[end + 1..];
        }
        assert!(open.is_empty() && rest.trim().is_empty(), "{open:?} {rest}");
    }

    #[test]
    fn a_picture_is_well_formed_and_complete() {
        let picture = draw(&sample());
        check_xml(&picture);
        for part in [
            "pool vms &lt;&amp;&gt;, 3 copies",
            "2025-11-21 04:08 UTC",
            "4 KiB random writes, depth 1",
            "1,250/s, CPU 702 µs each, 88 % busy",
            "50 % of 2,500/s (disk)",
            "750 µs, 1.5 ms, 12.0 ms",
            "256 objects",
            "prefers-color-scheme:dark",
        ] {
            assert!(picture.contains(part), "{part} is not in\n{picture}");
        }
        assert!(!picture.contains("NaN") && !picture.contains("inf"));
    }

    #[test]
    fn a_picture_of_a_minimal_report_is_well_formed() {
        let mut report = sample();
        (report.disks, report.network, report.recovery) = (Vec::new(), Vec::new(), None);
        report.rows.iter_mut().for_each(|row| row.hardware = None);
        check_xml(&draw(&report));
        report.rows.clear();
        let picture = draw(&report);
        check_xml(&picture);
        assert!(!picture.contains("NaN") && !picture.contains("inf"));
    }

    #[test]
    fn numbers_and_times_are_formatted() {
        assert_eq!(
            [0.0, 7.31, 999.0, 1_000.0, 1_234_567.0].map(grouped),
            ["0", "7.3", "999", "1,000", "1,234,567"]
        );
        assert_eq!([98.4, 1_500.0, 180_000.0, 3e6].map(time), ["98 µs", "1.5 ms", "180 ms", "3.0 s"]);
    }
}
