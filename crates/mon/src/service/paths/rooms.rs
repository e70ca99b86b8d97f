//! Which of two rooms goes on when they lose each other. `docs/internals/rooms.md` has the reasons.

use super::Paths;
use super::isolate::Up;
use crate::Canary;
use crate::service::ClusterState;
use crate::service::health::Quorum;
use crate::service::timing::REPORT_LIFETIME_MS;
use crate::service::watch::ms;
use cairn_core::Steady;
use cairn_types::{Digest, Epoch, OsdInfo, OsdMap, PathFault, PgState, Room, Stretch};
use std::collections::BTreeSet;

/// Time for which a sign of life counts. A monitor without a leader gives one with each election timeout.
const PRESENT_MS: u64 = 1_500;

/// What a monitor knows of the rooms beyond the state. Arrays have the order of [`Stretch::rooms`].
#[derive(Clone, Debug, Default)]
pub(super) struct Rooms {
    /// The newest epoch in or after which each PG is known to have been clean.
    clean_at: Epoch,
    /// Whether the leader hears a monitor on a machine with OSDs that are up.
    is_in_quorum: [bool; 2],
    /// Whether the leader is in the other room, and hears no monitor of this one.
    is_beyond_link: [bool; 2],
    /// Until when a monitor beside OSDs that are up may be running, although the leader does not hear it.
    present_until: [u64; 2],
    /// A room that is down and alone has the newest writes, and until when that counts.
    takes_over: Option<(usize, u64)>,
}

/// What speaks against a room, by falling importance. The loss of OSDs never improves it, so a choice confirms itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Handicap {
    is_dark: bool,
    /// Machines that may lack writes. With two, a PG may have no complete replica in the room.
    lacking: usize,
    /// The epoch in which the room has returned, unless it has caught up since.
    returned: Option<Epoch>,
    /// Machines with an OSD that is down.
    damaged: usize,
}

fn has_osd_up(map: &OsdMap, room: &Room, machine: &str) -> bool {
    room.machines.get(machine).is_some_and(|osds| osds.iter().any(|osd| map.is_up(*osd)))
}

impl Rooms {
    fn handicap(&self, map: &OsdMap, room: &Room) -> Handicap {
        let machines = |test: &dyn Fn(&OsdInfo) -> bool| {
            let is_hit = |osd| map.osds.get(osd).is_some_and(|info| info.is_in() && test(info));
            room.machines.values().filter(|osds| osds.iter().any(is_hit)).count()
        };
        let up = room.osds().filter_map(|osd| map.osds.get(&osd).filter(|info| info.up));
        let oldest = up.map(|info| info.up_from).min();
        Handicap {
            is_dark: oldest.is_none(),
            lacking: machines(&|info| !info.up || info.up_from > self.clean_at)
                .min(Stretch::ROOM_SIZE.into()),
            returned: oldest.filter(|epoch| *epoch > self.clean_at),
            damaged: machines(&|info| !info.up),
        }
    }

    fn handicaps(&self, map: &OsdMap) -> Option<[Handicap; 2]> {
        Some(map.stretch.as_deref()?.rooms.each_ref().map(|room| self.handicap(map, room)))
    }

    pub fn is_heard(&self, room: usize) -> bool {
        self.is_in_quorum[room]
    }

    pub fn take_over(&mut self, room: usize, now: u64) {
        self.takes_over = Some((room, now + REPORT_LIFETIME_MS));
    }
}

impl Paths {
    /// Notes whether the statistics show that all replicas are complete.
    pub fn note_digest(&mut self, state: &ClusterState, digest: &Digest) {
        let wanted: u64 = state.osd_map().pools.values().map(|pool| u64::from(pool.pg_num)).sum();
        let is_clean =
            digest.pgs_where(|state| state.has(PgState::CLEAN) && !state.has(PgState::STALE)) == wanted;
        // A monitor that starts during a fault would otherwise rank the rooms by their first boots.
        let clean_at = if is_clean { Some(digest.osdmap_epoch) } else { digest.last_epoch_clean_min };
        self.rooms.clean_at = self.rooms.clean_at.max(clean_at.unwrap_or_default());
    }

    /// Notes the monitors that the leader hears.
    pub fn note_quorum(&mut self, state: &ClusterState, quorum: &Quorum) {
        let map = state.osd_map();
        let Some(stretch) = map.stretch.as_deref() else { return };
        let is_heard = |room| quorum.members.iter().any(|name| has_osd_up(map, room, name));
        self.rooms.is_in_quorum = stretch.rooms.each_ref().map(is_heard);
        let own = quorum.leader.as_deref().and_then(|leader| stretch.room_of(leader));
        self.rooms.is_beyond_link = [0, 1].map(|room| {
            own == Some(1 - room) && !quorum.members.iter().any(|name| stretch.room_of(name) == Some(room))
        });
    }

    /// Notes that a monitor runs which the leader may not hear.
    pub fn note_monitor(&mut self, state: &ClusterState, name: &str, now: Steady) {
        let map = state.osd_map();
        let rooms = map.stretch.iter().flat_map(|stretch| &stretch.rooms);
        for (room, until) in rooms.zip(&mut self.rooms.present_until) {
            if has_osd_up(map, room, name) {
                *until = ms(now) + PRESENT_MS;
            }
        }
    }

    /// Gives both rooms time to show a new leader that they run.
    pub fn await_rooms(&mut self, until: Steady) {
        self.rooms.present_until = [ms(until); 2];
    }

    /// The room that is to go on if both run: the one that is more complete, or else the preferred one.
    pub fn better_room(&self, state: &ClusterState) -> Option<usize> {
        let [first, second] = self.rooms.handicaps(state.osd_map())?;
        Some((second < first && !Canary::PreferredRoomAlwaysWins.is_on()).into())
    }

    /// The room that has all writes, if the other one may lack some altogether.
    pub(super) fn room_ahead(&self, state: &ClusterState) -> Option<usize> {
        let better = self.better_room(state)?;
        self.rooms.handicaps(state.osd_map())?[1 - better].returned.map(|_| better)
    }

    /// The room that goes on if the two lose each other now. Only the leader can tell.
    pub fn winner(&self, state: &ClusterState, now: Steady) -> Option<usize> {
        let (map, now, better) = (state.osd_map(), ms(now), self.better_room(state)?);
        let (stretch, other) = (map.stretch.as_deref()?, 1 - better);
        if let Some((room, _)) = self.rooms.takes_over.filter(|(_, until)| now < *until) {
            return Some(room);
        }
        let is_present = |room: usize| {
            let mut ends = self.public().flat_map(|(hosts, path)| hosts.into_iter().zip(path.heard));
            self.rooms.is_in_quorum[room]
                || now < self.rooms.present_until[room]
                || ends.any(|(host, heard)| {
                    heard.is_some_and(|(_, last)| now < last + PRESENT_MS)
                        && has_osd_up(map, &stretch.rooms[room], host)
                })
        };
        Some(if !is_present(better) && is_present(other) { other } else { better })
    }

    /// Of two machines in different rooms, the loser's. `None` also if the winner's has faults within its room.
    pub(super) fn losing_end<'a>(
        &self,
        stretch: &Stretch,
        winner: usize,
        hosts: [&'a str; 2],
        now: u64,
    ) -> Option<&'a str> {
        let end_in = |room| hosts.into_iter().find(|host| stretch.room_of(host) == Some(room));
        let (stays, goes) = (end_in(winner)?, end_in(1 - winner)?);
        self.is_sound_in(stretch, winner, stays, now).then_some(goes)
    }

    /// Whether a machine is in a room, and has no faulty path within it.
    pub(super) fn is_sound_in(&self, stretch: &Stretch, room: usize, host: &str, now: u64) -> bool {
        let is_inside = |host: &&str| stretch.room_of(host) == Some(room);
        let mut fresh = self.public().filter(|(_, path)| path.is_fresh(now));
        is_inside(&host) && !fresh.any(|(hosts, _)| hosts.contains(&host) && hosts.iter().all(is_inside))
    }

    /// The machines that run, but do not reach the OSDs that serve in the other room.
    pub fn severed<'a>(&self, state: &'a ClusterState, now: Steady) -> BTreeSet<&'a str> {
        let map = state.osd_map();
        let Some(stretch) = map.stretch.as_deref() else { return BTreeSet::new() };
        // The reports of a dark room take seconds to reach a new leader, which would renew its leases meanwhile.
        let mut rooms = stretch.rooms.iter().zip(self.rooms.is_beyond_link);
        match rooms.find(|(room, is_beyond)| *is_beyond && room.is_dark(map) && map.dark_room().is_some()) {
            Some((room, _)) => room.machines.keys().map(String::as_str).collect(),
            None if self.paths.is_empty() => BTreeSet::new(),
            None => self.severed_among(map, &self.up(state), ms(now)),
        }
    }

    pub(super) fn severed_among<'a>(&self, map: &'a OsdMap, up: &Up, now: u64) -> BTreeSet<&'a str> {
        let mut severed = BTreeSet::new();
        let Some(stretch) = map.stretch.as_deref() else { return severed };
        for (hosts, path) in self.public().filter(|(_, path)| path.is_fresh(now)) {
            let is_cut = !matches!(path.fault, PathFault::Refused | PathFault::Lossy | PathFault::Stalled);
            for end in (0..2).filter(|end| is_cut && path.accuses[*end] && up.contains_key(hosts[1 - end])) {
                let rooms = hosts.map(|host| stretch.room_of(host));
                let Some(room) = rooms[end].filter(|room| rooms[1 - end] == Some(1 - room)) else { continue };
                let room = &stretch.rooms[room];
                // Nobody probes the paths of a machine without OSDs.
                let is_dark = room.is_dark(map);
                let is_hit = |name: &&str| *name == hosts[end] || is_dark && room.machines[*name].is_empty();
                severed.extend(room.machines.keys().map(String::as_str).filter(is_hit));
            }
        }
        severed.retain(|host| !up.contains_key(*host));
        severed
    }
}
