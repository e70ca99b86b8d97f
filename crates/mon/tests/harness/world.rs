//! Simulated hosts, network, disks and time.

use super::{Checker, Client, addr, genesis};
use cairn_core::Core;
use cairn_core::kit::Rng;
use cairn_core::kit::timeline::Timeline;
use cairn_mon::monitor::{
    Checkpoint, Effect, Event, MAX_UNACKNOWLEDGED_EPOCHS, Monitor, Notice, Now, PeerMessage, Save, Setup,
    Subscriber, Subscription, WriteBatch,
};
use cairn_mon::service::ClusterState;
use cairn_mon_api::message::{MonSubscribe, level_of};
use cairn_mon_api::{Answer, Call, CallTag, DaemonNews, MonCommand, Need, Publication, Request};
use cairn_paxos::{DurableState, Message, MonId, Record, Steady, Timing};
use cairn_types::{Epoch, Level, MonMap, OsdMap, SocketAddrs, Timestamp};
use cairn_wire::fuzzing::garble;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub const MS: u64 = 1000;

/// Time a client waits for one monitor, in microseconds.
const PATIENCE_US: u64 = 3_000 * MS;

/// Checks whether a message contains values that were or may be decided. Only the sender can vouch for them,
/// so the simulation must not alter them.
pub fn carries_values(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Log(Message::Accept { entries, .. }) => !entries.is_empty(),
        PeerMessage::Log(message) => matches!(
            message,
            Message::Promise { .. }
                | Message::Learn { .. }
                | Message::SnapshotChunk { .. }
                | Message::Forward { .. }
        ),
        _ => false,
    }
}

/// Faults and delays of the network and the disks.
#[derive(Clone, Copy, Default)]
pub struct Weather {
    pub loss_permille: u64,
    pub dup_permille: u64,
    /// Messages per thousand that take up to `slow_us` instead of a millisecond or two.
    pub slow_permille: u64,
    pub slow_us: u64,
    pub flush_us: u64,
}

#[allow(clippy::large_enum_variant, reason = "most events are messages")]
enum What {
    Deliver { from: MonId, to: MonId, message: PeerMessage },
    Timer { mon: MonId, generation: u64 },
    Flushed { mon: MonId, start: u64 },
    Client { client: usize },
    Subscribe { mon: MonId, start: u64, subscriber: Subscriber, need: Need, have: Epoch },
}

/// Work of the disk that is not durable yet.
#[derive(Default)]
struct Unflushed {
    batch: WriteBatch,
    save: Option<Save>,
}

impl Unflushed {
    /// Returns the event for the end of the work.
    fn event(&self) -> Event {
        match &self.save {
            Some(save) => Event::Saved { slot: save.slot },
            None => Event::Persisted { batch: self.batch.number },
        }
    }
}

/// A simulated subscriber. Every host has one of each kind.
#[derive(Default)]
struct Follower {
    map: Option<OsdMap>,
    said: Epoch,
    /// Time at which its last acknowledgement arrives. A connection keeps them in order.
    arrives_us: u64,
}

pub struct Host {
    pub monitor: Option<Monitor>,
    disk: DurableState,
    disk_checkpoint: Option<Checkpoint>,
    made_from: MonMap,
    unflushed: VecDeque<Unflushed>,
    flush_done_at: u64,
    start: u64,
    offset_us: u64,
    generation: u64,
    timer: Option<Steady>,
    /// State version that was last checked.
    seen: Option<u64>,
    followers: BTreeMap<Subscriber, Follower>,
    pub retired: bool,
    /// Level of the installed program, in a world of several releases.
    pub level: Option<Level>,
    /// Address on which the monitor listens, if that of the map may be wrong.
    pub listen: Option<SocketAddrs>,
    /// Addresses at which other monitors are looked for, if not at those of the map.
    dialed: BTreeMap<MonId, SocketAddrs>,
}

impl Host {
    /// Returns the events for disk writes that are not complete yet.
    pub fn unflushed_events(&self) -> impl Iterator<Item = Event> {
        self.unflushed.iter().map(Unflushed::event)
    }

    /// The address at which this host looks for a monitor.
    fn looks_for(&self, mon: MonId) -> Option<SocketAddrs> {
        let map = self.monitor.as_ref()?.mon_map();
        let known = map.peers().find(|(_, known)| known.id == mon)?.1.addrs[0].socket;
        Some(self.dialed.get(&mon).copied().unwrap_or(known))
    }

    pub fn now(&self, now_us: u64) -> Now {
        // The wall clocks of hosts differ. Nothing may depend on them.
        let wall = Timestamp(1_700_000_000_000 + self.offset_us / 50_000 + now_us / MS);
        Now { wall, steady: Steady(self.offset_us + now_us) }
    }
}

pub struct World {
    pub rng: Rng,
    pub now_us: u64,
    line: Timeline<What>,
    pub hosts: BTreeMap<MonId, Host>,
    pub cut: BTreeSet<(MonId, MonId)>,
    pub weather: Weather,
    /// Added to the delay of every message.
    pub latency_us: u64,
    pub check: Checker,
    pub clients: Vec<Client>,
    /// For each tag: the client that made the call (`None` for the test itself) and the monitor it was sent
    /// to.
    tags: BTreeMap<u64, (Option<usize>, MonId)>,
    next_tag: u64,
    /// Answers to calls made by the test itself.
    pub answers: BTreeMap<u64, Answer>,
    pub digest: u64,
    pub steps: u64,
    /// Number of full states installed on any host.
    pub installs: u64,
    /// Number of batches and states handed to any disk.
    pub writes: u64,
    /// Alters some of the messages between monitors.
    pub liar: Option<Rng>,
    pub lies: u64,
    /// Receives every message before it is delivered to a monitor.
    pub listener: Option<Listener>,
    /// The highest level that any monitor has written.
    pub written: Level,
}

/// A callback with the receiving host, the time, the sender and the message.
pub type Listener = Box<dyn FnMut(&Host, u64, MonId, &PeerMessage)>;

impl World {
    fn empty(seed: u64) -> Self {
        World {
            rng: Rng::new(seed),
            now_us: 0,
            line: Timeline::default(),
            hosts: BTreeMap::new(),
            cut: BTreeSet::new(),
            weather: Weather::default(),
            latency_us: 0,
            check: Checker::default(),
            clients: Vec::new(),
            tags: BTreeMap::new(),
            next_tag: 1,
            answers: BTreeMap::new(),
            digest: 0,
            steps: 0,
            installs: 0,
            writes: 0,
            liar: None,
            lies: 0,
            listener: None,
            written: Level::FIRST,
        }
    }

    /// A cluster of the level `stored`, whose three monitors run programs with these levels.
    pub fn of_releases(seed: u64, stored: Level, levels: [Level; 3]) -> Self {
        let (mut world, state) = (World::empty(seed), ClusterState::at_level(genesis(3), stored));
        for (n, level) in (0..).zip(levels) {
            world.add_host(
                Setup::with_state(MonId(n), 0, Timing::default(), &state).expect("sound"),
                Some(level),
            );
        }
        world
    }

    pub fn new(seed: u64, count: u16) -> Self {
        let mut world = World::empty(seed);
        for n in 0..count {
            let setup =
                Setup::founding(MonId(n.into()), 0, Timing::default(), genesis(count)).expect("sound");
            world.add_host(setup, None);
        }
        world
    }

    /// Adds a host with a monitor that joins under this number. It is created from the newest monitor map.
    pub fn add_joining(&mut self, id: MonId) {
        let maps = self.hosts.values().filter_map(|host| Some(host.monitor.as_ref()?.mon_map()));
        let map = maps.max_by_key(|map| map.epoch).expect("a monitor").clone();
        self.add_host(Setup::joining(id, 0, Timing::default(), map), None);
    }

    fn add_host(&mut self, setup: Setup, level: Option<Level>) {
        let host = Host {
            monitor: None,
            disk: setup.log,
            disk_checkpoint: setup.checkpoint,
            made_from: setup.mon_map,
            unflushed: VecDeque::new(),
            flush_done_at: 0,
            start: 0,
            offset_us: self.rng.below(1_000_000_000),
            generation: 0,
            timer: None,
            seen: None,
            followers: BTreeMap::new(),
            retired: false,
            level,
            listen: None,
            dialed: BTreeMap::new(),
        };
        self.hosts.insert(setup.id, host);
        self.start(setup.id);
    }

    fn host(&mut self, id: MonId) -> &mut Host {
        self.hosts.get_mut(&id).expect("a host")
    }

    pub fn start(&mut self, id: MonId) {
        let (incarnation, now_us) = (self.rng.next(), self.now_us);
        let host = self.host(id);
        if host.monitor.is_some() || host.retired {
            return;
        }
        host.start += 1;
        host.timer = None;
        host.seen = None;
        let (log, checkpoint) = (host.disk.clone(), host.disk_checkpoint.clone());
        let mon_map = host.made_from.clone();
        let setup = Setup {
            id,
            incarnation,
            timing: Timing::default(),
            log,
            checkpoint,
            mon_map,
            listen: host.listen,
        };
        let monitor = Monitor::start(setup, host.now(now_us)).expect("what the monitor wrote, it can read");
        host.monitor = Some(monitor);
        host.followers.clear();
        self.handle(id, Event::Tick);
        self.introduce(id);
        for (n, need) in [(1, Need::EveryEpoch), (2, Need::Newest)] {
            self.host(id).followers.insert(Subscriber(n), Follower::default());
            self.subscribe(id, Subscriber(n), need, Epoch(0));
        }
    }

    fn subscribe(&mut self, id: MonId, subscriber: Subscriber, need: Need, have: Epoch) {
        let wants = Subscription {
            who: "osd.0".parse().expect("a name"),
            maps: MonSubscribe {
                osd_map: Some((have, need)),
                mon_map: Some(Epoch(0)),
                ..MonSubscribe::default()
            },
        };
        self.handle(id, Event::Subscribe { subscriber, wants });
    }

    /// Simulates a power failure. Some of the oldest unflushed batches may have reached the disk.
    pub fn crash(&mut self, id: MonId) {
        self.take_leave(id);
        let keep = self.rng.next();
        let host = self.host(id);
        if host.monitor.take().is_none() {
            return;
        }
        let kept = keep % (host.unflushed.len() as u64 + 1);
        let batches: Vec<Unflushed> = host.unflushed.drain(..).take(kept as usize).collect();
        for work in &batches {
            Self::reach_disk(host, work);
        }
    }

    fn reach_disk(host: &mut Host, Unflushed { batch, save }: &Unflushed) {
        for record in &batch.records {
            host.disk.absorb(record);
        }
        let saved = save.as_ref().map(Save::encode);
        if let Some(checkpoint) = saved.or(batch.checkpoint.clone()) {
            host.disk_checkpoint = Some(checkpoint);
        }
    }

    pub fn isolate(&mut self, id: MonId) {
        let others: Vec<MonId> = self.hosts.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            self.cut.insert((id, other));
            self.cut.insert((other, id));
        }
    }

    /// Makes a call for the test itself and returns its tag.
    pub fn call(&mut self, at: MonId, call: Call) -> u64 {
        self.call_for(None, at, call)
    }

    fn call_for(&mut self, client: Option<usize>, at: MonId, call: Call) -> u64 {
        let tag = self.next_tag;
        self.next_tag += 1;
        // Clients do not send what a monitor cannot read.
        if level_of(&call) > self.level_of_program(at) {
            return tag;
        }
        self.tags.insert(tag, (client, at));
        self.handle(at, Event::Call { tag: CallTag(tag), call });
        tag
    }

    pub fn news(&mut self, at: MonId, news: DaemonNews) {
        self.handle(at, Event::News(news));
    }

    /// Lets a client act after a delay.
    pub fn wake_client(&mut self, client: usize, after_us: u64) {
        self.schedule(self.now_us + after_us, What::Client { client });
    }

    fn run_client(&mut self, n: usize) {
        let read = self.rng.permille(300);
        let acknowledged = self.check.acknowledged;
        let now_us = self.now_us;
        let client = &mut self.clients[n];
        if client.waiting.is_none() && client.begin(read && !client.done(), acknowledged).is_none() {
            return;
        }
        if client.waiting.as_ref().is_some_and(|waiting| waiting.give_up_at_us > now_us) {
            return;
        }
        let ids: Vec<MonId> = self.hosts.keys().copied().collect();
        let at = ids[self.rng.below(ids.len() as u64) as usize];
        if self.hosts[&at].monitor.is_none() {
            // The connection is refused.
            return self.wake_client(n, 5 * MS);
        }
        let Some(call) = self.clients[n].again() else { return };
        let tag = self.next_tag;
        if let Some(waiting) = &mut self.clients[n].waiting {
            waiting.tag = tag;
            waiting.give_up_at_us = now_us + PATIENCE_US;
        }
        self.wake_client(n, PATIENCE_US);
        self.call_for(Some(n), at, call);
    }

    pub fn handle(&mut self, id: MonId, event: Event) {
        let now_us = self.now_us;
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let now = host.now(now_us);
        let Some(monitor) = &mut host.monitor else { return };
        let mut effects = Vec::new();
        monitor.handle(now, event, &mut effects);
        self.carry_out(id, effects);
    }

    fn carry_out(&mut self, id: MonId, effects: Vec<Effect>) {
        let host = self.hosts.get_mut(&id).expect("a host");
        if let Some(state) = host.monitor.as_ref().and_then(Monitor::state)
            && host.seen != Some(state.version())
        {
            host.seen = Some(state.version());
            self.check.state(id.0, state);
        }
        for effect in effects {
            match effect {
                Effect::Send(to, message) => self.send(id, to, message),
                Effect::Write(batch) => {
                    let installs = |record: &&Record| matches!(record, Record::Install { .. });
                    self.installs += batch.records.iter().filter(installs).count() as u64;
                    self.write(id, Unflushed { batch, save: None });
                }
                Effect::Save(save) => self.write(id, Unflushed { save: Some(*save), ..Unflushed::default() }),
                Effect::Answer(tag, answer) => self.answered(tag.0, answer),
                Effect::Publish(subscriber, publication) => self.published(id, subscriber, publication),
                Effect::Notice(Notice::Retired) => {
                    let host = self.host(id);
                    host.monitor = None;
                    host.unflushed.clear();
                    host.retired = true;
                }
                Effect::Notice(Notice::Stopped(fault)) => {
                    self.check.failures.push(format!("{id} stopped: {fault}"));
                }
                Effect::Probe(..) => {}
                Effect::Dial { mon, addr } => drop(self.host(id).dialed.insert(mon, addr)),
                Effect::Inform(_) | Effect::Notice(Notice::Leads | Notice::Follows { .. }) => {}
            }
        }
        let host = self.hosts.get_mut(&id).expect("a host");
        let timer = host.monitor.as_ref().and_then(Monitor::next_wakeup);
        if host.timer != timer {
            host.timer = timer;
            host.generation += 1;
            let generation = host.generation;
            if let Some(moment) = timer {
                let at = moment.0.saturating_sub(host.offset_us).max(self.now_us + 1);
                self.schedule(at, What::Timer { mon: id, generation });
            }
        }
    }

    fn write(&mut self, id: MonId, work: Unflushed) {
        self.check_levels(id, &work.batch, work.save.as_ref());
        self.writes += 1;
        let latency = 50 + self.rng.below(self.weather.flush_us.max(200));
        let host = self.hosts.get_mut(&id).expect("a host");
        host.flush_done_at = host.flush_done_at.max(self.now_us + latency) + 1;
        let (at, start) = (host.flush_done_at, host.start);
        host.unflushed.push_back(work);
        self.schedule(at, What::Flushed { mon: id, start });
    }

    fn answered(&mut self, tag: u64, answer: Answer) {
        let Some((client, _)) = self.tags.remove(&tag) else {
            self.check.failures.push(format!("call {tag} was answered twice"));
            return;
        };
        let Some(n) = client else {
            if let Answer::Done { version, .. } = &answer {
                self.check.acknowledge(*version);
            }
            self.answers.insert(tag, answer);
            return;
        };
        if self.clients[n].waiting.as_ref().is_none_or(|waiting| waiting.tag != tag) {
            return;
        }
        let pause = if self.clients[n].take(answer, &mut self.check) { 5 * MS } else { 50 * MS };
        if let Some(waiting) = &mut self.clients[n].waiting {
            waiting.give_up_at_us = 0;
        }
        let after = 1 + self.rng.below(pause);
        self.wake_client(n, after);
    }

    fn published(&mut self, id: MonId, subscriber: Subscriber, publication: Publication) {
        let host = self.hosts.get_mut(&id).expect("a host");
        let batch = match publication {
            Publication::OsdMaps(batch) => batch,
            Publication::MonMap(map) => {
                let own = map.peers().find(|(_, mon)| mon.id == id).map(|(_, mon)| mon.addrs[0].socket);
                if host.listen.is_some() && own.is_some() && own != host.listen {
                    self.check.failures.push(format!("{id} leads its subscribers to {own:?}"));
                }
                return;
            }
            _ => return,
        };
        let Some(follower) = host.followers.get_mut(&subscriber) else { return };
        let who = format!("subscriber {} of {id}", subscriber.0);
        follower.map = self.check.maps_taken(&who, follower.map.take(), Arc::unwrap_or_clone(batch));
        let have = follower.map.as_ref().map_or(Epoch(0), |map| map.epoch);
        let need = if subscriber.0 == 1 { Need::EveryEpoch } else { Need::Newest };
        // A subscriber need not acknowledge every message, but must do so after a certain number of epochs.
        let must = have.0 - follower.said.0 >= MAX_UNACKNOWLEDGED_EPOCHS / 2;
        if must || self.rng.permille(300) {
            follower.said = have;
            let start = host.start;
            let at = follower.arrives_us.max(self.now_us + 1 + self.rng.below(2 * MS));
            follower.arrives_us = at;
            self.schedule(at, What::Subscribe { mon: id, start, subscriber, need, have });
        }
    }

    fn send(&mut self, from: MonId, to: MonId, message: PeerMessage) {
        if self.cut.contains(&(from, to)) || self.rng.permille(self.weather.loss_permille) {
            return;
        }
        let listen = self.hosts.get(&to).and_then(|host| host.listen);
        if listen.is_some_and(|listen| self.hosts[&from].looks_for(to) != Some(listen)) {
            return;
        }
        let copies = if self.rng.permille(self.weather.dup_permille) { 2 } else { 1 };
        for _ in 0..copies {
            let delay = if self.rng.permille(self.weather.slow_permille) {
                1 + self.rng.below(self.weather.slow_us.max(1))
            } else {
                100 + self.rng.below(1500)
            };
            self.schedule(
                self.now_us + self.latency_us + delay,
                What::Deliver { from, to, message: message.clone() },
            );
        }
    }

    fn schedule(&mut self, at: u64, what: What) {
        self.line.at(Steady(at), what);
    }

    pub fn run_until(&mut self, until_us: u64) {
        while self.check.failures.is_empty() {
            let Some(what) = self.line.next_until(Steady(until_us)) else { break };
            let at = self.line.now().0;
            self.now_us = at;
            self.steps += 1;
            self.digest =
                (self.digest ^ at ^ (self.line.len() as u64).rotate_left(40)).wrapping_mul(0x100_0000_01b3);
            match what {
                What::Deliver { from, to, message } => {
                    // Do not alter values to be decided: the monitors cannot detect such changes.
                    let liar = self.liar.as_mut().filter(|_| !carries_values(&message));
                    let lies = |rng: &mut Rng| {
                        rng.permille(100).then(|| garble(&message, |bound| rng.below(bound)))?
                    };
                    let changed = liar.and_then(lies);
                    self.lies += u64::from(changed.is_some());
                    let Some(message) = self.as_read_by(to, from, changed.unwrap_or(message)) else {
                        continue;
                    };
                    if let (Some(listener), Some(host)) = (&mut self.listener, self.hosts.get(&to)) {
                        listener(host, self.now_us, from, &message);
                    }
                    self.handle(to, Event::Peer { from, message });
                }
                What::Timer { mon, generation } => {
                    if self.hosts[&mon].generation == generation {
                        self.host(mon).timer = None;
                        self.handle(mon, Event::Tick);
                    }
                }
                What::Flushed { mon, start } => {
                    let host = self.host(mon);
                    if host.start == start && host.monitor.is_some() {
                        let Some(work) = host.unflushed.pop_front() else { continue };
                        Self::reach_disk(host, &work);
                        self.handle(mon, work.event());
                        for (to, message) in work.batch.after {
                            self.send(mon, to, message);
                        }
                    }
                }
                What::Client { client } => self.run_client(client),
                What::Subscribe { mon, start, subscriber, need, have } => {
                    if self.hosts[&mon].start == start {
                        self.subscribe(mon, subscriber, need, have);
                    }
                }
            }
        }
        self.now_us = self.now_us.max(until_us);
    }

    pub fn run_ms(&mut self, ms: u64) {
        self.run_until(self.now_us + ms * MS);
    }

    /// Runs until `done` is true or `ms` milliseconds have passed. Returns whether `done` became true.
    pub fn run_until_true(&mut self, ms: u64, done: impl Fn(&World) -> bool) -> bool {
        let until = self.now_us + ms * MS;
        while self.now_us < until && self.check.failures.is_empty() {
            if done(self) {
                return true;
            }
            self.run_ms(5);
        }
        done(self)
    }

    /// The monitor that leads and may answer reads, if there is one.
    pub fn leader(&self) -> Option<MonId> {
        let leads = |host: &Host| {
            let now = host.now(self.now_us).steady;
            host.monitor.as_ref().is_some_and(|monitor| monitor.log().can_read(now))
        };
        self.hosts.iter().find(|(_, host)| leads(host)).map(|(id, _)| *id)
    }

    /// Checks whether all running monitors are at the same version and all subscribers at the same epoch.
    pub fn even(&self) -> bool {
        let running = || self.hosts.values().filter(|host| host.monitor.is_some());
        let versions: BTreeSet<Option<u64>> = running()
            .map(|host| host.monitor.as_ref().and_then(|mon| mon.state()).map(|state| state.version()))
            .collect();
        let followers = running().flat_map(|host| host.followers.values());
        let epochs: BTreeSet<Option<Epoch>> =
            followers.map(|follower| follower.map.as_ref().map(|map| map.epoch)).collect();
        versions.len() == 1 && epochs.len() == 1 && self.leader().is_some()
    }

    pub fn monitor(&self, id: MonId) -> &Monitor {
        self.hosts[&id].monitor.as_ref().expect("a running monitor")
    }

    /// Requests a change at a monitor and runs until it is answered.
    pub fn ask(&mut self, at: MonId, once: Option<cairn_mon_api::Once>, request: Request) -> Answer {
        let tag = self.call(at, Call::Change { once, request });
        self.run_until_true(12_000, |world| world.answers.contains_key(&tag));
        self.answers.remove(&tag).expect("every call is answered")
    }

    pub fn add_mon_command(name: &str, port: u16) -> Request {
        Request::Mon(MonCommand::Add { name: name.to_owned(), addrs: vec![addr(port)] })
    }
}
