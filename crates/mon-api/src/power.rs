//! Reboots of machines.

use cairn_types::{HostName, OsdId};
use serde::{Deserialize, Serialize};

/// Most machines of one rolling reboot.
pub const TURNS_MAX: usize = 256;
/// Most OSDs on these.
const OSDS_MAX: usize = 4096;

/// The time since a machine was last started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Boot {
    /// The second half of the kernel's random boot id.
    pub id: u64,
    /// Its length so far, in seconds.
    pub uptime_s: u64,
    /// Whether the node agent is a service of systemd, and so starts again after a reboot.
    pub is_service: bool,
}

/// A machine as it was when its reboot was asked for. Since the task has this, any agent can resume it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Turn {
    /// Name of the machine.
    pub node: HostName,
    /// Its [`Boot::id`]. With another one, it has rebooted.
    pub boot: u64,
    /// Its OSDs that were up.
    pub osds: Vec<OsdId>,
    /// Whether it was in maintenance, and so stays there.
    pub was_in_maintenance: bool,
}

/// Takes machines through maintenance and a reboot, one at a time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PowerJob {
    /// The machines in their order.
    pub turns: Vec<Turn>,
    /// Whether they stay off.
    pub stays_off: bool,
    /// Whether it waits neither for VMs to leave nor for redundancy.
    pub is_forced: bool,
}

impl PowerJob {
    /// Whether it keeps the limits.
    pub fn is_valid(&self) -> bool {
        (1..=TURNS_MAX).contains(&self.turns.len())
            && self.turns.iter().map(|turn| turn.osds.len()).sum::<usize>() <= OSDS_MAX
    }
}

/// Ends one boot of a machine. It does nothing in a later one, so it can be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shutdown {
    /// The [`Boot::id`] that is to end.
    pub boot: u64,
    /// Whether the machine stays off.
    pub stays_off: bool,
}
