//! Limits on what users and machines can store. All are far above the needs of a cluster.

use std::collections::BTreeSet;

/// VMs in a cluster. All of them, with the limits below, fit into the state of the monitors.
pub const MAX_VMS: usize = 1 << 12;
/// Rules in a cluster. Each placement looks at all of them.
pub const MAX_RULES: usize = 1 << 8;
/// VMs, and machines, in one rule.
pub const MAX_MEMBERS: usize = 1 << 6;
/// Pools of a VM.
pub const MAX_POOLS: usize = 16;
/// Bridges of a VM.
pub const MAX_BRIDGES: usize = 16;
pub const MAX_MACHINE_BRIDGES: usize = 256;
/// Features of a machine.
pub const MAX_FEATURES: usize = 256;
/// Guests whose faults one renewal describes. Failed and halted ones come first.
pub const MAX_STATUSES: usize = 256;
/// Machines with OSDs whose paths an agent probes.
pub const MAX_PROBED: usize = 128;
/// Length of a bridge's name: Linux allows 15 bytes.
pub const BRIDGE_LEN_MAX: usize = 15;
/// Memory of a VM: 64 TiB.
pub const MAX_MEMORY_MIB: u64 = 1 << 26;
/// Largest `max_restart` and `max_relocate`.
pub const MAX_TRIES: u8 = 10;
/// Moments kept of an interruption.
pub const MAX_TIMELINE: usize = 16;
/// Processes that may wait for the confirmation that they are gone. The blocklist has room for as many
/// others.
pub const MAX_FENCED: usize = 1 << 13;
/// Processes for which one answer asks a machine to confirm that they are gone. The others follow.
pub const MAX_CONFIRMATIONS: usize = 1 << 10;
/// Guests in the report of a machine: what an answer can name.
pub const MAX_GUESTS: usize = MAX_VMS + MAX_CONFIRMATIONS;
/// Decisions in one batch. Each changes at most one VM of less than 3.5 KiB, so that the transaction stays
/// below the 960 KiB that the monitors' log takes. The next batch follows as soon as one is applied.
pub const MAX_STEPS: usize = 1 << 8;

/// Checks the number and the length of the names of bridges.
pub(crate) fn check_bridges(bridges: &BTreeSet<String>, most: usize) -> bool {
    bridges.len() <= most && bridges.iter().all(|name| (1..=BRIDGE_LEN_MAX).contains(&name.len()))
}
