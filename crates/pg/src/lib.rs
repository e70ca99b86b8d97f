//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! One placement group on one OSD, as a pure state machine.
//!
//! It keeps the contract of all cores, [`cairn_core::Core`]. `docs/internals/pg.md` describes the vocabulary,
//! the invariants and the duties of a driver.

mod backfill;
mod blob;
mod canary;
mod config;
mod delta;
mod effect;
mod event;
mod fast_path;
mod info;
mod interval;
mod log;
mod message;
mod missed;
mod missing;
mod ops;
mod order;
mod passing;
mod patch;
mod peering;
mod piece;
mod read_lease;
mod recount;
mod recovery;
mod redo;
mod removal;
mod replica_reads;
mod replicate;
mod requests;
mod result;
mod revert;
mod scrub;
mod sessions;
mod settled;
mod slots;
mod split;
mod state;
mod stats;
mod steps;
mod trimmed;
mod unfound;
mod unreadable;
mod version;

pub use blob::Blob;
pub use cairn_types::ObjectKey;
pub use cairn_wire::RequestId;
pub use canary::Canary;
pub use config::Config;
pub use delta::{Base, RefusedDelta};
pub use effect::{
    Effect, IndexChange, LogChange, MonitorRequest, PersistedPg, PgTransaction, Reply, Scrubbed, StoreChange,
};
pub use event::{
    ClientOp, Event, ListRange, ObjectChange, OpId, OpKind, Outcome, PersistToken, ReadToken, Reservation,
    SlotKind, SlotPriority,
};
pub use fast_path::{Order, Stored};
pub use info::{History, PgInfo, Tally};
pub use interval::{CurrentInterval, Interval, OsdState, PastIntervals, PgMap};
pub use log::{EntryKind, EntryNote, LogEntry, LogSegment, PgLog};
pub use message::{Activation, Body, LeaseBound, Message};
pub use missed::{Missed, Origin, REVERT_LEVEL};
pub use missing::{MissingItem, MissingSet};
pub use passing::Reach;
pub use patch::{DirtyRange, Patch};
pub use piece::{Piece, Progress};
pub use recount::{ObjectSize, SizePage};
pub use replica_reads::Confirmation;
pub use requests::{
    KeptRequest, RESULT_BYTES_MAX, RequestLimits, RequestMemory, RequestsChange, SentRequests,
};
pub use result::ResultBytes;
pub use revert::{Reversion, Reverted};
pub use scrub::{CopyState, LOST_MAX};
pub use settled::Settled;
pub use split::Split;
pub use state::State;
pub use stats::{PgStats, StateFlags};
pub use unfound::Witness;
pub use version::{Position, Version};

use backfill::Backfill;
use cairn_core::{Core, Now, Steady};
use cairn_types::{Epoch, Level, OsdId, PgId, Timestamp};
use event::Timer;
use ops::Ops;
use peering::{Peering, unsettled};
use piece::Partial;
use read_lease::Leases;
use recount::Recount;
use recovery::{Recovery, Wanted};
use replica_reads::ReplicaReads;
use replicate::Replication;
use requests::RequestClock;
use scrub::Scrub;
use slots::{SlotState, Slots};
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};

/// State machine of one placement group on one OSD.
///
/// Each interval begins in [`State::Reset`]. The primary then peers until it is `Active`, and the others are `Stray`
/// until it activates them. `info`, `log`, `requests`, `missing`, `partial` and `past` are stored. They change here
/// first, and whatever tells others of a change waits in `after_persist` until it is durable.
///
/// Debug builds assert the cheap invariants after each event. [`Pg::check`] has those that read the whole log.
#[derive(Clone, Debug)]
pub struct Pg {
    whoami: OsdId,
    config: Config,
    level: Level,
    /// Intervals that ended before this epoch may have lost all their disks.
    given_up: Epoch,
    now: Steady,
    /// Only recorded, to show it and to choose what to scrub next.
    wall: Timestamp,
    timers: BTreeMap<Timer, Steady>,
    map: Option<PgMap>,
    state: State,
    info: PgInfo,
    log: PgLog,
    requests: RequestMemory,
    request_clock: RequestClock,
    missing: MissingSet,
    /// Objects that went to children in a split, and are still in the stored missing set.
    missing_in_children: Vec<ObjectKey>,
    recount: Option<Recount>,
    partial: Partial,
    past: PastIntervals,
    past_dirty: bool,
    leases: Leases,
    /// Newest activation in which this process was the primary.
    lease_authority: Option<Epoch>,
    /// First and last epoch of the newest interval that ended while this process was activating it.
    unserved: Option<(Epoch, Epoch)>,
    /// Epoch in which the primary activated the copies of this interval.
    activated_by: Epoch,
    /// State of peering in this interval, if this OSD is the primary.
    peering: Peering,
    /// Deadlines of peering that have passed since the group was last active.
    missed_deadlines: u32,
    replication: Replication,
    ops: Ops,
    replica_reads: ReplicaReads,
    trimmed: trimmed::Trimmed,
    recovery: Recovery,
    backfill: Backfill,
    slots: Slots,
    scrub: Scrub,
    /// Interval and incarnation in which this copy last reported itself to a primary.
    notified: Option<(Epoch, Epoch)>,
    waiting_for_map: VecDeque<(OsdId, Message)>,
    next_token: u64,
    /// Actions that wait for transactions, in the order of these.
    after_persist: VecDeque<After>,
    last_report: Option<LastReport>,
    /// Whether operations may take the fast path. Each event of the general path computes it.
    allows_fast_path: bool,
    /// While they may: this OSD, and then the other copies.
    fast_copies: SmallVec<OsdId, 4>,
    out: Vec<Effect>,
}

/// State at the last report.
#[derive(Clone, PartialEq, Eq, Debug)]
struct LastReport {
    epoch: Epoch,
    flags: StateFlags,
    missing: usize,
    degraded: usize,
    unfound: usize,
}

/// A transaction that is not durable yet, with an action that waits for it. Further actions follow as further items.
#[derive(Clone, Debug)]
struct After {
    token: PersistToken,
    /// In a later one the action is void.
    interval: Epoch,
    then: Option<OnDurable>,
}

/// Action to take when a transaction is durable.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a copy sends with each write; a box would be an allocation")]
enum OnDurable {
    /// Boxed, because each write moves this type several times.
    Send(OsdId, Box<Body>),
    /// Send a [`Body::RepOpReply`].
    Reply(OsdId, Version),
    /// The primary's own copy is durable up to this version.
    Committed(Version),
    /// The primary's activation is durable: activate the others.
    Activated,
    /// A piece of a pulled object is durable here: request the next one.
    PullNext(ObjectKey),
    /// The last piece of a pulled object is durable here.
    Recovered(ObjectKey),
    /// All changes before a delta are durable: check its bases.
    CheckBases(ReadToken),
    /// All changes before the next step of the revert with this id are durable.
    Revert(u64),
}

impl OnDurable {
    fn send(to: OsdId, body: Body) -> OnDurable {
        match body {
            Body::RepOpReply { version } => OnDurable::Reply(to, version),
            body => OnDurable::Send(to, body.into()),
        }
    }
}

/// Transaction in preparation.
#[derive(Debug, Default)]
struct Draft {
    objects: Vec<StoreChange>,
    log: LogChange,
    requests: RequestsChange,
    missing: Vec<(ObjectKey, Option<MissingItem>)>,
    then: SmallVec<OnDurable, 1>,
}

impl Core for Pg {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        self.now = self.now.max(now.steady);
        self.wall = now.wall;
        if self.state == State::Removed {
            return;
        }
        std::mem::swap(&mut self.out, effects);
        self.adopt_fast_ops();
        match event {
            Event::Map(map) => self.on_map(map),
            Event::ActOnMap => self.on_act_on_map(),
            Event::Message { from, message } => self.on_message(from, message),
            Event::Op(op) => self.on_op(op),
            Event::ReplicaRead(op) => self.on_replica_read(op),
            Event::Cancel { op, object } => self.on_cancel(op, &object),
            Event::DeleteUnfound { op, objects, result } => self.delete_unfound(&op, objects, result),
            Event::RevertUnfound { op, object } => self.begin_revert(op, object),
            Event::Reverted { op, reverted, result } => self.on_reverted(op, reverted, result),
            Event::FindCopies(osds) => self.find_copies(osds),
            Event::SalvageUnfound => self.salvage(),
            Event::Suspect(object) => {
                if self.state == State::Active {
                    self.scrub.suspect(object);
                    self.work();
                }
            }
            Event::Executed { op, outcome } => self.on_executed(op, outcome),
            Event::Persisted(token) => self.on_persisted(token),
            Event::ObjectRead { token, object } => self.on_object_read(token, object),
            Event::BasesChecked { token, are_usable } => self.on_bases_checked(token, are_usable),
            Event::Listed { token, objects } => self.on_listed(token, objects),
            Event::Scrub { begins } => {
                self.scrub.is_running &= !begins;
                self.scrub.in_turn.take_if(|_| begins);
                self.scrub_next();
                self.work();
            }
            Event::ObjectScrubbed { token, copy } => self.on_copy_read(token, copy),
            Event::SnapsTrimmed(epoch) => self.on_snaps_trimmed(epoch),
            Event::Index(change) => {
                self.persist(Draft { objects: vec![StoreChange::Index(change)], ..Draft::default() });
            }
            Event::Reserved(reservation) => self.on_reserved(reservation),
            Event::ReservationRefused(reservation) => self.on_reservation_refused(reservation),
            Event::BackfillRivals(rivals) => self.on_backfill_rivals(rivals),
            Event::Counted(page) => self.on_counted(page),
            Event::Tick => self.on_tick(),
            Event::SetRecoveryLimit(limit) => {
                self.recovery.limit = limit.max(1);
                self.work();
            }
        }
        self.report();
        self.prepare_fast_path();
        std::mem::swap(&mut self.out, effects);
        self.assert_invariants();
    }

    #[inline]
    fn next_wakeup(&self) -> Option<Steady> {
        self.timers.values().min().copied().filter(|_| self.state != State::Removed)
    }
}

impl Pg {
    /// Creates a group of which this OSD has no data yet. `epoch_created` is the first epoch of the pool (or
    /// group). `born` is the newest epoch when this OSD's disk was created. Deliver every map from
    /// `epoch_created` on, or from the oldest that is available.
    pub fn new(whoami: OsdId, pgid: PgId, epoch_created: Epoch, born: Epoch, config: Config) -> Pg {
        let persisted = PersistedPg::new(PgInfo::new(pgid, epoch_created, born));
        Pg::load(Steady::default(), whoami, persisted, config)
    }

    /// Loads a stored group. Deliver every map from [`Pg::first_map_needed`] on.
    pub fn load(now: Steady, whoami: OsdId, persisted: PersistedPg, config: Config) -> Pg {
        let PersistedPg { info, log, requests, missing, past_intervals, partial } = persisted;
        // Leases granted before the restart are forgotten, so a full one is presumed. A copy that never took
        // part in an activation has granted none.
        let leases = if info.last_epoch_started == Epoch(0) {
            Leases::default()
        } else {
            Leases::unknown(now.plus_ms(config.lease_bound_ms()))
        };
        let mut pg = Pg {
            whoami,
            recovery: Recovery::new(config.recovery_limit),
            config,
            level: Level::OLDEST_RUNNING,
            given_up: Epoch(0),
            now,
            wall: Timestamp::default(),
            timers: BTreeMap::new(),
            map: None,
            state: State::Reset,
            info,
            log,
            request_clock: RequestClock::load(now, &requests),
            requests,
            missing,
            missing_in_children: Vec::new(),
            recount: None,
            partial: partial.into_iter().map(|object| (object, None)).collect(),
            past: past_intervals,
            past_dirty: false,
            leases,
            lease_authority: None,
            unserved: None,
            activated_by: Epoch(0),
            peering: Peering::default(),
            missed_deadlines: 0,
            replication: Replication::default(),
            ops: Ops::default(),
            replica_reads: ReplicaReads::default(),
            trimmed: trimmed::Trimmed::default(),
            backfill: Backfill::default(),
            slots: Slots::default(),
            scrub: Scrub::default(),
            notified: None,
            waiting_for_map: VecDeque::new(),
            next_token: 0,
            after_persist: VecDeque::new(),
            last_report: None,
            allows_fast_path: false,
            fast_copies: Default::default(),
            out: Vec::new(),
        };
        pg.disown_children();
        pg
    }

    /// First map to deliver after [`Pg::load`]: the one with which its last known interval began. If it is no
    /// longer available, start with the oldest that is.
    pub fn first_map_needed(&self) -> Epoch {
        self.past.current.as_ref().map_or(self.info.history.epoch_created, |current| current.first)
    }

    /// Changes the limits of the log and of a transaction's share of it, according to the store's size. Takes
    /// effect with the next change. Returns whether the log is too long now; the next [`Event::Tick`] shortens
    /// it.
    pub fn bound_log(&mut self, min_entries: usize, max_entries: usize, step_bytes: usize) -> bool {
        self.config.step_bytes = step_bytes;
        self.config.log_min_entries = min_entries;
        self.config.log_max_entries = max_entries;
        self.log.trim_point(max_entries, self.config.log_bytes_max).is_some()
    }

    /// Id of the group.
    pub fn pgid(&self) -> PgId {
        self.info.pgid
    }

    /// State of peering and activation.
    pub fn state(&self) -> State {
        self.state
    }

    /// Info of this copy.
    pub fn info(&self) -> &PgInfo {
        &self.info
    }

    /// Log of this copy.
    pub fn log(&self) -> &PgLog {
        &self.log
    }

    /// Requests that are remembered beyond the log.
    pub fn requests(&self) -> &RequestMemory {
        &self.requests
    }

    /// Missing set of this copy.
    pub fn missing(&self) -> &MissingSet {
        &self.missing
    }

    /// Intervals since the group was last known to be active or clean.
    pub fn past_intervals(&self) -> &PastIntervals {
        &self.past
    }

    fn epoch(&self) -> Epoch {
        self.map.as_ref().map_or(Epoch(0), |map| map.epoch)
    }

    fn interval(&self) -> Epoch {
        self.info.history.same_interval_since
    }

    fn acting(&self) -> &[OsdId] {
        self.map.as_ref().map_or(&[], |map| &map.acting)
    }

    fn primary(&self) -> Option<OsdId> {
        self.map.as_ref().and_then(|map| map.primary)
    }

    fn is_primary(&self) -> bool {
        self.primary() == Some(self.whoami)
    }

    /// Returns whether there are enough copies to serve clients.
    fn has_min_size(&self) -> bool {
        self.map.as_ref().is_some_and(|map| map.acting.len() >= map.min_size.max(1))
    }

    fn set_state(&mut self, state: State) {
        assert!(self.state.may_become(state), "{}: {:?} to {state:?}", self.info.pgid, self.state);
        self.state = state;
        self.set_peering_deadline();
    }

    fn send(&mut self, to: OsdId, body: Body) {
        let message = Message { epoch: self.epoch_needed_by(to), body };
        self.out.push(Effect::Send { to, message });
    }

    /// Reports a peer that contradicts itself. Its messages must never cause a panic here.
    fn contradicted(&mut self, from: OsdId, why: &'static str) {
        self.out.push(Effect::Contradiction { from, why });
    }

    /// Epoch that a receiver needs. Between copies of one activation it is the epoch of the activation, so
    /// that newer maps in which the group is unchanged delay nothing.
    fn epoch_needed_by(&self, to: OsdId) -> Epoch {
        let is_part = match self.state {
            State::Active => self.peering.peers.contains_key(&to),
            State::ReplicaActive => self.primary() == Some(to),
            _ => false,
        };
        if is_part { self.activated_by } else { self.epoch() }
    }

    /// Sends a message when everything handed to the store so far is durable. State that peers are told must
    /// survive a crash.
    fn send_when_durable(&mut self, to: OsdId, body: Body) {
        self.when_durable(OnDurable::send(to, body));
    }

    fn when_durable(&mut self, then: OnDurable) {
        let interval = self.interval();
        match self.after_persist.back() {
            Some(last) if last.interval == interval => {
                self.after_persist.push_back(After { token: last.token, interval, then: Some(then) });
            }
            Some(_) => self.persist(Draft { then: SmallVec::from([then]), ..Draft::default() }),
            None => self.act(then),
        }
    }

    fn act(&mut self, then: OnDurable) {
        match then {
            OnDurable::Send(to, body) => self.send(to, *body),
            OnDurable::Reply(to, version) => self.send(to, Body::RepOpReply { version }),
            OnDurable::Committed(version) => self.committed(self.whoami, version),
            OnDurable::Activated => self.activate_peers(),
            OnDurable::PullNext(object) => self.pull_next(&object),
            OnDurable::Recovered(object) => self.recovered_here(&object),
            OnDurable::CheckBases(token) => self.check_bases(token),
            OnDurable::Revert(id) => self.continue_revert(id),
        }
    }

    /// Hands a transaction to the store, with the current info.
    fn persist(&mut self, draft: Draft) {
        let Draft { objects, log, requests, missing, then } = draft;
        self.recovery.deltas.will_change(&objects);
        let mut actions = then.into_iter();
        let token = self.begin_transaction(actions.next());
        actions.for_each(|then| self.when_durable(then));
        let reach = log.append.last().filter(|_| objects.len() == 1).and_then(LogEntry::reach);
        self.void_replica_reads(token, (&objects, reach), !missing.is_empty());
        let past_intervals = std::mem::take(&mut self.past_dirty).then(|| self.past.clone());
        let info = self.info.clone();
        self.out.push(Effect::Persist(PgTransaction {
            token,
            objects,
            log,
            requests,
            missing,
            info,
            past_intervals,
        }));
    }

    /// Brings the info up to date for a new transaction.
    #[inline(always)]
    fn begin_transaction(&mut self, then: Option<OnDurable>) -> PersistToken {
        self.info.last_update = self.log.head();
        self.info.log_tail = self.log.tail();
        self.info.tally = self.log.tally();
        self.info.last_complete = match self.missing.oldest_need() {
            None => self.log.head(),
            Some(need) => self.log.before(need),
        };
        self.next_token += 1;
        let token = PersistToken(self.next_token);
        self.after_persist.push_back(After { token, interval: self.interval(), then });
        token
    }

    fn on_persisted(&mut self, token: PersistToken) {
        self.end_transactions(token);
        self.work();
    }

    fn end_transactions(&mut self, token: PersistToken) {
        // Otherwise writes would be acknowledged that no store has.
        assert!(token.0 <= self.next_token, "{}: {token:?} is durable before it exists", self.info.pgid);
        // Transactions become durable in order, so all older ones are durable, too.
        while let Some(first) =
            self.after_persist.front().map(|after| after.token).filter(|first| *first <= token)
        {
            // An action must not find its own transaction unfinished.
            let count = self.after_persist.iter().take_while(|after| after.token == first).count();
            let interval = self.interval();
            let ended = self.after_persist.drain(..count).filter(|after| after.interval == interval);
            let actions: SmallVec<OnDurable, 1> = ended.filter_map(|after| after.then).collect();
            actions.into_iter().for_each(|then| self.act(then));
        }
    }

    /// Remembers on all copies that removed snapshots have left nothing behind.
    fn on_snaps_trimmed(&mut self, epoch: Epoch) {
        if self.state == State::Active && epoch > self.info.history.snaps_trimmed {
            self.info.history.snaps_trimmed = epoch;
            self.persist(Draft::default());
            self.share_history();
        }
    }

    fn on_tick(&mut self) {
        let now = self.now;
        let due: SmallVec<Timer, 4> =
            self.timers.extract_if(.., |_, at| *at <= now).map(|(timer, _)| timer).collect();
        due.into_iter().for_each(|timer| self.on_timer(timer));
        self.shorten_log();
    }

    fn on_timer(&mut self, timer: Timer) {
        match timer {
            Timer::Lease => {
                if self.leases.wanted || self.leases.ask_again_at(self.config.lease_ms).is_some() {
                    self.ask_for_lease();
                }
            }
            Timer::PriorLease | Timer::ReplicaRead => self.work(),
            Timer::Monitor => self.ask_monitors_again(),
            Timer::Peering => self.on_peering_deadline(),
            Timer::Slots => self.on_slot_timer(),
            Timer::Revert => {
                self.abort_revert();
                self.work();
            }
        }
    }

    fn must_wait(&self, from: OsdId, message: &Message) -> bool {
        // If one message of a sender waits, so do its later ones, to keep them in order.
        let behind = self.waiting_for_map.iter().any(|(sender, _)| *sender == from);
        message.epoch > self.epoch() || self.state == State::Reset || behind
    }

    fn on_message(&mut self, from: OsdId, message: Message) {
        if self.must_wait(from, &message) {
            self.waiting_for_map.push_back((from, message));
            return;
        }
        self.deliver(from, message);
    }

    /// Delivers the messages that waited for a newer map.
    fn deliver_waiting(&mut self) {
        // Those that go on waiting are put back first: they keep a copy from being removed.
        let mut due = Vec::new();
        for (from, message) in std::mem::take(&mut self.waiting_for_map) {
            if self.must_wait(from, &message) {
                self.waiting_for_map.push_back((from, message))
            } else {
                due.push((from, message))
            }
        }
        due.into_iter().for_each(|(from, message)| self.deliver(from, message));
    }

    fn deliver(&mut self, from: OsdId, Message { epoch, body }: Message) {
        // The message belongs to a past interval, or its sender is down in this map.
        if epoch < self.interval() || self.state == State::Removed {
            return;
        }
        if self.names_sibling(&body) {
            return self.contradicted(from, "it names an object that has gone to another group in a split");
        }
        let from_primary = self.primary() == Some(from) && !self.is_primary();
        if let Body::LeaseRequest { seq } = body {
            self.on_lease_request(from, seq);
        } else if let Body::LeaseGrant { seq } = body {
            self.on_lease_grant(from, seq);
        } else if self.is_primary() {
            match body {
                Body::Info { info, leases } => self.on_info(from, info, &leases),
                Body::Log { info, segment } => self.on_log(from, info, &segment),
                Body::Activated { last_update, missing, more, step_bytes } => {
                    self.on_activated(from, last_update, missing, more, step_bytes);
                }
                Body::Missing { missing, more } => self.on_missing(from, missing, more),
                Body::RepOpReply { version } => self.committed(from, version),
                Body::PullFailed { object, need } => self.on_pull_failed(from, &object, need),
                Body::Push { object, version, piece } => self.on_piece(from, object, version, piece),
                Body::PushReply { object, version, next } => {
                    self.on_push_reply(from, &object, version, next, true);
                }
                Body::DeltaRefused(RefusedDelta { object, version, next }) => {
                    self.on_push_reply(from, &object, version, next, false);
                }
                Body::SlotGranted { kind, round, rivals } => self.on_slot_granted(from, kind, round, rivals),
                Body::SlotRefused { kind, round } => self.on_slot_refused(from, kind, round),
                Body::BackfillObjects { begin, end, objects } => {
                    self.on_backfill_objects(from, &begin, end, objects);
                }
                Body::BackfillAck { through } => self.on_backfill_ack(from, &through),
                Body::Confirm(wanted) => self.on_confirm(from, wanted),
                Body::Suspect(object) => self.scrub.suspect(object),
                Body::ObjectScrubbed { round, copy } => self.on_object_scrubbed(from, round, copy),
                Body::Missed((object, missed)) => self.on_missed(from, object, *missed),
                _ => {}
            }
        } else if from_primary {
            match body {
                Body::QueryInfo => self.send_info(from),
                Body::QueryLog { since } => {
                    let body = Body::Log { info: self.info.clone(), segment: self.log.segment(since) };
                    self.send_when_durable(from, body);
                }
                Body::Activate(activation) => self.on_activate(from, epoch, &activation),
                Body::QueryMissing { after } => self.on_query_missing(from, &after),
                Body::Share { history, committed_to } => self.on_share(&history, committed_to),
                // An entry that does not follow the log is a duplicate, or messages were lost before it. It
                // must not be acknowledged.
                Body::RepOp { follows, entries, payload, trim_to, committed_to }
                    if follows == self.log.head() =>
                {
                    self.on_rep_op(from, entries, payload, trim_to, committed_to);
                }
                Body::Redo { follows, entries, within, trim_to, committed_to }
                    if follows == self.log.head() =>
                {
                    self.on_redo(from, entries, within, trim_to, committed_to);
                }
                Body::Pull { object, need, from: at, step_bytes, lost, is_delta, have } => {
                    let patch = self.patch(&object, need, have);
                    self.read_for_pull(
                        from,
                        object,
                        need,
                        Wanted { from: at, step_bytes, lost, is_delta, patch },
                    );
                }
                Body::Push { object, version, piece } => self.on_piece(from, object, version, piece),
                Body::ReserveSlot { kind, priority, round } => {
                    self.on_reserve_slot(kind, priority, round);
                }
                Body::ReleaseSlot { kind } => self.on_release_slot(kind),
                Body::BackfillScan { begin, end } => self.on_backfill_scan(begin, end),
                Body::BackfillProgress { through, remove, missing } => {
                    self.on_backfill_progress(from, through, remove, missing)
                }
                Body::Confirmed(confirmation) => self.on_confirmed(confirmation),
                Body::ScrubObject { object, round } => self.scrub_copy(from, object, round),
                Body::MarkMissing { object, need } => self.on_mark_missing(from, object, need),
                Body::Reinstate((object, version)) => self.on_reinstate(from, object, version),
                Body::Recounted((head, tally)) => self.on_recounted(head, tally),
                Body::RemoveCopy => self.on_remove_copy(),
                _ => {}
            }
        }
        self.work();
    }

    /// Continues all work that is possible now.
    fn work(&mut self) {
        if self.state != State::Active {
            return self.continue_replica_reads();
        }
        self.confirm();
        self.give_up_step();
        self.pump_ops();
        self.recover();
        if self.ops.has_ready() {
            self.pump_ops();
        }
        self.continue_backfill();
        self.continue_scrub();
        self.finish_recovery();
    }

    fn report(&mut self) {
        if !self.is_primary() {
            self.last_report = None;
            return;
        }
        // Changes of the version and the queue alone are not reported; the next report has them.
        let now = self.flags().map(|flags| LastReport {
            epoch: self.epoch(),
            flags,
            missing: self.missing.len(),
            degraded: self.degraded_copies(),
            unfound: self.unfound_count(),
        });
        if now != self.last_report {
            self.last_report = now;
            if let Some(stats) = self.stats() {
                self.out.push(Effect::Stats(stats));
            }
        }
    }

    fn flags(&self) -> Option<StateFlags> {
        let map = self.map.as_ref()?;
        let degraded = self.degraded_copies() + self.missing.len();
        let serving_state = self.state == State::Active;
        let backfill = serving_state && self.peering.has_backfill_targets();
        let active = serving_state && self.has_min_size();
        let undersized = serving_state && map.acting.len() < map.size;
        let unfound = self.unfound_count() > 0;
        let remapped = map.acting != map.up;
        let recovery = self.slots.state(SlotKind::Recovery);
        let is_backfilling = self.backfill.is_moving();
        let for_backfill = self.slots.state(SlotKind::Backfill);
        Some(StateFlags {
            active,
            peered: serving_state && !active,
            peering: self.state.is_peering() && !matches!(self.state, State::Down | State::Incomplete),
            down: self.state == State::Down,
            incomplete: self.state == State::Incomplete,
            lost: self.is_lost(),
            clean: active && degraded == 0 && !backfill && !undersized && unsettled(map).is_none(),
            undersized,
            degraded: undersized || degraded > 0,
            remapped,
            recovery_wait: recovery == SlotState::Waiting,
            recovering: recovery == SlotState::Held
                || serving_state && degraded > 0 && !is_backfilling && !self.recovery.is_idle(),
            recovery_toofull: recovery == SlotState::TooFull,
            recovery_unfound: unfound && !remapped,
            backfill_wait: backfill && !is_backfilling && for_backfill != SlotState::TooFull,
            backfilling: is_backfilling,
            backfill_toofull: for_backfill == SlotState::TooFull,
            // The copies cannot move to their proper OSDs until all of them are complete.
            backfill_unfound: unfound && remapped,
            scrubbing: self.scrub.is_running,
            inconsistent: self.scrub.is_inconsistent() || self.info.history.is_inconsistent(),
        })
    }

    /// State for reports, from the primary; `None` before the first map.
    pub fn stats(&self) -> Option<PgStats> {
        let map = self.map.as_ref()?;
        Some(PgStats {
            pgid: self.info.pgid,
            epoch: map.epoch,
            state: self.flags()?,
            up: map.up.to_vec(),
            acting: map.acting.to_vec(),
            last_update: self.log.head(),
            missing_on_primary: self.missing.len(),
            degraded_copies: self.degraded_copies() + self.missing.len(),
            unfound: self.unfound_count(),
            backfill_targets: self.peering.backfill_targets(),
            blocked_by: self.awaited(),
            ops_waiting: self.ops.waiting(),
        })
    }

    fn assert_invariants(&self) {
        let (pgid, state) = (self.info.pgid, self.state);
        debug_assert!(self.log.tail() <= self.log.head(), "the log of {pgid} ends before its tail");
        debug_assert!(
            matches!(state, State::Reset | State::Stray | State::ReplicaActive | State::Removed)
                || self.is_primary(),
            "{pgid} is {state:?} on an OSD that is not its primary"
        );
        debug_assert!(
            state != State::ReplicaActive || !self.is_primary(),
            "the primary of {pgid} acts as a replica"
        );
        debug_assert!(
            self.after_persist.iter().is_sorted_by_key(|after| after.token.0),
            "{pgid} awaits its transactions out of order"
        );
    }

    /// Checks the invariants between log, missing set and info. Returns the first that is violated.
    pub fn check(&self) -> Result<(), Inconsistency> {
        let mut last = self.log.tail();
        for entry in self.log.iter() {
            if entry.version <= last {
                return Err(Inconsistency::LogOrder { at: entry.version });
            }
            last = entry.version;
        }
        if self.log.head() != last {
            return Err(Inconsistency::LogOrder { at: self.log.head() });
        }
        for (object, item) in self.missing.iter() {
            let by_log = self.log.object_version(object);
            let right = by_log.map_or(item.need <= self.log.tail(), |version| version == item.need);
            if !right || item.need == item.have || !item.is_right() {
                return Err(Inconsistency::Missing { object: object.clone(), need: item.need });
            }
        }
        Ok(())
    }
}

/// Violated invariant of one copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Inconsistency {
    /// Log entries are out of order.
    LogOrder {
        /// Version of the entry.
        at: Version,
    },
    /// The missing set and the log disagree about a version.
    Missing {
        /// Object concerned.
        object: ObjectKey,
        /// Version that the missing set has as needed.
        need: Version,
    },
}
