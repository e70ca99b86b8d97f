//! Activation: every member takes over the authoritative log and confirms when it is durable; then the
//! primary serves.

use super::Peer;
use crate::Canary;
use crate::effect::Effect;
use crate::event::Timer;
use crate::info::History;
use crate::message::{Activation, Body};
use crate::missing::{MissingItem, MissingSet};
use crate::state::State;
use crate::steps::{first_step, missing_bytes};
use crate::version::{Position, Version};
use crate::{Draft, OnDurable, Pg};
use cairn_types::{Epoch, ObjectKey, OsdId};

impl Pg {
    /// Activates the primary's own copy. It must be durable first, so that the state that the others take
    /// over survives a crash.
    pub(super) fn activate(&mut self) {
        self.set_state(State::GetMissing);
        self.merge_heard_leases();
        self.peering.started = self.has_min_size().then(|| self.epoch());
        if let Some(started) = self.peering.started {
            self.peering.is_first_activation = self.info.last_epoch_started < self.interval();
            self.info.start(started, self.log.head());
        }
        let mut draft = Draft::default();
        if !self.peering.unbroken.contains(&self.whoami) {
            self.abandon_undone(&mut draft);
        }
        draft.then.push(OnDurable::Activated);
        self.persist(draft);
    }

    fn merge_heard_leases(&mut self) {
        let max_started = self.peering.choice.as_ref().map(|choice| choice.max_started);
        // If this process was the primary of the newest activation, it knows all leases granted since then.
        // Unknown leases that restarted members report can be ignored.
        let knows = max_started.is_some_and(|started| self.lease_authority == Some(started));
        for (holder, until) in std::mem::take(&mut self.peering.heard) {
            if holder.is_some() || !knows {
                self.leases.promise(holder, until);
            }
        }
        // An OSD that has answered in this interval has given up its lease.
        self.peering.infos.keys().for_each(|osd| self.leases.forget(*osd));
        self.peering.serve_after = self.leases.others_until(self.whoami);
        if Canary::IgnorePriorLease.is_on() {
            self.peering.serve_after = self.now;
        }
    }

    pub(crate) fn activate_peers(&mut self) {
        if self.state != State::GetMissing {
            return;
        }
        let Some(choice) = self.peering.choice.clone() else { return };
        self.activated_by = self.epoch();
        let me = self.whoami;
        for &osd in choice.acting.iter().chain(&choice.backfill).filter(|osd| **osd != me) {
            let Some((_, info)) = self.peering.infos.get(&osd) else { continue };
            let reset =
                info.last_update < self.log.tail() || (info.is_new() && choice.backfill.contains(&osd));
            if reset && !choice.backfill.contains(&osd) {
                // The peer stays in `activating`: the group must not serve without it.
                self.peering.activating.insert(osd);
                self.contradicted(
                    osd,
                    "its log ends before the agreed one begins, and did not when it was chosen",
                );
                continue;
            }
            let since = if reset { Version::ZERO } else { info.agreed_up_to() };
            let last_backfill = if reset { Position::Min } else { info.last_backfill.to_continue() };
            let (missing, sent_through) = (MissingSet::default(), last_backfill.clone());
            let peer = Peer { missing, sent_through, last_backfill, step_bytes: 0 };
            self.peering.peers.insert(osd, peer);
            self.peering.activating.insert(osd);
            let body = Body::Activate(Activation {
                history: self.info.history,
                started: self.peering.started,
                segment: self.log.segment(since),
                reset: reset.then(|| self.requests.to_send(self.request_clock.now_ms(self.now))),
                keeps_undone: self.peering.unbroken.contains(&osd),
                leases: self.leases.bounds(self.now),
            });
            self.send(osd, body);
        }
        self.check_activated();
    }

    /// Handles the activation as a member.
    pub(crate) fn on_activate(&mut self, from: OsdId, epoch: Epoch, activation: &Activation) {
        if self.state != State::Stray {
            return;
        }
        self.set_state(State::ReplicaActive);
        self.activated_by = epoch;
        let Activation { history, started, segment, reset, keeps_undone, leases } = activation;
        for bound in leases {
            self.leases.promise(bound.holder, self.now.plus_ms(bound.remaining_ms));
        }
        self.merge_history(history);
        self.continue_backfill_here();
        let mut draft = match reset {
            Some(requests) => self.replace_log(segment, requests),
            None => self.merge_log(segment, *keeps_undone),
        };
        if !keeps_undone {
            self.abandon_undone(&mut draft);
        }
        if let Some(started) = *started {
            self.info.start(started, self.log.head());
        }
        let (missing, more) = self.missing_after(None);
        let (last_update, step_bytes) = (self.log.head(), self.step_bytes());
        draft.then.push(OnDurable::send(from, Body::Activated { last_update, missing, more, step_bytes }));
        self.persist(draft);
    }

    /// Goes back to where the primary continues the backfill of this copy.
    fn continue_backfill_here(&mut self) {
        let end = self.info.last_backfill.to_continue();
        if end == self.info.last_backfill {
            return;
        }
        let beyond = self.missing.iter().map(|(object, _)| object).filter(|object| !end.covers(object));
        let beyond = beyond.cloned().collect();
        self.info.last_backfill = end;
        self.forget_missing(beyond);
    }

    /// Entries of the missing set after an object, as many as fit into one message, and whether more follow.
    fn missing_after(&self, object: Option<&ObjectKey>) -> (Vec<(ObjectKey, MissingItem)>, bool) {
        let missing = self.missing.after(object).map(|(object, item)| (object.clone(), item.clone()));
        first_step(missing, self.config.step_bytes, |(object, item)| missing_bytes(object, item))
    }

    /// Sends the next part of the missing set. Recovery starts only when the primary has all of it.
    pub(crate) fn on_query_missing(&mut self, from: OsdId, after: &ObjectKey) {
        if self.state == State::ReplicaActive {
            let (missing, more) = self.missing_after(Some(after));
            self.send_when_durable(from, Body::Missing { missing, more });
        }
    }

    pub(crate) fn on_activated(
        &mut self,
        from: OsdId,
        last_update: Version,
        missing: Vec<(ObjectKey, MissingItem)>,
        more: bool,
        step_bytes: u32,
    ) {
        if self.state != State::GetMissing || !self.peering.activating.contains(&from) {
            return;
        }
        if last_update != self.log.head() {
            return self.contradicted(from, "it activated with another log than the agreed one");
        }
        if let Some(peer) = self.peering.peers.get_mut(&from) {
            peer.step_bytes = step_bytes;
        }
        self.on_missing(from, missing, more);
    }

    pub(crate) fn on_missing(&mut self, from: OsdId, missing: Vec<(ObjectKey, MissingItem)>, more: bool) {
        if self.state != State::GetMissing || !self.peering.activating.contains(&from) {
            return;
        }
        let last = missing.last().map(|(object, _)| object.clone());
        if let Some(peer) = self.peering.peers.get_mut(&from) {
            missing.into_iter().for_each(|(object, item)| peer.missing.insert(object, item));
        }
        match last.filter(|_| more) {
            Some(after) => self.send(from, Body::QueryMissing { after }),
            None => {
                self.peering.activating.remove(&from);
                self.check_activated();
            }
        }
    }

    fn check_activated(&mut self) {
        if !self.peering.activating.is_empty() {
            return;
        }
        self.set_state(State::Active);
        if let Some(started) = self.peering.started {
            self.info.history.last_epoch_started = started;
            self.past_dirty |= self.past.trim(&self.info.history);
            self.lease_authority = Some(started);
            // With fewer copies than `min_size`, their agreement commits nothing.
            self.info.committed_to = self.log.head();
            self.persist(Draft::default());
            self.share_history();
            self.shorten_log();
        }
        if self.peering.serve_after > self.now {
            self.timers.insert(Timer::PriorLease, self.peering.serve_after);
        }
        self.mark_all_ops_ready();
        self.work();
    }

    /// Sends the current facts about the group to all participating copies.
    pub(crate) fn share_history(&mut self) {
        let (history, committed_to) = (self.info.history, self.info.committed_to);
        let peers: Vec<OsdId> = self.peering.peers.keys().copied().collect();
        for osd in peers {
            self.send(osd, Body::Share { history, committed_to });
        }
    }

    pub(crate) fn on_share(&mut self, history: &History, committed_to: Version) {
        self.heard_committed(committed_to);
        if self.merge_history(history) {
            self.persist(Draft::default());
        }
        self.shorten_log();
    }

    /// Records how far the group has committed, limited to this copy's log. It is stored with the next
    /// transaction and must not be ahead of the log in it.
    #[inline(always)]
    pub(crate) fn heard_committed(&mut self, to: Version) {
        if self.state == State::ReplicaActive {
            self.info.committed_to = self.info.committed_to.max(to.min(self.log.head()));
        }
    }

    /// Removes this stray copy when the group is clean.
    pub(crate) fn on_remove_copy(&mut self) {
        let Some(map) = &self.map else { return };
        let member = map.acting.contains(&self.whoami) || map.up.contains(&self.whoami);
        // A waiting message may be the query of a later primary. This copy must answer it. It will be told
        // again to remove itself if that still applies.
        if self.state == State::Stray && !member && self.waiting_for_map.is_empty() {
            self.set_state(State::Removed);
            self.out.push(Effect::Remove);
        }
    }
}
