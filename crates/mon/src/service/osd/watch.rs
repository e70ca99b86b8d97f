//! Memory of the leader about OSDs: failure reports, the last beacon of each OSD, and since when disks are
//! slow.

use super::command::{in_share, up_share};
use super::failure::{Hosts, Reports, Rules};
use super::limits::MAX_TRIM_PER_TRANSACTION;
use super::overload::Overload;
use super::slow::{SlowDisk, Spell};
use super::timing::{
    BEACON_GRACE_MS, EPOCHS_KEPT_MIN, LAST_ROOM_OUT_MS, MGR_DEAF_AFTER_MS, QUARANTINE_AFTER_MS,
    REDUNDANCY_RETRY_MS, SETTLED_AFTER_MS, SLOW_DISK_AFTER_MS,
};
use super::{Block, ClusterState, QuarantineState, Verdict, quarantine, redundancy, slow};
use crate::service::watch::{Due, Observe, ms, note};
use cairn_core::Steady;
use cairn_mon_api::{Disk, Evidence, FailureReport, LeaderCommand, NodeInfo, PathReport, Request};
use cairn_types::{
    Digest, Epoch, Fenced, HostName, Network, OsdFlag, OsdId, OsdInfo, OsdMap, PathFault, PgProblem, PgState,
    PoolFlag, SharedMap,
};
use std::collections::{BTreeMap, BTreeSet};

/// Memory of the leader about OSDs.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    reports: Reports,
    overload: Overload,
    /// For each OSD that is up: its incarnation and when it last sent a message, in milliseconds.
    last_seen: BTreeMap<OsdId, (Epoch, u64)>,
    /// For each OSD that is down: the epoch in which it went down, and when this leader noticed or, if later,
    /// the maintenance of its machine ended.
    down_since: BTreeMap<OsdId, (Epoch, u64)>,
    /// For each blocklist entry: the state version in which it was last renewed, and when it expires.
    blocked: BTreeMap<Fenced, (u64, u64)>,
    /// For each OSD with measurements: whether its disk is slow, and since when.
    disks: BTreeMap<OsdId, Spell>,
    /// OSDs with slow disks that some pools cannot do without, and when to check that again.
    needed: BTreeMap<OsdId, u64>,
    /// The epoch in which an OSD last went up or down, and when this leader noticed.
    moved: (Epoch, u64),
    hosts: Hosts,
    shards: super::shards::Planned,
    /// OSDs of the map that was last observed.
    osds: SharedMap<OsdId, OsdInfo>,
    blocks: SharedMap<Fenced, Block>,
    /// Machines of the state that was last observed.
    nodes: SharedMap<HostName, NodeInfo>,
    /// The name of the room that was dark in it.
    dark_room: Option<String>,
    /// The index of the room that goes on if the two lose each other.
    pub winner: Option<usize>,
}

impl Observe for Watch {
    fn observe(&mut self, state: &ClusterState, now: Steady) {
        let map = state.osd_map();
        let at = ms(now);
        self.hosts.observe(&self.osds, map);
        for (&osd, before, info) in self.osds.changes(&map.osds) {
            if before.is_some_and(|info| info.up) != info.is_some_and(|info| info.up) {
                self.moved = (map.epoch, at);
                if map.is_up(osd) {
                    self.overload.booted(osd, &self.hosts.topology.host(osd), at);
                } else if self.reports.is_silent(osd) {
                    self.overload.silenced(osd, at);
                }
            }
            let run = |up: bool| info.filter(|info| info.up == up);
            note(&mut self.last_seen, osd, run(true).map(|info| (info.up_from, at)));
            note(&mut self.down_since, osd, run(false).map(|info| (info.down_at, at)));
        }
        self.osds = map.osds.clone();
        let dark_room = map.dark_room().map(|(dark, _)| dark.name.clone());
        if std::mem::replace(&mut self.dark_room, dark_room) != self.dark_room {
            // The OSDs of a room do not return in the same instant.
            self.down_since.values_mut().for_each(|(_, since)| *since = at);
        }
        for (name, before, node) in self.nodes.changes(&state.services.nodes.nodes) {
            if is_serviced(before) && !is_serviced(node) {
                let host = |osd| self.hosts.topology.host(osd);
                let here = self.down_since.iter_mut().filter(|(osd, _)| host(**osd) == name.as_str());
                here.for_each(|(_, (_, since))| *since = at);
            }
        }
        self.nodes = state.services.nodes.nodes.clone();
        // Start the full duration again. Only the clocks of earlier leaders could tell how much of it has
        // passed.
        let ends = |block: &Block| (block.since, at.saturating_add(block.for_ms));
        for (who, _, block) in self.blocks.changes(&state.services.osd.blocks) {
            note(&mut self.blocked, who.clone(), block.map(ends));
        }
        self.blocks = state.services.osd.blocks.clone();
    }

    fn tick(&mut self, state: &ClusterState, digest: Option<&Digest>, now: Steady, due: &mut Due) {
        self.find_dead(state, now, due);
        self.find_out(state, now, due);
        self.shards.tick(state, digest, now, due);
        let mut expired = Vec::new();
        for (who, (since, at)) in &self.blocked {
            if due.reached(*at, now) {
                expired.push((who.clone(), *since));
            }
        }
        if !expired.is_empty() {
            due.ask(LeaderCommand::ExpireBlocklist { entries: expired });
        }
        if let Some(digest) = digest {
            self.find_slow(state, digest, now, due);
            self.find_deaf_mgr(state, digest, now, due);
            for command in fullness(state.osd_map(), digest).into_iter().chain(trim(state, digest)) {
                due.ask(command);
            }
        }
    }
}

impl Watch {
    /// Handles a failure report. Returns the verdict, and a request if the OSD must be marked down.
    pub fn report(
        &mut self,
        state: &ClusterState,
        report: &FailureReport,
        now: Steady,
    ) -> (Verdict, Option<Request>) {
        // An OSD that sends a report is alive.
        if let Some((_, last_seen)) = self.last_seen.get_mut(&report.reporter) {
            *last_seen = ms(now);
        }
        let verdict =
            self.reports.take(report, rules(state, &self.hosts, self.winner, &self.overload, now), ms(now));
        let dead = LeaderCommand::OsdFailed { osd: report.target, up_from: report.up_from };
        (verdict, (verdict == Verdict::Dead).then_some(Request::Leader(dead)))
    }

    /// What speaks for the failure of an OSD, in words.
    pub fn evidence_against(&self, osd: OsdId, now: Steady) -> Option<String> {
        let silent_ms = self.last_seen.get(&osd).map(|(_, at)| ms(now).saturating_sub(*at));
        let silence = silent_ms.filter(|silent_ms| *silent_ms >= BEACON_GRACE_MS);
        let silence = silence.map(|ms| format!("it has not reported to the monitors for {} s", ms / 1_000));
        self.reports.describe(osd, ms(now)).or(silence)
    }

    /// The host of an OSD, if the report of one other host suffices to mark the OSD down.
    pub fn host_judged_alone(&self, osd: OsdId) -> Option<String> {
        (self.hosts.needed(osd) == 1).then(|| self.hosts.topology.host(osd).into_owned())
    }

    /// Returns a fault of the path between two OSDs if both have reported each other for so long that third ones
    /// would have confirmed a failure. Probes miss what only hits their link, such as a firewall's rule for one port.
    pub fn stalled_path(
        &self,
        state: &ClusterState,
        report: &FailureReport,
        now: Steady,
    ) -> Option<PathReport> {
        let FailureReport { reporter, target, up_from, evidence } = *report;
        let Rules { map, silence_ms, .. } = rules(state, &self.hosts, self.winner, &self.overload, now);
        let is_lasting = match evidence {
            Evidence::Silence { for_ms } => for_ms >= 2 * silence_ms,
            other => other == Evidence::Refused,
        };
        let is_meant = map.osds.get(&target).is_some_and(|info| info.up && info.up_from == up_from);
        (is_lasting && is_meant && map.is_up(reporter) && self.reports.accuses(target, reporter, ms(now)))
            .then_some(PathReport {
                reporter,
                target,
                network: Network::Public,
                fault: Some(PathFault::Stalled),
            })
    }

    /// Has a standby take over from a mgr that gets no reports of an OSD whose beacons still arrive here.
    fn find_deaf_mgr(&self, state: &ClusterState, digest: &Digest, now: Steady, due: &mut Due) {
        let is_unheard = |problem: &PgProblem| {
            let seen = problem.acting.first().and_then(|primary| self.last_seen.get(primary));
            let is_alive = seen.is_some_and(|(_, at)| at + MGR_DEAF_AFTER_MS / 2 > ms(now));
            is_alive && problem.state.has(PgState::STALE) && problem.for_ms >= MGR_DEAF_AFTER_MS
        };
        let mgrs = state.mgr_map();
        let is_settled = self.moved.1 + MGR_DEAF_AFTER_MS <= ms(now);
        if let Some((name, info)) = mgrs.active.as_ref().filter(|_| is_settled && !mgrs.standbys.is_empty())
            && digest.problems.iter().any(is_unheard)
        {
            due.ask(LeaderCommand::MgrLost { name: name.clone(), addr: info.addr });
        }
    }

    /// Returns the requests that give the OSDs of a machine the classes of their disks, where they have none.
    pub fn classes(&self, host: &HostName, disks: &[Disk]) -> Vec<Request> {
        let topology = &self.hosts.topology;
        disks
            .iter()
            .flat_map(|disk| disk.osds.iter().map(|(osd, _)| (*osd, Disk::class(disk.is_rotational))))
            .filter(|&(osd, _)| topology.class(osd).is_empty() && topology.host(osd) == host.as_str())
            .map(|(osd, class)| Request::Leader(LeaderCommand::OsdClass((osd, class.to_owned()))))
            .collect()
    }

    /// Returns the requests that record which OSDs of a machine share a disk.
    pub fn shared_disks(&self, state: &ClusterState, host: &HostName, disks: &[Disk]) -> Vec<Request> {
        super::shared_disks::news(&state.services.osd, &self.hosts.topology, host, disks)
    }

    /// Records a beacon of an OSD incarnation.
    pub fn beacon(&mut self, osd: OsdId, up_from: Epoch, now: Steady) {
        if let Some((run, last_seen)) = self.last_seen.get_mut(&osd)
            && *run == up_from
        {
            *last_seen = ms(now);
        }
    }

    fn find_dead(&mut self, state: &ClusterState, now: Steady, due: &mut Due) {
        let map = state.osd_map();
        let rules = rules(state, &self.hosts, self.winner, &self.overload, now);
        let mut dead = self.reports.sweep(rules, ms(now));
        if let Some(end) = self.reports.next_end_ms() {
            due.reached(end, now);
        }
        for (&osd, (_, last_seen)) in &self.last_seen {
            let silent = due.reached(last_seen + BEACON_GRACE_MS, now);
            if silent && !map.flags.has(OsdFlag::NoDown) && rules.may_lose_one {
                dead.push(osd);
            }
        }
        dead.sort_unstable();
        dead.dedup();
        for osd in dead {
            if let Some(info) = map.osds.get(&osd) {
                due.ask(LeaderCommand::OsdFailed { osd, up_from: info.up_from });
            }
        }
    }

    fn find_slow(&mut self, state: &ClusterState, digest: &Digest, now: Steady, due: &mut Due) {
        let judged = slow::judge(&self.hosts.topology, &state.services.osd, digest);
        self.disks.retain(|osd, spell| {
            let next = spell.next(judged.get(osd).map(Option::is_some), ms(now));
            next.filter(|_| state.osd_map().is_up(*osd)).map(|next| *spell = next).is_some()
        });
        for (&osd, slow) in &judged {
            self.disks.entry(osd).or_insert(Spell::new(slow.is_some(), ms(now)));
        }
        for (&osd, &Spell { is_slow, since, .. }) in self.disks.iter().filter(|(_, spell)| !spell.has_break())
        {
            let is_known = state.osd_record(osd).is_some_and(|record| record.affinity_before_slow.is_some());
            if is_slow != is_known && due.reached(since + SLOW_DISK_AFTER_MS, now) {
                due.ask(LeaderCommand::OsdSlow { osd, is_slow });
            }
        }
        self.quarantine_slow(state, digest, judged.into_values().flatten(), now, due);
    }

    /// Marks an OSD with a slow disk down if the other copies suffice, and releases it if they no longer do.
    fn quarantine_slow(
        &mut self,
        state: &ClusterState,
        digest: &Digest,
        slow: impl Iterator<Item = SlowDisk>,
        now: Steady,
        due: &mut Due,
    ) {
        let quarantined: Vec<OsdId> = quarantine::quarantined(state).collect();
        if !quarantined.is_empty() {
            // Only one copy may be missing at a time.
            if redundancy::has_inactive_pgs(digest) {
                quarantined.into_iter().for_each(|osd| due.ask(LeaderCommand::OsdRelease { osd }));
            }
            return;
        }
        let map = state.osd_map();
        self.needed.retain(|_, until| *until > ms(now));
        let (moved, moved_at) = self.moved;
        for SlowDisk { osd, own_us, others_us } in slow {
            let since = self.disks.get(&osd).map_or(ms(now), |spell| spell.since);
            let at = (since + QUARANTINE_AFTER_MS).max(moved_at + SETTLED_AFTER_MS);
            let quarantine = state.osd_record(osd).and_then(|record| record.quarantine);
            let is_waived = quarantine.is_some_and(|quarantine| quarantine.state == QuarantineState::Waived);
            let Some(info) = map.osds.get(&osd).filter(|_| due.reached(at, now) && !is_waived) else {
                continue;
            };
            if digest.osdmap_epoch < moved
                || self.needed.contains_key(&osd)
                || !redundancy::has_all_copies(map, digest, osd)
            {
                continue;
            }
            if redundancy::is_needed_by_pools(map, digest, osd) {
                self.needed.insert(osd, ms(now) + REDUNDANCY_RETRY_MS);
                continue;
            }
            due.ask(LeaderCommand::OsdQuarantine { osd, up_from: info.up_from, own_us, others_us });
        }
    }

    fn find_out(&self, state: &ClusterState, now: Steady, due: &mut Due) {
        let map = state.osd_map();
        let interval_ms = state.config().of_monitors("mon_osd_down_out_interval_ms");
        let (mut still_in, of, min_in) = in_share(state.osd_maps().counts(), state.config());
        if interval_ms == 0 || map.flags.has(OsdFlag::NoOut) {
            return;
        }
        let serviced = self.nodes.iter().filter(|(_, node)| is_serviced(Some(node)));
        let serviced: BTreeSet<&str> = serviced.map(|(name, _)| name.as_str()).collect();
        let dark_room = map.dark_room();
        for (&osd, (_, since)) in &self.down_since {
            let Some(info) = map.osds.get(&osd) else { continue };
            let interval_ms = match dark_room {
                // The rule has no other place for its replicas.
                Some((dark, _)) if dark.has(osd) => continue,
                Some(_) => interval_ms.min(LAST_ROOM_OUT_MS),
                None => interval_ms,
            };
            // An OSD that has never booted has no data to copy elsewhere.
            if !info.is_in() || info.up_from == Epoch(0) || !due.reached(since + interval_ms, now) {
                continue;
            }
            if serviced.contains(&*self.hosts.topology.host(osd)) {
                continue;
            }
            if min_in.reached_by(still_in, of) {
                still_in -= 1;
                due.ask(LeaderCommand::OsdAutoOut { osd });
            }
        }
    }
}

fn is_serviced(node: Option<&NodeInfo>) -> bool {
    node.is_some_and(|node| node.maintenance_since.is_some())
}

fn rules<'a>(
    state: &'a ClusterState,
    hosts: &'a Hosts,
    winner: Option<usize>,
    overload: &Overload,
    now: Steady,
) -> Rules<'a> {
    let grace_ms = state.config().of_monitors("osd_heartbeat_grace_ms");
    let (up, of, min_up) = up_share(state.osd_map(), state.osd_maps().counts(), state.config());
    Rules {
        map: state.osd_map(),
        hosts,
        grace_ms,
        silence_ms: overload.silence_ms(grace_ms, ms(now)),
        may_lose_one: min_up.reached_by(up, of),
        winner: state.osd_map().stretch.as_deref().zip(winner).map(|(stretch, room)| &stretch.rooms[room]),
    }
}

/// Returns commands to set or clear the `full` flags of the cluster and its pools.
fn fullness(map: &OsdMap, digest: &Digest) -> Vec<LeaderCommand> {
    let mut commands = Vec::new();
    let is_full = |(osd, stat): (&OsdId, &cairn_types::OsdStat)| {
        let is_in = map.osds.get(osd).is_some_and(|info| info.is_in());
        is_in && stat.total_bytes > 0 && map.ratios.full.reached_by(stat.used_bytes, stat.total_bytes)
    };
    let full = digest.osds.iter().any(is_full);
    if full != map.flags.has(OsdFlag::Full) {
        commands.push(LeaderCommand::OsdFull { full });
    }
    for (&id, pool) in &map.pools {
        let Some(stat) = digest.pools.get(&id) else { continue };
        let used_up = |quota: u64, used: u64| quota > 0 && used >= quota;
        // An estimate may count holes, and must not stop the writers of a thin pool. It does keep a full pool closed.
        let doubt = if pool.flags.has(PoolFlag::Full) { 0 } else { stat.estimated_bytes };
        let full = used_up(pool.quota_bytes, stat.stored_bytes.saturating_sub(doubt))
            || used_up(pool.quota_objects, stat.objects);
        if full != pool.flags.has(PoolFlag::Full) {
            commands.push(LeaderCommand::PoolFull { pool: id, full });
        }
    }
    commands
}

/// Returns a command to drop old epochs. An epoch can be dropped when all placement groups have been clean
/// since then. The newest [`EPOCHS_KEPT_MIN`] always stay.
fn trim(state: &ClusterState, digest: &Digest) -> Option<LeaderCommand> {
    let map = state.osd_map();
    let wanted: u64 = map.pools.values().map(|pool| u64::from(pool.pg_num)).sum();
    let clean = match digest.last_epoch_clean_min {
        _ if wanted == 0 => map.epoch,
        Some(clean) if digest.pg_total() == wanted => clean,
        _ => return None,
    };
    let kept = state.osd_maps().first();
    let target = clean.0.min(map.epoch.0.saturating_sub(EPOCHS_KEPT_MIN));
    let first = Epoch(target.min(kept.0 + MAX_TRIM_PER_TRANSACTION));
    // Trim at least a quarter of the limit at once. Trimming every epoch separately would double the number
    // of transactions.
    (first.0 >= kept.0 + MAX_TRIM_PER_TRANSACTION / 4).then_some(LeaderCommand::TrimOsdMaps { first })
}
