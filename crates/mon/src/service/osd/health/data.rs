//! Health checks for placement groups and objects, based on the mgr statistics.

use super::{View, add_counted, count_of, pools};
use crate::service::health::NETWORK_FIRST;
use crate::service::osd::crush::Topology;
use crate::service::timing::INACTIVE_ERROR_AFTER_MS;
use cairn_types::{Digest, Health, HealthCode, OsdId, OsdInfo, PgProblem, PgState, Severity};
use std::collections::BTreeSet;

/// OSDs named in one suggested command, so that it fits on a screen.
const OSDS_NAMED_MAX: usize = 20;
/// Groups named as examples of a common state.
const EXAMPLES: usize = 3;

pub(super) fn check(view: View<'_>, health: &mut Health) {
    availability(view, health);
    let Some(digest) = view.digest else { return };
    degraded(view, digest, health);
    other_states(digest, health);
    objects(digest, health);
}

fn lines(digest: &Digest, test: impl Fn(PgState) -> bool) -> Vec<String> {
    digest.problems.iter().filter(|problem| test(problem.state)).map(line).collect()
}

/// The same for states that many groups have from one cause, so that nobody acts on a single group.
fn examples(digest: &Digest, test: impl Fn(PgState) -> bool) -> Vec<String> {
    let mut lines = lines(digest, &test);
    if lines.len() > EXAMPLES + 1 {
        let more = digest.pgs_where(&test).max(lines.len() as u64) - EXAMPLES as u64;
        lines.truncate(EXAMPLES);
        lines.push(format!("and {more} more, which `cairn pg ls` lists"));
    }
    lines
}

fn line(problem: &PgProblem) -> String {
    let acting: Vec<String> = problem.acting.iter().map(|osd| osd.0.to_string()).collect();
    let seconds = problem.for_ms / 1_000;
    let waits = names(&problem.blocked_by).map(|osds| format!(", waits for {osds}")).unwrap_or_default();
    format!("pg {} is {} for {seconds} s, acting [{}]{waits}", problem.pg, problem.state, acting.join(","))
}

fn names<'a>(osds: impl IntoIterator<Item = &'a OsdId>) -> Option<String> {
    let osds: BTreeSet<_> = osds.into_iter().collect();
    let names: Vec<String> = osds.iter().take(OSDS_NAMED_MAX).map(ToString::to_string).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// The OSDs that PGs wait for.
pub(super) fn blockers(digest: &Digest) -> Option<String> {
    names(digest.problems.iter().flat_map(|problem| &problem.blocked_by))
}

fn is_unavailable(state: PgState) -> bool {
    !state.has(PgState::ACTIVE)
}

fn availability(view: View<'_>, health: &mut Health) {
    let none = Digest::default();
    let digest = view.digest.unwrap_or(&none);
    let map = view.state.osd_map();
    let total: u64 = map.pools.values().map(|pool| u64::from(pool.pg_num)).sum();
    // Placement groups that have not reported count as inactive.
    let silent = total.saturating_sub(digest.pg_total());
    let stopped = pools::without_osds(map);
    let inactive = (digest.pgs_where(is_unavailable) + silent)
        .max(stopped.iter().map(|(pool, _)| u64::from(pool.pg_num)).sum());
    if inactive == 0 {
        return;
    }
    if silent == total && stopped.is_empty() {
        let summary = format!("Reduced data availability: {} unknown", count_of(total, "pg"));
        let step = "the active mgr has sent no statistics lately: start a mgr, or wait for its first ones";
        add_counted(health, HealthCode::PgAvailability, Severity::Warning, summary, total, Vec::new(), step);
        return;
    }
    let stuck = PgState::DOWN | PgState::INCOMPLETE | PgState::STALE;
    let is_late =
        |problem: &PgProblem| is_unavailable(problem.state) && problem.for_ms >= INACTIVE_ERROR_AFTER_MS;
    let severe = digest.problems.iter().any(is_late)
        || digest.pgs_where(|state| state.has_any(stuck)) > 0
        || !stopped.is_empty();
    let severity = if severe { Severity::Error } else { Severity::Warning };
    let summary = format!("Reduced data availability: {} inactive", count_of(inactive, "pg"));
    let detail = stopped.into_iter().map(|(_, why)| why).chain(examples(digest, is_unavailable)).collect();
    let step = match (undo(view), blockers(digest)) {
        _ if digest.pgs_where(|state| state.has(PgState::LOST)) >= inactive => {
            "I/O to these PGs fails, as PG_LOST says".to_owned()
        }
        (Some(steps), _) => {
            format!(
                "I/O to these groups waits and goes on by itself once enough of their OSDs are up and in: {steps}"
            )
        }
        (None, Some(osds)) => {
            format!("I/O to these PGs waits for {osds}: look at the disk, the load and the log there")
        }
        (None, None) => {
            "I/O to these PGs waits until they have peered: look at the logs of their OSDs".to_owned()
        }
    };
    let step = format!("{step}; `cairn pg show PG` says where a PG is and whom it waits for");
    add_counted(health, HealthCode::PgAvailability, severity, summary, inactive, detail, &step);
}

/// Returns the steps that restore the missing copies.
fn undo(view: View<'_>) -> Option<String> {
    let map = view.state.osd_map();
    let topology = Topology::of(&map.crush);
    let osds = |test: fn(&OsdInfo) -> bool| {
        let found = map.osds.iter().filter(|(_, info)| !info.is_destroyed() && test(info));
        let found = found.filter(|(osd, _)| !view.is_isolated(&topology.host(**osd)));
        found.map(|(osd, _)| osd.to_string()).take(OSDS_NAMED_MAX).collect::<Vec<_>>()
    };
    let (down, out) = (osds(|info| !info.up), osds(|info| !info.is_in()));
    let mut steps = Vec::new();
    if view.paths.is_some_and(|paths| !paths.named.is_empty()) {
        steps.push(NETWORK_FIRST.to_owned());
    }
    if !down.is_empty() {
        steps.push(format!("start the OSDs that are down ({})", down.join(", ")));
    }
    if !out.is_empty() {
        steps.push(format!("mark in those that are out with `cairn osd in {}`", out.join(" ")));
    }
    if let Some(destroyed) =
        names(map.osds.iter().filter(|(_, info)| info.is_destroyed() && info.is_in()).map(|(osd, _)| osd))
    {
        steps.push(format!("give those that are destroyed ({destroyed}) new disks with `cairn osd create --id ID`, or mark them out"));
    }
    let lacks_room =
        |pg: &&PgProblem| pg.state.has(PgState::PEERED) && pg.state.has(PgState::BACKFILL_TOOFULL);
    let waiting = view.digest.and_then(|digest| digest.problems.iter().find(lacks_room));
    if let Some((pg, pool)) = waiting.and_then(|pg| Some((pg, map.pools.get(&pg.pg.pool)?))) {
        steps.push(format!(
            "add or enlarge disks, because the OSDs that should hold them have no room, or delete data after \
             `cairn pool set {} min_size {}` and then raise it again (until then, one more failed disk can lose data)",
            pool.name,
            pg.acting.len().max(1)
        ));
    }
    let is_lacking = !steps.is_empty()
        || view.digest.is_some_and(|it| it.pgs_where(|state| state.has(PgState::PEERED)) > 0);
    for pool in map.pools.values().filter(|pool| is_lacking && pool.size > 1 && pool.min_size == pool.size) {
        let (name, fewer) = (&pool.name, pool.size - pool.size / 2);
        if fewer < pool.min_size {
            steps.push(format!(
                "let pool '{name}' go on with a copy missing: `cairn pool set {name} min_size {fewer}`"
            ));
        }
    }
    (!steps.is_empty()).then(|| steps.join("; "))
}

fn degraded(view: View<'_>, digest: &Digest, health: &mut Health) {
    let test = |state: PgState| state.has_any(PgState::DEGRADED | PgState::UNDERSIZED);
    let groups = digest.pgs_where(test);
    if groups == 0 {
        return;
    }
    let copies = digest.sum_of_pools(|pool| pool.counts.copies);
    let missing = digest.sum_of_pools(|pool| pool.counts.degraded);
    let undersized = digest.pgs_where(|state| state.has(PgState::UNDERSIZED));
    let summary = format!(
        "Degraded data redundancy: {missing}/{copies} objects degraded ({}%), {} degraded or undersized, {undersized} undersized",
        percent(missing, copies),
        count_of(groups, "pg"),
    );
    let step = "copies are made by themselves once there are OSDs for them; start the OSDs that are down, or \
                replace their disks";
    let step = if view.paths.is_some_and(|paths| !paths.isolated.is_empty()) { NETWORK_FIRST } else { step };
    let detail = examples(digest, test);
    add_counted(health, HealthCode::PgDegraded, Severity::Warning, summary, groups, detail, step);
}

fn other_states(digest: &Digest, health: &mut Health) {
    let checks = [
        (
            HealthCode::PgDamaged,
            Severity::Error,
            PgState::INCONSISTENT,
            "Possible data damage",
            "inconsistent",
            "`cairn pg scrub PG` names the objects; write their damaged parts again, for example from a backup, and look at the disks of these OSDs",
        ),
        (
            HealthCode::PgRecoveryFull,
            Severity::Error,
            PgState::RECOVERY_TOOFULL,
            "Full OSDs block recovery",
            "recovery_toofull",
            "copies of these groups have no room for what they miss, and I/O to that waits: delete data or add OSDs; recovery \
             tries again by itself every few seconds",
        ),
        (
            HealthCode::PgBackfillFull,
            Severity::Warning,
            PgState::BACKFILL_TOOFULL,
            "Low space hinders backfill",
            "backfill_toofull",
            "OSDs that should take copies are above the backfillfull ratio: add OSDs or delete data; backfill tries again by \
             itself every few seconds",
        ),
    ];
    for (code, severity, state, what, word, step) in checks {
        let count = digest.pgs_where(|found| found.has(state));
        if count > 0 {
            let summary = format!("{what}: {} {word}", count_of(count, "pg"));
            let detail = lines(digest, |found| found.has(state));
            add_counted(health, code, severity, summary, count, detail, step);
        }
    }
}

fn objects(digest: &Digest, health: &mut Health) {
    if digest.unscrubbed > 0 {
        let summary = format!("{} not scrubbed for two weeks", count_of(digest.unscrubbed, "pg"));
        let step = "scrubs run by themselves while groups are active+clean: bring back missing OSDs, and clear the \
                    flag with `cairn osd unset noscrub` if it is set";
        let (code, count) = (HealthCode::PgNotScrubbed, digest.unscrubbed);
        add_counted(health, code, Severity::Warning, summary, count, Vec::new(), step);
    }
    let sum = |number: fn(&cairn_types::PoolStat) -> u64| digest.sum_of_pools(number);
    let unfound = sum(|pool| pool.counts.unfound);
    if unfound > 0 {
        let summary = format!("{unfound}/{} objects unfound", sum(|pool| pool.objects));
        let step = "bring back the OSDs that were up when they were written; only if they are gone for good, \
                    say so with `cairn osd lost ID --yes`; `cairn pg ls-unfound PG` lists the objects and who may have them, \
                    `cairn pg mark-unfound-lost PG --yes` gives up their lost writes";
        let has_some = PgState::RECOVERY_UNFOUND | PgState::BACKFILL_UNFOUND;
        let detail = lines(digest, |state| state.has_any(has_some));
        add_counted(health, HealthCode::ObjectUnfound, Severity::Error, summary, unfound, detail, step);
    }
    let misplaced = sum(|pool| pool.counts.misplaced);
    if misplaced > 0 {
        let copies = sum(|pool| pool.counts.copies);
        let share = percent(misplaced, copies);
        let summary = format!("{misplaced}/{copies} objects misplaced ({share}%)");
        let step = "nothing: they are complete and move by themselves to where they belong";
        let detail = examples(digest, |state| state.has(PgState::REMAPPED));
        add_counted(health, HealthCode::ObjectMisplaced, Severity::Warning, summary, misplaced, detail, step);
    }
}

/// Formats a percentage with three decimal places.
fn percent(part: u64, whole: u64) -> String {
    let thousandths = u128::from(part) * 100_000 / u128::from(whole.max(1));
    format!("{}.{:03}", thousandths / 1_000, thousandths % 1_000)
}
