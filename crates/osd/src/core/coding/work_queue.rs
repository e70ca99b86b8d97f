//! What the primary of a PG has to do about its shards, and to know its size. None of it is stored: a new primary gets a
//! [handover](super::handover), or looks at all objects.

use super::handover::Telling;
use crate::core::IMAGE_HEADER_PREFIX;
use crate::core::watch::OWN_SESSION;
use cairn_coding::pass::Progress;
use cairn_coding::task::Error;
use cairn_coding::{BLOCK, Count};
use cairn_core::Steady;
use cairn_pg::{EntryKind, Pg, Settled, Version};
use cairn_types::{Code, CodingStat, Epoch, ObjectKey, ShardSet, SnapId};
use std::collections::{BTreeMap, BTreeSet};

/// Most objects that wait by name. Beyond that, a pass finds them.
const NAMES_MAX: usize = 1_024;
/// Pause after the first failure, milliseconds. It doubles up to 128 times as much.
const RETRY_MS: u64 = 50;
/// Time that a PG gets to settle before its shards are looked after without that, milliseconds.
const SETTLE_MS: u64 = 2_000;

/// The kinds of work, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Work {
    /// Removes the shards of deleted versions.
    Release,
    /// Repairs what a read has found damaged.
    Repair,
    /// Removes garbage while `Reconcile` fails or cannot run.
    MakeRoom,
    /// Fills targets while the PG is not settled. Only `MakeRoom` runs then too.
    Rebuild,
    /// Fills targets, and removes garbage.
    Reconcile,
    /// Folds, unfolds and counts.
    Convert,
    Scrub,
}

/// Work that has begun.
#[derive(Clone, Debug, Default)]
pub(super) struct Pass {
    /// The sum of its pages so far.
    pub sum: Progress,
    pub not_before: Steady,
    /// Pages that have failed in a row.
    pub failures: u32,
    /// For `Convert`: it has left nothing replicated so far.
    pub is_eager: bool,
}

/// All that a task relies on. It ends when any of it changes.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Basis {
    pub interval: Epoch,
    pub split_bits: u8,
    pub settled: Option<Settled>,
    /// None of them says that it is unused: a task goes on when its set gets the first data.
    pub sets: Vec<ShardSet>,
    pub code: Option<Code>,
}

/// Since when each kind of pass has found blocks of an object that nobody can read.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadErrors(BTreeMap<(Work, ObjectKey), Steady>);

impl ReadErrors {
    fn note(&mut self, work: Work, pass: &Progress, now: Steady) {
        // An object that was given up is not named again, and would wait anew if the pass is repeated.
        if pass.unreadable.is_empty() && !pass.is_incomplete {
            self.0.retain(|(kind, _), _| *kind != work);
        }
        for object in &pass.unreadable {
            self.0.entry((work, object.clone())).or_insert(now);
        }
    }

    pub fn older_than(&self, now: Steady, ms: u64) -> BTreeSet<ObjectKey> {
        self.0
            .iter()
            .filter(|(_, since)| now.ms_since(**since) >= ms)
            .map(|((_, object), _)| object.clone())
            .collect()
    }
}

/// Several passes may be under way, but only one has a task at a time, for one page.
#[derive(Clone, Debug)]
pub(super) struct WorkQueue {
    pub basis: Basis,
    /// Whether it has yet to take over from the last one.
    pub is_new: bool,
    pub telling: Telling,
    /// The task, its work and its start.
    pub task: Option<(u64, Work, Steady)>,
    pub passes: BTreeMap<Work, Pass>,
    /// When each kind of pass has last ended.
    pub ended: BTreeMap<Work, Steady>,
    /// The last log entry that is accounted for.
    seen: Version,
    /// The same, when no deletion was waiting for its `Release`.
    pub released_to: Version,
    /// Bytes that clients have changed since the last `Convert` began, and when they last did.
    pub written: (u64, Steady),
    pub deleted: BTreeSet<ObjectKey>,
    pub suspects: BTreeSet<ObjectKey>,
    /// Whether a shelf may have garbage that `deleted` does not name.
    pub is_unswept: bool,
    /// The sum of the last `Convert`. The first only counts, since one that folds may take hours.
    pub counted: Option<Count>,
    /// Whether the code has changed since, so that the next one only counts, too.
    pub is_count_stale: bool,
    /// Bytes that clients have changed since that began, and whether the size of an image may be among them.
    pub uncounted_bytes: u64,
    pub has_new_header: bool,
    /// Whether that has folded all that it found.
    pub is_tidy: bool,
    pub lost: CodingStat,
    pub read_errors: ReadErrors,
    /// Bulk writes go to replicas until then.
    pub bulk_from: Steady,
    /// `MakeRoom` yields to a rebuild until then, so that its waits for a silent holder do not slow that down.
    pub room_from: Steady,
    /// When a fold has last taken data from the replicas.
    pub freed_at: Option<Steady>,
    /// What the monitors must hear, as in [`cairn_mon_api::ShardsDone`], and when they are told again.
    pub news: (BTreeMap<u16, Option<Epoch>>, Steady),
}

impl WorkQueue {
    pub fn new(basis: Basis, pg: &Pg, now: Steady) -> WorkQueue {
        let first = [(!basis.sets.is_empty()).then_some(Work::Reconcile), Some(Work::Convert)];
        WorkQueue {
            basis,
            is_new: true,
            telling: Telling::default(),
            task: None,
            passes: first.into_iter().flatten().map(|work| (work, Pass::default())).collect(),
            ended: BTreeMap::new(),
            seen: pg.log().head(),
            released_to: pg.log().head(),
            written: (0, now),
            deleted: BTreeSet::new(),
            suspects: BTreeSet::new(),
            is_unswept: false,
            counted: None,
            is_count_stale: false,
            uncounted_bytes: 0,
            has_new_header: false,
            is_tidy: false,
            lost: CodingStat::default(),
            read_errors: ReadErrors::default(),
            bulk_from: now,
            room_from: now,
            freed_at: None,
            news: Default::default(),
        }
    }

    /// Goes on after a change of the basis. The caller has aborted the task.
    pub fn rebase(&mut self, basis: Basis, pg: &Pg, now: Steady) {
        self.is_unswept |= self.task.take().is_some();
        self.is_unswept &= !basis.sets.is_empty();
        // A repair of a replica changes no version, so the passes keep their places.
        if basis.interval == self.basis.interval
            && (&basis.sets, basis.code) == (&self.basis.sets, self.basis.code)
        {
            self.basis = basis;
            return;
        }
        let old = std::mem::replace(self, WorkQueue::new(basis, pg, now));
        self.is_count_stale = old.is_count_stale || old.basis.code != self.basis.code;
        (self.counted, self.uncounted_bytes, self.lost) = (old.counted, old.uncounted_bytes, old.lost);
    }

    /// Lets the next [`WorkQueue::follow`] begin at an earlier entry.
    pub fn follow_from(&mut self, version: Version) {
        self.seen = self.seen.min(version);
        self.released_to = self.seen;
    }

    /// Whether no deleted version waits for the removal of its shards.
    pub fn is_released(&self) -> bool {
        self.deleted.is_empty() && !self.passes.contains_key(&Work::Release)
    }

    /// Whether all garbage belongs to deletions since `released_to`, or to a task that runs.
    pub fn is_swept(&self) -> bool {
        !self.is_unswept && !self.passes.contains_key(&Work::Reconcile) && self.lost.lost.is_empty()
    }

    /// Reads what clients have done from the log, so that their writes need not tell anybody.
    pub fn follow(&mut self, pg: &Pg, now: Steady) {
        let (log, before) = (pg.log(), self.written.0);
        let missed = log.tail().version.saturating_sub(self.seen.version);
        self.written.0 = before.saturating_add(missed.saturating_mul(BLOCK));
        self.is_unswept |= missed > 0 && !self.basis.sets.is_empty();
        let seen = self.seen;
        for entry in log.iter().rev().take_while(|entry| entry.version > seen) {
            let is_own = entry.request.is_some_and(|request| request.client & OWN_SESSION == OWN_SESSION);
            let bytes = match (entry.kind, entry.dirty) {
                (EntryKind::Error, _) => continue,
                (EntryKind::Modify, _) if is_own || entry.object.snap != SnapId::HEAD => continue,
                (EntryKind::Modify, Some(dirty)) if dirty.begin < dirty.end => {
                    dirty.end.min(cairn_wire::op::OBJECT_LEN_MAX as u32).saturating_sub(dirty.begin).into()
                }
                _ if entry.object.name.starts_with(IMAGE_HEADER_PREFIX) => {
                    self.has_new_header = true;
                    BLOCK
                }
                (EntryKind::Modify, Some(_)) => BLOCK,
                _ => {
                    self.release(entry.object.head());
                    BLOCK
                }
            };
            self.written.0 = self.written.0.saturating_add(bytes.max(BLOCK));
        }
        if self.written.0 > before {
            self.written.1 = now;
            self.uncounted_bytes = self.uncounted_bytes.saturating_add(self.written.0 - before);
        }
        self.seen = log.head();
        if self.is_released() {
            self.released_to = self.seen;
        }
        for (work, objects) in [(Work::Release, &self.deleted), (Work::Repair, &self.suspects)] {
            if !objects.is_empty() {
                self.passes.entry(work).or_default();
            }
        }
    }

    pub fn begin_convert(&mut self, is_eager: bool) {
        (self.written.0, self.has_new_header) = (0, false);
        self.passes.insert(Work::Convert, Pass { is_eager, ..Pass::default() });
    }

    /// Notes an object that may have shards which no version names.
    pub fn release(&mut self, object: ObjectKey) {
        match self.deleted.len() < NAMES_MAX {
            _ if self.basis.sets.is_empty() => {}
            true => {
                _ = self.deleted.insert(object);
            }
            false => {
                self.is_unswept = true;
            }
        }
    }

    /// Begins or ends [`Work::Rebuild`]. It waits a little, because most PGs settle at once.
    pub fn plan_rebuild(&mut self, now: Steady) {
        let is_open = |set: &ShardSet| set.has_target() && !self.news.0.contains_key(&set.code.id);
        if !self.basis.sets.iter().any(is_open) {
            self.passes.remove(&Work::Rebuild);
        } else if self.basis.settled.is_none() {
            self.passes
                .entry(Work::Rebuild)
                .or_insert(Pass { not_before: now.plus_ms(SETTLE_MS), ..Pass::default() });
        }
    }

    /// Begins or ends [`Work::MakeRoom`], with a rest between its passes.
    pub fn plan_room(&mut self, now: Steady, rest_ms: u64) {
        if self.basis.settled.is_none() && !self.basis.sets.is_empty()
            || self.passes.get(&Work::Reconcile).is_some_and(|pass| pass.failures > 0)
        {
            let rested = self.ended.get(&Work::MakeRoom).map_or(now, |at| at.plus_ms(rest_ms));
            self.passes
                .entry(Work::MakeRoom)
                .or_insert(Pass { not_before: rested.max(now.plus_ms(SETTLE_MS)), ..Pass::default() });
        } else {
            self.passes.remove(&Work::MakeRoom);
        }
    }

    /// The passes that may have a turn now.
    pub fn due(&self, now: Steady) -> impl Iterator<Item = (&Work, &Pass)> {
        self.passes.iter().filter(move |(work, pass)| {
            pass.not_before <= now
                && match work {
                    Work::MakeRoom => {
                        self.room_from <= now
                            || self.passes.get(&Work::Rebuild).is_none_or(|pass| pass.failures > 0)
                    }
                    Work::Rebuild => self.basis.settled.is_none(),
                    _ => self.basis.settled.is_some() && !self.is_new,
                }
        })
    }

    pub fn suspect(&mut self, object: ObjectKey) {
        if self.suspects.len() < NAMES_MAX {
            self.suspects.insert(object);
        }
    }

    /// Estimate of the bytes that a pass could fold.
    pub fn backlog(&self) -> u64 {
        self.counted.map_or(0, |count| count.foldable_bytes).saturating_add(self.written.0)
    }

    /// The space that the PG takes now, given the sum of the sizes of its objects.
    pub fn estimate(&self, length_bytes: u64) -> Option<Count> {
        let mut count = self.counted?.estimate(length_bytes, self.uncounted_bytes);
        if let Some(Pass { sum, .. }) = self.passes.get(&Work::Convert) {
            // A conversion shows its progress.
            let less = sum.before.space.zip(sum.count.space, u64::saturating_sub);
            let more = sum.count.space.zip(sum.before.space, u64::saturating_sub);
            count.space = count.space.zip(less, u64::saturating_sub).zip(more, u64::saturating_add);
        }
        Some(count)
    }

    pub fn fails_to_unfold(&self) -> bool {
        self.basis.code.is_none() && self.passes.get(&Work::Convert).is_some_and(|pass| pass.failures > 0)
    }

    pub fn has_target(&self) -> bool {
        self.basis.sets.iter().any(ShardSet::has_target)
    }

    /// The sets of codes that the pool no longer wants.
    pub fn outdated(&self) -> impl Iterator<Item = &ShardSet> {
        self.basis.sets.iter().filter(|set| Some(set.code) != self.basis.code)
    }

    /// Takes the result of a page. The next one is not due `until` then.
    pub fn advance(&mut self, work: Work, result: Result<Progress, Error>, now: Steady, until: Steady) {
        let Some(pass) = self.passes.get_mut(&work) else { return };
        let Ok(page) = result else {
            (pass.not_before, pass.failures) =
                (now.plus_ms(RETRY_MS << pass.failures.min(7)), pass.failures + 1);
            self.is_unswept |= !self.basis.sets.is_empty();
            return;
        };
        self.is_unswept |= page.is_unswept;
        self.freed_at = (page.folded_bytes > 0).then_some(now).or(self.freed_at);
        page.stat.lost.iter().for_each(|image| self.lost.note_lost(image));
        (pass.not_before, pass.failures) = (until, 0);
        pass.sum.append(page);
        if pass.sum.next.is_some() {
            return;
        }
        let Some(Pass { sum, is_eager, .. }) = self.passes.remove(&work) else { return };
        self.ended.insert(work, now);
        self.read_errors.note(work, &sum, now);
        match work {
            Work::Reconcile | Work::Rebuild if sum.is_incomplete => {
                self.passes.insert(work, Pass { not_before: now.plus_ms(RETRY_MS << 7), ..Pass::default() });
            }
            Work::Reconcile | Work::Rebuild => {
                let filled = self.basis.sets.iter().filter(|set| set.has_target());
                filled.for_each(|set| _ = self.news.0.entry(set.code.id).or_insert(Some(set.changed)));
                if work == Work::Reconcile {
                    self.lost = sum.stat;
                }
            }
            Work::Convert => {
                let unused: Vec<_> =
                    self.outdated().map(|set| set.code.id).filter(|code| !sum.codes.contains(code)).collect();
                self.news.0.extend(unused.into_iter().map(|code| (code, None)));
                let is_foldable = sum.count.foldable_bytes > 0;
                let has_only_counted =
                    self.counted.replace(sum.count).is_none() | std::mem::take(&mut self.is_count_stale);
                let has_work = is_foldable || sum.count.space.outdated_bytes > 0;
                if has_only_counted && has_work && !self.basis.sets.is_empty() {
                    self.passes.insert(work, Pass::default());
                }
                // The lost blocks may have been overwritten or deleted.
                self.is_unswept |= !self.lost.lost.is_empty();
                self.is_tidy = (is_eager || !is_foldable) && !sum.is_incomplete;
                self.uncounted_bytes = self.written.0;
            }
            Work::Release | Work::Repair | Work::MakeRoom | Work::Scrub => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_coding::shelf::start_of;
    use cairn_types::PoolId;

    #[test]
    fn a_late_read_error_gets_its_own_time() {
        let (objects, at) = ([1, 2].map(|hash| start_of(PoolId(1), hash)), |ms| Steady(0).plus_ms(ms));
        let first = |count| BTreeSet::from_iter(objects[..count].iter().cloned());
        let mut errors = ReadErrors::default();
        for (count, ms) in [(1, 0), (2, 90)] {
            errors.note(Work::Convert, &Progress { unreadable: first(count), ..Progress::default() }, at(ms));
        }
        assert_eq!([99, 189, 190].map(|ms| errors.older_than(at(ms), 100)), [0, 1, 2].map(first));
        errors.note(Work::Convert, &Progress::default(), at(200));
        assert_eq!(errors.older_than(at(300), 100), first(0));
    }
}
