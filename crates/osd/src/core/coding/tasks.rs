//! Runs procedures, and answers their calls.

use super::handover::Storing;
use super::{CodingAnswer, CodingQuery};
use crate::core::execute::Asked;
use crate::core::{Osd, Query, QueryAnswer, ShelfMessage, ShelfTag};
use crate::object::{ReadNeeded, ReadResult};
use cairn_coding::pass::Progress;
use cairn_coding::shelf::{Answer, BLOCKS_MAX, Request, Verb};
use cairn_coding::task::{Call, Context, Error, Reply, Setting, Task, Ticket};
use cairn_coding::{Canary, Coded, Generation};
use cairn_core::Steady;
use cairn_pg::{Event as PgEvent, OpId, Version};
use cairn_types::{Epoch, ObjectKey, OsdId, PgId, SnapId};
use cairn_wire::{BLOCK_LEN, Payload};
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use std::task::Poll;

/// Milliseconds after which other shelves are asked too, and after which a request fails: in the background, and for a
/// client.
const DEADLINES_MS: [(u64, u64); 2] = [(3_000, 30_000), (300, 5_000)];
/// Time between two checks of the deadlines, milliseconds.
pub(super) const CHECK_MS: u64 = 100;
/// Blocks in a transaction after an unfolding has failed. A replica grants only a small part of its free space at once.
const CRAMPED_STEP_BLOCKS: usize = 4;
/// Overdue requests from which on an OSD gets no more.
const LATE_MAX: usize = 1_024;

/// A call of a task.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Caller {
    pub(super) task: u64,
    ticket: Ticket,
}

/// Who waits for a task.
#[derive(Clone, Debug)]
pub(super) enum Owner {
    /// The work queue of its PG.
    WorkQueue,
    /// A client's operation, on a version with this generation.
    Op(OpId, Generation),
    /// A client's write to shards.
    Bulk(OpId),
}

pub(super) enum Outcome {
    Page(Box<Progress>),
    /// The generation of a bulk write.
    Stored(Coded),
    /// The data of an answer.
    Filled(Payload),
    /// The arguments of [`Osd::supply`].
    Read(Vec<ReadNeeded>, Vec<(SnapId, ObjectKey)>, Box<SmallVec<ReadResult, 2>>),
}

#[derive(Clone, Debug)]
struct Running {
    pgid: PgId,
    owner: Owner,
    task: Task<Outcome>,
}

#[derive(Clone, Debug)]
struct Sent {
    caller: Caller,
    tag: ShelfTag,
    pgid: PgId,
    shard: ObjectKey,
    /// The holder, and the epoch since which it is up.
    to: (OsdId, Epoch),
    at: Steady,
    is_late: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tasks {
    running: BTreeMap<u64, Running>,
    /// Last number of a task or a request.
    last: u64,
    /// Replies that came while a task was being resumed.
    inbox: VecDeque<(u64, Option<(Ticket, Reply)>)>,
    is_resuming: bool,
    /// Unanswered requests to shelves. They outlive their tasks, since they show who is slow.
    sent: BTreeMap<u64, Sent>,
    /// Number of the overdue ones for each OSD that had any at the last check.
    late: BTreeMap<(OsdId, bool), usize>,
    /// Calls that wait until a version is committed, and since when.
    barriers: Vec<(Caller, PgId, Version, Steady)>,
    pub storing: Vec<Storing>,
}

/// Most blocks or ranges in a transaction. Each may take three blocks of its record.
pub(super) fn step_blocks(config: &crate::core::Config) -> usize {
    (config.record_bytes_max / 4 / BLOCK_LEN).clamp(1, BLOCKS_MAX)
}

impl Tasks {
    pub fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub fn abort(&mut self, task: u64) {
        self.running.remove(&task);
    }
}

impl Osd {
    /// Creates a task, which [`Osd::resume_task`] starts.
    pub(super) fn new_task<F>(
        &mut self,
        pgid: PgId,
        owner: Owner,
        procedure: impl FnOnce(Context) -> F,
    ) -> u64
    where
        F: Future<Output = Result<Outcome, Error>> + Send + Sync + 'static,
    {
        let is_cramped =
            self.coding.work_queues.get(&pgid).is_some_and(|work_queue| work_queue.fails_to_unfold());
        let setting = Setting {
            sets: self.maps.current().map_or(Vec::new(), |map| map.shard_sets(pgid).to_vec()),
            replicas: self
                .pgs
                .get(&pgid)
                .and_then(|group| group.map.as_ref())
                .map_or(Vec::new(), |map| map.acting.to_vec()),
            relieves: None,
            is_level_4: self.is_level_4(),
            step_blocks: step_blocks(&self.config).min(if is_cramped {
                CRAMPED_STEP_BLOCKS
            } else {
                usize::MAX
            }),
            hopeless: if matches!(owner, Owner::WorkQueue) {
                self.hopeless(pgid)
            } else {
                Default::default()
            },
        };
        let tasks = &mut self.coding.tasks;
        tasks.last += 1;
        tasks.running.insert(tasks.last, Running { pgid, owner, task: Task::new(setting, procedure) });
        tasks.last
    }

    pub(super) fn reply_to(&mut self, caller: Caller, reply: Reply) {
        self.resume_task(caller.task, Some((caller.ticket, reply)));
    }

    /// Whether a task runs, and what it relies on still holds.
    pub(super) fn is_task_valid(&self, task: u64) -> bool {
        self.coding.tasks.running.get(&task).is_some_and(|running| {
            matches!(running.owner, Owner::Op(..)) || self.is_work_queue_current(running.pgid)
        })
    }

    pub(super) fn resume_task(&mut self, task: u64, reply: Option<(Ticket, Reply)>) {
        self.coding.tasks.inbox.push_back((task, reply));
        if std::mem::replace(&mut self.coding.tasks.is_resuming, true) {
            return;
        }
        while let Some((task, reply)) = self.coding.tasks.inbox.pop_front() {
            let is_valid = self.is_task_valid(task);
            let Some(running) = self.coding.tasks.running.get_mut(&task) else { continue };
            let (calls, state) = if is_valid {
                running.task.resume(reply)
            } else {
                (Vec::new(), Poll::Ready(Err(Error::Overtaken)))
            };
            let (pgid, owner) = (running.pgid, running.owner.clone());
            let Poll::Ready(result) = state else {
                let is_urgent = !matches!(owner, Owner::WorkQueue);
                calls.into_iter().for_each(|(ticket, call)| {
                    self.carry_out_call(Caller { task, ticket }, pgid, is_urgent, call)
                });
                continue;
            };
            self.coding.tasks.abort(task);
            match (owner, result) {
                (Owner::Op(id, generation), result) => self.shards_read(id, generation, result),
                (Owner::Bulk(id), result) => self.shards_written(id, result),
                (Owner::WorkQueue, Ok(Outcome::Page(progress))) => self.end_turn(pgid, Ok(*progress)),
                (Owner::WorkQueue, result) => {
                    self.end_turn(pgid, Err(result.err().unwrap_or(Error::Unavailable)))
                }
            }
        }
        self.coding.tasks.is_resuming = false;
    }

    fn carry_out_call(&mut self, caller: Caller, pgid: PgId, is_urgent: bool, call: Call) {
        let query = match (call, self.pgs.get_mut(&pgid)) {
            (Call::Shelf(osd, request), _) => return self.ask_shelf(caller, pgid, is_urgent, osd, request),
            (_, None) => return self.reply_to(caller, Reply::Ended(Err(Error::Unavailable))),
            (Call::Read(object, blocks), _) => CodingQuery::Read(object, blocks),
            (Call::Scan { after, is_single }, _) => CodingQuery::Scan { after, is_single },
            (Call::Commit(commit), _) => return self.begin_commit(caller, pgid, commit),
            (Call::Barrier, Some(group)) => {
                let head = group.pg.log().head();
                return self.await_barrier((caller, pgid, head, self.now.steady));
            }
            (Call::Settled(object), Some(group)) => {
                let reply = if group.pg.is_serving() {
                    Reply::Settled(group.pg.settled_for(&object))
                } else {
                    Reply::Ended(Err(Error::Unavailable))
                };
                return self.reply_to(caller, reply);
            }
            (Call::BeginStoring(code), _) => {
                return self.begin_storing(Storing { caller, pgid, code, since: self.now.steady });
            }
            (Call::NewGeneration, _) => return self.reply_with_generation(caller, pgid, None),
            (Call::Limit(object), _) => {
                let floor = self.coding.bulk_floor(&object).filter(|_| !Canary::SweepRunningFold.is_on());
                return self.reply_with_generation(caller, pgid, floor);
            }
            (Call::Suspect(object), _) => {
                self.tell(pgid, PgEvent::Suspect(object));
                return self.reply_to(caller, Reply::Ended(Ok(())));
            }
        };
        self.ask(pgid, Query::Coding(query.into()), Asked::Task(caller));
    }

    pub(super) fn new_generation(&mut self, pgid: PgId) -> Option<Generation> {
        let group = self.pgs.get_mut(&pgid)?;
        let has_epoch = !Canary::NumberWithoutEpoch.is_on();
        let interval = if has_epoch { group.pg.info().history.same_interval_since } else { Epoch(0) };
        group.generation = Generation::first(interval).max(Generation(group.generation.0 + 1));
        Some(group.generation)
    }

    fn reply_with_generation(&mut self, caller: Caller, pgid: PgId, known: Option<Generation>) {
        let generation = known.or_else(|| self.new_generation(pgid));
        self.reply_to(caller, generation.map_or(Reply::Ended(Err(Error::Unavailable)), Reply::Generation));
    }

    /// Polls, so that writes pay nothing for it.
    fn await_barrier(&mut self, barrier @ (caller, pgid, version, since): (Caller, PgId, Version, Steady)) {
        if self.pgs.get(&pgid).is_none_or(|group| group.pg.has_committed(version)) {
            return self.reply_to(caller, Reply::Ended(Ok(())));
        }
        self.coding.tasks.barriers.push(barrier);
        self.coding.wake_by(self.now.steady.plus_ms(self.now.steady.ms_since(since).clamp(1, CHECK_MS)));
    }

    pub(in crate::core) fn task_queried(&mut self, caller: Caller, answer: QueryAnswer) {
        let answer = if let QueryAnswer::Coding(answer) = answer { Some(*answer) } else { None };
        let reply = match answer {
            Some(CodingAnswer::Answer(answer)) => Reply::Answer(answer),
            Some(CodingAnswer::Versions(page)) => Reply::Versions(page),
            Some(CodingAnswer::Unreadable(object))
                if let Some(running) = self.coding.tasks.running.get(&caller.task) =>
            {
                self.tell(running.pgid, PgEvent::Suspect(object));
                Reply::Ended(Err(Error::Overtaken))
            }
            _ => Reply::Ended(Err(Error::Unavailable)),
        };
        self.reply_to(caller, reply);
    }

    fn ask_shelf(
        &mut self,
        caller: Caller,
        pgid: PgId,
        is_urgent: bool,
        osd: OsdId,
        mut request: Box<Request>,
    ) {
        // The holder must know this interval before it takes or lists shards, in order to refuse former primaries.
        if let (Verb::Put(_) | Verb::List(_), Some(group)) = (&request.verb, self.pgs.get(&pgid)) {
            request.epoch = request.epoch.max(group.pg.info().history.same_interval_since);
        }
        let info = self.maps.current().and_then(|map| map.osds.get(&osd)).copied();
        let late = self.coding.tasks.late.get(&(osd, is_urgent)).copied().unwrap_or(0);
        let (Some(up_from), Some(holder)) = (self.up_from(), info.filter(|info| info.up && late < LATE_MAX))
        else {
            // An OSD that was declared lost may still return, so a rebuild does not give its blocks up.
            let is_lost = is_urgent && info.is_some_and(|info| !info.up && info.lost_at > info.up_from);
            return self
                .reply_to(caller, Reply::Answer(if is_lost { Answer::Absent } else { Answer::Unavailable }));
        };
        if let Verb::Put(put) = &request.verb
            && self.is_reconciling(pgid)
        {
            self.counters.recovered_bytes += put.data.len() as u64;
        }
        let (tasks, at) = (&mut self.coding.tasks, self.now.steady);
        tasks.last += 1;
        let tag = ShelfTag { up_from, number: tasks.last, is_urgent };
        tasks.sent.insert(
            tag.number,
            Sent {
                caller,
                tag,
                pgid,
                shard: request.shard.clone(),
                to: (osd, holder.up_from),
                at,
                is_late: late > 0,
            },
        );
        self.coding.wake_by(at.plus_ms(CHECK_MS));
        if late > 0 {
            self.reply_to(caller, Reply::Late);
        }
        self.send_shelf_message(osd, ShelfMessage::Request(tag, request));
    }

    pub(super) fn shelf_answered(&mut self, from: OsdId, tag: ShelfTag, answer: Answer) {
        let all = &mut self.coding.tasks.sent;
        let is_meant = all.get(&tag.number).is_some_and(|sent| (sent.tag, sent.to.0) == (tag, from));
        let Some(sent) = is_meant.then(|| all.remove(&tag.number)).flatten() else { return };
        if tag.is_urgent
            && matches!(&answer, Answer::Found(found) if !found.damaged.is_empty())
            && let Some(work_queue) = self.coding.work_queues.get_mut(&sent.pgid)
        {
            work_queue.suspect(sent.shard.head());
        }
        self.reply_to(sent.caller, Reply::Answer(answer));
    }

    pub(super) fn tick_tasks(&mut self) {
        let (now, up_from, Some(map)) = (self.now.steady, self.up_from(), self.maps.current()) else {
            return;
        };
        let (Tasks { sent, late, .. }, mut replies) = (&mut self.coding.tasks, Vec::new());
        late.clear();
        sent.retain(|_, sent| {
            let ((late_ms, end_ms), age_ms) =
                (DEADLINES_MS[usize::from(sent.tag.is_urgent)], now.ms_since(sent.at));
            let is_up = map.osds.get(&sent.to.0).is_some_and(|info| info.up && info.up_from == sent.to.1);
            if age_ms >= end_ms || !is_up || up_from != Some(sent.tag.up_from) {
                replies.push((sent.caller, Reply::Answer(Answer::Unavailable)));
                return false;
            }
            if age_ms >= late_ms {
                *late.entry((sent.to.0, sent.tag.is_urgent)).or_default() += 1;
                replies.extend(
                    (!std::mem::replace(&mut sent.is_late, true)).then_some((sent.caller, Reply::Late)),
                );
            }
            true
        });
        if !sent.is_empty() {
            self.coding.wake_by(now.plus_ms(CHECK_MS));
        }
        replies.into_iter().for_each(|(caller, reply)| self.reply_to(caller, reply));
        std::mem::take(&mut self.coding.tasks.barriers)
            .into_iter()
            .for_each(|barrier| self.await_barrier(barrier));
        self.resume_storing();
    }
}
