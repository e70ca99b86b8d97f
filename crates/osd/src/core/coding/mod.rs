//! The OSD's part in erasure coding. [`cairn_coding`] has the procedures.
//!
//! | behaviour | file |
//! |---|---|
//! | as a holder: requests for shards; removal of those that have moved away | `shelves` |
//! | the calls of procedures, and their deadlines | `tasks` |
//! | clients' reads of coded sectors | `reads` |
//! | as a primary: what a PG has to do; whose turn it is; its reports | `work_queue`; `turns`; `report` |
//! | what the next primary must know | `handover` |
//! | how much of this OSD's space conversions and moves may take | `room` |
//! | the last step of a fold | `commit` |
//! | writes of imports and restores, straight to shards | `bulk` |

mod bulk;
mod commit;
mod handover;
mod reads;
mod report;
mod room;
mod shelves;
mod tasks;
mod turns;
mod work_queue;

pub use handover::{Handover, HandoverMessage, HandoverStep};
pub(super) use reads::holes_for;
pub(super) use tasks::Caller;

use super::space::credit::Price;
use super::{ConnId, Osd, PeerMessage, ShelfMessage};
use cairn_coding::shelf::{Answer, Put, Request, Shelf};
use cairn_coding::task::{Commit, Error, Stored};
use cairn_coding::{BlockSet, Coded, Generation};
use cairn_core::Steady;
use cairn_pg::{OpId, Reply};
use cairn_types::{ObjectKey, OsdId, OsdMap, PgId, PoolId, ShardSet};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A query of erasure coding to the store.
#[derive(Clone, PartialEq, Debug)]
pub enum CodingQuery {
    /// Answers a request to a shelf, or prepares its change.
    Shelf(Box<Request>),
    /// Reads blocks of a replica.
    Read(ObjectKey, Box<BlockSet>),
    /// See [`cairn_coding::task::Call::Scan`].
    Scan {
        /// End of the previous page.
        after: ObjectKey,
        /// Whether to stop at the end of that object.
        is_single: bool,
    },
    /// Looks for shards that belong elsewhere.
    Strays {
        /// The map that decides.
        map: Arc<OsdMap>,
        whoami: OsdId,
        /// `shelf` and `next` of the previous answer.
        after: Option<(Shelf, Option<ObjectKey>)>,
    },
}

/// The answer to a [`CodingQuery`].
#[derive(Clone, Debug)]
pub enum CodingAnswer {
    /// To `Shelf` and `Read`, and to `Strays` after the last shelf.
    Answer(Answer),
    /// To `Shelf`: an answer that is due when the change is durable.
    Change(ShelfChange, Answer),
    /// To `Scan`.
    Versions(Vec<Stored>),
    /// To `Scan`: a version whose state cannot be read.
    Unreadable(ObjectKey),
    /// To `Strays`.
    Strays {
        /// The shelf that was looked at.
        shelf: Shelf,
        /// What is to be removed.
        change: Option<ShelfChange>,
        /// Where to go on; `None` for the next shelf.
        next: Option<ObjectKey>,
    },
}

/// A change that a query has found possible. No other change of its objects may come in between.
#[derive(Clone, PartialEq, Debug)]
pub enum ShelfChange {
    /// Stores a shard.
    Put {
        /// Its name.
        shard: ObjectKey,
        /// Its content.
        put: Box<Put>,
        replaces: bool,
        /// Most blocks that it shares with its base.
        shared_blocks: u64,
    },
    /// Removes shards.
    Remove(Vec<ObjectKey>),
    /// Removes the empty shelf.
    RemoveShelf,
}

fn set_of(map: &OsdMap, Shelf { pool, code, .. }: Shelf, hash: u32) -> Option<&ShardSet> {
    map.shard_sets(PgId { pool, seed: hash }.ancestor(map.pools.get(&pool)?.pg_num))
        .iter()
        .find(|set| set.code.id == code)
}

pub(crate) fn keeps_shard(map: &OsdMap, osd: OsdId, shelf: Shelf, hash: u32) -> bool {
    set_of(map, shelf, hash)
        .and_then(|set| set.holders.get(usize::from(shelf.position)))
        .is_some_and(|holder| holder.osds().any(|other| other == osd))
}

/// An operation that does not end with the reply of its group.
#[derive(Clone, Debug)]
pub(super) enum CodingOp {
    /// A read whose answer has zeros for these sectors.
    Read(Arc<Coded>),
    /// A task's change, and the result of its execution.
    Commit(Caller, Box<Commit>, Result<(), Error>),
    /// A write whose data goes to shards.
    Bulk(Box<bulk::BulkWrite>),
}

/// In a cluster without erasure coding, it has only the work queues that count.
#[derive(Clone, Debug, Default)]
pub(super) struct Coding {
    pub wake_at: Option<Steady>,
    pub ops: BTreeMap<OpId, CodingOp>,
    /// Bytes that clients may still write to the pools whose folding lags.
    pub allowances: BTreeMap<PoolId, i64>,
    shelves: shelves::Shelves,
    tasks: tasks::Tasks,
    /// The PGs that are led here.
    work_queues: BTreeMap<PgId, work_queue::WorkQueue>,
    /// Time of the next look at them, and of the last one.
    turn_at: Option<Steady>,
    looked_at: Steady,
    /// When the writers of a pool began to wait for the monitors to notice a full OSD.
    full_since: BTreeMap<PoolId, Steady>,
    /// The used bytes once the objects that were last given room are unfolded, and until when that counts.
    unfolded_use: (u64, Steady),
    /// Generations that a read has not found, each with the newest operation at that time.
    unfound: VecDeque<(ObjectKey, Generation, OpId)>,
}

impl Coding {
    fn wake_by(&mut self, at: Steady) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }

    fn turn_by(&mut self, at: Steady) {
        self.turn_at = Some(self.turn_at.map_or(at, |known| known.min(at)));
        self.wake_by(at);
    }
}

impl Osd {
    pub(super) fn coding_on_map(&mut self, before: Option<&OsdMap>) {
        self.shelves_on_map(before);
        self.resume_storing();
        if !self.coding.work_queues.is_empty()
            || self.is_level_4()
            || self.maps.current().is_some_and(|map| !map.shards.is_empty())
        {
            self.coding.turn_by(self.now.steady);
        }
    }

    pub(super) fn tick_coding(&mut self) {
        if self.coding.wake_at.take_if(|at| *at <= self.now.steady).is_some() {
            self.tick_tasks();
            match self.coding.turn_at.take() {
                Some(at) if at <= self.now.steady => self.give_turns(),
                Some(at) => self.coding.turn_by(at),
                None => {}
            }
        }
    }

    #[inline(never)]
    #[allow(clippy::boxed_local, reason = "keeps the message out of the frame of every event")]
    pub(super) fn shelf_message(&mut self, conn: ConnId, seq: u64, message: Box<ShelfMessage>) {
        let numbered = (message.lane(), seq, Price::default());
        if let Some(from) = self.peers.receive_numbered(self.now.steady, conn, numbered, true, &mut self.out)
        {
            self.deliver_shelf_message(from, *message);
        }
    }

    fn deliver_shelf_message(&mut self, from: OsdId, message: ShelfMessage) {
        match message {
            ShelfMessage::Request(tag, request) => self.shelf_request(from, tag, request),
            ShelfMessage::Answer(tag, answer) => self.shelf_answered(from, tag, answer),
            ShelfMessage::Handover(message) => self.handover_message(from, *message),
        }
    }

    fn send_shelf_message(&mut self, to: OsdId, message: ShelfMessage) {
        if to == self.whoami() {
            self.deliver_shelf_message(to, message);
        } else if let Some(map) = self.maps.current() {
            // A shelf may refuse, so this takes no credit.
            let priced = (PeerMessage::Shelf { seq: 0, message: message.into() }, Price::default());
            self.peers.send_numbered(self.now.steady, to, priced, map, &mut self.out);
        }
    }

    /// Takes the reply of a group if its operation goes on here. Returns whether it did.
    #[inline(never)]
    pub(super) fn coding_replied(&mut self, id: OpId, reply: &Reply) -> bool {
        match (self.coding.ops.remove(&id), matches!(reply, Reply::Done(_))) {
            (Some(CodingOp::Read(coded)), true) => self.fill_answer(id, coded),
            (Some(CodingOp::Bulk(write)), _) => {
                self.coding.end_bulk_write(*write);
                return false;
            }
            (Some(CodingOp::Commit(caller, _, result)), is_done) => {
                self.unregister(id);
                self.reply_to(
                    caller,
                    cairn_coding::task::Reply::Ended(if is_done { result } else { Err(Error::Unavailable) }),
                );
            }
            _ => return false,
        }
        true
    }
}
