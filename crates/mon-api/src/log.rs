//! The cluster log: what has happened to the cluster, and why. The leading monitor writes it, and all monitors keep it.

mod events;

pub use events::{LoggedHealth, Reasons, of_osd_map};

use cairn_ha::Line;
use cairn_types::{Level, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The level from which on a cluster has a log.
pub const LOG_LEVEL: Level = Level(4);
/// Most entries in an answer.
pub const PAGE_MAX: u32 = 2_000;

/// How much an entry matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Importance {
    Info,
    /// An operator should look at it.
    Warning,
    /// Some I/O cannot continue.
    Error,
}

impl Importance {
    /// The three letters that lines of the log have.
    pub fn mark(self) -> &'static str {
        ["INF", "WRN", "ERR"][self as usize]
    }
}

/// The part of the cluster that an entry is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Cluster,
    Health,
    Mon,
    Mgr,
    Osd,
    Pool,
    Flags,
    Node,
    Vm,
    Iscsi,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            ["cluster", "health", "mon", "mgr", "osd", "pool", "flags", "node", "vm", "iscsi"]
                [*self as usize],
        )
    }
}

/// One event.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// By the clock of the leader.
    pub at: Timestamp,
    pub importance: Importance,
    pub source: Source,
    /// What it is about within its source, such as an OSD or a health check.
    pub subject: Line<80>,
    pub text: Line<500>,
    /// Number of earlier entries about the subject that it has replaced.
    pub replaces: u32,
}

impl Entry {
    /// An entry that has no time yet.
    pub fn new(importance: Importance, source: Source, subject: impl fmt::Display, text: &str) -> Entry {
        let (subject, text) = (Line::new(&subject.to_string()), Line::new(text));
        Entry { at: Timestamp(0), importance, source, subject, text, replaces: 0 }
    }

    /// Its text, with a note on what it has replaced.
    pub fn message(&self) -> String {
        match self.replaces {
            0 => self.text.to_string(),
            count => format!("{} [repeats: {count} left out]", self.text),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [{}] {}: {}", self.at, self.importance.mark(), self.source, self.message())
    }
}

/// A choice of entries. The answer has the newest ones that fit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LogQuery {
    /// Their numbers lie between these two.
    pub after: u64,
    pub before: u64,
    pub since: Timestamp,
    pub until: Timestamp,
    pub least: Importance,
    /// Most entries. [`PAGE_MAX`] applies, too.
    pub count: u32,
}

impl LogQuery {
    pub const ALL: LogQuery = LogQuery {
        after: 0,
        before: u64::MAX,
        since: Timestamp(0),
        until: Timestamp(u64::MAX),
        least: Importance::Info,
        count: u32::MAX,
    };
}
