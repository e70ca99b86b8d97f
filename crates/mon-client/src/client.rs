//! Client handle for a session with the monitors, and the task behind it. The task handles the connection and
//! the clock; the `core` module makes all decisions.

use super::core::{Attempt, Effect, Event, Outcome, Sent, Session, Ticket};
use super::{CallError, LookUp, Monitors, Update, Wants};
use cairn_core::Core;
use cairn_mon_api::{
    Answer, DaemonNews, Query, Reading, Reply, Request,
    message::{MonAnswer, MonPublication, ReadError, from_frame, kind_of, to_frame, to_frame_at},
};
use cairn_net::{ConnectError, Connection, Delivery, Endpoint, Expect, Receive, own_addresses, random_u64};
use cairn_types::EntityKind;
use cairn_wire::handshake::RefusalCode;
use cairn_wire::{Frame, GoodbyeReason, Kind, Lane, LaneSet, Message, MessageError};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;

/// Default timeout of a call, long enough for several elections. [`MonClient::with_timeout`] changes it.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Calls and notifications of one session that may be pending at the same time.
pub const MAX_PENDING: usize = 1024;

/// Received frames that may wait to be processed.
const INBOX_FRAMES: usize = 64;

/// A session with the monitors. Cheap to clone. It ends when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct MonClient {
    shared: Arc<Shared>,
    timeout: Duration,
}

#[derive(Debug)]
struct Shared {
    /// Limited by `room`, except for subscriptions and cancelled calls.
    commands: mpsc::UnboundedSender<Command>,
    room: Arc<Semaphore>,
    next_ticket: AtomicU64,
    endpoint: Arc<Endpoint>,
}

/// A command from a handle to the session's task.
#[derive(Debug)]
enum Command {
    Call(Ticket, Ask, Duration, oneshot::Sender<Outcome>, OwnedSemaphorePermit),
    GiveUp(Ticket),
    Tell(DaemonNews, OwnedSemaphorePermit),
    Subscribe(Wants),
}

#[derive(Debug)]
enum Ask {
    Change(Request),
    Read(Query),
    Session,
}

/// Cancels a call when it is dropped, for example because the caller's future was dropped.
struct Waiting<'a> {
    shared: &'a Shared,
    ticket: Ticket,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let _ = self.shared.commands.send(Command::GiveUp(self.ticket));
    }
}

impl MonClient {
    /// Connects to one of `monitors` and stays connected. If that monitor fails or does not answer, the
    /// session switches to another one. The monitor maps it receives replace the initial addresses until no
    /// monitor is reachable there. `updates` receives the data requested with [`MonClient::subscribe`]. Must
    /// be called inside a tokio runtime.
    pub fn start(
        endpoint: Arc<Endpoint>,
        monitors: impl Into<Monitors>,
        updates: mpsc::Sender<Update>,
    ) -> MonClient {
        let monitors = monitors.into();
        let (commands, inbox) = mpsc::unbounded_channel();
        let room = Arc::new(Semaphore::new(MAX_PENDING));
        tokio::spawn(Driver::new(endpoint.clone(), monitors).run(inbox, updates));
        let shared = Shared { commands, room, next_ticket: AtomicU64::new(0), endpoint };
        MonClient { shared: Arc::new(shared), timeout: CALL_TIMEOUT }
    }

    /// Returns a handle for the same session with another timeout for its calls. [`Duration::MAX`] means no
    /// timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> MonClient {
        MonClient { shared: self.shared.clone(), timeout }
    }

    /// Requests a change and waits until it is decided. The request is resent until it is answered, also to
    /// other monitors, and takes effect only once.
    pub async fn change(&self, request: Request) -> Result<Reply, CallError> {
        match self.ask(Ask::Change(request)).await? {
            Outcome::Changed(reply) => Ok(reply),
            other => Err(other.into_error()),
        }
    }

    /// Sends a query and returns its result.
    pub async fn read(&self, query: Query) -> Result<Reading, CallError> {
        match self.ask(Ask::Read(query)).await? {
            Outcome::Read(reading) => Ok(*reading),
            other => Err(other.into_error()),
        }
    }

    /// Returns this process's session number, which is unique for the lifetime of the cluster. It is
    /// requested only once.
    pub async fn session(&self) -> Result<u64, CallError> {
        match self.ask(Ask::Session).await? {
            Outcome::Session(client) => Ok(client),
            other => Err(other.into_error()),
        }
    }

    /// Sends a notification to the monitors. It is dropped while there is no connection, so repeat it for as
    /// long as it applies.
    pub fn tell(&self, news: DaemonNews) {
        if let Ok(permit) = self.shared.room.clone().try_acquire_owned() {
            // If the task has ended, the notification is dropped.
            let _ = self.shared.commands.send(Command::Tell(news, permit));
        }
    }

    /// Subscribes to maps and settings. Replaces the previous subscription.
    pub fn subscribe(&self, wants: Wants) {
        let _ = self.shared.commands.send(Command::Subscribe(wants));
    }

    /// The endpoint of the session's connections.
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.shared.endpoint
    }

    async fn ask(&self, ask: Ask) -> Result<Outcome, CallError> {
        let permit = self.shared.room.clone().try_acquire_owned();
        let permit = permit.map_err(|_| CallError::TooMany { most: MAX_PENDING })?;
        let ticket = Ticket(self.shared.next_ticket.fetch_add(1, Ordering::Relaxed));
        let (answer, answered) = oneshot::channel();
        let command = Command::Call(ticket, ask, self.timeout, answer, permit);
        self.shared.commands.send(command).map_err(|_| CallError::Closed)?;
        let waiting = Waiting { shared: &self.shared, ticket };
        let outcome = answered.await.map_err(|_| CallError::Closed)?;
        if !matches!(outcome, Outcome::Failed(_)) {
            // The call is complete, so there is nothing to cancel.
            std::mem::forget(waiting);
        }
        Ok(outcome)
    }
}

impl Outcome {
    fn into_error(self) -> CallError {
        match self {
            Outcome::Failed(error) => error,
            // The monitors answer a change with a reply and a query with a reading, so this does not happen.
            Outcome::Changed(_) | Outcome::Read(_) | Outcome::Session(_) => CallError::Closed,
        }
    }
}

type Connecting = Pin<Box<dyn Future<Output = (Attempt, Result<Connection, ConnectError>)> + Send>>;

/// The reason a frame cannot be processed.
#[derive(Debug, thiserror::Error)]
enum Unreadable {
    #[error("unexpected message from a monitor: {0}")]
    Kind(Kind),
    #[error(transparent)]
    Message(#[from] MessageError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// State of a session's task.
struct Driver {
    endpoint: Arc<Endpoint>,
    session: Session,
    connecting: Option<Connecting>,
    look_up: Option<LookUp>,
    looking: Option<JoinHandle<Option<Vec<SocketAddr>>>>,
    connection: Option<(Attempt, Connection)>,
    inbox: mpsc::Receiver<Delivery>,
    waiting: BTreeMap<Ticket, (oneshot::Sender<Outcome>, OwnedSemaphorePermit)>,
    /// Limited by the number of maps a monitor sends without an acknowledgement.
    undelivered: VecDeque<Update>,
}

impl Driver {
    fn new(endpoint: Arc<Endpoint>, monitors: Monitors) -> Driver {
        Driver {
            endpoint,
            look_up: monitors.look_up,
            looking: None,
            session: Session::new(monitors.addrs, random_u64(), cairn_net::clock::now().steady)
                .with_fixed_monitors(monitors.is_fixed)
                .with_own_addresses(own_addresses()),
            connecting: None,
            connection: None,
            inbox: mpsc::channel(1).1,
            waiting: BTreeMap::new(),
            undelivered: VecDeque::new(),
        }
    }

    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>, updates: mpsc::Sender<Update>) {
        loop {
            let event = tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.take_command(command),
                    None => break,
                },
                (attempt, result) = poll_connecting(&mut self.connecting) => {
                    self.connecting = None;
                    match result {
                        Ok(connection) => {
                            self.connection = Some((attempt, connection));
                            Event::Connected(attempt)
                        }
                        Err(error) if error.is_refusal() => Event::TurnedAway(attempt, error.to_string()),
                        Err(ConnectError::Denied { refusal, .. }) if refusal.code == RefusalCode::BUSY => {
                            Event::Busy(attempt, refusal.text)
                        }
                        Err(error) => Event::Lost(attempt, error.to_string()),
                    }
                }
                found = poll_looking(&mut self.looking) => {
                    self.looking = None;
                    let Some(addrs) = found else { continue };
                    Event::Configured(addrs.into_iter().map(Into::into).collect())
                }
                Some(delivery) = self.inbox.recv() => match self.take_delivery(delivery) {
                    Some(event) => event,
                    None => continue,
                },
                permit = updates.reserve(), if !self.undelivered.is_empty() => {
                    let Some(update) = self.undelivered.pop_front() else { continue };
                    let epoch = match &update {
                        Update::OsdMaps(batch) => batch.last(),
                        _ => None,
                    };
                    if let Ok(permit) = permit {
                        permit.send(update);
                    }
                    // If the receiver was dropped, the maps count as delivered, so that the session
                    // continues.
                    Event::Delivered(epoch.unwrap_or_default())
                }
                () = cairn_net::clock::sleep_until(self.session.next_wakeup()) => Event::Tick,
            };
            self.handle(event);
        }
        if let Some((_, connection)) = self.connection {
            connection.close(GoodbyeReason::Done);
        }
    }

    fn take_command(&mut self, command: Command) -> Event {
        match command {
            Command::Call(ticket, ask, timeout, answer, permit) => {
                self.waiting.insert(ticket, (answer, permit));
                match ask {
                    Ask::Change(request) => Event::Change(ticket, request, timeout),
                    Ask::Read(query) => Event::Read(ticket, query, timeout),
                    Ask::Session => Event::Session(ticket, timeout),
                }
            }
            Command::GiveUp(ticket) => {
                self.waiting.remove(&ticket);
                Event::GiveUp(ticket)
            }
            Command::Tell(news, _permit) => Event::Tell(news),
            Command::Subscribe(wants) => Event::Subscribe(wants),
        }
    }

    fn take_delivery(&mut self, delivery: Delivery) -> Option<Event> {
        let (attempt, own) = self.connection.as_ref()?;
        let attempt = *attempt;
        match delivery {
            Delivery::Frame { connection, frame, .. } if connection.same(own) => {
                match read_frame(attempt, &frame) {
                    Ok(event) => Some(event),
                    Err(error) => {
                        tracing::warn!(monitor = %own.peer().name, %error, "invalid message from a monitor");
                        own.abort();
                        None
                    }
                }
            }
            Delivery::Closed { connection, reason } if connection.same(own) => {
                let why = format!("the connection to {} ended: {reason}", own.peer().name);
                self.connection = None;
                Some(Event::Lost(attempt, why))
            }
            _ => None,
        }
    }

    fn handle(&mut self, event: Event) {
        let (mut events, mut effects) = (VecDeque::from([event]), Vec::new());
        while let Some(event) = events.pop_front() {
            self.session.handle(cairn_net::clock::now(), event, &mut effects);
            for effect in effects.drain(..) {
                events.extend(self.carry_out(effect));
            }
        }
    }

    /// Carries out an effect of the session core. Returns an event if it fails.
    fn carry_out(&mut self, effect: Effect) -> Option<Event> {
        match effect {
            Effect::LookUp if self.looking.is_some() => {}
            Effect::LookUp => {
                let look_up = self.look_up.clone();
                self.looking = look_up.map(|look_up| tokio::task::spawn_blocking(move || look_up()));
            }
            Effect::Update(update) => {
                if matches!(update, Update::Lease(_)) {
                    // Only the newest one counts.
                    self.undelivered.retain(|update| !matches!(update, Update::Lease(_)));
                }
                self.undelivered.push_back(update);
            }
            Effect::Finished(ticket, outcome) => {
                if let Some((answer, _permit)) = self.waiting.remove(&ticket) {
                    // The caller may have stopped waiting.
                    let _ = answer.send(outcome);
                }
            }
            Effect::Disconnect(attempt) => {
                self.connecting = None;
                if let Some((_, connection)) = self.connection.take_if(|(known, _)| *known == attempt) {
                    connection.close(GoodbyeReason::Done);
                }
            }
            Effect::Connect(attempt, addr) => {
                let (sender, inbox) = mpsc::channel(INBOX_FRAMES);
                self.inbox = inbox;
                let endpoint = self.endpoint.clone();
                self.connecting = Some(Box::pin(async move {
                    let expect = Expect::Kind(EntityKind::Mon);
                    let receive = Receive::Channel(sender);
                    (attempt, endpoint.connect(addr, &expect, LaneSet::CONTROL, receive).await)
                }));
            }
            Effect::Send(message) => return self.send(&message),
        }
        None
    }

    fn send(&self, message: &Sent) -> Option<Event> {
        let (attempt, connection) = self.connection.as_ref()?;
        let level = connection.build().level;
        let (frame, tag) = match message {
            // Without some of its fields, a request would mean something else.
            Sent::Call(call) => (to_frame(call), Some(call.tag)),
            Sent::News(news) => (to_frame_at(level, news), None),
            Sent::Subscribe(subscribe) => (to_frame_at(level, subscribe), None),
        };
        match (frame, tag) {
            (Ok(frame), Some(tag)) if frame.level() > level => {
                let answer = Answer::too_new_for(&connection.peer().name, connection.build());
                Some(Event::Answer(*attempt, MonAnswer { tag, answer }))
            }
            (Ok(frame), _) => {
                if let Err(error) = connection.try_send(Lane::Control, frame) {
                    // The end of the connection is reported through the inbox.
                    tracing::debug!(%error, "the send queue of a monitor is full");
                    connection.abort();
                }
                None
            }
            (Err(error), Some(tag)) => Some(Event::Unsendable(tag, error.to_string())),
            (Err(error), None) => {
                tracing::warn!(%error, "cannot encode a notification for the monitors");
                None
            }
        }
    }
}

fn read_frame(attempt: Attempt, frame: &Frame) -> Result<Event, Unreadable> {
    match kind_of(frame)? {
        MonAnswer::KIND => Ok(Event::Answer(attempt, from_frame(frame)?)),
        MonPublication::KIND => Ok(Event::Publication(attempt, from_frame::<MonPublication>(frame)?.0)),
        other => Err(Unreadable::Kind(other)),
    }
}

async fn poll_looking(looking: &mut Option<JoinHandle<Option<Vec<SocketAddr>>>>) -> Option<Vec<SocketAddr>> {
    match looking {
        // A lookup that panics has found nothing.
        Some(looking) => looking.await.ok().flatten(),
        None => std::future::pending().await,
    }
}

async fn poll_connecting(connecting: &mut Option<Connecting>) -> (Attempt, Result<Connection, ConnectError>) {
    match connecting {
        Some(connecting) => connecting.await,
        None => std::future::pending().await,
    }
}
