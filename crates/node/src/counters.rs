//! The work of this machine since its start, as the kernel counts it.

use cairn_mon_api::load::Counters;
use std::path::Path;

const TICK_US: u64 = 10_000;
const SECTOR_BYTES: u64 = 512;

/// Reads the counters. Partitions, volumes, bonds and bridges are left out, because they would count bytes twice.
pub fn read() -> Counters {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let exists = |path: String| Path::new(&path).exists();
    let [read_bytes, write_bytes] =
        sums(&read("/proc/diskstats"), 2, [5, 9], |disk| exists(format!("/sys/block/{disk}/device")))
            .map(|it| it * SECTOR_BYTES);
    // The card of a container has no device.
    let is_card = |card: &str| {
        exists(format!("/sys/class/net/{card}/device")) || card.trim_end_matches(char::is_numeric) == "eth"
    };
    let [net_in_bytes, net_out_bytes] = sums(&read("/proc/net/dev").replace(':', " "), 0, [1, 9], is_card);
    Counters { busy_us: busy_us(&read("/proc/stat")), read_bytes, write_bytes, net_in_bytes, net_out_bytes }
}

/// Adds up columns of the rows that count, by the name in column `name`.
fn sums<const N: usize>(
    table: &str,
    name: usize,
    columns: [usize; N],
    counts: impl Fn(&str) -> bool,
) -> [u64; N] {
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let rows: Vec<_> = rows.filter(|row| row.get(name).is_some_and(|name| counts(name))).collect();
    columns.map(|column| rows.iter().filter_map(|row| row.get(column)?.parse::<u64>().ok()).sum())
}

fn busy_us(stat: &str) -> u64 {
    // User, nice, system, irq and softirq. The first two include guests.
    let ticks: u64 = sums(stat, 0, [1, 2, 3, 6, 7], |name| name == "cpu").iter().sum();
    ticks * TICK_US / stat.matches("\ncpu").count().max(1) as u64
}

#[cfg(test)]
mod tests {
    #[test]
    fn idle_time_and_guests_are_not_added() {
        assert_eq!(super::busy_us("cpu  10 1 5 900 70 1 3 0 8 0\ncpu0 5\ncpu1 5\nintr 9\n"), 100_000);
    }
}
