//! The monitors of two rooms: the lead goes to the room that goes on when they lose each other.

use super::{Effect, Monitor, PeerMessage};
use cairn_paxos::MonId;
use std::time::Duration;

/// Time by which the monitors of the other room campaign later: more than all ranks of five monitors.
const RELUCTANCE: Duration = Duration::from_millis(400);
/// The same for a monitor that has had no statistics since its start, and so cannot tell the better room.
const UNINFORMED_RELUCTANCE: Duration = Duration::from_millis(1_500);
/// Time in which a new leader learns of the other room through the witness. That is one election timeout there.
const AWAIT_MS: u64 = 1_200;
/// The same for the witness, which hears both rooms by itself.
const WITNESS_AWAIT_MS: u64 = 400;
/// Time for which a badly placed leader stays. A new one counts all leases anew, which would delay a failover.
const HANDOVER_AFTER_MS: u64 = 30_000;

/// Where a monitor stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Better,
    Other,
    Outside,
}

impl Monitor {
    /// `None` unless the cluster is stretched.
    fn side_of(&self, mon: MonId) -> Option<Side> {
        let state = self.state.as_ref()?;
        let room = state.osd_map().stretch.as_deref()?.room_of(state.mon_map().name_of(mon)?);
        Some(match room {
            None => Side::Outside,
            room if room == self.paths.better_room(state) => Side::Better,
            Some(_) => Side::Other,
        })
    }

    pub(super) fn await_rooms(&mut self) {
        let wait_ms =
            if self.side_of(self.node.id()) == Some(Side::Outside) { WITNESS_AWAIT_MS } else { AWAIT_MS };
        self.paths.await_rooms(self.now.steady.plus_ms(wait_ms));
        self.leads_since = self.now.steady;
    }

    /// Tells the leader's judges which room wins now.
    pub(super) fn choose_room(&mut self) {
        let is_stretched = self.state.as_ref().is_some_and(|state| state.osd_map().stretch.is_some());
        let quorum = (is_stretched && self.lead.is_some()).then(|| self.quorum());
        let (Some(state), Some(lead), Some(quorum)) = (&self.state, &mut self.lead, quorum) else { return };
        self.paths.note_quorum(state, &quorum);
        lead.set_winner(self.paths.winner(state, self.now.steady));
    }

    /// Lets the better room campaign first, and hands it the lead that a witness or a dark room has. Call it each second.
    pub(super) fn place_leader(&mut self) {
        let side = self.side_of(self.node.id());
        self.node.set_reluctance(match side {
            Some(_) if self.digest.is_none() => UNINFORMED_RELUCTANCE,
            Some(Side::Other) => RELUCTANCE,
            _ => Duration::ZERO,
        });
        let has_dark_room = self.state.as_ref().is_some_and(|state| state.osd_map().dark_room().is_some());
        if (side == Some(Side::Outside) || side == Some(Side::Other) && has_dark_room)
            && self.now.steady >= self.leads_since.plus_ms(HANDOVER_AFTER_MS)
            && self.node.responsive().into_iter().any(|mon| self.side_of(mon) == Some(Side::Better))
        {
            self.resign();
        }
    }

    /// Tells the leader of a monitor that looks for another one.
    pub(super) fn report_bypassed(&self, mon: MonId, out: &mut Vec<Effect>) {
        let leader = self.node.leader().filter(|leader| ![mon, self.node.id()].contains(leader));
        if let Some(leader) = leader.filter(|_| self.side_of(mon).is_some()) {
            out.push(Effect::Send(leader, PeerMessage::Bypassed(mon)));
        }
    }

    /// A monitor runs and does not hear this leader. If its room is the better one, that is to lead.
    pub(super) fn take_bypassed(&mut self, mon: MonId) {
        let Some(state) = &self.state else { return };
        if let Some(name) = state.mon_map().name_of(mon) {
            self.paths.note_monitor(state, name, self.now.steady);
        }
        if self.side_of(mon) == Some(Side::Better) && self.side_of(self.node.id()) == Some(Side::Other) {
            self.resign();
        }
    }
}
