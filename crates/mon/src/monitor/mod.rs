//! One monitor as a state machine: the replicated log, the cluster services on top of it, and its callers and
//! subscribers. `docs/internals/monitors.md` describes the duties of a driver.
//!
//! | behaviour | module |
//! |---|---|
//! | events and effects | `event` |
//! | order of the steps within one event | here |
//! | client calls from arrival to answer | `calls` |
//! | tasks of the leader: draft, propose, watch, change members | `lead` |
//! | the leader's observations and reasons for the cluster log | `journal` |
//! | what waits for the leader's lease | `inbox` |
//! | addresses of the other monitors | `discovery` |
//! | a new address of this monitor, or of another one | `moved` |
//! | faults of the network; when callers are sent away | `paths` |
//! | where the leader of two rooms is | `rooms` |
//! | reads | `query` |
//! | maps for subscribers | `publish` |
//! | leases of machines for their VMs | `leases` |
//! | builds of connected processes | `builds` |
//! | encoding of log entries and states | `format` |

mod builds;
mod calls;
mod discovery;
mod event;
mod format;
mod inbox;
mod journal;
mod lead;
mod leases;
mod moved;
mod paths;
mod publish;
mod query;
mod recent;
mod rooms;

pub use cairn_core::Now;
use cairn_core::{Core, Steady};
use cairn_mon_api::{Answer, DaemonNews};
pub use calls::{CALL_TIMEOUT_MS, MAX_CALLS};
pub use event::{
    Checkpoint, Effect, Event, Fault, Notice, PeerMessage, ProbeTarget, Save, Subscriber, Subscription,
    WriteBatch,
};
pub use format::{
    Entry, FormatError, Origin, decode_entry, decode_history, decode_state, encode_entry, encode_history,
    encode_state, level_of_payload,
};
pub use lead::{MAX_CALLS_PER_ENTRY, MAX_QUEUED};
pub use publish::{MAX_SUBSCRIBERS, MAX_UNACKNOWLEDGED_EPOCHS};

use crate::service::paths::Paths;
use crate::service::timing::DIGEST_LIFETIME_MS;
use crate::service::watch::ms;
use crate::service::{ApplyError, ClusterState, Genesis};
use builds::Builds;
use cairn_paxos::{
    Applied, Apply, DurableState, Event as LogEvent, Message, MonId, Node, Outcome, Params, Payload,
    ProposalId, Slot, StateError, Timing,
};
use cairn_types::{Digest, MonMap, SocketAddrs, Timestamp};
use calls::Calls;
use discovery::Discovery;
use lead::Lead;
use moved::Moved;
use publish::Subscribers;
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// Slots between two checkpoints of the state. At startup the log is replayed from the last checkpoint, which
/// takes milliseconds. Writing a checkpoint costs a few times the size of the OSD map.
pub const CHECKPOINT_EVERY_SLOTS: u64 = 256;

/// Slots kept in the log before a checkpoint, so that a monitor that was briefly unavailable can catch up
/// without a full state transfer.
pub const SLOTS_KEPT: u64 = 512;

/// Time after which an idle follower flushes again, in milliseconds. Otherwise a dead disk would only show
/// when the monitors have to decide something, which is when another one has failed.
pub const DISK_CHECK_MS: u64 = 5_000;

/// The reason a monitor cannot start.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The log on disk is invalid.
    #[error(transparent)]
    Log(#[from] StateError),
    /// The checkpoint cannot be decoded.
    #[error("the checkpoint at {slot} cannot be read: {error}; remove this monitor and add a new one")]
    State {
        /// Slot of the checkpoint.
        slot: Slot,
        /// Cause of the failure.
        error: FormatError,
    },
}

/// Returns the mgr statistics unless they are outdated.
fn fresh(digest: &Option<(Digest, u64)>, now: Now) -> Option<&Digest> {
    let (digest, at_ms) = digest.as_ref()?;
    (ms(now.steady).saturating_sub(*at_ms) < DIGEST_LIFETIME_MS).then_some(digest)
}

/// Initial data for starting a monitor.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Number of the monitor in the replicated log.
    pub id: MonId,
    /// Incarnation: a random number that no start of any monitor ever uses again.
    pub incarnation: u64,
    /// Durations of the replicated log.
    pub timing: Timing,
    /// The log as read from disk.
    pub log: DurableState,
    /// The newest state on disk. `None` for a joining monitor that has none yet.
    pub checkpoint: Option<Checkpoint>,
    /// The monitor map this monitor was created with.
    pub mon_map: MonMap,
    /// Address on which this monitor listens. `None` if the map is known to have the right one.
    pub listen: Option<SocketAddrs>,
}

impl Setup {
    /// Returns the data for the first start of a founding monitor.
    pub fn founding(
        id: MonId,
        incarnation: u64,
        timing: Timing,
        genesis: Genesis,
    ) -> Result<Setup, RestoreError> {
        Setup::with_state(id, incarnation, timing, &ClusterState::new(genesis))
    }

    /// Returns the data for the first start of a monitor that begins a new log with an existing state.
    pub fn with_state(
        id: MonId,
        incarnation: u64,
        timing: Timing,
        state: &ClusterState,
    ) -> Result<Setup, RestoreError> {
        let members = state.mon_map().mons.values().map(|mon| mon.id).collect();
        let log = DurableState::bootstrap(members, Params::default())?;
        let checkpoint = Checkpoint { slot: Slot::ZERO, state: encode_state(state) };
        let mon_map = state.mon_map().clone();
        Ok(Setup { id, incarnation, timing, log, checkpoint: Some(checkpoint), mon_map, listen: None })
    }

    /// Returns the data for the first start of a monitor that joins an existing cluster. The monitor map must
    /// already list it under this number.
    pub fn joining(id: MonId, incarnation: u64, timing: Timing, mon_map: MonMap) -> Setup {
        Setup {
            id,
            incarnation,
            timing,
            log: DurableState::joining(),
            checkpoint: None,
            mon_map,
            listen: None,
        }
    }
}

/// One monitor of a cluster.
#[derive(Clone, Debug)]
pub struct Monitor {
    incarnation: u64,
    now: Now,
    node: Node,
    /// `None` while a joining monitor has not received a state yet.
    state: Option<ClusterState>,
    applied: Slot,
    next_proposal: u64,
    calls: Calls,
    lead: Option<Lead>,
    subscribers: Subscribers,
    discovery: Discovery,
    moved: Moved,
    paths: Paths,
    /// Daemons whose paths this monitor is probing.
    probing: BTreeSet<ProbeTarget>,
    started: Steady,
    leaderless_since: Option<Steady>,
    gap: Option<journal::Gap>,
    /// The last other monitor that was known to lead.
    last_leader: Option<MonId>,
    /// The first and last time in a row at which the leader showed that it does not hear this monitor.
    unheard: Option<(Steady, Steady)>,
    may_resign_at: Steady,
    /// When this monitor last became the leader.
    leads_since: Steady,
    builds: Builds,
    /// The mgr statistics and their arrival time, in milliseconds of this monitor's monotonic time.
    digest: Option<(Digest, u64)>,
    /// Slot of the newest checkpoint, which may still be in the process of being written.
    checkpointed: Slot,
    /// Whether a state is being saved.
    saving: bool,
    /// Whether the log received new input, so that its effects must be collected again.
    touched: bool,
    fault: Option<Fault>,
    void_entries: u64,
    /// The batch of the event that is being handled.
    batch: WriteBatch,
    /// Number of the last batch that was handed out, until it is durable.
    writing: Option<u64>,
    /// Time at which a batch last became durable. Before the first one, the log that was read at the start may be
    /// in the system's cache only.
    flushed_at: Option<Steady>,
}

impl Core for Monitor {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, out: &mut Vec<Effect>) {
        self.follow_gap(now.steady.max(self.now.steady));
        self.now = Now { wall: now.wall, steady: now.steady.max(self.now.steady) };
        self.dispatch(event, out);
        loop {
            self.drain_log(out);
            self.tick_calls(out);
            self.lead_on(out);
            self.skip_empty_flush(out);
            if !std::mem::take(&mut self.touched) {
                break;
            }
        }
        let since = self.leaderless_since.unwrap_or(self.now.steady);
        self.leaderless_since = self.node.leader().is_none().then_some(since);
        if self.lead.is_some() {
            self.last_leader = None;
        }
        self.last_leader = self.node.leader().filter(|id| *id != self.node.id()).or(self.last_leader);
        self.announce_map(out);
        self.announce_addr(out);
        self.send_builds(out);
        self.publish(out);
        let batch = std::mem::take(&mut self.batch);
        // After a fault, the log's records may need a state that is not written. What is on disk is sound.
        if self.fault.is_none() && (batch.must_flush || !batch.records.is_empty()) {
            self.writing = Some(batch.number);
            out.push(Effect::Write(batch));
        }
        self.checkpoint(out);
    }

    fn next_wakeup(&self) -> Option<Steady> {
        let own = [
            self.calls.wake_at(),
            self.lead_wake_at(),
            Some(self.discovery.wake_at()),
            self.moved.wake_at(),
            self.serves_until().filter(|at| *at > self.now.steady),
        ];
        own.into_iter().chain([self.node.next_wakeup(), self.builds_due().map(|(_, at)| at)]).flatten().min()
    }
}

impl Monitor {
    /// Creates a monitor. Hand in [`Event::Tick`] immediately: it applies the decided log entries after the
    /// checkpoint.
    pub fn start(setup: Setup, now: Now) -> Result<Monitor, RestoreError> {
        let Setup { id, incarnation, timing, log, checkpoint, mon_map, listen } = setup;
        let (applied, state) = match checkpoint {
            None => (log.base.slot, None),
            Some(Checkpoint { slot, state }) => {
                let state = decode_state(&state).map_err(|error| RestoreError::State { slot, error })?;
                (slot, Some(state))
            }
        };
        // This seed randomizes the election timers. It must only differ between monitors and between starts.
        let node = Node::restore(
            id,
            timing,
            log,
            applied,
            incarnation ^ u64::from(id.0).rotate_left(32),
            now.steady,
        )?;
        Ok(Monitor {
            incarnation,
            now,
            node,
            state,
            applied,
            next_proposal: 0,
            calls: Calls::default(),
            lead: None,
            subscribers: Subscribers::default(),
            discovery: Discovery::new(mon_map, now.steady),
            moved: Moved::new(listen, now.steady),
            paths: Paths::default(),
            probing: BTreeSet::new(),
            started: now.steady,
            leaderless_since: Some(now.steady),
            gap: Some(journal::Gap::new(now.steady)),
            last_leader: None,
            unheard: None,
            may_resign_at: now.steady,
            leads_since: now.steady,
            builds: Builds::default(),
            digest: None,
            checkpointed: applied,
            saving: false,
            touched: false,
            fault: None,
            void_entries: 0,
            batch: WriteBatch::default(),
            writing: None,
            flushed_at: None,
        })
    }

    fn dispatch(&mut self, event: Event, out: &mut Vec<Effect>) {
        match event {
            // `handle` checks the timers of calls, leader and log after every event.
            Event::Tick => {
                if self.digest.is_none() {
                    self.place_leader();
                }
                self.tell_log(LogEvent::Tick);
            }
            Event::Peer { from, message } => self.take_peer_message(from, message, out),
            Event::Persisted { batch } => {
                self.writing.take_if(|writing| *writing <= batch);
                self.flushed_at = Some(self.now.steady);
                self.tell_log(LogEvent::Persisted { batch });
            }
            Event::Saved { slot } => {
                self.saving = false;
                let upto = Slot(slot.0.saturating_sub(SLOTS_KEPT));
                self.tell_log(LogEvent::Trim { upto });
            }
            Event::StorageFailed => self.tell_log(LogEvent::StorageFailed),
            Event::Call { tag, call } => self.take_call(tag, call, out),
            Event::News(news) => self.take_own_news(news, out),
            Event::Subscribe { subscriber, wants } => self.subscribers.set(subscriber, wants, out),
            Event::Unsubscribe { subscriber } => self.subscribers.remove(subscriber),
            Event::MonMap(map) => self.take_mon_map(map, out),
            Event::Probed(target, probe) => self.take_probe(target, probe, out),
            Event::Resign => self.tell_log(LogEvent::Resign),
            Event::Connected(process) => self.builds.connected(process),
            Event::Disconnected(process) => self.builds.disconnected(&process),
        }
    }

    fn take_peer_message(&mut self, from: MonId, message: PeerMessage, out: &mut Vec<Effect>) {
        match message {
            PeerMessage::Log(message) => {
                if let (Some(lead), Message::LearnRequest { from: first }) = (&mut self.lead, &message)
                    && *first > Slot::ZERO
                {
                    lead.wants_news(from, self.now);
                }
                if let Message::PreVote { .. } = message {
                    self.report_bypassed(from, out);
                }
                self.tell_log(LogEvent::Message { from, message });
            }
            PeerMessage::MonMap(map) => {
                self.note_missed_by(from);
                self.take_mon_map(*map, out);
            }
            PeerMessage::Moved(addr) => self.take_moved(from, addr, out),
            PeerMessage::Call { incarnation, tag, call } => {
                self.take_forwarded(Origin { mon: from, incarnation, tag }, call, out);
            }
            PeerMessage::Answer { incarnation, tag, answer } => {
                if incarnation == self.incarnation {
                    self.answer_own(tag, answer, out);
                }
            }
            PeerMessage::News(news) => self.take_news(from, news, out),
            PeerMessage::Lease { to, answer } => self.publish_lease(&to, answer, out),
            PeerMessage::LossTo(osd) => self.paths.witnessed_loss(osd, self.now.steady),
            PeerMessage::Bypassed(mon) => self.take_bypassed(mon),
            PeerMessage::Builds(processes) => self.take_builds(from, processes),
        }
    }

    /// Handles a notification from a daemon connected here. It goes to the leader. Statistics and faults
    /// of paths go to all monitors, so that the next leader has them too.
    fn take_own_news(&mut self, news: DaemonNews, out: &mut Vec<Effect>) {
        // Without a state, the driver could not check who sent it.
        if self.state.is_none() {
            return;
        }
        if let DaemonNews::Digest { .. } | DaemonNews::Path(_) = news {
            for peer in self.peers() {
                out.push(Effect::Send(peer, PeerMessage::News(news.clone())));
            }
            self.take_news(self.node.id(), news, out);
        } else if self.lead.is_some() {
            self.take_news(self.node.id(), news, out);
        } else if let Some(leader) = self.node.leader() {
            // Without a leader the notification is dropped. Daemons repeat it for as long as it applies.
            out.push(Effect::Send(leader, PeerMessage::News(news)));
        }
    }

    /// Handles a notification that arrived at the monitor `via`.
    fn take_news(&mut self, via: MonId, news: DaemonNews, out: &mut Vec<Effect>) {
        if let DaemonNews::Renewal { node, renewal } = news {
            return self.take_renewal(via, node, renewal);
        }
        let Some(state) = &self.state else { return };
        if let DaemonNews::Digest { mgr, digest } = news {
            if state.mgr_map().active.as_ref().is_some_and(|(active, _)| *active == mgr) {
                self.paths.note_digest(state, &digest);
                self.digest = Some((*digest, ms(self.now.steady)));
                if let Some(lead) = &mut self.lead {
                    lead.take_digest();
                }
                self.place_leader();
            }
        } else if let DaemonNews::Path(report) = news {
            self.probe_with_witness(report, out);
            self.take_path_report(report);
        } else if let DaemonNews::Failure(report) = news {
            self.take_failure_report(report);
        } else if let Some(lead) = &mut self.lead {
            if let DaemonNews::OsdBeacon { osd, .. } = news {
                self.paths.heard(state, osd, self.now.steady);
            }
            lead.take_news(news, state, self.now);
        }
    }

    fn tell_log(&mut self, event: LogEvent) {
        self.node.handle(self.now.steady, event);
        self.touched = true;
    }

    /// Collects the effects of the log and applies decided entries.
    fn drain_log(&mut self, out: &mut Vec<Effect>) {
        let effects = self.node.take();
        let wrap = |send: cairn_paxos::Send| (send.to, PeerMessage::Log(send.message));
        self.batch.must_flush |= effects.must_flush();
        self.batch.number = effects.batch;
        self.batch.after.extend(effects.after.into_iter().map(wrap));
        self.batch.records.extend(effects.persist);
        out.extend(effects.early.into_iter().map(wrap).map(|(to, message)| Effect::Send(to, message)));
        for work in effects.apply {
            self.apply(work, out);
        }
        for (id, outcome) in effects.outcomes {
            self.take_outcome(id, outcome);
        }
        for notice in effects.notices {
            self.take_notice(notice, out);
        }
    }

    /// Completes a batch without the disk if it has nothing to write and all earlier ones are durable. The answer
    /// to a heartbeat is such a batch.
    fn skip_empty_flush(&mut self, out: &mut Vec<Effect>) {
        let WriteBatch { must_flush, records, checkpoint, .. } = &self.batch;
        let is_empty = records.is_empty() && checkpoint.is_none() && self.writing.is_none();
        let is_disk_checked = self.flushed_at.is_some_and(|at| self.now.steady < at.plus_ms(DISK_CHECK_MS));
        if *must_flush && is_empty && is_disk_checked && self.fault.is_none() {
            let WriteBatch { number, after, .. } = std::mem::take(&mut self.batch);
            self.tell_log(LogEvent::Persisted { batch: number });
            out.extend(after.into_iter().map(|(to, message)| Effect::Send(to, message)));
        }
    }

    fn take_notice(&mut self, notice: cairn_paxos::Notice, out: &mut Vec<Effect>) {
        match notice {
            cairn_paxos::Notice::BecameLeader { .. } => {
                if let Some(state) = &self.state {
                    self.lead = Some(Lead::new(state, self.now, self.new_journal(state)));
                }
                self.await_rooms();
                self.calls.retry_now(self.now);
                self.builds.leader_changed();
                out.push(Effect::Notice(Notice::Leads));
            }
            cairn_paxos::Notice::BecameFollower { leader } => {
                self.lead = None;
                self.builds.leader_changed();
                if leader.is_some() {
                    self.calls.retry_now(self.now);
                }
                out.push(Effect::Notice(Notice::Follows { leader }));
            }
            cairn_paxos::Notice::NeedSnapshot => {
                if let Some(state) = &self.state {
                    let (slot, state) = (self.applied, encode_state(state));
                    self.tell_log(LogEvent::Snapshot { slot, state });
                }
            }
            cairn_paxos::Notice::Retired => out.push(Effect::Notice(Notice::Retired)),
            cairn_paxos::Notice::Poisoned(poison) => {
                self.lead = None;
                let fault = *self.fault.get_or_insert(Fault::Log(poison));
                out.push(Effect::Notice(Notice::Stopped(fault)));
            }
        }
    }

    fn apply(&mut self, work: Apply, out: &mut Vec<Effect>) {
        if self.fault.is_some() {
            return;
        }
        match work {
            Apply::Slot { slot, applied } => {
                // Without one entry the state would differ from that of the other monitors.
                assert_eq!(slot, self.applied.next(), "the log has left out an entry");
                self.applied = slot;
                if let Applied::Command { id, payload } = applied {
                    self.apply_entry(id, slot, &payload, out);
                }
            }
            Apply::Install { slot, state } => match decode_state(&state) {
                Ok(new) => {
                    self.state = Some(new);
                    (self.applied, self.checkpointed) = (slot, slot);
                    // The log's own record of this state is in the same batch.
                    self.batch.checkpoint = Some(Checkpoint { slot, state });
                    self.batch.must_flush = true;
                }
                Err(_) => self.stop(Fault::Unreadable { slot }),
            },
        }
    }

    fn apply_entry(&mut self, id: ProposalId, slot: Slot, payload: &Payload, out: &mut Vec<Effect>) {
        let (Ok(entry), Some(state)) = (decode_entry(payload), &mut self.state) else {
            // Other monitors may be able to read this entry. If this one continued, its state would differ
            // from theirs.
            return self.stop(Fault::Unreadable { slot });
        };
        let result = state.apply(&entry.transaction);
        let version = state.version();
        if let Some(lead) = &mut self.lead {
            if result.is_ok() {
                lead.observe(state, self.now);
            }
            let answers = lead.landed(id, &result, version);
            for (origin, answer) in answers {
                self.deliver(origin, answer, out);
            }
        }
        match result {
            Ok(()) => {
                for (origin, reply) in entry.answers {
                    if (origin.mon, origin.incarnation) == (self.node.id(), self.incarnation) {
                        self.answer_own(origin.tag, Answer::Done { reply, version }, out);
                    }
                }
            }
            // A leader that has since been replaced based this entry on an older state. Its requests are
            // queued again.
            Err(ApplyError::Stale { .. }) => self.void_entries += 1,
            Err(error) => debug_assert!(false, "a draft makes only transactions that apply: {error}"),
        }
    }

    fn take_outcome(&mut self, id: ProposalId, outcome: Outcome) {
        if let Some(lead) = &mut self.lead
            && let Some((born, request)) = lead.take_outcome(id, outcome, self.now)
        {
            self.tell_log(LogEvent::Propose { id, born, request });
        }
    }

    pub(super) fn stop(&mut self, fault: Fault) {
        self.fault = Some(fault);
        self.tell_log(LogEvent::StorageFailed);
    }

    /// Requests saving the state when the next checkpoint is due. This comes after the batch, so that the log on
    /// disk is never behind the checkpoint.
    fn checkpoint(&mut self, out: &mut Vec<Effect>) {
        let due = self.fault.is_none() && self.applied.0 >= self.checkpointed.0 + CHECKPOINT_EVERY_SLOTS;
        if let Some(state) = self.state.as_ref().filter(|_| due && !self.saving) {
            self.checkpointed = self.applied;
            self.saving = true;
            out.push(Effect::Save(Save { slot: self.applied, state: state.clone() }.into()));
        }
    }

    /// The cluster state. `None` while a joining monitor has not received one yet.
    pub fn state(&self) -> Option<&ClusterState> {
        self.state.as_ref()
    }

    /// Makes the leader propose `command`. For tests. Has no effect on other monitors.
    pub fn decide(&mut self, command: cairn_mon_api::LeaderCommand) {
        if let Some(lead) = &mut self.lead {
            lead.want(cairn_mon_api::Request::Leader(command));
        }
    }

    /// The replicated log.
    pub fn log(&self) -> &Node {
        &self.node
    }

    /// The last slot of the log that the state includes.
    pub fn applied(&self) -> Slot {
        self.applied
    }

    /// Number of entries since the start that had no effect because the leader that created them had been
    /// replaced.
    pub fn void_entries(&self) -> u64 {
        self.void_entries
    }

    /// Number of unanswered calls at this monitor, plus those it handles as leader.
    pub fn backlog(&self) -> usize {
        self.calls.len() + self.lead.as_ref().map_or(0, Lead::backlog)
    }

    /// The reason this monitor stopped, if it did.
    pub fn fault(&self) -> Option<Fault> {
        self.fault
    }

    /// The mgr statistics, unless they are outdated.
    fn fresh_digest(&self) -> Option<&Digest> {
        fresh(&self.digest, self.now)
    }

    fn wall(&self) -> Timestamp {
        self.now.wall
    }

    /// Names of the monitors by number.
    fn names(&self) -> BTreeMap<MonId, &str> {
        let map = self.state.as_ref().map(ClusterState::mon_map);
        map.into_iter().flat_map(|map| map.peers().map(|(name, mon)| (mon.id, name))).collect()
    }
}
