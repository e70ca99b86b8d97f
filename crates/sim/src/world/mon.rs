//! Monitors: the core, its disk and its callers.

use super::members::mon_name;
use super::net::{ConnKey, Packet};
use super::partial::Transit;
use super::{Ev, Kind, World};
use crate::network::{Fate, HostId};
use crate::plan::{Phase, Proc};
use cairn_core::{Core, Steady};
use cairn_mon::monitor::{
    Checkpoint, Effect, Event, Monitor, Notice, Now, PeerMessage, Save, Setup, Subscriber, Subscription,
    WriteBatch,
};
use cairn_mon::service::{ClusterState, Genesis};
use cairn_mon_api::{
    AuthList, CallTag, LeaderCommand,
    message::{MonAnswer, MonCall, MonNews, MonPublication, MonSubscribe},
};
use cairn_paxos::{DurableState, Message, MonId, Timing};
use cairn_types::{
    AuthEntity, AuthKey, EntityAddr, EntityKind, EntityName, Fsid, KeyHash, MonMap, OsdId, Rights,
    SocketAddrs, Timestamp,
};
use cairn_wire::Lane;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The cluster's id.
pub(super) const FSID: Fsid = Fsid([7; 16]);

/// Work of the disk that is not durable yet.
#[derive(Default)]
struct Unflushed {
    batch: WriteBatch,
    save: Option<Save>,
}

/// A monitor and its disk.
pub(super) struct Mon {
    pub monitor: Option<Monitor>,
    pub life: u64,
    pub host: HostId,
    /// The monitor was removed and has ended for good.
    pub retired: bool,
    id: MonId,
    pub addr: SocketAddrs,
    /// The map that the monitor was created with.
    made_from: MonMap,
    /// Monitors that this process has ever known. It accepts messages from no others.
    known: BTreeSet<MonId>,
    disk: DurableState,
    checkpoint: Option<Checkpoint>,
    unflushed: VecDeque<Unflushed>,
    flushed_at_us: u64,
    timer: Option<Steady>,
    generation: u64,
    calls: BTreeMap<CallTag, (ConnKey, CallTag)>,
    next_tag: u64,
    /// The state version that was last checked.
    seen: Option<u64>,
}

/// The address of the `nth` monitor to be created.
pub(super) fn mon_addr(host: HostId, nth: u16) -> EntityAddr {
    EntityAddr { socket: ([10, 0, 0, host.0 as u8], 3300 + nth).into(), nonce: 0 }
}

/// Clients that may connect: more than any run has.
const CLIENTS_MAX: u16 = 64;
/// Key in the certificate of every client.
pub(super) const CLIENT_KEY: KeyHash = KeyHash([1; 32]);

/// The clients, all with the rights of operators.
fn clients() -> AuthList {
    let key = AuthKey { hash: CLIENT_KEY, expires: Timestamp(u64::MAX) };
    let names = (0..CLIENTS_MAX).filter_map(|n| entity(Proc::Client(n)));
    names.map(|name| (name, AuthEntity::new(key, Rights::Operator))).collect()
}

/// The name in a process's certificate.
fn entity(who: Proc) -> Option<EntityName> {
    match who {
        Proc::Mon(n) => EntityName::new(EntityKind::Mon, &n.to_string()),
        Proc::Osd(osd) => EntityName::new(EntityKind::Osd, &osd.0.to_string()),
        Proc::Client(n) => EntityName::new(EntityKind::Client, &format!("c{n}")),
    }
    .ok()
}

impl World {
    pub(super) fn make_mons(&mut self) {
        let count = self.shape.mons;
        // The first monitors have the numbers of their hosts.
        let addr = |n: u16| mon_addr(HostId(n), n);
        self.conf = (0..count).map(|n| addr(n).socket).collect();
        self.mons_made = count;
        for n in 0..count {
            let genesis = Genesis {
                fsid: FSID,
                now: Timestamp(1_700_000_000_000),
                mons: (0..count).map(|n| (mon_name(HostId(n)), vec![addr(n)])).collect(),
                auth: clients(),
            };
            let state = ClusterState::at_level(genesis, self.shape.level);
            let Ok(setup) = Setup::with_state(MonId(n.into()), 0, Timing::default(), &state) else {
                return self.fail(Kind::Crash, "a monitor cannot found a cluster".to_owned());
            };
            self.mons.insert(n, Mon::new(HostId(n), addr(n).socket, setup));
        }
        for n in 0..count {
            self.start(Proc::Mon(n));
        }
    }

    fn mon_now(&self, n: u16) -> Now {
        let who = Proc::Mon(n);
        Now { wall: self.wall(who), steady: Steady(self.steady_us(who)) }
    }

    pub(super) fn start_mon(&mut self, n: u16) {
        let (incarnation, now) = (self.rng_mon.next(), self.mon_now(n));
        let Some(mon) = self.mons.get_mut(&n) else { return };
        mon.life += 1;
        // A process knows the addresses of the monitors that its files name, and no others.
        mon.known = mon.made_from.peers().map(|(_, mon)| mon.id).collect();
        (mon.timer, mon.seen) = (None, None);
        mon.calls.clear();
        let (log, checkpoint) = (mon.disk.clone(), mon.checkpoint.clone());
        let (id, mon_map) = (mon.id, mon.made_from.clone());
        let setup =
            Setup { id, incarnation, timing: Timing::default(), log, checkpoint, mon_map, listen: None };
        match Monitor::start(setup, now) {
            Ok(monitor) => {
                mon.monitor = Some(monitor);
                self.tell_builds(n);
                self.tell_mon(n, Event::Tick);
            }
            Err(error) => self.fail(Kind::Crash, format!("mon.{n} does not start: {error}")),
        }
    }

    /// Stops a monitor. Of its unflushed batches, any number of the oldest may have reached the disk.
    pub(super) fn stop_mon(&mut self, n: u16) {
        let drawn = self.rng_power.next();
        let Some(mon) = self.mons.get_mut(&n) else { return };
        mon.monitor = None;
        let kept = drawn % (mon.unflushed.len() as u64 + 1);
        let batches: Vec<Unflushed> = mon.unflushed.drain(..).take(kept as usize).collect();
        batches.iter().for_each(|work| mon.reach_disk(work));
    }

    pub(super) fn turns_callers_away(&self, n: u16) -> bool {
        self.mons.get(&n).and_then(|mon| mon.monitor.as_ref()).is_some_and(Monitor::turns_callers_away)
    }

    pub(super) fn mon_peer(&mut self, to: u16, from: MonId, message: PeerMessage) {
        // From an unknown monitor, the transport accepts only the monitor map.
        if !self.mons.get(&to).is_some_and(|mon| mon.known.contains(&from)) {
            let now = self.now();
            self.log.say(now, Some(Proc::Mon(to)), || format!("does not know mon.{}", from.0));
            if let PeerMessage::MonMap(map) = message {
                self.tell_mon(to, Event::MonMap(*map));
            }
            return;
        }
        self.tell_mon(to, Event::Peer { from, message });
    }

    pub(super) fn mon_timer(&mut self, n: u16, generation: u64) {
        let Some(mon) = self.mons.get_mut(&n) else { return };
        if mon.generation == generation {
            mon.timer = None;
            self.tell_mon(n, Event::Tick);
        }
    }

    pub(super) fn mon_flushed(&mut self, n: u16, life: u64) {
        if !self.lives(Proc::Mon(n), life) {
            return;
        }
        let Some(mon) = self.mons.get_mut(&n) else { return };
        let Some(work) = mon.unflushed.pop_front() else { return };
        mon.reach_disk(&work);
        self.tell_mon(
            n,
            match &work.save {
                Some(save) => Event::Saved { slot: save.slot },
                None => Event::Persisted { batch: work.batch.number },
            },
        );
        if !self.lives(Proc::Mon(n), life) {
            return;
        }
        for (to, message) in work.batch.after {
            self.mon_send(n, to, message);
        }
    }

    pub(super) fn mon_call(&mut self, n: u16, conn: ConnKey, call: MonCall) {
        let Some(mon) = self.mons.get_mut(&n) else { return };
        let tag = CallTag(mon.next_tag);
        mon.next_tag += 1;
        mon.calls.insert(tag, (conn, call.tag));
        self.tell_mon(n, Event::Call { tag, call: call.call });
    }

    pub(super) fn mon_news(&mut self, n: u16, news: MonNews) {
        self.tell_mon(n, Event::News(news.0));
    }

    pub(super) fn mon_subscribe(&mut self, n: u16, conn: ConnKey, from: Proc, wants: MonSubscribe) {
        let Some(who) = entity(from) else { return };
        let wants = Subscription { who, maps: wants };
        self.tell_mon(n, Event::Subscribe { subscriber: Subscriber(conn.0), wants });
    }

    pub(super) fn mon_closed(&mut self, n: u16, conn: ConnKey) {
        self.tell_mon(n, Event::Unsubscribe { subscriber: Subscriber(conn.0) });
    }

    pub(super) fn tell_mon(&mut self, n: u16, event: Event) {
        let (at, now) = (self.now(), self.mon_now(n));
        let Some(mon) = self.mons.get_mut(&n) else { return };
        let Some(monitor) = &mut mon.monitor else { return };
        self.log.say(at, Some(Proc::Mon(n)), || format!("{event:?}"));
        let mut effects = Vec::new();
        monitor.handle(now, event, &mut effects);
        mon.known.extend(monitor.mon_map().peers().map(|(_, mon)| mon.id));
        // The monitor must be able to find all voters from its files alone.
        let listed = |id: &MonId| monitor.state().is_some_and(|state| state.mon_map().name_of(*id).is_some());
        let voters = monitor.log().configs().eras.iter().flat_map(|(_, voters)| &voters.members);
        if let Some(unknown) = voters.into_iter().find(|id| !listed(id)) {
            let why = format!("mon.{n} has a map without mon.{}, which votes", unknown.0);
            return self.fail(Kind::Safety, why);
        }
        let version = monitor.state().map(ClusterState::version);
        if monitor.log().leading().is_some() && mon.seen.is_some() && version > mon.seen {
            self.check_mon(n);
            if self.is_struck_down(n) {
                return;
            }
        }
        self.carry_out_mon(n, effects);
        self.watch_leader(n);
    }

    fn carry_out_mon(&mut self, n: u16, effects: Vec<Effect>) {
        self.check_mon(n);
        for effect in effects {
            match effect {
                Effect::Send(to, message) => self.mon_send(n, to, message),
                Effect::Write(batch) => self.mon_write(n, Unflushed { batch, save: None }),
                Effect::Save(save) => {
                    self.mon_write(n, Unflushed { save: Some(*save), ..Unflushed::default() })
                }
                Effect::Answer(tag, answer) => {
                    let Some(mon) = self.mons.get_mut(&n) else { return };
                    let Some((conn, theirs)) = mon.calls.remove(&tag) else {
                        self.fail(Kind::Safety, format!("mon.{n} answered call {tag:?} twice"));
                        continue;
                    };
                    let answer = Packet::MonAnswer(Box::new(MonAnswer { tag: theirs, answer }));
                    self.send(Proc::Mon(n), conn, Lane::Control, answer);
                }
                Effect::Publish(subscriber, publication) if self.tell_agent(n, subscriber, &publication) => {}
                Effect::Publish(subscriber, publication) => {
                    let packet = Packet::MonPublication(Box::new(MonPublication(publication)));
                    self.send(Proc::Mon(n), ConnKey(subscriber.0), Lane::Control, packet);
                }
                Effect::Notice(Notice::Stopped(fault)) => {
                    self.fail(Kind::Crash, format!("mon.{n} stopped: {fault}"));
                }
                Effect::Notice(Notice::Retired) if self.is_member(n) => {
                    self.fail(Kind::Safety, format!("mon.{n} ends and was not removed"));
                }
                Effect::Notice(Notice::Retired) => return self.retire(n),
                Effect::Inform(former) => {
                    self.fail(Kind::Safety, format!("mon.{n} takes monitors for replaced: {former:?}"));
                }
                Effect::Probe(_, addr) => self.begin_probe(Proc::Mon(n), addr),
                // No simulated machine changes its address.
                Effect::Dial { mon, addr } => {
                    self.fail(Kind::Safety, format!("mon.{n} looks for {mon} at {addr}"));
                }
                Effect::Notice(notice) => {
                    let at = self.now();
                    self.log.say(at, Some(Proc::Mon(n)), || format!("{notice:?}"));
                }
            }
        }
        let timer = self.mons.get(&n).and_then(|mon| mon.monitor.as_ref()?.next_wakeup());
        self.set_mon_timer(n, timer);
    }

    fn mon_write(&mut self, n: u16, work: Unflushed) {
        let slow = self.rng_mon.permille(30);
        let latency_us =
            if slow { self.rng_mon.between(2_000, 30_000) } else { self.rng_mon.between(60, 900) };
        let now_us = self.now().0;
        let Some(mon) = self.mons.get_mut(&n) else { return };
        let at_us = (now_us + latency_us).max(mon.flushed_at_us + 1);
        mon.flushed_at_us = at_us;
        mon.unflushed.push_back(work);
        let life = mon.life;
        self.line.at(crate::timeline::Instant(at_us), Ev::MonFlushed { mon: n, life });
    }

    fn set_mon_timer(&mut self, n: u16, timer: Option<Steady>) {
        let Some(mon) = self.mons.get_mut(&n) else { return };
        if mon.timer == timer {
            return;
        }
        mon.timer = timer;
        mon.generation += 1;
        let generation = mon.generation;
        if let Some(moment) = timer {
            let at = self.when_steady(Proc::Mon(n), moment.0);
            self.line.at(at, Ev::MonTimer { mon: n, generation });
        }
    }

    fn mon_send(&mut self, from: u16, to: MonId, message: PeerMessage) {
        if !self.mons.get(&from).is_some_and(|mon| mon.known.contains(&to)) {
            let now = self.now();
            return self.log.say(now, Some(Proc::Mon(from)), || format!("does not know mon.{}", to.0));
        }
        self.watch_agreement(from, to.0 as u16, &message);
        if !self.holds_up(from, to, &message) {
            self.mon_datagram(from, to, &message);
        }
    }

    pub(super) fn mon_datagram(&mut self, from: u16, to: MonId, message: &PeerMessage) {
        let (to, now) = (to.0 as u16, self.now());
        let hosts = (self.host_of(Proc::Mon(from)), self.host_of(Proc::Mon(to)));
        let Transit::Late(late_ms) = self.padded_transit(hosts.0, hosts.1) else { return };
        // The keep-alives of the other end stall the connection, too.
        let Transit::Late(_) = self.padded_transit(hosts.1, hosts.0) else { return };
        let Fate::Arrives(times) = self.network.datagram(now.plus_ms(late_ms), hosts.0, hosts.1) else {
            return;
        };
        let from = MonId(from.into());
        for at in times {
            self.line.at(at, Ev::MonPeer { to, from, message: Box::new(message.clone()) });
        }
    }

    fn is_member(&self, n: u16) -> bool {
        let map = self.checks.mon_map();
        map.is_some_and(|map| map.mons.values().any(|mon| mon.id.0 == u32::from(n)))
    }

    /// Checks that each ballot has one leader and proposes one value per slot, and tells waiting faults which
    /// phase was reached.
    fn watch_agreement(&mut self, from: u16, to: u16, message: &PeerMessage) {
        let PeerMessage::Log(message) = message else { return };
        match message {
            Message::Prepare { .. } => self.reached(from, Phase::Prepare),
            Message::Promise { .. } => self.reached(to, Phase::Promise),
            Message::Accept { ballot, entries, .. } => {
                let mut result = self.checks.leads(from, *ballot);
                for (slot, command) in entries {
                    result = result.and_then(|()| self.checks.proposes(*ballot, *slot, command));
                }
                if let Err(why) = result {
                    return self.fail(Kind::Safety, why);
                }
                if !entries.is_empty() {
                    self.reached(from, Phase::Accept);
                }
            }
            Message::Accepted { slots, .. } if !slots.is_empty() => self.reached(to, Phase::Accepted),
            _ => {}
        }
    }

    /// Lets the leader decide that an OSD's disk is slow and that the others can do without it, whether this
    /// is true or not.
    pub(super) fn hold_osd(&mut self, osd: OsdId) {
        let Some(n) = self.leading_mon() else { return };
        let monitor = self.mons.get_mut(&n).and_then(|mon| mon.monitor.as_mut());
        let Some(monitor) = monitor else { return };
        let Some(info) = monitor.state().and_then(|state| state.osd_map().osds.get(&osd)) else { return };
        let up_from = info.up_from;
        monitor.decide(LeaderCommand::OsdQuarantine { osd, up_from, own_us: 50_000, others_us: 500 });
        self.tell_mon(n, Event::Tick);
    }

    /// Disconnects the callers of a monitor that turns them away.
    fn watch_leader(&mut self, n: u16) {
        if self.turns_callers_away(n) {
            for conn in self.conns_to(Proc::Mon(n)) {
                self.close(Proc::Mon(n), conn);
                self.mon_closed_by_itself(n, conn);
            }
        }
    }

    fn mon_closed_by_itself(&mut self, n: u16, conn: ConnKey) {
        let (at, now) = (self.now(), self.mon_now(n));
        let Some(mon) = self.mons.get_mut(&n) else { return };
        let Some(monitor) = &mut mon.monitor else { return };
        self.log.say(at, Some(Proc::Mon(n)), || format!("sends {conn:?} away"));
        let mut effects = Vec::new();
        monitor.handle(now, Event::Unsubscribe { subscriber: Subscriber(conn.0) }, &mut effects);
        self.carry_out_mon(n, effects);
    }

    fn check_mon(&mut self, n: u16) {
        let now = self.now();
        let Some(mon) = self.mons.get_mut(&n) else { return };
        let Some(state) = mon.monitor.as_ref().and_then(Monitor::state) else { return };
        if mon.seen == Some(state.version()) {
            return;
        }
        mon.seen = Some(state.version());
        if let Err(why) = self.checks.monitor_state(n, state, now) {
            self.fail(Kind::Safety, why);
        }
    }
}

impl Mon {
    /// A monitor that has not been started.
    pub fn new(host: HostId, addr: SocketAddrs, setup: Setup) -> Mon {
        Mon {
            monitor: None,
            life: 0,
            host,
            retired: false,
            id: setup.id,
            addr,
            made_from: setup.mon_map,
            known: BTreeSet::new(),
            disk: setup.log,
            checkpoint: setup.checkpoint,
            unflushed: VecDeque::new(),
            flushed_at_us: 0,
            timer: None,
            generation: 0,
            calls: BTreeMap::new(),
            next_tag: 1,
            seen: None,
        }
    }

    fn reach_disk(&mut self, Unflushed { batch, save }: &Unflushed) {
        for record in &batch.records {
            self.disk.absorb(record);
        }
        let saved = save.as_ref().map(Save::encode);
        if let Some(checkpoint) = saved.or(batch.checkpoint.clone()) {
            self.checkpoint = Some(checkpoint);
        }
    }
}
