//! When VMs and machines were up and down. The leading monitor records it, and all monitors keep it.

use crate::NodeId;
use cairn_ha::{Line, VmName};
use cairn_types::{DAY_MS, HostName, SharedMap, Timestamp};
use serde::{Deserialize, Serialize};

/// The periods for which availability is computed, with their lengths in milliseconds.
pub const PERIODS: [(&str, u64); 4] =
    [("day", DAY_MS), ("week", 7 * DAY_MS), ("month", 30 * DAY_MS), ("year", 365 * DAY_MS)];

/// A VM or a machine, as users name it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Subject {
    Vm(VmName),
    Node(HostName),
}

/// A VM or a machine, by an identifier that a rename keeps and a namesake lacks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Key {
    Vm(u128),
    Node(NodeId),
}

/// Whether a VM or a machine serves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Standing {
    /// It runs.
    Up,
    /// It should run, and does not.
    Down,
    /// It was stopped on purpose.
    Off,
    /// No monitor was leading.
    Unknown,
}

/// The beginning of a standing. It lasts until the next event.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Event {
    /// By the clock of the leader.
    pub at: Timestamp,
    pub standing: Standing,
    /// The machine of a VM.
    pub node: Option<HostName>,
    /// The cause, for people.
    pub reason: Line<160>,
}

/// The stored events.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct History {
    /// Number of updates so far.
    pub version: u64,
    /// A leader was watching until then.
    pub observed: Timestamp,
    /// The oldest first.
    pub events: SharedMap<Key, Vec<Event>>,
}

/// What the leader adds to the history.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Update {
    /// The version for which it was made. It has no effect on another one.
    pub after: u64,
    /// The new [`History::observed`].
    pub observed: Timestamp,
    /// All events of those that have new ones. None for those that are gone.
    pub events: Vec<(Key, Vec<Event>)>,
}

/// The recorded time of a period. Time in other standings does not count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Availability {
    /// Time in [`Standing::Up`].
    pub up_ms: u64,
    /// Time in [`Standing::Down`].
    pub down_ms: u64,
    /// Number of times that it was down.
    pub outages: u32,
}

impl Availability {
    /// The share of the time that it was up, 0 to 1. `None` if it was never meant to run.
    pub fn ratio(&self) -> Option<f64> {
        let all = self.up_ms.saturating_add(self.down_ms);
        (all > 0).then(|| self.up_ms as f64 / all as f64)
    }
}

/// The history of a VM or a machine, in an answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// Whose it is.
    pub subject: Subject,
    /// For each of [`PERIODS`].
    pub availability: Vec<Availability>,
    /// Its newest events, the oldest first.
    pub events: Vec<Event>,
}

impl History {
    /// Since when something has been up without a break. A time without a quorum is none.
    pub fn up_since(&self, key: Key) -> Option<Timestamp> {
        let known = self.events.get(&key)?.iter().rev().filter(|event| event.standing != Standing::Unknown);
        known.take_while(|event| event.standing == Standing::Up).last().map(|event| event.at)
    }
}
