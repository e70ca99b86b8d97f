//! The socket at which a VM's process answers for its guest: one request and one answer, each a line of JSON.
//!
//! It is apart from the control socket, because a guest decides how long these requests take.

use crate::lines::Lines;
use crate::run_dir::RunDir;
use cairn_mon_api::load::{GUESTS_MAX, GuestReport};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

pub(super) const SOCKET: &str = "guest";
pub(super) const LINE_LEN_MAX: usize = 16 << 10;
/// Longer than a poll in progress and a freeze together.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// A guest that has just migrated runs for up to a second before its process listens.
const LISTEN_PATIENCE: Duration = Duration::from_secs(5);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const REPORTS_AT_ONCE: usize = 128;

/// A request to the process of a VM.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Only the report.
    Report,
    /// Freeze the guest's file systems. The number identifies this freeze.
    Freeze(u64),
    /// End that freeze. Fails if it has ended before.
    Thaw(u64),
}

async fn connect(run: &RunDir, patience: Duration) -> Option<UnixStream> {
    let until = Instant::now() + patience;
    loop {
        match UnixStream::connect(run.file(SOCKET)).await {
            Err(_) if Instant::now() < until => sleep(patience / 50).await,
            connected => return connected.ok(),
        }
    }
}

/// Asks the process of a VM. Each answer has the guest's report.
pub async fn ask(run: &RunDir, request: Request) -> io::Result<GuestReport> {
    let exchange = async {
        let patience = if matches!(request, Request::Freeze(_)) { LISTEN_PATIENCE } else { Duration::ZERO };
        let mut stream = connect(run, patience).await?;
        stream.write_all(format!("{}\n", json!(request)).as_bytes()).await.ok()?;
        Lines::new(stream, LINE_LEN_MAX).next::<Result<GuestReport, String>>().await.ok()?
    };
    let answer = timeout(REQUEST_TIMEOUT, exchange).await.ok().flatten();
    answer
        .unwrap_or_else(|| Err("the VM's process does not answer; it may have migrated".into()))
        .map_err(io::Error::other)
}

/// The reports of the guests whose directories are in `parent`. A process that hangs is left out.
pub async fn reports(parent: &Path) -> Vec<GuestReport> {
    let runs = std::fs::read_dir(parent).into_iter().flatten().flatten().take(GUESTS_MAX);
    let asked = runs
        .map(async |entry| timeout(REPORT_TIMEOUT, ask(&RunDir::at(&entry.path()), Request::Report)).await);
    stream::iter(asked)
        .buffer_unordered(REPORTS_AT_ONCE)
        .filter_map(async |answer| answer.ok()?.ok())
        .collect()
        .await
}
