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
/// The same for an action that can be stopped. It learns of that from the answer.
const STOPPABLE_HEARTBEAT: Duration = Duration::from_secs(3);
/// The commands that can be stopped from elsewhere, because they then leave nothing behind.
const STOPPABLE: [&str; 2] = ["cairn image download ", "cairn image import "];
/// The commands whose results viewers may read. Others print passwords, keys or tokens.
const PUBLIC: [&str; 13] = [
    "backup", "balancer", "cluster", "config", "image", "mon", "node", "osd", "pg", "pool", "rule", "task",
    "vm",
];

/// Whether the log may have the result of a command, given by its words.
fn has_public_output(command: &str) -> bool {
    command != "vm user-data" && command.split(' ').next().is_some_and(|word| PUBLIC.contains(&word))
}

/// Whether others can stop the action with this command line.
pub(crate) fn is_stoppable(command: &str) -> bool {
    STOPPABLE.iter().any(|start| command.starts_with(start))
}

/// One action on its way into the audit log.
pub struct Audit {
    mon: MonClient,
    run: u64,
    who: String,
    command: String,
    is_public: bool,
    begun: Instant,
    stop: Arc<Notify>,
}

fn clip(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(2 * TEXT_LEN_MAX));
    text
}

impl Audit {
    /// `words` name the command, and `command` is its whole line.
    pub fn begin(mon: &MonClient, who: String, words: &str, command: String) -> Audit {
        Audit {
            mon: mon.with_timeout(TIMEOUT),
            run: cairn_net::random_u64(),
            who,
            command,
            is_public: has_public_output(words),
            begun: Instant::now(),
            stop: Arc::default(),
        }
    }

    /// Gets one permit when [`Audit::follow`] learns that somebody has asked the action to stop.
    pub fn stop(&self) -> Arc<Notify> {
        self.stop.clone()
    }

    /// Adds to the command line what was not known at its begin.
    pub fn add_options(&mut self, options: &str) {
        self.command += options;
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
            let heartbeat = if is_stoppable(&self.command) { STOPPABLE_HEARTBEAT } else { HEARTBEAT };
            let mut told: Option<(Progress, Instant)> = None;
            while timeout(INTERVAL, ended.notified()).await.is_err() {
                let state = latest.lock().unwrap_or_else(PoisonError::into_inner).clone();
                let percent = (u128::from(state.done) * 100)
                    .checked_div(state.total.into())
                    .map(|it| it.min(100) as u8);
                let now = Progress { percent, step: clip(state.step) };
                if told.as_ref().is_none_or(|(last, at)| *last != now || at.elapsed() >= heartbeat) {
                    let mut report = std::pin::pin!(self.report(Some(now.clone()), "", None));
                    tokio::select! {
                        answer = &mut report => match answer {
                            Err(CallError::Refused { code: ErrorCode::CANCELED, .. }) => return self.stop.notify_one(),
                            Err(CallError::Refused { .. }) => return,
                            _ => {}
                        },
                        // It should not arrive after the last one, but silent monitors must not hold up the command.
                        () = ended.notified() => return drop(timeout(INTERVAL / 2, report).await),
                    }
                    told = Some((now, Instant::now()));
                }
            }
        };
        tokio::join!(work, reports).0
    }

    /// Writes the entry.
    pub async fn end(self, result: &str, failure: Option<String>) -> Result<(), CallError> {
        self.report(None, result, failure).await
    }
}
