//! Changes that were made by the API.

use cairn_mon_api::activity::ActivityLog;
use cairn_types::Timestamp;
use serde::Serialize;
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
    /// Why it failed, if it did.
    pub failure: Option<String>,
}

/// The entries of a log, the newest last.
pub fn all(log: &ActivityLog) -> Vec<Change> {
    let change = |(id, entry): (&u64, &cairn_mon_api::activity::Entry)| Change {
        id: *id,
        at_ms: entry.at,
        who: entry.who.clone(),
        command: entry.command.clone(),
        failure: entry.failure.clone(),
    };
    log.entries.iter().map(change).collect()
}
