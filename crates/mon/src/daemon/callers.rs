//! Connections of clients, OSDs and mgrs, with their unanswered calls and their subscriptions.

use super::access;
use super::inbox::{ConnId, Room};
use crate::monitor::Subscriber;
use cairn_mon_api::{
    Answer, CallTag, Publication,
    message::{MonAnswer, MonPublication, to_frame_at},
};
use cairn_net::{Connection, TrySendError};
use cairn_types::{Level, Rights};
use cairn_wire::{Frame, GoodbyeReason, Lane, Message};
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::oneshot;

/// Connections a monitor accepts, not counting those of other monitors. Each connection has at most one
/// subscription.
pub const MAX_CONNECTIONS: usize = crate::monitor::MAX_SUBSCRIBERS;

/// A call without an answer.
struct Waiting {
    from: ConnId,
    tag: CallTag,
    rights: Rights,
    /// Keeps the memory of the request reserved until it is answered.
    _room: Room,
}

/// Number of encoded publications to keep.
const RECENT_MAX: usize = 4;

/// The connections and their unanswered calls. The core limits the number of calls.
#[derive(Default)]
pub(super) struct Callers {
    connections: BTreeMap<ConnId, Connection>,
    calls: BTreeMap<CallTag, Waiting>,
    /// Calls of tasks in this process.
    local: BTreeMap<CallTag, oneshot::Sender<Answer>>,
    next_tag: u64,
    /// The most recent publications and their encoded frames, for subscribers of a level.
    recent: VecDeque<(Level, MonPublication, Option<Frame>)>,
}

impl Callers {
    /// Registers a connection.
    pub fn note(&mut self, id: ConnId, connection: &Connection) {
        self.connections.entry(id).or_insert_with(|| connection.clone());
    }

    /// Forgets a closed connection. Its pending calls may still take effect.
    pub fn forget(&mut self, id: ConnId) {
        self.connections.remove(&id);
    }

    /// Ends the connections of these peers, after they have got what is sent already.
    pub fn close_all(&mut self, is_meant: impl Fn(&Connection) -> bool) {
        let connections = self.connections.values();
        for connection in connections.filter(|connection| is_meant(connection)) {
            connection.close(GoodbyeReason::Done);
        }
    }

    /// Assigns an identifier to a call that is unique within this monitor.
    pub fn name_call(&mut self, from: ConnId, tag: CallTag, rights: Rights, room: Room) -> CallTag {
        let own = CallTag(self.next_tag);
        self.next_tag += 1;
        self.calls.insert(own, Waiting { from, tag, rights, _room: room });
        own
    }

    /// Like [`Callers::name_call`], for a call of a task in this process.
    pub fn name_local_call(&mut self, answer: oneshot::Sender<Answer>) -> CallTag {
        let own = CallTag(self.next_tag);
        self.next_tag += 1;
        self.local.insert(own, answer);
        own
    }

    pub fn answer(&mut self, own: CallTag, mut answer: Answer) {
        if let Some(task) = self.local.remove(&own) {
            let _ = task.send(answer);
        } else if let Some(Waiting { from, tag, rights, .. }) = self.calls.remove(&own) {
            if let Answer::Read(reading) = &mut answer {
                access::restrict(&rights, reading);
            }
            self.answer_to(from, tag, answer);
        }
    }

    /// Answers a call that was not handed to the core.
    pub fn answer_to(&self, id: ConnId, tag: CallTag, answer: Answer) {
        let Some(connection) = self.connections.get(&id) else { return };
        let answer = access::answer(&connection.peer().name, answer);
        send(connection, encode(connection.build().level, &MonAnswer { tag, answer }));
    }

    /// Sends new maps or settings to a subscriber. Many subscribers get the same publication, also one after
    /// another when they start together, so it is encoded only once.
    pub fn publish(&mut self, subscriber: Subscriber, publication: Publication) {
        let Some(connection) = self.connections.get(&ConnId(subscriber.0)) else { return };
        let publication = MonPublication(publication);
        let level = connection.build().level;
        let known = self.recent.iter().find(|(at, known, _)| *at == level && *known == publication);
        let frame = match known {
            Some((.., frame)) => frame.clone(),
            None => {
                let frame = encode(level, &publication);
                self.recent.truncate(RECENT_MAX - 1);
                self.recent.push_front((level, publication, frame.clone()));
                frame
            }
        };
        send(connection, frame);
    }
}

fn encode<M: Message>(level: Level, message: &M) -> Option<Frame> {
    to_frame_at(level, message)
        .inspect_err(|error| tracing::error!(%error, "cannot encode an answer or map"))
        .ok()
}

/// Sends a frame, or aborts the connection if it cannot accept the frame. The peer then reconnects and asks
/// again.
fn send(connection: &Connection, frame: Option<Frame>) {
    let sent = frame.map(|frame| connection.try_send(Lane::Control, frame));
    // A connection that is closing takes nothing more either.
    if !matches!(sent, Some(Ok(()) | Err(TrySendError::Never(_)))) {
        tracing::warn!(peer = %connection.peer().name, "a connection that does not take what it asked for is ended");
        connection.abort();
    }
}
