//! One monitor's replica: its state, events and timers.

use std::collections::{BTreeSet, VecDeque};
use std::mem;

use cairn_core::Steady;
use cairn_types::MonId;

use crate::Canary;
use crate::backoff::Backoff;
use crate::ballot::{Ballot, Slot};
use crate::catchup::{Incoming, Outgoing};
use crate::effects::{Apply, Effects, Event, Notice, Outcome, Poison, Send};
use crate::election::{Campaign, PreVoting};
use crate::learn::Asked;
use crate::lease::Grants;
use crate::membership::{Configs, Standing};
use crate::message::Message;
use crate::proposals::Pending;
use crate::replicate::Leadership;
use crate::state::{Applied, DurableState, Ledger, Record, StateError};
use crate::timers::{SplitMix, Timing};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Role {
    Follower,
    PreVoting(PreVoting),
    Candidate(Campaign),
    Leader(Leadership),
}

/// Role of a monitor, for status output.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum RoleName {
    /// Follows a leader or has none.
    Follower,
    /// Campaigns to become leader.
    Candidate,
    /// Leads the other monitors.
    Leader,
}

/// This monitor's vote for its own ballot. It counts once the batch that contains it is durable.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum OwnVote {
    Promise(Ballot, Slot),
    Accept(Ballot, Slot),
}

/// One monitor's replica of the log. It is a pure state machine: the driver supplies time, randomness and
/// I/O.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Node {
    pub(crate) id: MonId,
    pub(crate) timing: Timing,
    pub(crate) rng: SplitMix,
    /// The latest time handed in. Never decreases.
    pub(crate) now: Steady,
    /// The result of all records emitted so far, whether durable or not.
    pub(crate) state: DurableState,
    /// The log's own state at `state.decided`.
    pub(crate) ledger: Ledger,
    pub(crate) role: Role,
    /// Ballot of the leader this monitor follows.
    pub(crate) following: Option<Ballot>,
    /// Time at which the last accept arrived from that leader.
    pub(crate) heard_at: Steady,
    /// The last ballot that its leader gave up. Messages that still arrive under it can report decisions but
    /// no longer show an active leader.
    pub(crate) resigned: Ballot,
    /// A monitor that reaches a leader this monitor cannot reach. Proposals are forwarded through it.
    pub(crate) relay: Option<MonId>,
    pub(crate) grants: Grants,
    /// Time at which to act if no leader sends a message: a voter starts an election, other monitors ask for
    /// new entries.
    pub(crate) election_at: Steady,
    /// Time by which this monitor lets others campaign first.
    pub(crate) reluctance: std::time::Duration,
    pub(crate) attempt: u64,
    pub(crate) backoff: Backoff,
    /// The highest round seen in any message.
    pub(crate) round_seen: u64,
    pub(crate) pending: Pending,
    pub(crate) asked: Option<Asked>,
    pub(crate) incoming: Option<Incoming>,
    pub(crate) outgoing: Option<Outgoing>,
    /// Monitors that wait for the state requested from the application.
    pub(crate) snapshot_waiters: BTreeSet<MonId>,
    pub(crate) own_votes: VecDeque<(u64, OwnVote)>,
    pub(crate) batch: u64,
    pub(crate) fx: Effects,
    pub(crate) poison: Option<Poison>,
    retired: bool,
}

impl Node {
    /// Creates a node from its durable state.
    ///
    /// `applied` is the last slot that the application's own durable state includes. Decided slots after it
    /// are handed out again. `seed` randomizes the election timers and should differ between monitors and
    /// restarts.
    pub fn restore(
        id: MonId,
        timing: Timing,
        state: DurableState,
        applied: Slot,
        seed: u64,
        now: Steady,
    ) -> Result<Node, StateError> {
        state.check()?;
        let (base, decided) = (state.base.slot, state.decided);
        if applied < base || applied > decided {
            return Err(StateError::AppliedOutside { applied, base, decided });
        }
        // A monitor that never promised cannot have granted a lease before this start.
        let boot_until =
            if state.promised == Ballot::default() { Steady::default() } else { now + timing.lease };
        let round_seen = state.promised.round;
        let mut node = Node {
            id,
            timing,
            rng: SplitMix(seed),
            now,
            ledger: state.base.clone(),
            state,
            role: Role::Follower,
            following: None,
            heard_at: now,
            resigned: Ballot::default(),
            relay: None,
            grants: Grants::blocked_until(boot_until),
            election_at: now,
            reluctance: std::time::Duration::ZERO,
            attempt: 0,
            backoff: Backoff::default(),
            round_seen,
            pending: Pending::default(),
            asked: None,
            incoming: None,
            outgoing: None,
            snapshot_waiters: BTreeSet::new(),
            own_votes: VecDeque::new(),
            batch: 0,
            fx: Effects::default(),
            poison: None,
            retired: false,
        };
        while node.ledger.slot < decided {
            let slot = node.ledger.slot.next();
            let Some(accepted) = node.state.accepted.get(&slot) else {
                return Err(StateError::Gap { decided, missing: slot });
            };
            let applied_here = node.ledger.advance(&accepted.command, false);
            if slot > applied {
                node.fx.apply.push(Apply::Slot { slot, applied: applied_here });
            }
        }
        node.wait_for_leader();
        // A sole member does not wait: there is no other monitor that could lead.
        if node.ledger.configs.everyone().len() == 1 {
            node.election_at = boot_until.max(now);
        }
        node.notice_retirement();
        if Canary::LeaseForgottenAtBoot.is_on() {
            node.grants = Grants::default();
        }
        if Canary::ForgetPromise.is_on() {
            node.state.promised = Ballot::default();
        }
        Ok(node)
    }

    /// Restarts the batch numbers at 0 once all batches are durable, so that a model checker recognises
    /// states that differ in nothing else.
    pub fn renumber_batches(&mut self) {
        if self.own_votes.is_empty() {
            self.batch = 0;
        }
    }

    /// Handles one event. `now` must be read from the clock after the event arrived. The resulting effects
    /// accumulate until [`Node::take_into`].
    pub fn handle(&mut self, now: Steady, event: Event) {
        self.now = now.max(self.now);
        if self.poison.is_some() {
            if let Event::Propose { id, .. } = event {
                self.outcome(id, Outcome::Refused(crate::Refused::NotServing));
            }
            return;
        }
        match event {
            Event::Tick => self.on_tick(),
            Event::Message { from, message } if from != self.id => self.on_message(from, message),
            Event::Message { .. } => {}
            Event::Persisted { batch } => self.on_persisted(batch),
            Event::StorageFailed => self.poison(Poison::Storage),
            Event::Propose { id, born, request } => self.on_propose(id, born, request),
            Event::Snapshot { slot, state } => self.on_snapshot(slot, state),
            Event::Trim { upto } => self.on_trim(upto),
            Event::Resign => self.resign(),
        }
    }

    /// Closes the current batch and moves its effects into `effects`, replacing the old contents.
    pub fn take_into(&mut self, effects: &mut Effects) {
        if self.poison.is_none() {
            self.broadcast();
        }
        self.fx.batch = self.batch;
        effects.clear();
        mem::swap(effects, &mut self.fx);
        self.batch += 1;
    }

    /// Closes the current batch and returns its effects. See [`Node::take_into`].
    #[must_use]
    pub fn take(&mut self) -> Effects {
        let mut effects = Effects::default();
        self.take_into(&mut effects);
        effects
    }

    /// This monitor's number.
    #[must_use]
    pub fn id(&self) -> MonId {
        self.id
    }

    /// The last slot that is decided and handed out.
    #[must_use]
    pub fn decided(&self) -> Slot {
        self.state.decided
    }

    /// The last slot whose entry was dropped.
    #[must_use]
    pub fn trimmed(&self) -> Slot {
        self.state.base.slot
    }

    /// Hash of the decided log.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.ledger.hash
    }

    /// The memberships that vote from here on.
    #[must_use]
    pub fn configs(&self) -> &Configs {
        &self.ledger.configs
    }

    /// The highest ballot this monitor has promised.
    #[must_use]
    pub fn promised(&self) -> Ballot {
        self.state.promised
    }

    /// The ballot under which this monitor leads, if it is the leader.
    #[must_use]
    pub fn leading(&self) -> Option<Ballot> {
        match &self.role {
            Role::Leader(lead) => Some(lead.ballot),
            _ => None,
        }
    }

    /// The known leader: this monitor or the one it follows.
    #[must_use]
    pub fn leader(&self) -> Option<MonId> {
        self.leading().or(self.following).map(|ballot| ballot.leader)
    }

    /// Delays the campaigns of this monitor, so that a better placed one leads if it can.
    pub fn set_reluctance(&mut self, reluctance: std::time::Duration) {
        self.election_at += reluctance.saturating_sub(self.reluctance);
        self.reluctance = reluctance;
    }

    /// Whether another monitor follows a leader that this one does not hear.
    #[must_use]
    pub fn is_bypassed(&self) -> bool {
        self.relay.is_some() && self.leader().is_none()
    }

    /// The current role.
    #[must_use]
    pub fn role(&self) -> RoleName {
        match &self.role {
            Role::Follower | Role::PreVoting(_) => RoleName::Follower,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// Members that answered this leader within an election timeout, including the leader. Status output
    /// shows them as the quorum. Empty unless this monitor leads.
    #[must_use]
    pub fn responsive(&self) -> BTreeSet<MonId> {
        let Role::Leader(lead) = &self.role else { return BTreeSet::new() };
        // As of the last heartbeat, like the leader's own timeout: in between, the answers of a slow link age beyond it.
        let next_beat = lead.beat_at.max(self.now);
        let recent =
            |stamp: &Steady| next_beat.since(*stamp) <= self.election_timeout() + self.timing.heartbeat;
        lead.heard.iter().filter(|(_, stamp)| recent(stamp)).map(|(mon, _)| *mon).collect()
    }

    /// This monitor's relation to the log.
    #[must_use]
    pub fn standing(&self) -> Standing {
        let configs = &self.ledger.configs;
        let Some((from, _)) = configs.newest() else { return Standing::Joining };
        let next = self.state.decided.next();
        if configs.at(next).is_some_and(|membership| membership.contains(self.id)) {
            return Standing::Voter;
        }
        if configs.everyone().contains(&self.id) || self.id > configs.highest {
            return Standing::Learner;
        }
        // Once slot `from − 1 + alpha` is decided, a majority of the new members knows that the slots before
        // `from` are decided, because no monitor accepts a slot more than alpha above its decided one.
        if next < from.plus(self.ledger.params.alpha) { Standing::Leaving } else { Standing::Retired }
    }

    /// Checks whether a membership change is in progress, as far as this monitor knows. A monitor that the
    /// change removes must keep answering; see [`Standing::Leaving`].
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.state.decided < self.fill_to()
    }

    /// The reason this monitor stopped answering, if it did.
    #[must_use]
    pub fn poisoned(&self) -> Option<Poison> {
        self.poison
    }

    fn on_message(&mut self, from: MonId, message: Message) {
        self.note_arrival(&message);
        match message {
            Message::PreVote { attempt, decided } => self.on_pre_vote(from, attempt, decided),
            Message::PreVoteReply { attempt, granted, promised, decided, leader } => {
                self.on_pre_vote_reply(from, attempt, granted, promised, decided, leader);
            }
            Message::Prepare { ballot, decided } => self.on_prepare(from, ballot, decided),
            Message::Promise { ballot, decided, accepted } => {
                self.on_promise(from, ballot, decided, accepted)
            }
            Message::Accept { ballot, stamp, decided, hash, entries } => {
                self.on_accept(from, ballot, stamp, decided, hash, entries);
            }
            Message::Accepted { ballot, stamp, decided, slots } => {
                self.on_accepted(from, ballot, stamp, decided, &slots);
            }
            Message::Reject { ballot, promised, lessee } => self.on_reject(from, ballot, promised, lessee),
            Message::Resign { ballot } => self.on_resign(from, ballot),
            Message::LearnRequest { from: slot } => self.on_learn_request(from, slot),
            Message::Learn { entries, decided } => self.on_learn(from, entries, decided),
            Message::SnapshotRequest { slot, offset } => self.on_snapshot_request(from, slot, offset),
            Message::SnapshotChunk { slot, offset, len, hash, ledger, bytes } => {
                self.on_snapshot_chunk(from, slot, offset, len, hash, ledger, &bytes);
            }
            Message::Forward { origin, hops, proposal } => self.on_forward(origin, hops, proposal),
            Message::Busy { id } => self.on_busy(id),
        }
    }

    fn on_tick(&mut self) {
        if matches!(self.role, Role::Leader(_)) {
            self.leader_tick();
        } else if self.timed() && self.now >= self.election_at {
            self.election_tick();
        }
        self.pending_tick();
        self.drop_idle_snapshot();
    }

    /// Checks whether this monitor acts when no message arrives. A joining monitor only waits to be
    /// contacted, so it needs no timer.
    fn timed(&self) -> bool {
        !matches!(self.standing(), Standing::Joining | Standing::Retired)
    }

    /// Returns the time at which the next [`Event::Tick`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Steady> {
        if self.poison.is_some() {
            return None;
        }
        let role = match &self.role {
            Role::Leader(lead) => Some(lead.beat_at),
            _ if self.timed() => Some(self.election_at),
            _ => None,
        };
        [role, self.pending.wake_at(), self.snapshot_deadline()].into_iter().flatten().min()
    }

    fn on_persisted(&mut self, batch: u64) {
        while let Some((_, vote)) = self.own_votes.pop_front_if(|(at, _)| *at <= batch) {
            match vote {
                OwnVote::Promise(ballot, decided) => {
                    self.note_progress(ballot);
                    self.count_promise(self.id, ballot, decided, Vec::new());
                }
                OwnVote::Accept(ballot, slot) => self.count_votes(self.id, ballot, &[slot]),
            }
        }
    }

    pub(crate) fn own_vote(&mut self, vote: OwnVote) {
        self.fx.votes = true;
        self.own_votes.push_back((self.batch, vote));
    }

    pub(crate) fn record(&mut self, record: Record) {
        self.state.absorb(&record);
        if let (Record::Decide(slot), Some(Record::Decide(last))) = (&record, self.fx.persist.last_mut()) {
            *last = *slot;
            return;
        }
        self.fx.persist.push(record);
    }

    pub(crate) fn early(&mut self, to: MonId, message: Message) {
        self.fx.early.push(Send { to, message });
    }

    pub(crate) fn after(&mut self, to: MonId, message: Message) {
        self.fx.after.push(Send { to, message });
    }

    pub(crate) fn peers(&self) -> BTreeSet<MonId> {
        let mut peers = self.ledger.configs.everyone();
        peers.remove(&self.id);
        peers
    }

    /// Decides the value accepted in the next slot.
    pub(crate) fn decide_next(&mut self) {
        let slot = self.state.decided.next();
        let Some(accepted) = self.state.accepted.get(&slot) else {
            debug_assert!(false, "{slot} decided without a value");
            return;
        };
        let id = accepted.command.id();
        let applied = self.ledger.advance(&accepted.command, Canary::ApplyTwice.is_on());
        self.record(Record::Decide(slot));
        if let Some(id) = id {
            let outcome = match &applied {
                Applied::ChangeRefused { reason, .. } => Outcome::ChangeRefused { slot, reason: *reason },
                Applied::Expired { .. } => Outcome::Lost,
                // The outcome was already reported when the first copy was decided, unless this monitor did
                // not track the proposal then.
                Applied::Repeat { first, .. } => Outcome::Decided { slot: *first },
                _ => Outcome::Decided { slot },
            };
            self.settle(id, outcome);
        }
        self.fx.apply.push(Apply::Slot { slot, applied });
    }

    /// Updates the role after the decided slot moved. Must be called after every such change.
    pub(crate) fn after_progress(&mut self) {
        self.expire_pending();
        match &mut self.role {
            Role::Leader(_) => self.leader_progress(),
            Role::Candidate(_) => self.try_lead(),
            Role::PreVoting(_) => self.try_campaign(),
            Role::Follower => {}
        }
        self.notice_retirement();
    }

    pub(crate) fn notice_retirement(&mut self) {
        if !self.retired && self.standing() == Standing::Retired {
            self.retired = true;
            for id in self.pending.drain() {
                self.outcome(id, Outcome::Uncertain);
            }
            self.fx.notices.push(Notice::Retired);
        }
    }

    pub(crate) fn poison(&mut self, poison: Poison) {
        self.poison = Some(poison);
        self.role = Role::Follower;
        self.following = None;
        self.own_votes.clear();
        self.fx.early.clear();
        self.fx.persist.clear();
        self.fx.after.clear();
        self.fx.votes = false;
        for id in self.pending.drain() {
            self.outcome(id, Outcome::Uncertain);
        }
        self.fx.notices.push(Notice::Poisoned(poison));
    }

    /// Drops entries up to `upto`. Undecided entries stay.
    fn on_trim(&mut self, upto: Slot) {
        if Canary::TrimTooFar.is_on() {
            // Drops accepted entries that its peers may still need to decide them.
            self.state.accepted.split_off(&self.state.decided.next());
        }
        let upto = upto.min(self.state.decided);
        if upto <= self.state.base.slot {
            return;
        }
        if let Some(ledger) = self.state.ledger_at(upto) {
            self.record(Record::Trim(Box::new(ledger)));
        }
    }
}
