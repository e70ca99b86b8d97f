//! Messages of groups, which links number and resend.

use super::Peers;
use crate::core::network::link::{Arrival, Connection, Sender};
use crate::core::space::credit::Price;
use crate::core::{ConnId, Durable, Effect, PeerMessage};
use cairn_core::Steady;
use cairn_pg::{Body, Message};
use cairn_types::{OsdId, OsdMap, PgId};
use cairn_wire::Lane;

impl Peers {
    /// Sends a message to another copy of a group. Nothing is sent to an OSD that is down in the map, since
    /// its interval is over.
    pub fn send(
        &mut self,
        now: Steady,
        to: OsdId,
        pgid: PgId,
        message: Message,
        map: &OsdMap,
        out: &mut Vec<Effect>,
    ) {
        if let Body::RepOpReply { version } = message.body {
            return self.note_durable(to, Durable { pgid, epoch: message.epoch, version });
        }
        let Some(peer) = self.peer(now, to, map) else { return };
        if peer.leases.take(pgid, &message) {
            self.lease_mail.insert(to);
            return;
        }
        let price = Price::of(&message);
        self.send_numbered(now, to, (PeerMessage::Pg { seq: 0, pgid, message }, price), map, out);
    }

    /// Keeps a reply for [`Peers::tell_durable`]. It also stands for the earlier writes of its group.
    #[inline(always)]
    pub fn note_durable(&mut self, to: OsdId, write: Durable) {
        let mut recent = self.durable.iter_mut().rev().take(8);
        match recent.find(|(_, earlier)| earlier.pgid == write.pgid) {
            Some((same, earlier)) if (*same, earlier.epoch) == (to, write.epoch) => {
                earlier.version = earlier.version.max(write.version)
            }
            _ => self.durable.push((to, write)),
        }
    }

    /// Sends a message over the link, which gives it its number.
    pub fn send_numbered(
        &mut self,
        now: Steady,
        to: OsdId,
        (message, price): (PeerMessage, Price),
        map: &OsdMap,
        out: &mut Vec<Effect>,
    ) {
        self.use_link(now, to, map, out, |sender, out| sender.send(message, price, out));
    }

    /// The same for a message of the client lane that `make` returns with a number.
    #[inline(always)]
    pub fn send_made(
        &mut self,
        now: Steady,
        to: OsdId,
        price: Price,
        map: &OsdMap,
        out: &mut Vec<Effect>,
        make: impl Fn(u64) -> PeerMessage,
    ) {
        self.use_link(
            now,
            to,
            map,
            out,
            #[inline(always)]
            |sender, out| sender.send_made(make, price, out),
        );
    }

    #[inline(always)]
    fn use_link(
        &mut self,
        now: Steady,
        to: OsdId,
        map: &OsdMap,
        out: &mut Vec<Effect>,
        send: impl FnOnce(&mut Sender, &mut Vec<Effect>),
    ) {
        self.tell_durable(now, map, out);
        let peer = match self.peers.get_mut(&to) {
            None => self.peer(now, to, map),
            known => known,
        };
        let Some(peer) = peer else { return };
        send(&mut peer.sender, out);
        if matches!(peer.sender.connection, Connection::Idle(_)) {
            self.connect(now, out);
        }
    }

    /// Sends each primary one message with its writes that have become durable here.
    #[inline]
    pub fn tell_durable(&mut self, now: Steady, map: &OsdMap, out: &mut Vec<Effect>) {
        if !self.durable.is_empty() {
            self.send_durable(now, map, out);
        }
    }

    #[inline(never)]
    fn send_durable(&mut self, now: Steady, map: &OsdMap, out: &mut Vec<Effect>) {
        let mut all = std::mem::take(&mut self.durable);
        all.sort_by_key(|(to, _)| *to);
        for part in all.chunk_by(|a, b| a.0 == b.0).flat_map(|part| part.chunks(Durable::COUNT_MAX)) {
            let make =
                |seq| PeerMessage::Durable { seq, writes: part.iter().map(|(_, write)| *write).collect() };
            self.send_made(now, part[0].0, Price::default(), map, out, make);
        }
        all.clear();
        self.durable = all;
    }

    /// Counts a numbered message. Returns its sender if it is to be delivered. Unless it `may_come`, the connection is
    /// closed, and the peer resends the message later.
    #[inline(always)]
    pub fn receive_numbered(
        &mut self,
        now: Steady,
        conn: ConnId,
        (lane, seq, price): (Lane, u64, Price),
        may_come: bool,
        out: &mut Vec<Effect>,
    ) -> Option<OsdId> {
        let osd = self.sender_of(now, conn, out)?;
        let receiver = self.receivers.get_mut(&osd).filter(|receiver| receiver.conn == Some(conn))?;
        match receiver.judge(lane, seq) {
            Arrival::Next if may_come => {
                let ack_at = now.plus_ms(self.config.ack_delay_ms);
                if receiver.ack_at.is_none() {
                    self.acks.push_back((ack_at, osd));
                }
                if receiver.took((lane, price), ack_at, self.config.ack_every) {
                    self.to_hear.insert(osd);
                }
                return Some(osd);
            }
            Arrival::Again => {}
            Arrival::Next | Arrival::Gap => self.misbehaved(now, conn, out),
        }
        None
    }
}
