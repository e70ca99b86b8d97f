//! Backoff of the election timeout, for round trips that are longer than it.
//!
//! Silence never lengthens the timeout, so a dead leader is replaced as fast as ever. Only an answer that arrives after
//! its timeout does.

use std::time::Duration;

use cairn_core::Steady;

use crate::Canary;
use crate::ballot::Ballot;
use crate::message::Message;
use crate::node::{Node, Role};

/// How often the timeout doubles.
const DOUBLINGS_MAX: u32 = 4;
/// Election timeouts without a long wait after which one doubling is undone.
const CALM_TIMEOUTS: u32 = 16;

/// What a monitor knows of timeouts that were too short.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Backoff {
    /// Number of those timeouts. The first changes nothing: one slow monitor is better replaced than waited for.
    late: u32,
    /// Time from which on `late` may fall.
    kept_until: Steady,
    /// The first and last ballot on which this monitor has timed out, until something arrives for one of them.
    given_up: Option<(Ballot, Ballot)>,
    /// Late answers to pre-votes before this one are counted already.
    first_attempt: u64,
}

impl Node {
    pub(crate) fn backoff_factor(&self) -> u32 {
        if Canary::NoBackoff.is_on() { 1 } else { 1 << self.backoff.late.saturating_sub(1) }
    }

    /// The present election timeout. It exceeds [`crate::Timing::election`] while answers are slow.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.timing.election * self.backoff_factor()
    }

    /// Notes that the present role ends by a timeout.
    pub(crate) fn note_timeout(&mut self) {
        let ballot = self.state.promised;
        self.backoff.given_up.get_or_insert((ballot, ballot)).1 = ballot;
        self.note_wait(Duration::ZERO);
    }

    /// Backs off if this monitor has stopped waiting for a message too soon.
    pub(crate) fn note_arrival(&mut self, message: &Message) {
        match message {
            Message::PreVoteReply { attempt, granted: true, .. }
                if matches!(self.role, Role::PreVoting(_))
                    && (self.backoff.first_attempt..self.attempt).contains(attempt) =>
            {
                self.back_off()
            }
            Message::Promise { ballot, .. }
            | Message::Accept { ballot, .. }
            | Message::Accepted { ballot, .. } => self.note_progress(*ballot),
            _ => {}
        }
    }

    /// Backs off if this monitor has given up a ballot that was only slow.
    pub(crate) fn note_progress(&mut self, ballot: Ballot) {
        if self.backoff.given_up.is_some_and(|(first, last)| (first..=last).contains(&ballot)) {
            self.back_off();
        }
    }

    fn back_off(&mut self) {
        (self.backoff.given_up, self.backoff.first_attempt) = (None, self.attempt);
        self.set_late((self.backoff.late + 1).min(DOUBLINGS_MAX + 1));
    }

    /// Halves the timeout once the waits have been well within that half for a while.
    pub(crate) fn note_wait(&mut self, waited: Duration) {
        let late = self.backoff.late;
        if late > 1 && 3 * waited > self.election_timeout() {
            self.set_late(late);
        } else if late > 0 && self.now >= self.backoff.kept_until {
            self.set_late(late - 1);
        }
    }

    fn set_late(&mut self, late: u32) {
        self.backoff.late = late;
        // An election takes three round trips.
        self.backoff.kept_until =
            self.now + self.timing.election * CALM_TIMEOUTS + 3 * self.election_timeout();
    }
}
