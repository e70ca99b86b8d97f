//! Shows an upload in the task panel and the audit log. It consists of many requests, so a task of its own reports for it.

use super::Uploads;
use cairn_admin::audit::Audit;
use cairn_admin::{progress, text};
use cairn_client::{ObjectIo, Pool, image};
use cairn_mon_api::activity::{SILENT_MAX_MS, STOPPED};
use cairn_types::ShellWord;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Time without a request after which an upload counts as interrupted. A later one is reported anew.
const SILENT_MAX: Duration = Duration::from_millis(SILENT_MAX_MS);

/// What the requests of an upload have done.
#[derive(Clone, Default)]
struct State {
    /// End of the furthest piece, in bytes.
    written: u64,
    /// Why the last piece was not written.
    failure: Option<String>,
    is_finishing: bool,
    is_raw: bool,
    is_stopped: bool,
    outcome: Option<Result<(), String>>,
}

/// The way to the task that reports an upload. Cheap to clone.
#[derive(Clone)]
pub struct Report(Arc<watch::Sender<State>>);

/// What is uploaded, and by whom.
pub struct Subject {
    pub who: String,
    /// Name of the file, if the client has told it.
    pub file: Option<String>,
    pub pool: Pool,
    pub name: String,
    /// Id of the upload.
    pub id: String,
    /// Size of the image in bytes.
    pub size: u64,
}

/// The command that does the same as an upload.
pub fn command(file: Option<&str>, pool: &Pool, name: &str) -> String {
    let image = format!("{}/{name}", pool.pool_name());
    format!("cairn image import {} {}", ShellWord(file.unwrap_or("FILE")), ShellWord(&image))
}

impl Uploads {
    /// The report of an upload. It begins now if there is none, as after a restart.
    pub fn report(&self, subject: Subject) -> Report {
        let mut reports = self.reports();
        let key = (super::place(&subject.pool, &subject.name), subject.id.clone());
        let begin = || {
            let (sender, states) = watch::channel(State::default());
            let report = Report(Arc::new(sender));
            tokio::spawn(follow(self.clone(), subject, report.clone(), states));
            report
        };
        reports.entry(key).or_insert_with(begin).clone()
    }

    /// The report of an upload, if this process has one.
    pub fn known_report(&self, pool: &Pool, name: &str, id: &str) -> Option<Report> {
        self.reports().get(&(super::place(pool, name), id.to_owned())).cloned()
    }
}

impl Report {
    /// Notes the end of a piece that was written, or why it was not.
    pub fn piece(&self, end: Result<u64, String>) {
        self.0.send_modify(|state| {
            state.written = state.written.max(end.clone().unwrap_or(0));
            state.failure = end.err();
        });
    }

    /// Notes that all pieces are there. Only [`Report::end`] ends the report from now on.
    pub fn finishing(&self, is_raw: bool) {
        self.0.send_modify(|state| (state.is_finishing, state.is_raw) = (true, is_raw));
    }

    /// Ends it because the client gives up, which it does after a piece has failed.
    pub async fn cancel(&self) {
        let why = self.0.borrow().failure.clone();
        self.end(Err(why.unwrap_or_else(|| STOPPED.to_owned()))).await;
    }

    /// Ends it, and waits for its entry in the audit log.
    pub async fn end(&self, outcome: Result<(), String>) {
        self.0.send_modify(|state| state.outcome = state.outcome.take().or(Some(outcome)));
        self.0.closed().await;
    }

    /// Runs `work`, unless somebody stops the upload first.
    pub async fn unless_stopped<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let mut states = self.0.subscribe();
        let stopped = async { states.wait_for(|state| state.is_stopped).await.is_ok() };
        tokio::select! {
            outcome = work => outcome,
            true = stopped => Err(anyhow::anyhow!(STOPPED)),
        }
    }
}

/// Reports until the upload ends.
async fn follow(uploads: Uploads, subject: Subject, report: Report, mut states: watch::Receiver<State>) {
    let Subject { who, file, pool, name, id, size } = subject;
    let line = command(file.as_deref(), &pool, &name);
    let mut audit = Audit::begin(pool.client().mon(), who, "image import", line);
    let stop = audit.stop();
    let ended = async {
        let bar = progress::bar("uploading", "bytes");
        loop {
            let state = states.borrow_and_update().clone();
            if let Some(outcome) = state.outcome {
                return outcome;
            }
            if state.is_finishing {
                bar.set_message("finishing");
            } else if state.is_stopped {
                return Err(STOPPED.to_owned());
            }
            bar.counter()(state.written, size);
            tokio::select! {
                _ = states.changed() => {}
                () = stop.notified() => report.0.send_modify(|state| state.is_stopped = true),
                () = sleep(SILENT_MAX), if !state.is_finishing => {
                    return Err(state.failure.unwrap_or_else(|| "interrupted: the client sends nothing".to_owned()));
                }
            }
        }
    };
    let mut failure = audit.follow(ended).await.err();
    let State { is_raw, is_stopped, .. } = states.borrow().clone();
    if is_stopped && failure.is_some() {
        failure = Some(STOPPED.to_owned());
        uploads.close(&id).await;
        if let Err(error) = image::abandon(&pool, &name, &id).await {
            tracing::info!(image = name, %error, "cannot remove the image of a stopped upload");
        }
    }
    audit.add_options(if is_raw { " --raw" } else { "" });
    let done = format!("Uploaded {} as image {}/{name}.", text::bytes(size), pool.pool_name());
    if let Err(error) = audit.end(if failure.is_none() { &done } else { "" }, failure).await {
        tracing::warn!(%error, "an upload is missing in the audit log");
    }
    uploads.reports().remove(&(super::place(&pool, &name), id));
}
