//! Questions to a machine itself, which its mgr answers: logs, previews, shells, its part of a report and of a benchmark.
//!
//! The request is JSON. The answer is one line of JSON, `{"Ok": …}` or `{"Err": "why"}`. The bytes of a shell follow it.

use crate::Refused;
use crate::error::missing;
use anyhow::{Context as _, anyhow};
use cairn_conf::Layout;
use cairn_mon_api::network_edit::NetworkEdit;
use cairn_mon_client::MonClient;
use cairn_types::HostName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;

/// Most lines of a log in one answer.
pub const LINES_MAX: u32 = 5000;
const ANSWER_LEN_MAX: u64 = 16 << 20;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(45);

/// What is asked of a machine.
#[derive(Debug, Serialize, Deserialize)]
pub enum HostRequest {
    /// The answer is a [`Log`].
    Log { node: HostName, source: Option<String>, lines: u32 },
    /// The answer is a `Preview`.
    Preview(NetworkEdit),
    /// A login shell for a user of the web UI, on a terminal of this size.
    Shell { node: HostName, user: String, rows: u16, columns: u16 },
    /// The answer is [`Files`].
    Report,
    /// The answer is a `Summary`.
    Load(RemoteLoad),
}

/// The application of the pools that `cairn bench cluster` creates for itself.
pub const BENCH_APPLICATION: &str = "cairn-bench";

/// A load on objects of 4 MiB in such a pool.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemoteLoad {
    pub pool: String,
    pub prefix: String,
    pub objects: u64,
    pub work: cairn_client::bench::Work,
    pub block_len: u64,
    pub depth: u16,
    /// Without it, the load ends after one pass over the objects.
    pub duration_ms: Option<u64>,
}

/// Texts by their relative paths.
pub type Files = std::collections::BTreeMap<String, String>;

/// The end of a machine's log.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Log {
    /// Which log it is.
    pub source: String,
    /// All logs of the machine.
    pub sources: Vec<String>,
    /// The lines, the newest last. Control characters are escaped.
    pub lines: Vec<String>,
}

/// The file whose existence allows shells on a machine. Nothing that the API offers writes it.
pub fn shell_switch(layout: &Layout) -> PathBuf {
    layout.dir().join("shell-enabled")
}

/// Returns a machine's answer, and the stream behind it.
pub async fn ask<T: DeserializeOwned>(
    mon: &MonClient,
    node: &HostName,
    request: &HostRequest,
) -> anyhow::Result<(T, BufReader<UnixStream>)> {
    if !mon.nodes().await?.nodes.contains_key(node) {
        return Err(missing(format!("there is no machine {node}: `cairn node ls` lists them")));
    }
    answer(node.as_str(), mon.host_service(node, serde_json::to_vec(request)?.into()).await?).await
}

/// Asks the mgr at an address for the part of a report that its machine has. This needs no monitor.
pub async fn report(mon: &MonClient, mgr: &str, addr: cairn_types::SocketAddrs) -> anyhow::Result<Files> {
    let opened = mon.host_service_at(mgr, addr, serde_json::to_vec(&HostRequest::Report)?.into()).await;
    Ok(answer(mgr, opened).await?.0)
}

async fn answer<T: DeserializeOwned>(
    node: &str,
    opened: Result<UnixStream, String>,
) -> anyhow::Result<(T, BufReader<UnixStream>)> {
    let silent = |why: &str| {
        Refused::Later(format!("cannot ask {node}: {why}; `cairn node ls` shows whether it is on"))
    };
    let (mut stream, mut line) = (BufReader::new(opened.map_err(|why| silent(&why))?), Vec::new());
    let read =
        tokio::time::timeout(ANSWER_TIMEOUT, (&mut stream).take(ANSWER_LEN_MAX).read_until(b'\n', &mut line))
            .await;
    if !matches!(read, Ok(Ok(1..))) {
        return Err(silent("its mgr does not answer").into());
    }
    let answer: Result<T, String> =
        serde_json::from_slice(&line).with_context(|| format!("cannot read the answer of {node}"))?;
    Ok((answer.map_err(|why| anyhow!("{node}: {why}"))?, stream))
}

/// Reads the last lines of a machine's log.
pub async fn log(
    mon: &MonClient,
    node: &HostName,
    source: Option<String>,
    lines: u32,
) -> anyhow::Result<Log> {
    Ok(ask(mon, node, &HostRequest::Log { node: node.clone(), source, lines }).await?.0)
}
