//! What a machine reports about itself and its guests, beyond memory and processes.

use cairn_types::UnitSince;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// One line of at most `MAX` bytes. Longer text is cut, also when it is decoded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Line<const MAX: usize>(Arc<str>);

/// Something that a machine has and a VM needs, such as "CPU flag aes". The words are compared between releases, so
/// they never change.
pub type Feature = Line<64>;

/// The description of a fault, for people.
pub type Note = Line<400>;

impl<const MAX: usize> Line<MAX> {
    /// Its greatest length in bytes.
    pub const LEN_MAX: usize = MAX;

    /// Cuts a text to length, and replaces its control characters with spaces.
    pub fn new(text: &str) -> Self {
        let end = (0..=text.len().min(MAX)).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
        Line(text[..end].replace(char::is_control, " ").into())
    }

    /// Its text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<const MAX: usize> From<String> for Line<MAX> {
    fn from(text: String) -> Self {
        Line::new(&text)
    }
}

impl<const MAX: usize> From<Line<MAX>> for String {
    fn from(line: Line<MAX>) -> String {
        line.0.to_string()
    }
}

impl<const MAX: usize> fmt::Display for Line<MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a machine can do for guests.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Host {
    /// A VM that needs anything else cannot start there.
    pub features: BTreeSet<Feature>,
    /// It has no KVM, and nobody asked for emulation.
    pub emulates: bool,
    /// Bridges through which guests reach nobody, with the reason.
    pub bridge_faults: BTreeMap<String, Note>,
}

impl Host {
    /// The first fault of any of these bridges.
    pub fn fault_of(&self, bridges: &BTreeSet<String>) -> Option<&Note> {
        bridges.iter().find_map(|bridge| self.bridge_faults.get(bridge))
    }
}

/// What is wrong with a guest. The default is that nothing is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// Why its processors do not run.
    pub halt: Option<Halt>,
    /// What is wrong with its network.
    pub network: Option<Note>,
    /// It runs without KVM, and nobody asked for that.
    pub is_emulated: bool,
    /// Why its process failed.
    pub error: Option<Note>,
    /// Why the probe of its service fails.
    #[serde(default, with = "cairn_types::Since::<4>")]
    pub service: Option<Note>,
}

/// Why a guest that was started does not run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Halt {
    /// Its owner has paused it.
    Paused,
    /// A pool of its disks is full.
    OutOfSpace,
    /// A disk has failed for another reason.
    DiskError,
    /// Its kernel has panicked.
    Panicked,
    /// It is frozen, because the kernel would not cut it off the network at the end of the lease.
    Unfenced,
    /// It is frozen, because the lease was over.
    Frozen,
    /// Its machine has missed renewals, or a new leader has not heard it yet. The guest may still run.
    MachineSilent,
    /// The lease of its machine is over.
    MachineLost,
    /// A request to one of its disks has had no answer for seconds.
    #[serde(with = "UnitSince::<3>")]
    WaitsForStorage,
}

impl Halt {
    /// Its name in tables and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Halt::Paused => "paused",
            Halt::OutOfSpace => "out-of-space",
            Halt::DiskError => "disk-error",
            Halt::Panicked => "panicked",
            Halt::Unfenced => "unfenced",
            Halt::Frozen => "frozen",
            Halt::MachineSilent => "machine-silent",
            Halt::MachineLost => "machine-lost",
            Halt::WaitsForStorage => "waits-for-storage",
        }
    }

    /// What it means for the VM. With vhost-user, the processors go on while a disk holds requests.
    pub fn effect(self) -> &'static str {
        match self {
            Halt::OutOfSpace => "cannot write",
            Halt::DiskError | Halt::WaitsForStorage => "waits for a disk",
            _ => "does not run",
        }
    }

    /// What an operator can do about it.
    pub fn next_step(self, vm: &crate::VmName) -> String {
        match self {
            Halt::Paused => format!("`cairn vm resume {vm}` resumes it"),
            Halt::OutOfSpace => {
                "free space, add a disk or raise the pool's quota; the guest resumes by itself".into()
            }
            Halt::DiskError | Halt::WaitsForStorage => {
                "`cairn health` shows what the storage lacks; the guest resumes by itself".into()
            }
            Halt::Panicked => format!("read `cairn vm console {vm}`, then run `cairn vm reset {vm}`"),
            Halt::Unfenced => "repair nftables on its machine; the guest resumes by itself".into(),
            Halt::Frozen | Halt::MachineSilent => "check the network and the load of its machine".into(),
            Halt::MachineLost => {
                format!("switch its machine on, or run `cairn vm stop {vm}` and `cairn vm start {vm}`")
            }
        }
    }
}

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Halt::Paused => "it is paused",
            Halt::OutOfSpace => "a pool of its disks is out of space",
            Halt::DiskError => "one of its disks returns errors",
            Halt::Panicked => "its kernel has panicked",
            Halt::Unfenced => "it is frozen, because its network fence cannot be restored",
            Halt::Frozen => "it is frozen, because its machine has no lease",
            Halt::MachineSilent => "its machine does not answer",
            Halt::MachineLost => "its machine is lost",
            Halt::WaitsForStorage => "the storage does not answer it",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Line;

    #[test]
    fn a_line_is_bounded_also_when_decoded() {
        assert_eq!(Line::<4>::new("a\nbä").to_string(), "a b");
        assert_eq!(serde_json::from_str::<Line<4>>(r#""\u001b[2Jx""#).unwrap().to_string(), " [2J");
    }
}
