//! What people and programs have changed by the API. The monitors keep the newest entries.

use cairn_types::{Level, SharedMap, Since, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};

/// Entries that are kept. With the limit below, all of them fit into one message.
pub const ENTRIES_MAX: usize = 1024;
/// Length of a text in an entry in bytes.
pub const TEXT_LEN_MAX: usize = 512;
/// Most actions in progress that are listed.
pub const RUNNING_MAX: usize = 128;
/// An action that has not reported for so many milliseconds counts as interrupted.
pub const SILENT_MAX_MS: u64 = 120_000;
/// The failure of such an action.
pub const INTERRUPTED: &str = "interrupted: its process ended, or lost contact with the monitors";
/// The failure of an action that somebody has stopped. One that has it while it runs was asked to stop.
pub const STOPPED: &str = "stopped on request";

/// A change, or an attempt.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// Time of the change.
    pub at: Timestamp,
    /// The user or token that asked for it.
    pub who: String,
    /// The command that does the same.
    pub command: String,
    /// Why it failed, if it did.
    pub failure: Option<String>,
    /// Its result and warnings, unless they may have secrets.
    #[serde(default, with = "Since::<3>")]
    pub output: String,
    /// How long it took, in milliseconds.
    #[serde(default, with = "Since::<3>")]
    pub took_ms: u64,
}

/// What the process of an action tells while it runs, and at its end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// A random number that the process has drawn for this action.
    pub run: u64,
    /// As in [`Entry`].
    pub who: String,
    /// As in [`Entry`].
    pub command: String,
    /// Its duration so far, in milliseconds.
    pub took_ms: u64,
    /// As in [`Entry`].
    pub output: String,
    /// How far it is. `None` at its end.
    pub progress: Option<crate::Progress>,
    /// As in [`Entry`].
    pub failure: Option<String>,
}

/// The actions in progress by user and run, each with its last report and the time of that.
pub type Running = SharedMap<(String, u64), (Timestamp, Report)>;

/// The newest entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ActivityLog {
    /// Number of the newest entry.
    pub last_id: u64,
    /// The entries by number.
    pub entries: SharedMap<u64, Entry>,
    /// Actions that have no entry yet.
    #[serde(default, with = "Since::<3>")]
    pub running: Running,
}

/// A change to the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ActivityCommand {
    /// Adds an entry. Texts that are too long are cut.
    Record {
        /// The user or token that asked for it.
        who: String,
        /// The command that does the same.
        command: String,
        /// Why it failed, if it did.
        failure: Option<String>,
    },
    /// Lists an action as in progress, or adds its entry.
    #[serde(with = "VariantSince::<3>")]
    Report(Box<Report>),
    /// Asks the action with this user and run to stop. Its next report of progress is refused with `ECANCELED`.
    #[serde(with = "VariantSince::<4>")]
    Stop((String, u64)),
}

impl ActivityCommand {
    /// The level that has [`ActivityCommand::Stop`].
    pub const STOP_LEVEL: Level = Level(4);
}
