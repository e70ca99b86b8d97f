//! Blocks that the devices of all copies fail to read.
//!
//! Each copy counts such an object as missing when it is asked for it. But recovery has nothing to add, and would have to
//! drop bytes that may be readable again later. So the copies are compared at once, and then *reinstate* the object.
//! Operations that need the blocks fail, and all others are served.

use crate::message::Body;
use crate::missed::REVERT_LEVEL;
use crate::missing::MissingSet;
use crate::recovery::Moving;
use crate::scrub::CopyState;
use crate::version::Version;
use crate::{Draft, Pg, State};
use cairn_core::Steady;
use cairn_types::{ObjectKey, OsdId, subtract};
use std::collections::{BTreeMap, BTreeSet};

/// Time for which a failed read does not lead to the other copies again, milliseconds.
const QUIET_MS: u64 = 30_000;

/// Objects with such blocks, in one interval.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unreadable {
    /// Objects whose copies are to be compared. Until then they are not reported as unfound.
    pub to_check: BTreeSet<ObjectKey>,
    /// Objects that a backfill could not send. It would fail again and again if they were reinstated.
    pub unsent: BTreeSet<ObjectKey>,
    quiet_until: BTreeMap<ObjectKey, Steady>,
}

impl Pg {
    /// Has the copies of an object compared that no copy could send, if they all may have it.
    pub(crate) fn suspect_read_errors(&mut self, object: &ObjectKey, need: Version) {
        let may_have =
            |missing: &MissingSet| missing.get(object).is_some_and(|item| item.may_be_damaged(need));
        let mut peers = self.peering.peers.values().filter(|peer| peer.last_backfill.covers(object));
        // A replica that is down may be able to read the blocks.
        let is_complete = self.map.as_ref().is_some_and(|map| map.acting.len() >= map.size);
        if self.level >= REVERT_LEVEL
            && is_complete
            && may_have(&self.missing)
            && peers.all(|peer| may_have(&peer.missing))
        {
            self.recovery.unreadable.to_check.insert(object.clone());
        }
    }

    /// Whether all copies have the needed version, and none can read anything that this one cannot.
    pub(crate) fn may_reinstate(&self, object: &ObjectKey, found: &BTreeMap<OsdId, CopyState>) -> bool {
        let (Some(item), Some(CopyState::Read { damaged: own, .. })) =
            (self.missing.get(object), found.get(&self.whoami))
        else {
            return false;
        };
        let adds_nothing = |copy: &CopyState| {
            matches!(copy, CopyState::Read { version, damaged, .. }
                if *version == item.need && subtract(own, damaged).is_empty())
        };
        let mut lacking = self.peering.peers.iter().filter(|(_, peer)| peer.missing.contains(object));
        self.level >= REVERT_LEVEL
            && self.is_unfound(object)
            && !self.recovery.unreadable.unsent.contains(object)
            && !own.is_empty()
            && found.values().any(CopyState::has_read_error)
            && found.values().all(adds_nothing)
            && lacking.all(|(osd, _)| found.contains_key(osd))
    }

    /// Lets all copies count the object as present again.
    pub(crate) fn reinstate(&mut self, object: ObjectKey) {
        let Some(version) = self.missing.get(&object).map(|item| item.need) else { return };
        self.backfill.will_change(&object);
        self.scrub.recovered(&object);
        self.recovery.lost.remove(&object);
        self.reinstate_here(&object, version);
        let (now, quiet_until) = (self.now, &mut self.recovery.unreadable.quiet_until);
        quiet_until.retain(|_, until| *until > now);
        quiet_until.insert(object.clone(), now.plus_ms(QUIET_MS));
        let lacking = self.peering.peers.iter().filter(|(_, peer)| peer.missing.contains(&object));
        let targets: BTreeSet<OsdId> = lacking.map(|(osd, _)| *osd).collect();
        for osd in &targets {
            self.send(*osd, Body::Reinstate((object.clone(), version)));
        }
        if !targets.is_empty() {
            let waiting = targets.clone();
            let pushing = Moving::Pushing { targets, waiting, version, next: None, is_refused: false };
            self.recovery.moving.insert(object, pushing);
        }
    }

    fn reinstate_here(&mut self, object: &ObjectKey, version: Version) {
        if self.missing.get(object).is_some_and(|item| item.need == version) {
            let mut draft = Draft { missing: vec![(object.clone(), None)], ..Draft::default() };
            self.missing.remove(object);
            self.discard_pieces(object, &mut draft);
            self.persist(draft);
        }
    }

    pub(crate) fn on_reinstate(&mut self, from: OsdId, object: ObjectKey, version: Version) {
        if self.state == State::ReplicaActive {
            self.reinstate_here(&object, version);
            self.send_when_durable(from, Body::PushReply { object, version, next: None });
        }
    }

    /// Whether the other copies have just been found to be no better.
    pub(crate) fn is_unreadable_everywhere(&self, object: &ObjectKey) -> bool {
        self.recovery.unreadable.quiet_until.get(object).is_some_and(|until| self.now < *until)
    }
}
