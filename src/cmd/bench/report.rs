//! The result of a run.

use crate::cmd::output::{Format, columns, print, print_json};
use crate::cmd::text;
pub use cairn_bench::name;
use cairn_client::bench::{Latency, Summary, Work};
use serde::Serialize;

/// The figures of a run that the text output shows.
pub struct Row {
    pub work: Work,
    pub block_len: u64,
    pub depth: u16,
    pub summary: Summary,
}

/// Prints a run, as `document` in JSON or as `row` in text.
pub fn show(format: Format, document: &impl Serialize, row: &Row) -> anyhow::Result<()> {
    match format {
        Format::Json => print_json(document),
        Format::Text => print(&as_text(row)),
    }
}

fn as_text(row: &Row) -> String {
    let Summary { ops, bytes, elapsed_ms, ops_per_s, latency, .. } = row.summary;
    let seconds = elapsed_ms / 1e3;
    let whole = |us: u64| us.to_string();
    let Latency { mean_us, p50_us, p90_us, p99_us, p999_us, max_us, .. } = latency;
    // MB are 10^6 bytes, as disks and fio count them.
    let mb_per_s = bytes as f64 / 1e6 / seconds;
    let cells = [
        name(row.work).to_owned(),
        text::size(row.block_len),
        row.depth.to_string(),
        ops.to_string(),
        format!("{seconds:.1}"),
        format!("{ops_per_s:.0}"),
        format!("{mb_per_s:.1}"),
        format!("{mean_us:.1}"),
        whole(p50_us),
        whole(p90_us),
        whole(p99_us),
        whole(p999_us),
        whole(max_us),
    ];
    columns(
        [
            "WORK",
            ">BLOCK",
            ">DEPTH",
            ">OPS",
            ">SECONDS",
            ">IOPS",
            ">MB/s",
            ">MEAN µs",
            ">P50",
            ">P90",
            ">P99",
            ">P99.9",
            ">MAX",
        ],
        [cells],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_per_second_and_mb_are_millions() {
        let latency =
            Latency { mean_us: 500.0, min_us: 1, p50_us: 2, p90_us: 3, p99_us: 4, p999_us: 5, max_us: 6 };
        let summary = Summary {
            ops: 1000,
            bytes: 4_096_000,
            elapsed_ms: 2e3,
            ops_per_s: 500.0,
            mib_per_s: 1.95,
            latency,
        };
        let row = Row { work: Work::Write, block_len: 4096, depth: 8, summary };
        let text = as_text(&row);
        let fields: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(
            fields,
            ["write", "4", "KiB", "8", "1000", "2.0", "500", "2.0", "500.0", "2", "3", "4", "5", "6"]
        );
    }
}
