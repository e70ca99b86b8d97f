//! What the kernel and QEMU count for a guest.

use super::BALLOON;
use crate::qemu::qmp::Qmp;
use cairn_ha::Incarnation;
use serde_json::json;

/// `USER_HZ` and the size of a page on x86-64.
const TICK_US: u64 = 10_000;
const PAGE_BYTES: u64 = 4096;
const BALLOON_INTERVAL_S: u64 = 10;

/// The CPU time in microseconds and the resident bytes in `/proc/PID/stat`.
pub fn of_process(stat: &str) -> (u64, u64) {
    // The second field is a name in brackets, which may have spaces.
    let rest = stat.rsplit(')').next().unwrap_or_default();
    let field = |number: usize| {
        rest.split_whitespace().nth(number - 3).and_then(|it| it.parse().ok()).unwrap_or(0u64)
    };
    (field(14).saturating_add(field(15)).saturating_mul(TICK_US), field(24).saturating_mul(PAGE_BYTES))
}

/// The bytes that a guest has received and sent, by `/proc/net/dev`. It receives what its taps send.
pub fn of_taps(table: &str, incarnation: Incarnation) -> [u64; 2] {
    let prefix = format!("cvm{incarnation}n");
    [8, 0].map(|column| {
        let taps = table.lines().filter_map(|line| line.trim_start().strip_prefix(&prefix)?.split_once(':'));
        taps.filter_map(|(_, row)| row.split_whitespace().nth(column)?.parse().ok())
            .fold(0, u64::saturating_add)
    })
}

/// The bytes that the guest's programs can still get. `None` without a balloon driver.
pub async fn available_memory(qmp: &Qmp) -> Option<u64> {
    let path = format!("/machine/peripheral/{BALLOON}");
    let interval =
        json!({"path": path, "property": "guest-stats-polling-interval", "value": BALLOON_INTERVAL_S});
    qmp.execute("qom-set", interval).await.ok()?;
    let answer = qmp.execute("qom-get", json!({"path": path, "property": "guest-stats"})).await.ok()?;
    answer["stats"]["stat-available-memory"].as_u64().filter(|bytes| *bytes != u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 81 0 0 0 30 12 0 0 20 0 1 0 5 2703360 100 0";
        assert_eq!(of_process(stat), (420_000, 409_600));
        let table =
            "cvm4n0: 1 0 0 0 0 0 0 0 20 0\n cvm4n1:2 0 0 0 0 0 0 0 30 0\ncvm42n0: 9 0 0 0 0 0 0 0 9 0\n";
        assert_eq!(of_taps(table, Incarnation(4)), [50, 3]);
    }
}
