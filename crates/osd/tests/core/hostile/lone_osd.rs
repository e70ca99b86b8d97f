//! Copy of an OSD, alone with its store, its clock and the monitors.

use super::liar::{Heard, Liar, Links};
use crate::core::world::Node;
use crate::store::{State, Write, write_of};
use bytes::Bytes;
use cairn_core::kit::Rng;
use cairn_core::{Core, Now};
use cairn_mon_api::{MapBatch, PgCommand, Reply, Request};
use cairn_osd::core::{ConnId, Effect, Event, MonitorAnswer, Osd, Usage};
use cairn_osd::message::{from_frame, to_frame};
use cairn_types::{Epoch, OsdId, OsdInfo, OsdMap};
use cairn_wire::op::{NotifyAck, WatchNews};
use cairn_wire::{Frame, Payload};
use std::collections::{BTreeSet, VecDeque};

/// Number of events for each copy.
const LIFE: u64 = 32;
/// Limit of consecutive events that the copy causes itself. More of them are a loop.
const OWN_EVENTS_MAX: usize = 2_000;

pub struct LoneOsd {
    osd: Osd,
    stored: State,
    usage: Usage,
    now: Now,
    todo: VecDeque<Event>,
    /// Connections that the copy has closed.
    closed: BTreeSet<ConnId>,
    /// Last notification that it sent to a watcher.
    notified: Option<(ConnId, NotifyAck)>,
    wanted_up_thru: Option<Epoch>,
}

/// Event that reports a durable write to the OSD.
fn told(write: &Write) -> Option<Event> {
    match write {
        Write::Group(pgid, txn) => Some(Event::Persisted { pgid: *pgid, token: txn.token }),
        Write::Remove(pgid) => Some(Event::PgRemoved { pgid: *pgid }),
        Write::Superblock(_) => Some(Event::SuperblockSaved),
        Write::Maps { .. } => None,
    }
}

impl LoneOsd {
    pub fn of(node: &Node, usage: Usage, now: Now) -> Option<LoneOsd> {
        Some(LoneOsd {
            osd: node.osd.clone()?,
            stored: node.store.view.without_maps(),
            usage,
            now,
            todo: node.store.pending.iter().filter_map(told).collect(),
            closed: BTreeSet::new(),
            notified: None,
            wanted_up_thru: None,
        })
    }

    /// Sends changed messages to the copy while its store, clock and map advance.
    pub fn live(mut self, liar: &mut Liar, heard: &VecDeque<Heard>, links: &Links) {
        let mut links = links.clone();
        for _ in 0..LIFE {
            match liar.rng.below(24) {
                0 => self.next_map(&mut liar.rng),
                1 => self.tick(),
                2..=4 => self.go_on(8),
                5 => {
                    if let Some((conn, ack)) = self.notified.clone() {
                        self.hear(liar.acknowledgement(conn, &ack), &mut liar.lies);
                    }
                }
                _ => {
                    let epoch = self.osd.map().map_or(Epoch(0), |map| map.epoch);
                    let lie = liar.pick(heard).and_then(|heard| liar.lie(heard, &mut links, epoch));
                    self.hear(lie, &mut liar.lies);
                }
            }
        }
        self.tick();
        self.next_map(&mut liar.rng);
        self.go_on(OWN_EVENTS_MAX);
    }

    fn hear(&mut self, lie: Option<Event>, lies: &mut u64) {
        let conn = match &lie {
            Some(Event::Peer { conn, .. } | Event::ClientRequest { conn, .. }) => *conn,
            Some(Event::NotifyAck { conn, .. }) => *conn,
            _ => return,
        };
        if !self.closed.contains(&conn) {
            *lies += 1;
            lie.into_iter().for_each(|lie| self.tell(lie));
        }
    }

    fn tell(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.osd.handle(self.now, event, &mut effects);
        for effect in effects {
            self.carry_out(effect);
        }
    }

    fn go_on(&mut self, events: usize) {
        for n in 1.. {
            let Some(event) = self.todo.pop_front() else { return };
            assert!(n < OWN_EVENTS_MAX, "it spins: {event:?}");
            self.tell(event);
            if n >= events {
                return;
            }
        }
    }

    fn tick(&mut self) {
        // Slow disks are tested elsewhere.
        self.go_on(OWN_EVENTS_MAX);
        if let Some(at) = self.osd.next_wakeup() {
            self.now.steady = self.now.steady.max(at);
            self.tell(Event::Tick);
        }
    }

    /// Makes a new map: it grants the requested `up_thru`, or another OSD goes down or comes up.
    fn next_map(&mut self, rng: &mut Rng) {
        let Some(map) = self.osd.map().cloned() else { return };
        let mut next = OsdMap::clone(&map);
        next.epoch = next.epoch.next();
        let (epoch, whoami) = (next.epoch, self.osd.whoami());
        if let Some(up_thru) = self.wanted_up_thru.take() {
            next.osds.get_mut(&whoami).expect("itself").up_thru = up_thru;
        } else {
            let has_run =
                |(osd, info): (&OsdId, &OsdInfo)| info.public.map(|_| *osd).filter(|osd| *osd != whoami);
            let others: Vec<OsdId> = next.osds.iter().filter_map(has_run).collect();
            let Some(osd) = rng.choose(&others).copied() else { return };
            let info = next.osds.get_mut(&osd).expect("an OSD");
            info.up = !info.up;
            if info.up {
                info.up_from = epoch
            } else {
                info.down_at = epoch
            }
            let up: BTreeSet<OsdId> =
                next.osds.iter().filter(|(_, info)| info.up).map(|(osd, _)| *osd).collect();
            next.pg_temp.retain(|_, set| set.iter().any(|osd| up.contains(osd)));
        }
        let increments = vec![map.diff(&next)];
        self.tell(Event::Maps(MapBatch { full: None, increments, oldest: Epoch(1) }));
    }

    fn carry_out(&mut self, effect: Effect) {
        let effect = match write_of(effect) {
            Ok(write) => {
                if !matches!(write, Write::Maps { .. }) {
                    self.stored.apply(&write);
                }
                return self.todo.extend(told(&write));
            }
            Err(effect) => *effect,
        };
        match effect {
            Effect::Query { token, pgid, query } => {
                let answer = self.stored.query(pgid, &query);
                self.todo.push_back(Event::Queried { token, answer });
            }
            Effect::AskUsage => self.todo.push_back(Event::Usage(self.usage)),
            Effect::Reply { reply, payload, .. } => {
                Frame::new(&reply, payload).expect("an answer fits into a message");
            }
            Effect::Backoff { backoff, .. } => {
                Frame::new(&backoff, Payload::none()).expect("it fits into a message");
            }
            Effect::WatchEvent { conn, event } => {
                Frame::new(&event, Payload::none()).expect("it fits into a message");
                if let WatchNews::Notify { id, .. } = event.what {
                    let reply = Bytes::from_static(b"heard");
                    self.notified =
                        Some((conn, NotifyAck { object: event.object, cookie: event.cookie, id, reply }));
                }
            }
            Effect::Send { lane, message, .. } => {
                let frame = to_frame(message).expect("it fits into a message");
                from_frame(lane, frame).expect("whoever gets it takes it");
            }
            Effect::CloseClient { conn, .. } => {
                self.closed.insert(conn);
                self.todo.push_back(Event::ClientClosed { conn });
            }
            Effect::ClosePeer { conn, .. } => drop(self.closed.insert(conn)),
            Effect::Connect { attempt, .. } | Effect::ConnectPublic { attempt, .. } => {
                self.todo.push_back(Event::PeerUnreachable { attempt, refused: false });
            }
            Effect::ProbePath { addr } => {
                self.todo.push_back(Event::PathProbed { addr, probe: cairn_types::PathProbe::CLEAN });
            }
            Effect::AskMonitors { tag, request } => {
                if let Request::Pg(PgCommand::UpThru { want, .. }) = request {
                    self.wanted_up_thru = Some(want);
                }
                self.todo.push_back(Event::Monitors { tag, answer: MonitorAnswer::Done(Reply::Done) });
            }
            Effect::Stopped(reason) => panic!("an OSD was ended by what it was sent: {reason}"),
            Effect::Ceph { .. } => unreachable!("no Ceph client connects"),
            Effect::Subscribe { .. } | Effect::Tell(_) | Effect::PeerFault { .. } | Effect::Report(_) => {}
            Effect::Persist { .. }
            | Effect::PersistWrite(_)
            | Effect::PersistShelf(..)
            | Effect::RemovePg { .. }
            | Effect::KeepMaps { .. }
            | Effect::SaveSuperblock(_) => unreachable!("writes were taken out"),
        }
    }
}
