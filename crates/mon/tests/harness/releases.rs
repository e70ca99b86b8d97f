//! Monitors of different releases in the simulated world.

use super::World;
use cairn_mon::message::MonPeer;
use cairn_mon::monitor::{Event, PeerMessage, Save, WriteBatch, level_of_payload};
use cairn_mon_api::Process;
use cairn_mon_api::message::{from_frame, to_frame_at};
use cairn_paxos::{Command, MonId, Proposal, Record, Request};
use cairn_types::{Build, Level};

fn process(name: &str, level: Level) -> Process {
    let build = Build { version: format!("0.{level}.0"), level, role: "daemon".to_owned() };
    Process { name: name.parse().expect("a name"), host: None, build }
}

impl World {
    /// Connects a process to a monitor, until that ends.
    pub fn connect(&mut self, to: MonId, name: &str, level: Level) {
        self.handle(to, Event::Connected(process(name, level)));
    }

    fn process_of(&self, id: MonId) -> Option<Process> {
        let host = self.hosts.get(&id).filter(|host| host.monitor.is_some())?;
        Some(process(&format!("mon.{}", char::from(b'a' + id.0 as u8)), host.level?))
    }

    /// Tells the others that a monitor has started, and it of all that run.
    pub(super) fn introduce(&mut self, id: MonId) {
        for other in self.hosts.keys().copied().collect::<Vec<_>>() {
            for (to, of) in [(other, id), (id, other)].into_iter().take(1 + usize::from(other != id)) {
                if let Some(process) = self.process_of(of) {
                    self.handle(to, Event::Connected(process));
                }
            }
        }
    }

    /// Tells the others that a monitor is about to end.
    pub(super) fn take_leave(&mut self, id: MonId) {
        let Some(process) = self.process_of(id) else { return };
        for other in self.hosts.keys().copied().filter(|other| *other != id).collect::<Vec<_>>() {
            self.handle(other, Event::Disconnected(process.clone()));
        }
    }

    pub(super) fn level_of_program(&self, id: MonId) -> Level {
        self.hosts.get(&id).and_then(|host| host.level).unwrap_or(Level::NEWEST)
    }

    /// Returns a message as a monitor reads it. `None` if it cannot be sent to that release.
    pub(super) fn as_read_by(&self, to: MonId, from: MonId, message: PeerMessage) -> Option<PeerMessage> {
        let level = self.hosts.get(&to).and_then(|host| host.level);
        let Some(level) = level.filter(|level| *level < Level::NEWEST) else { return Some(message) };
        let frame = to_frame_at(level, &MonPeer { from, message }).ok()?;
        Some(from_frame::<MonPeer>(&frame).expect("what is sent is read").message)
    }

    /// Notes the level of what a monitor writes. An old monitor, now or after going back, would stop at a newer one.
    pub(super) fn check_levels(&mut self, id: MonId, batch: &WriteBatch, save: Option<&Save>) {
        if self.hosts[&id].level.is_none() {
            return;
        }
        let entries = batch.records.iter().filter_map(|record| match record {
            Record::Accept(accepted) => match &accepted.command {
                Command::Proposal(Proposal { request: Request::App(entry), .. }) => Some(entry.clone()),
                _ => None,
            },
            _ => None,
        });
        let states =
            batch.checkpoint.clone().into_iter().chain(save.map(Save::encode)).map(|saved| saved.state);
        let levels = entries.chain(states).map(|payload| level_of_payload(payload.as_slice()));
        self.written = levels.fold(self.written, Level::max);
        let written = self.written;
        if let Some((level, old)) = self.hosts.iter().filter_map(|(id, host)| Some((host.level?, *id))).min()
        {
            self.check.must(written <= level, || format!("level {written} was written, but {old} is old"));
        }
    }
}
