//! Health checks for OSDs and cluster flags.

use super::{View, add, count_of};
use crate::service::health::NETWORK_FIRST;
use crate::service::nodes::crashes::last_crash;
use crate::service::nodes::health::reported;
use crate::service::nodes::machine::machines;
use crate::service::osd::command::flapping_until;
use crate::service::osd::crush::Topology;
use crate::service::osd::slow::{self, SlowDisk};
use crate::service::osd::{QuarantineState, quarantine, shared_disks};
use crate::service::timing::SILENT_AFTER_MS;
use cairn_types::{
    Health, HealthCode, OsdFlag, OsdId, OsdMap, OsdStat, PgState, Ratio, Ratios, Severity, Unheard,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let map = view.state.osd_map();
    let topology = Topology::of(&map.crush);
    osds_down(view, &topology, health);
    silent(view, &topology, health);
    flapping(view, health);
    fullness(view, health);
    flags(map, health);
    slow_ops(view, health);
    damage(view, health);
    slow_disks(view, &topology, health);
    unheard(view, &topology, health);
    shared_disks::check(view, &topology, health);
}

fn osds_down(view: View<'_>, topology: &Topology, health: &mut Health) {
    let map = view.state.osd_map();
    let quarantined: BTreeSet<OsdId> = quarantine::quarantined(view.state).collect();
    let reported = reported(view);
    let is_down = |osd: &OsdId| {
        let is_down = map.osds.get(osd).is_some_and(|info| !info.up && info.is_in());
        is_down && !reported.contains(&*topology.host(*osd)) && !view.is_isolated(&topology.host(*osd))
    };
    let down: Vec<OsdId> = map.osds.keys().copied().filter(is_down).collect();
    let detail: Vec<String> = down
        .iter()
        .map(|osd| {
            let root = topology.root(*osd).map(|root| format!("root={root},")).unwrap_or_default();
            let gone = match map.osds[osd].is_destroyed() {
                true => " and destroyed",
                false if quarantined.contains(osd) => ", kept so because its disk is slow",
                false => "",
            };
            let crash = last_crash(view.state, &(*osd).into())
                .map(|crash| format!("; its last crash: {}", crash.reason));
            let others: Vec<String> = shared_disks::neighbours(&view.state.services.osd, topology, *osd)
                .iter()
                .map(OsdId::to_string)
                .collect();
            let shared = match shared_disks::log_of(&view.state.services.osd, *osd) {
                Some(disk) => {
                    let others = shared_disks::log_neighbours(&view.state.services.osd, topology, *osd);
                    let has_failed = !others.is_empty() && others.iter().all(is_down);
                    format!(
                        "; its log is on the disk {disk}{}",
                        if has_failed { ", all of whose OSDs are down" } else { "" }
                    )
                }
                None if others.is_empty() => String::new(),
                None => format!("; it shares its disk with {}", others.join(", ")),
            };
            format!(
                "{osd} ({root}host={}) is down{gone}{shared}{}",
                topology.host(*osd),
                crash.unwrap_or_default()
            )
        })
        .collect();
    let summary = format!("{} down", count_of(down.len() as u64, "OSD"));
    let replacement = replacement(view, topology, &down);
    let step = if are_destroyed(view, &down) {
        format!("a destroyed OSD cannot start; replace it: {replacement}")
    } else {
        format!(
            "look at the OSD's log and its disk, and start it again; if the disk is dead, replace it: {replacement}"
        )
    };
    let is_orphan = |osd: &OsdId| {
        !map.osds[osd].is_destroyed() && map.auth.get(&(*osd).into()).is_some_and(|it| it.is_revoked())
    };
    let step = if down.iter().any(is_orphan) {
        format!(
            "if its machine was removed or reinstalled, take the disk over with `cairn osd adopt`; otherwise {step}"
        )
    } else {
        step
    };
    // A link that comes and goes is as likely as a disk.
    let all_flap = down.iter().all(|osd| flapping_until(view.state.osd_record(*osd), view.now).is_some());
    let flapping =
        all_flap.then_some("find the cause as OSD_FLAPPING says; the OSDs then boot by themselves");
    let locked: Vec<OsdId> = view.state.services.nodes.keys.locked(map).collect();
    let unlock = down.iter().all(|osd| locked.contains(osd)).then_some("unlock the disks as OSD_LOCKED says");
    let remedy = unlock.or(flapping);
    add(health, HealthCode::OsdDown, Severity::Warning, summary, detail, remedy.unwrap_or(&step));

    let hosts = topology.by_host();
    let dead: Vec<(&&str, &Vec<OsdId>)> =
        hosts.iter().filter(|(_, osds)| !osds.is_empty() && osds.iter().all(is_down)).collect();
    let osds: usize = dead.iter().map(|(_, osds)| osds.len()).sum();
    let detail = dead
        .iter()
        .map(|(host, osds)| format!("host {host} ({}) is down", count_of(osds.len() as u64, "OSD")));
    let detail = detail.collect();
    let summary = format!("{} ({}) down", count_of(dead.len() as u64, "host"), count_of(osds as u64, "OSD"));
    let machines = machines(view.state, view.quorum);
    let answers = |host: &str| machines.get(host).is_some_and(|machine| !machine.is_down());
    let step = if dead.iter().all(|(host, _)| answers(host)) {
        "the machine answers, but none of its OSDs: look at its disks and their controller"
    } else {
        "look at the host's power and network, then start its daemons"
    };
    add(health, HealthCode::OsdHostDown, Severity::Warning, summary, detail, remedy.unwrap_or(step));
}

/// The commands that give these OSDs new disks. `osd replace` needs the agent of a machine.
fn replacement(view: View<'_>, topology: &Topology, osds: &[OsdId]) -> String {
    let id = if let [osd] = osds { osd.0.to_string() } else { "ID".to_owned() };
    let nodes: BTreeSet<String> =
        view.state.services.nodes.nodes.iter().map(|(name, _)| name.to_string()).collect();
    let others = osds
        .first()
        .map(|osd| shared_disks::neighbours(&view.state.services.osd, topology, *osd))
        .unwrap_or_default();
    match osds.iter().all(|osd| nodes.contains(&*topology.host(*osd))) {
        true if !others.is_empty() && osds[1..].iter().all(|osd| others.contains(osd)) => {
            let with: Vec<String> = others.iter().map(|osd| osd.0.to_string()).collect();
            format!("`cairn osd replace {} --with {} --device PATH`", osds[0].0, with.join(","))
        }
        true => format!("`cairn osd replace {id} --device PATH`"),
        false if are_destroyed(view, osds) => format!("remove its store, then `cairn osd create --id {id}`"),
        false => {
            format!("`cairn osd destroy {id} --yes`, remove its store, then `cairn osd create --id {id}`")
        }
    }
}

fn are_destroyed(view: View<'_>, osds: &[OsdId]) -> bool {
    osds.iter().all(|osd| view.state.osd_map().osds.get(osd).is_some_and(|info| info.is_destroyed()))
}

/// OSDs are marked down on the word of others. If all fail at once, or there is only one, that takes until their
/// beacons are missed, and until then their PGs keep the state of their last report.
fn silent(view: View<'_>, topology: &Topology, health: &mut Health) {
    let Some(digest) = view.digest else { return };
    let map = view.state.osd_map();
    let mut silent_ms: BTreeMap<OsdId, u64> = BTreeMap::new();
    for problem in &digest.problems {
        let Some(&primary) = problem.acting.first() else { continue };
        let is_known_down = map.osds.get(&primary).is_some_and(|info| !info.up && info.is_in());
        if problem.state.has(PgState::STALE) && problem.for_ms >= SILENT_AFTER_MS && !is_known_down {
            silent_ms.entry(primary).or_insert(problem.for_ms);
        }
    }
    let line = |(osd, ms): (&OsdId, &u64)| {
        format!("{osd} on host {} has not reported its PGs for {} s", topology.host(*osd), ms / 1_000)
    };
    let detail: Vec<String> = silent_ms.iter().map(line).collect();
    let stale = digest.pgs_where(|state| state.has(PgState::STALE));
    let summary = format!(
        "{} silent: the state of {} is not known",
        count_of(detail.len() as u64, "OSD"),
        count_of(stale, "pg")
    );
    let step = "I/O to these PGs may wait: check that the OSDs run, and that they reach the active mgr";
    add(health, HealthCode::OsdSilent, Severity::Warning, summary, detail, step);
}

fn flapping(view: View<'_>, health: &mut Health) {
    let map = view.state.osd_map();
    let kept_down = map.osds.iter().filter(|(_, info)| !info.up).filter_map(|(&osd, _)| {
        let until = flapping_until(view.state.osd_record(osd), view.now)?;
        Some(format!("{osd} failed again and again and is kept down until {until}"))
    });
    let detail: Vec<String> = kept_down.collect();
    let summary = format!("{} kept down for flapping", count_of(detail.len() as u64, "OSD"));
    let step = "look at its log, its disk and both its networks; it boots again at the time given, or after `cairn osd in ID`";
    add(health, HealthCode::OsdFlapping, Severity::Warning, summary, detail, step);
}

fn fullness(view: View<'_>, health: &mut Health) {
    let Some(digest) = view.digest else { return };
    let map = view.state.osd_map();
    let ratios = map.ratios;
    let levels: [(HealthCode, Severity, &str, Ratio, Ratio, &str); 3] = [
        (
            HealthCode::OsdFull,
            Severity::Error,
            "full",
            ratios.full,
            Ratio(u32::MAX),
            if map.all_used_shard_sets().any(|(_, set)| set.serving(map).count() <= set.code.data.into()) {
                "clients write nothing until there is room: first start or replace the OSDs that are down, without \
                 which data cannot be folded into shards"
            } else {
                "clients write nothing until there is room: add OSDs, or delete images or snapshots"
            },
        ),
        (
            HealthCode::OsdBackfillFull,
            Severity::Warning,
            "backfillfull",
            ratios.backfillfull,
            ratios.full,
            "add OSDs or delete data; no backfill goes to these OSDs",
        ),
        (
            HealthCode::OsdNearFull,
            Severity::Warning,
            "nearfull",
            ratios.nearfull,
            ratios.backfillfull,
            "add OSDs or delete data before they are full; `cairn osd df` shows whether the spread is uneven",
        ),
    ];
    let usual = Ratios::default();
    for ((code, severity, word, from, below, step), usual) in
        levels.into_iter().zip([usual.full, usual.backfillfull, usual.nearfull])
    {
        let detail: Vec<String> = digest
            .osds
            .iter()
            .filter(|(osd, stat)| map.osds.contains_key(osd) && stat.total_bytes > 0)
            .filter(|(_, stat)| {
                from.reached_by(stat.used_bytes, stat.total_bytes)
                    && !below.reached_by(stat.used_bytes, stat.total_bytes)
            })
            .map(|(osd, stat)| {
                let percent = u128::from(stat.used_bytes) * 100 / u128::from(stat.total_bytes);
                let why = if !usual.reached_by(stat.used_bytes, stat.total_bytes) {
                    format!(": `cairn config ratios` has lowered the limit from {usual} to {from}")
                } else if u128::from(stat.metadata_percent) >= percent {
                    ": snapshots or small objects use up its space for metadata".to_owned()
                } else {
                    String::new()
                };
                format!("{osd} is {word} at {percent}%{why}")
            })
            .collect();
        let summary = format!("{} {word}", count_of(detail.len() as u64, "OSD"));
        add(health, code, severity, summary, detail, step);
    }
}

fn flags(map: &OsdMap, health: &mut Health) {
    let set: Vec<OsdFlag> = map.flags.iter().collect();
    let severity = if map.flags.has(OsdFlag::Pause) || map.flags.has(OsdFlag::Full) {
        Severity::Error
    } else {
        Severity::Warning
    };
    let detail = set.iter().map(|flag| match flag {
        OsdFlag::Pause => "flag 'pause' is set: all reads and writes of clients wait".to_owned(),
        OsdFlag::Full => "flag 'full' is set: an OSD is full, and clients write nothing".to_owned(),
        flag => format!("flag '{flag}' is set"),
    });
    let detail = detail.collect();
    let summary = format!("flag(s) {} set", map.flags);
    let unset = set.iter().filter(|flag| **flag != OsdFlag::Full);
    let unset = unset.map(|flag| format!("`cairn osd unset {flag}`")).collect::<Vec<_>>().join(", ");
    let step = if unset.is_empty() {
        "make room: 'full' clears itself".to_owned()
    } else {
        format!("clear each when its reason is over: {unset}")
    };
    add(health, HealthCode::OsdMapFlags, severity, summary, detail, &step);
}

fn unheard(view: View<'_>, topology: &Topology, health: &mut Health) {
    let Some(digest) = view.digest else { return };
    let line = |(Unheard { osd, network }, by): &(Unheard, u32)| {
        let host = topology.host(*osd);
        format!(
            "{osd} on host {host} does not answer {} on the {network} network",
            count_of((*by).into(), "OSD")
        )
    };
    // A machine with a bad port misses all others, and they are healthy.
    let is_suspect = |(Unheard { osd, network }, _): &&(Unheard, u32)| {
        let ports =
            || view.paths.into_iter().flat_map(|paths| &paths.faulty_ports).filter(|(on, _)| on == network);
        ports().next().is_none() || ports().any(|(_, host)| *host == topology.host(*osd))
    };
    let detail: Vec<String> = digest.unheard.iter().filter(is_suspect).map(line).collect();
    let summary = format!("{} reached on one of two networks only", count_of(detail.len() as u64, "OSD"));
    let step = "look at the interface, cable, MTU and firewall of that network, first on the host that most OSDs miss";
    add(health, HealthCode::OsdUnreachable, Severity::Warning, summary, detail, step);
}

fn slow_disks(view: View<'_>, topology: &Topology, health: &mut Health) {
    let map = view.state.osd_map();
    let line = |SlowDisk { osd, own_us, others_us }: SlowDisk, verb: &str| {
        let ms = |us: u32| format!("{}.{} ms", us / 1_000, us / 100 % 10);
        let (host, own, others) = (topology.host(osd), ms(own_us), ms(others_us));
        format!("the disk of {osd} on host {host} {verb} {own} for a change, others of its kind {others}")
    };
    // This includes OSDs that are already out.
    let quarantined = map.osds.iter().filter(|(_, info)| !info.up).filter_map(|(&osd, _)| {
        let quarantine = view
            .state
            .osd_record(osd)?
            .quarantine
            .filter(|quarantine| quarantine.state == QuarantineState::Active)?;
        let slow = SlowDisk { osd, own_us: quarantine.own_us, others_us: quarantine.others_us };
        Some(format!("{}: taken out of service at {}", line(slow, "took"), quarantine.since))
    });
    let mut detail: Vec<String> = quarantined.collect();
    let is_quarantined = !detail.is_empty();
    let judged =
        view.digest.map(|digest| slow::judge(topology, &view.state.services.osd, digest)).unwrap_or_default();
    detail.extend(judged.into_values().flatten().map(|slow| line(slow, "takes")));
    let summary = format!("{} much slower than others", count_of(detail.len() as u64, "disk"));
    let step = if is_quarantined {
        &format!(
            "look at the disk (`smartctl -a`) and the kernel's log. Its OSD boots by itself when the disk is fast again or its copies are needed, \
         and at once after `cairn osd in ID`. To replace the disk: {}",
            replacement(view, topology, &quarantine::quarantined(view.state).collect::<Vec<_>>())
        )
    } else {
        "writes to its groups wait for it: look at the disk (`smartctl -a`) and the kernel's log. The monitors take it out of service if it stays so \
         and no group needs it; `cairn osd out ID` copies its data elsewhere"
    };
    add(health, HealthCode::OsdSlowDisk, Severity::Warning, summary, detail, step);
}

/// Read errors from which on a disk is named. A single bad sector is repaired.
const READ_ERRORS_MIN: u64 = 10;
/// Damaged objects from which on a disk is named.
const DAMAGED_MIN: u64 = 10;

fn damage(view: View<'_>, health: &mut Health) {
    let Some(digest) = view.digest else { return };
    let bad = digest
        .osds
        .iter()
        .filter(|(_, stat)| stat.damaged_objects.saturating_add(stat.metadata_repairs) >= DAMAGED_MIN);
    let line = |(osd, stat): (&OsdId, &OsdStat)| {
        let blocks = (stat.metadata_repairs > 0)
            .then(|| format!(" and {} of metadata", count_of(stat.metadata_repairs, "block")));
        format!(
            "{osd} found {} damaged objects{} on its disk since it started",
            stat.damaged_objects,
            blocks.unwrap_or_default()
        )
    };
    let detail: Vec<String> = bad.map(line).collect();
    let summary = format!("{} with a disk that damages data", count_of(detail.len() as u64, "OSD"));
    let step = "other copies have repaired the data: look at the disk (`smartctl -a`), its cable and the memory of its \
                machine, and replace the disk with `cairn osd replace ID`";
    add(health, HealthCode::OsdTooManyRepairs, Severity::Warning, summary, detail, step);

    let failing = digest
        .osds
        .iter()
        .filter(|(osd, stat)| stat.read_errors >= READ_ERRORS_MIN && view.state.osd_map().is_up(**osd));
    let detail = Vec::from_iter(failing.map(|(osd, stat)| {
        format!("the disk of {osd} failed {} reads in the last 10 minutes", stat.read_errors)
    }));
    let summary = format!("{} with a disk that fails reads", count_of(detail.len() as u64, "OSD"));
    let step = "look at the disk (`smartctl -a`) and its cable. Then run `cairn osd scrub ID`, or `cairn osd replace ID`";
    add(health, HealthCode::OsdReadErrors, Severity::Warning, summary, detail, step);

    let lost = digest
        .osds
        .iter()
        .filter(|(osd, stat)| stat.lost_index_blocks > 0 && view.state.osd_map().is_up(**osd));
    let detail: Vec<String> = lost
        .map(|(osd, stat)| {
            format!("{osd} has no intact copy of {}", count_of(stat.lost_index_blocks, "block"))
        })
        .collect();
    let summary = format!("{} with a damaged index", count_of(detail.len() as u64, "OSD"));
    let step =
        "it may stop at any time, and not start again: replace its disk now with `cairn osd replace ID`";
    add(health, HealthCode::OsdIndexDamaged, Severity::Warning, summary, detail, step);
}

fn slow_ops(view: View<'_>, health: &mut Health) {
    let Some(digest) = view.digest else { return };
    let slow: Vec<_> = digest.osds.iter().filter(|(_, stat)| stat.slow_ops > 0).collect();
    let total: u64 = slow.iter().map(|(_, stat)| u64::from(stat.slow_ops)).sum();
    let detail = slow
        .iter()
        .map(|(osd, stat)| format!("{osd} has {}", count_of(stat.slow_ops.into(), "slow operation")));
    let detail = detail.collect();
    // The OSD that has an operation mostly waits for another one.
    let step = &match super::data::blockers(digest) {
        _ if view.paths.is_some_and(|paths| !paths.named.is_empty()) => NETWORK_FIRST.to_owned(),
        Some(osds) => format!("they wait for {osds}: look at the disk, the load and the log there"),
        None => "`cairn pg ls` shows the PGs that do not serve, and `cairn pg show PG` whom one waits for"
            .to_owned(),
    };
    add(health, HealthCode::SlowOps, Severity::Warning, count_of(total, "slow operation"), detail, step);
}
