//! Two rooms: how they are set up, and what must hold *while* a room, the link or the witness is lost.

use super::{Ev, Kind, World};
use crate::network::{HostId, Weather};
use crate::plan::{Proc, Step};
use crate::shape::Rooms;
use crate::timeline::Instant;
use cairn_mon_api::{CrushChange, CrushEdit, OsdCommand, Request, StretchSpec};
use cairn_types::{HealthCode, OsdId, OsdMap, PgId};
use std::collections::{BTreeMap, BTreeSet};

/// Time between two looks, which is also the step of the machines' agents.
pub(super) const TICK_MS: u64 = 50;
/// Time after the beginning of a fault from which on I/O is served, and VMs run.
const IO_RESUMES_MS: u64 = 5_000;
const VMS_RESUME_MS: u64 = 10_000;
/// Longest pause after that. PGs peer when a room returns.
const PAUSE_MAX_MS: u64 = 1_000;
/// An OSD that starts does not know which read leases it has granted, so its PGs also wait for one of those.
const LEASE_MS: u64 = 1_000;
/// Time in which a client that was cut off connects again.
const RECONNECT_MS: u64 = 8_000;

/// What the checks remember between two looks.
#[derive(Default)]
pub(super) struct RoomWatch {
    /// When a fault last began, or the quorum was last missing. `None` before the first fault.
    disturbed_at: Option<Instant>,
    /// Whether anything but the link and the witness has failed.
    has_lost_more: bool,
    served_at: BTreeMap<PgId, Instant>,
    /// When each client was last in a room that had lost.
    cut_off_at: BTreeMap<u16, Instant>,
    /// Number of the OSDs' moves that were checked.
    moves: usize,
}

impl World {
    fn rack_of(&self, host: HostId) -> u16 {
        self.shape.uplink_of(host).map_or(Rooms::OUTSIDE, |host| host.rack)
    }

    pub(super) fn stretch(&mut self) {
        let (Some(rooms), Some(map)) = (self.shape.rooms, self.checks.newest_map()) else { return };
        let hosts = |rack| {
            Vec::from_iter(
                self.shape
                    .hosts
                    .iter()
                    .filter(|host| host.rack == rack)
                    .map(|host| format!("h{}", host.id.0)),
            )
        };
        let spec = StretchSpec {
            rooms: [rooms.preferred, 1 - rooms.preferred].map(|rack| (format!("r{rack}"), hosts(rack))),
            witness: hosts(Rooms::OUTSIDE).remove(0),
        };
        let edit = CrushEdit {
            version: map.crush.version,
            changes: vec![CrushChange::Stretch(Some(spec))],
            pin: true,
        };
        self.demand(Request::Osd(OsdCommand::CrushEdit(edit)));
        let far =
            Weather { delay_min_us: rooms.delay_us, delay_max_us: rooms.delay_us + 300, ..Weather::CALM };
        let all: Vec<HostId> = self.shape.all_hosts().collect();
        for (from, to) in all.iter().flat_map(|from| all.iter().map(move |to| (*from, *to))) {
            if self.rack_of(from) != self.rack_of(to) {
                self.network.set_weather(from, to, Some(far));
            }
        }
        self.create_vms();
        self.line.after_us(TICK_MS * 1_000, Ev::RoomsTick);
    }

    pub(super) fn note_room_fault(&mut self, step: &Step) {
        let is_outside = |host: &HostId| self.rack_of(*host) == Rooms::OUTSIDE;
        let is_more = match step {
            Step::Operator(_) => return,
            Step::PowerOff { hosts, .. } => !hosts.iter().all(is_outside),
            Step::Cut { to, .. } => to.iter().any(is_outside),
            _ => true,
        };
        self.rooms.has_lost_more |= is_more;
        self.rooms.disturbed_at = Some(self.now());
    }

    pub(super) fn rooms_tick(&mut self) {
        self.line.after_us(TICK_MS * 1_000, Ev::RoomsTick);
        if let Err(why) = self.run_vms() {
            return self.fail(Kind::Safety, why);
        }
        if self.shape.rooms.is_some_and(|rooms| rooms.case.is_some())
            && let Err(why) = self.check_rooms()
        {
            self.fail(Kind::Liveness, format!("in two rooms, {why}"));
        }
    }

    pub(super) fn reaches(&self, from: HostId, to: HostId) -> bool {
        self.is_powered(from)
            && self.is_powered(to)
            && !self.network.is_cut(from, to)
            && !self.network.is_cut(to, from)
    }

    pub(super) fn reaches_storage(&self, from: HostId, map: &OsdMap) -> bool {
        map.osds.keys().all(|osd| !map.is_up(*osd) || self.reaches(from, self.host_of(Proc::Osd(*osd))))
    }

    fn has_quorum(&self) -> bool {
        let hosts = || self.mons.values().map(|mon| mon.host);
        hosts()
            .any(|leader| 2 * hosts().filter(|other| self.reaches(leader, *other)).count() > self.mons.len())
    }

    fn check_rooms(&mut self) -> Result<(), String> {
        let now = self.now();
        if !self.has_quorum() {
            self.rooms.disturbed_at = Some(now);
        }
        let Some(since) = self.rooms.disturbed_at.filter(|_| !self.calm) else { return Ok(()) };
        let map =
            self.checks.newest_map().filter(|map| map.stretch.is_some()).ok_or("there are none")?.clone();
        let deadline = since.plus_ms(IO_RESUMES_MS);
        let pause_ms = PAUSE_MAX_MS + if self.rooms.has_lost_more { LEASE_MS } else { 0 };
        let is_late = |from: Instant| now > deadline.max(from.plus_ms(pause_ms));
        self.check_downs(deadline)?;
        let works = |acting: &[OsdId]| {
            let host = |osd: &OsdId| self.host_of(Proc::Osd(*osd));
            acting.iter().all(|a| {
                self.life(Proc::Osd(*a)).is_some() && acting.iter().all(|b| self.reaches(host(a), host(b)))
            })
        };
        let serving: BTreeSet<PgId> = self
            .led()
            .filter(|stats| stats.state.active && works(&stats.acting))
            .map(|stats| stats.pgid)
            .collect();
        for pg in
            map.pools.iter().flat_map(|(&pool, info)| (0..info.pg_num).map(move |seed| PgId { pool, seed }))
        {
            let at = *self.rooms.served_at.entry(pg).or_insert(now);
            if serving.contains(&pg) {
                self.rooms.served_at.insert(pg, now);
            } else if is_late(at) {
                return Err(format!("{pg} has not served since {at}; {}", self.group_states()));
            }
        }
        for n in 0..self.shape.clients {
            let host = self.shape.client_host(n);
            let uplink = self.shape.uplink_of(host);
            let has_lost = uplink.is_some_and(|uplink| !uplink.osds.iter().any(|osd| map.is_up(*osd)));
            let mut is_back = self.rooms.cut_off_at.get(&n).is_none_or(|at| now > at.plus_ms(RECONNECT_MS));
            if (has_lost || !is_back) && !self.reaches_storage(host, &map) {
                self.rooms.cut_off_at.insert(n, now);
                is_back = false;
            }
            if let Some(sent) = self.clients[&n].oldest_sent().filter(|sent| is_back && is_late(*sent)) {
                return Err(format!(
                    "client.{n} has waited since {sent} for {}",
                    self.clients[&n].unanswered()
                ));
            }
        }
        self.check_vms(&map, since.plus_ms(VMS_RESUME_MS))?;
        if now > deadline { self.check_leader() } else { Ok(()) }
    }

    /// The link and the witness never cost the preferred room an OSD, and a repair costs nobody one.
    fn check_downs(&mut self, deadline: Instant) -> Result<(), String> {
        let checked = std::mem::replace(&mut self.rooms.moves, self.checks.moves().len());
        for (at, osd, _) in self.checks.moves()[checked..].iter().filter(|(.., is_up)| !is_up) {
            let rack = self.rack_of(self.host_of(Proc::Osd(*osd)));
            if *at > deadline {
                return Err(format!("{osd} was marked down late, or by a repair"));
            }
            if !self.rooms.has_lost_more && self.shape.rooms.is_some_and(|rooms| rooms.preferred == rack) {
                return Err(format!("{osd} of the preferred room was marked down"));
            }
        }
        Ok(())
    }

    /// A dark room that is cut off has no leader, and health names it.
    fn check_leader(&self) -> Result<(), String> {
        let Some(mon) = self.leading_mon().and_then(|n| self.mons.get(&n)) else { return Ok(()) };
        let Some((map, health)) =
            mon.monitor.as_ref().and_then(|it| Some((it.state()?.osd_map(), it.health()?)))
        else {
            return Ok(());
        };
        let said = health.checks.get(&HealthCode::RoomDark).map(|check| &check.summary);
        let dark = map.dark_room().map(|(dark, _)| dark);
        if said.is_some() != dark.is_some()
            || said
                .zip(dark)
                .is_some_and(|(said, dark)| !said.starts_with(&format!("room {} is dark", dark.name)))
        {
            return Err(format!("health is wrong: {health:?}"));
        }
        let is_inside = dark.is_some_and(|dark| dark.machines.contains_key(&format!("h{}", mon.host.0)));
        if is_inside && !self.reaches_storage(mon.host, map) {
            return Err(format!("the leader is on h{}, in the room that has lost", mon.host.0));
        }
        Ok(())
    }
}
