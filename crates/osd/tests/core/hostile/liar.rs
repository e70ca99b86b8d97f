//! Copies of OSDs and groups, taken from a healthy cluster, that receive changed messages.
//!
//! A changed message that a whole cluster must process takes milliseconds, and soon no OSD there trusts
//! another. A copy receives changed messages in the middle of its OSD's work, runs on for some events, and is
//! dropped.

use super::lone_group::LoneGroup;
use super::lone_osd::LoneOsd;
use super::{garble_greeting, garble_message, garble_request};
use crate::core::world::Node;
use bytes::Bytes;
use cairn_core::Now;
use cairn_core::kit::Rng;
use cairn_osd::core::{ConnId, Event, PeerMessage, Usage};
use cairn_types::{Epoch, OsdId, PgId};
use cairn_wire::Lane;
use cairn_wire::fuzzing::garble;
use cairn_wire::op::{NotifyAck, Op, OpKind, OpRequest};
use cairn_wire::{Payload, Segment};
use std::collections::{BTreeMap, VecDeque};

/// Number of recent events per OSD from which changed ones are made.
const HEARD_MAX: usize = 64;
/// One in this many events creates a copy.
const COPIED_OF: u64 = 4;
/// Limit of the payload for a request whose lengths were changed, bytes.
const PAYLOAD_MAX: u64 = 64 << 10;
/// First number for requests that no client has sent.
const FIRST_TID: u64 = 1 << 32;

/// Part of the system that receives changed messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Victim {
    /// One OSD, through `Osd::handle`.
    Osd,
    /// One of its groups, through `Pg::handle`.
    Group,
}

/// Event from outside, with the OSD that sent it.
#[derive(Clone)]
pub struct Heard {
    pub from: Option<OsdId>,
    pub event: Event,
}

/// Number of the last message of each link, by sender and lane.
pub type Links = BTreeMap<(OsdId, u8), u64>;

pub struct Liar {
    pub rng: Rng,
    victim: Victim,
    /// Number of changed messages so far.
    pub lies: u64,
    heard: BTreeMap<OsdId, (VecDeque<Heard>, Links)>,
    next_tid: u64,
}

impl Liar {
    pub fn new(seed: u64, victim: Victim) -> Liar {
        Liar { rng: Rng::new(seed), victim, lies: 0, heard: BTreeMap::new(), next_tid: FIRST_TID }
    }

    /// Records an event that is about to reach an OSD, and may test a copy of the OSD.
    pub fn meets(&mut self, node: &Node, (now, usage): (Now, Usage), osd: OsdId, now_comes: Heard) {
        let (heard, links) = self.heard.entry(osd).or_default();
        let is_from_outside = matches!(
            now_comes.event,
            Event::Peer { .. } | Event::ClientRequest { .. } | Event::NotifyAck { .. }
        );
        if !is_from_outside {
            return;
        }
        if heard.len() == HEARD_MAX {
            heard.pop_front();
        }
        heard.push_back(now_comes.clone());
        if self.rng.one_in(COPIED_OF) {
            let (heard, links) = (std::mem::take(heard), std::mem::take(links));
            match self.victim {
                Victim::Osd => {
                    LoneOsd::of(node, usage, now).into_iter().for_each(|osd| osd.live(self, &heard, &links));
                }
                Victim::Group => {
                    let pgid = pgid_of(&now_comes.event);
                    let group = pgid.and_then(|pgid| LoneGroup::of(node, pgid, now));
                    group.into_iter().for_each(|group| group.live(self, &heard));
                }
            }
            self.heard.insert(osd, (heard, links));
        }
        if let (Some(from), Event::Peer { message, .. }) = (now_comes.from, &now_comes.event)
            && let Some((seq, _, message)) = &super::general(message)
        {
            let (_, links) = self.heard.entry(osd).or_default();
            if *seq == 1 {
                // The link starts anew, on both lanes.
                links.retain(|(sender, _), _| *sender != from);
            }
            let last = links.entry((from, message.body.lane().number())).or_default();
            *last = (*last).max(*seq);
        }
    }

    /// Picks a recorded event, most often the last.
    pub fn pick<'a>(&mut self, heard: &'a VecDeque<Heard>) -> Option<&'a Heard> {
        if self.rng.one_in(3) { heard.back() } else { heard.get(self.rng.below(heard.len() as u64) as usize) }
    }

    /// Sets the epoch of a message, most often to the current one. Messages of past intervals are dropped,
    /// and those for a newer map hold up all later ones.
    pub fn date(&mut self, dated: &mut Epoch, epoch: Epoch) {
        if !self.rng.one_in(16) {
            *dated = epoch;
        }
    }

    /// Makes a changed event for an OSD with a map of this epoch.
    pub fn lie(&mut self, heard: &Heard, links: &mut Links, epoch: Epoch) -> Option<Event> {
        match &heard.event {
            Event::Peer { conn, message } => {
                let rng = &mut self.rng;
                let mut message = garble_message(rng, message).or_else(|| garble_greeting(rng, message))?;
                let numbered = match &mut message {
                    PeerMessage::Pg { seq, message, .. } => {
                        Some((seq, message.body.lane(), Some(&mut message.epoch)))
                    }
                    PeerMessage::Write { seq, header, .. } => {
                        Some((seq, Lane::Client, Some(&mut header.order.epoch)))
                    }
                    PeerMessage::Durable { seq, writes } => {
                        Some((seq, Lane::Client, writes.first_mut().map(|write| &mut write.epoch)))
                    }
                    _ => None,
                };
                if let (Some(from), Some((seq, lane, dated))) = (heard.from, numbered) {
                    // A message out of order closes the connection without being processed.
                    if !self.rng.one_in(64) {
                        let last = links.entry((from, lane.number())).or_default();
                        *last += 1;
                        *seq = *last;
                    }
                    dated.into_iter().for_each(|dated| self.date(dated, epoch));
                }
                Some(Event::Peer { conn: *conn, message })
            }
            Event::ClientRequest { conn, request, payload } => {
                let (request, payload) = self.lie_of_client(request, payload)?;
                Some(Event::ClientRequest { conn: *conn, request: Box::new(request), payload })
            }
            _ => None,
        }
    }

    fn lie_of_client(&mut self, request: &OpRequest, payload: &Payload) -> Option<(OpRequest, Payload)> {
        let rng = &mut self.rng;
        let mut changed = if rng.one_in(4) {
            garble_request(rng, request)?
        } else {
            // The other fields decide where the request goes and are checked first.
            let ops = garble(&request.ops, |bound| rng.below(bound))?;
            OpRequest { ops, ..request.clone() }
        };
        if !rng.one_in(4) {
            self.next_tid += 1;
            changed.request.tid = self.next_tid;
        }
        let lens = changed.ops.iter().map(|op| op.kind.segment_len());
        let promised = lens.fold(0, u64::saturating_add);
        if promised == payload.len() as u64 || promised > PAYLOAD_MAX || rng.one_in(16) {
            return Some((changed, payload.clone()));
        }
        // The payload must match the changed lengths. Otherwise only the lengths would be tested.
        let payload = payload_of(&changed.ops);
        Some((changed, payload))
    }

    pub fn acknowledgement(&mut self, conn: ConnId, ack: &NotifyAck) -> Option<Event> {
        let rng = &mut self.rng;
        let ack = if rng.one_in(2) { garble(ack, |bound| rng.below(bound))? } else { ack.clone() };
        Some(Event::NotifyAck { conn, ack })
    }
}

fn payload_of(ops: &[Op]) -> Payload {
    let mut payload = Payload::none();
    for op in ops.iter().filter(|op| op.kind.segment_len() > 0) {
        let offset = match op.kind {
            OpKind::Write { offset, .. } | OpKind::CompareExtent { offset, .. } => offset,
            _ => 0,
        };
        let bytes = Bytes::from(vec![7; op.kind.segment_len() as usize]);
        Segment::new(offset, bytes).into_iter().for_each(|segment| payload.push(segment));
    }
    payload
}

fn pgid_of(event: &Event) -> Option<PgId> {
    match event {
        Event::Peer { message, .. } => Some(super::general(message)?.1),
        Event::ClientRequest { request, .. } => Some(request.pg),
        _ => None,
    }
}
