//! Which builds a cluster runs, and what is left of an upgrade.

use super::session::Session;
use super::table::columns;
use cairn_mon_api::{NodeMap, Process, TreeNode, Versions};
use cairn_types::{Build, EntityKind, EntityName, HostName, Level};
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::LazyLock;

/// The builds of a cluster's processes, and where they run.
pub struct Listing {
    /// What the processes have told.
    pub versions: Versions,
    /// The version of each machine's agent. A cluster of `cairn up` has no machines.
    machines: BTreeMap<HostName, String>,
    osd_tree: Vec<TreeNode>,
}

/// Reads the builds of all processes, without this one, and without the second session that each mgr has as a client.
pub async fn read(session: &Session) -> anyhow::Result<Listing> {
    let mut versions = session.mon.versions().await?;
    let own =
        Process { name: session.name.clone(), host: cairn_net::host_name(), build: cairn_net::own_build() };
    let is_mgr = |process: &Process| !process.is_member() && process.build.role == EntityKind::Mgr.as_str();
    versions.processes.retain(|process| *process != own && !is_mgr(process));
    let machines = agent_versions(&session.mon.nodes().await?);
    Ok(Listing { versions, machines, osd_tree: session.mon.osd_tree().await? })
}

/// The version that this program has announced.
pub fn own_version() -> &'static str {
    static OWN: LazyLock<String> = LazyLock::new(|| cairn_net::own_build().version);
    &OWN
}

fn agent_versions(nodes: &NodeMap) -> BTreeMap<HostName, String> {
    nodes
        .nodes
        .iter()
        .filter(|(_, node)| !node.is_local())
        .map(|(name, node)| (name.clone(), node.version.clone()))
        .collect()
}

fn role(process: &Process) -> &str {
    match process.name.kind() {
        EntityKind::Client => &process.build.role,
        kind => kind.as_str(),
    }
}

impl Listing {
    /// The machine of a daemon, an agent or a VM, as `cairn node ls` names it.
    fn machine_of(&self, name: &EntityName) -> Option<&HostName> {
        let machine = match name.osd_id() {
            Some(osd) => {
                let at = self.osd_tree.iter().position(|item| item.id == osd.0)?;
                let parent = self.osd_tree[..at].iter().rfind(|item| item.depth < self.osd_tree[at].depth)?;
                parent.name.as_str()
            }
            None => name.id(),
        };
        self.machines.get_key_value(&machine.parse::<HostName>().ok()?).map(|(name, _)| name)
    }

    /// Other clients can run anywhere, so they keep the host name that they tell.
    fn host_of<'a>(&'a self, process: &'a Process) -> Option<&'a HostName> {
        self.machine_of(&process.name).filter(|_| process.is_member()).or(process.host.as_ref())
    }

    /// How the daemons come to run this build.
    pub fn how_to_restart(&self) -> &'static str {
        if self.machines.is_empty() {
            "run `cairn down`, and `cairn up` with the new program"
        } else if self.machines.values().all(|version| version == own_version()) {
            "run `cairn upgrade`"
        } else {
            "install the same cairn on all machines, and run `cairn upgrade`"
        }
    }

    /// What is left of an upgrade to this build.
    pub fn next_step(&self) -> Option<&'static str> {
        let other =
            || self.versions.processes.iter().filter(|process| process.build.version != own_version());
        if other().any(Process::is_daemon_or_agent) {
            Some(self.how_to_restart())
        } else if self.versions.levels.cluster < Level::NEWEST {
            Some(
                "run `cairn upgrade finish`. It raises the level; after that, no older release can run the cluster",
            )
        } else {
            other()
                .any(Process::is_member)
                .then_some("migrate the VMs of another build, or stop and start them")
        }
    }

    /// The same as [`Listing::text`], for programs.
    pub fn document(&self) -> serde_json::Value {
        let versions = &self.versions;
        let process = |process: &Process| {
            let Process { name, build: Build { version, level, .. }, .. } = process;
            let host = self.host_of(process);
            json!({"name": name, "role": role(process), "host": host, "version": version, "level": level})
        };
        json!({
            "level": versions.levels.cluster,
            "client_level": versions.levels.clients,
            "program": {"version": own_version(), "level": Level::NEWEST},
            "processes": versions.processes.iter().map(process).collect::<Vec<_>>(),
            "unknown": versions.silent,
            "replaced": versions.replaced,
            "lists_all_clients": true,
        })
    }

    /// The table for people.
    pub fn text(&self) -> String {
        let versions = &self.versions;
        let known = versions.processes.iter().map(|process| {
            let Process { name, build, .. } = process;
            let host = self.host_of(process).map_or("-", HostName::as_str);
            [&name.to_string(), role(process), host, &build.version, &build.level.to_string()]
                .map(str::to_owned)
        });
        let silent = versions.silent.iter().map(|name| {
            let role = if name.kind() == EntityKind::Client { Build::AGENT } else { name.kind().as_str() };
            let host = self.machine_of(name).map_or("-", HostName::as_str);
            [&name.to_string(), role, host, "no answer", "-"].map(str::to_owned)
        });
        let mut text = columns(["NAME", "ROLE", "HOST", "VERSION", ">LEVEL"], known.chain(silent));
        let (levels, own) = (versions.levels, own_version());
        let _ = writeln!(
            text,
            "\nThe cluster has level {}. Clients need level {}.",
            levels.cluster,
            levels.clients.max(Level::OLDEST_RUNNING)
        );
        let _ = writeln!(text, "This program is {own}, with level {}.", Level::NEWEST);
        for node in &versions.replaced {
            let _ = writeln!(text, "The program on {node} was replaced: run `systemctl reload cairn` there.");
        }
        if let Some(step) = self.next_step() {
            let _ = writeln!(text, "Next: {step}.");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::Weight;

    const OLD: &str = "0.3.0";

    /// A cluster of the last release whose machines n1, n2 and so on have these agents. Each process is old, and tells the host
    /// name `debian`.
    fn listing(agents: &[&str], processes: &[(&str, &str)]) -> Listing {
        let process = |(name, role): &(&str, &str)| Process {
            name: name.parse().unwrap(),
            host: "debian".parse().ok(),
            build: Build { version: OLD.to_owned(), level: Level::RELEASED, role: (*role).to_owned() },
        };
        let item = |(id, depth, name, kind): (_, _, &str, &str)| TreeNode {
            id,
            depth,
            name: name.into(),
            kind: kind.into(),
            class: None,
            weight: Weight::ONE,
            same_disk: Vec::new(),
            log_disk: None,
        };
        let machine = |(n, version): (u8, &&str)| (format!("n{n}").parse().unwrap(), (*version).to_owned());
        Listing {
            versions: Versions { processes: processes.iter().map(process).collect(), ..Versions::default() },
            machines: (1..).zip(agents).map(machine).collect(),
            osd_tree: [(-2, 1, "n2", "host"), (0, 2, "osd.0", "osd"), (1, 2, "osd.1", "osd")]
                .map(item)
                .into(),
        }
    }

    #[test]
    fn hosts_have_the_names_of_the_clusters_machines() {
        for (name, role, host) in [
            ("mon.n1", "mon", "n1"),
            ("osd.1", "osd", "n2"),
            ("client.n2", "vm web", "n2"),
            ("client.n2", "gateway", "debian"),
            ("mon.a", "mon", "debian"),
        ] {
            assert_eq!(
                listing(&[OLD; 2], &[(name, role)]).document()["processes"][0]["host"],
                host,
                "{name}"
            );
        }
        let mut silent = listing(&[OLD; 2], &[]);
        silent.versions.silent.insert("osd.0".parse().unwrap());
        assert!(silent.text().lines().any(|line| line.contains(" n2 ") && line.contains("no answer")));
    }

    #[test]
    fn the_next_step_fits_the_cluster() {
        let (new, mon) = (own_version(), [("mon.n1", "mon")]);
        assert!(listing(&[], &mon).next_step().unwrap().starts_with("run `cairn down`"));
        assert!(listing(&[new, OLD], &mon).next_step().unwrap().starts_with("install"));
        assert_eq!(listing(&[new], &mon).next_step(), Some("run `cairn upgrade`"));

        let mut with_old_vm = listing(&[new], &[("client.n1", "vm web")]);
        assert!(with_old_vm.next_step().unwrap().starts_with("run `cairn upgrade finish`"));
        with_old_vm.versions.levels.cluster = Level::NEWEST;
        assert!(with_old_vm.next_step().unwrap().starts_with("migrate"));
        with_old_vm.versions.processes.clear();
        assert_eq!(with_old_vm.next_step(), None);
    }
}
