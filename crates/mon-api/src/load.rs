//! The load of machines and guests, as part of a [`NodeReport`](crate::NodeReport).

use crate::{NodeStatus, SILENT_MAX};
use cairn_ha::{Incarnation, Line, VmName};
use cairn_types::HostName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Guests in the report of a machine.
pub const GUESTS_MAX: usize = 1024;
/// Addresses in the report of a guest.
pub const ADDRESSES_MAX: usize = 8;

/// Work of a machine or a guest: since its start, or in one second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    /// Time that its processors were busy, divided by their number, in microseconds.
    pub busy_us: u64,
    /// Read from its disks.
    pub read_bytes: u64,
    /// Written to its disks.
    pub write_bytes: u64,
    /// Received by its network cards.
    pub net_in_bytes: u64,
    /// Sent by its network cards.
    pub net_out_bytes: u64,
}

impl Counters {
    /// The work per second since an earlier reading. A counter that has shrunk gives 0.
    pub fn per_second(&self, before: &Counters, elapsed: Duration) -> Counters {
        let rate =
            |now: u64, before| (now.saturating_sub(before) as f64 / elapsed.as_secs_f64().max(1e-3)) as u64;
        Counters {
            busy_us: rate(self.busy_us, before.busy_us),
            read_bytes: rate(self.read_bytes, before.read_bytes),
            write_bytes: rate(self.write_bytes, before.write_bytes),
            net_in_bytes: rate(self.net_in_bytes, before.net_in_bytes),
            net_out_bytes: rate(self.net_out_bytes, before.net_out_bytes),
        }
    }

    /// For the work of one second: the use of all processors, 0 to 100.
    pub fn cpu_percent(&self) -> f64 {
        (self.busy_us as f64 / 1e4).min(100.0)
    }
}

/// The load of a machine and of its guests.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    /// The machine's work since its previous report.
    pub per_second: Counters,
    /// The guests that run there.
    pub guests: Vec<GuestReport>,
}

impl Load {
    /// Whether it keeps the limits.
    pub fn is_valid(&self) -> bool {
        let mut agents = self.guests.iter().flat_map(|guest| &guest.agent);
        self.guests.len() <= GUESTS_MAX && agents.all(|agent| agent.addresses.len() <= ADDRESSES_MAX)
    }
}

/// A running guest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GuestReport {
    pub vm: VmName,
    /// The identifier of its hardware, which a rename keeps.
    pub uuid: u128,
    pub incarnation: Incarnation,
    /// Its recent work.
    pub per_second: Counters,
    /// Size of its memory.
    pub memory_bytes: u64,
    /// Memory in use: as its balloon driver says, or else what QEMU occupies.
    pub memory_used_bytes: u64,
    /// Set while its agent answers.
    pub agent: Option<AgentReport>,
}

/// What a guest says about itself. It need not be true.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AgentReport {
    /// Name of its operating system.
    pub os: Option<Line<64>>,
    /// Its addresses, without loopback and link-local ones. Those of its cards come first, and IPv4 before IPv6.
    pub addresses: Vec<IpAddr>,
}

impl NodeStatus {
    /// Whether the machine counts as down.
    pub fn is_silent(&self) -> bool {
        u128::from(self.silent_ms) > SILENT_MAX.as_millis()
    }

    /// Its load, unless that is outdated.
    pub fn load(&self) -> Option<&Load> {
        self.report.as_ref().filter(|_| !self.is_silent())?.load.as_ref()
    }
}

/// The name under which mgrs keep the metrics history of a VM.
pub fn series_of(uuid: u128) -> String {
    format!("vm {uuid:032x}")
}

/// The running guests with their machines.
pub fn guests(nodes: &[NodeStatus]) -> BTreeMap<&VmName, (&HostName, &GuestReport)> {
    let loads = nodes.iter().filter_map(|node| Some((&node.name, node.load()?)));
    loads.flat_map(|(node, load)| load.guests.iter().map(move |guest| (&guest.vm, (node, guest)))).collect()
}
