//! Client calls from arrival to answer. The monitor that received a call keeps it until it has an answer, and
//! sends it to the current leader repeatedly. The log shows it when a change was made. Rejections and read
//! results come from the leader.

use super::{Effect, Monitor, Now, Origin, PeerMessage};
use crate::service::Refusal;
use cairn_mon_api::{Answer, Call, CallTag, Request};
use cairn_paxos::Steady;
use std::collections::BTreeMap;
use std::time::Duration;

/// Unanswered calls that one monitor keeps.
pub const MAX_CALLS: usize = 4096;

/// Time after which an unanswered call ends, in milliseconds. Several elections must have failed by then. The
/// caller then tries another monitor.
pub const CALL_TIMEOUT_MS: u64 = 10_000;

/// Delay before a call is sent to the leader again. It is well above a round trip and a flush, like the delay
/// for log proposals. It doubles each time, so that a busy leader does not receive every call several times.
const RETRY: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
struct Waiting {
    call: Call,
    deadline: Steady,
    retry_at: Steady,
    /// Delay between the last attempt and the next one.
    pause: Duration,
}

/// Unanswered calls made at this monitor.
#[derive(Clone, Debug, Default)]
pub(super) struct Calls {
    waiting: BTreeMap<CallTag, Waiting>,
}

impl Calls {
    /// Retries all calls at once, because the leader may have changed.
    pub fn retry_now(&mut self, now: Now) {
        for call in self.waiting.values_mut() {
            call.retry_at = now.steady;
            call.pause = RETRY;
        }
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn wake_at(&self) -> Option<Steady> {
        self.waiting.values().map(|call| call.retry_at.min(call.deadline)).min()
    }
}

impl Monitor {
    pub(super) fn take_call(&mut self, tag: CallTag, call: Call, out: &mut Vec<Effect>) {
        let refusal = match &call {
            Call::Read(_) => None,
            Call::Change { request: Request::Leader(_), .. } => Some(Refusal::NotYours),
            Call::Change { once: None, request } if !request.is_repeatable() => Some(Refusal::NoId),
            Call::Change { .. } => None,
        };
        if let Some(refusal) = refusal {
            return out.push(Effect::Answer(tag, refusal.answer()));
        }
        if self.state.is_none() {
            // The driver could not check the caller's rights, and the leader does not check them. The caller
            // tries another monitor.
            return out.push(Effect::Answer(tag, Answer::TimedOut));
        }
        if self.calls.waiting.len() >= MAX_CALLS || self.fault.is_some() {
            return out.push(Effect::Answer(tag, Answer::Busy));
        }
        let now = self.now.steady;
        let deadline = now + Duration::from_millis(CALL_TIMEOUT_MS);
        self.calls.waiting.entry(tag).or_insert(Waiting { call, deadline, retry_at: now, pause: RETRY });
    }

    /// Sends due calls to the leader and ends those that have timed out.
    pub(super) fn tick_calls(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.steady;
        let over: Vec<CallTag> =
            self.calls.waiting.iter().filter(|(_, call)| call.deadline <= now).map(|(tag, _)| *tag).collect();
        for tag in over {
            self.answer_own(tag, Answer::TimedOut, out);
        }
        let due = self.calls.waiting.iter().filter(|(_, waiting)| waiting.retry_at <= now);
        let too_new = due.filter_map(|(tag, waiting)| Some((*tag, self.too_new_for_leader(&waiting.call)?)));
        for (tag, answer) in too_new.collect::<Vec<_>>() {
            self.answer_own(tag, answer, out);
        }
        let Monitor { calls, lead, node, incarnation, .. } = self;
        for (&tag, waiting) in calls.waiting.iter_mut().filter(|(_, call)| call.retry_at <= now) {
            waiting.retry_at = now + waiting.pause;
            waiting.pause *= 2;
            let (incarnation, call) = (*incarnation, waiting.call.clone());
            if let Some(lead) = lead {
                // If the queue is full, the next attempt may succeed. Rejections of local calls are already
                // reported.
                let _ = lead.enqueue(Origin { mon: node.id(), incarnation, tag }, call, now);
            } else if let Some(leader) = node.leader() {
                out.push(Effect::Send(leader, PeerMessage::Call { incarnation, tag, call }));
            }
        }
    }

    /// Handles a call that another monitor forwarded because it considers this one the leader.
    pub(super) fn take_forwarded(&mut self, origin: Origin, call: Call, out: &mut Vec<Effect>) {
        if let Call::Change { request: Request::Leader(_), .. } = call {
            return;
        }
        // A monitor that does not lead stays silent. The origin retries when it learns of a leader.
        if let Some(lead) = &mut self.lead
            && let Some(answer) = lead.enqueue(origin, call, self.now.steady)
        {
            self.deliver(origin, answer, out);
        }
    }

    /// Sends an answer to the monitor where the call was made.
    pub(super) fn deliver(&mut self, origin: Origin, answer: Answer, out: &mut Vec<Effect>) {
        let Origin { mon, incarnation, tag } = origin;
        if mon != self.node.id() {
            out.push(Effect::Send(mon, PeerMessage::Answer { incarnation, tag, answer }));
        } else if incarnation == self.incarnation {
            self.answer_own(tag, answer, out);
        }
    }

    /// Answers a call made at this monitor, at most once.
    pub(super) fn answer_own(&mut self, tag: CallTag, answer: Answer, out: &mut Vec<Effect>) {
        if self.calls.waiting.remove(&tag).is_some() {
            out.push(Effect::Answer(tag, answer));
        }
    }
}
