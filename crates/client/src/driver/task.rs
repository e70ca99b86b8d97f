//! The core with its connections, and the task that looks after it.

use super::budget::Budget;
use super::connections::Connections;
use super::{Answer, Handle, Input, Shared};
use crate::core::{ConnId, Effect, Event, Objecter, Submit};
use crate::io::{Ack, OpAnswer, OpError, WatchHandler};
use cairn_core::{Core, Now, Steady};
use cairn_mon_api::MapBatch;
use cairn_net::Endpoint;
use cairn_types::{Epoch, HostName};
use cairn_wire::Payload;
use cairn_wire::op::OpReply;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Function that requests maps. The argument is the current epoch, or 0 for a full map.
pub(crate) type AskMaps = Box<dyn Fn(Epoch) + Send>;

/// Starts a client on the current runtime. It stops when its handle is dropped.
pub(crate) fn start(
    endpoint: Arc<Endpoint>,
    client: u64,
    host: Option<HostName>,
    maps: mpsc::Receiver<MapBatch>,
    ask_maps: AskMaps,
) -> Handle {
    let shared = Shared::new();
    let driver = Driver {
        core: Objecter::new(client, host)
            .with_own_addresses(cairn_net::own_addresses())
            .with_certificate(endpoint.identity().name().clone(), endpoint.identity().key().hash),
        effects: Vec::new(),
        budget: Budget::default(),
        connections: Connections::new(endpoint, shared.clone()),
        shared: shared.clone(),
        ask_maps,
        watches: BTreeMap::new(),
        armed: None,
        stopped: false,
    };
    *shared.driver.lock() = Some(Box::new(driver));
    tokio::spawn(Task(shared.clone()).run(maps));
    Handle { shared }
}

/// The caller's side of a watch.
struct Watcher {
    handler: Arc<dyn WatchHandler>,
    /// Channel for the result of the first registration.
    ready: Option<oneshot::Sender<Result<(), OpError>>>,
}

/// The core, and what carries out its effects.
pub(super) struct Driver {
    core: Objecter<Answer>,
    /// Empty between two events. It keeps its memory.
    effects: Vec<Effect<Answer>>,
    budget: Budget,
    connections: Connections,
    shared: Arc<Shared>,
    ask_maps: AskMaps,
    watches: BTreeMap<u64, Watcher>,
    /// Time to which the task sets its timer.
    armed: Option<Steady>,
    stopped: bool,
}

impl Drop for Driver {
    /// Closes the inbox, so that no caller waits for ever.
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// Takes the inputs from the inbox, maps and the time to the core.
struct Task(Arc<Shared>);

impl Drop for Task {
    /// Ends the client, also when the runtime shuts down.
    fn drop(&mut self) {
        let driver = self.0.driver.lock().take();
        drop(driver);
    }
}

impl Task {
    async fn run(self, mut maps: mpsc::Receiver<MapBatch>) {
        let shared = &self.0;
        let mut inputs = Vec::new();
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let (mut set_to, mut maps_open) = (None, true);
        loop {
            let at = {
                let mut driver = shared.driver.lock();
                shared.take(&mut inputs);
                let (now, inputs) = (cairn_net::clock::now(), inputs.drain(..));
                Driver::run(&mut driver, |driver| inputs.for_each(|input| driver.take(now, input)));
                let Some(driver) = driver.as_mut() else { return };
                driver.armed = driver.core.next_wakeup();
                driver.armed
            };
            if let Some(at) = at.filter(|_| timer.is_elapsed() || set_to != at) {
                set_to = Some(at);
                timer.as_mut().reset(Instant::now() + cairn_net::clock::left(at));
            }
            let event = tokio::select! {
                () = shared.wake.notified() => continue,
                batch = maps.recv(), if maps_open => match batch {
                    Some(MapBatch { full, increments, .. }) => Event::Maps { full: full.map(Box::new), increments },
                    None => {
                        maps_open = false;
                        continue;
                    }
                },
                () = &mut timer, if at.is_some() => Objecter::tick(),
            };
            shared.push(Input::Event(event));
        }
    }
}

impl Driver {
    /// Handles inputs. The driver is dropped if the client stops, and if its core panics.
    #[inline(always)]
    pub(super) fn run(slot: &mut Option<Box<Driver>>, work: impl FnOnce(&mut Driver)) {
        let Some(mut driver) = slot.take() else { return };
        work(&mut driver);
        if driver.budget.has_waiting() {
            driver.submit_waiting();
        }
        // A timer that is too early costs one tick. To move it with each operation would cost more.
        if let Some(at) = driver.core.next_wakeup().filter(|at| driver.armed.is_none_or(|armed| *at < armed))
        {
            driver.armed = Some(at);
            driver.shared.wake.notify_one();
        }
        if !driver.stopped {
            *slot = Some(driver);
        }
    }

    #[inline(always)]
    pub(super) fn submit(&mut self, submit: Submit<Answer>) {
        if !self.budget.admits(submit.done.cost) {
            return self.budget.wait(submit);
        }
        match self.core.submit_now(cairn_net::clock::now(), submit, &mut self.effects) {
            Some((conn, frame)) => self.connections.send(conn, frame),
            None => self.carry_out(),
        }
    }

    #[inline(never)]
    fn submit_waiting(&mut self) {
        while let Some(submit) = self.budget.next() {
            self.handle(cairn_net::clock::now(), Event::Submit(submit));
        }
    }

    #[inline(always)]
    pub(super) fn reply(&mut self, conn: ConnId, reply: OpReply, data: Payload) {
        let Some(mut answer) = self.core.take_success(conn, &reply, &data) else {
            return self.handle(cairn_net::clock::now(), Event::Reply { conn, reply, data });
        };
        self.budget.give_back(answer.cost);
        answer.give(Ok(OpAnswer::of(reply, data)));
    }

    fn take(&mut self, now: Now, input: Input) {
        let event = match input {
            Input::Event(Event::Submit(submit)) if !self.budget.admits(submit.done.cost) => {
                return self.budget.wait(submit);
            }
            Input::Event(event) => {
                match event {
                    Event::Closed(conn) => self.connections.closed(conn),
                    Event::Stop => self.stopped = true,
                    _ => {}
                }
                event
            }
            Input::Connected(conn, connection) => {
                if !self.connections.connected(conn, connection) {
                    return;
                }
                Event::Connected(conn)
            }
            Input::Drained(conn) => return self.connections.drained(conn),
            Input::Watch { cookie, object, handler, ready } => {
                self.watches.insert(cookie, Watcher { handler, ready: Some(ready) });
                Event::Watch { cookie, object }
            }
            Input::Unwatch { cookie, answer } => {
                self.watches.remove(&cookie);
                Event::Unwatch { cookie, done: answer }
            }
        };
        self.handle(now, event);
    }

    #[inline(never)]
    fn handle(&mut self, now: Now, event: Event<Answer>) {
        self.core.handle(now, event, &mut self.effects);
        if let Some(error) = self.core.refusal() {
            self.shared.ended.send_if_modified(|ended| ended.replace(error.clone()) != Some(error));
        }
        self.carry_out();
    }

    #[inline(never)]
    fn carry_out(&mut self) {
        let Driver { core, effects, budget, connections, shared, ask_maps, watches, .. } = self;
        for effect in effects.drain(..) {
            match effect {
                Effect::Connect { conn, osd, addr } => connections.connect(conn, osd, addr),
                Effect::Disconnect(conn) => connections.disconnect(conn),
                Effect::Send(conn, frame) => connections.send(conn, frame),
                Effect::Done(mut answer, result) => {
                    budget.give_back(answer.cost);
                    answer.give(result);
                }
                Effect::Watching { cookie, result } => watching(watches, shared, cookie, result),
                Effect::Notified { id, notice } => {
                    let Some(watcher) = watches.get(&id.cookie) else { continue };
                    let shared = shared.clone();
                    let ack = Ack::new(move |reply| {
                        shared.push(Input::Event(Event::Acknowledge { notice: id, reply }));
                    });
                    watcher.handler.notified(notice, ack);
                }
                Effect::WatchRenewed(cookie) => {
                    if let Some(watcher) = watches.get(&cookie) {
                        watcher.handler.renewed();
                    }
                }
                Effect::WatchEnded(cookie, why) => {
                    if let Some(watcher) = watches.remove(&cookie) {
                        watcher.handler.ended(why);
                    }
                }
                Effect::NeedMap(wanted) => {
                    let have = core.map().map_or(Epoch(0), |map| map.epoch);
                    tracing::debug!(%wanted, %have, "an OSD has a newer map");
                    ask_maps(have);
                }
                Effect::NewMap(map) => {
                    shared.map.send_replace(Some(map));
                }
                Effect::BadMap(error) => {
                    tracing::warn!(%error, "invalid map from the monitors; requesting a full one");
                    ask_maps(Epoch(0));
                }
            }
        }
    }
}

fn watching(watches: &mut BTreeMap<u64, Watcher>, shared: &Shared, cookie: u64, result: Result<(), OpError>) {
    let Some(watcher) = watches.get_mut(&cookie) else { return };
    let stands = result.is_ok();
    let told = watcher.ready.take().is_some_and(|ready| ready.send(result).is_ok());
    if !stands {
        watches.remove(&cookie);
    } else if !told {
        // The caller has stopped waiting, so nobody would ever end the watch.
        shared.push(Input::Unwatch { cookie, answer: Answer::new(Waker::noop(), 0).0 });
    }
}
