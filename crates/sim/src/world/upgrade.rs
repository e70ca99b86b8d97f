//! The end of an upgrade: all daemons are new, and the cluster still has the level of the last release.

use super::World;
use super::members::mon_name;
use cairn_mon::monitor::Event;
use cairn_mon_api::{ClusterCommand, Process, Request};
use cairn_types::{Build, EntityKind, EntityName, Level, Levels};

impl World {
    /// Tells a monitor the builds of all daemons, as their handshakes would. It raises no level without them.
    pub(super) fn tell_builds(&mut self, mon: u16) {
        if self.shape.level == Level::NEWEST {
            return;
        }
        let name = |kind, id: &str| EntityName::new(kind, id).expect("a name");
        let mut names = vec![name(EntityKind::Mgr, super::mgr::NAME)];
        for host in &self.shape.hosts {
            names.push(name(EntityKind::Mon, &mon_name(host.id)));
            names.extend(host.osds.iter().copied().map(EntityName::from));
        }
        for name in names {
            let build =
                Build { version: "new".to_owned(), level: Level::NEWEST, role: name.kind().to_string() };
            self.tell_mon(mon, Event::Connected(Process { name, host: None, build }));
        }
    }

    pub(super) fn finish_upgrade(&mut self) {
        let levels = Levels { cluster: Level::NEWEST, ..Levels::default() };
        self.demand(Request::Cluster(ClusterCommand::Raise(levels)));
    }

    /// Names what the operator has asked for, and the cluster lacks.
    pub(super) fn upgrade_unsettled(&self) -> Option<String> {
        let level = self.checks.newest_map()?.levels.cluster;
        let is_asked = self.faults.contains_key(crate::plan::UPGRADE);
        (is_asked && level < Level::NEWEST).then(|| format!("the cluster still has level {level}"))
    }
}
