//! Clients of images: the project's image code, run in virtual time over the simulated client.
//!
//! | what | where |
//! |---|---|
//! | requests of the image code, and the answers | here |
//! | the pool as the image code sees it | `io` |
//! | futures | `tasks` |
//! | operations on images, and their expected results | `work` |
//! | operations on snapshots and clones | `versions` |
//! | an image as a LUN of iSCSI | `lun` |
//! | operations on objects, as the checker knows them | `touch` |

mod io;
mod lun;
mod tasks;
mod touch;
mod versions;
mod work;

use super::client::{Asked, ClientProc};
use super::{Ev, World};
use crate::canary::Canary;
use crate::plan::Proc;
use cairn_client::core::{Effect, Event, Submit};
use cairn_client::{Ack, At, OpAnswer, OpError, WatchHandler};
use cairn_crush::placement::object_hash;
use cairn_mon_api::{ClusterCommand, Query, Reading, Reply, Request};
use cairn_mon_client::{
    CALL_TIMEOUT, CallError,
    core::{Event as SessionEvent, Outcome, Ticket},
};
use cairn_types::{Epoch, Fenced, ObjectId, PoolId, SnapId};
use cairn_wire::Payload;
use cairn_wire::op::{Op, OpFlags};
use io::{Answer, Ask, SimIo};
use std::collections::BTreeMap;
use std::sync::Arc;
use tasks::{Slot, Tasks};
use touch::Touch;
use work::Using;

/// A watch of the image code; `ready` is set until it is established.
struct Watcher {
    handler: Arc<dyn WatchHandler>,
    ready: Option<Slot<Result<(), OpError>>>,
}

/// An operation of the image code that is in flight.
pub(super) struct ImageOp {
    to: Answer,
    touch: Touch,
}

impl std::fmt::Debug for ImageOp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.touch.fmt(f)
    }
}

/// A call to the monitors that is in flight.
enum Call {
    /// Fences a session.
    Block(Slot<Result<Epoch, OpError>>),
    /// Fetches the newest map.
    Map(Slot<Result<Epoch, OpError>>),
    /// Assigns the number of a snapshot, or removes one.
    Snap(Slot<Result<SnapId, OpError>>),
}

/// The image code in one incarnation of a client.
pub(super) struct ImageUser {
    io: SimIo,
    tasks: Tasks,
    watchers: BTreeMap<u64, Watcher>,
    calls: BTreeMap<Ticket, Call>,
    sleeps: BTreeMap<u64, Slot<()>>,
    last_sleep: u64,
    /// The version of each header that this client's latest lock acquisition created.
    holders: BTreeMap<String, u64>,
    /// Whether a run of the tasks is scheduled.
    woken: bool,
    using: Using,
}

impl ImageUser {
    pub fn new(client: u64, pool: PoolId) -> ImageUser {
        ImageUser {
            io: SimIo::new(client, pool),
            tasks: Tasks::default(),
            watchers: BTreeMap::new(),
            calls: BTreeMap::new(),
            sleeps: BTreeMap::new(),
            last_sleep: 0,
            holders: BTreeMap::new(),
            woken: false,
            using: Using::default(),
        }
    }
}

fn object_id(pool: PoolId, name: &str) -> ObjectId {
    ObjectId {
        pool,
        hash: object_hash("", "", name),
        namespace: String::new(),
        key: String::new(),
        name: name.to_owned(),
        snap: SnapId::HEAD,
    }
}

impl World {
    fn image_user(&mut self, n: u16) -> Option<&mut ImageUser> {
        self.clients.get_mut(&n)?.images.as_deref_mut()
    }

    /// Schedules a run of a client's tasks, since an event may have woken some.
    fn wake_images(&mut self, n: u16) {
        let (now, Some(life)) = (self.now(), self.life(Proc::Client(n))) else { return };
        let Some(user) = self.image_user(n) else { return };
        if !user.woken {
            user.woken = true;
            self.line.at(now, Ev::ImageRun { client: n, life });
        }
    }

    pub(super) fn image_run(&mut self, n: u16, life: u64) {
        if !self.lives(Proc::Client(n), life) {
            return;
        }
        let now = cairn_core::Steady(self.steady_us(Proc::Client(n)));
        let level = self.clients.get(&n).and_then(ClientProc::level).unwrap_or(self.shape.level);
        let Some(user) = self.image_user(n) else { return };
        user.woken = false;
        *tasks::lock(&user.io.0.level) = level;
        *tasks::lock(&user.io.0.now) = now;
        let ran = user.tasks.run();
        while let Some(ask) = self.image_user(n).and_then(|user| user.io.0.take()) {
            self.image_ask(n, ask);
        }
        self.image_outcomes(n);
        if ran || self.image_user(n).is_some_and(|user| user.tasks.is_ready()) {
            self.wake_images(n);
        }
    }

    fn image_ask(&mut self, n: u16, ask: Ask) {
        let who = Proc::Client(n);
        let Some(pool) = self.pool else { return };
        match ask {
            Ask::Operate { object, at, ops, data, flags, to } => {
                self.image_operate(n, &object, at, ops, data, flags, to)
            }
            Ask::Watch { cookie, object, handler, to } => {
                let Some(user) = self.image_user(n) else { return };
                user.watchers.insert(cookie, Watcher { handler, ready: Some(to) });
                self.tell_client(n, Event::Watch { cookie, object: object_id(pool, &object) });
            }
            Ask::Unwatch { cookie, to } => {
                let now = self.now();
                let Some(client) = self.clients.get_mut(&n) else { return };
                if let Some(user) = &mut client.images {
                    user.watchers.remove(&cookie);
                }
                let asked = Asked::Image(ImageOp { to, touch: Touch::None });
                let done = client.asked_now(asked, now);
                self.tell_client(n, Event::Unwatch { cookie, done });
            }
            Ask::Acknowledge { notice, reply } => self.tell_client(n, Event::Acknowledge { notice, reply }),
            Ask::Block { session, for_ms, to } => {
                if self.canary == Some(Canary::TakeLockWithoutBlocklist) {
                    to.put(Ok(Epoch(0)));
                    return self.wake_images(n);
                }
                let command = ClusterCommand::Block { who: Fenced::Session(session), addr: None, for_ms };
                let request = Request::Cluster(command);
                let Some(ticket) = self.image_call(n, Call::Block(to)) else { return };
                self.tell_session(who, SessionEvent::Change(ticket, request, CALL_TIMEOUT));
            }
            Ask::CatchUp { epoch, to } => {
                let have = self.clients.get(&n).map_or(Epoch(0), |client| client.epoch());
                if have >= epoch || self.canary == Some(Canary::TakeLockWithOldMap) {
                    to.put(Ok(have));
                    return self.wake_images(n);
                }
                // The monitors' newest map is at least as new as the requested epoch.
                let Some(ticket) = self.image_call(n, Call::Map(to)) else { return };
                self.tell_session(who, SessionEvent::Read(ticket, Query::OsdMap(None), CALL_TIMEOUT));
            }
            Ask::Snap { command, to } => {
                let Some(ticket) = self.image_call(n, Call::Snap(to)) else { return };
                self.tell_session(who, SessionEvent::Change(ticket, Request::Pool(command), CALL_TIMEOUT));
            }
            Ask::Sleep { for_us, to } => {
                let at = self.when_steady(who, self.steady_us(who) + for_us);
                let Some(life) = self.life(who) else { return };
                let Some(user) = self.image_user(n) else { return };
                user.last_sleep += 1;
                let sleep = user.last_sleep;
                user.sleeps.insert(sleep, to);
                self.line.at(at, Ev::ImageAlarm { client: n, life, sleep });
            }
            Ask::Spawn(work) => {
                let Some(user) = self.image_user(n) else { return };
                user.tasks.spawn(work);
                self.wake_images(n);
            }
        }
    }

    #[allow(clippy::too_many_arguments, reason = "the parts of a request")]
    fn image_operate(
        &mut self,
        n: u16,
        object: &str,
        at: At,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
        to: Answer,
    ) {
        let (now, Some(pool)) = (self.now(), self.pool) else { return };
        let touch = self.image_touch(n, object, &ops, &data);
        let Some(client) = self.clients.get_mut(&n) else { return };
        let done = client.asked_now(Asked::Image(ImageOp { to, touch }), now);
        let (snap, snaps) = at.parts();
        let object = ObjectId { snap, ..object_id(pool, object) };
        self.tell_client(n, Event::Submit(Submit { object, snaps, ops, data, flags, timeout: None, done }));
    }

    /// Hands an answer to the image code.
    pub(super) fn image_answer(&mut self, n: u16, op: ImageOp, result: Result<OpAnswer, OpError>) {
        self.image_touched(n, op.touch, &result);
        op.to.put(result);
        self.wake_images(n);
    }

    /// Handles an effect of the client core that concerns watches or notifications.
    pub(super) fn image_effect(&mut self, n: u16, effect: Effect<u64>) {
        let Some(user) = self.image_user(n) else { return };
        match effect {
            Effect::Watching { cookie, result } => {
                let Some(watcher) = user.watchers.get_mut(&cookie) else { return };
                let stands = result.is_ok();
                if let Some(ready) = watcher.ready.take() {
                    ready.put(result);
                }
                if !stands {
                    user.watchers.remove(&cookie);
                }
            }
            Effect::Notified { id, notice } => {
                let Some(watcher) = user.watchers.get(&id.cookie) else { return };
                let desk = user.io.0.clone();
                let ack = Ack::new(move |reply| desk.put(Ask::Acknowledge { notice: id, reply }));
                watcher.handler.notified(notice, ack);
            }
            Effect::WatchRenewed(cookie) => {
                if let Some(watcher) = user.watchers.get(&cookie) {
                    watcher.handler.renewed();
                }
            }
            Effect::WatchEnded(cookie, why) => {
                if let Some(watcher) = user.watchers.remove(&cookie) {
                    watcher.handler.ended(why);
                }
            }
            _ => {}
        }
        self.wake_images(n);
    }

    pub(super) fn image_alarm(&mut self, n: u16, life: u64, sleep: u64) {
        if !self.lives(Proc::Client(n), life) {
            return;
        }
        if let Some(to) = self.image_user(n).and_then(|user| user.sleeps.remove(&sleep)) {
            to.put(());
            self.wake_images(n);
        }
    }

    fn image_call(&mut self, n: u16, call: Call) -> Option<Ticket> {
        let client = self.clients.get_mut(&n)?;
        let ticket = client.next_ticket();
        client.images.as_deref_mut()?.calls.insert(ticket, call);
        Some(ticket)
    }

    /// Handles the monitors' answer to a call of the image code, as the client does over a real session.
    /// False if the answer belongs to no such call.
    pub(super) fn image_monitors_said(&mut self, n: u16, ticket: Ticket, outcome: &Outcome) -> bool {
        let Some(call) = self.image_user(n).and_then(|user| user.calls.remove(&ticket)) else { return false };
        match (call, outcome) {
            // The call ends only when the client uses a map that has the entry.
            (Call::Block(to), Outcome::Changed(_)) => {
                if let Some(ticket) = self.image_call(n, Call::Map(to)) {
                    let query = Query::OsdMap(None);
                    self.tell_session(Proc::Client(n), SessionEvent::Read(ticket, query, CALL_TIMEOUT));
                }
            }
            (Call::Map(to), Outcome::Read(reading)) => {
                let Reading::OsdMap(map) = &**reading else { return true };
                let epoch = map.epoch;
                let full = Some(Box::new(map.clone()));
                self.tell_client(n, Event::Maps { full, increments: Vec::new() });
                to.put(Ok(epoch));
            }
            (Call::Snap(to), Outcome::Changed(reply)) => to.put(Ok(match reply {
                Reply::Snap { snap } => *snap,
                _ => SnapId::HEAD,
            })),
            (Call::Block(to) | Call::Map(to), outcome) => to.put(Err(why(outcome))),
            (Call::Snap(to), outcome) => to.put(Err(why(outcome))),
        }
        self.wake_images(n);
        true
    }
}

fn why(outcome: &Outcome) -> OpError {
    match outcome {
        Outcome::Failed(error) => error.clone().into(),
        _ => CallError::Closed.into(),
    }
}
