//! The reasons against a request.

use crate::limits::{MAX_MEMORY_MIB, MAX_TRIES};
use crate::timing::{LEASE_MS_MAX, LEASE_MS_MIN, SHUTDOWN_S_MAX};
use crate::{Incarnation, RuleId, VmName};
use cairn_types::HostName;
use thiserror::Error;

/// The reason why a request was rejected. Nothing changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Refusal {
    #[error("there is no VM {vm}; check the name")]
    NoVm { vm: VmName },
    #[error("there is no rule {rule}; check the number")]
    NoRule { rule: RuleId },
    #[error("there is no node {node}; `cairn node ls` shows all")]
    NoNode { node: HostName },
    #[error("VM {vm} exists; choose another name")]
    VmExists { vm: VmName },
    #[error("VM {vm} is {}; stop it first: `cairn vm shutdown {vm}`", .phase.in_words())]
    NotStopped { vm: VmName, phase: crate::Phase },
    #[error("VM {vm} belongs to rule {rule}; remove that rule first")]
    InRule { vm: VmName, rule: RuleId },
    #[error("invalid memory of {found_mib} MiB: must be 1 to {MAX_MEMORY_MIB}")]
    Memory { found_mib: u64 },
    #[error("invalid number of tries {found}: at most {MAX_TRIES}")]
    Tries { found: u8 },
    #[error("invalid lease of {found_ms} ms: must be {LEASE_MS_MIN} to {LEASE_MS_MAX}")]
    Lease { found_ms: u64 },
    #[error("too many {what}: at most {limit}")]
    TooMany { what: &'static str, limit: usize },
    #[error("incarnation {incarnation} of VM {vm} is over; its process must end")]
    Over { vm: VmName, incarnation: Incarnation },
    #[error("a rule needs at least {least} VMs; a node rule also needs a node")]
    TooSmall { least: usize },
    #[error("VM {vm} is in rule {rule} already, which is of the same kind; remove that one first")]
    SameKind { vm: VmName, rule: RuleId },
    #[error("rule {rule} says the opposite of {a} and {b}; remove that one first")]
    Contradiction { a: VmName, b: VmName, rule: RuleId },
    #[error("the rules leave no node for VM {vm}; add nodes to them, or make the node rule non-strict")]
    NoNodeLeft { vm: VmName },
    #[error("the rule would move {}; add it again with `--move-vms` to have them moved", list(.vms))]
    WouldMove { vms: Vec<VmName> },
    #[error("VM {vm} is {}; only a running VM can move", .phase.in_words())]
    NotStarted { vm: VmName, phase: crate::Phase },
    #[error("VM {vm} is on {node} already")]
    IsThere { vm: VmName, node: HostName },
    #[error("rule {rule} does not allow VM {vm} on {node}; choose another node, or change the rule")]
    NotAllowed { vm: VmName, node: HostName, rule: RuleId },
    #[error("rule {rule} prefers {node} and would have VM {vm} return at once; change the rule first")]
    WouldReturn { vm: VmName, node: HostName, rule: RuleId },
    #[error("invalid timeout of {found_s} s: must be 1 to {SHUTDOWN_S_MAX}")]
    Timeout { found_s: u32 },
}

fn list(vms: &[VmName]) -> String {
    let names: Vec<String> = vms.iter().map(VmName::to_string).collect();
    names.join(", ")
}
