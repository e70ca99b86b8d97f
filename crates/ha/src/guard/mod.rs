//! The guard of one VM: when its guest is started, frozen, silenced, thawed and killed.
//!
//! It is a core (`docs/internals/cores.md`) in the VM's own process, which also serves the disks. So it needs neither
//! the agent nor the network to freeze the guest in time. The kernel silences the guest's network by itself
//! at the time that [`Effect::Admit`] names, in case that this process hangs as well.
//!
//! Its driver knows how guests are run: QEMU, a container, or the simulator.

#[cfg(test)]
mod tests;

use crate::timing::{PRESS_AGAIN, SHUTDOWN_MAX, SWITCH_MAX};
use crate::{Canary, End, Guest, Order};
use cairn_core::{Core, Now, Steady};
use std::time::Duration;

/// An input of the guard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// A wake-up.
    Tick,
    /// The agent passes on what the monitors answered.
    Order {
        /// What to do.
        order: Order,
        /// The end of the machine's lease. It is a time of the machine's clock (`CLOCK_BOOTTIME`), which all
        /// its processes share. A duration would begin anew when this process reads it after a pause.
        until: Steady,
    },
    /// The monitors accepted or rejected the session for the disks.
    Registered {
        /// Whether this incarnation may use the disks.
        is_accepted: bool,
    },
    /// The guest runs.
    Started,
    /// The guest has ended, or could not be started. The guard knows whether it was asked to shut down.
    Ended(End),
    /// All of a guest has arrived. Its processors do not run yet.
    Received,
    /// So much of the guest's memory was sent, in percent.
    Sent(u8),
    /// The guest is stopped, and its disks have all that it wrote. The rest of it can be sent.
    Stopped,
    /// The guest could not be sent, or not completely.
    NotSent,
    /// The monitors answered to [`Effect::Return`].
    Returned {
        /// Whether the guest is still that of this process.
        is_accepted: bool,
    },
    /// The kernel's rules that silence the guest cannot be restored, or are back. It is frozen meanwhile.
    Fence {
        /// Whether they are in place.
        is_intact: bool,
    },
}

/// An action for the driver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Register the session for the disks with the monitors. Answer with [`Event::Registered`].
    Register,
    /// Take the locks of the disks, which may be broken if their owner is in the blocklist, and start the
    /// guest with its network silent. Answer with [`Event::Started`] or [`Event::Ended`].
    ///
    /// A guest that has arrived goes on at once, and only its writes wait for the locks.
    Start,
    /// Let the guest use the network until then. The kernel ends it by itself, whatever becomes of this
    /// process. The driver reads the clock again afterwards, and silences the guest if the time has passed
    /// meanwhile.
    Admit {
        /// The end, by the machine's clock.
        until: Steady,
    },
    /// Cut the guest off the network now.
    Silence,
    /// Stop the guest's processors. Use a signal to its process: it may wait for its disk and not take
    /// commands.
    Freeze,
    /// Let the processors go on.
    Thaw,
    /// Tell the network where the guest is.
    Announce,
    /// Resume the guest if it is paused, then press the power button.
    ShutDown,
    /// Kill the guest, or end its start. Answer with [`Event::Ended`] when it is gone.
    Kill,
    /// Report the state to the agent. After [`Guest::Ended`] the process ends.
    Report(Guest),
    /// Wait for a running guest from another machine. Its disks may be read meanwhile, not written. Answer with
    /// [`Event::Received`] or [`Event::Ended`]. [`Effect::Register`] and [`Effect::Start`] follow.
    Receive,
    /// Send the running guest to the machine that waits for it. Answer with [`Event::Stopped`] when only the rest
    /// is left, or with [`Event::NotSent`].
    Send,
    /// Do not send the guest any more. Answer with [`Event::NotSent`].
    Cancel,
    /// Let nothing of the guest reach the disks or the network any more. Then send the rest, and release the locks
    /// meanwhile. Answer with [`Event::NotSent`] if the guest cannot be sent.
    HandOver,
    /// Ask the monitors to keep the guest here. Answer with [`Event::Returned`]. [`Effect::Thaw`] may follow: it
    /// also gives the guest its disks back.
    Return,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Waits for the order to start and a lease.
    Waiting,
    Registering,
    /// Registered, but the lease was over by then.
    Registered,
    Starting,
    Running,
    Frozen,
    /// Killed, but not gone yet. It never gets the network again.
    Killed,
    Ended,
    /// Waits for a guest from another machine.
    Receiving,
    /// Has all of the guest.
    Received,
    /// The guest is stopped and was sent. It may run elsewhere from now on.
    HandedOver,
    /// The monitors were asked whether the guest goes on here.
    Returning,
}

/// The way of a running guest to another machine, as far as it can still go on here without asking.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Sending {
    No,
    Yes,
    Cancelled,
    /// It has failed, and the monitors are being told.
    Failed,
}

/// The guard of one incarnation of a VM.
#[derive(Debug)]
pub struct Guard {
    state: State,
    order: Order,
    until: Steady,
    /// Time at which the guest is killed, since it did not shut down.
    kill_at: Option<Steady>,
    /// The time that the guest has to shut down.
    patience: Duration,
    /// Time from which the power button is pressed again, with the next order.
    press_at: Option<Steady>,
    has_fence: bool,
    /// Whether the guest came from another machine. It is in this process before it runs.
    is_received: bool,
    sending: Sending,
    /// Time at which a guest that was handed over is asked back.
    return_at: Option<Steady>,
}

impl Default for Guard {
    fn default() -> Self {
        Guard {
            state: State::Waiting,
            order: Order::Hold,
            until: Steady(0),
            kill_at: None,
            patience: SHUTDOWN_MAX,
            press_at: None,
            has_fence: true,
            is_received: false,
            sending: Sending::No,
            return_at: None,
        }
    }
}

impl Guard {
    fn enter(&mut self, state: State, report: Guest, effects: &mut Vec<Effect>) {
        self.state = state;
        effects.push(Effect::Report(report));
    }

    /// Takes the next step towards the order, as far as the lease allows.
    fn proceed(&mut self, now: Steady, effects: &mut Vec<Effect>) {
        let has_lease = now < self.until;
        if self.state == State::Running && !(has_lease && self.has_fence) {
            effects.extend([Effect::Silence, Effect::Freeze]);
            self.enter(State::Frozen, Guest::Frozen, effects);
        }
        // A guest that was frozen for a while is not worth a second attempt.
        if self.sending == Sending::Yes && (self.state == State::Frozen || self.order != Order::Send) {
            self.sending = Sending::Cancelled;
            effects.push(Effect::Cancel);
        }
        let is_overdue = self.return_at.take_if(|at| *at <= now).is_some();
        let may_return = self.state == State::HandedOver && self.order != Order::Kill;
        // QEMU resumes a guest that it cannot send, and only the fence would keep that off the network.
        if may_return && (is_overdue || self.order != Order::Send || !self.has_fence) {
            self.ask_back(effects);
        }
        if Canary::ThawWithoutAsking.is_on() && self.state == State::Frozen && now >= self.until + SECOND {
            self.until = now + 3 * SECOND;
            return self.thaw(effects);
        }
        match (self.order, self.state) {
            (_, State::Killed | State::Ended) => {}
            (Order::Kill, _) => self.kill(effects),
            (Order::ShutDown, State::Waiting | State::Registering | State::Registered)
                if !self.is_received =>
            {
                self.kill(effects);
            }
            _ if !has_lease => {}
            (Order::Receive, State::Waiting) => {
                (self.state, self.is_received) = (State::Receiving, true);
                effects.push(Effect::Receive);
            }
            (_, State::Received) => {
                self.state = State::Registering;
                effects.push(Effect::Register);
            }
            (Order::Start, State::Waiting) => {
                self.state = State::Registering;
                effects.push(Effect::Register);
            }
            (_, State::Registered) => {
                self.state = State::Starting;
                if self.is_received {
                    // It answers as soon as it goes on what has arrived for it meanwhile.
                    effects.push(Effect::Admit { until: self.until });
                }
                effects.push(Effect::Start);
            }
            (_, State::Frozen) if self.has_fence => self.thaw(effects),
            _ => {}
        }
        if has_lease && self.order == Order::ShutDown {
            self.shut_down(now, effects);
        }
        if self.kill_at.is_some_and(|at| at <= now) {
            self.kill(effects);
        }
    }

    /// A guest that cannot hear the button has the same time as any other.
    fn shut_down(&mut self, now: Steady, effects: &mut Vec<Effect>) {
        if !matches!(self.state, State::Starting | State::Running | State::Frozen) {
            return;
        }
        let kill_at = *self.kill_at.get_or_insert(now + self.patience);
        let is_due = self.press_at.is_none_or(|at| at <= now && !Canary::PressOnce.is_on());
        if self.state == State::Running && is_due && now < kill_at {
            self.press_at = Some(now + PRESS_AGAIN);
            effects.push(Effect::ShutDown);
        }
    }

    /// Asks whether the guest goes on here. If it runs by itself now, that has no effect on anything.
    fn ask_back(&mut self, effects: &mut Vec<Effect>) {
        (self.state, self.return_at) = (State::Returning, None);
        effects.push(Effect::Freeze);
        if Canary::ReturnWithoutAsking.is_on() {
            self.returned(true, effects)
        } else {
            effects.push(Effect::Return)
        }
    }

    fn returned(&mut self, is_accepted: bool, effects: &mut Vec<Effect>) {
        if !is_accepted {
            return self.kill(effects);
        }
        self.sending = Sending::No;
        match self.state {
            State::Returning => self.state = State::Frozen,
            // The other machine may have attracted its frames already.
            State::Running => effects.extend([Effect::Announce, Effect::Report(Guest::Running)]),
            _ => {}
        }
    }

    fn thaw(&mut self, effects: &mut Vec<Effect>) {
        effects.extend([Effect::Admit { until: self.until }, Effect::Thaw, Effect::Announce]);
        self.enter(State::Running, Guest::Running, effects);
    }

    fn kill(&mut self, effects: &mut Vec<Effect>) {
        (self.kill_at, self.return_at) = (None, None);
        match self.state {
            State::Waiting | State::Registering | State::Registered if !self.is_received => {
                self.enter(State::Ended, Guest::Ended(End::Killed), effects);
            }
            State::Ended => {}
            _ => {
                self.state = State::Killed;
                effects.extend([Effect::Silence, Effect::Kill]);
            }
        }
    }
}

const SECOND: Duration = Duration::from_secs(1);

impl Core for Guard {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        let now = now.steady;
        match event {
            Event::Tick => {}
            Event::Fence { is_intact } => self.has_fence = is_intact || Canary::RunUnfenced.is_on(),
            Event::Order { order, until } => {
                let (order, patience) = match order {
                    Order::ShutDownWithin(seconds) => (Order::ShutDown, seconds * SECOND),
                    order => (order, self.patience),
                };
                if std::mem::replace(&mut self.patience, patience) != patience {
                    self.kill_at = self.kill_at.map(|_| now + patience);
                }
                (self.order, self.until) = (order, self.until.max(until));
                if self.state == State::Running && order != Order::Kill && now < self.until {
                    effects.push(Effect::Admit { until: self.until });
                    if order == Order::Send && self.sending == Sending::No {
                        self.sending = Sending::Yes;
                        effects.push(Effect::Send);
                    }
                }
            }
            Event::Received if self.state == State::Receiving => {
                let is_asked = !Canary::RunWithoutTakingOver.is_on();
                self.state = if is_asked { State::Received } else { State::Registered };
            }
            Event::Sent(percent) if self.state == State::Running && self.sending == Sending::Yes => {
                effects.push(Effect::Report(Guest::Sending(percent)));
            }
            Event::Stopped
                if self.state == State::Running && self.sending == Sending::Yes && now < self.until =>
            {
                (self.sending, self.return_at) = (Sending::No, Some(now + SWITCH_MAX));
                effects.extend([Effect::Silence, Effect::HandOver]);
                self.enter(State::HandedOver, Guest::Sending(100), effects);
            }
            Event::NotSent if self.state == State::HandedOver => self.ask_back(effects),
            Event::NotSent if matches!(self.sending, Sending::Yes | Sending::Cancelled) => {
                if matches!(self.state, State::Running | State::Frozen) {
                    self.sending = Sending::Failed;
                    effects.push(Effect::Return);
                }
            }
            Event::Returned { is_accepted } => self.returned(is_accepted, effects),
            Event::Registered { is_accepted } if self.state == State::Registering => {
                if is_accepted {
                    self.state = State::Registered
                } else {
                    self.enter(State::Ended, Guest::Ended(End::Killed), effects)
                }
            }
            Event::Started if self.state == State::Starting => {
                if now < self.until && self.has_fence {
                    effects.extend([Effect::Admit { until: self.until }, Effect::Announce]);
                }
                self.enter(State::Running, Guest::Running, effects);
            }
            // It came up after the kill.
            Event::Started if self.state == State::Killed => self.kill(effects),
            Event::Ended(how) if self.state != State::Ended => {
                let how = match how {
                    _ if self.state == State::Killed => End::Killed,
                    End::ShutDown if self.kill_at.is_some() => End::Asked,
                    how => how,
                };
                self.enter(State::Ended, Guest::Ended(how), effects);
            }
            // It comes too late.
            _ => {}
        }
        self.proceed(now, effects);
    }

    fn next_wakeup(&self) -> Option<Steady> {
        let lease_end = (self.state == State::Running).then_some(self.until);
        let canary = Canary::ThawWithoutAsking.is_on() && self.state == State::Frozen;
        [lease_end, self.kill_at, self.return_at, canary.then(|| self.until + SECOND)]
            .into_iter()
            .flatten()
            .min()
    }
}
