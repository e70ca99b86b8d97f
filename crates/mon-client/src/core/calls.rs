//! Calls from request to answer. A change that must take effect only once carries the session number, its own
//! number and a version of the cluster state. All three stay the same in every resend.

use super::Failure;
use super::{Attempt, Effect, Query, Reading, Reply, Request, Sent};
use crate::CallError;
use cairn_core::Steady;
use cairn_mon_api::{Answer, Call, CallTag, Once, message::MonCall};
use cairn_types::SocketAddrs;
use cairn_wire::{ErrorCode, RequestId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time without an answer after which the session switches to another monitor. Several elections with the
/// following retries fit into it.
const ANSWER_PATIENCE: Duration = Duration::from_secs(4);

/// Delay before a call is sent again to a monitor that was busy.
const BUSY_RETRY: Duration = Duration::from_millis(300);

/// Time for which the newest known state version may be used as the `born` version of new calls. The monitors
/// remember far more requests than they can receive in this time.
const VERSION_LIFETIME: Duration = Duration::from_secs(60);

/// The caller's identifier of a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket(pub u64);

/// The result of a call.
#[derive(Debug)]
pub enum Outcome {
    /// The change is decided. Contains its reply.
    Changed(Reply),
    /// The result of a query.
    Read(Box<Reading>),
    /// The session number.
    Session(u64),
    /// The call was rejected or timed out.
    Failed(CallError),
}

#[derive(Debug)]
enum Kind {
    Change(Request),
    Read(Query),
    /// Waits until the session has its number.
    Session,
    /// Internal call that requests the session number.
    OpenSession,
    /// Internal call that requests the current state version.
    SeeVersion,
}

#[derive(Debug)]
struct Pending {
    kind: Kind,
    /// `None` for internal calls.
    ticket: Option<Ticket>,
    started: Steady,
    deadline: Option<Steady>,
    /// The message to send, once all its parts are known.
    call: Option<Call>,
    /// The connection on which the call was last sent, and when.
    sent: Option<(Attempt, Steady)>,
    retry_at: Option<Steady>,
}

/// The monitor that sent the answer has no leader.
#[derive(Debug)]
pub(super) struct NoLeader;

/// The pending calls.
#[derive(Debug, Default)]
pub(super) struct Calls {
    pending: BTreeMap<CallTag, Pending>,
    next_tag: u64,
    next_tid: u64,
    session: Option<u64>,
    /// The newest state version seen, and when.
    version: Option<(u64, Steady)>,
}

impl Calls {
    fn add(&mut self, kind: Kind, ticket: Option<Ticket>, now: Steady, timeout: Option<Duration>) {
        let tag = CallTag(self.next_tag);
        self.next_tag += 1;
        let deadline = timeout.map(|timeout| now + timeout);
        let pending =
            Pending { kind, ticket, started: now, deadline, call: None, sent: None, retry_at: None };
        self.pending.insert(tag, pending);
    }

    pub fn change(&mut self, ticket: Ticket, request: Request, now: Steady, timeout: Duration) {
        self.add(Kind::Change(request), Some(ticket), now, Some(timeout));
    }

    pub fn read(&mut self, ticket: Ticket, query: Query, now: Steady, timeout: Duration) {
        self.add(Kind::Read(query), Some(ticket), now, Some(timeout));
    }

    pub fn session(&mut self, ticket: Ticket, now: Steady, timeout: Duration) {
        self.add(Kind::Session, Some(ticket), now, Some(timeout));
    }

    pub fn give_up(&mut self, ticket: Ticket) {
        self.pending.retain(|_, pending| pending.ticket != Some(ticket));
    }

    /// The connection was lost. New calls need a current state version, since all monitors may have been
    /// rebuilt with much higher ones in the meantime.
    pub fn disconnected(&mut self) {
        self.version = None;
    }

    pub fn unsendable(&mut self, tag: CallTag, why: String, out: &mut Vec<Effect>) {
        let Some(pending) = self.pending.remove(&tag) else { return };
        let error = CallError::Refused { code: ErrorCode::INVAL, why };
        out.extend(pending.ticket.map(|ticket| Effect::Finished(ticket, Outcome::Failed(error))));
    }

    /// Reports the calls that have timed out. A monitor was last connected at `connected_at`.
    pub fn expire(
        &mut self,
        now: Steady,
        connected_at: Option<Steady>,
        monitors: &[SocketAddrs],
        last: Option<&Failure>,
        out: &mut Vec<Effect>,
    ) {
        let over = |pending: &Pending| pending.deadline.is_some_and(|deadline| deadline <= now);
        for (_, pending) in self.pending.extract_if(.., |_, pending| over(pending)) {
            let Some(ticket) = pending.ticket else { continue };
            let unreachable = |last| CallError::Unreachable { monitors: monitors.to_vec(), last };
            let error = match (connected_at >= Some(pending.started), last) {
                (true, _) => CallError::TimedOut { waited_ms: now.since(pending.started).as_millis() as u64 },
                (false, Some(Failure::TurnedAway(why))) => CallError::TurnedAway { why: why.clone() },
                (false, Some(Failure::Gone(why))) => unreachable(Some(why.clone())),
                (false, None) => unreachable(None),
            };
            out.push(Effect::Finished(ticket, Outcome::Failed(error)));
        }
    }

    /// Builds the messages of calls whose parts are all known. Requests the missing session number or state
    /// version.
    pub fn prepare(&mut self, now: Steady, out: &mut Vec<Effect>) {
        let fresh = |at: Steady| now.since(at) < VERSION_LIFETIME;
        let version = self.version.filter(|(_, at)| fresh(*at)).map(|(version, _)| version);
        let (mut needs_session, mut needs_version) = (false, false);
        let mut have_session = Vec::new();
        for (&tag, pending) in self.pending.iter_mut().filter(|(_, pending)| pending.call.is_none()) {
            pending.call = match &pending.kind {
                Kind::Read(query) => Some(Call::Read(query.clone())),
                Kind::SeeVersion => Some(Call::Read(Query::Version)),
                Kind::OpenSession => Some(Call::Change { once: None, request: Request::Session }),
                Kind::Session => {
                    match self.session {
                        Some(_) => have_session.push(tag),
                        None => needs_session = true,
                    }
                    None
                }
                Kind::Change(request) if request.is_repeatable() => {
                    Some(Call::Change { once: None, request: request.clone() })
                }
                Kind::Change(request) => match (self.session, version) {
                    (Some(client), Some(born)) => {
                        self.next_tid += 1;
                        let id = RequestId { client, incarnation: 0, tid: self.next_tid };
                        Some(Call::Change { once: Some(Once { id, born }), request: request.clone() })
                    }
                    (session, _) => {
                        needs_session |= session.is_none();
                        needs_version |= session.is_some();
                        None
                    }
                },
            };
        }
        for tag in have_session {
            let pending = self.pending.remove(&tag);
            if let (Some(ticket), Some(client)) = (pending.and_then(|p| p.ticket), self.session) {
                out.push(Effect::Finished(ticket, Outcome::Session(client)));
            }
        }
        // The answer to the first request also contains a version.
        let opens = |pending: &Pending| matches!(pending.kind, Kind::OpenSession);
        let sees = |pending: &Pending| matches!(pending.kind, Kind::SeeVersion);
        if needs_session && !self.pending.values().any(opens) {
            self.add(Kind::OpenSession, None, now, None);
            self.prepare(now, out);
        } else if needs_version && !self.pending.values().any(sees) {
            self.add(Kind::SeeVersion, None, now, None);
            self.prepare(now, out);
        }
    }

    /// Sends the calls that were not sent on this connection yet, and those due for a retry.
    pub fn send(&mut self, attempt: Attempt, now: Steady, out: &mut Vec<Effect>) {
        for (&tag, pending) in &mut self.pending {
            let carried = pending.sent.is_some_and(|(on, _)| on == attempt);
            let due = pending.retry_at.is_none_or(|at| at <= now);
            if carried && pending.retry_at.is_none() || !due {
                continue;
            }
            if let Some(call) = &pending.call {
                out.push(Effect::Send(Sent::Call(MonCall { tag, call: call.clone() })));
                (pending.sent, pending.retry_at) = (Some((attempt, now)), None);
            }
        }
    }

    /// Handles an answer. Returns an error if the monitor cannot serve this session.
    pub fn take_answer(
        &mut self,
        tag: CallTag,
        answer: Answer,
        now: Steady,
        out: &mut Vec<Effect>,
    ) -> Result<(), NoLeader> {
        let Some(pending) = self.pending.get_mut(&tag) else { return Ok(()) };
        let outcome = match answer {
            Answer::Busy => {
                pending.retry_at = Some(now + BUSY_RETRY);
                return Ok(());
            }
            Answer::TimedOut => {
                pending.sent = None;
                return Err(NoLeader);
            }
            Answer::Refused { code, why } => Outcome::Failed(CallError::Refused { code, why }),
            Answer::Done { reply, version } => {
                self.version = Some((version.max(self.version.map_or(0, |(known, _)| known)), now));
                if let (Kind::OpenSession, Reply::Session { client }) = (&pending.kind, &reply) {
                    self.session = Some(*client);
                }
                Outcome::Changed(reply)
            }
            Answer::Read(reading) => {
                if let Reading::Version(version) = *reading {
                    self.version = Some((version.max(self.version.map_or(0, |(known, _)| known)), now));
                }
                Outcome::Read(reading)
            }
        };
        if let Some(ticket) = self.pending.remove(&tag).and_then(|pending| pending.ticket) {
            out.push(Effect::Finished(ticket, outcome));
        }
        Ok(())
    }

    /// Checks whether a call has waited too long for an answer on this connection.
    pub fn out_of_patience(&self, attempt: Attempt, now: Steady) -> bool {
        self.answer_due(attempt).is_some_and(|due| due <= now)
    }

    fn answer_due(&self, attempt: Attempt) -> Option<Steady> {
        let waits = self.pending.values().filter(|pending| pending.retry_at.is_none());
        let sent = waits.filter_map(|pending| pending.sent).filter(|(on, _)| *on == attempt);
        sent.map(|(_, at)| at + ANSWER_PATIENCE).min()
    }

    pub fn wake_at(&self, up: Option<Attempt>) -> Option<Steady> {
        let deadlines = self.pending.values().filter_map(|pending| pending.deadline);
        let Some(attempt) = up else { return deadlines.min() };
        let retries = self.pending.values().filter_map(|pending| pending.retry_at);
        deadlines.chain(retries).chain(self.answer_due(attempt)).min()
    }
}
