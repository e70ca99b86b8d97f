//! A link: group messages from one incarnation of an OSD to one incarnation of another, in order and exactly
//! once.
//!
//! The sender numbers its messages by lane and keeps them until they are acknowledged. When a connection
//! breaks, messages in flight are lost. Over the next one the receiver first reports what it has, and the
//! sender resends the rest. A link ends with an incarnation of either side, or when the map marks the
//! receiver down: unreceived messages then belong to a past interval.

use crate::core::message::{PeerMessage, Received};
use crate::core::space::credit::{Price, Promises, Spending};
use crate::core::{Attempt, ConnId, Credit, Effect};
use cairn_core::Steady;
use cairn_types::{EntityAddr, Epoch};
use cairn_wire::Lane;
use std::collections::VecDeque;

/// Lanes that groups use.
const LANES: [Lane; 2] = [Lane::Client, Lane::Recovery];

impl Received {
    pub(in crate::core) fn of(&self, lane: Lane) -> u64 {
        if lane == Lane::Recovery { self.recovery } else { self.client }
    }

    pub(in crate::core) fn of_mut(&mut self, lane: Lane) -> &mut u64 {
        if lane == Lane::Recovery { &mut self.recovery } else { &mut self.client }
    }

    /// Number of messages received since `earlier`.
    pub(in crate::core) fn since(&self, earlier: &Received) -> u64 {
        (self.client - earlier.client) + (self.recovery - earlier.recovery)
    }
}

/// Incarnation of an OSD: its address, and the epoch since which it is up.
pub(in crate::core) type Incarnation = (EntityAddr, Epoch);

/// Returns whether `incarnation` is earlier than `other`. An OSD that was marked down and came up again without
/// a restart is still the same incarnation.
pub(in crate::core) fn is_before(incarnation: Incarnation, other: Incarnation) -> bool {
    incarnation.0.nonce != other.0.nonce && incarnation.1 < other.1
}

/// Unacknowledged messages of one lane. The first has the number after `acked`.
#[derive(Clone, Debug, Default)]
struct Outbox {
    acked: u64,
    messages: VecDeque<(PeerMessage, Price)>,
}

impl Outbox {
    /// Drops acknowledged messages. Returns false if the count is higher than what was sent or lower than
    /// before.
    fn acknowledge(&mut self, received: u64, room: &mut Spending) -> bool {
        let Some(count) = received.checked_sub(self.acked) else { return false };
        if count > self.messages.len() as u64 {
            return false;
        }
        self.messages.range(..count as usize).for_each(|(_, price)| room.acknowledged(*price));
        self.messages.drain(..count as usize);
        self.acked = received;
        true
    }
}

fn numbered(message: &PeerMessage, seq: u64) -> PeerMessage {
    match *message {
        PeerMessage::Write { ref header, ref data, ref coded, .. } => {
            PeerMessage::Write { seq, header: *header, data: data.clone(), coded: coded.clone() }
        }
        PeerMessage::Durable { ref writes, .. } => PeerMessage::Durable { seq, writes: writes.clone() },
        PeerMessage::Pg { pgid, ref message, .. } => PeerMessage::Pg { seq, pgid, message: message.clone() },
        PeerMessage::Shelf { ref message, .. } => PeerMessage::Shelf { seq, message: message.clone() },
        _ => unreachable!("links carry only messages of groups and shelves"),
    }
}

/// State of a link's connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Connection {
    /// Not connected; the next attempt is at this time.
    Idle(Steady),
    /// Being established.
    Connecting(Attempt),
    /// Established; the greeting is not answered yet.
    Greeting(ConnId),
    /// Ready for messages.
    Open(ConnId),
}

/// Sender's side of a link.
#[derive(Clone, Debug)]
pub(in crate::core) struct Sender {
    link: u64,
    pub connection: Connection,
    outboxes: [Outbox; LANES.len()],
    /// Credit at the receiver.
    pub room: Spending,
}

impl Sender {
    pub fn new(link: u64, now: Steady) -> Sender {
        let (outboxes, room) = Default::default();
        Sender { link, connection: Connection::Idle(now), outboxes, room }
    }

    /// Returns whether all messages were acknowledged.
    pub fn is_empty(&self) -> bool {
        self.outboxes.iter().all(|outbox| outbox.messages.is_empty())
    }

    /// Number of the oldest unacknowledged message on each lane.
    pub fn oldest_unacknowledged(&self) -> [Option<u64>; LANES.len()] {
        self.outboxes.each_ref().map(|outbox| (!outbox.messages.is_empty()).then_some(outbox.acked + 1))
    }

    /// Connection, if there is one.
    pub fn conn(&self) -> Option<ConnId> {
        match self.connection {
            Connection::Greeting(conn) | Connection::Open(conn) => Some(conn),
            Connection::Idle(_) | Connection::Connecting(_) => None,
        }
    }

    /// Connection, if it is ready for messages.
    pub fn open_conn(&self) -> Option<ConnId> {
        if let Connection::Open(conn) = self.connection { Some(conn) } else { None }
    }

    pub fn send(&mut self, message: PeerMessage, price: Price, out: &mut Vec<Effect>) {
        let lane = match &message {
            PeerMessage::Pg { message, .. } => message.body.lane(),
            PeerMessage::Shelf { message, .. } => message.lane(),
            _ => Lane::Client,
        };
        self.transmit(lane, &|seq| numbered(&message, seq), price, out).push_back((message, price));
    }

    /// Sends on the client lane. To make a large message twice costs less than to move and copy it.
    #[inline(always)]
    pub fn send_made(&mut self, make: impl Fn(u64) -> PeerMessage, price: Price, out: &mut Vec<Effect>) {
        self.transmit(Lane::Client, &make, price, out).push_back((make(0), price));
    }

    /// Sends the next message if the link is open. Returns the list that keeps it until it is acknowledged.
    #[inline(always)]
    fn transmit(
        &mut self,
        lane: Lane,
        make: &impl Fn(u64) -> PeerMessage,
        price: Price,
        out: &mut Vec<Effect>,
    ) -> &mut VecDeque<(PeerMessage, Price)> {
        self.room.sent(price);
        let outbox = &mut self.outboxes[usize::from(lane == Lane::Recovery)];
        if let Connection::Open(conn) = self.connection {
            out.push(Effect::Send {
                conn,
                lane,
                message: (*make)(outbox.acked + outbox.messages.len() as u64 + 1),
            });
        }
        &mut outbox.messages
    }

    pub fn greet(
        &mut self,
        conn: ConnId,
        (from, up_from): Incarnation,
        to: EntityAddr,
        out: &mut Vec<Effect>,
    ) {
        self.connection = Connection::Greeting(conn);
        let message = PeerMessage::Hello { link: self.link, from, up_from, to };
        out.push(Effect::Send { conn, lane: Lane::Control, message });
    }

    /// Handles the answer to the greeting: resends unreceived messages. Returns false if the other side's
    /// state of this link is invalid.
    pub fn welcomed(&mut self, conn: ConnId, received: Received, out: &mut Vec<Effect>) -> bool {
        if self.connection != Connection::Greeting(conn) || !self.acknowledged(received) {
            return false;
        }
        self.connection = Connection::Open(conn);
        for (lane, outbox) in LANES.into_iter().zip(&self.outboxes) {
            for (seq, (message, _)) in (outbox.acked + 1..).zip(&outbox.messages) {
                let message = numbered(message, seq);
                out.push(Effect::Send { conn, lane, message });
            }
        }
        true
    }

    /// Handles an acknowledgement. Returns false if it is invalid.
    pub fn acknowledged(&mut self, received: Received) -> bool {
        LANES
            .into_iter()
            .zip(&mut self.outboxes)
            .all(|(lane, outbox)| outbox.acknowledge(received.of(lane), &mut self.room))
    }

    /// Moves all unacknowledged messages to a new link, because the other side has forgotten this one.
    pub fn renew(&mut self, link: u64) {
        self.link = link;
        self.outboxes.iter_mut().for_each(|outbox| outbox.acked = 0);
        let messages = self.outboxes.iter().flat_map(|outbox| &outbox.messages);
        self.room = Spending::default();
        messages.for_each(|(_, price)| self.room.sent(*price));
    }
}

/// Receiver's side of a link.
#[derive(Clone, Debug)]
pub(in crate::core) struct Receiver {
    /// Incarnation that sends.
    pub from: Incarnation,
    pub link: u64,
    /// Connection that carries the link now.
    pub conn: Option<ConnId>,
    pub received: Received,
    acked: Received,
    /// Time at which to acknowledge.
    pub ack_at: Option<Steady>,
    /// Credit granted to the sender.
    pub room: Promises,
}

/// Place of a message in the order of its link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Arrival {
    /// The next one in order.
    Next,
    /// A duplicate.
    Again,
    /// Out of order: an earlier one is missing. A correct peer never does this.
    Gap,
}

impl Receiver {
    pub fn new(from: Incarnation, link: u64, conn: ConnId) -> Receiver {
        let (received, acked, room) = Default::default();
        Receiver { from, link, conn: Some(conn), received, acked, ack_at: None, room }
    }

    /// Answers a greeting.
    pub fn welcome(&mut self, conn: ConnId, credit: Credit, out: &mut Vec<Effect>) {
        self.conn = Some(conn);
        self.acked = self.received;
        self.ack_at = None;
        let message = PeerMessage::Welcome { received: self.received, credit };
        out.push(Effect::Send { conn, lane: Lane::Control, message });
    }

    pub fn judge(&self, lane: Lane, seq: u64) -> Arrival {
        let next = self.received.of(lane) + 1;
        match seq.cmp(&next) {
            std::cmp::Ordering::Less => Arrival::Again,
            std::cmp::Ordering::Equal => Arrival::Next,
            std::cmp::Ordering::Greater => Arrival::Gap,
        }
    }

    /// Counts a message as received. It is acknowledged together with later ones, or at once if this returns
    /// true.
    #[inline(always)]
    pub fn took(&mut self, (lane, price): (Lane, Price), ack_at: Steady, ack_every: u64) -> bool {
        *self.received.of_mut(lane) += 1;
        self.room.received(price);
        self.ack_at.get_or_insert(ack_at);
        self.received.since(&self.acked) >= ack_every || self.room.is_low()
    }

    /// Sends an acknowledgement with a credit announcement.
    pub fn acknowledge(&mut self, credit: Credit, out: &mut Vec<Effect>) {
        self.ack_at = None;
        if let Some(conn) = self.conn {
            self.acked = self.received;
            let message = PeerMessage::Ack { received: self.received, credit };
            out.push(Effect::Send { conn, lane: Lane::Control, message });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::Amount;
    use crate::core::space::fullness::FreeSpace;
    use cairn_pg::Body;
    use cairn_pg::Message;
    use cairn_types::PgId;
    use cairn_types::PoolId;

    const PG: PgId = PgId { pool: PoolId(1), seed: 0 };

    fn message(n: u64) -> Message {
        let version = cairn_pg::Version { epoch: Epoch(1), version: n };
        Message { epoch: Epoch(1), body: Body::RepOpReply { version } }
    }

    const LEFT: FreeSpace = {
        let all = Amount { data: 1 << 30, index: 1 << 30 };
        FreeSpace { at_most: all, at_least: all, with_reserve: all.index }
    };

    fn object() -> cairn_pg::ObjectKey {
        cairn_pg::ObjectKey::new(cairn_types::ObjectId {
            pool: PoolId(1),
            hash: 0,
            namespace: String::new(),
            key: String::new(),
            name: "a".into(),
            snap: cairn_types::SnapId::HEAD,
        })
    }

    fn sent(out: &mut Vec<Effect>) -> Vec<u64> {
        let seq = |effect| match effect {
            Effect::Send { message: PeerMessage::Pg { seq, .. }, .. } => Some(seq),
            _ => None,
        };
        out.drain(..).filter_map(seq).collect()
    }

    #[test]
    fn what_was_not_received_is_sent_again_over_the_next_connection() {
        let mut out = Vec::new();
        let addr = EntityAddr { socket: "10.0.0.1:1".parse().unwrap(), nonce: 1 };
        let mut sender = Sender::new(1, Steady(0));
        sender.send(PeerMessage::Pg { seq: 0, pgid: PG, message: message(1) }, Price::default(), &mut out);
        sender.greet(ConnId(1), (addr, Epoch(1)), addr, &mut out);
        sender.send(PeerMessage::Pg { seq: 0, pgid: PG, message: message(2) }, Price::default(), &mut out);
        assert_eq!(sent(&mut out), [], "nothing before the greeting is answered");
        assert!(sender.welcomed(ConnId(1), Received::default(), &mut out));
        sender.send(PeerMessage::Pg { seq: 0, pgid: PG, message: message(3) }, Price::default(), &mut out);
        assert_eq!(sent(&mut out), [1, 2, 3]);
        assert!(sender.acknowledged(Received { client: 1, recovery: 0 }));
        sender.greet(ConnId(2), (addr, Epoch(1)), addr, &mut out);
        assert!(sender.welcomed(ConnId(2), Received { client: 2, recovery: 0 }, &mut out));
        assert_eq!(sent(&mut out), [3]);
        assert!(!sender.acknowledged(Received { client: 4, recovery: 0 }), "more than was sent");
        assert!(!sender.acknowledged(Received { client: 1, recovery: 0 }), "less than before");
        sender.renew(2);
        sender.greet(ConnId(3), (addr, Epoch(1)), addr, &mut out);
        assert!(sender.welcomed(ConnId(3), Received::default(), &mut out));
        assert_eq!(sent(&mut out), [1], "the one that was left, over a new link");
    }

    #[test]
    fn a_receiver_takes_each_once_and_in_order() {
        let addr = EntityAddr { socket: "10.0.0.1:1".parse().unwrap(), nonce: 1 };
        let mut out = Vec::new();
        let mut receiver = Receiver::new((addr, Epoch(1)), 1, ConnId(1));
        assert_eq!(receiver.judge(Lane::Client, 1), Arrival::Next);
        // Low credit is announced at once.
        receiver.room.say(LEFT, Amount::ZERO, 1);
        assert!(!receiver.took((message(1).body.lane(), Price::default()), Steady(9_000), 2));
        assert_eq!(receiver.judge(Lane::Client, 1), Arrival::Again);
        assert_eq!(receiver.judge(Lane::Client, 3), Arrival::Gap);
        assert_eq!(receiver.judge(Lane::Recovery, 1), Arrival::Next, "lanes count by themselves");
        assert_eq!((receiver.ack_at, out.len()), (Some(Steady(9_000)), 0));
        let pull = Body::PullFailed { object: object(), need: Default::default() };
        let pull = Message { epoch: Epoch(1), body: pull };
        assert!(
            receiver.took((pull.body.lane(), Price::default()), Steady(12_000), 2),
            "the second one is acknowledged at once"
        );
        receiver.acknowledge(Credit::default(), &mut out);
        assert_eq!((receiver.ack_at, out.len()), (None, 1));
    }
}
