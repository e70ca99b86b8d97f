//! Read lease requests and grants between OSDs. They do not travel over links: no bulk data is queued before
//! them, all groups that two OSDs share use one message, and a lost request is repeated.

use super::message::{Lease, PeerMessage};
use super::{ConnId, Effect, Osd};
use cairn_pg::{Body, Event as PgEvent, Message};
use cairn_types::{Epoch, PgId};
use cairn_wire::Lane;
use std::collections::BTreeMap;

/// Lease messages for one other OSD: the newest request and grant of each group.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseMail {
    requests: BTreeMap<PgId, (Epoch, u64)>,
    grants: BTreeMap<PgId, (Epoch, u64)>,
}

impl LeaseMail {
    /// Stores a message about leases. Returns false for any other message.
    pub fn take(&mut self, pgid: PgId, message: &Message) -> bool {
        match message.body {
            Body::LeaseRequest { seq } => self.requests.insert(pgid, (message.epoch, seq)),
            Body::LeaseGrant { seq } => self.grants.insert(pgid, (message.epoch, seq)),
            _ => return false,
        };
        true
    }

    /// Sends all stored messages at once.
    pub fn send(&mut self, conn: ConnId, out: &mut Vec<Effect>) {
        let list = |words: BTreeMap<PgId, (Epoch, u64)>| -> Vec<Lease> {
            words.into_iter().map(|(pgid, (epoch, seq))| Lease { pgid, epoch, seq }).collect()
        };
        let LeaseMail { requests, grants } = std::mem::take(self);
        if !requests.is_empty() || !grants.is_empty() {
            let message = PeerMessage::Leases { requests: list(requests), grants: list(grants) };
            out.push(Effect::Send { conn, lane: Lane::Control, message });
        }
    }
}

impl Osd {
    /// Delivers lease messages from another OSD. Groups that are absent here, or behind on maps, do not
    /// answer. The request is then repeated.
    pub(super) fn heard_of_leases(&mut self, conn: ConnId, requests: Vec<Lease>, grants: Vec<Lease>) {
        let Some(from) = self.peers.sender_of(self.now.steady, conn, &mut self.out) else { return };
        let requests = requests.into_iter().map(|lease| (lease, Body::LeaseRequest { seq: lease.seq }));
        let grants = grants.into_iter().map(|lease| (lease, Body::LeaseGrant { seq: lease.seq }));
        for (Lease { pgid, epoch, .. }, body) in requests.chain(grants) {
            if self.pgs.contains_key(&pgid) && !self.must_wait(pgid, epoch) {
                self.tell(pgid, PgEvent::Message { from, message: Message { epoch, body } });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::PoolId;

    #[test]
    fn all_groups_that_two_osds_share_ask_and_answer_in_one_message() {
        let mut mail = LeaseMail::default();
        for seed in 0..100 {
            let pgid = PgId { pool: PoolId(1), seed };
            for body in
                [Body::LeaseRequest { seq: 1 }, Body::LeaseGrant { seq: 2 }, Body::LeaseRequest { seq: 3 }]
            {
                assert!(mail.take(pgid, &Message { epoch: Epoch(1), body }));
            }
        }
        let mut out = Vec::new();
        mail.send(ConnId(1), &mut out);
        mail.send(ConnId(1), &mut out);
        let [Effect::Send { lane: Lane::Control, message, .. }] = &out[..] else { panic!("{out:?}") };
        let PeerMessage::Leases { requests, grants } = message else { panic!("{message:?}") };
        assert_eq!((requests.len(), grants.len()), (100, 100));
        assert!(requests.iter().all(|lease| lease.seq == 3), "the newest word of each");
    }
}
