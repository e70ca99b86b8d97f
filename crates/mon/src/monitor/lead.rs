//! Tasks of the leader: combining requests into log entries, monitoring daemons, and keeping the members of
//! the log consistent with the monitor map.
//!
//! Only one entry is in progress at a time. Requests that arrive meanwhile wait and share the next entry, so
//! a burst costs two round trips instead of one per request. A request is checked once the lease covers its
//! arrival, against everything decided so far. A rejection, or the answer that nothing needs to change, is
//! therefore as reliable as a read. The rejection of a request that counts once is also final: it waits for an entry.

use super::format::encode_entry_from;
use super::inbox::{Inbox, Input};
use super::journal::{Journal, explain};
use super::recent::Recent;
use super::{Effect, Entry, Monitor, Now, Origin, fresh, level_of_payload};
use crate::Canary;
use crate::service::nodes::Unreachable;
use crate::service::sessions::Sessions;
use crate::service::timing::REPORT_LIFETIME_MS;
use crate::service::versions::may_raise;
use crate::service::vms::history;
use crate::service::watch::{Due, Watch, ms};
use crate::service::{ApplyError, ClusterState, Draft, Refusal, log};
use cairn_ha::Renewal;
use cairn_mon_api::log::Reasons;
use cairn_mon_api::{
    Answer, AuthCommand, Call, ClusterCommand, DaemonNews, LeaderCommand, MonCommand, NodeId, NodeStatus,
    Once, OsdCommand, Query, Request,
};
use cairn_paxos::{
    Change, Event as LogEvent, Outcome, Payload, ProposalId, Request as LogRequest, Slot, Steady,
};
use cairn_types::{
    AuthEntity, EntityKind, EntityName, HostName, Level, Levels, MonId, MonStep, Rights, SessionId,
};
use cairn_wire::RequestId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Calls that may wait at the leader.
pub const MAX_QUEUED: usize = 8192;

/// Calls combined in one entry.
pub const MAX_CALLS_PER_ENTRY: usize = 256;

/// Map entries that may be examined for one log entry, about 20 ms of work. Commands that examine a large
/// cluster as a whole are spread over several log entries, so that messages and timers are handled in
/// between.
const DRAFT_WORK_MAX: usize = 1 << 20;

/// Time for which a monitor counts as running after it asked for new entries. It asks several times within
/// it.
const LEARNER_LIFETIME: Duration = Duration::from_secs(2);

/// Delay before the leader proposes again after the log rejected a proposal.
const RETRY: Duration = Duration::from_millis(100);

/// Least time between two updates of the availability history.
const HISTORY_INTERVAL: Duration = Duration::from_millis(500);

/// A change that is queued or in progress. Changes of the leader itself have no origin.
#[derive(Clone, Debug)]
struct Item {
    origin: Option<Origin>,
    once: Option<Once>,
    request: Request,
}

/// The entry in progress.
#[derive(Clone, Debug)]
struct Flight {
    id: ProposalId,
    born: Slot,
    payload: Payload,
    items: Vec<Item>,
    /// Rejections to send once the entry is decided, because they were checked against a state that includes
    /// it.
    refused: Vec<(Origin, Answer)>,
    /// The new ones among them that have an id.
    refused_ids: Vec<(RequestId, Refusal)>,
}

/// State of a leading monitor. It is dropped when leadership ends; the origins send their calls to the next
/// leader.
#[derive(Clone, Debug)]
pub(super) struct Lead {
    watch: Watch,
    sessions: Sessions,
    /// Whether a change requires [`Watch::tick`] to run again.
    needs_tick: bool,
    /// Next deadline of `watch`, in milliseconds of monotonic time.
    next_tick_ms: Option<u64>,
    /// Whether new mgr statistics have arrived that `watch` has not seen.
    digest_is_new: bool,
    pub inbox: Inbox,
    queue: VecDeque<Item>,
    reads: Vec<(Origin, Query)>,
    /// Calls that are queued or in progress.
    known: BTreeSet<Origin>,
    /// Changes of the leader itself that are queued or in progress.
    own: BTreeSet<LeaderCommand>,
    flight: Option<Flight>,
    /// Recently rejected calls with their answers. A late copy of such a call must not take effect.
    rejected: Recent<Origin, Answer>,
    /// The same for copies that come through other monitors, if the state lacks the rejection because
    /// the entry could not be encoded.
    rejected_ids: Recent<RequestId, Refusal>,
    /// Number of calls to combine in the next entry. Reduced after an entry was too large.
    batch: usize,
    change: Option<ProposalId>,
    /// The monitor that last asked for new entries while already having the state, and when. A joining
    /// monitor does this.
    learner: Option<(MonId, Steady)>,
    retry_at: Option<Steady>,
    /// The monitor at which each machine last renewed its lease. It passes the answer on.
    renewed_at: BTreeMap<HostName, MonId>,
    /// The history is not compared with the present before this time.
    history_at: Steady,
    pub journal: Journal,
}

impl Lead {
    pub fn new(state: &ClusterState, now: Now, journal: Journal) -> Self {
        Lead {
            watch: Watch::new(state, now.steady),
            sessions: Sessions::new(state, now.steady),
            needs_tick: true,
            next_tick_ms: None,
            digest_is_new: true,
            inbox: Inbox::default(),
            queue: VecDeque::new(),
            reads: Vec::new(),
            known: BTreeSet::new(),
            own: BTreeSet::new(),
            flight: None,
            rejected: Recent::new(),
            rejected_ids: Recent::new(),
            batch: MAX_CALLS_PER_ENTRY,
            change: None,
            learner: None,
            retry_at: None,
            renewed_at: BTreeMap::new(),
            history_at: now.steady,
            journal,
        }
    }

    /// Raises a retired level, while all calls wait. It need not ask for the daemons' builds, which may all be off:
    /// the handshake refuses those that lack the new level.
    fn migrate(&mut self, state: &ClusterState) {
        if self.flight.is_none() && self.queue.is_empty() {
            let levels = Levels { cluster: Level::OLDEST_RUNNING, ..state.osd_map().levels };
            self.want(Request::Cluster(ClusterCommand::Raise(levels)));
        }
        // Nothing ticks meanwhile, so a deadline would stay due.
        self.next_tick_ms = None;
    }

    /// Takes up what has arrived before `confirmed`, up to which this monitor is known to have led.
    fn admit(&mut self, state: &ClusterState, confirmed: Steady, now: Steady) {
        self.needs_tick |= self.watch.vms.confirm(confirmed, now);
        while let Some((at, input)) = self.inbox.pop(confirmed) {
            match input {
                Input::Call(origin, Call::Read(query)) => self.reads.push((origin, query)),
                Input::Call(origin, Call::Change { once, request }) => {
                    self.queue.push_back(Item { origin: Some(origin), once, request });
                }
                Input::Renewal { via, node, renewal } => self.renew(state, via, node, *renewal, at),
            }
        }
    }

    /// Takes the renewal of a machine's lease, which arrived at the monitor `via`.
    fn renew(&mut self, state: &ClusterState, via: MonId, node: HostName, renewal: Renewal, at: Steady) {
        if !state.services.nodes.nodes.contains_key(&node) {
            return;
        }
        self.renewed_at.insert(node.clone(), via);
        let mut due = Due::default();
        self.watch.vms.renew(state, node, renewal, at, &mut due);
        self.next_tick_ms = self.next_tick_ms.into_iter().chain(due.next_ms).min();
        for request in due.requests {
            self.want(request);
        }
    }

    /// Takes the leases to send, each with the monitor to which the machine is connected.
    pub fn take_leases(&mut self) -> Vec<(MonId, HostName, cairn_ha::Answer)> {
        let answers = self.watch.vms.take_answers().into_iter();
        answers.filter_map(|(to, answer)| Some((*self.renewed_at.get(&to)?, to, answer))).collect()
    }

    /// What this leader knows of OSDs beyond the state.
    pub fn osds(&self) -> &crate::service::osd::Watch {
        &self.watch.osd
    }

    pub fn set_winner(&mut self, room: Option<usize>) {
        self.watch.osd.winner = room;
    }

    /// What this leader knows of VMs beyond the state.
    pub fn vms(&self) -> &crate::service::vms::Watch {
        &self.watch.vms
    }

    /// What this leader knows of iSCSI gateways.
    pub fn iscsi(&self) -> &crate::service::iscsi::Watch {
        &self.watch.iscsi
    }

    /// The machines on which VMs can be started now.
    pub fn machines(&self, now: Now) -> Option<cairn_ha::Machines> {
        self.watch.vms.machines(now.steady)
    }

    pub fn observe(&mut self, state: &ClusterState, now: Now) {
        self.watch.observe(state, now.steady);
        self.sessions.observe(state, now.steady);
        self.needs_tick = true;
    }

    /// The history begins with the first report of a load. It needs no timer: reports and beacons keep arriving.
    fn record_history(&mut self, state: &ClusterState, now: Now) {
        if now.steady < self.history_at {
            return;
        }
        self.history_at = now.steady + HISTORY_INTERVAL;
        let (map, nodes) = (&state.services.vms, &self.watch.nodes);
        if map.history.version == 0 && !nodes.has_loads() {
            return;
        }
        let vms = self.watch.vms.observed(map, now.steady).unwrap_or_else(|| map.ha.clone());
        if let Some(update) = history::update(state, &vms, |node| nodes.silence(node, now.steady), now.wall) {
            self.want(Request::Leader(LeaderCommand::History(update)));
        }
    }

    pub fn backlog(&self) -> usize {
        self.known.len()
    }

    /// Marks the mgr statistics as new.
    pub fn take_digest(&mut self) {
        self.needs_tick = true;
        self.digest_is_new = true;
    }

    /// Removes a finished change from the sets of known ones.
    fn forget(&mut self, item: &Item) {
        match (item.origin, &item.request) {
            (Some(origin), _) => {
                self.known.remove(&origin);
            }
            (None, Request::Leader(command)) => {
                self.own.remove(command);
            }
            (None, _) => {}
        }
    }

    fn wake_at(&self, now: Steady) -> Option<Steady> {
        let next_tick = self.next_tick_ms.map(|ms| Steady(ms.saturating_mul(1_000)));
        let read = (!self.reads.is_empty()).then_some(now);
        [next_tick, self.retry_at, read].into_iter().flatten().min()
    }

    /// Queues a call unless it is known already. Returns an answer if the call was rejected before or the
    /// queue is full.
    pub fn enqueue(&mut self, origin: Origin, call: Call, now: Steady) -> Option<Answer> {
        if let Some(answer) = self.rejected.get(&origin) {
            return Some(answer.clone());
        }
        if self.known.contains(&origin) {
            return None;
        }
        if self.known.len() >= MAX_QUEUED {
            return Some(Answer::Busy);
        }
        self.known.insert(origin);
        self.inbox.push(now, Input::Call(origin, call));
        None
    }

    fn remember_refusals(&mut self, refused: &[(Origin, Answer)]) {
        for (origin, answer) in refused {
            self.rejected.insert(*origin, answer.clone());
        }
    }

    /// Queues a change of the leader itself. Returns `false` if it is queued or in progress already.
    pub fn want(&mut self, request: Request) -> bool {
        let is_new = match &request {
            Request::Leader(command) => self.own.insert(command.clone()),
            _ => true,
        };
        if is_new {
            self.queue.push_back(Item { origin: None, once: None, request });
        }
        is_new
    }

    /// Notes that a monitor that has the state asked for new entries.
    pub fn wants_news(&mut self, mon: MonId, now: Now) {
        self.learner = Some((mon, now.steady));
    }

    /// Checks whether a joining monitor is running and has the state, so that it can vote immediately.
    fn can_vote(&self, mon: MonId, now: Now) -> bool {
        self.learner.is_some_and(|(learner, at)| learner == mon && now.steady.since(at) < LEARNER_LIFETIME)
    }

    pub fn take_news(&mut self, news: DaemonNews, state: &ClusterState, now: Now) {
        let wanted = match news {
            DaemonNews::Failure(report) => {
                // Each report is checked when it arrives. All reports are checked again when this one
                // expires.
                let end_ms = ms(now.steady) + REPORT_LIFETIME_MS;
                self.next_tick_ms = Some(self.next_tick_ms.map_or(end_ms, |at| at.min(end_ms)));
                self.watch.osd.report(state, &report, now.steady).1
            }
            DaemonNews::OsdBeacon { osd, up_from } => {
                self.watch.osd.beacon(osd, up_from, now.steady);
                None
            }
            DaemonNews::MgrBeacon { name, addr } => self.watch.mgr.beacon(&name, addr, now.steady),
            DaemonNews::SessionBeacon(session) => {
                self.sessions.beacon(session, now.steady);
                None
            }
            DaemonNews::Iscsi((name, beacon)) => {
                self.watch.iscsi.beacon(state, name, *beacon, now.steady);
                None
            }
            DaemonNews::Digest { .. } | DaemonNews::Renewal { .. } | DaemonNews::Path(_) => None,
            DaemonNews::Node { name, report } => {
                let shared = self.watch.osd.shared_disks(state, &name, &report.disks);
                for request in self.watch.osd.classes(&name, &report.disks).into_iter().chain(shared) {
                    self.want(request);
                }
                self.watch.nodes.report(state, &name, *report, now);
                None
            }
        };
        if let Some(request) = wanted {
            self.want(request);
        }
    }

    /// What the machines with numbers above `after` have reported.
    pub fn node_status(&self, after: NodeId, now: Now) -> Vec<NodeStatus> {
        self.watch.nodes.status(after, now.steady)
    }

    /// Addresses of machines that do not answer other machines.
    pub fn unreachable(&self, now: Now) -> Unreachable {
        self.watch.nodes.unreachable(now.steady)
    }

    /// By how many milliseconds the machines' clocks are ahead of this one.
    pub fn clocks(&self, now: Now) -> Vec<(HostName, i64)> {
        self.watch.nodes.clocks(now.steady)
    }

    pub fn fresh_reports(&self, now: Now) -> Vec<(&HostName, &cairn_mon_api::NodeReport)> {
        self.watch.nodes.fresh(now.steady)
    }

    /// Machines on which another program was installed since their agents started.
    pub fn replaced(&self, now: Now) -> BTreeSet<HostName> {
        self.watch.nodes.replaced(now.steady)
    }

    /// Handles a decided entry. If it is the one in progress, returns the answers that waited for it. If that
    /// entry was based on an outdated state, its requests are queued again.
    pub fn landed(
        &mut self,
        id: ProposalId,
        result: &Result<(), ApplyError>,
        version: u64,
    ) -> Vec<(Origin, Answer)> {
        if self.flight.as_ref().is_none_or(|flight| flight.id != id) {
            return Vec::new();
        }
        let Some(flight) = self.flight.take() else { return Vec::new() };
        match result {
            Ok(()) => {
                flight.items.iter().for_each(|item| self.forget(item));
                self.remember_refusals(&flight.refused);
                flight
                    .refused_ids
                    .into_iter()
                    .for_each(|(id, refusal)| self.rejected_ids.insert(id, refusal));
                flight.refused
            }
            Err(ApplyError::Stale { .. }) => {
                self.put_back(flight.items);
                Vec::new()
            }
            Err(error) => {
                let why = format!("the change does not apply at version {version}: {error}");
                let answer = Answer::Refused { code: cairn_wire::ErrorCode::INVAL, why };
                let origins: Vec<Origin> = flight.items.iter().filter_map(|item| item.origin).collect();
                flight.items.iter().for_each(|item| self.forget(item));
                origins.into_iter().map(|origin| (origin, answer.clone())).collect()
            }
        }
    }

    fn put_back(&mut self, items: Vec<Item>) {
        for item in items.into_iter().rev() {
            self.queue.push_front(item);
        }
    }

    /// Handles the outcome of a proposal. If the outcome is uncertain, returns the proposal to make again
    /// under the same id.
    pub fn take_outcome(&mut self, id: ProposalId, outcome: Outcome, now: Now) -> Option<(Slot, LogRequest)> {
        if self.change == Some(id) {
            // Whatever the outcome, the members are compared with the map again.
            self.change = None;
            if let Outcome::Refused(_) | Outcome::ChangeRefused { .. } = outcome {
                self.retry_at = Some(now.steady + RETRY);
            }
            return None;
        }
        let flight = self.flight.take_if(|flight| flight.id == id)?;
        match outcome {
            // The entry would have been applied before its outcome was reported, so this outcome belongs to
            // another copy. Check the requests against the current state.
            Outcome::Decided { .. } | Outcome::ChangeRefused { .. } | Outcome::Lost | Outcome::Forgotten => {
                self.put_back(flight.items);
                None
            }
            Outcome::Refused(_) => {
                self.put_back(flight.items);
                self.retry_at = Some(now.steady + RETRY);
                None
            }
            Outcome::Uncertain => {
                let again = (flight.born, LogRequest::App(flight.payload.clone()));
                self.flight = Some(flight);
                Some(again)
            }
        }
    }
}

/// Returns the monitors that respond and may go on doing so.
fn voting(state: &ClusterState, responsive: BTreeSet<MonId>) -> BTreeSet<MonId> {
    let is_revoked = |name: &str| {
        let entity = EntityName::new(EntityKind::Mon, name).ok().and_then(|name| state.auth().get(&name));
        entity.is_some_and(AuthEntity::is_revoked)
    };
    responsive.into_iter().filter(|mon| !state.mon_map().name_of(*mon).is_some_and(is_revoked)).collect()
}

/// Returns how many of `members` are voting, and how many have to.
fn majority(members: impl Iterator<Item = MonId>, voting: &BTreeSet<MonId>) -> (usize, usize) {
    let (up, down): (Vec<MonId>, Vec<MonId>) = members.partition(|mon| voting.contains(mon));
    (up.len(), (up.len() + down.len()) / 2 + 1)
}

/// Rejects a request that takes away a voting monitor if the others have no quorum without it: nobody could
/// undo it. Returns the monitor that the request takes away.
fn keep_quorum(
    state: &ClusterState,
    voting: &BTreeSet<MonId>,
    request: &Request,
) -> Result<Option<MonId>, Refusal> {
    let is_machine = |name| state.auth().get(name).is_some_and(|entity| entity.rights == Rights::Machine);
    let (name, still_counts) = match request {
        Request::Mon(MonCommand::Remove { name }) => (name.as_str(), false),
        // The monitor of a machine has its name. A revoked monitor remains a member.
        Request::Auth(AuthCommand::Revoke { name }) if name.kind() == EntityKind::Mon || is_machine(name) => {
            (name.id(), true)
        }
        _ => return Ok(None),
    };
    let mons = &state.mon_map().mons;
    let Some(lost) = mons.get(name).map(|mon| mon.id).filter(|mon| voting.contains(mon)) else {
        return Ok(None);
    };
    let mut others = voting.clone();
    others.remove(&lost);
    let members = mons.values().map(|mon| mon.id).filter(|mon| still_counts || *mon != lost);
    let (up, needed) = majority(members, &others);
    // The last monitor is rejected with another reason.
    if up < needed && (still_counts || mons.len() > 1) {
        return Err(Refusal::LosesQuorum { name: name.to_owned(), up, needed });
    }
    Ok(Some(lost))
}

/// Returns the level to which a request raises the cluster's, if a daemon may lack it.
fn raises(state: &ClusterState, request: &Request) -> Option<Level> {
    let Request::Cluster(ClusterCommand::Raise(levels)) = request else { return None };
    Some(levels.cluster)
        .filter(|level| *level > state.level().max(Level::OLDEST_RUNNING) && *level <= Level::NEWEST)
}

/// Returns the session that a request may fence only if it is silent.
fn fences_silent(request: &Request) -> Option<SessionId> {
    let Request::Cluster(ClusterCommand::BlockSilent(owner)) = request else { return None };
    Some(owner.session)
}

/// Encodes an entry. Rejects one with anything above the cluster's level, which an older monitor could not read. So no
/// command needs to check the level of what it stores.
fn encode_within_level(state: &ClusterState, entry: &Entry) -> Result<Payload, Refusal> {
    if Canary::WritesNewestForm.is_on() {
        return encode_entry_from(Level::NEWEST, entry);
    }
    // The entry that raises the level has the new one. An older monitor could otherwise apply it, and then store its
    // state under a level whose fields it lacks.
    let raised = entry.transaction.level().filter(|level| *level > state.level());
    let payload = encode_entry_from(raised.unwrap_or_default(), entry)?;
    let (needed, has) =
        (level_of_payload(payload.as_slice()), entry.transaction.level().unwrap_or(state.level()));
    if needed <= has || Canary::AcceptsNewFeature.is_on() {
        Ok(payload)
    } else {
        Err(Refusal::NeedsLevel { needed, has })
    }
}

impl Monitor {
    /// If this monitor leads and may act: what arrived before this time may be answered from its own state.
    fn confirmed_until(&self) -> Option<Steady> {
        let is_current = self.fault.is_none() && self.applied == self.node.decided();
        self.node.confirmed_until(self.now.steady).filter(|_| is_current)
    }

    /// The time of the leader's next task. While it may not act, the log's timer wakes it.
    pub(super) fn lead_wake_at(&self) -> Option<Steady> {
        self.confirmed_until().and(self.lead.as_ref())?.wake_at(self.now.steady)
    }

    /// Performs the leader's tasks, if this monitor leads and may act.
    pub(super) fn lead_on(&mut self, out: &mut Vec<Effect>) {
        let Some(confirmed) = self.confirmed_until() else { return };
        let (Some(lead), Some(state)) = (&mut self.lead, &self.state) else { return };
        if state.level().is_retired() {
            lead.migrate(state);
        } else {
            self.serve(confirmed, out);
        }
        let Some(lead) = &mut self.lead else { return };
        if lead.retry_at.is_some_and(|at| at > self.now.steady) {
            return;
        }
        lead.retry_at = None;
        self.draft(out);
        self.change_members();
    }

    /// Takes up the calls that arrived before `confirmed`, watches the daemons, and answers reads.
    fn serve(&mut self, confirmed: Steady, out: &mut Vec<Effect>) {
        let now = self.now;
        if self.lead.as_ref().is_some_and(|lead| lead.needs_tick) {
            self.choose_room();
        }
        let digest = fresh(&self.digest, now);
        let (Some(lead), Some(state)) = (&mut self.lead, &self.state) else { return };
        lead.admit(state, confirmed, now.steady);
        if lead.needs_tick || lead.next_tick_ms.is_some_and(|at| at <= ms(now.steady)) {
            lead.needs_tick = false;
            let digest = digest.filter(|_| std::mem::take(&mut lead.digest_is_new));
            lead.watch.vms.are_osds_divided = self.paths.divide_osds(state, now.steady);
            lead.watch.vms.severed = self
                .paths
                .severed(state, now.steady)
                .into_iter()
                .filter_map(|name| name.parse().ok())
                .collect();
            let due = lead.watch.tick(state, digest, now.steady);
            lead.next_tick_ms = due.next_ms;
            for request in due.requests {
                lead.want(request);
            }
        }
        self.send_leases(out);
        self.observe();
        let (Some(lead), Some(state)) = (&mut self.lead, &self.state) else { return };
        lead.record_history(state, now);
        let reads = std::mem::take(&mut lead.reads);
        for (origin, _) in &reads {
            lead.known.remove(origin);
        }
        let later = self.answer_reads(reads, out);
        let Some(lead) = &mut self.lead else { return };
        lead.known.extend(later.iter().map(|(origin, _)| *origin));
        lead.reads = later;
    }

    /// Combines waiting requests into an entry and proposes it, unless one is in progress.
    fn draft(&mut self, out: &mut Vec<Effect>) {
        let (Some(lead), Some(state)) = (&self.lead, &self.state) else { return };
        if lead.flight.is_some() || lead.queue.is_empty() && lead.journal.news.is_none() {
            return;
        }
        let stores_rejections = !Canary::RejectionNotStored.is_on();
        let is_raised = lead.queue.iter().take(lead.batch).any(|item| raises(state, &item.request).is_some());
        let versions = (is_raised && !Canary::RaisesBlindly.is_on()).then(|| self.versions());
        let Some(lead) = &mut self.lead else { return };
        let mut items = Vec::new();
        let mut draft = Draft::new(state, self.now.wall);
        let mut voting = voting(state, self.node.responsive());
        let (mut answers, mut refused, mut refused_ids) = (Vec::new(), Vec::new(), Vec::new());
        let (mut needs_entry, mut reasons) = (false, Reasons::default());
        while items.len() < lead.batch && draft.work() < DRAFT_WORK_MAX {
            let Some(item) = lead.queue.pop_front() else { break };
            let mut run = |draft: &mut Draft<'_>| {
                if let Some(refusal) = item.once.and_then(|once| lead.rejected_ids.get(&once.id)) {
                    return Err(refusal.clone());
                }
                let lost = keep_quorum(state, &voting, &item.request)?;
                if let Some((versions, level)) = versions.as_ref().zip(raises(state, &item.request)) {
                    may_raise(versions, level)?;
                }
                if let Some(session) = fences_silent(&item.request) {
                    lead.sessions.check_silent(session, self.now.steady)?;
                }
                if let Request::Osd(OsdCommand::Boot { osd, ready, public, .. }) = &item.request {
                    self.paths.note_address(state, *osd, *public);
                    let digest = fresh(&self.digest, self.now);
                    self.paths.check_boot(state, (*osd, ready.is_needed), digest, self.now.steady)?;
                }
                let reply = match item.once {
                    Some(once) => draft.run_once(once, &item.request),
                    None => draft.run(&item.request),
                }?;
                voting.retain(|mon| Some(*mon) != lost);
                Ok(reply)
            };
            let recalled = item.once.and_then(|once| draft.recall(once));
            let is_new = recalled.is_none();
            let result = recalled.unwrap_or_else(|| run(&mut draft));
            // An earlier leader may have accepted the same request, and its entry may be on the way. So these answers
            // count only with an entry of their own.
            if let (Some(once), Err(refusal)) = (item.once.filter(|_| is_new), &result) {
                needs_entry = true;
                refused_ids.push((once.id, refusal.clone()));
                if stores_rejections {
                    draft.reject(once.id, refusal);
                }
            }
            needs_entry |= matches!(result, Err(Refusal::LosesQuorum { .. }));
            needs_entry |= result.is_err() && raises(state, &item.request).is_some();
            if is_new && result.is_ok() {
                explain(&item.request, (state, &lead.watch.osd, &self.paths), self.now, &mut reasons);
            }
            match (item.origin, result) {
                (Some(origin), Ok(reply)) => answers.push((origin, reply)),
                (Some(origin), Err(refusal)) => refused.push((origin, refusal.answer())),
                (None, _) => {}
            }
            items.push(item);
        }
        let mut transaction = draft.finish_anyway();
        reasons.down.retain(|_, why| !why.is_empty());
        log::record(state, &mut transaction, reasons, lead.journal.news.take().as_ref());
        if !needs_entry && transaction.is_empty() {
            let version = state.version();
            items.iter().for_each(|item| lead.forget(item));
            lead.remember_refusals(&refused);
            let done = answers.into_iter().map(|(origin, reply)| (origin, Answer::Done { reply, version }));
            for (origin, answer) in done.chain(refused) {
                self.deliver(origin, answer, out);
            }
            // More requests may be waiting. Other events are handled before them.
            if let Some(lead) = self.lead.as_mut().filter(|lead| !lead.queue.is_empty()) {
                lead.retry_at = Some(self.now.steady);
            }
            return;
        }
        match encode_within_level(state, &Entry { transaction, answers }) {
            Ok(payload) => {
                lead.batch = MAX_CALLS_PER_ENTRY;
                let (id, born) =
                    (ProposalId { session: self.incarnation, seq: self.next_proposal }, self.node.decided());
                self.next_proposal += 1;
                lead.flight =
                    Some(Flight { id, born, payload: payload.clone(), items, refused, refused_ids });
                self.tell_log(LogEvent::Propose { id, born, request: LogRequest::App(payload) });
            }
            Err(refusal) => self.shrink(items, &refusal, out),
        }
    }

    /// Reduces the number of calls in the next entry after one was too large, or above the cluster's level.
    /// Rejects a call that is so by itself.
    fn shrink(&mut self, items: Vec<Item>, refusal: &Refusal, out: &mut Vec<Effect>) {
        let Some(lead) = &mut self.lead else { return };
        self.touched = true;
        if items.len() > 1 {
            lead.batch = items.len() / 2;
            return lead.put_back(items);
        }
        lead.batch = MAX_CALLS_PER_ENTRY;
        if let [Item { once: Some(once), .. }] = items[..]
            && lead.rejected_ids.get(&once.id).is_none()
        {
            // The next draft rejects it with an entry, so that a later leader does too.
            lead.rejected_ids.insert(once.id, refusal.clone());
            return lead.put_back(items);
        }
        items.iter().for_each(|item| lead.forget(item));
        for origin in items.into_iter().filter_map(|item| item.origin) {
            self.deliver(origin, refusal.answer(), out);
        }
    }

    /// Adjusts the members of the log to the monitor map. A joining monitor gets its vote only once it has
    /// the state, because from then on the others may need it for a majority. A leaving one keeps its vote
    /// until the others have a majority without it. When the log's change is complete, the map is updated.
    fn change_members(&mut self) {
        let (Some(lead), Some(state)) = (&mut self.lead, &self.state) else { return };
        let Some(change) = &state.mon_map().change else { return };
        let configs = self.node.configs();
        let Some((from, newest)) = configs.newest() else { return };
        // The previous change was decided but has not taken effect. The log would reject another one.
        if lead.change.is_some() || from > self.node.decided().next() {
            return;
        }
        let mon = change.mon.id;
        let wanted = match change.step {
            MonStep::Joins if newest.contains(mon) => None,
            MonStep::Joins if lead.can_vote(mon, self.now) => Some(Change::Add(mon)),
            MonStep::Joins => return,
            // This includes a monitor whose addition was cancelled, because a proposal to add it may still be
            // in transit.
            MonStep::Leaves if newest.contains(mon) || configs.highest < mon => {
                let others = newest.members.iter().copied().filter(|member| *member != mon);
                let (up, needed) = majority(others, &voting(state, self.node.responsive()));
                if up < needed {
                    return;
                }
                Some(Change::Remove(mon))
            }
            MonStep::Leaves => None,
        };
        let Some(wanted) = wanted else {
            if !self.node.is_changing() {
                let done = LeaderCommand::MonChanged { change: change.clone() };
                self.touched |= lead.want(Request::Leader(done));
            }
            return;
        };
        let (id, born) =
            (ProposalId { session: self.incarnation, seq: self.next_proposal }, self.node.decided());
        self.next_proposal += 1;
        lead.change = Some(id);
        self.tell_log(LogEvent::Propose { id, born, request: LogRequest::Change(wanted) });
    }
}
