//! The service for the log of changes that commands and the API have made.

use super::draft::clip_to;
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, Genesis, Refusal};
use cairn_mon_api::activity::{ActivityCommand, ActivityLog, ENTRIES_MAX, Entry, TEXT_LEN_MAX};
use cairn_mon_api::{Query, Reading, Reply};
use cairn_types::{EntityName, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Entries of clients that are no operators. They must not push the others out of the log.
const OF_HYPERVISORS_MAX: usize = ENTRIES_MAX / 4;

/// What a transaction adds and drops.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ActivityChange {
    last_id: u64,
    entries: BTreeMap<u64, Option<Entry>>,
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
        (self.last_id != next.last_id).then_some(ActivityChange { last_id: next.last_id, entries })
    }

    fn apply(&mut self, change: &ActivityChange) -> Result<(), ApplyError> {
        self.last_id = change.last_id;
        set(&mut self.entries, &change.entries);
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        (query == Query::Activity).then(|| Ok(Reading::Activity(self.clone())))
    }
}

impl Command<ActivityLog> for ActivityCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, ActivityLog>) -> Result<Reply, Refusal> {
        let ActivityCommand::Record { who, command, failure } = self;
        let log = &mut *draft.next;
        let clip = |text: &String| clip_to(text, TEXT_LEN_MAX);
        let entry = Entry {
            at: draft.now,
            who: clip(who),
            command: clip(command),
            failure: failure.as_ref().map(clip),
        };
        log.last_id += 1;
        log.entries.insert(log.last_id, entry);
        let is_hypervisor = |who: &str| {
            let entity = who.parse::<EntityName>().ok().and_then(|name| draft.base.auth().get(&name));
            entity.is_some_and(|entity| !entity.rights.is_operator())
        };
        if is_hypervisor(who) {
            *draft.work += log.entries.len();
            let surplus = log
                .entries
                .iter()
                .rev()
                .filter(|(_, entry)| is_hypervisor(&entry.who))
                .nth(OF_HYPERVISORS_MAX);
            if let Some((&oldest, _)) = surplus {
                log.entries.remove(&oldest);
            }
        }
        if log.entries.len() > ENTRIES_MAX
            && let Some((&oldest, _)) = log.entries.iter().next()
        {
            log.entries.remove(&oldest);
        }
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{ClusterState, Draft};
    use cairn_mon_api::Request;
    use cairn_types::Fsid;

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
