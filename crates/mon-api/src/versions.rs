//! The builds that the processes of a cluster run.

use cairn_types::{Build, EntityKind, EntityName, HostName, Levels};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// A process that is connected to a monitor. Those that agree in all of this count as one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Process {
    /// Name in its certificate.
    pub name: EntityName,
    /// Host name of its machine, if it tells one.
    pub host: Option<HostName>,
    /// Its program and role.
    pub build: Build,
}

impl Process {
    /// Whether the cluster has started it: a daemon, a node agent, or the process of a VM.
    pub fn is_member(&self) -> bool {
        self.name.kind() != EntityKind::Client || self.build.role == Build::AGENT || self.vm().is_some()
    }

    /// Whether it must have the cluster's level. VMs need not: they are clients.
    pub fn is_daemon_or_agent(&self) -> bool {
        self.is_member() && self.vm().is_none()
    }

    /// Name of the VM that it runs.
    pub fn vm(&self) -> Option<&str> {
        self.build.vm().filter(|_| self.name.kind() == EntityKind::Client)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Process { name, host, build } = self;
        match (name.kind(), self.vm()) {
            (_, Some(vm)) => write!(f, "VM {vm} on {}", name.id()),
            (EntityKind::Client, _) if build.role == Build::AGENT => write!(f, "the agent of {}", name.id()),
            (EntityKind::Client, _) => {
                let article = if build.role == Build::CLIENT { "a process" } else { &build.role };
                write!(f, "{article} with the certificate of {name}")?;
                host.iter().try_for_each(|host| write!(f, " on {host}"))
            }
            _ => name.fmt(f),
        }
    }
}

/// What the leading monitor knows about builds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Versions {
    /// The levels that the cluster requires.
    pub levels: Levels,
    /// The processes that are connected to a monitor.
    pub processes: BTreeSet<Process>,
    /// Monitors, mgrs, OSDs that are up, and machines (`client.NODE`), of whose build nothing is known.
    pub silent: BTreeSet<EntityName>,
    /// Machines on which another program was installed since their agents started.
    pub replaced: BTreeSet<HostName>,
}
