//! Monitors, gateways and OSDs, and their faults.

use super::races::{Path, Races};
use crate::initiator::{Reply, agreed, block_of, value_of};
use cairn_core::kit::Rng;
use cairn_core::kit::timeline::Timeline;
use cairn_core::{Core, Now, Steady};
use cairn_iscsi::pdu::Pdu;
use cairn_iscsi::scsi::Reservations;
use cairn_iscsi::target::{Effect, Event, Io, Outcome, Target, TaskId};
use cairn_mon::service::watch::Watch;
use cairn_mon::service::{ClusterState, Draft, Genesis};
use cairn_mon_api::iscsi::{Beacon, Edit, IscsiCommand, Ownership, Served};
use cairn_mon_api::{LeaderCommand, Request};
use cairn_types::{EntityAddr, Epoch, Fenced, Fsid, HostName, SessionId, Timestamp};
use std::collections::BTreeMap;
use std::net::SocketAddr;

const GATEWAYS: usize = 3;
const NAME: &str = "t";
const BINDING: [u8; 16] = [1; 16];
/// Each block is in an object of its own. The header is in one more.
const HEADER: u64 = u64::MAX;
const FAULTS_END_MS: u64 = 60_000;
const END_MS: u64 = 90_000;

/// What reaches an OSD.
enum Op {
    Lock,
    Confirm(Steady),
    Io(TaskId, Io),
}

enum Happening {
    Leader,
    Beacon(usize),
    Fault,
    Repair(usize),
    /// The owner with this session gets an event, or learns of its fence.
    ToOwner(u64, Option<Event>),
    AtOsd(u64, Epoch, Op),
    /// An OSD gets a map by itself.
    Map(u64, Epoch),
    Response(Path, Pdu),
    Initiators,
}

struct Owner {
    gateway: usize,
    core: Target,
    epoch: Epoch,
    wake_at: Option<Steady>,
    is_draining: bool,
    in_flight: usize,
}

#[derive(Clone, Copy, Default)]
struct Gateway {
    is_dead: bool,
    lacks_monitors: bool,
    paused_until: Steady,
    /// The owner that it has started last.
    session: u64,
}

pub struct World {
    rng: Rng,
    timeline: Timeline<Happening>,
    state: ClusterState,
    watch: Watch,
    gateways: [Gateway; GATEWAYS],
    running: BTreeMap<u64, Owner>,
    pub owners: u64,
    /// The epoch in which each fenced session entered the blocklist.
    fences: BTreeMap<u64, Epoch>,
    /// For each object: the epoch of its OSD, and the newest owner that has been there.
    objects: BTreeMap<u64, (Epoch, u64)>,
    blocks: BTreeMap<u64, u64>,
    stored: Vec<u8>,
    locked_by: u64,
}

fn name_of(gateway: usize) -> HostName {
    format!("n{gateway}").parse().unwrap()
}

fn portal_of(gateway: usize) -> SocketAddr {
    ([10, 0, 0, gateway as u8 + 1], 3260).into()
}

impl World {
    pub fn new(seed: u64) -> World {
        let (mons, auth) = Default::default();
        let state = ClusterState::new(Genesis { fsid: Fsid([3; 16]), now: Timestamp(0), mons, auth });
        let mut world = World {
            rng: Rng::fork(seed, "world"),
            timeline: Timeline::default(),
            watch: Watch::new(&state, Steady(0)),
            state,
            gateways: Default::default(),
            running: BTreeMap::new(),
            owners: 0,
            fences: BTreeMap::new(),
            objects: BTreeMap::new(),
            blocks: BTreeMap::new(),
            stored: Vec::new(),
            locked_by: 0,
        };
        for gateway in 0..GATEWAYS {
            let addr = EntityAddr { socket: portal_of(gateway).into(), nonce: 1 };
            world
                .change(Request::Leader(LeaderCommand::MgrSeen { name: name_of(gateway).to_string(), addr }));
            world.after_ms(0, 500, Happening::Beacon(gateway));
        }
        let portals = (0..GATEWAYS).map(|gateway| (name_of(gateway), vec![portal_of(gateway)])).collect();
        let create = IscsiCommand::Create { name: NAME.into(), iqn: "iqn.t".into(), edit: Edit::default() };
        assert!(world.command(IscsiCommand::SetPortals(portals)) && world.command(create));
        world.after_ms(0, 0, Happening::Leader);
        world.after_ms(0, 0, Happening::Initiators);
        world.after_ms(4_000, 8_000, Happening::Fault);
        world
    }

    pub fn now(&self) -> Steady {
        self.timeline.now()
    }

    fn after_ms(&mut self, least: u64, most: u64, happening: Happening) {
        let us = self.rng.between(1_000 * least, 1_000 * most + 1);
        self.timeline.after_us(us, happening);
    }

    /// Mostly at once, and now and then after a PG has peered, or a connection was repaired.
    fn delayed(&mut self, happening: Happening) {
        let most = if self.rng.one_in(300) { 9_000 } else { 30 };
        self.after_ms(0, most, happening);
    }

    fn ownership(&self) -> Ownership {
        self.state.services.iscsi.targets[NAME].ownership.clone()
    }

    fn command(&mut self, command: IscsiCommand) -> bool {
        self.change(Request::Iscsi(command))
    }

    fn change(&mut self, request: Request) -> bool {
        let mut draft = Draft::new(&self.state, Timestamp(self.now().0 / 1_000));
        let is_accepted = draft.run(&request).is_ok();
        let Some(transaction) = draft.finish() else { return is_accepted };
        self.state.apply(&transaction).unwrap();
        self.watch.observe(&self.state, self.timeline.now());
        let map = self.state.osd_map();
        for who in map.blocklist.keys() {
            let Fenced::Session(session) = who else { continue };
            self.fences.entry(session.0).or_insert(map.epoch);
        }
        let epoch = map.epoch;
        for object in Vec::from_iter(self.objects.keys().copied()) {
            self.after_ms(0, 10_000, Happening::Map(object, epoch));
        }
        is_accepted
    }

    pub fn run(&mut self, races: &mut Races) -> Result<(), String> {
        let mut decided = 0;
        while let Some(happening) = self.timeline.next_until(Steady(1_000 * END_MS)) {
            let now = self.now();
            match happening {
                Happening::Leader => self.lead(),
                Happening::Beacon(gateway) => self.beacon(gateway),
                Happening::Fault if now.0 < 1_000 * FAULTS_END_MS => self.fault(),
                Happening::Fault => decided = races.decided,
                Happening::Repair(gateway) => {
                    self.gateways[gateway] =
                        Gateway { session: self.gateways[gateway].session, ..Gateway::default() }
                }
                Happening::ToOwner(session, event) => self.deliver(session, event),
                Happening::AtOsd(session, epoch, op) => self.execute(session, epoch, op, races)?,
                Happening::Map(object, epoch) => {
                    _ = self.objects.entry(object).and_modify(|it| it.0 = it.0.max(epoch))
                }
                Happening::Response(path, pdu) => {
                    if let Some(reply) = Reply::of(&pdu) {
                        races.reply(path, &reply, now)?;
                    }
                }
                Happening::Initiators => self.initiate(races),
            }
        }
        if races.decided > decided { Ok(()) } else { Err("no race ends after the last fault".into()) }
    }

    fn lead(&mut self) {
        for request in self.watch.tick(&self.state, None, self.timeline.now()).requests {
            if matches!(request, Request::Leader(LeaderCommand::Iscsi(_))) {
                self.change(request);
            }
        }
        self.after_ms(250, 250, Happening::Leader);
    }

    fn fault(&mut self) {
        let owner = self.running.values().last().map(|owner| owner.gateway).filter(|_| !self.rng.one_in(5));
        let gateway = owner.unwrap_or(self.rng.below(GATEWAYS as u64) as usize);
        let lasts_ms = self.rng.between(500, 12_000);
        match self.rng.below(6) {
            0 => {
                self.gateways[gateway].is_dead = true;
                self.running.retain(|_, owner| owner.gateway != gateway);
            }
            1 => self.gateways[gateway].paused_until = self.now().plus_ms(lasts_ms),
            2 | 3 => self.gateways[gateway].lacks_monitors = true,
            4 => {
                _ = self
                    .command(IscsiCommand::Move { name: NAME.into(), to: name_of((gateway + 1) % GATEWAYS) })
            }
            // A new leader.
            _ => self.watch = Watch::new(&self.state, self.timeline.now()),
        }
        self.after_ms(lasts_ms, lasts_ms, Happening::Repair(gateway));
        self.after_ms(2_000, 12_000, Happening::Fault);
    }

    /// A gateway reports, and follows the map.
    fn beacon(&mut self, index: usize) {
        self.after_ms(500, 500, Happening::Beacon(index));
        let (gateway, name) = (self.gateways[index], name_of(index));
        if gateway.is_dead || gateway.lacks_monitors || self.now() < gateway.paused_until {
            return;
        }
        let fenced = self.state.services.iscsi.fenced.keys().copied();
        let served = Served { is_ready: true, is_used: true, ..Served::default() };
        let beacon = Beacon {
            portals: [(portal_of(index), None)].into(),
            targets: [(NAME.to_owned(), served)].into(),
            ended: fenced.filter(|session| !self.running.contains_key(&session.0)).collect(),
            ..Beacon::default()
        };
        self.watch.iscsi.beacon(&self.state, name.clone(), beacon, self.timeline.now());
        let (ownership, session) = (self.ownership(), SessionId(gateway.session));
        let is_registered = ownership.session == Some(session);
        if let Some(owner) = self.running.get_mut(&session.0) {
            if is_registered && ownership.next.is_none() {
                return;
            }
            if !std::mem::replace(&mut owner.is_draining, true) {
                return self.deliver(session.0, Some(Event::Drain));
            }
            let is_idle = owner.in_flight == 0;
            self.running.remove(&session.0);
            self.command(IscsiCommand::Release { name: NAME.into(), session, is_idle });
        } else if ownership.owner == Some(name) {
            self.owners += 1;
            let session = self.owners;
            self.command(IscsiCommand::Register {
                name: NAME.into(),
                term: ownership.term,
                session: SessionId(session),
            });
            let (core, epoch) = (Target::new("iqn.t".into()), self.state.osd_map().epoch);
            let owner =
                Owner { gateway: index, core, epoch, wake_at: None, is_draining: false, in_flight: 1 };
            self.gateways[index].session = session;
            self.running.insert(session, owner);
            self.deliver(session, Some(Event::Added { lun: 0, identifier: [6; 16], physical_4k: false }));
            self.delayed(Happening::AtOsd(session, epoch, Op::Lock));
        }
    }

    fn deliver(&mut self, session: u64, event: Option<Event>) {
        let (now, mut effects) = (self.now(), Vec::new());
        let Some(owner) = self.running.get_mut(&session) else { return };
        let paused_until = self.gateways[owner.gateway].paused_until;
        if now < paused_until {
            self.timeline.at(paused_until, Happening::ToOwner(session, event));
            return;
        }
        let Some(event) = event else { return drop(self.running.remove(&session)) };
        owner.in_flight -=
            usize::from(matches!(event, Event::Done(..) | Event::Confirmed(..) | Event::Opened { .. }));
        owner.core.handle(Now { steady: now, wall: Timestamp(0) }, event, &mut effects);
        owner.in_flight +=
            effects.iter().filter(|it| matches!(it, Effect::Io(..) | Effect::Confirm(..))).count();
        let (epoch, wake_at) = (owner.epoch, owner.core.next_wakeup());
        if let Some(at) = wake_at.filter(|_| std::mem::replace(&mut owner.wake_at, wake_at) != wake_at) {
            self.timeline.at(at.max(now), Happening::ToOwner(session, Some(Event::Tick)));
        }
        for effect in effects {
            match effect {
                Effect::Send(number, pdu) => {
                    self.timeline.after_us(200, Happening::Response(Path { owner: session, number }, pdu));
                }
                Effect::Close(..) => {}
                Effect::Io(task, _, io) => self.delayed(Happening::AtOsd(session, epoch, Op::Io(task, io))),
                Effect::Confirm(_, at) => self.delayed(Happening::AtOsd(session, epoch, Op::Confirm(at))),
            }
        }
    }

    fn execute(&mut self, session: u64, epoch: Epoch, op: Op, races: &mut Races) -> Result<(), String> {
        let object = match &op {
            Op::Io(_, Io::Read { offset, .. } | Io::Write { offset, .. }) => offset / 512,
            _ => HEADER,
        };
        let (known, newest) = self.objects.entry(object).or_default();
        *known = epoch.max(*known);
        let has_lost_lock = matches!(op, Op::Confirm(_)) && self.locked_by != session;
        if has_lost_lock || self.fences.get(&session).is_some_and(|fenced_in| fenced_in <= known) {
            self.after_ms(0, 30, Happening::ToOwner(session, None));
            return Ok(());
        }
        if matches!(op, Op::Io(_, Io::Write { .. } | Io::Save(_))) && session < *newest {
            return Err(format!(
                "a write of owner {session} lands on an object that owner {newest} has used"
            ));
        }
        *newest = session.max(*newest);
        let event = match op {
            Op::Lock => {
                self.locked_by = session;
                let reservations = Reservations::decode(&self.stored, &BINDING).unwrap();
                Event::Opened { lun: 0, size: 1 << 20, reservations }
            }
            Op::Confirm(at) => Event::Confirmed(0, at),
            Op::Io(task, Io::Read { .. }) => {
                let value = self.blocks.get(&object).copied().unwrap_or(0);
                Event::Done(task, Outcome::Data(vec![block_of(value).into()]))
            }
            Op::Io(task, Io::Write { data, .. }) => {
                races.landed(
                    session,
                    value_of(&data),
                    self.blocks.insert(object, value_of(&data)).unwrap_or(0),
                )?;
                Event::Done(task, Outcome::Done)
            }
            Op::Io(task, Io::Save(reservations)) => {
                self.stored = reservations.encode(&BINDING);
                Event::Done(task, Outcome::Done)
            }
            Op::Io(_, other) => unreachable!("{other:?}"),
        };
        self.after_ms(0, 5, Happening::ToOwner(session, Some(event)));
        Ok(())
    }

    /// An initiator stays with an owner for as long as that answers, also if the monitors have named another one.
    fn initiate(&mut self, races: &mut Races) {
        self.after_ms(5, 60, Happening::Initiators);
        let (now, current) = (self.now(), self.ownership().session.map(|session| session.0));
        for initiator in 0..2 {
            let is_gone = races.path(initiator).is_none_or(|path| !self.running.contains_key(&path.owner));
            if is_gone || races.has_timed_out(initiator, now) || self.rng.one_in(60) {
                let Some(owner) = current.filter(|owner| self.running.contains_key(owner)) else { continue };
                let path = races.reconnect(initiator, owner);
                self.deliver(owner, Some(Event::LoggedIn(path.number, agreed(&format!("i{initiator}"), 0))));
            }
            for (path, pdu) in races.requests(initiator, now) {
                self.deliver(path.owner, Some(Event::Received(path.number, pdu)));
            }
        }
    }
}
