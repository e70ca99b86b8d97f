//! Brings a migration to an end, also if the guest changes its memory faster than the network carries it.

use super::{MoveError, progress, settle};
use crate::qemu::command::Accelerator;
use crate::qemu::qmp::Qmp;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// QEMU stops the guest when it can send the rest in this time, in milliseconds.
pub(super) const DOWNTIME_MIN_MS: u64 = 20;
/// The limit rises to this. It is QEMU's estimate, and the guard takes a guest back after `SWITCH_MAX`.
const DOWNTIME_MAX_MS: u64 = 2_000;
/// Passes over the memory after which the limit rises.
const PASSES_CALM: u64 = 3;
/// A migration may take so many times as long as its first pass, which measures both memory and network.
const FIRST_PASSES_MAX: u32 = 5;
/// Time that a migration has besides, and for which it may send nothing.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The course of one migration. Times count from its start.
#[derive(Default)]
struct Course {
    patience: Duration,
    downtime_ms: u64,
    pass: u64,
    deadline: Option<Duration>,
    sent_bytes: u64,
    sent_at: Duration,
}

impl Course {
    fn new(patience: Duration) -> Self {
        Course { patience, downtime_ms: DOWNTIME_MIN_MS, ..Course::default() }
    }

    /// Takes the member `ram` of `query-migrate`. Returns a higher downtime limit if one is due.
    fn check(&mut self, now: Duration, ram: &Value) -> Result<Option<u64>, MoveError> {
        let [pass, sent_bytes] =
            ["dirty-sync-count", "transferred"].map(|key| ram[key].as_u64().unwrap_or(0));
        if sent_bytes > self.sent_bytes {
            (self.sent_bytes, self.sent_at) = (sent_bytes, now);
        }
        if now >= self.sent_at + self.patience {
            return Err(MoveError::Stalled(self.patience.as_secs()));
        }
        if pass > 1 && now >= *self.deadline.get_or_insert(FIRST_PASSES_MAX * now + self.patience) {
            return Err(MoveError::TooBusy(now.as_secs()));
        }
        let is_due = pass > self.pass.max(PASSES_CALM) && self.downtime_ms < DOWNTIME_MAX_MS;
        self.pass = pass;
        if is_due {
            self.downtime_ms = (2 * self.downtime_ms).min(DOWNTIME_MAX_MS);
        }
        Ok(is_due.then_some(self.downtime_ms))
    }
}

/// Follows a migration that has begun, and reports its progress in percent. Returns when QEMU has stopped the guest for the
/// rest, or has given up. After an error the caller cancels the migration, which also ends the throttling.
pub(crate) async fn converge(
    qmp: &Qmp,
    accelerator: Accelerator,
    patience: Duration,
    mut report: impl FnMut(u8),
) -> Result<(), MoveError> {
    let (begun, mut course) = (Instant::now(), Course::new(patience));
    loop {
        sleep(CHECK_INTERVAL).await;
        let check = async {
            let state = qmp.execute("query-migrate", json!({})).await?;
            if !matches!(state["status"].as_str(), Some("setup" | "active")) {
                return Ok(true);
            }
            if let Some(downtime_ms) = course.check(begun.elapsed(), &state["ram"])?
                && accelerator == Accelerator::Kvm
            {
                tracing::info!(downtime_ms, "the guest is busy: raising the downtime limit");
                qmp.execute("migrate-set-parameters", json!({"downtime-limit": downtime_ms})).await?;
            }
            settle(qmp, accelerator).await?;
            if let Some(percent) = progress(qmp).await {
                report(percent);
            }
            Ok(false)
        };
        if timeout(patience, check).await.unwrap_or(Err(MoveError::Stalled(patience.as_secs())))? {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests;
