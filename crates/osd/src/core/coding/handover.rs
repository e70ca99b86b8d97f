//! What a primary leaves with the other members of its PG, so that the next one need not look at all objects again.
//!
//! It is only in memory: after a blackout all is listed. A handover that says "swept" holds, because no shard is stored
//! before all members have confirmed one that does not, and an OSD forgets its own when it stops being a member.
//! Deletions since then are in the log.

use super::tasks::Caller;
use super::work_queue::{Work, WorkQueue};
use crate::core::{Osd, ScrubPlace, ShelfMessage};
use cairn_coding::task::{Error, Reply};
use cairn_coding::{BLOCK, Canary, Count};
use cairn_core::Steady;
use cairn_mon_api::{PgCommand, Request, ShardsUsed};
use cairn_pg::Version;
use cairn_types::{Epoch, OsdId, PgId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Milliseconds that a new primary waits for a handover.
const ASK_MS: u64 = 1_000;
/// Milliseconds without a new shard after which a PG counts as swept again.
const QUIET_MS: u64 = 1_000;
/// Log entries, and milliseconds, after which mere progress is told. A log has at least four times as many entries.
const RETELL_AFTER: (u64, u64) = (256, 5_000);
/// Milliseconds after which a wait to store shards fails, and after which the monitors are asked again.
const STORING_MS: (u64, u64) = (5_000, 2_000);

/// The state of a primary's work.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Handover {
    /// The log entry up to which deletions have released their shards.
    released_to: Version,
    /// What it was made for: the PG's bits, the wanted code, and each set's code and last change.
    layout: (u8, Option<u16>, Vec<(u16, Epoch)>),
    count: Option<Count>,
    /// Bytes that clients have changed since that count.
    written_bytes: u64,
    /// Sum of the sizes of the objects now.
    length_bytes: u64,
    is_tidy: bool,
    /// Whether no shelf has garbage from before `released_to`.
    is_swept: bool,
    /// How far the scrub after the one at `last_scrub` has come.
    scrub: Option<ScrubPlace>,
    last_scrub: Timestamp,
}

impl Handover {
    /// Estimate of what a replica takes.
    pub(in crate::core) fn replica_bytes(&self) -> Option<u64> {
        Some(self.count?.estimate(self.length_bytes, self.written_bytes).space.replicated_bytes)
    }

    /// Whether the members must hear of it now, after `told` at some time.
    fn is_news(&self, told: &Handover, ms_since: u64) -> bool {
        (&self.layout, self.is_swept, self.count.is_some(), self.scrub.is_some())
            != (&told.layout, told.is_swept, told.count.is_some(), told.scrub.is_some())
            || self.written_bytes == 0 && (told.written_bytes, told.count) != (0, self.count)
            || self.released_to.version >= told.released_to.version + RETELL_AFTER.0
            || ms_since >= RETELL_AFTER.1 && self != told
    }
}

/// A message about the handover of a PG.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HandoverMessage {
    pgid: PgId,
    /// The primary's interval, and its number for the message or for the one that is answered.
    stamp: (Epoch, u64),
    step: HandoverStep,
}

impl HandoverMessage {
    /// Whether its figures can be summed up, and its scrub is in its PG's pool.
    pub fn is_valid(&self) -> bool {
        let (HandoverStep::Keep(handover, _) | HandoverStep::Offer(Some(handover))) = &self.step else {
            return true;
        };
        let after = handover.scrub.as_ref().and_then(|scrub| scrub.after.as_ref());
        let count = handover.count.unwrap_or_default();
        [count.foldable_bytes, count.space.coded_bytes, handover.released_to.version]
            .iter()
            .all(|n| *n < 1 << 60)
            && after.is_none_or(|object| object.pool == self.pgid.pool)
    }
}

/// What a [`HandoverMessage`] says.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum HandoverStep {
    /// From the primary: replaces the handover. It says whether it wants `Kept`.
    Keep(Box<Handover>, bool),
    /// To the primary.
    Kept,
    /// From a primary that has none.
    Ask,
    /// To the primary.
    Offer(Option<Box<Handover>>),
}

/// A work queue's part in the handover.
#[derive(Clone, Debug, Default)]
pub(super) struct Telling {
    /// The members that have yet to answer `Ask`, and when it was sent.
    asked: Option<(BTreeSet<OsdId>, Steady)>,
    told_at: Option<Steady>,
    /// The first handover since the last swept one that asked for `Kept`, and the members that have yet to send it.
    confirming: Option<(u64, BTreeSet<OsdId>)>,
    /// When a task has last begun to store shards, until all of them are named or removed.
    stored_at: Option<Steady>,
    /// When the monitors were last told that a set gets data.
    opened_at: Option<Steady>,
}

/// A call of a task that waits to store shards of a code.
#[derive(Clone, Copy, Debug)]
pub(super) struct Storing {
    pub caller: Caller,
    pub pgid: PgId,
    pub code: u16,
    pub since: Steady,
}

fn layout(work_queue: &WorkQueue) -> (u8, Option<u16>, Vec<(u16, Epoch)>) {
    let sets = work_queue.basis.sets.iter().map(|set| (set.code.id, set.changed));
    (work_queue.basis.split_bits, work_queue.basis.code.map(|code| code.id), sets.collect())
}

impl Osd {
    fn other_members(&self, pgid: PgId) -> BTreeSet<OsdId> {
        let map = self.pgs.get(&pgid).and_then(|group| group.map.as_ref());
        let members = map.into_iter().flat_map(|map| map.acting.iter().chain(&map.up));
        members.copied().filter(|osd| *osd != self.whoami()).collect()
    }

    fn send_handover(&mut self, to: OsdId, pgid: PgId, stamp: (Epoch, u64), step: HandoverStep) {
        self.send_shelf_message(to, ShelfMessage::Handover(HandoverMessage { pgid, stamp, step }.into()));
    }

    /// Lets a new work queue go on where the last one has ended, as soon as that is known.
    pub(super) fn take_over(&mut self, pgid: PgId) -> Option<()> {
        let (now, is_level_4) = (self.now.steady, self.is_level_4());
        self.coding
            .work_queues
            .get(&pgid)
            .filter(|work_queue| work_queue.is_new && work_queue.basis.settled.is_some())?;
        let members = self.other_members(pgid);
        let (work_queue, group) = (self.coding.work_queues.get_mut(&pgid)?, self.pgs.get_mut(&pgid)?);
        let Some((_, handover)) = &group.handover else {
            match &work_queue.telling.asked {
                Some((silent, at)) => work_queue.is_new = !silent.is_empty() && now.ms_since(*at) < ASK_MS,
                None if !is_level_4 || group.pg.log().head() == Version::ZERO => work_queue.is_new = false,
                None => {
                    let stamp = (work_queue.basis.interval, 0);
                    work_queue.telling.asked = Some((members.clone(), now));
                    members
                        .into_iter()
                        .for_each(|osd| self.send_handover(osd, pgid, stamp, HandoverStep::Ask));
                }
            }
            return None;
        };
        work_queue.is_new = false;
        if handover.layout.0 == work_queue.basis.split_bits
            && group.scrub_place.is_none()
            && handover.last_scrub == group.pg.info().history.last_scrub
            && !self.scrubs.is_requested(pgid)
        {
            group.scrub_place.clone_from(&handover.scrub);
        }
        if work_queue.counted.is_none() {
            (work_queue.counted, work_queue.uncounted_bytes) = (handover.count, handover.written_bytes);
        }
        if handover.layout != layout(work_queue) {
            return None;
        }
        if handover.count.is_some() && work_queue.outdated().next().is_none() {
            work_queue.passes.remove(&Work::Convert);
            work_queue.ended.insert(Work::Convert, now);
            (work_queue.written.0, work_queue.is_tidy) = (handover.written_bytes, handover.is_tidy);
        }
        if handover.is_swept && !work_queue.has_target() {
            work_queue.passes.remove(&Work::Reconcile);
        }
        work_queue.follow_from(handover.released_to);
        Some(())
    }

    /// Tells the other members what has changed.
    pub(super) fn hand_over(&mut self, pgid: PgId, wants_answer: bool) -> Option<()> {
        let (now, has_bulk_write) = (self.now.steady, self.coding.has_bulk_write(pgid));
        self.is_level_4().then_some(())?;
        let (work_queue, group) = (self.coding.work_queues.get_mut(&pgid)?, self.pgs.get(&pgid)?);
        let is_idle = work_queue.task.is_none() && !has_bulk_write && work_queue.is_released();
        work_queue.telling.stored_at.take_if(|at| is_idle && !wants_answer && now.ms_since(*at) >= QUIET_MS);
        if !wants_answer && (work_queue.is_new || work_queue.basis.settled.is_none()) {
            return None;
        }
        let is_converting = work_queue.passes.contains_key(&Work::Convert);
        let handover = Handover {
            released_to: work_queue.released_to,
            layout: layout(work_queue),
            count: work_queue.counted,
            written_bytes: work_queue.uncounted_bytes.max(if is_converting { BLOCK } else { 0 }),
            length_bytes: group.pg.info().tally.at_least_zero().bytes,
            is_tidy: work_queue.is_tidy && !is_converting,
            is_swept: work_queue.is_swept() && work_queue.telling.stored_at.is_none(),
            // An operator gets the findings of a whole scrub.
            scrub: group.scrub_place.clone().filter(|_| !self.scrubs.is_requested(pgid)),
            last_scrub: group.pg.info().history.last_scrub,
        };
        let told = group.handover.as_ref().zip(work_queue.telling.told_at);
        if !wants_answer && told.is_some_and(|((_, told), at)| !handover.is_news(told, now.ms_since(at))) {
            return None;
        }
        let stamp = (work_queue.basis.interval, self.coding.tasks.next_number());
        let members = self.other_members(pgid);
        let telling = &mut self.coding.work_queues.get_mut(&pgid)?.telling;
        telling.told_at = Some(now);
        if wants_answer {
            telling.confirming = Some((stamp.1, members.clone()));
        } else if handover.is_swept {
            telling.confirming = None;
        }
        for osd in members {
            self.send_handover(osd, pgid, stamp, HandoverStep::Keep(handover.clone().into(), wants_answer));
        }
        self.pgs.get_mut(&pgid)?.handover = Some((stamp, handover.into()));
        Some(())
    }

    pub(super) fn handover_message(
        &mut self,
        from: OsdId,
        HandoverMessage { pgid, stamp, step }: HandoverMessage,
    ) {
        let work_queue =
            self.coding.work_queues.get_mut(&pgid).filter(|work_queue| work_queue.basis.interval == stamp.0);
        match (step, self.pgs.get_mut(&pgid), work_queue) {
            (HandoverStep::Keep(handover, wants_answer), group, _) => {
                if let Some(group) = group {
                    let is_outdated = stamp.0 < group.pg.info().history.same_interval_since
                        || group.handover.as_ref().is_some_and(|(known, _)| stamp < *known);
                    if is_outdated {
                        return;
                    }
                    group.handover = Some((stamp, handover));
                }
                if wants_answer {
                    self.send_handover(from, pgid, stamp, HandoverStep::Kept);
                }
            }
            (HandoverStep::Kept, _, Some(work_queue)) => {
                if let Some((_, silent)) =
                    work_queue.telling.confirming.as_mut().filter(|(first, _)| stamp.1 >= *first)
                {
                    silent.remove(&from);
                }
                self.resume_storing();
            }
            (HandoverStep::Ask, group, _) => {
                let group = group.filter(|group| group.pg.info().history.same_interval_since == stamp.0);
                let handover = group.and_then(|group| Some(group.handover.as_ref()?.1.clone()));
                self.send_handover(from, pgid, stamp, HandoverStep::Offer(handover));
            }
            (HandoverStep::Offer(handover), Some(group), Some(work_queue)) if work_queue.is_new => {
                let was_asked =
                    work_queue.telling.asked.as_mut().is_some_and(|(silent, _)| silent.remove(&from));
                if was_asked
                    && group.handover.is_none()
                    && group.pg.info().history.same_interval_since == stamp.0
                {
                    group.handover = handover.map(|handover| (stamp, handover));
                }
                self.coding.turn_by(self.now.steady);
            }
            _ => {}
        }
    }

    /// See [`cairn_coding::task::Call::BeginStoring`].
    pub(super) fn begin_storing(&mut self, storing: Storing) {
        let now = self.now.steady;
        let result = match self.may_store(storing.pgid, storing.code) {
            _ if !self.is_task_valid(storing.caller.task) => Err(Error::Overtaken),
            Some(true) => Ok(()),
            Some(false) if now.ms_since(storing.since) < STORING_MS.0 => {
                self.coding.tasks.storing.push(storing);
                return self.coding.wake_by(now.plus_ms(super::tasks::CHECK_MS));
            }
            _ => Err(Error::NotStored),
        };
        self.reply_to(storing.caller, Reply::Ended(result));
    }

    pub(super) fn resume_storing(&mut self) {
        for storing in std::mem::take(&mut self.coding.tasks.storing) {
            self.begin_storing(storing);
        }
    }

    /// Asks for what is missing. Returns `None` if the PG has no such set.
    fn may_store(&mut self, pgid: PgId, code: u16) -> Option<bool> {
        if !self.is_level_4() {
            return Some(true);
        }
        let (now, from) = (self.now.steady, self.whoami());
        let is_unused =
            self.maps.current()?.shard_sets(pgid).iter().find(|set| set.code.id == code)?.is_unused;
        let is_hasty = Canary::PutBeforeHandover.is_on();
        let telling = &mut self.coding.work_queues.get_mut(&pgid)?.telling;
        telling.stored_at = (!is_hasty).then_some(now);
        let must_tell = telling.confirming.is_none() && !is_hasty;
        if is_unused && telling.opened_at.is_none_or(|at| now.ms_since(at) >= STORING_MS.1) {
            telling.opened_at = Some(now);
            self.ask_monitors(Request::Pg(PgCommand::UseShards(ShardsUsed { from, pg: pgid, code })));
        }
        if must_tell {
            self.hand_over(pgid, true);
        }
        let confirming = &self.coding.work_queues.get(&pgid)?.telling.confirming;
        Some(!is_unused && confirming.as_ref().map_or(is_hasty, |(_, silent)| silent.is_empty()))
    }
}
