//! When a PG folds, and whose turn it is.

use super::Coding;
use super::tasks::{Outcome, Owner};
use super::work_queue::{Basis, Pass, Work, WorkQueue};
use crate::core::Osd;
use cairn_coding::pass::{self, Progress};
use cairn_coding::shelf::start_of;
use cairn_coding::task::Error;
use cairn_coding::{Canary, Policy};
use cairn_core::Steady;
use cairn_mon_api::{PgCommand, Request, ShardsDone};
use cairn_types::{Epoch, Holder, ObjectKey, OsdMap, PgId, PoolFlag, PoolId, Pressure, ShardSet, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Thousandths of a pool that stay replicated under writes. Its fullest PG then has twice as much, and is folded. With
/// less, a row would be encoded for each single block.
const REPLICATED_PERMILLE: u64 = 50;
/// Tasks that fold, and tasks of all other kinds. Each holds a few copies of one object.
const TASKS_MAX: usize = 3;
/// Failures in a row after which neither writers nor other PGs wait for a fold.
const STUCK_FAILURES: u32 = 3;
/// Objects in a task of [`Work::Release`].
const RELEASED_MAX: usize = 32;
/// Milliseconds between two looks at the PGs, with and without work.
const LOOK_MS: (u64, u64) = (100, 1_000);
/// Pause for each object of a PG before a pass that can wait, milliseconds. It keeps scans below 1 % of the time.
const REST_PER_OBJECT_MS: u64 = 20;
/// Pause after a page that only counts, while clients are active, in percent of its time.
const COUNT_PAUSE_PERCENT: u64 = 2_000;
/// Further pause between sweeps while a holder is down, since none of them finishes the work.
const DEGRADED_REST_MS: u64 = 30_000;
/// Time after which the monitors are told again, milliseconds.
const REPEAT_MS: u64 = 2_000;
/// What clients may write to a throttled pool besides half of what is folded, and the most that they can save up.
const TRICKLE_BYTES_PER_MS: u64 = 1 << 10;
const ALLOWANCE_MAX: i64 = 64 << 20;
/// Milliseconds until the monitors know that space was taken or freed.
const USAGE_KNOWN_MS: u64 = 15_000;
/// Time that read errors get to pass, in units of `fold_quiet_ms`.
const READ_ERROR_GRACE: u64 = 20;

/// What the map and the disk let a PG do.
#[derive(Clone, Copy)]
pub(super) struct Conditions {
    pub wants_folding: bool,
    pub may_change: bool,
    pub is_urgent: bool,
    cold_before: Option<Timestamp>,
}

impl Coding {
    /// Whether a client may write these bytes now.
    pub fn admits(&mut self, pool: PoolId, bytes: usize) -> bool {
        let Some(left) = self.allowances.get_mut(&pool).filter(|_| bytes > 0) else { return true };
        let is_admitted = *left > 0;
        *left -= if is_admitted { bytes as i64 } else { 0 };
        is_admitted
    }

    fn allow(&mut self, pool: PoolId, bytes: u64) {
        self.allowances
            .entry(pool)
            .and_modify(|left| *left = left.saturating_add_unsigned(bytes).min(ALLOWANCE_MAX));
    }
}

impl Osd {
    fn has_work_queue(&self, map: &OsdMap, pgid: PgId) -> bool {
        self.leads(pgid) && (self.is_level_4() || map.shards.contains_key(&pgid))
    }

    pub(super) fn basis(&self, pgid: PgId) -> Option<Basis> {
        let map = self.maps.current().filter(|map| self.is_up() && self.has_work_queue(map, pgid))?;
        let pg = &self.pgs.get(&pgid)?.pg;
        let mut sets = map.shard_sets(pgid).to_vec();
        sets.iter_mut().for_each(|set| set.is_unused = false);
        Some(Basis {
            interval: pg.info().history.same_interval_since,
            settled: pg.settled().or_else(|| is_hasty(pg, map.shard_sets(pgid)).then(Default::default)),
            split_bits: pg.info().split_bits,
            sets,
            code: map.pools.get(&pgid.pool)?.coding.code,
        })
    }

    pub(super) fn is_work_queue_current(&self, pgid: PgId) -> bool {
        self.coding
            .work_queues
            .get(&pgid)
            .is_some_and(|work_queue| self.basis(pgid).as_ref() == Some(&work_queue.basis))
    }

    pub(super) fn conditions(&self, map: &OsdMap, pgid: PgId) -> Conditions {
        let (coding, usage) =
            (map.pools.get(&pgid.pool).map(|pool| pool.coding).unwrap_or_default(), self.fullness.usage());

        let is_urgent = coding.pressure == Pressure::Urgent
            || coding.urgent_from(map).reached_by(usage.used_bytes(), usage.total_bytes());
        // An absent replica may turn out to be the last one, and would then name shards that a fold has removed.
        let is_replicated = self
            .pgs
            .get(&pgid)
            .and_then(|group| group.map.as_ref())
            .is_some_and(|pg| pg.acting.len() >= pg.size);
        let takes_folds = |set: &ShardSet| {
            let complete = set.holders.iter().filter_map(Holder::complete).count();
            let least = if is_urgent { usize::from(set.code.data) + 1 } else { set.code.width() };
            // A target would miss the new generation.
            let is_moving = set.has_target() && !Canary::FoldDuringMove.is_on();
            let are_up = set.serving(map).count() == complete || Canary::SkipPosition.is_on();
            !is_moving && complete >= least && are_up
        };
        Conditions {
            wants_folding: coding.code.is_some()
                && (coding.is_eager || is_urgent || coding.pressure > Pressure::Low),
            may_change: match coding.code {
                Some(code) => {
                    (is_replicated || is_urgent)
                        && map.shard_sets(pgid).iter().any(|set| set.code == code && takes_folds(set))
                }
                // Below level 4, replicas cannot be asked for room.
                None => is_replicated && map.shards.contains_key(&pgid) && (self.is_level_4() || !is_urgent),
            },
            is_urgent,
            cold_before: coding
                .compress_after_s
                .map(|seconds| Timestamp(self.now.wall.0.saturating_sub(1_000 * u64::from(seconds)))),
        }
    }

    /// See [`cairn_coding::task::Setting::hopeless`].
    pub(super) fn hopeless(&self, pgid: PgId) -> BTreeSet<ObjectKey> {
        let Some(work_queue) = self.coding.work_queues.get(&pgid) else { return BTreeSet::new() };
        work_queue.read_errors.older_than(self.now.steady, READ_ERROR_GRACE * self.config.fold_quiet_ms)
    }

    /// Whether a write that finds no room should wait for folding. Without writes, that ends.
    pub(in crate::core) fn is_folding_for_room(&mut self, pool: PoolId) -> bool {
        let is_within_quota =
            |map: &OsdMap| map.pools.get(&pool).is_some_and(|pool| !pool.flags.has(PoolFlag::Full));
        let Some(map) = self.maps.current().filter(|map| is_within_quota(map)) else { return false };
        // A burst may fill an OSD before the monitors know, and let all PGs fold.
        if map
            .pools
            .get(&pool)
            .is_some_and(|pool| pool.coding.code.is_some() && pool.coding.pressure != Pressure::Urgent)
        {
            let now = self.now.steady;
            if now.ms_since(*self.coding.full_since.entry(pool).or_insert(now)) < USAGE_KNOWN_MS {
                return true;
            }
        }
        self.coding.work_queues.range(PgId { pool, seed: 0 }..=PgId { pool, seed: u32::MAX }).any(
            |(pgid, work_queue)| {
                let Conditions { wants_folding, may_change, .. } = self.conditions(map, *pgid);
                let has_pass =
                    work_queue.passes.get(&Work::Convert).is_some_and(|pass| pass.failures <= STUCK_FAILURES);
                work_queue.freed_at.is_some_and(|at| self.now.steady.ms_since(at) < USAGE_KNOWN_MS)
                    || has_pass && wants_folding && may_change && work_queue.basis.settled.is_some()
            },
        )
    }

    pub(in crate::core) fn give_turns(&mut self) {
        let (now, Some(map)) = (self.now.steady, self.maps.current().cloned()) else { return };
        let led: Vec<PgId> =
            self.pgs.keys().copied().filter(|pgid| self.has_work_queue(&map, *pgid)).collect();
        for (_, work_queue) in
            self.coding.work_queues.extract_if(.., |pgid, _| led.binary_search(pgid).is_err())
        {
            work_queue.task.into_iter().for_each(|(task, ..)| self.coding.tasks.abort(task));
        }

        self.coding.full_since.retain(|pool, at| {
            now.ms_since(*at) < 4 * USAGE_KNOWN_MS
                && map.pools.get(pool).is_some_and(|pool| pool.coding.pressure != Pressure::Urgent)
        });
        let mut ready = led.clone();
        ready.retain(|pgid| self.update_work_queue(&map, *pgid, led.len()).is_some());
        self.coding.allowances.retain(|pool, _| ready.iter().any(|pgid| pgid.pool == *pool));
        ready.chunk_by(|a, b| a.pool == b.pool).for_each(|pgs| self.keep_up(&map, pgs));
        self.coding.looked_at = now;

        let (mut free, mut due) = ([TASKS_MAX; 2], Vec::new());
        for (pgid, work_queue) in &self.coding.work_queues {
            match work_queue.task {
                Some((_, work, _)) => free[usize::from(work == Work::Convert)] -= 1,
                None if ready.binary_search(pgid).is_err() => {}
                None => {
                    // Moves go first, and among them those without a spare shard. Other passes take turns, so that endless folding starves no scrub.
                    let rank = |work, pass: &Pass| {
                        (
                            work > Work::Reconcile || work == Work::Reconcile && !work_queue.has_target(),
                            work > Work::Reconcile || !lacks_spare_shard(&map, *pgid),
                            pass.not_before,
                            work,
                        )
                    };
                    due.extend(work_queue.due(now).map(|(work, pass)| (rank(*work, pass), *pgid)));
                }
            }
        }
        due.sort_unstable();
        for ((.., work), pgid) in due {
            let free = &mut free[usize::from(work == Work::Convert)];
            if *free > 0 && self.begin_turn(&map, pgid, work).is_some() {
                *free -= 1;
            }
        }
        for pgid in &ready {
            self.hand_over(*pgid, false);
        }
        if !led.is_empty() {
            let has_work = |work_queue: &WorkQueue| {
                let is_changing =
                    work_queue.basis.settled.is_none() || now.ms_since(work_queue.written.1) < LOOK_MS.1;
                !work_queue.passes.is_empty() || is_changing && !work_queue.basis.sets.is_empty()
            };
            let is_busy = ready.len() < led.len() || self.coding.work_queues.values().any(has_work);
            self.coding.turn_by(now.next_round_ms(if is_busy { LOOK_MS.0 } else { LOOK_MS.1 }));
        }
    }

    /// Begins the passes that one of the `led` PGs needs by itself. Returns `None` if it can do nothing now.
    fn update_work_queue(&mut self, map: &OsdMap, pgid: PgId, led: usize) -> Option<()> {
        let (now, basis, from) = (self.now.steady, self.basis(pgid)?, self.whoami());
        let Conditions { wants_folding, may_change, cold_before, .. } = self.conditions(map, pgid);
        let pg = &self.pgs.get(&pgid)?.pg;
        let work_queue =
            self.coding.work_queues.entry(pgid).or_insert_with(|| WorkQueue::new(basis.clone(), pg, now));
        if work_queue.basis != basis {
            work_queue.task.into_iter().for_each(|(task, ..)| self.coding.tasks.abort(task));
            work_queue.rebase(basis, pg, now);
        }
        self.take_over(pgid);
        let may_scrub = self.may_scrub_now(pgid);
        let (work_queue, group) = (self.coding.work_queues.get_mut(&pgid)?, self.pgs.get(&pgid)?);
        let pg = &group.pg;
        work_queue.follow(pg, now);
        work_queue.plan_rebuild(now);
        let is_whole = map.used_shard_sets(pgid).all(|set| set.is_whole(map));
        match group.scrub_place.as_ref().filter(|place| place.is_at_shards && is_whole && may_scrub) {
            Some(place) => {
                let sum = Progress { next: place.after.clone(), ..Progress::default() };
                work_queue.passes.entry(Work::Scrub).or_insert(Pass { sum, ..Pass::default() });
            }
            None => drop(work_queue.passes.remove(&Work::Scrub)),
        }

        let scan_ms = pg.info().tally.at_least_zero().objects.saturating_mul(REST_PER_OBJECT_MS);
        let rest_ms = scan_ms.max(self.config.fold_quiet_ms / 10);
        work_queue.plan_room(now, rest_ms);
        let has_rested = |work, rest_ms| {
            !work_queue.passes.contains_key(&work)
                && work_queue.ended.get(&work).is_none_or(|at| now.ms_since(*at) >= rest_ms)
        };
        let are_up = work_queue.basis.sets.iter().flat_map(ShardSet::osds).all(|osd| map.is_up(osd));
        let sweeps = work_queue.is_unswept
            && has_rested(Work::Reconcile, rest_ms + if are_up { 0 } else { DEGRADED_REST_MS });
        let is_quiet = now.ms_since(work_queue.written.1) >= self.config.fold_quiet_ms;
        let counted = work_queue.counted.unwrap_or_default();
        let is_cold = counted.oldest_uncompressed.is_some_and(|oldest| Some(oldest) < cold_before);
        let converts = if wants_folding && may_change {
            is_quiet && (work_queue.written.0 > 0 || !work_queue.is_tidy)
        } else {
            work_queue.written.0 > 0
        } || may_change
            && (is_cold || counted.lacks_allocations || work_queue.outdated().next().is_some());
        // A mere count can wait while its estimate is good, so all PGs together take the time of one.
        let can_wait = work_queue.basis.sets.is_empty()
            && !work_queue.has_new_header
            && work_queue.uncounted_bytes < counted.stored_bytes / 4;
        let pause_ms = if can_wait { scan_ms.saturating_mul(led as u64).max(rest_ms) } else { rest_ms };
        if converts && has_rested(Work::Convert, pause_ms) {
            work_queue.begin_convert(is_quiet);
        }
        if sweeps {
            work_queue.is_unswept = false;
            work_queue.passes.insert(Work::Reconcile, Pass::default());
        }
        if !work_queue.news.0.is_empty() && work_queue.news.1 <= now {
            work_queue.news.1 = now.plus_ms(REPEAT_MS);
            let sets = work_queue.basis.sets.iter();
            let news = sets
                .filter_map(|set| Some((set.code.id, *work_queue.news.0.get(&set.code.id)?, set.changed)));
            for (code, filled, changed) in Vec::from_iter(news) {
                let filled = filled
                    .map(|since| if Canary::EndMoveWithoutSince.is_on() { Epoch(u32::MAX) } else { since });
                self.ask_monitors(Request::Pg(PgCommand::Shards(ShardsDone {
                    from,
                    pg: pgid,
                    code,
                    filled,
                    changed: if self.is_level_4() { changed } else { Epoch(0) },
                })));
            }
        }
        Some(())
    }

    /// Folds the fullest of a pool's PGs while too much of them is replicated, and throttles writers if that lags.
    fn keep_up(&mut self, map: &OsdMap, pgs: &[PgId]) {
        let (mut size, mut backlog, mut folding, mut is_urgent) = (0_u128, 0_u128, 0, false);
        let mut idle = BTreeMap::new();
        for (pgid, work_queue) in pgs.iter().filter_map(|pgid| self.coding.work_queues.get_key_value(pgid)) {
            let conditions = self.conditions(map, *pgid);
            let is_stuck =
                work_queue.passes.get(&Work::Convert).is_some_and(|pass| pass.failures > STUCK_FAILURES);
            if conditions.wants_folding
                && conditions.may_change
                && !is_stuck
                && work_queue.basis.settled.is_some()
            {
                let counted = work_queue.counted.unwrap_or_default();
                let (own, waiting) = (
                    u128::from(counted.space.coded_bytes + counted.foldable_bytes),
                    u128::from(work_queue.backlog()),
                );
                (size, backlog, is_urgent) = (size + own, backlog + waiting, conditions.is_urgent);
                // What the last pass could not fold, the next cannot either, unless that is a while ago.
                let is_new = work_queue.written.0 > 0
                    || work_queue
                        .ended
                        .get(&Work::Convert)
                        .is_none_or(|at| self.now.steady.ms_since(*at) >= LOOK_MS.1)
                        && !work_queue.is_tidy;
                if work_queue.passes.contains_key(&Work::Convert) {
                    folding += 1;
                } else {
                    idle.extend(
                        (is_new && waiting > 0)
                            .then_some(((Reverse(1_000 * waiting / own.max(1)), *pgid), waiting)),
                    )
                }
            }
        }
        let (pool, wanted) = (pgs[0].pool, size * u128::from(REPLICATED_PERMILLE) / 1_000);
        if is_urgent && folding > 0 && backlog > 2 * wanted {
            self.coding.allowances.entry(pool).or_insert(1);
            self.coding.allow(pool, self.now.steady.ms_since(self.coding.looked_at) * TRICKLE_BYTES_PER_MS);
        } else {
            self.coding.allowances.remove(&pool);
        }
        for ((Reverse(permille), pgid), waiting) in idle.into_iter().take(TASKS_MAX.saturating_sub(folding)) {
            if backlog > wanted
                && permille >= REPLICATED_PERMILLE.into()
                && let Some(work_queue) = self.coding.work_queues.get_mut(&pgid)
            {
                work_queue.begin_convert(false);
                backlog -= waiting;
            }
        }
    }

    fn begin_turn(&mut self, map: &OsdMap, pgid: PgId, work: Work) -> Option<()> {
        let Conditions { wants_folding, may_change, is_urgent, cold_before } = self.conditions(map, pgid);
        let (pool, records_allocation) = (map.pools.get(&pgid.pool)?, self.is_level_4());
        let (bits, seed) = (pgid.hash_bits(pool.pg_num), self.now.wall.0);
        let failures = self.coding.work_queues.get(&pgid)?.passes.get(&work)?.failures;
        let is_short =
            work == Work::Convert && may_change && self.is_level_4() && (is_urgent || failures > 0);
        let relieved = if is_short { self.relieved_by_conversion(map, pgid) } else { Vec::new() };
        let work_queue =
            self.coding.work_queues.get_mut(&pgid).filter(|work_queue| work_queue.task.is_none())?;
        let (pass, may_change) = (
            work_queue.passes.get_mut(&work)?,
            may_change && work_queue.counted.is_some() && !work_queue.is_count_stale,
        );
        pass.is_eager &= work != Work::Convert || wants_folding && may_change;
        let policy = Policy {
            code: work_queue.basis.code,
            permille: wants_folding.then_some(if pass.is_eager { 0 } else { REPLICATED_PERMILLE / 2 }),
            cold_before,
            prefix: self.config.fold_prefix,
            replicas: (!self.config.folds_thin_objects).then_some(pool.size),
            records_allocation,
            compresses_all: is_urgent && cold_before.is_some(),
        };
        let after = pass.sum.next.clone().unwrap_or_else(|| start_of(pgid.pool, pgid.seed));
        let objects: Vec<_> = match work {
            Work::Release => {
                std::iter::from_fn(|| work_queue.deleted.pop_first()).take(RELEASED_MAX).collect()
            }
            Work::Repair => work_queue.suspects.pop_first().into_iter().collect(),
            _ => Vec::new(),
        };
        let task = self.new_task(pgid, Owner::WorkQueue, |mut cx| async move {
            pass::ask_fills(&mut cx, &after, &relieved).await;
            let page = match (work, objects.first()) {
                (Work::Repair, Some(object)) => pass::repair_object(&cx, object, seed).await,
                (Work::Release | Work::Repair, _) => cairn_coding::release(&cx, &objects).await,
                (Work::MakeRoom, _) => cairn_coding::make_room(&cx, after, bits, is_urgent).await,
                (Work::Rebuild, _) => cairn_coding::fill_targets(&cx, after, bits).await,
                (Work::Reconcile, _) => pass::reconcile(&cx, after, bits).await,
                (Work::Convert, _) => pass::convert(&cx, after, policy, may_change).await,
                (Work::Scrub, _) => pass::scrub(&cx, after, seed).await,
            };
            page.map(|page| Outcome::Page(page.into()))
        });
        self.coding.work_queues.get_mut(&pgid)?.task = Some((task, work, self.now.steady));
        self.resume_task(task, None);
        Some(())
    }

    pub(super) fn end_turn(&mut self, pgid: PgId, mut result: Result<Progress, Error>) {
        let (now, has_clients) = (self.now.steady, self.has_active_clients());
        self.coding.turn_by(now);
        if let (Ok(page), Some(group)) = (&mut result, self.pgs.get_mut(&pgid)) {
            page.damaged.drain(..).for_each(|(object, osd)| group.scrub.note_damaged(object, osd));
            self.coding.allow(pgid.pool, page.folded_bytes / 2);
        }
        let task = self.coding.work_queues.get_mut(&pgid).and_then(|work_queue| work_queue.task.take());
        let Some((_, work, since)) = task else { return };
        let mut paced_us = 0;
        if let (Work::Scrub, Ok(page)) = (work, &result) {
            paced_us = self.shards_scrubbed(pgid, page);
        }
        let (moving_percent, restoring_percent) = (self.pause_percent(false), self.pause_percent(true));
        let (Some(work_queue), Some(map)) = (self.coding.work_queues.get_mut(&pgid), self.maps.current())
        else {
            return;
        };
        let is_degraded = work_queue.basis.sets.iter().any(|set| !set.is_whole(map));
        let percent = match work {
            Work::Scrub if !self.scrubs.is_requested(pgid) => 100,
            Work::Convert if has_clients && work_queue.basis.sets.is_empty() => COUNT_PAUSE_PERCENT,
            Work::Scrub if has_clients => 100 * crate::core::scrub::REQUESTED_PAUSE,
            Work::Reconcile | Work::Rebuild if lacks_spare_shard(map, pgid) => 0,
            Work::Reconcile | Work::Rebuild if has_clients && is_degraded => restoring_percent,
            Work::Reconcile | Work::Rebuild if has_clients => moving_percent,
            _ => 0,
        };
        // A page that has waited for a dead peer has not loaded anything.
        let until = Steady(now.0 + paced_us.max((now.0 - since.0).min(1_000_000) * percent / 100));
        work_queue.advance(work, result, now, until);
        if work == Work::MakeRoom {
            work_queue.room_from = now.plus_ms(4 * now.ms_since(since));
        }
    }

    /// Begins the scrub of a PG's shards anew. A sweep goes with it.
    pub(in crate::core) fn scrub_shards(&mut self, pgid: PgId) {
        if let Some(work_queue) = self.coding.work_queues.get_mut(&pgid) {
            if let Some((task, ..)) = work_queue.task.take_if(|(_, work, _)| *work == Work::Scrub) {
                self.coding.tasks.abort(task);
            }
            work_queue.passes.remove(&Work::Scrub);
            work_queue.is_unswept = true;
        }
        self.coding.turn_by(self.now.steady);
    }

    /// Whether a PG that is led here may still learn how far its scrub had come.
    pub(in crate::core) fn awaits_handover(&self, pgid: PgId) -> bool {
        self.coding.work_queues.get(&pgid).is_some_and(|work_queue| work_queue.is_new)
    }

    /// Whether the shards of some PG are being scrubbed, and that is not stuck.
    pub(in crate::core) fn is_scrubbing_shards(&self) -> bool {
        let is_running = |work_queue: &WorkQueue| {
            let pass = work_queue.passes.get(&Work::Scrub);
            work_queue.basis.settled.is_some()
                && pass.is_some_and(|pass| pass.failures == 0 && !pass.sum.is_incomplete)
        };
        self.coding.work_queues.values().any(is_running)
    }

    pub(super) fn is_reconciling(&self, pgid: PgId) -> bool {
        self.coding.work_queues.get(&pgid).is_some_and(|work_queue| {
            matches!(work_queue.task, Some((_, Work::Reconcile | Work::Rebuild, _)))
        })
    }
}

/// Whether a PG is being given a shard, and the loss of one more would lose data.
fn lacks_spare_shard(map: &OsdMap, pgid: PgId) -> bool {
    map.used_shard_sets(pgid)
        .any(|set| set.has_target() && set.serving(map).count() <= usize::from(set.code.data))
}

/// Whether a canary takes a PG for settled that is not.
fn is_hasty(pg: &cairn_pg::Pg, sets: &[ShardSet]) -> bool {
    let ignores_redo = Canary::SweepBeforeRedo.is_on()
        || Canary::MoveBeforeRedo.is_on() && sets.iter().any(ShardSet::has_target);
    (Canary::SweepUnfoundObject.is_on() || ignores_redo && pg.missing().is_empty()) && pg.is_serving()
}
