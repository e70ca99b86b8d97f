//! Virtual time and the queue of future events.

use crate::Steady;
use std::collections::BTreeMap;
use std::time::Duration;

/// The key of a scheduled event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(Steady, u64);

/// Future events, ordered by time. Events at the same time keep the order in which they were scheduled.
#[derive(Debug)]
pub struct Timeline<E> {
    now: Steady,
    events: BTreeMap<Ticket, E>,
    sequence: u64,
}

impl<E> Default for Timeline<E> {
    fn default() -> Self {
        Timeline { now: Steady(0), events: BTreeMap::new(), sequence: 0 }
    }
}

impl<E> Timeline<E> {
    /// The time of the latest event that [`Timeline::next`] returned.
    pub fn now(&self) -> Steady {
        self.now
    }

    /// Schedules `event` at `at`, or now if `at` has passed.
    pub fn at(&mut self, at: Steady, event: E) -> Ticket {
        self.sequence += 1;
        let ticket = Ticket(at.max(self.now), self.sequence);
        self.events.insert(ticket, event);
        ticket
    }

    /// Schedules `event` in `us` microseconds.
    pub fn after_us(&mut self, us: u64, event: E) -> Ticket {
        self.at(self.now + Duration::from_micros(us), event)
    }

    /// Cancels an event and returns it; `None` if it has already happened.
    pub fn cancel(&mut self, ticket: Ticket) -> Option<E> {
        self.events.remove(&ticket)
    }

    /// Advances to the next event and returns it; `None` if there is none.
    #[allow(clippy::should_implement_trait, reason = "it moves time, which an iterator does not suggest")]
    pub fn next(&mut self) -> Option<E> {
        let (Ticket(at, _), event) = self.events.pop_first()?;
        self.now = at;
        Some(event)
    }

    /// As [`Timeline::next`], but leaves an event after `until` where it is.
    pub fn next_until(&mut self, until: Steady) -> Option<E> {
        if self.next_at()? > until {
            return None;
        }
        self.next()
    }

    /// The time of the next event.
    pub fn next_at(&self) -> Option<Steady> {
        self.events.first_key_value().map(|(Ticket(at, _), _)| *at)
    }

    /// Number of scheduled events.
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Whether no event is scheduled.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_by_time_then_in_order() {
        let mut line = Timeline::default();
        line.at(Steady(20), "c");
        line.at(Steady(10), "a");
        let gone = line.at(Steady(15), "never");
        line.at(Steady(10), "b");
        assert_eq!(line.cancel(gone), Some("never"));
        assert_eq!((line.next(), line.next()), (Some("a"), Some("b")));
        line.at(Steady(5), "late");
        assert_eq!((line.next(), line.now()), (Some("late"), Steady(10)));
        assert_eq!((line.next(), line.next()), (Some("c"), None));
    }
}
