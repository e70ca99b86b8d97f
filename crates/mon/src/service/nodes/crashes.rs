//! Crashes of daemons. A daemon is restarted within seconds, so nobody would learn of them otherwise.

use crate::service::health::{View, add, count_of};
use crate::service::{ClusterState, Refusal};
use cairn_mon_api::{Crash, CrashRecord};
use cairn_types::{EntityName, Health, HealthCode, Severity};
use cairn_wire::ErrorCode;

/// Records that are kept. Archived ones go first.
const RECORDS_MAX: usize = 64;
/// Unarchived records of one daemon. One that keeps crashing must not push the others out.
const PER_DAEMON_MAX: usize = 4;

/// Records a crash. Agents repeat it until they have an answer.
pub(super) fn record(records: &mut Vec<CrashRecord>, crash: &Crash) {
    if records.iter().any(|known| known.last.daemon == crash.daemon && known.last.time == crash.time) {
        return;
    }
    let own = records.iter_mut().filter(|known| known.last.daemon == crash.daemon && !known.is_archived);
    let same =
        own.enumerate().find(|(at, known)| known.last.reason == crash.reason || at + 1 == PER_DAEMON_MAX);
    if let Some((_, known)) = same {
        (known.last, known.count) = (crash.clone(), known.count.saturating_add(1));
        return;
    }
    let id = records.last().map_or(1, |newest| newest.id + 1);
    if records.len() >= RECORDS_MAX {
        records.remove(records.iter().position(|known| known.is_archived).unwrap_or(0));
    }
    records.push(CrashRecord { id, last: crash.clone(), count: 1, is_archived: false });
}

pub(super) fn archive(records: &mut [CrashRecord], ids: &[u64]) -> Result<(), Refusal> {
    for id in ids {
        let record =
            records.iter_mut().find(|record| record.id == *id).ok_or_else(|| Refusal::OfService {
                code: ErrorCode::NOENT,
                why: format!("there is no crash {id}; `cairn crash ls` lists them"),
            })?;
        record.is_archived = true;
    }
    Ok(())
}

fn unarchived(state: &ClusterState) -> impl Iterator<Item = &CrashRecord> {
    state.services.nodes.crashes.iter().filter(|record| !record.is_archived)
}

/// The newest crash of a daemon that nobody has archived.
pub(in crate::service) fn last_crash<'a>(state: &'a ClusterState, daemon: &EntityName) -> Option<&'a Crash> {
    let crashes = unarchived(state).map(|record| &record.last);
    crashes.filter(|crash| crash.daemon == *daemon).max_by_key(|crash| crash.time)
}

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let line = |CrashRecord { last: Crash { daemon, node, time, reason }, count, .. }: &CrashRecord| {
        let times = if *count > 1 { format!(" {count} times, last") } else { String::new() };
        format!("{daemon} on {node} crashed{times} at {time}: {reason}")
    };
    let detail: Vec<String> = unarchived(view.state).map(line).collect();
    let summary = match &detail[..] {
        [one] => one.clone(),
        several => count_of(several.len() as u64, "new crash report"),
    };
    let step =
        "read the daemon's log on that machine, then acknowledge the crash with `cairn crash archive --all`";
    add(health, HealthCode::RecentCrash, Severity::Warning, summary, detail, step);
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{OsdId, Timestamp};

    fn crash(osd: i32, time: u64, reason: &str) -> Crash {
        let (daemon, node) = (OsdId(osd).into(), "n1".parse().unwrap());
        Crash { daemon, node, time: Timestamp(time), reason: reason.to_owned().into() }
    }

    #[test]
    fn a_crash_counts_once_and_a_loop_of_them_displaces_no_other() {
        let mut records = Vec::new();
        [1, 1, 2].into_iter().for_each(|time| record(&mut records, &crash(0, time, "a panic")));
        (0..500).for_each(|time| record(&mut records, &crash(1, time, &format!("sector {time}"))));
        assert_eq!(records.iter().map(|record| record.count).collect::<Vec<_>>(), [2, 1, 1, 1, 497]);
        archive(&mut records, &[1]).unwrap();
        record(&mut records, &crash(0, 2, "a panic"));
        assert_eq!(records.len(), 5, "a repeated report stays archived");
        record(&mut records, &crash(0, 3, "a panic"));
        assert!(!records[5].is_archived && archive(&mut records, &[7]).is_err());
        (2..200).for_each(|osd| record(&mut records, &crash(osd, 1, "a panic")));
        assert_eq!(records.len(), RECORDS_MAX);
    }
}
