//! Phase 2: the leader proposes values and followers accept them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_core::Steady;
use cairn_types::MonId;

use crate::Canary;
use crate::ballot::{Ballot, Slot};
use crate::command::{Command, Proposal, ProposalId};
use crate::effects::{Notice, Poison};
use crate::election::Campaign;
use crate::message::Message;
use crate::node::{Node, OwnVote, Role};
use crate::state::{Accepted, Record};

/// State of a leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Leadership {
    pub(crate) ballot: Ballot,
    /// The monitors that promised, each with its decided slot. A promise covers only the slots above it.
    pub(crate) promises: BTreeMap<MonId, Slot>,
    /// Values reported by promises that this leader has not proposed again yet.
    pub(crate) recovered: BTreeMap<Slot, (Ballot, Command)>,
    /// The last slot for which a promise reported a value. No reads are answered before it is decided.
    pub(crate) recovered_upto: Slot,
    pub(crate) next_slot: Slot,
    /// Slots that are proposed but not decided.
    pub(crate) open: BTreeMap<Slot, Open>,
    /// Proposals that have no slot yet.
    pub(crate) queue: VecDeque<Proposal>,
    pub(crate) queued: BTreeSet<ProposalId>,
    pub(crate) queue_bytes: usize,
    /// For each member, the send time of the latest message it answered.
    pub(crate) heard: BTreeMap<MonId, Steady>,
    /// Time at which this monitor became leader.
    since: Steady,
    pub(crate) beat_at: Steady,
    /// A heartbeat is due, which also resends unanswered accepts.
    beat_due: bool,
    /// The first slot that was not sent to any member yet.
    unsent: Slot,
    /// The decided slot most recently announced to the members.
    told: Slot,
}

/// A slot that is proposed but not decided.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Open {
    pub(crate) voters: BTreeSet<MonId>,
    /// Number of replies, for the canary that counts them instead of members.
    pub(crate) answers: usize,
    sent_at: Steady,
}

impl Leadership {
    /// Removes the next valid proposal from the queue. Expired ones are dropped; their origins notice the
    /// expiry in the log.
    fn next_queued(&mut self, void: impl Fn(&Proposal) -> bool) -> Option<Proposal> {
        loop {
            let proposal = self.queue.pop_front()?;
            self.queued.remove(&proposal.id);
            self.queue_bytes -= proposal.request.bytes();
            if !void(&proposal) {
                return Some(proposal);
            }
        }
    }
}

impl Node {
    /// Becomes leader after winning phase 1.
    pub(crate) fn lead(&mut self, mut campaign: Campaign) {
        let decided = self.state.decided;
        campaign.recovered = campaign.recovered.split_off(&decided.next());
        let recovered_upto = campaign.recovered.keys().next_back().copied().unwrap_or_default();
        if Canary::IgnoreRecovered.is_on() {
            campaign.recovered.clear();
        }
        let ballot = campaign.ballot;
        self.role = Role::Leader(Leadership {
            ballot,
            promises: campaign.promises,
            recovered: campaign.recovered,
            recovered_upto,
            next_slot: decided.next(),
            open: BTreeMap::new(),
            queue: VecDeque::new(),
            queued: BTreeSet::new(),
            queue_bytes: 0,
            heard: BTreeMap::new(),
            since: self.now,
            beat_at: self.now + self.timing.heartbeat,
            beat_due: true,
            unsent: decided.next(),
            told: decided,
        });
        self.following = None;
        self.relay = None;
        self.fx.notices.push(Notice::BecameLeader { ballot });
        self.resubmit_pending();
        self.pump();
    }

    /// Checks whether `slot` may be proposed: it is within alpha of the decided slot, this monitor votes on
    /// it, and a majority promised for it.
    pub(crate) fn may_propose_at(&self, lead: &Leadership, slot: Slot) -> bool {
        slot <= self.state.decided.plus(self.ledger.params.alpha)
            && self.ledger.configs.at(slot).is_some_and(|config| config.contains(self.id))
            && self.majority_promised(&lead.promises, slot)
    }

    /// Proposes commands in the next slots for as long as that is allowed.
    pub(crate) fn pump(&mut self) {
        loop {
            let fill_to = self.fill_to();
            let Role::Leader(lead) = &self.role else { return };
            let slot = lead.next_slot;
            if !self.may_propose_at(lead, slot) {
                return;
            }
            let Role::Leader(lead) = &mut self.role else { return };
            let command = if let Some((_, command)) = lead.recovered.remove(&slot) {
                command
            } else if lead.recovered.keys().next_back().is_some_and(|last| *last > slot) {
                Command::Noop
            } else if let Some(proposal) = lead.next_queued(|proposal| self.ledger.expired(proposal.born)) {
                Command::Proposal(proposal)
            } else if slot <= fill_to {
                Command::Noop
            } else {
                return;
            };
            lead.next_slot = slot.next();
            let open = Open { voters: BTreeSet::new(), answers: 0, sent_at: self.now };
            lead.open.insert(slot, open);
            let ballot = lead.ballot;
            self.record(Record::Accept(Accepted { slot, ballot, command }));
            self.own_vote(OwnVote::Accept(ballot, slot));
        }
    }

    /// The slot that must be decided to complete the current membership change. The slots before its start
    /// are decided by the old members. Another alpha slots let a removed member know that it is no longer
    /// needed. An idle leader fills them with no-ops.
    pub(crate) fn fill_to(&self) -> Slot {
        match self.ledger.configs.newest() {
            Some((from, _)) if from > Slot(1) => Slot(from.0 - 1 + self.ledger.params.alpha),
            _ => Slot::ZERO,
        }
    }

    pub(crate) fn leader_tick(&mut self) {
        let election = self.election_timeout();
        let config = self.ledger.configs.at(self.state.decided.next());
        let Role::Leader(lead) = &mut self.role else { return };
        if self.now < lead.beat_at {
            return;
        }
        let heard = config.and_then(|config| config.reached_by_majority(|mon| lead.heard.get(&mon).copied()));
        let waited = self.now.since(heard.unwrap_or_default().max(lead.since));
        if waited > election {
            // No majority confirms this leader any more. Let the others elect a leader they can reach.
            let alone = config.is_some_and(|config| config.members.len() == 1);
            if !alone {
                self.note_timeout();
                self.step_down(None);
                self.wait_for_leader();
                return;
            }
        }
        self.note_wait(waited);
        let Role::Leader(lead) = &mut self.role else { return };
        lead.beat_at = self.now + self.timing.heartbeat;
        lead.beat_due = true;
        let (ballot, decided) = (lead.ballot, self.state.decided);
        let silent: Vec<MonId> = self.peers().into_iter().filter(|peer| !self.has_promised(*peer)).collect();
        for peer in silent {
            // New members have not promised yet, and old ones may have missed the prepare.
            self.early(peer, Message::Prepare { ballot, decided });
        }
    }

    fn has_promised(&self, peer: MonId) -> bool {
        matches!(&self.role, Role::Leader(lead) if lead.promises.contains_key(&peer))
    }

    /// Sends everything new since the last call, in one message per member.
    pub(crate) fn broadcast(&mut self) {
        let (decided, hash, now, resend) =
            (self.state.decided, self.ledger.hash, self.now, self.timing.heartbeat);
        let peers = self.peers();
        let Role::Leader(lead) = &mut self.role else { return };
        let fresh = lead.unsent..lead.next_slot;
        if !lead.beat_due && fresh.is_empty() && lead.told == decided {
            return;
        }
        let beat = std::mem::take(&mut lead.beat_due);
        lead.unsent = lead.next_slot;
        lead.told = decided;
        let due = |open: &Open| beat && now.since(open.sent_at) >= resend;
        for peer in peers {
            let entries = lead
                .open
                .iter()
                .filter(|(slot, open)| fresh.contains(slot) || (due(open) && !open.voters.contains(&peer)))
                .filter_map(|(slot, _)| Some((*slot, self.state.accepted.get(slot)?.command.clone())))
                .collect();
            let message = Message::Accept { ballot: lead.ballot, stamp: now, decided, hash, entries };
            self.fx.early.push(crate::Send { to: peer, message });
        }
        for open in lead.open.values_mut().filter(|open| due(open)) {
            open.sent_at = now;
        }
        // The leader grants itself a lease, which counts like any other.
        lead.heard.insert(self.id, now);
        self.grants.grant(now, lead.ballot, now + self.timing.lease);
    }

    pub(crate) fn on_accept(
        &mut self,
        from: MonId,
        ballot: Ballot,
        stamp: Steady,
        decided: Slot,
        hash: u64,
        entries: Vec<(Slot, Command)>,
    ) {
        self.round_seen = self.round_seen.max(ballot.round);
        if ballot.leader != from {
            return;
        }
        if ballot < self.state.promised && !Canary::AcceptOldBallot.is_on() {
            let promised = self.state.promised;
            let lessee = self.grants.lessee(self.now, from);
            self.early(from, Message::Reject { ballot, promised, lessee });
            return;
        }
        if ballot == self.resigned {
            self.decide_by_leader(ballot, decided);
            return;
        }
        if ballot > self.state.promised {
            self.record(Record::Promise(ballot));
        }
        if self.following != Some(ballot) || !matches!(self.role, Role::Follower) {
            self.step_down(Some(ballot));
        }
        self.note_wait(self.now.since(self.heard_at));
        self.heard_at = self.now;
        self.wait_for_leader();
        self.grants.grant(self.now, ballot, self.now + self.timing.lease);
        self.decide_by_leader(ballot, decided);
        let mut slots = Vec::with_capacity(entries.len());
        for (slot, command) in entries {
            // Decided slots need no vote: the leader learns them from the reply. Slots more than alpha above
            // the decided one are skipped, because `Node::standing` relies on that limit. The leader sends
            // them again.
            if slot <= self.state.decided || slot > self.state.decided.plus(self.ledger.params.alpha) {
                continue;
            }
            if self.state.accepted.get(&slot).is_none_or(|held| held.ballot != ballot) {
                self.record(Record::Accept(Accepted { slot, ballot, command }));
            }
            slots.push(slot);
        }
        self.decide_by_leader(ballot, decided);
        let reply = Message::Accepted { ballot, stamp, decided: self.state.decided, slots };
        if Canary::AckBeforePersist.is_on() {
            self.early(from, reply);
        } else {
            self.after(from, reply);
        }
        if decided > self.state.decided {
            self.ask_for_entries(from);
        } else if decided == self.state.decided && hash != self.ledger.hash {
            self.poison(Poison::Diverged(decided));
        }
    }

    /// Decides slots up to `decided`, which the leader of `ballot` announced as decided. A value accepted in
    /// that same ballot is the decided one. A value from an older ballot may not be.
    fn decide_by_leader(&mut self, ballot: Ballot, decided: Slot) {
        let before = self.state.decided;
        while self.state.decided < decided {
            let next = self.state.decided.next();
            let Some(held) = self.state.accepted.get(&next) else { break };
            if held.ballot != ballot && !Canary::DecideByIndex.is_on() {
                break;
            }
            self.decide_next();
        }
        if self.state.decided > before {
            self.after_progress();
        }
    }

    pub(crate) fn on_accepted(
        &mut self,
        from: MonId,
        ballot: Ballot,
        stamp: Steady,
        decided: Slot,
        slots: &[Slot],
    ) {
        let Role::Leader(lead) = &mut self.role else { return };
        // This leader never sent a timestamp from the future.
        if lead.ballot != ballot || stamp > self.now {
            return;
        }
        let stamp = if Canary::LeaseFromArrival.is_on() { self.now } else { stamp };
        let heard = lead.heard.entry(from).or_default();
        *heard = stamp.max(*heard);
        self.count_votes(from, ballot, slots);
        if decided > self.state.decided {
            self.ask_for_entries(from);
        }
    }

    pub(crate) fn count_votes(&mut self, from: MonId, ballot: Ballot, slots: &[Slot]) {
        let Role::Leader(lead) = &mut self.role else { return };
        if lead.ballot != ballot {
            return;
        }
        for slot in slots {
            if let Some(open) = lead.open.get_mut(slot) {
                open.voters.insert(from);
                open.answers += 1;
            }
        }
        self.tally();
    }

    /// Decides the next slots for which a majority of the voters has accepted.
    fn tally(&mut self) {
        let before = self.state.decided;
        loop {
            let next = self.state.decided.next();
            let Role::Leader(lead) = &self.role else { break };
            let Some(open) = lead.open.get(&next) else { break };
            let mut config = self.ledger.configs.at(next);
            if Canary::NewestMembershipCounts.is_on() {
                config = self.ledger.configs.newest().map(|(_, newest)| newest);
            }
            let Some(config) = config else { break };
            let mut count = config.members.intersection(&open.voters).count();
            if Canary::CountMemberTwice.is_on() {
                count = open.answers;
            }
            if count < config.majority() {
                break;
            }
            self.decide_next();
        }
        if self.state.decided > before {
            self.after_progress();
        }
    }

    /// Updates the leader's state after the decided slot moved, either by votes or by entries from another
    /// monitor.
    pub(crate) fn leader_progress(&mut self) {
        let decided = self.state.decided;
        let votes = self.ledger.configs.at(decided.next()).is_some_and(|config| config.contains(self.id));
        let Role::Leader(lead) = &mut self.role else { return };
        lead.open = lead.open.split_off(&decided.next());
        lead.recovered = lead.recovered.split_off(&decided.next());
        lead.next_slot = lead.next_slot.max(decided.next());
        lead.unsent = lead.unsent.max(decided.next()).min(lead.next_slot);
        if votes {
            self.pump();
        } else {
            // This monitor was removed, and its last slot is decided.
            self.resign();
        }
    }

    /// Gives up leadership, so that no peer has to wait for the lease to expire.
    pub(crate) fn resign(&mut self) {
        let Role::Leader(lead) = &self.role else { return };
        let (ballot, stamp) = (lead.ballot, self.now);
        let (decided, hash) = (self.state.decided, self.ledger.hash);
        for peer in self.peers() {
            self.early(peer, Message::Accept { ballot, stamp, decided, hash, entries: Vec::new() });
            self.early(peer, Message::Resign { ballot });
        }
        self.step_down(None);
        self.grants.release(ballot);
        self.wait_for_leader();
        // Peers that miss the resignation wait for their timers, and may need a second attempt.
        self.election_at += self.timing.election * 2 * self.backoff_factor();
    }
}
