//! Changes that were made by the API.

use super::operations::{self, Operation, entry_key};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::Timestamp;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A change, or an attempt.
#[derive(Debug, Serialize, ToSchema)]
pub struct Change {
    /// Number of the entry.
    pub id: u64,
    /// Time of the change, in milliseconds since 1970.
    #[schema(value_type = u64)]
    pub at_ms: Timestamp,
    /// The user or token that asked for it.
    pub who: String,
    /// The command that does the same.
    pub command: String,
    /// `done`, `failed` or `stopped`; `running` while a machine works on the task that it has begun.
    pub state: &'static str,
    /// Why it or its task failed or stopped, if it did.
    pub failure: Option<String>,
}

/// The entries of the audit log, the newest last. One that has begun a task has the outcome of that task.
pub async fn read(mon: &MonClient) -> Result<Vec<Change>, CallError> {
    let (log, tasks) = (mon.activity().await?, mon.tasks(None).await?);
    let all = operations::all(&log, &tasks, cairn_net::clock::now().wall);
    let mut by_key: BTreeMap<String, Operation> = all.into_iter().map(|it| (it.key.clone(), it)).collect();
    let changes = log.entries.iter().filter_map(|(id, entry)| {
        let Operation { user: who, command, state, detail, .. } = by_key.remove(&entry_key(*id))?;
        let failure = matches!(state, "failed" | "stopped").then_some(detail);
        Some(Change { id: *id, at_ms: entry.at, who, command, state, failure })
    });
    Ok(changes.collect())
}
