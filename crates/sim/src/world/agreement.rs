//! The fast path must change nothing that a client, a replica or a disk can see.

use super::World;
use cairn_core::kit::Rng;
use cairn_osd::core::{Effect, PeerMessage};
use cairn_osd::message::{reply_frame, to_frame};
use cairn_wire::Lane;
use std::hash::{DefaultHasher, Hash, Hasher};

/// When OSDs may take the fast path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FastPath {
    /// Always, as in the daemon.
    On,
    /// Never.
    Off,
    /// For a random half of the events.
    Random,
}

/// Digests of a run. They must not depend on the [`FastPath`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trace {
    /// Of the times of all events and effects.
    pub times: u64,
    /// Of all replies, and all messages between OSDs in their general form.
    pub messages: u64,
    /// Of every byte on all disks at the end.
    pub disks: u64,
}

pub(super) struct Agreement {
    path: FastPath,
    rng: Rng,
    messages: Option<DefaultHasher>,
    fast_writes: u64,
}

impl Agreement {
    pub fn new(seed: u64) -> Agreement {
        let path = [FastPath::On, FastPath::On, FastPath::Random, FastPath::Off][seed as usize % 4];
        Agreement { path, rng: Rng::fork(seed, "short path"), messages: None, fast_writes: 0 }
    }

    /// Whether the next event may take the fast path.
    pub fn draw(&mut self) -> bool {
        self.path == FastPath::On || self.path == FastPath::Random && self.rng.permille(500)
    }

    pub fn see(&mut self, effect: &Effect) {
        let Some(hasher) = &mut self.messages else { return };
        let frame = match effect {
            Effect::Reply { reply, payload, .. } => reply_frame(reply, payload.clone()),
            Effect::Send { message: PeerMessage::Write { seq, header, data, coded }, .. } => {
                to_frame(PeerMessage::Pg {
                    seq: *seq,
                    pgid: header.pgid,
                    message: header.to_message(data.clone(), coded.as_deref()),
                })
            }
            Effect::Send { message, .. } => to_frame(message.clone()),
            Effect::PersistWrite(_) => return self.fast_writes += 1,
            _ => return,
        };
        frame.map(|frame| frame.to_bytes(Lane::Client, 0)).ok().hash(hasher);
    }
}

impl World {
    /// Runs with this use of the fast path. Returns the digests, and the number of writes that took it.
    pub fn run_traced(&mut self, path: FastPath) -> (Trace, u64) {
        (self.agreement.path, self.agreement.messages) = (path, Some(DefaultHasher::new()));
        self.run();
        let mut disks = DefaultHasher::new();
        self.osds.values().for_each(|node| node.disk.hash_content(&mut disks));
        let messages = self.agreement.messages.take().unwrap_or_default().finish();
        (Trace { times: self.log.digest(), messages, disks: disks.finish() }, self.agreement.fast_writes)
    }
}
