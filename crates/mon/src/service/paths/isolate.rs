//! The leader's choice of the machines whose OSDs are kept down, so that all others reach each other.

use super::Paths;
use super::cover::{self, Cost};
use crate::Canary;
use crate::service::health::Quorum;
use crate::service::osd::redundancy::{has_inactive_pgs, needed_pgs};
use crate::service::timing::REPORT_LIFETIME_MS;
use crate::service::watch::ms;
use crate::service::{ClusterState, Refusal};
use cairn_core::Steady;
use cairn_mon_api::LeaderCommand;
use cairn_mon_api::timing::HEARTBEAT_GRACE_MS;
use cairn_types::{Digest, Network, OsdFlag, OsdId, PathFault, PathProbe, PgState, Stretch};
use cairn_wire::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};

/// Time for which a fault must be reported: a whole probe after the first. Other paths have been probed by then, too.
pub(super) const CONFIRM_MS: u64 = PathProbe::TIMEOUT_MS + 100;
/// Further time for loss, which takes longer to show on each path.
const LOSS_EXTRA_MS: u64 = 1_000;
/// Further time for a witness to say which of two machines loses packets. If it is the leader's, that gets lost too.
const WITNESS_EXTRA_MS: u64 = 1_000;
/// Further time for a machine that has not been heard. It may be looking for another monitor.
const SILENT_EXTRA_MS: u64 = 1_900;
/// Least time between two counts of all PGs.
const WEIGH_INTERVAL_MS: u64 = 500;

pub(super) type Up = BTreeMap<String, Vec<OsdId>>;

/// For each machine, the PGs that would have fewer replicas than `min_size` without it.
fn stopped_pgs<'a>(state: &ClusterState, up: &'a Up) -> BTreeMap<&'a str, u64> {
    let sets = up.iter().flat_map(|(host, osds)| osds.iter().map(move |osd| (*osd, host.as_str()))).collect();
    // The fault itself spoils the statistics, so every replica that is up counts.
    let digest = Digest { osdmap_epoch: state.osd_map().epoch, ..Digest::default() };
    let mut stopped = BTreeMap::new();
    for ((host, _), pgs) in needed_pgs(state.osd_map(), &digest, &sets, |pool| pool.min_size) {
        *stopped.entry(host).or_default() += pgs;
    }
    stopped
}

/// Whether no PG serves, and some are down until this OSD returns.
fn has_newest_writes(state: &ClusterState, digest: &Digest, osd: OsdId) -> bool {
    digest.osdmap_epoch >= state.osd_map().epoch
        && digest.pgs_where(|state| state.has(PgState::ACTIVE) && !state.has(PgState::STALE)) == 0
        && digest.problems.iter().any(|pg| pg.state.has(PgState::DOWN) && pg.blocked_by.contains(&osd))
}

/// Whether PGs wait for replicas to reach `min_size`. Admission and isolation both ask, so that they do not take turns.
fn lacks_replicas(digest: Option<&Digest>) -> bool {
    digest.is_some_and(|digest| digest.pgs_where(|state| state.has(PgState::PEERED)) > 0)
}

/// Has a standby take over from a mgr that some OSDs cannot reach.
fn replace_mgr(state: &ClusterState, culprits: &BTreeSet<String>) -> Vec<LeaderCommand> {
    let map = state.mgr_map();
    let has_other = map.standbys.keys().any(|name| !culprits.contains(name));
    let Some((name, info)) = map.active.as_ref().filter(|(name, _)| has_other && culprits.contains(name))
    else {
        return Vec::new();
    };
    let lost = map.standbys.iter().filter(|(name, _)| culprits.contains(*name)).chain([(name, info)]);
    lost.map(|(name, info)| LeaderCommand::MgrLost { name: name.clone(), addr: info.addr }).collect()
}

impl Paths {
    /// Returns the lasting faults between machines that are both alive, and the silent machines that have to go.
    fn disputes(
        &self,
        state: &ClusterState,
        up: &Up,
        leader: Option<&str>,
        rooms: Option<(&Stretch, usize)>,
        now: u64,
    ) -> (Vec<[&str; 2]>, BTreeSet<&str>) {
        let grace_ms: u64 = state.config().of_monitors("osd_heartbeat_grace_ms");
        let confirm_ms = CONFIRM_MS + grace_ms.saturating_sub(HEARTBEAT_GRACE_MS);
        let reaches_another = |host: &str| {
            let cut = self.public().filter(|(hosts, path)| path.is_faulty(now) && hosts.contains(&host));
            let cut = cut.filter(|(hosts, _)| hosts.iter().all(|host| up.contains_key(*host)));
            up.contains_key(host) && cut.count() + 1 < up.len()
        };
        let (mut mutual, mut silent) = (Vec::new(), BTreeSet::new());
        for (hosts, path) in self.public().filter(|(_, path)| path.is_fresh(now)) {
            let awaits_witness = up.len() == 2
                && hosts.iter().all(|host| up.contains_key(*host))
                && path.faulty_end(now).is_none()
                && leader.is_some_and(|own| hosts.contains(&own));
            let confirm_ms = match path.fault {
                PathFault::Lossy if awaits_witness => confirm_ms + LOSS_EXTRA_MS + WITNESS_EXTRA_MS,
                PathFault::Lossy => confirm_ms + LOSS_EXTRA_MS,
                _ => confirm_ms,
            };
            let unheard = usize::from(path.alive(now)[0].is_some());
            // The losing room's machine goes out whether it is alive or not, so nothing is gained by waiting for it.
            let loser = rooms.and_then(|(stretch, winner)| self.losing_end(stretch, winner, hosts, now));
            let loses = loser == Some(hosts[unheard]) && path.accuses[1 - unheard];
            let silent_ms = confirm_ms + if loses { 0 } else { SILENT_EXTRA_MS };
            match path.mutual_ms(now) {
                Some(for_ms) => mutual.extend((for_ms >= confirm_ms).then_some(hosts)),
                // A machine that reaches nobody must not take the others out. With two, the witness decides.
                None if path.reported_at - path.since >= silent_ms
                    && up.contains_key(hosts[unheard])
                    && (reaches_another(hosts[1 - unheard])
                        || up.len() == 2 && path.faulty_end(now) == Some(unheard)) =>
                {
                    silent.insert(hosts[unheard]);
                }
                None => {}
            }
        }
        mutual.retain(|hosts| !hosts.iter().any(|host| silent.contains(host)));
        (mutual, silent)
    }

    /// Returns the commands after which no faulty path has OSDs up at both ends. Call it after each report.
    pub fn isolate(
        &mut self,
        state: &ClusterState,
        quorum: &Quorum,
        digest: Option<&Digest>,
        now: Steady,
    ) -> Vec<LeaderCommand> {
        let rooms = state.osd_map().stretch.as_deref().zip(self.winner(state, now));
        let (map, up, now) = (state.osd_map(), self.up(state), ms(now));
        let (mut edges, mut given) = self.disputes(state, &up, quorum.leader.as_deref(), rooms, now);
        if let Some((stretch, winner)) = rooms {
            // A new leader may not have heard the winner's machines yet.
            given.retain(|host| !self.is_sound_in(stretch, winner, host, now));
            let serving = edges.iter().filter(|hosts| hosts.iter().all(|host| up.contains_key(*host)));
            given.extend(serving.filter_map(|hosts| self.losing_end(stretch, winner, *hosts, now)));
            given.extend(self.severed_among(map, &up, now));
            edges.retain(|hosts| !hosts.iter().any(|host| given.contains(host)));
        }
        // A machine that is out stays the culprit while the others serve. Otherwise the last faulty paths of a repair
        // would make a smaller set of the machines that have the newest writes.
        if !lacks_replicas(digest) && !Canary::RepairDownsServing.is_on() {
            let serves = |host: &str| up.contains_key(host) && !self.is_blamed(host, now);
            let ends = edges.iter().flat_map(|&[one, other]| [[one, other], [other, one]]);
            given.extend(
                ends.filter(|[out, other]| !up.contains_key(*out) && serves(other)).map(|[out, _]| out),
            );
            edges.retain(|hosts| !hosts.iter().any(|host| given.contains(host)));
        }
        let choose = |cost: &dyn Fn(&str) -> Cost| -> BTreeSet<String> {
            cover::smallest(&edges, &cost).union(&given).map(|host| (*host).to_owned()).collect()
        };
        let settled = choose(&|host| [self.standing(host, up.contains_key(host), now), 0, 0, 0, 0, 0]);
        if !settled.iter().any(|host| up.contains_key(host)) {
            self.culprits = settled;
            return replace_mgr(state, &self.culprits);
        }
        if now < self.weigh_at || map.flags.has(OsdFlag::NoDown) {
            return Vec::new();
        }
        let stopped = stopped_pgs(state, &up);
        let recovery = PgState::RECOVERING | PgState::RECOVERY_WAIT;
        let recovers = digest.is_some_and(|digest| digest.pgs_where(|state| state.has_any(recovery)) > 0);
        let is_clean = digest.is_some_and(|digest| {
            digest.osdmap_epoch >= map.epoch && digest.pgs_where(|state| !state.has(PgState::CLEAN)) == 0
        });
        // An OSD that booted during the fault has not even begun to recover, and no third replica makes up for it.
        let recovers = recovers || up.len() == 2 && !is_clean;
        let weigh = |host: &str, osds: &[OsdId]| -> Cost {
            let vms = state.services.vms.ha.vms.values().filter_map(|vm| vm.placement.occupies());
            // During recovery, the machine that came up last lacks the most.
            let age = osds.iter().map(|osd| map.epoch.0.saturating_sub(map.osds[osd].up_from.0)).min();
            [
                self.standing(host, true, now),
                stopped.get(host).copied().unwrap_or(0),
                age.filter(|_| recovers).map_or(0, u64::from),
                vms.filter(|node| node.as_str() == host).count() as u64,
                quorum.members.iter().chain(&quorum.leader).filter(|name| *name == host).count() as u64,
                osds.len() as u64,
            ]
        };
        let costs: BTreeMap<&str, Cost> =
            up.iter().map(|(host, osds)| (host.as_str(), weigh(host, osds))).collect();
        self.culprits = choose(&|host| {
            costs.get(host).copied().unwrap_or_else(|| [self.standing(host, false, now), 0, 0, 0, 0, 0])
        });
        self.weigh_at = now + WEIGH_INTERVAL_MS;
        let is_behind =
            |state: PgState| !state.has(PgState::ACTIVE) || state.has_any(recovery | PgState::STALE);
        // With two replicas, the one that stays up may be the only one with the newest writes.
        let has_recovered = up.len() > 2
            || digest
                .is_some_and(|digest| digest.osdmap_epoch >= map.epoch && digest.pgs_where(is_behind) == 0);
        let mut commands = Vec::new();
        for (host, osds) in up.iter().filter(|(host, _)| self.culprits.contains(*host)) {
            let own = self.paths.iter_mut().filter(|((network, hosts), path)| {
                *network == Network::Public && hosts.contains(host) && path.is_faulty(now)
            });
            let own: Vec<_> = own.map(|(_, path)| path).collect();
            // PGs that serve slowly, or only old clients, are better than PGs that do not serve. They were counted
            // for one machine, so a second one waits for the next count.
            let is_needed = stopped.contains_key(host.as_str()) || !commands.is_empty();
            let is_lossy = own.iter().any(|path| path.fault == PathFault::Lossy);
            if is_needed && is_lossy
                || (is_needed || lacks_replicas(digest)) && own.iter().all(|path| path.spares_links())
                || is_lossy && !has_recovered && own.iter().any(|path| path.has_admitted)
            {
                continue;
            }
            for path in own {
                path.isolations += u32::from(!std::mem::replace(&mut path.has_isolated, true));
            }
            commands.extend(
                osds.iter().map(|&osd| LeaderCommand::OsdFailed { osd, up_from: map.osds[&osd].up_from }),
            );
        }
        commands
    }

    /// Refuses the boot of an OSD whose path to a machine with OSDs that are up is faulty or on probation.
    /// `is_needed`: the OSD has PGs with too few other replicas up.
    pub fn check_boot(
        &mut self,
        state: &ClusterState,
        (osd, is_needed): (OsdId, bool),
        digest: Option<&Digest>,
        now: Steady,
    ) -> Result<(), Refusal> {
        if self.paths.is_empty() || state.osd_map().is_up(osd) {
            return Ok(());
        }
        self.heard(state, osd, now);
        let has_newest = digest.is_some_and(|digest| has_newest_writes(state, digest, osd));
        let stretch = state.osd_map().stretch.as_deref();
        let room = stretch.and_then(|stretch| stretch.room_of_osd(osd));
        if let Some(room) = room.filter(|_| has_newest) {
            self.rooms.take_over(room, ms(now));
        }
        // The loser's machines go out instead.
        let loser = room.filter(|_| room == self.winner(state, now)).map(|room| 1 - room);
        let yields = |other: &str| loser.is_some() && stretch.and_then(|it| it.room_of(other)) == loser;
        let serving = room.map(|room| 1 - room).filter(|other| self.rooms.is_heard(*other));
        let is_in_other_room =
            |other: &str| serving.is_some() && stretch.and_then(|it| it.room_of(other)) == serving;
        let (host, up, now) = (self.topology.host(osd), self.up(state), ms(now));
        let is_missed = is_needed && digest.is_none_or(has_inactive_pgs);
        let takes_over = up.len() == 1 && has_newest;
        for (hosts, path) in self.public().filter(|(_, path)| !takes_over && now < path.probation_end()) {
            let Some(end) = hosts.iter().position(|name| *name == host).map(|own| 1 - own) else { continue };
            let other = hosts[end];
            let carries_data = !path.is_faulty(now) || path.fault == PathFault::Lossy;
            // The other machine stays only until this one has taken its place.
            let relieves = self.culprits.contains(other) && !self.culprits.contains(&*host);
            // The map keeps dead OSDs up while too few others are.
            if up.contains_key(other)
                && !yields(other)
                && (path.alive(now)[end].is_some() || is_in_other_room(other))
                && !(carries_data && (is_missed || relieves)
                    || path.spares_links() && is_missed && lacks_replicas(digest))
            {
                let why = format!(
                    "{osd} is kept down until the network between {host} and {other} works; see `cairn health`"
                );
                return Err(Refusal::OfService { code: ErrorCode::AGAIN, why });
            }
        }
        // No PG serves in a new interval before the map has its primary's `up_thru`.
        let osds = &state.osd_map().osds;
        let is_behind = osds.get(&osd).is_none_or(|own| osds.values().any(|it| it.up_thru >= own.down_at));
        let own = self.paths.iter_mut().filter(|((_, hosts), _)| hosts.iter().any(|name| *name == host));
        for ((_, hosts), path) in own {
            path.has_admitted |= is_behind;
            if takes_over {
                path.blamed_until =
                    hosts.each_ref().map(|name| if *name == host { 0 } else { now + REPORT_LIFETIME_MS });
            }
        }
        Ok(())
    }
}
