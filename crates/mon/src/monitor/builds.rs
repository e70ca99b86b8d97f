//! The builds of connected processes. Each monitor knows its own connections, and tells the leader.

use super::{Effect, Monitor, PeerMessage};
use crate::service::versions::versions;
use cairn_mon_api::message::level_of;
use cairn_mon_api::{Answer, Call, Process, Versions};
use cairn_paxos::{MonId, Steady};
use cairn_types::EntityKind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Shortest time between two lists to the leader. Commands connect all the time.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time after which an unchanged list is sent again, since one may be lost.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// What a monitor knows about builds. None of it is stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Builds {
    /// This monitor and its callers, each with its number of connections.
    own: BTreeMap<Process, usize>,
    /// The lists of other monitors, while this one leads. Monitors in them do not count: the leader's own
    /// connections show a restart sooner.
    others: BTreeMap<MonId, BTreeSet<Process>>,
    /// Time at which the current leader last got the list.
    sent_at: Option<Steady>,
    has_changed: bool,
}

impl Builds {
    pub fn connected(&mut self, process: Process) {
        let count = self.own.entry(process).or_default();
        *count += 1;
        self.has_changed |= *count == 1;
    }

    pub fn disconnected(&mut self, process: &Process) {
        let Some(count) = self.own.get_mut(process) else { return };
        *count -= 1;
        if *count == 0 {
            self.own.remove(process);
            self.has_changed = true;
        }
    }

    pub fn leader_changed(&mut self) {
        self.others.clear();
        self.sent_at = None;
    }

    /// Returns the process of a monitor. Of two connections with different builds, the older build counts.
    fn monitor(&self, name: &str) -> Option<&Process> {
        let is_it = |process: &&Process| process.name.kind() == EntityKind::Mon && process.name.id() == name;
        self.own.keys().filter(is_it).min_by_key(|process| process.build.level)
    }
}

impl Monitor {
    fn process_of(&self, mon: MonId) -> Option<&Process> {
        self.builds.monitor(self.state.as_ref()?.mon_map().name_of(mon)?)
    }

    /// The leader to send the list to, and when.
    pub(super) fn builds_due(&self) -> Option<(MonId, Steady)> {
        let leader = self.node.leader().filter(|leader| *leader != self.node.id())?;
        let interval = if self.builds.has_changed { INTERVAL_MIN } else { INTERVAL_MAX };
        Some((leader, self.builds.sent_at.map_or(self.now.steady, |at| at + interval)))
    }

    pub(super) fn send_builds(&mut self, out: &mut Vec<Effect>) {
        let Some((leader, _)) = self.builds_due().filter(|(_, at)| *at <= self.now.steady) else { return };
        (self.builds.sent_at, self.builds.has_changed) = (Some(self.now.steady), false);
        out.push(Effect::Send(leader, PeerMessage::Builds(self.builds.own.keys().cloned().collect())));
    }

    pub(super) fn take_builds(&mut self, from: MonId, mut processes: BTreeSet<Process>) {
        if self.lead.is_some() {
            processes.retain(|process| process.name.kind() != EntityKind::Mon);
            self.builds.others.insert(from, processes);
        }
    }

    /// Returns what the leader knows about builds.
    pub(super) fn versions(&self) -> Versions {
        let (Some(state), Some(lead)) = (&self.state, &self.lead) else { return Versions::default() };
        let responsive = self.node.responsive();
        let is_current = |(mon, _): &(&MonId, _)| responsive.contains(mon);
        let others = self.builds.others.iter().filter(is_current).flat_map(|(_, processes)| processes);
        versions(state, self.builds.own.keys().chain(others).cloned().collect(), lead.replaced(self.now))
    }

    /// Returns the answer to a call that the leader could not read.
    pub(super) fn too_new_for_leader(&self, call: &Call) -> Option<Answer> {
        let needed = level_of(call);
        let leader = self.node.leader()?;
        let Process { name, build, .. } = self.process_of(leader)?;
        (needed > build.level).then(|| Answer::too_new_for(name, build))
    }
}
