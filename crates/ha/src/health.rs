//! What is wrong with VMs, and what speaks against stopping a machine.
//!
//! Both take a state that went through [`Manager::observe`](crate::manager::Manager::observe), and the machines if the
//! leader knows them. If [`problems`] and [`without_storage`] find none, every VM that restarts runs again after the
//! loss of any one machine.

use crate::placement::{Planner, after_relocations, restart_in_place, whatif};
use crate::{Canary, Halt, Leave, Machines, NoPlace, Phase, Restart, State, Vm, VmName};
use cairn_types::{HealthCode, HostName, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// A VM that has not run for so long is down. Most starts take less.
const DOWN_AFTER_MS: u64 = 15_000;
const UNCHECKED: &str =
    "the failover of VMs is not checked yet: the leading monitor has not heard all machines";
const NETWORK_STEP: &str = "check the bridge, its cable and the firewall of that machine";

/// One line of a health check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The check.
    pub code: HealthCode,
    /// What is wrong.
    pub what: String,
    /// What to do about it.
    pub next_step: String,
}

/// Returns all that is wrong with VMs.
pub fn problems(state: &State, machines: Option<&Machines>, now: Timestamp) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut add = |code, what, next_step| found.push(Problem { code, what, next_step });
    for (name, vm) in &state.vms {
        check_vm(name, vm, now, &mut add);
    }
    let Some(machines) = machines else {
        if placed(state).next().is_some() {
            add(HealthCode::VmUnprotected, UNCHECKED.into(), "wait a few seconds".into());
        }
        return found;
    };
    // A relocation may end between the loss of a machine and the failover.
    let after = after_relocations(state, machines);
    let mut all =
        [state].into_iter().chain(&after).flat_map(|state| stranded(state, machines)).collect::<Vec<_>>();
    let mut named = BTreeSet::new();
    all.retain(|(_, name, _)| named.insert(name.clone()));
    for (node, name, why) in all {
        let what = format!("VM {name} has no other place if {node} fails: it {why}");
        add(HealthCode::VmUnprotected, what, remedy(&name, &state.vms[&name], &why));
    }
    // While a room is lost, so would be the quorum with the other.
    let rooms: BTreeSet<&HostName> = machines.keys().filter_map(|node| state.sites.rooms.get(node)).collect();
    for room in rooms.iter().filter(|_| rooms.len() > 1) {
        for (name, why) in stranded_without(state, machines, room).filter(|(name, _)| !named.contains(name)) {
            let what = format!("VM {name} has no other place if room {room} fails: it {why}");
            add(HealthCode::VmUnprotected, what, remedy(&name, &state.vms[&name], &why));
        }
    }
    for (name, vm, node) in placed(state).filter(|(_, vm, _)| vm.placement.phase == Phase::Relocate) {
        if let Some(to) = vm.placement.why.returns_to()
            && let Err(why) = restart_in_place(state, machines, name)
        {
            let what =
                format!("VM {name} is restarted on {to}, and cannot start on {node} if that fails: it {why}");
            add(HealthCode::VmUnprotected, what, remedy(name, vm, &why));
        }
    }
    let used: BTreeSet<&String> = placed(state).flat_map(|(_, vm, _)| &vm.spec.bridges).collect();
    let told: BTreeSet<_> =
        placed(state).map(|(_, vm, node)| (node, vm.placement.status.network.as_ref())).collect();
    for (node, capacity) in machines {
        for (bridge, fault) in capacity.host.iter().flat_map(|host| &host.bridge_faults) {
            if used.contains(bridge) && !told.contains(&(node, Some(fault))) {
                add(HealthCode::VmNetwork, format!("{node}: {fault}"), NETWORK_STEP.into());
            }
        }
    }
    found
}

/// Returns the VMs that could not restart after the loss of their machine because the cluster needs that machine.
/// `obstacle` gives what such a loss would do to a VM's disks or to the quorum, and the next step.
pub fn without_storage(
    state: &State,
    obstacle: impl Fn(&HostName, &Vm) -> Option<(String, String)>,
) -> Vec<Problem> {
    let protected = placed(state).filter(|(_, vm, _)| vm.spec.restart == Restart::Always);
    let problem = |(name, vm, node): (&VmName, &Vm, &HostName)| {
        let (why, next_step) = obstacle(node, vm)?;
        let what = format!("VM {name} cannot restart if {node} fails: {why}");
        Some(Problem { code: HealthCode::VmUnprotected, what, next_step })
    };
    protected.filter_map(problem).collect()
}

fn check_vm(name: &VmName, vm: &Vm, now: Timestamp, add: &mut impl FnMut(HealthCode, String, String)) {
    let placement = &vm.placement;
    let is_late = now.since_ms(placement.since) >= DOWN_AFTER_MS;
    let code = match placement.phase {
        Phase::Error => Some(HealthCode::VmDown),
        Phase::Starting | Phase::Recovery if is_late => Some(HealthCode::VmDown),
        Phase::Recovery if placement.waits_for.is_some() => Some(HealthCode::VmUnprotected),
        _ => None,
    };
    if let Some(code) = code {
        let step = remedy(name, vm, placement.waits_for.as_ref().unwrap_or(&NoPlace::Failed));
        return add(code, format!("VM {name}: {}", vm.describe()), step);
    }
    let (Some(node), status) = (placement.occupies(), &placement.status) else { return };
    // A pause is wanted, and a silent machine is back or lost within a lease.
    let halt = status.halt.filter(|halt| !matches!(halt, Halt::Paused | Halt::MachineSilent));
    if let Some(halt) = halt.filter(|_| !Canary::HaltIgnored.is_on()) {
        add(
            HealthCode::VmHalted,
            format!("VM {name} on {node} {}: {halt}", halt.effect()),
            halt.next_step(name),
        );
    }
    if let Some(fault) = &status.network {
        let step = format!("{NETWORK_STEP}; `cairn vm migrate {name}` moves the VM away");
        add(HealthCode::VmNetwork, format!("VM {name} on {node}: {fault}"), step);
    }
    if let Some(fault) = status.service.as_ref().filter(|_| status.halt.is_none()) {
        let step = format!("look at the service in the guest, as with `cairn vm console {name}`");
        add(HealthCode::VmService, format!("VM {name} on {node}: {fault}"), step);
    }
    if status.is_emulated {
        let step = format!(
            "enable virtualization in the firmware of {node} and check /dev/kvm, then restart the VM"
        );
        add(HealthCode::VmEmulated, format!("VM {name} is emulated and slow: {node} has no KVM"), step);
    }
}

fn remedy(vm: &VmName, Vm { spec, .. }: &Vm, why: &NoPlace) -> String {
    match why {
        NoPlace::NoMachine => "switch a machine on, end its maintenance, or add one".into(),
        NoPlace::Rule(rule) => {
            format!("add a machine that rule {rule} allows, or change the rule: `cairn rule ls`")
        }
        NoPlace::Bridge(bridge) => format!("create bridge {bridge} on more machines"),
        NoPlace::Feature(port) if spec.ports.contains(port) => "forward another port for each VM".into(),
        NoPlace::Feature(feature) => format!("provide {feature} on more machines"),
        NoPlace::Memory(_) => "add memory or a machine, or stop or shrink VMs".into(),
        NoPlace::Flawed((node, _)) => format!("repair {node}, or add a machine"),
        NoPlace::Maintenance(node) => format!("`cairn node maintenance off {node}` ends the maintenance"),
        NoPlace::Shutdown => "switch the machines off, or run `cairn cluster shutdown --cancel`".into(),
        NoPlace::Pool(_) => "repair the pool first; the VM starts by itself".into(),
        NoPlace::Failed | NoPlace::Leaving(_) | NoPlace::Pause | NoPlace::Image(_) => {
            format!("`cairn vm why {vm}` shows what happened; `cairn vm start {vm}` tries again")
        }
    }
}

/// The VMs that are to run and have a machine, unless it is lost already.
fn placed(state: &State) -> impl Iterator<Item = (&VmName, &Vm, &HostName)> {
    let alive = state.vms.iter().filter(|(_, vm)| vm.is_wanted() && !is_lost(vm));
    alive.filter_map(|(name, vm)| Some((name, vm, vm.placement.occupies()?)))
}

fn is_lost(vm: &Vm) -> bool {
    vm.placement.status.halt == Some(Halt::MachineLost)
}

/// The VMs that would not run as they do now after the loss of their machine.
fn stranded(state: &State, machines: &Machines) -> impl Iterator<Item = (HostName, VmName, NoPlace)> {
    let plans = Planner::new(state, machines).all().into_iter();
    let all =
        plans.flat_map(|(node, plan)| plan.into_iter().map(move |(vm, place)| (node.clone(), vm, place)));
    all.filter(|(_, vm, _)| !is_lost(&state.vms[vm]))
        .filter_map(|(node, vm, place)| Some((node, vm, place.err()?)))
}

fn stranded_without(
    state: &State,
    machines: &Machines,
    room: &HostName,
) -> impl Iterator<Item = (VmName, NoPlace)> {
    let plan = whatif(state, machines, room).into_iter().filter(|(vm, _)| !is_lost(&state.vms[vm]));
    plan.filter_map(|(vm, place)| Some((vm, place.err()?)))
}

/// Returns what VMs would suffer if all machines of a room were switched off now.
pub fn room_stop_risks(state: &State, machines: Option<&Machines>, room: &HostName) -> Vec<String> {
    let mut there = placed(state).filter(|(.., node)| state.sites.is_at(node, room));
    let Some(machines) = machines else { return Vec::from_iter(there.next().map(|_| UNCHECKED.into())) };
    let stranded = stranded_without(state, machines, room).map(|(vm, why)| no_other_place(&vm, &why));
    let unprotected = there.filter(|(_, vm, _)| vm.spec.restart == Restart::Never);
    stranded.chain(unprotected.map(|(vm, _, node)| not_restarted(vm, node))).collect()
}

/// Returns what VMs would suffer if a machine were shut down or switched off now. Machines without a risk are left out.
pub fn stop_risks(state: &State, machines: Option<&Machines>) -> BTreeMap<HostName, Vec<String>> {
    let mut risks: BTreeMap<HostName, Vec<String>> = BTreeMap::new();
    if Canary::StopIgnoresVms.is_on() {
        return risks;
    }
    let Some(machines) = machines else {
        return placed(state).map(|(.., node)| (node.clone(), vec![UNCHECKED.into()])).collect();
    };
    let mut add = |node: &HostName, risk| risks.entry(node.clone()).or_default().push(risk);
    for (node, name, why) in stranded(state, machines) {
        add(&node, no_other_place(&name, &why));
    }
    let mut under_way = None;
    for (name, vm, node) in placed(state) {
        let stops = !machines.contains_key(node) && state.way_to_leave(name) == Leave::Stop;
        if stops || matches!(vm.placement.phase, Phase::Migrate | Phase::Relocate) {
            add(node, format!("VM {name} is still leaving it"));
            under_way = Some((name, node));
        } else if vm.spec.restart == Restart::Never {
            add(node, not_restarted(name, node));
        } else if vm.placement.status.halt == Some(Halt::MachineSilent) {
            under_way = Some((name, node));
        }
    }
    // The plans do not know where it ends up.
    if let Some((name, from)) = under_way {
        for node in machines.keys().filter(|node| *node != from) {
            add(node, format!("VM {name} may need it to leave {from}: ask again when it has a place"));
        }
    }
    risks
}

fn no_other_place(vm: &VmName, why: &NoPlace) -> String {
    format!("VM {vm} has no other place: it {why}")
}

fn not_restarted(vm: &VmName, node: &HostName) -> String {
    format!("VM {vm} is not restarted elsewhere: `cairn node maintenance on {node}` moves it")
}
