//! Scrub: which group is checked when, and at what pace. [`cairn_pg`] compares the copies of each object.
//!
//! An OSD scrubs the groups of which it is the primary, one object at a time: first those that an operator
//! requested, then the one whose last scrub is the oldest. While clients are active, the time between two
//! objects is such that all groups are done within [`Config::scrub_within_ms`](super::Config). Otherwise the
//! OSD pauses for as long as the object took.
//!
//! A group's shards are scrubbed first, as a pass of its work queue. Only the end of its replicas counts as a scrub.

use super::client::no_output;
use super::{ConnId, Effect, Osd};
use cairn_coding::pass::Progress;
use cairn_core::Steady;
use cairn_pg::{Event as PgEvent, ObjectKey, Scrubbed, Tally};
use cairn_types::{Epoch, Hours, OsdFlag, OsdId, PgId};
use cairn_wire::op::{DamagedCopy, OpKind, OpOutput, OpReply, OpRequest, OpResult, ScrubStatus};
use cairn_wire::{ErrorCode, Payload};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Interval at which groups that are due are looked for, milliseconds.
const LOOK_MS: u64 = 60_000;
/// The same while a group that an operator requested is not clean.
const REQUESTED_LOOK_MS: u64 = 1_000;
/// Interval at which a scrub that waits for its pace checks whether clients are still active, milliseconds.
const IDLE_LOOK_MS: u64 = 5_000;
/// Time after which a step counts as stuck, milliseconds. Another group is scrubbed then.
const STEP_MAX_MS: u64 = 600_000;
/// Least and longest pause that a page of shards gets for a holder that has not answered, and for its pace,
/// microseconds.
const SHARDS_PAUSE_US: (u64, u64) = (1_000_000, 600_000_000);
/// Bytes that an object counts at least. A small one takes time, too.
const OBJECT_BYTES_MIN: u64 = 64 << 10;
/// Pause after an object of a requested scrub while clients are active, as a multiple of its time.
pub(super) const REQUESTED_PAUSE: u64 = 5;
/// Most damaged copies that are remembered of one scrub.
const COPIES_MAX: usize = 1_000;

/// Scrubs of the groups that are led here.
#[derive(Clone, Debug, Default)]
pub(super) struct Scrubs {
    wake_at: Option<Steady>,
    current: Option<Scrub>,
    /// Groups that an operator wants to be scrubbed now.
    requested: BTreeSet<PgId>,
    /// Groups whose scrub got stuck. They are tried again after all others.
    stuck: BTreeSet<PgId>,
}

#[derive(Clone, Copy, Debug)]
struct Scrub {
    pgid: PgId,
    /// Interval of the group. In a later one this is void.
    interval: Epoch,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// An object is being compared since this moment.
    Running { since: Steady },
    /// The next object is due at this time, or earlier if no client is active.
    Waiting { until: Steady },
}

/// How far the scrub of a group has come.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ScrubPlace {
    /// Whether it has yet to end with the shards.
    pub is_at_shards: bool,
    /// The last object that it has finished there, or with the replicas.
    pub after: Option<ObjectKey>,
}

/// Result of a group's current or last scrub.
#[derive(Clone, Debug, Default)]
pub(super) struct ScrubResult {
    objects: u64,
    damaged: u64,
    /// Damaged copies. Those without an OSD cannot be repaired.
    copies: Vec<(ObjectKey, Option<OsdId>)>,
}

impl ScrubResult {
    pub fn note_damaged(&mut self, object: ObjectKey, osd: Option<OsdId>) {
        self.damaged += 1;
        if self.copies.len() < COPIES_MAX {
            self.copies.push((object, osd));
        }
    }
}

impl Scrubs {
    pub fn is_requested(&self, pgid: PgId) -> bool {
        self.requested.contains(&pgid)
    }

    pub fn wake_at(&self) -> Option<Steady> {
        self.wake_at
    }
}

/// Returns whether a request is about a scrub: `Some(true)` if it begins one.
fn begins(request: &OpRequest) -> Option<bool> {
    match request.ops.first().map(|op| &op.kind) {
        Some(OpKind::Scrub { begins }) => Some(*begins),
        _ => None,
    }
}

impl Osd {
    /// Arms the search for groups that are due.
    pub(super) fn scrubs_on_map(&mut self) {
        let at = self.now.steady.plus_ms(LOOK_MS);
        self.scrubs.wake_at.get_or_insert(at);
        // A step of an earlier interval never ends.
        if self.scrubs.current.is_some_and(|scrub| self.interval_of(scrub.pgid) != Some(scrub.interval)) {
            self.scrubs.wake_at = Some(self.now.steady);
        }
    }

    pub(super) fn tick_scrubs(&mut self) {
        let now = self.now.steady;
        if self.scrubs.wake_at.is_none_or(|at| at > now) {
            return;
        }
        let current =
            self.scrubs.current.filter(|scrub| self.interval_of(scrub.pgid) == Some(scrub.interval));
        match current {
            Some(Scrub { pgid, step: Step::Running { .. }, .. }) => {
                self.scrubs.stuck.insert(pgid);
                self.scrubs.requested.remove(&pgid);
                self.next_scrub();
            }
            Some(Scrub { pgid, .. }) if !self.may_scrub_now(pgid) => self.next_scrub(),
            Some(Scrub { pgid, step: Step::Waiting { until }, .. }) => {
                if now >= until || self.scrubs.requested.contains(&pgid) || !self.has_active_clients() {
                    self.step_scrub(pgid, false);
                } else {
                    self.scrubs.wake_at = Some(until.min(now.plus_ms(IDLE_LOOK_MS)));
                }
            }
            None => self.next_scrub(),
        }
    }

    /// Whether it is the time of day for a group's scrub. At any other, it pauses and keeps its place.
    pub(super) fn may_scrub_now(&self, pgid: PgId) -> bool {
        self.scrubs.is_requested(pgid) || self.scrub_hours().contains(self.now.wall)
    }

    fn scrub_hours(&self) -> Hours {
        self.maps.current().map(|map| map.background.scrub_hours).unwrap_or_default()
    }

    /// Interval of a group that is led here and serves.
    fn interval_of(&self, pgid: PgId) -> Option<Epoch> {
        let group = self.pgs.get(&pgid).filter(|group| group.pg.is_serving())?;
        self.leads(pgid).then(|| group.pg.info().history.same_interval_since)
    }

    /// Begins with the next group that is due.
    fn next_scrub(&mut self) {
        self.scrubs.current = None;
        let requested = std::mem::take(&mut self.scrubs.requested);
        self.scrubs.requested = requested.into_iter().filter(|pgid| self.leads(*pgid)).collect();
        let look_ms = if self.scrubs.requested.is_empty() { LOOK_MS } else { REQUESTED_LOOK_MS };
        self.scrubs.wake_at = Some(self.now.steady.plus_ms(look_ms));
        let mut due = self.due_scrubs();
        while let Some(pgid) = due.pop() {
            let has_shards = self.has_shards(pgid);
            let must_wait = has_shards && !self.scrubs.is_requested(pgid) && self.is_scrubbing_shards();
            let Some(group) = self.pgs.get_mut(&pgid) else { continue };
            let is_first = group.scrub_place.is_none();
            if is_first && must_wait {
                continue;
            }
            if is_first {
                group.scrub = ScrubResult::default();
            }
            let place = group.scrub_place.get_or_insert(ScrubPlace { is_at_shards: has_shards, after: None });
            if place.is_at_shards && has_shards {
                if is_first {
                    self.scrub_shards(pgid);
                    self.give_turns();
                }
                continue;
            }
            // The pool may have been unfolded meanwhile.
            if std::mem::take(&mut place.is_at_shards) {
                place.after = None;
            }
            let begins = place.after.is_none();
            if let Some(after) = place.after.clone() {
                group.pg.resume_scrub(after);
            }
            if self.scrubs.stuck.remove(&pgid) {
                self.scrubs.stuck.clear();
            }
            return self.step_scrub(pgid, begins);
        }
    }

    /// The groups that can be scrubbed and should be, the most urgent last.
    fn due_scrubs(&self) -> Vec<PgId> {
        let Some(map) = self.maps.current() else { return Vec::new() };
        let is_off = map.flags.has(OsdFlag::NoScrub) || map.flags.has(OsdFlag::NoDeepScrub);
        let wall = self.now.wall;
        let led = self.pgs.iter().filter(|(pgid, _)| {
            self.interval_of(**pgid).is_some() && self.has_all_copies(**pgid) && !self.awaits_handover(**pgid)
        });
        let ranked = led.filter_map(|(pgid, group)| {
            let created = map.pools.get(&pgid.pool)?.created;
            let last = group.pg.info().history.last_scrub.max(created);
            // A time in the future comes from a clock that was wrong.
            let age_ms = if last > wall { u64::MAX } else { wall.0 - last.0 };
            let is_requested = self.scrubs.requested.contains(pgid);
            let is_due = !is_off && self.may_scrub_now(*pgid) && age_ms >= self.config.scrub_after_ms;
            let rank = (is_requested, !self.scrubs.stuck.contains(pgid), age_ms);
            (is_requested || is_due).then_some((rank, *pgid))
        });
        BTreeSet::from_iter(ranked).into_iter().map(|(_, pgid)| pgid).collect()
    }

    fn has_shards(&self, pgid: PgId) -> bool {
        self.maps.current().is_some_and(|map| map.used_shard_sets(pgid).next().is_some())
    }

    /// Whether a group is clean, and has all its shards.
    fn has_all_copies(&self, pgid: PgId) -> bool {
        let stats = self.pgs.get(&pgid).and_then(|group| group.stats.as_ref());
        stats.is_some_and(|stats| stats.state.clean)
            && self.maps.current().is_some_and(|map| map.used_shard_sets(pgid).all(|set| set.is_whole(map)))
    }

    /// Takes a page of the scrub of a group's shards. Returns the pause before the next one, microseconds.
    pub(super) fn shards_scrubbed(&mut self, pgid: PgId, page: &Progress) -> u64 {
        let place = self.pgs.get_mut(&pgid).and_then(|group| group.scrub_place.as_mut());
        if let Some(place) = place.filter(|place| place.is_at_shards) {
            *place = ScrubPlace { is_at_shards: page.next.is_some(), after: page.next.clone() };
        }
        let is_requested = self.scrubs.is_requested(pgid);
        let yields = |other: Scrub| is_requested && !self.scrubs.is_requested(other.pgid);
        if page.next.is_none() && self.scrubs.current.is_none_or(yields) {
            (self.scrubs.current, self.scrubs.wake_at) = (None, Some(self.now.steady));
        }
        let is_paced = self.has_active_clients() && !is_requested;
        let bytes = page.count.length_bytes + page.count.objects.saturating_sub(1) * OBJECT_BYTES_MIN;
        let paced_us = if is_paced { self.scrub_pace_us(pgid, bytes) } else { 0 };
        paced_us.clamp(if page.is_incomplete { SHARDS_PAUSE_US.0 } else { 0 }, SHARDS_PAUSE_US.1)
    }

    fn step_scrub(&mut self, pgid: PgId, begins: bool) {
        let Some(interval) = self.interval_of(pgid) else { return };
        let since = self.now.steady;
        self.scrubs.current = Some(Scrub { pgid, interval, step: Step::Running { since } });
        self.scrubs.wake_at = Some(since.plus_ms(STEP_MAX_MS));
        self.tell(pgid, PgEvent::Scrub { begins });
    }

    /// Handles the end of a step.
    pub(super) fn scrubbed(&mut self, pgid: PgId, scrubbed: Scrubbed) {
        let now = self.now.steady;
        let (object, len, damaged, is_inconsistent) = match scrubbed {
            Scrubbed::Object { object, len, damaged, is_inconsistent } => {
                (object, len, damaged, is_inconsistent)
            }
            Scrubbed::All => {
                // A scrub that was running when an operator asked for another does not answer that.
                if self
                    .pgs
                    .get_mut(&pgid)
                    .and_then(|group| group.scrub_place.take_if(|place| !place.is_at_shards))
                    .is_some()
                {
                    self.scrubs.requested.remove(&pgid);
                }
                self.scrubs.current = None;
                self.scrubs.wake_at = Some(now);
                return;
            }
        };
        let Some(group) = self.pgs.get_mut(&pgid) else { return };
        group.scrub.objects += 1;
        if group.pg.is_scrubbed_in_turn(&object)
            && let Some(place) = group.scrub_place.as_mut().filter(|place| !place.is_at_shards)
        {
            place.after = Some(object.clone());
        }
        for osd in damaged.into_iter().map(Some).chain(is_inconsistent.then_some(None)) {
            group.scrub.note_damaged(object.clone(), osd);
        }
        let is_requested = self.scrubs.requested.contains(&pgid);
        let has_clients = self.has_active_clients();
        // The tally leaves the size of clones out, and most of their blocks are read with the head.
        let paced_us =
            self.scrub_pace_us(pgid, if object.snap == cairn_types::SnapId::HEAD { len } else { 0 });
        let Some(scrub) = self.scrubs.current.as_mut().filter(|scrub| scrub.pgid == pgid) else { return };
        let Step::Running { since } = scrub.step else { return };
        let took_us = now.0.saturating_sub(since.0);
        let pause_us = match (is_requested, has_clients) {
            (true, false) => 0,
            (true, true) => took_us * REQUESTED_PAUSE,
            (false, _) => took_us,
        };
        scrub.step = Step::Waiting { until: Steady(since.0.saturating_add(paced_us)) };
        self.scrubs.wake_at = Some(Steady(now.0 + pause_us));
    }

    /// Share of the time for all groups that an object of this size has, microseconds. Shards take half of it.
    fn scrub_pace_us(&self, pgid: PgId, len: u64) -> u64 {
        let all = self.led().map(|group| {
            let Tally { objects, bytes, .. } = group.pg.info().tally.at_least_zero();
            bytes.saturating_add(objects.saturating_mul(OBJECT_BYTES_MIN))
        });
        let all = all.fold(0, u64::saturating_add).max(1);
        let within_ms = self.config.scrub_within_ms * self.scrub_hours().count() / 24;
        let within_us = u128::from(within_ms) * if self.has_shards(pgid) { 500 } else { 1_000 };
        let share_us = u128::from(len.saturating_add(OBJECT_BYTES_MIN)) * within_us / u128::from(all);
        u64::try_from(share_us.min(within_us)).unwrap_or(u64::MAX)
    }

    /// Handles a request about a group's scrub. Returns any other request.
    pub(super) fn scrub_request(&mut self, conn: ConnId, request: Box<OpRequest>) -> Option<Box<OpRequest>> {
        let Some(begins) = begins(&request) else { return Some(request) };
        let (pgid, epoch) = (request.pg, self.maps.epoch());
        if !self.leads(pgid) {
            self.refuse(conn, &request, ErrorCode::STALE, epoch);
            return None;
        }
        if begins && !self.has_all_copies(pgid) {
            self.refuse(conn, &request, ErrorCode::BUSY, epoch);
            return None;
        }
        if begins {
            let requested = &self.scrubs.requested;
            // A scrub that nobody requested is repeated later.
            if !self.scrubs.current.is_some_and(|scrub| requested.contains(&scrub.pgid)) {
                self.scrubs.current = None;
                self.scrubs.wake_at = Some(self.now.steady);
            }
            if self.scrubs.requested.insert(pgid) {
                self.pgs.get_mut(&pgid)?.scrub_place = None;
            }
        }
        let group = self.pgs.get(&pgid)?;
        let ScrubResult { objects, damaged, copies } = &group.scrub;
        let copy = |(object, osd): &(ObjectKey, Option<OsdId>)| DamagedCopy {
            object: (**object).clone(),
            osd: *osd,
        };
        let status = ScrubStatus {
            is_pending: self.scrubs.requested.contains(&pgid),
            last: group.pg.info().history.last_scrub,
            objects: *objects,
            damaged: *damaged,
            copies: copies.iter().map(copy).collect::<Vec<_>>().into(),
        };
        let output = OpOutput::Scrub(Box::new(status));
        let reply = OpReply {
            request: request.request,
            epoch,
            code: ErrorCode::OK,
            user_version: 0,
            results: vec![OpResult { output, ..no_output(ErrorCode::OK) }].into(),
        };
        self.out.push(Effect::Reply { conn, reply, payload: Payload::none() });
        None
    }
}
