//! Internal to cairn's daemons and commands, except for the items that `docs/reference/libraries.md` covers.
//!
//! The contract of all cores.
//!
//! A *core* decides and does nothing else. Events and the time go in, effects come out as data. It reads no
//! clock, draws no random numbers, opens nothing and never waits. So a daemon, a unit test and the simulator run
//! the same code, and a failure can be repeated from its seed.
//!
//! A *driver* owns a core. It reads the clocks, passes events in, carries out the effects in their order, and
//! wakes the core at [`Core::next_wakeup`]. It decides nothing. `docs/internals/cores.md` has an example of both.

mod ring_map;
mod time;

#[cfg(feature = "kit")]
pub mod kit;

pub use ring_map::RingMap;
pub use time::{Now, Steady};

/// A state machine without I/O.
pub trait Core {
    /// An input.
    type Event;
    /// An action for the driver.
    type Effect;

    /// Returns the event for a wake-up.
    fn tick() -> Self::Event;

    /// Handles an event, and appends the effects in the order in which they must be carried out.
    ///
    /// `now` is read after the event has arrived. Its steady time never goes back.
    fn handle(&mut self, now: Now, event: Self::Event, effects: &mut Vec<Self::Effect>);

    /// Returns the time at which the next [`Core::tick`] is due; `None` if only events can change something.
    ///
    /// The driver asks again after every event. A tick may come late, and one that comes early changes nothing.
    /// A tick in time moves the next wake-up into the future. Otherwise the driver would spin.
    fn next_wakeup(&self) -> Option<Steady>;
}
