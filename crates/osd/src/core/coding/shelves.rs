//! The shelves of this OSD.

use super::{CodingAnswer, CodingQuery, ShelfChange, keeps_shard, set_of};
use crate::core::execute::Asked;
use crate::core::{Effect, Osd, Query, QueryAnswer, ShelfMessage, ShelfTag};
use cairn_coding::shelf::{Answer, Request, Shelf, Verb};
use cairn_types::{Epoch, ObjectKey, OsdId, OsdMap, PgId, ShardSet};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Most blocks that the requests in progress may read or write, in each budget.
const BLOCKS_MAX: usize = 16_384;

#[derive(Clone, Debug)]
enum Job {
    Request {
        from: OsdId,
        tag: ShelfTag,
        request: Box<Request>,
    },
    /// A step in the removal of shards that belong elsewhere.
    Purge(Option<(Shelf, Option<ObjectKey>)>),
}

/// What must not change from the query of a job until its own change is durable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lock {
    /// Shards never change, so a read finds the right bytes or none.
    Nothing,
    Hash(u32),
    /// A listing must show only what is durable, and nothing that is being removed.
    All,
}

impl Job {
    fn lock(&self) -> Lock {
        let Job::Request { request, .. } = self else { return Lock::All };
        match request.verb {
            Verb::Read(_) | Verb::Sum(..) | Verb::Compare(_) | Verb::Reserve(_) | Verb::Fill => Lock::Nothing,
            Verb::Put(_) | Verb::Keep(_) => Lock::Hash(request.shard.hash),
            Verb::List(_) => Lock::All,
        }
    }

    /// The map that it needs. One without the sender's incarnation has no address for the answer.
    fn epoch(&self) -> Epoch {
        if let Job::Request { tag, request, .. } = self { request.epoch.max(tag.up_from) } else { Epoch(0) }
    }
}

fn blocks_of(request: &Request) -> usize {
    1 + match &request.verb {
        Verb::Read(blocks) | Verb::Sum(blocks, _) => blocks.len(),
        Verb::Put(put) => put.written.len(),
        Verb::Keep(kept) => kept.len() / 512,
        Verb::Compare(_) | Verb::List(_) | Verb::Reserve(_) | Verb::Fill => 0,
    }
}

/// Reads of clients have a budget of their own.
fn budget_of(tag: ShelfTag, request: &Request) -> usize {
    (tag.is_urgent && !matches!(request.verb, Verb::Put(_))).into()
}

/// The positions of an OSD, with the ids of their codes.
fn positions(sets: &[ShardSet], osd: OsdId) -> impl Iterator<Item = (u16, usize)> {
    sets.iter().flat_map(move |set| {
        let is_own = move |at: &usize| set.holders[*at].osds().any(|other| other == osd);
        (0..set.holders.len()).filter(is_own).map(|at| (set.code.id, at))
    })
}

/// A target that is filled by a listing of this shelf would miss a shard whose sender does not know of it.
fn is_outdated_put(map: &OsdMap, Request { epoch, shelf, shard, verb }: &Request) -> bool {
    matches!(verb, Verb::Put(_)) && set_of(map, *shelf, shard.hash).is_some_and(|set| set.changed > *epoch)
}

/// A job waits for its map and its lock, then runs a query, and then perhaps a transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct Shelves {
    waiting: VecDeque<Job>,
    running: BTreeMap<u64, Job>,
    last: u64,
    /// Jobs with a transaction in the store, in its order.
    writing: VecDeque<(u64, Answer)>,
    /// Blocks of all jobs, by [`budget_of`].
    blocks: [usize; 2],
    /// Whether a purge has begun since this OSD started, and since it last lost a position.
    is_purged: bool,
    is_purging: bool,
    /// OSDs that have asked. Their links are kept.
    requesters: BTreeSet<OsdId>,
}

impl Osd {
    pub(in crate::core) fn shard_peers(&self, map: &OsdMap) -> impl Iterator<Item = OsdId> {
        let holders = self.pgs.keys().flat_map(|pgid| map.shard_sets(*pgid)).flat_map(ShardSet::osds);
        holders.chain(self.coding.shelves.requesters.iter().copied()).filter(|osd| map.is_up(*osd))
    }

    pub(super) fn shelves_on_map(&mut self, before: Option<&OsdMap>) {
        let (whoami, Some(map)) = (self.whoami(), self.maps.current()) else { return };
        // A new PG may have inherited a position, and lost it in a map that was skipped here.
        let has_lost = |(_, old, new): (_, Option<&Vec<_>>, Option<&Vec<_>>)| {
            old.is_none_or(|old| {
                positions(old, whoami)
                    .any(|own| new.is_none_or(|new| positions(new, whoami).all(|kept| kept != own)))
            })
        };
        self.coding.shelves.is_purged &=
            !before.is_some_and(|before| before.shards.changes(&map.shards).any(has_lost));
        // Only these may have left shards.
        let has_removed_pools = map.pools.len() as i64 != map.pool_max.0;
        self.coding.shelves.is_purged |=
            !has_removed_pools && map.pools.values().all(|pool| pool.coding.last_id == 0);
        self.start_jobs();
    }

    pub(super) fn shelf_request(&mut self, from: OsdId, tag: ShelfTag, request: Box<Request>) {
        if let Some(answer) = self.answer_about_room(&request) {
            return self.send_shelf_message(from, ShelfMessage::Answer(tag, answer));
        }
        let shelves = &mut self.coding.shelves;
        let blocks = &mut shelves.blocks[budget_of(tag, &request)];
        if *blocks >= BLOCKS_MAX {
            return self.send_shelf_message(from, ShelfMessage::Answer(tag, Answer::Unavailable));
        }
        *blocks += blocks_of(&request);
        shelves.requesters.insert(from);
        let job = Job::Request { from, tag, request };
        if job.lock() == Lock::Nothing && job.epoch() <= self.maps.epoch() {
            return self.start_job(job);
        }
        shelves.waiting.push_back(job);
        self.start_jobs();
    }

    fn start_jobs(&mut self) {
        let (shelves, epoch) = (&mut self.coding.shelves, self.maps.epoch());
        if !shelves.is_purged && !shelves.is_purging {
            (shelves.is_purged, shelves.is_purging) = (true, true);
            shelves.waiting.push_back(Job::Purge(None));
        }
        let mut held: Vec<Lock> =
            shelves.running.values().map(Job::lock).filter(|lock| *lock != Lock::Nothing).collect();
        for job in std::mem::take(&mut shelves.waiting) {
            let (lock, has_map) = (job.lock(), job.epoch() <= epoch);
            let is_free = lock == Lock::Nothing
                || !held.iter().any(|other| lock == Lock::All || [lock, Lock::All].contains(other));
            // One that waits holds later ones up, so that it does not starve.
            held.extend((has_map && lock != Lock::Nothing).then_some(lock));
            if has_map && is_free { self.start_job(job) } else { self.coding.shelves.waiting.push_back(job) }
        }
    }

    fn start_job(&mut self, job: Job) {
        let (collection, query) = match (&job, self.maps.current()) {
            (Job::Request { request, .. }, _) => {
                (request.shelf.collection(), CodingQuery::Shelf(request.clone()))
            }
            (Job::Purge(after), Some(map)) => (
                crate::persist::HOST,
                CodingQuery::Strays { map: map.clone(), whoami: self.whoami(), after: after.clone() },
            ),
            (Job::Purge(_), None) => return self.coding.shelves.is_purging = false,
        };
        self.coding.shelves.last += 1;
        let number = self.coding.shelves.last;
        self.coding.shelves.running.insert(number, job);
        self.ask(collection, Query::Coding(query.into()), Asked::Shelf(number));
    }

    /// Whether a job is a put whose sender no longer leads the PG. Its successor may have swept this shelf already.
    fn is_put_of_former_primary(&mut self, number: u64) -> bool {
        let Some(Job::Request { from, request, .. }) = self.coding.shelves.running.get(&number) else {
            return false;
        };
        let is_put = matches!(request.verb, Verb::Put(_));
        let Some(view) = self.view.as_ref().filter(|view| is_put && view.epoch >= request.epoch) else {
            return false;
        };
        let pgid = view.ancestor(PgId { pool: request.shelf.pool, seed: request.shard.hash });
        view.group(pgid, &mut self.places).is_some_and(|map| map.primary != Some(*from))
    }

    pub(in crate::core) fn shelf_queried(&mut self, number: u64, answer: QueryAnswer) {
        if self.is_put_of_former_primary(number) {
            return self.end_job(number, Answer::Unavailable);
        }
        let (whoami, Some(map), QueryAnswer::Coding(answer)) = (self.whoami(), self.maps.current(), answer)
        else {
            return self.end_job(number, Answer::Unavailable);
        };
        let Some(job) = self.coding.shelves.running.get_mut(&number) else { return };
        let (shelf, change, answer) = match (job, *answer) {
            (Job::Purge(after), CodingAnswer::Strays { shelf, change, next }) => {
                *after = Some((shelf, next));
                (shelf, change, Answer::More)
            }
            // What a former holder lacks is not lost.
            (Job::Request { request, .. }, _)
                if !keeps_shard(map, whoami, request.shelf, request.shard.hash)
                    || is_outdated_put(map, request) =>
            {
                (request.shelf, None, Answer::Unavailable)
            }
            (Job::Request { request, .. }, CodingAnswer::Change(change, answer)) => {
                (request.shelf, Some(change), answer)
            }
            (_, CodingAnswer::Answer(answer)) => return self.end_job(number, answer),
            _ => return self.end_job(number, Answer::Unavailable),
        };
        let Some(change) = change else { return self.end_job(number, answer) };
        if let ShelfChange::Put { shard, put, replaces, shared_blocks } = &change {
            if !self.take_room_for_shard((shelf, shard.hash), put, *replaces, *shared_blocks) {
                return self.end_job(number, Answer::Unavailable);
            }
            self.damaged_objects += u64::from(*replaces && put.base.is_none() && put.lost.is_empty());
        }
        self.coding.shelves.writing.push_back((number, answer));
        self.store_waits.handed_in(self.now.steady.0);
        self.out.push(Effect::PersistShelf(shelf, change));
    }

    pub(in crate::core) fn shelf_persisted(&mut self) {
        self.store_waits.persisted(self.now.steady.0);
        if let Some((number, answer)) = self.coding.shelves.writing.pop_front() {
            self.end_job(number, answer);
        }
    }

    fn end_job(&mut self, number: u64, answer: Answer) {
        let shelves = &mut self.coding.shelves;
        let Some(job) = shelves.running.remove(&number) else { return };
        let had_lock = job.lock() != Lock::Nothing;
        match job {
            Job::Purge(_) if answer == Answer::More => shelves.waiting.push_back(job),
            Job::Purge(_) => shelves.is_purging = false,
            Job::Request { from, tag, request } => {
                shelves.blocks[budget_of(tag, &request)] -= blocks_of(&request);
                self.send_shelf_message(from, ShelfMessage::Answer(tag, answer));
            }
        }
        if had_lock {
            self.start_jobs();
        }
    }
}
