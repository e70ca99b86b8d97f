//! The entries that follow from a change of the OSD map, or of the health.

use super::Importance::{self, Error, Info, Warning};
use super::{Entry, Source};
use cairn_types::{
    Fenced, Health, HealthCheck, HealthCode, HealthStatus, OsdId, OsdInfo, OsdMap, Pool, Severity, Stretch,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Lines of a health check's detail in its entry.
const DETAILS_MAX: usize = 3;

/// Why the leader has changed the OSD map.
#[derive(Clone, Debug, Default)]
pub struct Reasons {
    pub down: BTreeMap<OsdId, String>,
    pub out: BTreeMap<OsdId, String>,
    pub fenced: BTreeMap<Fenced, String>,
}

fn because(reason: Option<&String>) -> String {
    reason.map_or_else(String::new, |reason| format!(": {reason}"))
}

/// The differences between two OSD maps.
pub fn of_osd_map(last: &OsdMap, next: &OsdMap, reasons: &Reasons) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (osd, before, info) in last.osds.changes(&next.osds) {
        let changes = match (before, info) {
            (Some(before), Some(info)) => osd_changes(*osd, before, info, reasons),
            (None, _) => vec![(Info, "was created", String::new())],
            (_, None) => vec![(Info, "was removed", String::new())],
        };
        for (importance, what, why) in changes {
            entries.push(Entry::new(
                importance,
                Source::Osd,
                osd,
                &format!("{osd} {what} ({}){why}", next.epoch),
            ));
        }
    }
    for (id, before, pool) in last.pools.changes(&next.pools) {
        let text = match (before, pool) {
            (Some(before), Some(pool)) if settings(before) == settings(pool) => continue,
            (Some(before), Some(pool)) if before.name != pool.name => {
                format!("pool '{}' was renamed to '{}'", before.name, pool.name)
            }
            (Some(before), Some(pool)) => format!(
                "pool '{}' was changed: {}; before: {}",
                pool.name,
                settings(pool).1,
                settings(before).1
            ),
            (None, Some(pool)) => format!("pool '{}' was created: {}", pool.name, settings(pool).1),
            (Some(pool), None) => format!("pool '{}' was removed", pool.name),
            (None, None) => continue,
        };
        entries.push(Entry::new(Info, Source::Pool, id, &text));
    }
    let mut add =
        |source, subject: &str, text: String| entries.push(Entry::new(Info, source, subject, &text));
    let rooms = |map: &OsdMap| {
        let Stretch { rooms: [first, second], witness } = map.stretch.as_deref()?;
        Some(format!("rooms {} (preferred) and {}, with the witness {witness}", first.name, second.name))
    };
    if rooms(last) != rooms(next) {
        add(Source::Flags, "", format!("the cluster has {}", rooms(next).unwrap_or("no rooms".to_owned())));
    }
    if last.flags != next.flags {
        let set = if next.flags.is_empty() { "none".to_owned() } else { next.flags.to_string() };
        add(Source::Flags, "", format!("flags: {set}"));
    }
    if last.crush.version != next.crush.version {
        add(Source::Osd, "crush", format!("the CRUSH map was changed (version {})", next.crush.version));
    }
    if last.background.recovery != next.background.recovery {
        add(Source::Cluster, "recovery", format!("recovery_priority is {}", next.background.recovery));
    }
    if last.background.scrub_hours != next.background.scrub_hours {
        add(Source::Cluster, "scrub", format!("scrub_hours_utc is {}", next.background.scrub_hours));
    }
    for (who, before, entry) in last.blocklist.changes(&next.blocklist) {
        let (None, Some(entry)) = (before, entry) else { continue };
        let place = entry.addr.map_or_else(String::new, |addr| format!(" at {addr}"));
        let text = format!("{who}{place} is fenced{}", because(reasons.fenced.get(who)));
        // A client that fails again and again has a new session each time.
        entries.push(Entry::new(Warning, Source::Cluster, format_args!("fence{place}"), &text));
    }
    entries
}

/// The name of a pool, and the settings that matter for its safety. Snapshots change a pool all the time.
fn settings(pool: &Pool) -> (&str, String) {
    let code = pool.coding.code.map_or_else(String::new, |code| format!(", code {code}"));
    (&pool.name, format!("size {}, min_size {}, {} PGs{code}", pool.size, pool.min_size, pool.pg_num))
}

fn osd_changes(
    osd: OsdId,
    before: &OsdInfo,
    now: &OsdInfo,
    reasons: &Reasons,
) -> Vec<(Importance, &'static str, String)> {
    let mut found = Vec::new();
    match (before.is_destroyed(), now.is_destroyed()) {
        (false, true) => found.push((Warning, "was destroyed", String::new())),
        (true, false) => found.push((Info, "has a new store", String::new())),
        _ => {}
    }
    match (before.up, now.up) {
        (true, false) => found.push((Warning, "is down", because(reasons.down.get(&osd)))),
        (false, true) => found.push((Info, "is up", String::new())),
        _ => {}
    }
    match (before.is_in(), now.is_in()) {
        (true, false) => found.push((Warning, "is out", because(reasons.out.get(&osd)))),
        (false, true) => found.push((Info, "is in", String::new())),
        _ if before.weight != now.weight => found.push((Info, "was reweighted", format!(": {}", now.weight))),
        _ => {}
    }
    found
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct LoggedCheck {
    severity: Severity,
    summary: String,
    count: u64,
}

impl LoggedCheck {
    /// Numbers change all the time during a recovery, so only a check that has doubled is news.
    fn covers(&self, check: &HealthCheck) -> bool {
        let words = |text: &str| text.replace(|c: char| c.is_ascii_digit() || c == '.', "");
        self.severity == check.severity
            && check.count < self.count.max(1).saturating_mul(2)
            && words(&self.summary) == words(&check.summary)
    }
}

/// The health as the log has told it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LoggedHealth {
    checks: BTreeMap<HealthCode, LoggedCheck>,
}

impl LoggedHealth {
    fn status(&self) -> HealthStatus {
        self.checks.values().map(|check| check.severity.into()).max().unwrap_or_default()
    }

    /// Returns the entries that bring the log up to date. A check that is gone counts as resolved only if it
    /// `is_known`.
    pub fn follow(&mut self, health: &Health, is_known: impl Fn(HealthCode) -> bool) -> Vec<Entry> {
        let (mut entries, before) = (Vec::new(), self.status());
        for (code, check) in &health.checks {
            if self.checks.get(code).is_some_and(|logged| logged.covers(check)) {
                continue;
            }
            let HealthCheck { severity, summary, count, detail, .. } = check.clone();
            let shown: Vec<_> =
                detail.into_iter().filter(|line| *line != summary).take(DETAILS_MAX).collect();
            let evidence = if shown.is_empty() { String::new() } else { format!(" ({})", shown.join("; ")) };
            let importance = if severity == Severity::Error { Error } else { Warning };
            entries.push(Entry::new(
                importance,
                Source::Health,
                code,
                &format!("{code}: {summary}{evidence}"),
            ));
            self.checks.insert(*code, LoggedCheck { severity, summary, count });
        }
        let is_resolved = |code: &HealthCode, _: &mut _| !health.checks.contains_key(code) && is_known(*code);
        for (code, LoggedCheck { summary, .. }) in self.checks.extract_if(.., is_resolved) {
            entries.push(Entry::new(
                Info,
                Source::Health,
                code,
                &format!("{code} is resolved (was: {summary})"),
            ));
        }
        let status = self.status();
        if status != before {
            let importance = [Info, Warning, Error][status as usize];
            entries.push(Entry::new(importance, Source::Health, "", &format!("the cluster is now {status}")));
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{CrushBlob, Fsid, OsdFlag, OsdUuid, Timestamp, Weight};

    fn texts(entries: &[Entry]) -> Vec<&str> {
        entries.iter().map(|entry| entry.text.as_str()).collect()
    }

    #[test]
    fn each_change_of_the_map_is_an_entry_with_its_reason() {
        let mut last = OsdMap::new(Fsid([1; 16]), Timestamp(1000), CrushBlob::new(1, Vec::new()));
        for n in 0..2 {
            last.osds.insert(OsdId(n), OsdInfo { up: true, ..OsdInfo::new(OsdUuid([0; 16])) });
        }
        let reasons =
            Reasons { down: [(OsdId(0), "it was stopped".to_owned())].into(), ..Reasons::default() };
        assert!(of_osd_map(&last, &last, &reasons).is_empty());
        let mut next = OsdMap { epoch: last.epoch.next(), ..last.clone() };
        let zero = next.osds.get_mut(&OsdId(0)).unwrap();
        (zero.up, zero.weight) = (false, Weight::ZERO);
        next.osds.remove(&OsdId(1));
        next.flags = next.flags.with(OsdFlag::NoOut, true);
        assert_eq!(
            texts(&of_osd_map(&last, &next, &reasons)),
            [
                "osd.0 is down (e2): it was stopped",
                "osd.0 is out (e2)",
                "osd.1 was removed (e2)",
                "flags: noout"
            ]
        );
        assert_eq!(
            texts(&of_osd_map(&next, &last, &reasons))[..3],
            ["osd.0 is up (e1)", "osd.0 is in (e1)", "osd.1 was created (e1)"]
        );
    }

    #[test]
    fn a_health_check_is_an_entry_when_it_appears_doubles_or_ends() {
        let down = |count: u64| {
            let (summary, detail) = (format!("{count} osds down"), vec!["osd.0 is down".to_owned()]);
            let mut health = Health::default();
            let check =
                HealthCheck { severity: Severity::Warning, summary, count, detail, next_step: String::new() };
            health.add(HealthCode::OsdDown, check);
            health
        };
        let mut logged = LoggedHealth::default();
        assert_eq!(
            texts(&logged.follow(&down(2), |_| true)),
            ["OSD_DOWN: 2 osds down (osd.0 is down)", "the cluster is now HEALTH_WARN"]
        );
        assert!(logged.follow(&down(3), |_| true).is_empty());
        assert_eq!(logged.follow(&down(4), |_| true).len(), 1);
        assert!(logged.follow(&Health::default(), |_| false).is_empty());
        let over = logged.follow(&Health::default(), |_| true);
        assert_eq!(over[0].text.as_str(), "OSD_DOWN is resolved (was: 4 osds down)");
        assert_eq!(
            over[1].to_string(),
            "1970-01-01T00:00:00.000Z [INF] health: the cluster is now HEALTH_OK"
        );
    }
}
