//! What the agent of a machine and the leading monitor tell each other.
//!
//! Both always say everything, so that any message can get lost, be repeated or come late.

use crate::{Capacity, End, Incarnation, Status, VmName};
use cairn_core::Steady;
use cairn_types::{Level, Since, SocketAddrs, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies one start of a machine. The agent takes it from the kernel's `boot_id`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BootId(pub u128);

/// A machine asks to renew its lease.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Renewal {
    /// The start of the machine.
    pub boot: BootId,
    /// Time of sending by the clock of the machine. The answer repeats it.
    pub sent: Steady,
    /// What the machine offers.
    pub capacity: Capacity,
    /// All processes of VMs on the machine, and the end of each that the monitors still ask for.
    pub guests: BTreeMap<Incarnation, Guest>,
    /// Whether the machine is being shut down. Its VMs have to leave it.
    pub shuts_down: bool,
    /// The guests with which something is wrong.
    #[serde(default, with = "Since::<2>")]
    pub statuses: BTreeMap<Incarnation, Status>,
    /// Version of the state in the first answer that this agent got. It tells when the agent started.
    #[serde(default, with = "Since::<2>")]
    pub first_version: u64,
    /// Those of [`Answer::probe`] that the machine does not reach. `None` while it cannot tell.
    #[serde(default, with = "Since::<3>")]
    pub unreachable: Option<BTreeSet<SocketAddrs>>,
}

/// The state of a VM's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Guest {
    /// It exists. The guest does not run yet.
    Starting,
    /// The guest runs.
    Running,
    /// The guest is frozen, because the lease was over.
    Frozen,
    /// The process is gone. This never changes again.
    Ended(End),
    /// The guest runs, and so much of its memory was sent to another machine, in percent.
    Sending(u8),
}

/// The leader's answer to a [`Renewal`]. The lease of the machine lasts from the time at which it **sent**
/// the renewal.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Answer {
    /// The start of the machine that the renewal named.
    pub boot: BootId,
    /// Time at which the renewal was sent.
    pub sent: Steady,
    /// Length of the lease in milliseconds.
    pub lease_ms: u64,
    /// Version of the state from which the orders are. Those of an older one do not count any more.
    pub version: u64,
    /// What to do with each incarnation. Processes of others must end.
    pub orders: BTreeMap<Incarnation, Assignment>,
    /// Agents of 0.3.0 put nothing above this level into their renewals.
    #[serde(default, with = "Since::<2>")]
    pub level: Level,
    /// The machine is being shut down, and no guest waits for its monitor and its OSDs.
    #[serde(default, with = "Since::<2>")]
    pub may_stop: bool,
    /// OSDs whose paths the machine is to probe, because a guest somewhere waits for its disks.
    #[serde(default, with = "Since::<3>")]
    pub probe: BTreeSet<SocketAddrs>,
}

/// An incarnation that a machine has to take care of.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Assignment {
    pub vm: VmName,
    /// What to do with it.
    pub order: Order,
}

/// What a machine does with an incarnation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Start it now.
    Start,
    /// Start it later. If it runs already, it goes on.
    Hold,
    /// It was started. If there is no process any more, report it as [`End::Missing`].
    Keep,
    /// Have its operating system shut it down.
    ShutDown,
    /// Kill it, and confirm that it is gone.
    Kill,
    /// Start its process, and have it wait for the running guest from another machine.
    Receive,
    /// Send the running guest to the machine that waits for it. The monitors know the address.
    Send,
    /// Like [`Order::ShutDown`], with this many seconds until the guest is killed.
    #[serde(with = "VariantSince::<2>")]
    ShutDownWithin(u32),
}
