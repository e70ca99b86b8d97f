//! Which builds the cluster runs, and whether its level may rise.

use super::health::add;
use super::{ClusterState, Refusal};
use cairn_mon_api::{NodeInfo, Process, Versions};
use cairn_types::{Build, EntityKind, EntityName, Health, HealthCode, HostName, Level, Severity};
use std::collections::{BTreeMap, BTreeSet};

/// Processes that a refusal names.
const NAMED_MAX: usize = 10;

/// Compares the connected processes with those that the state has.
pub fn versions(state: &ClusterState, told: BTreeSet<Process>, replaced: BTreeSet<HostName>) -> Versions {
    let processes: BTreeSet<Process> = told.into_iter().map(|process| check_role(state, process)).collect();
    let is_known = |process: &&Process| process.is_daemon_or_agent();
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

/// Returns the machine whose certificate a client has.
fn machine_of<'a>(state: &'a ClusterState, process: &Process) -> Option<&'a NodeInfo> {
    let name: HostName =
        process.name.id().parse().ok().filter(|_| process.name.kind() == EntityKind::Client)?;
    state.services.nodes.nodes.get(&name)
}

/// A client tells its role itself. Only a machine is believed to be an agent or a VM, since those can hold up an
/// upgrade and raise a warning.
fn check_role(state: &ClusterState, mut process: Process) -> Process {
    if process.name.kind() == EntityKind::Client
        && process.is_member()
        && machine_of(state, &process).is_none()
    {
        process.build = process.build.as_role(Build::CLIENT);
    }
    process
}

/// Rejects a level that a daemon or an agent may lack. VMs are clients, which keep working.
pub fn may_raise(versions: &Versions, level: Level) -> Result<(), Refusal> {
    let is_old = |process: &&Process| process.is_daemon_or_agent() && process.build.level < level;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::nodes::tests::cluster;

    #[test]
    fn a_client_that_is_no_machine_holds_up_nothing_whatever_role_it_tells() {
        let process = |name: &str, build| Process { name: name.parse().expect("a name"), host: None, build };
        let new = Build { version: "0.2.0".to_owned(), level: Level::NEWEST, role: "mon".to_owned() };
        for role in [Build::AGENT.to_owned(), Build::vm_role(&"web")] {
            let told = [
                process("mon.a", new.clone()),
                process("client.guest", Build { level: Level::RELEASED, ..new.as_role(role) }),
            ];
            let versions =
                Versions { silent: BTreeSet::new(), ..versions(&cluster(), told.into(), BTreeSet::new()) };
            assert_eq!(may_raise(&versions, Level::NEWEST), Ok(()));
            let mut health = Health::default();
            check(&versions, &mut health);
            assert_eq!(health, Health::default());
        }
    }
}
