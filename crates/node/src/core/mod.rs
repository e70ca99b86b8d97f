//! Supervision of a machine's daemons: which to start, when to start one again, and in which order to stop them.
//!
//! It is a core (`docs/internals/cores.md`): the driver starts, signals and watches the processes.

pub mod cluster_keys;
pub mod holder;
pub mod member;
#[cfg(test)]
mod tests;

use cairn_core::{Core, Now, Steady};
use cairn_types::{EntityKind, EntityName, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Pause before the second restart in a row. It doubles up to the maximum. The first restart is immediate.
pub const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Longest pause before a restart. A fault that an operator has fixed is noticed after it.
pub const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A daemon that ran for so long starts again without a pause.
pub const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Longest pause of an OSD whose disk fails. Each start makes its PGs peer, and its next failure stalls their I/O.
pub const DISK_PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// An OSD whose disk has failed counts as stable only after so long.
pub const DISK_STABLE_AFTER: Duration = Duration::from_secs(24 * 3_600);
/// Longest time for a normal stop. An OSD tells the monitors that it stops and writes a checkpoint.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time until a killed process is gone.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// What to do with a daemon that ends by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restart {
    /// Start it again.
    Always,
    /// Leave it. A daemon that was taken over still gets its one start: it may have been about to end.
    Never,
}

/// An input of the supervisor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A wake-up.
    Tick,
    /// The daemons that are to run from now on. All others are stopped.
    Want(BTreeSet<EntityName>),
    /// A daemon runs and can be found by other processes.
    Runs {
        /// The daemon.
        name: EntityName,
        /// Whether it ran before it was to be started.
        is_taken_over: bool,
    },
    /// A daemon has ended, or could not be started.
    Ended {
        /// The daemon.
        name: EntityName,
        /// A sentence with the reason.
        why: String,
        /// Whether an operator has stopped it. It is started again when it is wanted anew.
        by_operator: bool,
    },
    /// Stop the daemons, monitors last. No daemon is started from now on.
    Stop {
        /// Whether those that were taken over are left running.
        only_started: bool,
    },
}

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Start a daemon, or take it over if it runs already. Answer with [`Event::Runs`] or [`Event::Ended`].
    Start(EntityName),
    /// Ask a daemon to stop.
    Terminate(EntityName),
    /// Kill a daemon.
    Kill(EntityName),
    /// All daemons have stopped after [`Event::Stop`].
    AllStopped,
}

/// The state of a daemon.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// The process was started and cannot be found by others yet.
    Starting,
    /// It runs.
    Running {
        /// Time since which it does.
        since: Steady,
    },
    /// It has ended and is started again at this time.
    Pausing {
        /// Time of the next start.
        until: Steady,
    },
    /// It was asked to stop.
    Stopping {
        /// Time at which the next step is due: to kill it, or to give up.
        until: Steady,
        /// Whether it was killed, since it did not stop in time.
        is_killed: bool,
    },
    /// It has stopped, or has ended and is not started again.
    Stopped {
        /// Whether it had to be killed.
        is_killed: bool,
    },
    /// It was killed and is not gone. Its disk may hang.
    Stuck,
}

/// A daemon of this machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Daemon {
    pub state: State,
    /// Whether it ran before the supervisor did.
    pub is_taken_over: bool,
    /// How often it has ended by itself.
    pub failures: u64,
    /// Time and reason of the last time that it ended by itself.
    pub last_failure: Option<(Timestamp, String)>,
    is_wanted: bool,
    /// Number of restarts without a stable run in between.
    restarts: u32,
}

impl Daemon {
    fn new() -> Self {
        Daemon {
            state: State::Starting,
            is_taken_over: false,
            failures: 0,
            last_failure: None,
            is_wanted: true,
            restarts: 0,
        }
    }

    /// Whether there may be a process.
    fn is_alive(&self) -> bool {
        matches!(self.state, State::Starting | State::Running { .. } | State::Stopping { .. })
    }
}

/// Supervises the daemons of one machine.
#[derive(Debug)]
pub struct Supervisor {
    restart: Restart,
    daemons: BTreeMap<EntityName, Daemon>,
    is_stopping: bool,
    is_done: bool,
}

impl Supervisor {
    /// Creates a supervisor without daemons.
    pub fn new(restart: Restart) -> Self {
        Supervisor { restart, daemons: BTreeMap::new(), is_stopping: false, is_done: false }
    }

    /// All daemons that are to run, have failed, or are being stopped.
    pub fn daemons(&self) -> &BTreeMap<EntityName, Daemon> {
        &self.daemons
    }

    fn want(&mut self, now: Now, wanted: &BTreeSet<EntityName>, effects: &mut Vec<Effect>) {
        if self.is_stopping {
            return;
        }
        for name in wanted {
            if let Some(daemon) = self.daemons.get_mut(name) {
                let is_back = !std::mem::replace(&mut daemon.is_wanted, true);
                if !is_back || daemon.is_alive() {
                    continue;
                }
            }
            self.start(name, effects);
        }
        for (name, daemon) in &mut self.daemons {
            if !wanted.contains(name) {
                daemon.is_wanted = false;
                terminate(now, name, daemon, effects);
            }
        }
        self.daemons.retain(|_, daemon| daemon.is_wanted || daemon.is_alive());
    }

    fn start(&mut self, name: &EntityName, effects: &mut Vec<Effect>) {
        let daemon = self.daemons.entry(name.clone()).or_insert_with(Daemon::new);
        (daemon.state, daemon.is_taken_over) = (State::Starting, false);
        effects.push(Effect::Start(name.clone()));
    }

    fn ended(&mut self, now: Now, name: &EntityName, why: String, effects: &mut Vec<Effect>) {
        let Some(daemon) = self.daemons.get_mut(name) else { return };
        if let State::Stopping { is_killed, .. } = daemon.state {
            daemon.state = State::Stopped { is_killed };
            if !self.is_stopping {
                if daemon.is_wanted { self.start(name, effects) } else { drop(self.daemons.remove(name)) }
            }
            return;
        }
        let is_of_disk = why.contains(cairn_store::DISK_FAULT);
        if let State::Running { since } = daemon.state
            && now.steady.since(since) >= if is_of_disk { DISK_STABLE_AFTER } else { STABLE_AFTER }
        {
            daemon.restarts = 0;
        }
        daemon.failures += 1;
        daemon.last_failure = Some((now.wall, why));
        daemon.state = State::Stopped { is_killed: false };
        let again = self.restart == Restart::Always || daemon.is_taken_over;
        if !self.is_stopping && again {
            let pause = match daemon.restarts {
                0 => Duration::ZERO,
                restarts if is_of_disk => (PAUSE_MIN * 4_u32.pow(restarts.min(8))).min(DISK_PAUSE_MAX),
                restarts => (PAUSE_MIN * (1 << (restarts - 1).min(16))).min(PAUSE_MAX),
            };
            daemon.restarts += 1;
            if pause.is_zero() {
                self.start(name, effects)
            } else {
                daemon.state = State::Pausing { until: now.steady + pause };
            }
        }
    }

    fn on_tick(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut due = Vec::new();
        for (name, daemon) in &mut self.daemons {
            match daemon.state {
                State::Pausing { until } if until <= now.steady => due.push(name.clone()),
                State::Stopping { until, is_killed: false } if until <= now.steady => {
                    daemon.state = State::Stopping { until: now.steady + KILL_TIMEOUT, is_killed: true };
                    effects.push(Effect::Kill(name.clone()));
                }
                State::Stopping { until, is_killed: true } if until <= now.steady => {
                    daemon.state = State::Stuck;
                }
                _ => {}
            }
        }
        due.iter().for_each(|name| self.start(name, effects));
    }

    /// Goes on with [`Event::Stop`]: mgrs and OSDs first, while there are monitors to report to.
    fn stop_next(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if !self.is_stopping || self.is_done {
            return;
        }
        let is_mon = |name: &EntityName| name.kind() == EntityKind::Mon;
        let others_live = self.daemons.iter().any(|(name, daemon)| !is_mon(name) && daemon.is_alive());
        for (name, daemon) in self.daemons.iter_mut().filter(|(name, _)| !(is_mon(name) && others_live)) {
            terminate(now, name, daemon, effects);
        }
        if !self.daemons.values().any(Daemon::is_alive) {
            self.is_done = true;
            effects.push(Effect::AllStopped);
        }
    }
}

/// Asks a daemon to stop, unless it was asked before.
fn terminate(now: Now, name: &EntityName, daemon: &mut Daemon, effects: &mut Vec<Effect>) {
    match daemon.state {
        State::Starting | State::Running { .. } => {
            daemon.state = State::Stopping { until: now.steady + STOP_TIMEOUT, is_killed: false };
            effects.push(Effect::Terminate(name.clone()));
        }
        State::Pausing { .. } => daemon.state = State::Stopped { is_killed: false },
        State::Stopping { .. } | State::Stopped { .. } | State::Stuck => {}
    }
}

impl Core for Supervisor {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Tick => self.on_tick(now, effects),
            Event::Want(wanted) => self.want(now, &wanted, effects),
            Event::Runs { name, is_taken_over } => {
                if is_taken_over || self.daemons.contains_key(&name) {
                    let daemon = self.daemons.entry(name).or_insert_with(Daemon::new);
                    daemon.is_taken_over = is_taken_over;
                    if daemon.state == State::Starting {
                        daemon.state = State::Running { since: now.steady };
                    }
                }
            }
            Event::Ended { name, by_operator: true, .. } if !self.is_stopping => {
                self.daemons.remove(&name);
            }
            Event::Ended { name, why, .. } => self.ended(now, &name, why, effects),
            Event::Stop { only_started } => {
                self.is_stopping = true;
                if only_started {
                    self.daemons.retain(|_, daemon| !daemon.is_taken_over);
                }
                for daemon in self.daemons.values_mut() {
                    if let State::Pausing { .. } = daemon.state {
                        daemon.state = State::Stopped { is_killed: false };
                    }
                }
            }
        }
        self.stop_next(now, effects);
    }

    fn next_wakeup(&self) -> Option<Steady> {
        let due = self.daemons.values().filter_map(|daemon| match daemon.state {
            State::Pausing { until } | State::Stopping { until, .. } => Some(until),
            _ => None,
        });
        due.min()
    }
}
