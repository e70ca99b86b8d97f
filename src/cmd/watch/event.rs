//! Events: the differences between two maps, or between two health reports.

use cairn_types::{Digest, Health, MgrMap, MonMap, OsdInfo, OsdMap, Severity, Timestamp};
use serde::Serialize;
use std::fmt;

/// The importance of an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Normal operation.
    Info,
    /// Something that an operator should look at.
    Warning,
    /// Some I/O cannot continue.
    Error,
}

/// A change in the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Event {
    /// Time of the change.
    pub time_ms: Timestamp,
    /// Its importance.
    pub level: Level,
    /// The part of the cluster: `osd`, `pool`, `mon`, `mgr`, `flags`, `health` or `cluster`.
    pub source: &'static str,
    /// Description in one sentence.
    pub text: String,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Info => "INF",
            Level::Warning => "WRN",
            Level::Error => "ERR",
        };
        write!(f, "{} [{level}] {}: {}", self.time_ms, self.source, self.text)
    }
}

impl Event {
    /// An event for a failed query: the monitors do not answer.
    pub fn unreachable(time_ms: Timestamp, error: &str) -> Self {
        Event { time_ms, level: Level::Error, source: "cluster", text: error.to_owned() }
    }
}

/// The differences between two OSD maps.
pub fn of_osd_map(last: &OsdMap, next: &OsdMap) -> Vec<Event> {
    let mut events = Vec::new();
    let mut add = |level, source, text| events.push(Event { time_ms: next.modified, level, source, text });
    for (osd, info) in &next.osds {
        match last.osds.get(osd) {
            None => add(Level::Info, "osd", format!("{osd} was created")),
            Some(before) => {
                for (level, what) in changes(before, info) {
                    add(level, "osd", format!("{osd} {what} ({})", next.epoch));
                }
            }
        }
    }
    for osd in last.osds.keys().filter(|osd| !next.osds.contains_key(osd)) {
        add(Level::Info, "osd", format!("{osd} was removed"));
    }
    for (id, pool) in &next.pools {
        match last.pools.get(id) {
            None => add(
                Level::Info,
                "pool",
                format!("pool '{}' was created with {} placement groups", pool.name, pool.pg_num),
            ),
            Some(before) if before != pool => {
                add(Level::Info, "pool", format!("pool '{}' was changed", pool.name))
            }
            Some(_) => {}
        }
    }
    for (_, pool) in last.pools.iter().filter(|(id, _)| !next.pools.contains_key(id)) {
        add(Level::Info, "pool", format!("pool '{}' was removed", pool.name));
    }
    if last.flags != next.flags {
        let set = if next.flags.is_empty() { "none".to_owned() } else { next.flags.to_string() };
        add(Level::Info, "flags", format!("flags: {set}"));
    }
    if last.crush.version != next.crush.version {
        add(Level::Info, "osd", format!("the CRUSH map was changed (version {})", next.crush.version));
    }
    for who in next.blocklist.keys().filter(|who| !last.blocklist.contains_key(who)) {
        add(Level::Warning, "cluster", format!("{who} is in the blocklist"));
    }
    events
}

fn changes(before: &OsdInfo, now: &OsdInfo) -> Vec<(Level, String)> {
    let mut found = Vec::new();
    if before.is_destroyed() != now.is_destroyed() {
        let (level, what) = if now.is_destroyed() {
            (Level::Warning, "was destroyed")
        } else {
            (Level::Info, "has a new store")
        };
        found.push((level, what.to_owned()));
    }
    match (before.up, now.up) {
        (true, false) => found.push((Level::Warning, "is down".to_owned())),
        (false, true) => found.push((Level::Info, "is up".to_owned())),
        // The OSD restarted before it was marked down.
        (true, true) if before.public != now.public => found.push((Level::Info, "restarted".to_owned())),
        _ => {}
    }
    match (before.is_in(), now.is_in()) {
        (true, false) => found.push((Level::Warning, "is out: its data moves to other OSDs".to_owned())),
        (false, true) => found.push((Level::Info, "is in".to_owned())),
        _ if before.weight != now.weight => found.push((Level::Info, format!("has reweight {}", now.weight))),
        _ => {}
    }
    found
}

/// The differences between two monitor maps.
pub fn of_mon_map(last: &MonMap, next: &MonMap) -> Vec<Event> {
    let added =
        next.mons.keys().filter(|name| !last.mons.contains_key(*name)).map(|name| (name, "was added"));
    let gone =
        last.mons.keys().filter(|name| !next.mons.contains_key(*name)).map(|name| (name, "was removed"));
    let event = |(name, what): (&String, &str)| Event {
        time_ms: next.modified,
        level: Level::Info,
        source: "mon",
        text: format!("mon.{name} {what}"),
    };
    added.chain(gone).map(event).collect()
}

/// The change of the active mgr between two mgr maps.
pub fn of_mgr_map(now: Timestamp, last: &MgrMap, next: &MgrMap) -> Vec<Event> {
    let active = |map: &MgrMap| map.active.as_ref().map(|(name, info)| (name.clone(), info.addr));
    if active(last) == active(next) {
        return Vec::new();
    }
    let (level, text) = match &next.active {
        Some((name, _)) => (Level::Info, format!("mgr.{name} is active")),
        None => (Level::Warning, "no mgr is active".to_owned()),
    };
    vec![Event { time_ms: now, level, source: "mgr", text }]
}

/// Damaged objects that OSDs have found.
pub fn of_digest(last: &Digest, next: &Digest) -> Vec<Event> {
    let found = next.osds.iter().filter_map(|(osd, stat)| {
        let before = last.osds.get(osd).map_or(0, |stat| stat.damaged_objects);
        // The OSD counts from 0 when it restarts.
        let more = stat.damaged_objects.checked_sub(before).filter(|more| *more > 0)?;
        let what = if more == 1 { "a damaged object".to_owned() } else { format!("{more} damaged objects") };
        let text = format!("{osd} found {what} on its disk; other copies repair them");
        Some(Event { time_ms: next.made, level: Level::Warning, source: "osd", text })
    });
    found.collect()
}

/// Health checks that appeared, changed or disappeared.
pub fn of_health(now: Timestamp, last: &Health, next: &Health) -> Vec<Event> {
    let mut events = Vec::new();
    let mut add = |level, text| events.push(Event { time_ms: now, level, source: "health", text });
    for (code, check) in &next.checks {
        let level = match check.severity {
            Severity::Warning => Level::Warning,
            Severity::Error => Level::Error,
        };
        match last.checks.get(code) {
            Some(before) if before.severity == check.severity && before.summary == check.summary => {}
            _ => add(level, format!("{code}: {}", check.summary)),
        }
    }
    for (code, check) in last.checks.iter().filter(|(code, _)| !next.checks.contains_key(code)) {
        add(Level::Info, format!("{code} is resolved (was: {})", check.summary));
    }
    if last.status != next.status {
        let level = if next.checks.is_empty() { Level::Info } else { Level::Warning };
        add(level, format!("the cluster is now {}", next.status));
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{CrushBlob, Fsid, HealthCheck, HealthCode, OsdFlag, OsdId, OsdStat, OsdUuid, Weight};

    fn map() -> OsdMap {
        let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(1000), CrushBlob::new(1, Vec::new()));
        for n in 0..2 {
            map.osds.insert(OsdId(n), OsdInfo { up: true, ..OsdInfo::new(OsdUuid([0; 16])) });
        }
        map
    }

    fn texts(events: &[Event]) -> Vec<&str> {
        events.iter().map(|event| event.text.as_str()).collect()
    }

    #[test]
    fn each_map_change_is_one_event() {
        let last = map();
        assert!(of_osd_map(&last, &last).is_empty());
        let mut next = map();
        next.epoch = last.epoch.next();
        let zero = next.osds.get_mut(&OsdId(0)).unwrap();
        (zero.up, zero.weight) = (false, Weight::ZERO);
        next.osds.remove(&OsdId(1));
        next.osds.insert(OsdId(2), OsdInfo::new(OsdUuid([2; 16])));
        next.flags = next.flags.with(OsdFlag::NoOut, true);
        assert_eq!(
            texts(&of_osd_map(&last, &next)),
            [
                "osd.0 is down (e2)",
                "osd.0 is out: its data moves to other OSDs (e2)",
                "osd.2 was created",
                "osd.1 was removed",
                "flags: noout",
            ]
        );
        // In the other direction, OSDs disappear and come up again.
        let back = texts(&of_osd_map(&next, &last)).join("|");
        assert!(
            back.contains("osd.0 is up (e1)|osd.0 is in (e1)") && back.contains("osd.2 was removed"),
            "{back}"
        );
    }

    #[test]
    fn damage_that_an_osd_finds_is_an_event_with_its_name() {
        let digest = |damaged_objects| {
            let stat = OsdStat { damaged_objects, ..OsdStat::default() };
            Digest { osds: [(OsdId(3), stat)].into(), ..Digest::default() }
        };
        let found = of_digest(&digest(1), &digest(3));
        assert_eq!(texts(&found), ["osd.3 found 2 damaged objects on its disk; other copies repair them"]);
        assert!(of_digest(&digest(3), &digest(3)).is_empty() && of_digest(&digest(3), &digest(0)).is_empty());
    }

    #[test]
    fn a_health_check_is_an_event_when_it_appears_changes_or_ends() {
        let check = |summary: &str| HealthCheck {
            severity: Severity::Warning,
            summary: summary.to_owned(),
            count: 1,
            detail: Vec::new(),
            next_step: String::new(),
        };
        let (well, mut one, mut two) = (Health::default(), Health::default(), Health::default());
        one.add(HealthCode::OsdDown, check("1 osds down"));
        two.add(HealthCode::OsdDown, check("2 osds down"));
        let now = Timestamp(0);
        assert_eq!(
            texts(&of_health(now, &well, &one)),
            ["OSD_DOWN: 1 osds down", "the cluster is now HEALTH_WARN"]
        );
        assert!(of_health(now, &one, &one).is_empty());
        assert_eq!(texts(&of_health(now, &one, &two)), ["OSD_DOWN: 2 osds down"]);
        let over = of_health(now, &two, &well);
        assert_eq!(texts(&over), ["OSD_DOWN is resolved (was: 2 osds down)", "the cluster is now HEALTH_OK"]);
        assert_eq!(
            over[1].to_string(),
            "1970-01-01T00:00:00.000Z [INF] health: the cluster is now HEALTH_OK"
        );
    }
}
