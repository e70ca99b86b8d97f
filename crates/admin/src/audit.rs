//! Tells the monitors how far an action is, and how it has ended.

use crate::progress;
use cairn_mon_api::activity::{ActivityCommand, Report, TEXT_LEN_MAX};
use cairn_mon_api::{Progress, Request};
use cairn_mon_client::{CallError, MonClient};
use cairn_wire::ErrorCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::timeout;

/// Longest wait for a report. The action does not depend on it.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Shortest time between two reports. A quicker action has only its last one.
const INTERVAL: Duration = Duration::from_secs(2);
/// Longest time between two reports.
const HEARTBEAT: Duration = Duration::from_secs(30);
/// The commands whose results viewers may read. Others print passwords, keys or tokens.
const PUBLIC: [&str; 13] = [
    "backup", "balancer", "cluster", "config", "image", "mon", "node", "osd", "pg", "pool", "rule", "task",
    "vm",
];

/// Whether the log may have the result of a command, given by its words.
fn has_public_output(command: &str) -> bool {
    command != "vm user-data" && command.split(' ').next().is_some_and(|word| PUBLIC.contains(&word))
}

/// One action on its way into the audit log.
pub struct Audit {
    mon: MonClient,
    run: u64,
    who: String,
    command: String,
    is_public: bool,
    begun: Instant,
}

fn clip(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(2 * TEXT_LEN_MAX));
    text
}

impl Audit {
    pub fn begin(mon: &MonClient, who: String, words: &str, command: String) -> Audit {
        Audit {
            mon: mon.with_timeout(TIMEOUT),
            run: cairn_net::random_u64(),
            who,
            command,
            is_public: has_public_output(words),
            begun: Instant::now(),
        }
    }

    async fn report(
        &self,
        progress: Option<Progress>,
        result: &str,
        failure: Option<String>,
    ) -> Result<(), CallError> {
        let notes = progress::notes().into_iter().map(|note| format!("\n{note}"));
        let report = Report {
            run: self.run,
            who: self.who.clone(),
            command: clip(self.command.clone()),
            took_ms: crate::text::millis(self.begun.elapsed()),
            output: if self.is_public {
                clip(notes.fold(result.to_owned(), |all, note| all + &note).trim().to_owned())
            } else {
                String::new()
            },
            progress,
            failure: failure.map(clip),
        };
        self.mon.change(Request::Activity(ActivityCommand::Report(Box::new(report)))).await.map(drop)
    }

    /// Lists the action as in progress now. If that fails, a later report does.
    pub async fn announce(&self, result: &str) {
        let _ = self.report(Some(Progress::default()), result, None).await;
    }

    /// Runs the action, and reports its progress meanwhile.
    pub async fn follow<T>(&self, action: impl Future<Output = T>) -> T {
        let (latest, ended) = (Arc::new(Mutex::new(progress::State::default())), Notify::new());
        let work = async {
            let outcome = progress::mirrored(latest.clone(), action).await;
            ended.notify_one();
            outcome
        };
        let reports = async {
            let mut told: Option<(Progress, Instant)> = None;
            while timeout(INTERVAL, ended.notified()).await.is_err() {
                let state = latest.lock().unwrap_or_else(PoisonError::into_inner).clone();
                let percent = (u128::from(state.done) * 100)
                    .checked_div(state.total.into())
                    .map(|it| it.min(100) as u8);
                let now = Progress { percent, step: clip(state.step) };
                if told.as_ref().is_none_or(|(last, at)| *last != now || at.elapsed() >= HEARTBEAT) {
                    let mut report = std::pin::pin!(self.report(Some(now.clone()), "", None));
                    tokio::select! {
                        answer = &mut report => if let Err(CallError::Refused { .. }) = answer { return },
                        // It should not arrive after the last one, but silent monitors must not hold up the command.
                        () = ended.notified() => return drop(timeout(INTERVAL / 2, report).await),
                    }
                    told = Some((now, Instant::now()));
                }
            }
        };
        tokio::join!(work, reports).0
    }

    pub async fn end(self, result: &str, failure: Option<String>) -> Result<(), CallError> {
        match self.report(None, result, failure.clone()).await {
            // Below level 3.
            Err(CallError::Refused { code: ErrorCode::OPNOTSUPP, .. }) => {
                let entry = ActivityCommand::Record { who: self.who, command: self.command, failure };
                self.mon.change(Request::Activity(entry)).await.map(drop)
            }
            other => other,
        }
    }
}
