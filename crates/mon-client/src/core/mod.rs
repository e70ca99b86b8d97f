//! State machine for a session with the monitors. It chooses the monitor, decides when to resend calls, and
//! filters new maps. `client` drives it.
//!
//! | behaviour | module |
//! |---|---|
//! | events, effects, choice of the monitor | here |
//! | calls from request to answer | `calls` |
//! | subscriptions, updates, acknowledgements | `maps` |

mod calls;
mod maps;

use super::{Update, Wants};
use cairn_core::{Core, Now, Steady};
use cairn_mon_api::{
    CallTag, DaemonNews, Publication, Query, Reading, Reply, Request,
    message::{MonAnswer, MonCall, MonNews, MonSubscribe},
};
use cairn_types::{Epoch, SocketAddrs};
use calls::Calls;
use maps::{Maps, MapsError};
use std::net::IpAddr;
use std::time::Duration;

pub use calls::{Outcome, Ticket};

/// Timeout of a connection attempt, after which the next monitor is tried. It allows for many round trips and
/// a handshake on a busy machine.
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);

/// The same for the first attempts after a failure, if so many monitors exist that two can be lost at once, as with a room.
const HASTY_PATIENCE: Duration = Duration::from_millis(800);
const HASTY_MONITORS_MIN: usize = 5;

/// Delay after all monitors were tried without success. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// Time after which a session with another machine's monitor tries that of its own machine again.
const RETURN_AFTER: Duration = Duration::from_secs(60);

/// Longest delay between attempts, so that a newly started cluster is found within a second.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The driver's identifier of a connection or connection attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Attempt(pub u64);

/// The reason the last attempt failed.
#[derive(Debug)]
enum Failure {
    /// The monitor was unreachable, or the connection ended.
    Gone(String),
    /// See [`Event::TurnedAway`].
    TurnedAway(String),
}

/// An input to a session.
#[derive(Debug)]
pub enum Event {
    /// Time has passed.
    Tick,
    /// The connection is established.
    Connected(Attempt),
    /// The connection attempt failed, or the connection has ended.
    Lost(Attempt, String),
    /// The connection attempt failed because the two sides reject each other. Waiting will not help.
    TurnedAway(Attempt, String),
    /// The monitor runs, but takes no callers, as it does without a leader.
    Busy(Attempt, String),
    /// An answer arrived.
    Answer(Attempt, MonAnswer),
    /// New maps or settings arrived.
    Publication(Attempt, Publication),
    /// A caller requests a change, with a timeout.
    Change(Ticket, Request, Duration),
    /// A caller sends a query, with a timeout.
    Read(Ticket, Query, Duration),
    /// A caller requests the session number, with a timeout.
    Session(Ticket, Duration),
    /// The caller no longer waits for the call.
    GiveUp(Ticket),
    /// The call cannot be encoded.
    Unsendable(CallTag, String),
    /// A notification to send if there is a connection.
    Tell(DaemonNews),
    /// A subscription that replaces the previous one.
    Subscribe(Wants),
    /// The process has taken the OSD maps up to this epoch.
    Delivered(Epoch),
    /// Addresses of the monitors from the configuration.
    Configured(Vec<SocketAddrs>),
}

/// A message to send on the current connection.
#[derive(Clone, PartialEq, Debug)]
pub enum Sent {
    /// A change or a query. The monitor answers it.
    Call(MonCall),
    /// A notification. The monitor does not answer it.
    News(MonNews),
    /// A subscription to maps and settings.
    Subscribe(MonSubscribe),
}

/// An action for the driver.
#[derive(Debug)]
pub enum Effect {
    /// Close the connection, or end the attempt.
    Disconnect(Attempt),
    /// Connect to a monitor.
    Connect(Attempt, SocketAddrs),
    /// Send a message on the current connection.
    Send(Sent),
    /// Report the result of a call to its caller.
    Finished(Ticket, Outcome),
    /// Deliver an update to the process.
    Update(Update),
    /// Read the configuration and hand in [`Event::Configured`], because no monitor is reachable at the known
    /// addresses.
    LookUp,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Link {
    Pausing {
        until: Steady,
    },
    Connecting {
        attempt: Attempt,
        deadline: Steady,
    },
    /// `return_at`: time at which to go back to the monitor of this machine.
    Up {
        attempt: Attempt,
        return_at: Option<Steady>,
    },
}

/// A session with the monitors.
#[derive(Debug)]
pub struct Session {
    now: Steady,
    /// Addresses from the newest monitor map, or the initial ones.
    monitors: Vec<SocketAddrs>,
    /// Addresses from the configuration. They are needed if all monitors of the map were replaced while this
    /// process was disconnected.
    configured: Vec<SocketAddrs>,
    /// Whether new monitor maps do not change the addresses.
    is_fixed: bool,
    /// Addresses of this machine. Its own monitor is preferred: others may fail while this machine runs.
    own: Vec<IpAddr>,
    /// Index of the next address to try.
    next: usize,
    /// The address tried last.
    tried: Option<SocketAddrs>,
    tried_at: Steady,
    /// A monitor that has turned the session away at once. It is within reach, and may have a quorum by now.
    within_reach: Option<SocketAddrs>,
    /// Whether the present attempt goes to that monitor, out of turn.
    is_out_of_turn: bool,
    link: Link,
    attempts: u64,
    /// Number of consecutive failed attempts.
    vain: usize,
    last_failure: Option<Failure>,
    /// When it last left a monitor that runs but has no answer, as one without a quorum.
    left_silent_at: Option<Steady>,
    calls: Calls,
    maps: Maps,
}

impl Core for Session {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, out: &mut Vec<Effect>) {
        self.now = now.steady.max(self.now);
        self.dispatch(event, out);
        let now = self.now;
        if let Link::Connecting { attempt, deadline } = self.link
            && deadline <= now
        {
            out.push(Effect::Disconnect(attempt));
            let why = format!("no connection within {} ms", self.patience().as_millis());
            self.failed(Failure::Gone(why), out);
            // Otherwise the session would wait for each monitor of a dark room, one after the other.
            if let Some(addr) = self.within_reach.take().filter(|_| self.monitors.len() >= HASTY_MONITORS_MIN)
            {
                self.is_out_of_turn = true;
                self.connect_to(addr, out);
            }
        }
        if let Link::Up { attempt, return_at } = self.link {
            if self.calls.out_of_patience(attempt, now) {
                self.move_on(attempt, "a monitor is connected but does not answer".to_owned(), out);
            } else if return_at.is_some_and(|at| at <= now) {
                out.push(Effect::Disconnect(attempt));
                self.calls.disconnected();
                self.link = Link::Pausing { until: now };
            }
        }
        let connected_at = self.up().map(|_| now).or(self.left_silent_at);
        self.calls.expire(now, connected_at, &self.monitors, self.last_failure.as_ref(), out);
        self.calls.prepare(now, out);
        if let Link::Pausing { until } = self.link
            && until <= now
        {
            self.connect(out);
        }
        if let Some(attempt) = self.up() {
            self.calls.send(attempt, now, out);
        }
    }

    fn next_wakeup(&self) -> Option<Steady> {
        let link_at = match self.link {
            Link::Pausing { until } => (!self.monitors.is_empty()).then_some(until),
            Link::Connecting { deadline, .. } => Some(deadline),
            Link::Up { return_at, .. } => return_at,
        };
        [link_at, self.calls.wake_at(self.up())].into_iter().flatten().min()
    }
}

impl Session {
    /// Creates a session that connects at its first event. `seed` distributes processes over the monitors.
    pub fn new<A: Into<SocketAddrs>>(monitors: Vec<A>, seed: u64, now: Steady) -> Session {
        let monitors: Vec<SocketAddrs> = monitors.into_iter().map(Into::into).collect();
        let next = (seed % monitors.len().max(1) as u64) as usize;
        Session {
            now,
            configured: monitors.clone(),
            is_fixed: false,
            own: Vec::new(),
            monitors,
            next,
            tried: None,
            tried_at: now,
            within_reach: None,
            is_out_of_turn: false,
            link: Link::Pausing { until: now },
            attempts: 0,
            vain: 0,
            last_failure: None,
            left_silent_at: None,
            calls: Calls::default(),
            maps: Maps::default(),
        }
    }

    /// Sets whether the session keeps to its first addresses.
    #[must_use]
    pub fn with_fixed_monitors(self, is_fixed: bool) -> Session {
        Session { is_fixed, ..self }
    }

    /// Prefers a monitor at one of these addresses, which are those of this machine.
    #[must_use]
    pub fn with_own_addresses(self, own: Vec<IpAddr>) -> Session {
        Session { own, ..self }
    }

    fn dispatch(&mut self, event: Event, out: &mut Vec<Effect>) {
        match event {
            Event::Tick => {}
            Event::Connected(attempt) => {
                if self.is_connecting(attempt) {
                    self.link = Link::Up { attempt, return_at: self.return_after(RETURN_AFTER) };
                    self.maps.subscribe(true, out);
                }
            }
            Event::Lost(attempt, why) => {
                if self.is_connecting(attempt) || self.is_up(attempt) {
                    self.failed(Failure::Gone(why), out);
                }
            }
            Event::Busy(attempt, why) => {
                if self.is_connecting(attempt) {
                    self.left_silent_at = Some(self.now);
                    self.failed(Failure::Gone(why), out);
                }
            }
            Event::TurnedAway(attempt, why) => {
                if self.is_connecting(attempt) {
                    self.failed(Failure::TurnedAway(why), out);
                }
            }
            Event::Answer(attempt, MonAnswer { tag, answer }) => {
                if self.is_up(attempt) {
                    self.vain = 0;
                    if self.calls.take_answer(tag, answer, self.now, out).is_err() {
                        self.move_on(attempt, "a monitor is connected but hears no leader".to_owned(), out);
                    }
                }
            }
            Event::Publication(attempt, publication) => {
                if self.is_up(attempt) {
                    self.take_publication(attempt, publication, out);
                }
            }
            Event::Change(ticket, request, timeout) => self.calls.change(ticket, request, self.now, timeout),
            Event::Read(ticket, query, timeout) => self.calls.read(ticket, query, self.now, timeout),
            Event::Session(ticket, timeout) => self.calls.session(ticket, self.now, timeout),
            Event::GiveUp(ticket) => self.calls.give_up(ticket),
            Event::Unsendable(tag, why) => self.calls.unsendable(tag, why, out),
            Event::Tell(news) => {
                if self.up().is_some() {
                    out.push(Effect::Send(Sent::News(MonNews(news))));
                }
            }
            Event::Subscribe(wants) => {
                self.maps.set(wants, out);
                if self.up().is_some() {
                    self.maps.subscribe(false, out);
                }
            }
            Event::Delivered(epoch) => {
                if self.maps.delivered(epoch) && self.up().is_some() {
                    self.maps.subscribe(false, out);
                }
            }
            Event::Configured(addrs) => self.configured = addrs,
        }
    }

    fn take_publication(&mut self, attempt: Attempt, publication: Publication, out: &mut Vec<Effect>) {
        if publication == Publication::Refused {
            return self.move_on(attempt, "a monitor has too many subscribers".to_owned(), out);
        }
        self.vain = 0;
        match self.maps.take(publication, out) {
            Ok(Some(addrs)) => self.replace_monitors(addrs),
            Ok(None) => {}
            Err(MapsError::Gap) => self.move_on(attempt, "a map is missing".to_owned(), out),
            Err(MapsError::Replaced) => {
                self.move_on(attempt, "a monitor is one of those before `cairn mon rebuild`".to_owned(), out);
            }
        }
    }

    /// Replaces the addresses by those of a new monitor map.
    fn replace_monitors(&mut self, addrs: Vec<SocketAddrs>) {
        if !addrs.is_empty() && addrs != self.monitors && !self.is_fixed {
            self.next %= addrs.len();
            self.monitors = addrs;
            if let Link::Up { attempt, return_at: None } = self.link {
                // A monitor has come to this machine.
                self.link = Link::Up { attempt, return_at: self.return_after(Duration::ZERO) };
            }
        }
    }

    fn up(&self) -> Option<Attempt> {
        match self.link {
            Link::Up { attempt, .. } => Some(attempt),
            _ => None,
        }
    }

    fn is_up(&self, attempt: Attempt) -> bool {
        self.up() == Some(attempt)
    }

    fn is_connecting(&self, wanted: Attempt) -> bool {
        matches!(self.link, Link::Connecting { attempt, .. } if attempt == wanted)
    }

    /// The addresses to try: those of the map and, after a full round of failures, also those of the
    /// configuration.
    fn candidates(&self) -> Vec<SocketAddrs> {
        let mut candidates = self.monitors.clone();
        if self.vain >= self.monitors.len() {
            candidates.extend(self.configured.iter().filter(|addr| !self.monitors.contains(addr)));
        }
        candidates
    }

    fn is_own(&self, addr: &SocketAddrs) -> bool {
        addr.ips().all().any(|ip| self.own.contains(&ip))
    }

    /// The time `after` now, if this machine has a monitor and the session is with another one.
    fn return_after(&self, after: Duration) -> Option<Steady> {
        let is_away = !self.tried.is_some_and(|addr| self.is_own(&addr));
        (is_away && self.monitors.iter().any(|addr| self.is_own(addr))).then_some(self.now + after)
    }

    fn patience(&self) -> Duration {
        let count = self.monitors.len();
        if count >= HASTY_MONITORS_MIN && (1..count).contains(&self.vain) {
            HASTY_PATIENCE
        } else {
            CONNECT_PATIENCE
        }
    }

    fn connect(&mut self, out: &mut Vec<Effect>) {
        let candidates = self.candidates();
        let own = candidates.iter().position(|addr| self.is_own(addr));
        if self.vain == 0 && !candidates.get(self.next).is_some_and(|addr| self.is_own(addr)) {
            self.next = own.unwrap_or(self.next);
        }
        let Some(&addr) = candidates.get(self.next).or(candidates.first()) else { return };
        self.next = (candidates.iter().position(|at| *at == addr).unwrap_or(0) + 1) % candidates.len();
        self.is_out_of_turn = false;
        self.connect_to(addr, out);
    }

    fn connect_to(&mut self, addr: SocketAddrs, out: &mut Vec<Effect>) {
        (self.tried, self.tried_at, self.attempts) = (Some(addr), self.now, self.attempts + 1);
        let attempt = Attempt(self.attempts);
        self.link = Link::Connecting { attempt, deadline: self.now + self.patience() };
        out.push(Effect::Connect(attempt, addr));
    }

    /// Records a failed attempt or a lost connection. The next monitor follows immediately, or after a delay
    /// if all were tried.
    fn failed(&mut self, why: Failure, out: &mut Vec<Effect>) {
        self.last_failure = Some(why);
        self.calls.disconnected();
        if self.now < self.tried_at + HASTY_PATIENCE {
            self.within_reach = self.tried;
        }
        if std::mem::take(&mut self.is_out_of_turn) && self.vain > 0 {
            self.link = Link::Pausing { until: self.now };
            return;
        }
        self.vain += 1;
        let round = self.candidates().len().max(1);
        let pause = match self.vain {
            tried if !tried.is_multiple_of(round) => Duration::ZERO,
            tried => PAUSE_MIN * (1 << (tried / round - 1).min(10)),
        };
        if self.vain.is_multiple_of(round) {
            out.push(Effect::LookUp);
        }
        self.link = Link::Pausing { until: self.now + pause.min(PAUSE_MAX) };
    }

    fn move_on(&mut self, attempt: Attempt, why: String, out: &mut Vec<Effect>) {
        out.push(Effect::Disconnect(attempt));
        self.left_silent_at = Some(self.now);
        self.failed(Failure::Gone(why), out);
    }
}

#[cfg(test)]
mod tests;
