//! Which builds the cluster runs, and whether its level may rise.

use super::health::add;
use super::{ClusterState, Refusal};
use cairn_ha::Phase;
use cairn_mon_api::{Process, Versions};
use cairn_types::{Build, EntityKind, EntityName, Health, HealthCode, HostName, Level, Severity};
use std::collections::{BTreeMap, BTreeSet};

/// Processes that a refusal names.
const NAMED_MAX: usize = 10;

/// Compares the connected processes with those that the state has.
pub fn versions(
    state: &ClusterState,
    mut processes: BTreeSet<Process>,
    replaced: BTreeSet<HostName>,
) -> Versions {
    name_untold(state, &mut processes);
    let is_known = |process: &&Process| process.is_member() && process.vm().is_none();
    let known: BTreeSet<&EntityName> =
        processes.iter().filter(is_known).map(|process| &process.name).collect();
    let (map, mgrs) = (state.osd_map(), state.mgr_map());
    let mons = state.mon_map().peers().map(|(name, _)| (EntityKind::Mon, name));
    let mgrs = mgrs.active.iter().map(|(name, _)| name).chain(mgrs.standbys.keys());
    let agents = state.services.nodes.nodes.keys().map(|name| (EntityKind::Client, name.as_str()));
    let named = mons.chain(mgrs.map(|name| (EntityKind::Mgr, name.as_str()))).chain(agents);
    let osds = map.osds.iter().filter(|(_, info)| info.up).map(|(osd, _)| EntityName::from(*osd));
    let expected = named.filter_map(|(kind, id)| EntityName::new(kind, id).ok()).chain(osds);
    let silent = expected.filter(|name| !known.contains(name)).collect();
    Versions { levels: map.levels, processes, silent, replaced }
}

/// Gives roles to a machine's clients of the first level, which tell none. If it has one, then its agent and its VMs
/// that have not told another build are such clients.
fn name_untold(state: &ClusterState, processes: &mut BTreeSet<Process>) {
    let is_of_machine = |process: &&Process| {
        let node = process.name.id().parse().ok().and_then(|name| state.services.nodes.nodes.get(&name));
        process.name.kind() == EntityKind::Client && process.build == Build::untold() && node.is_some()
    };
    for untold in processes.iter().filter(is_of_machine).cloned().collect::<Vec<_>>() {
        let is_here = |node: &HostName| node.as_str() == untold.name.id();
        let vms = state.services.vms.ha.vms.iter().filter(|(_, vm)| {
            matches!(vm.placement.phase, Phase::Started | Phase::Migrate)
                && vm.placement.occupies().is_some_and(is_here)
        });
        let mut nodes = state.services.nodes.nodes.iter();
        let has_old_agent = nodes.any(|(name, node)| is_here(name) && node.version == untold.build.version);
        let agent = has_old_agent.then(|| Build::AGENT.to_owned());
        for role in vms.map(|(name, _)| Build::vm_role(name)).chain(agent) {
            if !processes.iter().any(|told| told.name == untold.name && told.build.role == role) {
                processes.remove(&untold);
                processes.insert(Process { build: untold.build.as_role(role), ..untold.clone() });
            }
        }
    }
}

/// Rejects a level that a daemon or an agent may lack. VMs are clients, which keep working.
pub fn may_raise(versions: &Versions, level: Level) -> Result<(), Refusal> {
    let is_old =
        |process: &&Process| process.is_member() && process.vm().is_none() && process.build.level < level;
    let old: BTreeSet<String> = versions.processes.iter().filter(is_old).map(ToString::to_string).collect();
    if !old.is_empty() {
        return Err(Refusal::StillOld { level, who: list(old.into_iter()) });
    }
    let name = |name: &EntityName| match name.kind() {
        EntityKind::Client => format!("the agent of {}", name.id()),
        _ => name.to_string(),
    };
    if !versions.silent.is_empty() {
        return Err(Refusal::BuildUnknown { level, who: list(versions.silent.iter().map(name)) });
    }
    if !versions.replaced.is_empty() {
        return Err(Refusal::ProgramReplaced { on: list(versions.replaced.iter().map(ToString::to_string)) });
    }
    Ok(())
}

fn list(names: impl ExactSizeIterator<Item = String>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = names.take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    if more > 0 { format!("{named} and {more} more") } else { named }
}

/// Reports processes that an upgrade has left behind.
pub fn check(versions: &Versions, health: &mut Health) {
    let mut builds: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for process in versions.processes.iter().filter(|process| process.is_member()) {
        builds.entry(&process.build.version).or_default().insert(process.to_string());
    }
    if builds.len() == 1 {
        builds.clear();
    }
    let summary = match builds.len() {
        0 => "another cairn is installed than runs".to_owned(),
        _ => format!("the cluster runs cairn {}", builds.keys().copied().collect::<Vec<_>>().join(" and ")),
    };
    let builds = builds.into_iter().map(|(version, who)| format!("{version}: {}", list(who.into_iter())));
    let replaced = versions.replaced.iter();
    let replaced = replaced
        .map(|node| format!("the program on {node} was replaced: run `systemctl reload cairn` there"));
    let step = "install the same cairn on all machines, and run `cairn upgrade`; `cairn versions` lists all processes";
    add(
        health,
        HealthCode::MixedVersions,
        Severity::Warning,
        summary,
        builds.chain(replaced).collect(),
        step,
    );
}
