//! OSDs: the core and the code that carries out its effects.

use super::disk::Disk;
use super::mon::CLIENT_KEY;
use super::mon::FSID;
use super::net::{ConnKey, Packet, Purpose};
use super::session::MonSession;
use super::{Ev, Kind, World};
use crate::canary::Canary;
use crate::network::HostId;
use crate::plan::Proc;
use cairn_core::{Core, Now, Steady};
use cairn_mon_api::{MapBatch, Need};
use cairn_mon_client::{
    CallError, Wants,
    core::{Event as SessionEvent, Outcome, Ticket},
};
use cairn_osd::core::{
    Attempt, Config, ConnId, Effect, Event, MonitorAnswer, MonitorTag, Osd, PeerMessage, Setup, StopReason,
    Superblock,
};
use cairn_osd::object::Sender;
use cairn_osd::persist::Writer;
use cairn_types::{EntityAddr, EntityKind, EntityName, Epoch, OsdId, OsdUuid, SessionId};
use cairn_wire::op::{NotifyAck, OpRequest};
use cairn_wire::{Lane, Payload};
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout of a call to the monitors, as in the daemon.
const MONITOR_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of events of an OSD between two consistency checks of its groups.
const CHECK_EVERY: u64 = 16;
/// Most groups that one check covers.
const CHECKED_AT_ONCE: usize = 8;
/// Time after which an OSD that stopped by itself is restarted, as a service manager would do.
const RESTART_MS: u64 = 2_000;

/// An OSD and its store.
pub(super) struct OsdProc {
    pub core: Option<Osd>,
    pub host: HostId,
    /// The OSD's incarnation.
    pub life: u64,
    pub session: Option<MonSession>,
    pub disk: Disk,
    /// A fault has damaged the disk, so that the OSD may stop.
    pub hurt: bool,
    /// The monitors know the OSD.
    pub known: bool,
    /// Number of disks that the OSD has had. It is part of the store's id.
    pub disks: u8,
    /// An incarnation that is about to be killed. Its effects are void.
    pub dying_life: Option<u64>,
    wake_at: Option<u64>,
    wake_generation: u64,
    tickets: BTreeMap<Ticket, MonitorTag>,
    next_ticket: u64,
    events: u64,
    /// Epoch of the map last compared with the monitors'.
    seen: Epoch,
}

fn addr(host: HostId, port: u16, nonce: u64) -> EntityAddr {
    EntityAddr { socket: ([10, 0, 0, host.0 as u8], port).into(), nonce }
}

pub(super) fn uuid(osd: OsdId, incarnation: u8) -> OsdUuid {
    let mut bytes = [osd.0 as u8 + 1; 16];
    bytes[0] = incarnation;
    OsdUuid(bytes)
}

impl World {
    pub(super) fn make_osds(&mut self, _seed: u64) {
        let places: Vec<(HostId, OsdId)> =
            self.shape.hosts.iter().flat_map(|host| host.osds.iter().map(|osd| (host.id, *osd))).collect();
        for (host, osd) in places {
            let superblock = Superblock::new(FSID, uuid(osd, 1), osd);
            let shuffle = self.rng_disk.next();
            match Disk::create(&superblock, &self.shape, shuffle) {
                Ok(disk) => {
                    let node = OsdProc {
                        core: None,
                        host,
                        life: 0,
                        session: None,
                        disk,
                        hurt: false,
                        known: false,
                        disks: 1,
                        dying_life: None,
                        wake_at: None,
                        wake_generation: 0,
                        tickets: BTreeMap::new(),
                        next_ticket: 0,
                        events: 0,
                        seen: Epoch(0),
                    };
                    self.osds.insert(osd, node);
                }
                Err(why) => self.fail(Kind::Crash, format!("the store of {osd} cannot be made: {why}")),
            }
        }
    }

    /// Replaces an OSD's disk by an empty one.
    pub(super) fn new_disk(&mut self, osd: OsdId) {
        let shuffle = self.rng_disk.next();
        let Some(node) = self.osds.get_mut(&osd) else { return };
        node.disks += 1;
        let uuid = uuid(osd, node.disks);
        let superblock = Superblock::new(FSID, uuid, osd);
        match Disk::create(&superblock, &self.shape, shuffle) {
            Ok(disk) => (node.disk, node.hurt, node.known) = (disk, false, false),
            Err(why) => self.fail(Kind::Crash, format!("the store of {osd} cannot be made: {why}")),
        }
    }

    fn osd_now(&self, osd: OsdId) -> Now {
        let who = Proc::Osd(osd);
        Now { steady: Steady(self.steady_us(who)), wall: self.wall(who) }
    }

    pub(super) fn start_osd(&mut self, osd: OsdId) {
        let now = self.osd_now(osd);
        let session = self.new_session(Proc::Osd(osd), osd.0 as u64);
        let canary = self.canary;
        let drawn = self.rng_disk.next() as u32;
        let Some(node) = self.osds.get_mut(&osd) else { return };
        if !node.known || node.disk.hangs {
            return;
        }
        let started = node.disk.start(drawn);
        let host = match started {
            Ok(host) => host,
            Err(error) if node.hurt || node.disk.may_lack_record => {
                let at = self.now();
                self.log.say(at, Some(Proc::Osd(osd)), || format!("cannot start: {error}"));
                // The operator notices that the disk is broken.
                return self.replace_disk(osd);
            }
            Err(error) => return self.fail(Kind::Safety, format!("{osd} cannot start: {error}")),
        };
        let Some(usage) = node.disk.usage() else { return };
        node.life = host.superblock.incarnations.newest();
        let (life, place) = (node.life, node.host);
        let record_bytes_max = cairn_store::limits::record_bytes_max(self.shape.log_bytes);
        let mut config = Config { record_bytes_max, ..Config::default() };
        if self.shape.ageing.is_none_or(|ageing| ageing.has_dense_maps) {
            config.full_map_interval = 4;
        }
        // The index has 1.4 MB. Four logs of the usual least length fill it, and there may be eight.
        config.log_entries_least = 256;
        if self.shape.grows {
            config.report_interval_ms = 1_000;
            if self.shape.readers > 0 && self.shape.mons > 1 {
                // Long enough to outlast the detection of a lost primary and a split.
                config.pg.lease_ms = 6_000;
            }
            // Logs of different lengths, which are trimmed within seconds. A PG remembers half as many requests as its
            // log has entries, so greedy clients need longer ones.
            let (min, max) = if self.shape.bulk.is_some() { (512, 1_024) } else { (8, 64) };
            (config.pg.log_min_entries, config.pg.log_max_entries) = (min << (osd.0 % 3), max << (osd.0 % 3));
        }
        if self.verifier.has_short_logs {
            (config.pg.log_min_entries, config.pg.log_max_entries) = (8, 24);
        }
        if self.shape.scrubs {
            // A week in little more than a minute.
            (config.scrub_after_ms, config.scrub_within_ms) = (10_000, 60_000);
        }
        // Objects of all kinds are folded, and within the short pauses of clients.
        (config.fold_prefix, config.fold_quiet_ms) = ("", 1_000);
        // Most objects of the other shapes would stay replicated.
        config.folds_thin_objects = self.shape.disk_bytes.is_empty();
        let removing = host.removing.clone();
        let mut maps = host.maps;
        if let (Some(Canary::ForgetBlocklist), Some((full, increments))) = (canary, &mut maps) {
            full.blocklist.clear();
            increments.iter_mut().for_each(|increment| increment.blocklist.clear());
        }
        let setup = Setup {
            superblock: host.superblock,
            maps,
            groups: host.groups,
            removing: host.removing,
            public: addr(place, 7_000 + osd.0 as u16, life),
            cluster: addr(place, 8_000 + osd.0 as u16, life),
            usage,
        };
        match Osd::new(now, setup, config) {
            Ok(core) => node.core = Some(core),
            Err(reason) => return self.fail(Kind::Crash, format!("{osd} cannot start: {reason}")),
        }
        node.session = Some(session);
        node.tickets.clear();
        (node.wake_at, node.seen) = (None, Epoch(0));
        node.wake_generation += 1;
        for pgid in removing {
            self.line.after_us(100, Ev::StoreSweep { osd, life, pgid });
        }
        self.tell_osd(osd, Event::Start);
        self.tell_session(Proc::Osd(osd), SessionEvent::Tick);
    }

    pub(super) fn stop_osd(&mut self, osd: OsdId, power_cut: bool) {
        let (drawn, shuffle) = (self.rng_power.next(), self.rng_power.next());
        let Some(node) = self.osds.get_mut(&osd) else { return };
        node.core = None;
        node.session = None;
        if power_cut {
            node.disk.power_cut(drawn, shuffle);
        } else {
            node.disk.kill(shuffle);
        }
    }

    pub(super) fn osd_restart(&mut self, osd: OsdId, life: u64) {
        if self.osds.get(&osd).is_some_and(|node| node.life == life) {
            self.start(Proc::Osd(osd));
        }
    }

    pub(super) fn osd_wake(&mut self, osd: OsdId, life: u64, generation: u64) {
        let Some(node) = self.osds.get_mut(&osd) else { return };
        if node.life == life && node.wake_generation == generation {
            node.wake_at = None;
            self.tell_osd(osd, Event::Tick);
            if self.canary == Some(Canary::Spin)
                && let Some(generation) = self.osds.get(&osd).map(|node| node.wake_generation)
            {
                let now = self.now();
                self.line.at(now, Ev::OsdWake { osd, life, generation });
            }
        }
    }

    pub(super) fn osd_accepted_peer(&mut self, osd: OsdId, conn: ConnKey, peer: OsdId) {
        self.tell_osd(osd, Event::PeerAccepted { conn: ConnId(conn.0), osd: peer });
    }

    pub(super) fn osd_accepted_client(&mut self, osd: OsdId, conn: ConnKey, client: u16) {
        let Ok(entity) = EntityName::new(EntityKind::Client, &format!("c{client}")) else { return };
        let Some(SessionId(session)) = self.clients.get(&client).and_then(|client| client.id) else { return };
        // OSDs see a client at different addresses: hosts may have several networks, and some use NAT.
        let host = self.host_of(Proc::Client(client));
        let addr = EntityAddr { socket: ([10, osd.0 as u8, 1, host.0 as u8], 0).into(), nonce: session };
        let sender = Sender { client: session, addr, entity, key: CLIENT_KEY, is_ceph: false, host: None };
        self.tell_osd(osd, Event::ClientOpened { conn: ConnId(conn.0), sender });
    }

    pub(super) fn osd_connected(&mut self, osd: OsdId, attempt: Attempt, conn: ConnKey) {
        self.tell_osd(osd, Event::PeerConnected { attempt, conn: ConnId(conn.0) });
    }

    pub(super) fn osd_unreachable(&mut self, osd: OsdId, attempt: Attempt, refused: bool) {
        self.tell_osd(osd, Event::PeerUnreachable { attempt, refused });
    }

    pub(super) fn osd_peer(&mut self, osd: OsdId, conn: ConnKey, message: PeerMessage) {
        self.tell_osd(osd, Event::Peer { conn: ConnId(conn.0), message });
    }

    pub(super) fn osd_peer_closed(&mut self, osd: OsdId, conn: ConnKey, is_unanswered: bool) {
        self.tell_osd(osd, Event::PeerClosed { conn: ConnId(conn.0), is_unanswered });
    }

    pub(super) fn osd_request(
        &mut self,
        osd: OsdId,
        conn: ConnKey,
        request: Box<OpRequest>,
        payload: Payload,
    ) {
        self.tell_osd(osd, Event::ClientRequest { conn: ConnId(conn.0), request, payload });
    }

    pub(super) fn osd_notify_ack(&mut self, osd: OsdId, conn: ConnKey, ack: NotifyAck) {
        self.tell_osd(osd, Event::NotifyAck { conn: ConnId(conn.0), ack });
    }

    pub(super) fn osd_client_closed(&mut self, osd: OsdId, conn: ConnKey, is_silent: bool) {
        let conn = ConnId(conn.0);
        self.tell_osd(
            osd,
            if is_silent { Event::ClientSilent { conn } } else { Event::ClientClosed { conn } },
        );
    }

    pub(super) fn osd_maps(&mut self, osd: OsdId, batch: MapBatch) {
        self.tell_osd(osd, Event::Maps(batch));
    }

    pub(super) fn osd_monitors_said(&mut self, osd: OsdId, ticket: Ticket, outcome: Outcome) {
        let Some(tag) = self.osds.get_mut(&osd).and_then(|node| node.tickets.remove(&ticket)) else { return };
        let answer = match outcome {
            Outcome::Changed(reply) => MonitorAnswer::Done(reply),
            Outcome::Failed(CallError::Refused { code, why }) => MonitorAnswer::Refused { code, why },
            _ => MonitorAnswer::Failed,
        };
        self.tell_osd(osd, Event::Monitors { tag, answer });
    }

    pub(super) fn tell_osd(&mut self, osd: OsdId, event: Event) {
        let (at, now) = (self.now(), self.osd_now(osd));
        let Some(node) = self.osds.get_mut(&osd) else { return };
        let Some(core) = &mut node.core else { return };
        self.log.say(at, Some(Proc::Osd(osd)), || format!("{event:?}"));
        let mut effects = Vec::new();
        core.set_fast_path(self.agreement.draw());
        core.handle(now, event, &mut effects);
        node.events += 1;
        if node.events.is_multiple_of(CHECK_EVERY) {
            // If there are many groups, each check covers the next few of them.
            let (count, turn) = (core.groups().count(), (node.events / CHECK_EVERY) as usize);
            let first = if count > CHECKED_AT_ONCE { turn * CHECKED_AT_ONCE % count } else { 0 };
            let wrong = core
                .groups()
                .skip(first)
                .take(CHECKED_AT_ONCE)
                .find_map(|group| Some((group.pgid(), group.check().err()?)));
            if let Some((pgid, inconsistency)) = wrong {
                return self.fail(Kind::Safety, format!("{pgid} on {osd}: {inconsistency:?}"));
            }
        }
        let life = node.life;
        self.compare_map(osd);
        self.interrupt_split(osd, &mut effects);
        for effect in effects {
            self.log.say(at, Some(Proc::Osd(osd)), || format!("  → {effect:?}"));
            self.agreement.see(&effect);
            self.carry_out_osd(osd, life, effect);
        }
        self.set_osd_wake(osd);
    }

    fn set_osd_wake(&mut self, osd: OsdId) {
        let Some(node) = self.osds.get_mut(&osd) else { return };
        let wake_at = node.core.as_ref().and_then(Osd::next_wakeup).map(|at| at.0);
        if node.wake_at == wake_at {
            return;
        }
        node.wake_at = wake_at;
        node.wake_generation += 1;
        let (life, generation) = (node.life, node.wake_generation);
        if let Some(us) = wake_at {
            let at = self.when_steady(Proc::Osd(osd), us);
            self.line.at(at, Ev::OsdWake { osd, life, generation });
        }
    }

    fn compare_map(&mut self, osd: OsdId) {
        let Some(node) = self.osds.get_mut(&osd) else { return };
        let Some(map) = node.core.as_ref().and_then(Osd::map) else { return };
        if map.epoch == node.seen {
            return;
        }
        node.seen = map.epoch;
        if let Err(why) = self.checks.map(&osd.to_string(), map).and_then(|()| self.check_shards()) {
            self.fail(Kind::Safety, why);
        }
    }

    fn carry_out_osd(&mut self, osd: OsdId, life: u64, effect: Effect) {
        let who = Proc::Osd(osd);
        let Some(node) = self.osds.get_mut(&osd) else { return };
        if node.core.is_none() || node.life != life {
            return;
        }
        match effect {
            Effect::PersistWrite(write) => {
                let write = node.disk.writer.fast_write(write);
                node.disk.commit_change(write);
                self.wake_store(osd);
            }
            Effect::Persist { pgid, txn, .. } => {
                match node.disk.writer.group(pgid, &txn) {
                    Ok(write) => node.disk.commit(write),
                    Err(bad) => {
                        let why = format!("{osd} cannot carry out a change of {pgid}: {bad}");
                        return self.fail(Kind::Safety, why);
                    }
                }
                self.wake_store(osd);
            }
            Effect::RemovePg { pgid } => match node.disk.writer.removal(pgid) {
                Some(write) => {
                    node.disk.commit(write);
                    self.wake_store(osd);
                }
                None => {
                    self.line.after_us(100, Ev::StoreSweep { osd, life, pgid });
                }
            },
            Effect::KeepMaps { full, increments, remove_before } => {
                node.disk.level = node.disk.level.max(Writer::level(full.as_deref(), &increments));
                if self.guest.lets_upgrade(self.shape.ageing) {
                    node.disk.upgrade();
                }
                let write = node.disk.writer.maps_in_steps(full.as_deref(), &increments, remove_before);
                write.into_iter().for_each(|write| node.disk.commit(write));
                self.wake_store(osd);
            }
            Effect::PersistShelf(shelf, change) => {
                let write = node.disk.writer.shelf(shelf, change.clone());
                node.disk.commit(write);
                self.wake_store(osd);
                self.shelf_changes(osd, shelf, &change);
            }
            Effect::SaveSuperblock(superblock) => {
                node.disk.commit(Writer::superblock(&superblock));
                self.wake_store(osd);
            }
            Effect::Query { token, pgid, query } => self.ask_store(osd, token, pgid, query),
            Effect::AskUsage => {
                self.line.after_us(100, Ev::StoreUsage { osd, life });
            }
            Effect::Reply { conn, reply, payload } => {
                self.send(who, ConnKey(conn.0), Lane::Client, Packet::Reply(Box::new(reply), payload));
            }
            Effect::WatchEvent { conn, event } => {
                self.send(who, ConnKey(conn.0), Lane::Client, Packet::Watch(Box::new(event)));
            }
            Effect::Backoff { conn, backoff } => {
                self.send(who, ConnKey(conn.0), Lane::Client, Packet::Backoff(Box::new(backoff)));
            }
            Effect::CloseClient { conn, .. } | Effect::ClosePeer { conn, .. } => {
                self.close(who, ConnKey(conn.0));
            }
            Effect::Connect { attempt, peer: _, addr } | Effect::ConnectPublic { attempt, peer: _, addr } => {
                let peer = Self::listener(&addr);
                self.connect(who, peer, Some(addr.nonce), Purpose::Peer(attempt));
            }
            Effect::ProbePath { addr } => self.begin_probe(who, addr),
            Effect::Send { conn, lane, message } => {
                self.send(who, ConnKey(conn.0), lane, Packet::Peer(Box::new(message)));
            }
            Effect::Subscribe { have } => {
                let wants = Wants { osd_map: Some((have, Need::EveryEpoch)), ..Wants::default() };
                self.session_wants(who, wants);
            }
            Effect::AskMonitors { tag, request } => {
                node.next_ticket += 1;
                let ticket = Ticket(node.next_ticket);
                node.tickets.insert(ticket, tag);
                self.tell_session(who, SessionEvent::Change(ticket, request, MONITOR_TIMEOUT));
            }
            Effect::Tell(news) => self.tell_session(who, SessionEvent::Tell(news)),
            Effect::PeerFault { osd: peer, pgid, why } => {
                self.fail(Kind::Safety, format!("{pgid} on {osd} does not believe {peer}: {why}"));
            }
            Effect::Ceph { conn, .. } => {
                self.fail(Kind::Safety, format!("{osd} takes {conn:?} for a Ceph client"))
            }
            Effect::Report(report) => self.mgr_report(report),
            Effect::Stopped(reason) => self.osd_stopped(osd, life, &reason),
        }
    }

    fn osd_stopped(&mut self, osd: OsdId, life: u64, reason: &StopReason) {
        let excused = match reason {
            StopReason::StoreFailed => self.osds.get(&osd).is_some_and(|node| node.hurt),
            StopReason::StoreHangs { .. } => self.osds.get(&osd).is_some_and(|node| node.disk.hangs),
            _ => false,
        };
        if !excused {
            self.fail(Kind::Crash, format!("{osd} has stopped: {reason}"));
        }
        self.stop(Proc::Osd(osd), false);
        self.line.after_us(RESTART_MS * 1_000, Ev::OsdRestart { osd, life });
    }
}
