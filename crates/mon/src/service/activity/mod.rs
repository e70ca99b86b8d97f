//! The service for the log of changes that commands and the API have made.

use super::draft::clip_to;
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, Genesis, Refusal};
use cairn_mon_api::activity::{
    ActivityCommand, ActivityLog, ENTRIES_MAX, Entry, INTERRUPTED, RUNNING_MAX, Report, SILENT_MAX_MS,
    STOPPED, TEXT_LEN_MAX,
};
use cairn_mon_api::{Progress, Query, Reading, Reply};
use cairn_types::{EntityName, Since, Timestamp};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Entries of clients that are no operators. They must not push the others out of the log.
const OF_HYPERVISORS_MAX: usize = ENTRIES_MAX / 4;

/// What a transaction adds and drops.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ActivityChange {
    last_id: u64,
    entries: BTreeMap<u64, Option<Entry>>,
    #[serde(default, with = "Since::<3>")]
    running: BTreeMap<(String, u64), Option<(Timestamp, Report)>>,
}

impl Service for ActivityLog {
    type Draft = ActivityLog;
    type Change = ActivityChange;
    type Watch = ();

    fn new(_: &Genesis) -> Self {
        ActivityLog::default()
    }

    fn absent() -> Option<Self> {
        Some(ActivityLog::default())
    }

    fn draft(&self) -> ActivityLog {
        self.clone()
    }

    fn changes(&self, next: ActivityLog, _: Timestamp) -> Option<ActivityChange> {
        let entries = changes(&self.entries, &next.entries);
        let running = changes(&self.running, &next.running);
        (self.last_id != next.last_id || !running.is_empty()).then_some(ActivityChange {
            last_id: next.last_id,
            entries,
            running,
        })
    }

    fn apply(&mut self, change: &ActivityChange) -> Result<(), ApplyError> {
        self.last_id = change.last_id;
        set(&mut self.entries, &change.entries);
        set(&mut self.running, &change.running);
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        (query == Query::Activity).then(|| Ok(Reading::Activity(self.clone())))
    }
}

impl Command<ActivityLog> for ActivityCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, ActivityLog>) -> Result<Reply, Refusal> {
        match self {
            ActivityCommand::Record { who, command, failure } => {
                let (who, command, failure) = (clip(who), clip(command), failure.as_deref().map(clip));
                append(
                    draft,
                    Entry { at: draft.now, who, command, failure, output: String::new(), took_ms: 0 },
                );
            }
            ActivityCommand::Report(report) => {
                let last = draft.next.running.get(&(clip(&report.who), report.run));
                if report.progress.is_some() && last.is_some_and(|(_, last)| last.failure.is_some()) {
                    return Err(Refusal::OfService { code: ErrorCode::CANCELED, why: STOPPED.to_owned() });
                }
                take_report(draft, report);
            }
            ActivityCommand::Stop(key) => {
                let Some((_, report)) = draft.next.running.get_mut(key) else {
                    let why = "the action has ended already".to_owned();
                    return Err(Refusal::OfService { code: ErrorCode::STALE, why });
                };
                report.failure = Some(STOPPED.to_owned());
            }
        }
        Ok(Reply::Done)
    }
}

fn clip(text: &str) -> String {
    clip_to(text, TEXT_LEN_MAX)
}

fn entry(at: Timestamp, Report { who, command, failure, output, took_ms, .. }: Report) -> Entry {
    Entry { at, who, command, failure, output, took_ms }
}

fn take_report(draft: &mut ServiceDraft<'_, ActivityLog>, report: &Report) {
    let report = Report {
        who: clip(&report.who),
        command: clip(&report.command),
        output: clip(&report.output),
        failure: report.failure.as_deref().map(clip),
        progress: report
            .progress
            .as_ref()
            .map(|it| Progress { percent: it.percent.min(Some(100)), step: clip(&it.step) }),
        ..*report
    };
    let key = (report.who.clone(), report.run);
    draft.next.running.remove(&key);
    *draft.work += draft.next.running.len();
    for (key, (at, silent)) in &draft.next.running.clone() {
        if draft.now.0.abs_diff(at.0) > SILENT_MAX_MS {
            draft.next.running.remove(key);
            append(draft, Entry { failure: Some(INTERRUPTED.to_owned()), ..entry(*at, silent.clone()) });
        }
    }
    let running = &mut draft.next.running;
    if report.progress.is_none() {
        append(draft, entry(draft.now, report));
    } else if running.len() < RUNNING_MAX
        && running.keys().filter(|(who, _)| *who == report.who).count() < RUNNING_MAX / 4
    {
        running.insert(key, (draft.now, report));
    }
}

fn append(draft: &mut ServiceDraft<'_, ActivityLog>, entry: Entry) {
    let (log, who) = (&mut *draft.next, entry.who.clone());
    log.last_id += 1;
    log.entries.insert(log.last_id, entry);
    let is_hypervisor = |who: &str| {
        let entity = who.parse::<EntityName>().ok().and_then(|name| draft.base.auth().get(&name));
        entity.is_some_and(|entity| !entity.rights.is_operator())
    };
    if is_hypervisor(&who) {
        *draft.work += log.entries.len();
        let surplus =
            log.entries.iter().rev().filter(|(_, entry)| is_hypervisor(&entry.who)).nth(OF_HYPERVISORS_MAX);
        if let Some((&oldest, _)) = surplus {
            log.entries.remove(&oldest);
        }
    }
    if log.entries.len() > ENTRIES_MAX
        && let Some((&oldest, _)) = log.entries.iter().next()
    {
        log.entries.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{ClusterState, Draft};
    use cairn_mon_api::Request;
    use cairn_types::Fsid;

    #[test]
    fn an_action_is_listed_until_it_ends_or_falls_silent() {
        let (fsid, now, mons) = (Fsid([3; 16]), Timestamp(0), BTreeMap::new());
        let mut state = ClusterState::new(Genesis { fsid, now, mons, auth: Default::default() });
        let mut tell = |at, who: &str, run, runs: bool| {
            let (command, output, progress) =
                (format!("run {run}"), "said".to_owned(), runs.then(Progress::default));
            let report =
                Report { run, who: who.to_owned(), command, took_ms: 5, output, progress, failure: None };
            let mut draft = Draft::new(&state, Timestamp(at));
            draft.run(&Request::Activity(ActivityCommand::Report(Box::new(report)))).unwrap();
            draft.finish().iter().for_each(|change| state.apply(change).unwrap());
            state.services.activity.clone()
        };
        tell(0, "a", 1, true);
        assert_eq!(tell(1, "b", 1, false).running.len(), 1, "nobody ends the action of another");
        let log = tell(2, "a", 1, false);
        assert_eq!((log.running.len(), log.entries.get(&2).unwrap().output.as_str()), (0, "said"));
        tell(3, "a", 2, true);
        let log = tell(4 + SILENT_MAX_MS, "a", 3, true);
        assert_eq!(
            (log.running.len(), log.entries.get(&3).unwrap().failure.as_deref()),
            (1, Some(INTERRUPTED))
        );
        let most = (4..200).map(|run| tell(5 + SILENT_MAX_MS, "a", run, true).running.len()).max();
        assert_eq!(most, Some(RUNNING_MAX / 4));
    }

    #[test]
    fn an_action_learns_from_its_next_report_that_it_is_to_stop() {
        let (fsid, now, mons) = (Fsid([3; 16]), Timestamp(0), BTreeMap::new());
        let state = ClusterState::new(Genesis { fsid, now, mons, auth: Default::default() });
        let mut draft = Draft::new(&state, now);
        let mut run = |command| draft.run(&Request::Activity(command)).map(drop).map_err(|why| why.code());
        let report = |run, progress| {
            let (who, command, output) = ("a".to_owned(), String::new(), String::new());
            ActivityCommand::Report(Box::new(Report {
                run,
                who,
                command,
                took_ms: 0,
                output,
                progress,
                failure: None,
            }))
        };
        let (running, stop) =
            (|run| report(run, Some(Progress::default())), || ActivityCommand::Stop(("a".to_owned(), 1)));
        for command in [running(1), running(2), stop(), running(2)] {
            assert_eq!(run(command), Ok(()));
        }
        assert_eq!(run(running(1)), Err(ErrorCode::CANCELED));
        assert_eq!(run(report(1, None)), Ok(()));
        assert_eq!(run(stop()), Err(ErrorCode::STALE));
    }

    #[test]
    fn the_newest_entries_are_kept() {
        let (fsid, now, mons) = (Fsid([3; 16]), Timestamp(0), BTreeMap::new());
        let mut state = ClusterState::new(Genesis { fsid, now, mons, auth: Default::default() });
        for n in 0..ENTRIES_MAX as u64 + 5 {
            let (who, command) = ("anna".to_owned(), "ä".repeat(TEXT_LEN_MAX));
            let mut draft = Draft::new(&state, Timestamp(n));
            let record = ActivityCommand::Record { who, command, failure: None };
            draft.run(&Request::Activity(record)).unwrap();
            state.apply(&draft.finish().unwrap()).unwrap();
        }
        let log = &state.services.activity;
        assert_eq!((log.entries.len(), log.entries.iter().next().unwrap().1.at), (ENTRIES_MAX, Timestamp(5)));
        assert!(log.entries.iter().all(|(_, entry)| entry.command.len() <= TEXT_LEN_MAX));
    }
}
