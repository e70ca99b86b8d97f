//! The interface of the state machine in release 8da68bb, as an adapter of [`Objecter`].

#![allow(deprecated)]

use super::{Effect, Event, Objecter, limits};
use cairn_core::{Core as _, Steady};
use cairn_types::{EntityAddr, OsdMap, Timestamp};
use std::sync::Arc;

/// [`limits::BUSY_DELAY_MIN`] in milliseconds.
#[deprecated(note = "use `BUSY_DELAY_MIN`")]
pub const BUSY_DELAY_MIN_MS: u64 = limits::BUSY_DELAY_MIN.as_millis() as u64;
/// [`limits::BUSY_DELAY_MAX`] in milliseconds.
#[deprecated(note = "use `BUSY_DELAY_MAX`")]
pub const BUSY_DELAY_MAX_MS: u64 = limits::BUSY_DELAY_MAX.as_millis() as u64;
/// [`limits::RECONNECT_DELAY_MIN`] in milliseconds.
#[deprecated(note = "use `RECONNECT_DELAY_MIN`")]
pub const RECONNECT_DELAY_MIN_MS: u64 = limits::RECONNECT_DELAY_MIN.as_millis() as u64;
/// [`limits::RECONNECT_DELAY_MAX`] in milliseconds.
#[deprecated(note = "use `RECONNECT_DELAY_MAX`")]
pub const RECONNECT_DELAY_MAX_MS: u64 = limits::RECONNECT_DELAY_MAX.as_millis() as u64;
/// [`limits::WATCH_PING_INTERVAL`] in milliseconds.
#[deprecated(note = "use `WATCH_PING_INTERVAL`")]
pub const WATCH_PING_INTERVAL_MS: u64 = limits::WATCH_PING_INTERVAL.as_millis() as u64;

/// The time at which an event is handled.
#[deprecated(note = "use `cairn_core::Now`")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// Milliseconds on a clock that never goes back.
    pub steady_ms: u64,
    /// Time of day, which may jump.
    pub wall: Timestamp,
}

/// An [`Objecter`] that keeps its effects until they are taken.
#[deprecated(note = "use `Objecter` with the trait `cairn_core::Core`")]
pub struct Core<C> {
    objecter: Objecter<C>,
    effects: Vec<Effect<C>>,
}

impl<C> Core<C> {
    /// Creates a client without a map. `client` is its session number. The address is not used: the blocklist
    /// names sessions.
    pub fn new(client: u64, _addr: EntityAddr) -> Self {
        Core { objecter: Objecter::new(client, None), effects: Vec::new() }
    }

    /// Handles one event. [`Core::take_effects`] returns what follows from it.
    pub fn handle(&mut self, now: Now, event: Event<C>) {
        let now = cairn_core::Now { steady: Steady(0).plus_ms(now.steady_ms), wall: now.wall };
        self.objecter.handle(now, event, &mut self.effects);
    }

    /// Removes and returns the effects, in order.
    pub fn take_effects(&mut self) -> std::vec::Drain<'_, Effect<C>> {
        self.effects.drain(..)
    }

    /// When [`Event::Tick`] is due, on the clock of [`Now::steady_ms`].
    pub fn timer_ms(&self) -> Option<u64> {
        // Rounded up, since a tick that comes early does nothing.
        self.objecter.next_wakeup().map(|Steady(us)| us.div_ceil(1_000))
    }

    /// As [`Objecter::map`].
    pub fn map(&self) -> Option<&Arc<OsdMap>> {
        self.objecter.map()
    }

    /// As [`Objecter::ops_in_flight`].
    pub fn ops_in_flight(&self) -> usize {
        self.objecter.ops_in_flight()
    }
}
