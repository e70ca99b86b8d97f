//! The choice of a machine for a VM, and what would happen if a machine were lost.

mod plan;
#[cfg(test)]
mod tests;

pub(crate) use plan::{Planner, after_relocations, is_waiting};
pub use plan::{unprotected, whatif};

use crate::{Canary, Feature, Host, Note, Phase, RuleId, State, Vm, VmName};
use cairn_types::{HostName, PoolId, Since, UnitSince, VariantSince};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What a machine offers to VMs. It says so itself with each renewal of its lease.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Capacity {
    /// Memory for VMs.
    pub memory_mib: u64,
    /// Network bridges to which VMs can be connected.
    pub bridges: BTreeSet<String>,
    /// The rest. While it is unknown, the machine is taken to have everything.
    #[serde(default, with = "Since::<2>")]
    pub host: Option<Host>,
}

/// The machines on which VMs can be started now.
pub type Machines = BTreeMap<HostName, Capacity>;

/// What a VM needs in order to start. If machines lack different things, that of the one that comes
/// closest to a place is named.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum NoPlace {
    /// No machine is up.
    NoMachine,
    /// This rule does not allow any of the machines that are up.
    Rule(RuleId),
    /// No machine has this bridge.
    Bridge(String),
    /// It failed on every other machine that may run it.
    Failed,
    /// It runs together with this VM, which is still leaving its machine.
    Leaving(VmName),
    /// No machine has so much free memory, in MiB.
    Memory(u64),
    /// The machine to which it returns after its maintenance.
    Maintenance(HostName),
    /// A pool with one of its disks.
    Pool(PoolId),
    /// A pause after repeated failures.
    Pause,
    /// An image that does not exist: its pool and its name.
    #[serde(with = "VariantSince::<2>")]
    Image((PoolId, String)),
    /// No machine has this.
    #[serde(with = "VariantSince::<2>")]
    Feature(Feature),
    /// The best machine has a flaw that the VM's present one has not. It goes there only if it cannot stay.
    #[serde(with = "VariantSince::<2>")]
    Flawed((HostName, Note)),
    /// The cluster is shut down.
    #[serde(with = "UnitSince::<2>")]
    Shutdown,
}

impl NoPlace {
    /// Returns the flawed machine, for a VM that has to go somewhere.
    pub fn last_resort(self) -> Result<HostName, NoPlace> {
        match self {
            NoPlace::Flawed((node, _)) => Ok(node),
            why => Err(why),
        }
    }
}

impl fmt::Display for NoPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoPlace::NoMachine => f.write_str("waits for a machine that is up"),
            NoPlace::Rule(rule) => write!(f, "waits for a machine that rule {rule} allows"),
            NoPlace::Bridge(name) => write!(f, "waits for a machine with a bridge {name}"),
            NoPlace::Failed => f.write_str("failed on every other machine that may run it"),
            NoPlace::Leaving(vm) => write!(f, "waits until {vm} has left its machine"),
            NoPlace::Memory(mib) => write!(f, "waits for a machine with QEMU and {mib} MiB of free memory"),
            NoPlace::Maintenance(node) => write!(f, "waits for the end of the maintenance of {node}"),
            NoPlace::Pool(pool) => write!(f, "waits until pool {pool} serves its disk"),
            NoPlace::Image((_, name)) => write!(f, "cannot start: its image '{name}' is missing"),
            NoPlace::Feature(feature) => write!(f, "waits for a machine with {feature}"),
            NoPlace::Flawed((node, flaw)) => write!(f, "has no better machine than {node}, where {flaw}"),
            NoPlace::Shutdown => f.write_str("waits for power-on, or for `cairn cluster shutdown --cancel`"),
            NoPlace::Pause => f.write_str("pauses before the next restart"),
        }
    }
}

type Candidates<'a> = [(&'a HostName, &'a Capacity)];

/// Memory that VMs take on each machine, in MiB.
type Load = BTreeMap<HostName, u64>;

fn load<'a>(vms: impl Iterator<Item = &'a Vm>) -> Load {
    let mut load = Load::new();
    for vm in vms {
        // One that moves needs its memory twice.
        let moves_to = vm.placement.migration.as_ref().map(|migration| &migration.to);
        for node in vm.placement.occupies().into_iter().chain(moves_to) {
            match load.get_mut(node) {
                Some(used_mib) => *used_mib += vm.spec.memory_mib,
                None => drop(load.insert(node.clone(), vm.spec.memory_mib)),
            }
        }
    }
    load
}

/// Chooses a machine for a VM.
///
/// VMs that have to run together are placed where all of them fit. `moves` says that they are to leave their
/// present machine. Otherwise a VM joins those that run already.
pub fn choose(state: &State, machines: &Machines, vm: &VmName, moves: bool) -> Result<HostName, NoPlace> {
    choose_under(state, &Vec::from_iter(machines), &load(state.vms.values()), vm, moves)
}

fn choose_under(
    state: &State,
    machines: &Candidates<'_>,
    used: &Load,
    vm: &VmName,
    moves: bool,
) -> Result<HostName, NoPlace> {
    if state.shutdown.is_some() {
        return Err(NoPlace::Shutdown);
    }
    let (rule, group) = state.group(vm);
    let mut placed = Vec::new();
    let mut fixed = None;
    for name in &group {
        let Some(other) = state.vms.get(name) else { continue };
        match other.placement.occupies() {
            _ if name == vm || (moves && other.is_wanted()) => placed.push(name),
            Some(_) if !other.is_wanted() => {}
            Some(_) if matches!(other.placement.phase, Phase::Relocate | Phase::Migrate) => {
                return Err(NoPlace::Leaving(name.clone()));
            }
            Some(node) if other.placement.phase != Phase::Recovery => fixed = Some(node),
            // It waits for a place as well.
            _ if other.is_wanted() => placed.push(name),
            _ => {}
        }
    }
    let vms: Vec<&Vm> = placed.iter().map(|name| &state.vms[*name]).collect();
    let needed_mib = vms.iter().map(|vm| vm.spec.memory_mib).sum();
    let own = load(vms.iter().copied());
    let Some(placement) = state.vms.get(vm).map(|vm| &vm.placement) else { return Err(NoPlace::NoMachine) };
    let preferred = state.node_rule(placed[0]).map(|rule| rule.1);
    let mut why = ((false, false), NoPlace::NoMachine);
    let (mut best, mut host) = (None, None);
    for &(node, capacity) in machines {
        if state.sites.witnesses.contains(node) && !preferred.is_some_and(|nodes| nodes.contains_key(node)) {
            continue;
        }
        let there = |load: &Load| load.get(node).copied().unwrap_or_default();
        let free_mib = capacity.memory_mib.saturating_sub(there(used).saturating_sub(there(&own)));
        let is_known = (placement.home.as_ref() == Some(node), placement.node.as_ref() == Some(node));
        // A slow guest is better than one that nobody reaches.
        let is_sound = flaws_of(capacity).map_or((true, true), |host| {
            (vms.iter().all(|vm| host.fault_of(&vm.spec.bridges).is_none()), !host.emulates)
        });
        let stays_up = !moves || state.processor_mismatch(vm, node).is_none();
        let rank = Some((
            is_sound,
            stays_up,
            preferred.and_then(|nodes| nodes.get(node)),
            is_known,
            free_mib,
            Reverse(node),
        ));
        if rank < best {
            continue;
        }
        let is_elsewhere = fixed.is_some_and(|fixed| fixed != node);
        let obstacle = rule
            .filter(|_| is_elsewhere)
            .map(NoPlace::Rule)
            .or_else(|| placed.iter().find_map(|name| obstacle(state, name, &placed, node, capacity)))
            .or_else(|| (free_mib < needed_mib).then_some(NoPlace::Memory(needed_mib)));
        match obstacle {
            // What a machine lacks that only stores data must not hide what the others lack.
            Some(it) => {
                let is_close = (capacity.memory_mib > 0, matches!(it, NoPlace::Failed | NoPlace::Memory(_)));
                why = why.max((is_close, it));
            }
            None => (best, host) = (rank, flaws_of(capacity)),
        }
    }
    let (.., Reverse(node)) = best.ok_or(why.1)?;
    match vms.iter().find_map(|vm| new_flaw(vm, host?)) {
        Some(flaw) => Err(NoPlace::Flawed((node.clone(), flaw))),
        None => Ok(node.clone()),
    }
}

fn flaws_of(capacity: &Capacity) -> Option<&Host> {
    capacity.host.as_ref().filter(|_| !Canary::FlawsIgnored.is_on())
}

/// What would be worse for a VM on this machine than where it is.
fn new_flaw(vm: &Vm, host: &Host) -> Option<Note> {
    let status = &vm.placement.status;
    let network = host.fault_of(&vm.spec.bridges).filter(|_| status.network.is_none()).cloned();
    network.or_else(|| (host.emulates && !status.is_emulated).then(|| Note::new("KVM is missing")))
}

/// Chooses the machine to which a running VM can move, or checks the one that its owner wants.
pub fn destination(
    state: &State,
    machines: &Machines,
    vm: &VmName,
    to: Option<&HostName>,
) -> Result<HostName, NoPlace> {
    let present = state.vms.get(vm).and_then(|vm| vm.placement.occupies());
    let mut machines = machines.clone();
    machines.retain(|node, _| Some(node) != present && to.is_none_or(|to| to == node));
    // The owner may choose a witness.
    let mut state = std::borrow::Cow::Borrowed(state);
    if let Some(to) = to {
        state.to_mut().sites.witnesses.remove(to);
    }
    let place = choose(&state, &machines, vm, true);
    match place.clone().or_else(NoPlace::last_resort).ok().and_then(|to| state.processor_mismatch(vm, &to)) {
        Some(feature) => Err(NoPlace::Feature(feature)),
        None => place,
    }
}

/// Checks that a running VM, and those that run together with it, could start on its machine again.
pub(crate) fn restart_in_place(state: &State, machines: &Machines, vm: &VmName) -> Result<(), NoPlace> {
    let present = state.vms.get(vm).and_then(|vm| machines.get_key_value(vm.placement.occupies()?));
    choose_under(state, present.as_slice(), &load(state.vms.values()), vm, true).map(drop)
}

/// The priority that a rule gives a machine for a VM. `None` is the lowest.
pub(crate) fn preference(state: &State, vm: &VmName, node: &HostName) -> Option<i32> {
    state.node_rule(vm)?.1.get(node).copied()
}

/// Returns the reason against a machine, except its memory.
fn obstacle(
    state: &State,
    vm: &VmName,
    placed: &[&VmName],
    node: &HostName,
    capacity: &Capacity,
) -> Option<NoPlace> {
    if let Some((rule, nodes, true, _)) = state.node_rule(vm)
        && !nodes.contains_key(node)
    {
        return Some(NoPlace::Rule(rule));
    }
    let is_there = |other: &VmName| state.vms.get(other).is_some_and(|vm| vm.placement.is_on(node));
    let is_taken =
        |vms: &BTreeSet<VmName>| vms.iter().any(|other| !placed.contains(&other) && is_there(other));
    if let Some((rule, _)) = state.apart(vm).find(|(_, vms)| is_taken(vms)) {
        return Some(NoPlace::Rule(rule));
    }
    let (name, vm) = (vm, &state.vms[vm]);
    let uses = |port| {
        let mut users = state.vms.iter().filter(|(other, it)| *other != name && it.spec.ports.contains(port));
        users.any(|(other, _)| placed.contains(&other) || is_there(other))
    };
    if let Some(port) = vm.spec.ports.iter().find(|port| uses(*port)) {
        return Some(NoPlace::Feature(port.clone()));
    }
    if let Some(bridge) = vm.spec.bridges.difference(&capacity.bridges).next() {
        return Some(NoPlace::Bridge(bridge.clone()));
    }
    let host = capacity.host.as_ref().filter(|_| !Canary::FeaturesIgnored.is_on());
    // A machine without QEMU lacks all CPU flags, too.
    let is_flag = |feature: &&Feature| feature.as_str().starts_with("CPU flag");
    if let Some(feature) = host.and_then(|host| vm.spec.needs.difference(&host.features).min_by_key(is_flag))
    {
        return Some(NoPlace::Feature(feature.clone()));
    }
    vm.placement.failed.contains(node).then_some(NoPlace::Failed)
}
