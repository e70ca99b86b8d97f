//! Peering: from a new interval to an agreed log on every copy.
//!
//! This file handles intervals, and the primary's part up to the agreed log. `activate.rs` distributes the
//! log to every member.

mod activate;
mod choose;
mod deadline;
mod loss;
mod prior;

use crate::Canary;
use crate::effect::{Effect, LogChange, MonitorRequest};
use crate::event::Timer;
use crate::info::PgInfo;
use crate::interval::PgMap;
use crate::log::{LogSegment, Merge, ObjectFate, PgLog, TRIM_STEP, object_fates};
use crate::message::{Body, LeaseBound};
use crate::missed::{Missed, REVERT_LEVEL};
use crate::missing::{MissingItem, MissingSet};
use crate::requests::SentRequests;
use crate::state::State;
use crate::steps::{found_bytes, in_steps, merge_bytes};
use crate::version::{Position, Version};
use crate::{Draft, Pg, StoreChange};
use cairn_core::Steady;
use cairn_types::{Epoch, ObjectKey, OsdId};
pub(crate) use choose::unsettled;
use choose::{Choice, choose, choose_from_rest, same_members};
use loss::Loss;
use prior::{PriorSet, awaits_someone, has_seen_all, has_seen_all_but, without_witness};
use std::collections::{BTreeMap, BTreeSet};

/// Primary's knowledge of the other copies in this interval.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peering {
    prior: PriorSet,
    /// Infos received in this interval, with the incarnation that sent each.
    infos: BTreeMap<OsdId, (Epoch, PgInfo)>,
    awaiting: BTreeSet<OsdId>,
    choice: Option<Choice>,
    /// The OSD that was asked for its log, and from which version on.
    log_query: Option<(OsdId, Version)>,
    /// Copies that took part in every interval that may have served clients since their newest activation. No
    /// client has seen the group without the changes that they roll back or have rolled back.
    unbroken: BTreeSet<OsdId>,
    /// No earlier activation can have served in this interval.
    is_first_activation: bool,
    monitor_request: Option<MonitorRequest>,
    /// Leases reported by other copies, with their end by this OSD's clock.
    heard: Vec<(Option<OsdId>, Steady)>,
    /// Members whose activation is not durable yet.
    activating: BTreeSet<OsdId>,
    /// Epoch of this activation, if there are enough copies to serve.
    started: Option<Epoch>,
    /// Other participating copies: acting members and backfill targets.
    pub peers: BTreeMap<OsdId, Peer>,
    /// Time before which nothing is served, since another OSD may be answering reads.
    pub serve_after: Steady,
    pub marked_clean: bool,
    /// Whether the group is incomplete until an operator gives it up.
    pub is_lost: bool,
}

/// Participating copy as its primary knows it.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub missing: MissingSet,
    /// Backfill progress that is durable there.
    pub last_backfill: Position,
    /// Position up to which the copy receives changes with their payload, and has to confirm them.
    pub sent_through: Position,
    /// Largest piece of an object that the copy accepts, bytes.
    pub step_bytes: u32,
}

impl Peering {
    pub fn backfill_targets(&self) -> Vec<OsdId> {
        let unfinished = |(osd, peer): (&OsdId, &Peer)| (peer.last_backfill != Position::Max).then_some(*osd);
        self.peers.iter().filter_map(unfinished).collect()
    }

    pub fn has_backfill_targets(&self) -> bool {
        self.peers.values().any(|peer| peer.last_backfill != Position::Max)
    }

    pub fn blocked_by(&self) -> Vec<OsdId> {
        self.prior.blocked_by.iter().copied().collect()
    }

    /// Infos of copies that do not participate.
    pub fn strays(&self) -> impl Iterator<Item = (OsdId, &PgInfo)> {
        let others = self.infos.iter().filter(|(osd, _)| !self.peers.contains_key(osd));
        others.map(|(osd, (_, info))| (*osd, info))
    }

    /// Returns whether this activation has enough copies to serve.
    pub fn is_started(&self) -> bool {
        self.started.is_some()
    }

    /// Returns whether an OSD participates or has sent its info.
    pub fn has_spoken(&self, osd: OsdId) -> bool {
        self.peers.contains_key(&osd) || self.infos.contains_key(&osd)
    }

    pub fn forget_stray(&mut self, osd: OsdId) {
        self.infos.remove(&osd);
    }
}

impl Pg {
    pub(crate) fn on_map(&mut self, map: PgMap) {
        if map.epoch <= self.epoch() {
            return;
        }
        let created = self.info.history.epoch_created;
        let forget = Canary::ForgetUpThru.is_on();
        let first_map = self.map.is_none();
        let new_interval = self.past.advance(self.map.as_ref(), &map, created, forget);
        if new_interval {
            let follows = map.since.0 == self.epoch().0 + 1;
            if follows && self.state == State::GetMissing && self.peering.is_first_activation {
                self.unserved = Some((self.interval(), self.epoch()));
            }
            self.begin_interval(map.since);
        } else if first_map && let Some(current) = &self.past.current {
            self.info.history.same_interval_since = current.first;
        }
        self.map = Some(map);
    }

    fn begin_interval(&mut self, first: Epoch) {
        self.past_dirty = true;
        self.info.history.same_interval_since = first;
        self.set_state(State::Reset);
        self.reset_ops();
        self.reset_replica_reads();
        self.backfill = Default::default();
        self.reset_slots();
        self.recovery.reset();
        self.scrub.reset();
        self.recount = None;
        self.replication = Default::default();
        self.peering = Peering::default();
        self.leases.reset();
        self.out.push(Effect::NewInterval);
    }

    pub(crate) fn on_act_on_map(&mut self) {
        let Some(map) = self.map.as_ref() else { return };
        if !map.osd(self.whoami).up {
            self.waiting_for_map.clear();
            return;
        }
        match self.state {
            State::Reset => self.start_interval(),
            State::Down | State::Incomplete | State::GetInfo | State::GetLog | State::WaitActingChange => {
                self.restart_if_affected();
            }
            State::WaitUpThru => {
                if !self.restart_if_affected() {
                    self.wait_up_thru();
                }
            }
            State::Active => {
                self.forget_gone_strays();
                self.retry_pulls();
            }
            State::GetMissing | State::Stray | State::ReplicaActive | State::Removed => {}
        }
        self.notify_primary();
        self.deliver_waiting();
        self.work();
    }

    fn start_interval(&mut self) {
        self.discard_partial();
        let gone = std::mem::take(&mut self.missing_in_children);
        self.forget_missing(gone);
        // Past intervals and the start of this one must be durable before any peer gets a message in it.
        self.persist(Draft::default());
        if self.is_primary() {
            self.get_info();
        } else {
            self.set_state(State::Stray);
        }
    }

    /// Reports a stray copy to the primary: it may be needed, or may have to be removed.
    fn notify_primary(&mut self) {
        let Some(map) = &self.map else { return };
        let (Some(primary), State::Stray) = (map.primary, self.state) else { return };
        let this = (self.interval(), map.osd(self.whoami).up_from);
        let member = map.acting.contains(&self.whoami) || map.up.contains(&self.whoami);
        if !member && self.notified != Some(this) {
            self.notified = Some(this);
            self.send_info(primary);
        }
    }

    pub(crate) fn send_info(&mut self, to: OsdId) {
        let leases = self.leases.bounds(self.now);
        self.info.last_update = self.log.head();
        self.info.tally = self.log.tally();
        self.send_when_durable(to, Body::Info { info: self.info.clone(), leases });
    }

    /// Drops the infos of OSDs that went down or restarted. Returns whether there were any.
    fn forget_gone_strays(&mut self) -> bool {
        let Some(map) = &self.map else { return false };
        let before = self.peering.infos.len();
        self.peering.infos.retain(|osd, (up_from, _)| map.osd(*osd).up && map.osd(*osd).up_from == *up_from);
        before != self.peering.infos.len()
    }

    fn prior_set(&self, map: &PgMap) -> PriorSet {
        PriorSet::build(&self.past, self.info.history.last_epoch_started, map, self.whoami)
    }

    /// Restarts peering if the map changed which OSDs to query. Returns whether it did.
    fn restart_if_affected(&mut self) -> bool {
        let gone = self.forget_gone_strays();
        let Some(map) = &self.map else { return false };
        let affected = gone || self.peering.is_lost || self.prior_set(map) != self.peering.prior;
        if affected {
            self.get_info();
        }
        affected
    }

    fn get_info(&mut self) {
        let Some(map) = &self.map else { return };
        self.peering.prior = self.prior_set(map);
        self.peering.choice = None;
        self.peering.is_lost = false;
        self.peering.monitor_request = None;
        self.set_state(State::GetInfo);
        self.ask_for_infos(true);
        self.check_infos();
    }

    fn ask_for_infos(&mut self, again: bool) {
        let Peering { prior, infos, awaiting, .. } = &mut self.peering;
        let need: BTreeSet<OsdId> =
            prior.probe.iter().filter(|osd| !infos.contains_key(osd)).copied().collect();
        let ask: Vec<OsdId> = need.iter().filter(|osd| again || !awaiting.contains(osd)).copied().collect();
        *awaiting = need;
        for osd in ask {
            self.send(osd, Body::QueryInfo);
        }
    }

    pub(crate) fn on_info(&mut self, from: OsdId, info: PgInfo, leases: &[LeaseBound]) {
        let Some(map) = &self.map else { return };
        let heard = leases.iter().map(|bound| (bound.holder, self.now.plus_ms(bound.remaining_ms)));
        self.peering.heard.extend(heard);
        let up_from = map.osd(from).up_from;
        let news = self.merge_history(&info.history);
        self.peering.infos.insert(from, (up_from, info));
        match self.state {
            State::GetInfo => {
                self.peering.awaiting.remove(&from);
                if news && let Some(map) = &self.map {
                    // A newer activation makes older intervals irrelevant.
                    self.peering.prior = self.prior_set(map);
                    self.ask_for_infos(false);
                }
                self.check_infos();
            }
            State::Down | State::Incomplete => self.get_info(),
            State::Active => self.retry_unfound(),
            _ => {}
        }
    }

    /// Takes over newer facts about the group and drops past intervals that no longer matter.
    pub(crate) fn merge_history(&mut self, history: &crate::info::History) -> bool {
        let news = self.info.history.merge(history);
        if self.past.trim(&self.info.history) {
            self.past_dirty = true;
        }
        news
    }

    fn check_infos(&mut self) {
        if !self.peering.awaiting.is_empty() {
            return;
        }
        if !self.peering.prior.blocked_by.is_empty() {
            self.set_state(State::Down);
            return;
        }
        let Some(map) = &self.map else { return };
        let mut infos: BTreeMap<OsdId, &PgInfo> =
            self.peering.infos.iter().map(|(osd, (_, info))| (*osd, info)).collect();
        infos.insert(self.whoami, &self.info);
        let started = self.info.history.last_epoch_started;
        let choice = match self.loss(map, &infos) {
            Loss::Unaccepted => return self.fail_as_lost(),
            Loss::GivenUp => choose_from_rest(&infos, map),
            Loss::None
                if without_witness(&self.past, self.witnessed_until(&infos), map, &infos).is_some() =>
            {
                None
            }
            Loss::None => choose(&infos, map),
        };
        // Changes that no available copy has may be on a disk that is down. If there is no such disk to wait
        // for, they are lost.
        let choice = choice.filter(|choice| !choice.falls_short || !awaits_someone(&self.past, started, map));
        let Some(choice) = choice else {
            self.set_state(State::Incomplete);
            return;
        };

        let wanted_primary = choice.acting.first().copied();
        if !same_members(&choice.acting, wanted_primary, &map.acting, map.primary) {
            let as_up = same_members(&choice.acting, wanted_primary, &map.up, map.up_primary);
            let acting = if as_up { Vec::new() } else { choice.acting.clone() };
            self.set_state(State::WaitActingChange);
            self.ask_monitor(MonitorRequest::PgTemp(acting));
            return;
        }
        let max_started = choice.max_started;
        let unbroken = infos.iter().filter(|(osd, info)| {
            has_seen_all(&self.past, max_started, **osd, info)
                || self.unserved.is_some_and(|unserved| {
                    has_seen_all_but(unserved, &self.past, &self.info.history, **osd, info)
                })
        });
        let unbroken = unbroken.map(|(osd, _)| *osd).collect();
        let auth = choice.auth;
        let members = choice.acting.iter().chain(&choice.backfill).chain([&self.whoami]);
        // Copies that are too far behind for the log are backfilled and do not need it.
        let tail = infos.get(&auth).map(|info| info.log_tail).unwrap_or_default();
        let joining = members.filter_map(|osd| infos.get(osd)).filter(|info| info.last_update >= tail);
        let since = joining.map(|info| info.agreed_up_to().max(tail)).min().unwrap_or(tail);
        self.peering.unbroken = unbroken;
        self.peering.choice = Some(choice);
        if auth == self.whoami {
            self.wait_up_thru();
        } else {
            self.set_state(State::GetLog);
            self.peering.log_query = Some((auth, since));
            self.send(auth, Body::QueryLog { since });
        }
    }

    pub(crate) fn on_log(&mut self, from: OsdId, info: PgInfo, segment: &LogSegment) {
        let expected = self.peering.choice.as_ref().is_some_and(|choice| choice.auth == from);
        if self.state != State::GetLog || !expected {
            return;
        }
        self.merge_history(&info.history);
        if !self.log.overlaps(segment) {
            self.set_state(State::Incomplete);
            return;
        }
        let keeps_undone = self.peering.unbroken.contains(&self.whoami);
        let draft = self.merge_log(segment, keeps_undone);
        self.persist(draft);
        self.wait_up_thru();
    }

    /// Makes this log equal to the authoritative one and updates the missing set accordingly. It uses as many
    /// transactions as the store's limits require, and returns the last one. Rolled-back changes are
    /// abandoned without `keeps_undone`.
    pub(crate) fn merge_log(&mut self, segment: &LogSegment, keeps_undone: bool) -> Draft {
        let merge = self.log.plan_merge(segment);
        let divergent: BTreeSet<_> = merge.divergent.iter().map(|entry| entry.object.clone()).collect();
        let mut draft = Draft::default();
        for (n, step) in merge.in_steps(self.config.step_bytes).into_iter().enumerate() {
            if n > 0 {
                self.persist(std::mem::take(&mut draft));
            }
            self.merge_step(step, &divergent, keeps_undone, &mut draft);
        }
        self.log.set_tally(segment.tally);
        draft
    }

    fn merge_step(
        &mut self,
        merge: Merge,
        divergent: &BTreeSet<ObjectKey>,
        keeps_undone: bool,
        draft: &mut Draft,
    ) {
        self.log.apply_merge(&merge);
        let mut fates = object_fates(&merge, &self.log, &self.missing, &self.info.last_backfill);
        if Canary::SkipDivergentRollback.is_on() {
            fates.retain(|object, _| !divergent.contains(object));
        }
        let undone_bytes: usize = self.missing.iter().map(|(_, item)| item.undone_bytes()).sum();
        let mut room = self.config.undone_bytes_max.saturating_sub(undone_bytes);
        let mut summary_room = self.config.step_bytes / 2;
        for (object, mut fate) in fates {
            if let ObjectFate::Missing(item) = &mut fate {
                if let Some(before) = self.missing.get(&object).filter(|_| self.level >= REVERT_LEVEL) {
                    let missed = before.missed.clone().or_else(|| Missed::of_undone(before).map(Box::new));
                    // The transaction has no room for many long ones.
                    let fits = |bytes| summary_room.checked_sub(bytes);
                    if let Some(left) = missed.as_ref().and_then(|it| fits(size_of_val(&it.dirty[..]))) {
                        (item.missed, summary_room) = (missed, left);
                    }
                }
                match room.checked_sub(item.undone_bytes()) {
                    Some(left) if keeps_undone => room = left,
                    Some(left) => {
                        item.abandon();
                        room = left;
                    }
                    None => item.undone.clear(),
                }
            }
            let item = match fate {
                ObjectFate::Missing(item) if !Canary::ForgetMissingObject.is_on() => Some(item),
                ObjectFate::Missing(_) | ObjectFate::Present => None,
                ObjectFate::Relabel(version) => {
                    draft.objects.push(StoreChange::Relabel { object: object.clone(), version });
                    None
                }
                ObjectFate::Restore { clone, version } => {
                    draft.objects.push(StoreChange::Restore { object: object.clone(), clone, version });
                    None
                }
                ObjectFate::Remove => {
                    if let Some((heir, item)) = self.heir_of(&object, &merge) {
                        let (clone, version) = (object.clone(), item.have);
                        draft.objects.push(StoreChange::Restore { object: heir.clone(), clone, version });
                        self.missing.insert(heir.clone(), item.clone());
                        draft.missing.push((heir, Some(item)));
                    } else {
                        draft.objects.push(StoreChange::Remove(object.clone()));
                    }
                    None
                }
            };
            if item.is_some() || self.missing.contains(&object) {
                self.missing.set(&object, item.clone());
                draft.missing.push((object, item));
            }
        }
        draft.log.rewind_to = (!merge.divergent.is_empty()).then_some(merge.rewind_to);
        draft.log.prepend = (!merge.older.is_empty()).then_some((merge.tail, merge.older));
        draft.log.append = merge.added;
    }

    /// Abandons all rolled-back changes, since clients may have seen the group without them.
    pub(crate) fn abandon_undone(&mut self, draft: &mut Draft) {
        let has_undone =
            |(object, item): (&ObjectKey, &MissingItem)| item.may_be_redone().then(|| object.clone());
        let objects: Vec<ObjectKey> = self.missing.iter().filter_map(has_undone).collect();
        for object in objects {
            self.missing.abandon_undone(&object);
            draft.missing.push((object.clone(), self.missing.get(&object).cloned()));
        }
    }

    /// Removes objects from the missing set, in steps. The backfill will compare them.
    pub(crate) fn forget_missing(&mut self, objects: Vec<ObjectKey>) {
        for step in in_steps(objects, self.config.step_bytes, found_bytes) {
            step.iter().for_each(|object| drop(self.missing.remove(object)));
            let missing = step.into_iter().map(|object| (object, None)).collect();
            self.persist(Draft { missing, ..Draft::default() });
        }
    }

    /// Replaces log and missing set by the authoritative log, like [`Pg::merge_log`]. The old entries are
    /// also removed in steps.
    pub(crate) fn replace_log(&mut self, segment: &LogSegment, requests: &SentRequests) -> Draft {
        // First all objects are marked as unknown: a copy that is stopped in between is backfilled from the
        // beginning.
        self.info.last_backfill = Position::Min;
        // Stored before the log: a copy with the new log must know these requests.
        let clock_ms = self.request_clock.now_ms(self.now);
        for requests in self.requests.replace(requests, clock_ms, self.config.step_bytes) {
            self.persist(Draft { requests, ..Draft::default() });
        }
        self.forget_missing(self.missing.iter().map(|(object, _)| object.clone()).collect());
        while self.log.len() > TRIM_STEP {
            let Some(to) = self.log.excess(0, 0) else { break };
            self.log.trim(to);
            let log = LogChange { trim_to: Some(to), ..LogChange::default() };
            self.persist(Draft { log, ..Draft::default() });
        }
        self.log = PgLog::from_parts(segment.tail, []);
        self.log.set_tally(segment.tally_before());
        let mut draft = Draft::default();
        draft.log.reset_to = Some(segment.tail);
        let steps = in_steps(segment.entries.clone(), self.config.step_bytes, merge_bytes);
        for (n, step) in steps.into_iter().enumerate() {
            if n > 0 {
                self.persist(std::mem::take(&mut draft));
            }
            step.iter().for_each(|entry| self.log.append(entry.clone()));
            draft.log.append = step;
        }
        draft
    }

    /// Waits until the map has `up_thru`, which shows later intervals that this one may have been active.
    fn wait_up_thru(&mut self) {
        let Some(map) = &self.map else { return };
        let recorded = map.osd(self.whoami).up_thru >= self.interval();
        let epoch = map.epoch;
        if self.state != State::WaitUpThru {
            self.set_state(State::WaitUpThru);
        }
        if recorded || !self.has_min_size() || Canary::ActivateWithoutUpThru.is_on() {
            self.peering.monitor_request = None;
            self.activate();
        } else if self.peering.monitor_request.is_none() {
            self.ask_monitor(MonitorRequest::UpThru(epoch));
        }
    }

    /// Sends a request to the monitors and repeats it until it is granted.
    pub(crate) fn ask_monitor(&mut self, request: MonitorRequest) {
        self.peering.monitor_request = Some(request);
        self.ask_monitors_again();
    }

    pub(crate) fn has_monitor_request(&self) -> bool {
        self.peering.monitor_request.is_some()
    }

    pub(crate) fn ask_monitors_again(&mut self) {
        if let Some(request) = self.peering.monitor_request.clone() {
            self.out.push(Effect::Monitor(request));
            let at = self.now.plus_ms(self.config.monitor_retry_ms);
            self.timers.insert(Timer::Monitor, at);
        }
    }
}
