//! A procedure as a state machine: replies go in, and calls come out. It may be dropped at any point, which leaves
//! at most garbage.

use crate::blocks::{BlockSet, Blocks, zeros};
use crate::shelf::{Answer, BLOCKS_MAX, Request, Shelf, Verb};
use crate::{Coded, Generation};
use cairn_pg::{Settled, Version};
use cairn_types::{ObjectKey, OsdId, Ratio, ShardSet, SnapId, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

/// Why a procedure has ended early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Error {
    /// Too few OSDs answer.
    Unavailable,
    /// A shelf has not stored a shard.
    NotStored,
    /// Too many shards are gone or damaged.
    Lost,
    /// A client has changed the object in a way that voids the work, or its replica is being repaired.
    Overtaken,
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// One version of an object in the primary's store.
#[derive(Clone, Debug)]
pub struct Stored {
    /// A clone or a head.
    pub object: ObjectKey,
    /// Its last change.
    pub version: Version,
    /// Newest snapshot at that time.
    pub snap_seq: u64,
    /// Time of the last write.
    pub mtime: Timestamp,
    /// Size in bytes.
    pub size: u64,
    /// Its coded sectors.
    pub coded: Option<Arc<Coded>>,
    /// Blocks that the replicas store.
    pub replicated: BlockSet,
    /// Those that it shares with the next older version.
    pub shared: BlockSet,
    /// Whether it has nothing that keeps an object replicated.
    pub is_foldable: bool,
    /// Size of the image whose header it is, or 0.
    pub image_bytes: u64,
}

/// A change of a version that no client can notice. The PG orders it like a write.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The version as the procedure has seen it.
    pub seen: Stored,
    pub change: Conversion,
}

/// The two directions of a [`Commit`].
#[derive(Clone, Debug)]
pub enum Conversion {
    /// All holders have this generation, which encodes all blocks that were seen.
    Fold(Coded),
    /// The replicas get the sectors of some blocks that are still coded.
    Unfold {
        /// Their content in the generation.
        blocks: Blocks,
        /// An older clone, and the blocks in which its replicas have the same bytes. `blocks` need not have them.
        like: Option<(SnapId, Box<BlockSet>)>,
        /// Further blocks, whose coded sectors become lost ranges.
        lost: Box<BlockSet>,
    },
}

/// What a procedure asks of its OSD. Each call gets a final reply.
#[derive(Clone, Debug)]
pub enum Call {
    /// A request to a shelf, perhaps on this OSD.
    Shelf(OsdId, Box<Request>),
    /// Reads blocks of the replica, in no order with writes.
    Read(ObjectKey, Box<BlockSet>),
    /// Lists the next versions in the PG.
    Scan {
        /// End of the previous page.
        after: ObjectKey,
        /// Whether to stop at the end of that object.
        is_single: bool,
    },
    /// Waits until all changes that the PG has ordered are committed.
    Barrier,
    /// Waits until shards of this code may be stored: the monitors know that its set is in use, and the replicas that a
    /// new primary would have to look for garbage.
    BeginStoring(u16),
    /// Takes the next generation of the interval.
    NewGeneration,
    /// Returns a generation below which no running or later procedure makes shards of an object.
    Limit(ObjectKey),
    /// Returns [`cairn_pg::Pg::settled_for`] an object. It fails if the PG does not serve.
    Settled(ObjectKey),
    /// Has the replicas of a version compared and repaired.
    Suspect(ObjectKey),
    /// Orders a change, and waits until it is committed.
    Commit(Box<Commit>),
}

/// The reply to a [`Call`].
#[derive(Clone, Debug)]
pub enum Reply {
    /// A shelf is slow. Its answer still follows.
    Late,
    /// To `Shelf` and `Read`.
    Answer(Answer),
    /// To `Scan`. Only the last page is empty.
    Versions(Vec<Stored>),
    /// To `NewGeneration` and `Limit`.
    Generation(Generation),
    /// To `Settled`.
    Settled(Option<Settled>),
    /// To all others, and any failure.
    Ended(Result<()>),
}

/// Number of a call within its task.
pub type Ticket = u64;

#[derive(Default)]
struct Mail {
    last: Ticket,
    calls: Vec<(Ticket, Call)>,
    replies: Vec<(Ticket, Reply)>,
}

/// What a procedure knows of its surroundings.
#[derive(Clone, Debug)]
pub struct Setting {
    /// Shard sets of the PG. A procedure that changes anything must be dropped when they change.
    pub sets: Vec<ShardSet>,
    /// The acting set of the PG.
    pub replicas: Vec<OsdId>,
    /// See [`Put::relieves`](crate::shelf::Put::relieves).
    pub relieves: Option<Ratio>,
    /// Whether all OSDs know [`Verb::Reserve`], and generations that say what they store.
    pub is_level_4: bool,
    /// Most blocks in a transaction.
    pub step_blocks: usize,
    /// Objects whose read errors have lasted so long that a move or an unfolding gives their blocks up.
    pub hopeless: BTreeSet<ObjectKey>,
}

/// A procedure's access to its OSD.
pub struct Context {
    pub(crate) setting: Setting,
    mail: Arc<Mutex<Mail>>,
}

impl Context {
    pub(crate) fn accepts_loss(&self, object: &ObjectKey) -> bool {
        self.setting.hopeless.contains(&object.head())
    }

    pub(crate) fn set(&self, code: u16) -> Result<&ShardSet> {
        self.setting.sets.iter().find(|set| set.code.id == code).ok_or(Error::Lost)
    }

    /// Begins a call. Several run at once until they are awaited.
    pub(crate) fn begin(&self, call: Call) -> Ticket {
        let mail = &mut *self.mail.lock();
        mail.last += 1;
        mail.calls.push((mail.last, call));
        mail.last
    }

    pub(crate) fn ask(
        &self,
        set: &ShardSet,
        (position, osd): (usize, OsdId),
        shard: &ObjectKey,
        verb: Verb,
    ) -> Ticket {
        let shelf = Shelf { pool: shard.pool, code: set.code.id, position: position as u8 };
        self.begin(Call::Shelf(
            osd,
            Box::new(Request { epoch: set.changed, shelf, shard: shard.clone(), verb }),
        ))
    }

    /// The next reply to any of some calls.
    pub(crate) async fn next(&self, is_wanted: impl Fn(Ticket) -> bool) -> (Ticket, Reply) {
        poll_fn(|_| {
            let replies = &mut self.mail.lock().replies;
            replies
                .iter()
                .position(|(ticket, _)| is_wanted(*ticket))
                .map_or(Poll::Pending, |at| Poll::Ready(replies.remove(at)))
        })
        .await
    }

    pub(crate) async fn reply(&self, ticket: Ticket) -> Result<Reply> {
        loop {
            match self.next(|other| other == ticket).await.1 {
                Reply::Late => {}
                Reply::Ended(Err(error)) => return Err(error),
                reply => return Ok(reply),
            }
        }
    }

    pub(crate) async fn answer(&self, ticket: Ticket) -> Answer {
        if let Ok(Reply::Answer(answer)) = self.reply(ticket).await { answer } else { Answer::Unavailable }
    }

    pub(crate) async fn call(&self, call: Call) -> Result<Reply> {
        self.reply(self.begin(call)).await
    }

    /// Lets the OSD handle other events, by a round trip to its store.
    pub(crate) async fn pause(&self, object: &ObjectKey) -> Result<()> {
        self.call(Call::Read(object.clone(), Box::default())).await.map(drop)
    }

    pub(crate) async fn new_generation(&self) -> Result<Generation> {
        let Reply::Generation(generation) = self.call(Call::NewGeneration).await? else {
            return Err(Error::Unavailable);
        };
        Ok(generation)
    }

    pub(crate) async fn commit(&self, seen: &Stored, change: Conversion) -> Result<()> {
        self.call(Call::Commit(Box::new(Commit { seen: seen.clone(), change }))).await.map(drop)
    }

    pub(crate) async fn read_replica(&self, object: &ObjectKey, wanted: &BlockSet) -> Result<Blocks> {
        let tickets: Vec<_> = wanted
            .parts(BLOCKS_MAX)
            .map(|part| self.begin(Call::Read(object.clone(), part.into())))
            .collect();
        let mut blocks: Blocks = wanted.iter().map(|block| (block, zeros())).collect();
        for ticket in tickets {
            match self.answer(ticket).await {
                Answer::Found(found) if found.damaged.is_empty() => {
                    blocks.extend(found.blocks.unpack(&found.data))
                }
                Answer::Found(_) => {
                    return self.call(Call::Suspect(object.clone())).await.and(Err(Error::Overtaken));
                }
                _ => return Err(Error::Overtaken),
            }
        }
        Ok(blocks)
    }
}

type Procedure<T> = Pin<Box<dyn Future<Output = Result<T>> + Send + Sync>>;

/// A running procedure.
pub struct Task<T> {
    procedure: Option<Procedure<T>>,
    mail: Arc<Mutex<Mail>>,
}

impl<T> Task<T> {
    /// Nothing runs before the first [`Task::resume`].
    pub fn new<F: Future<Output = Result<T>> + Send + Sync + 'static>(
        setting: Setting,
        procedure: impl FnOnce(Context) -> F,
    ) -> Task<T> {
        let mail = Arc::default();
        Task { procedure: Some(Box::pin(procedure(Context { setting, mail: Arc::clone(&mail) }))), mail }
    }

    /// Runs until it has to wait. Returns its new calls, and its result if it has ended.
    pub fn resume(&mut self, reply: Option<(Ticket, Reply)>) -> (Vec<(Ticket, Call)>, Poll<Result<T>>) {
        self.mail.lock().replies.extend(reply);
        let state = match &mut self.procedure {
            Some(procedure) => procedure.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())),
            None => Poll::Ready(Err(Error::Unavailable)),
        };
        (std::mem::take(&mut self.mail.lock().calls), state)
    }
}

/// A future cannot be copied. The copy fails at its next reply, as any procedure may.
impl<T> Clone for Task<T> {
    fn clone(&self) -> Task<T> {
        Task { procedure: None, mail: Arc::default() }
    }
}

impl<T> std::fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Task at call {}", self.mail.lock().last)
    }
}
