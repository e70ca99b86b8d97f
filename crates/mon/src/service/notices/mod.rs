//! The service for notices. The active mgr decides what they say and sends them; this keeps what every later mgr has
//! to know: the targets, what they have been told, and what they do not have yet.

use super::draft::clip_to;
use super::health::{View, add, count_of};
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, Genesis, Refusal};
use cairn_ha::{Incarnation, VmName};
use cairn_mon_api::notices::{
    EVENT_TEXT_LEN_MAX, EVENTS_MAX, Failure, Level, NOTICES_MAX, Notice, NoticeEvent, STEPS_MAX,
    TARGET_NAME_LEN_MAX, TARGETS_MAX, Target,
};
use cairn_mon_api::{NoticeCommand, NoticeMap, Query, Reading, Reply};
use cairn_types::{Health, HealthCode, Severity, Timestamp};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use thiserror::Error;

/// Time for which a target cannot be reached before health reports it. Mail servers restart.
const FAILED_AFTER_MS: u64 = 30_000;
/// Time for which the times of notices are kept.
const RECENT_MS: u64 = 3_600_000;

/// The reason a request about notices was rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
enum Rejected {
    #[error("there is no target '{name}'; `cairn notify ls` lists them")]
    NoTarget { name: String },
    #[error("there is a target '{name}' already: remove it first with `cairn notify rm {name}`")]
    Exists { name: String },
    #[error("the name of a target has 1 to {TARGET_NAME_LEN_MAX} letters, digits, '-', '_' and '.'")]
    BadName,
    #[error("notice {after} is not the newest one")]
    Late { after: u64 },
    #[error("a notice has 1 to {EVENTS_MAX} events")]
    BadNotice,
}

impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Refusal {
        let code = match rejected {
            Rejected::NoTarget { .. } => ErrorCode::NOENT,
            Rejected::Exists { .. } => ErrorCode::EXIST,
            Rejected::BadName | Rejected::BadNotice => ErrorCode::INVAL,
            Rejected::Late { .. } => ErrorCode::STALE,
        };
        Refusal::OfService { code, why: rejected.to_string() }
    }
}

/// What a transaction changes about notices. `None` removes an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NoticesChange {
    last_id: u64,
    since: Timestamp,
    told: BTreeMap<HealthCode, Level>,
    recent: Vec<Timestamp>,
    targets: BTreeMap<String, Option<Target>>,
    notices: BTreeMap<u64, Option<Notice>>,
    failovers: BTreeMap<VmName, Option<Incarnation>>,
}

impl Service for NoticeMap {
    type Draft = NoticeMap;
    type Change = NoticesChange;
    type Watch = ();

    fn new(_: &Genesis) -> Self {
        NoticeMap::default()
    }

    fn absent() -> Option<Self> {
        Some(NoticeMap::default())
    }

    fn draft(&self) -> NoticeMap {
        self.clone()
    }

    fn changes(&self, next: NoticeMap, _: Timestamp) -> Option<NoticesChange> {
        (*self != next).then(|| NoticesChange {
            last_id: next.last_id,
            since: next.since,
            targets: changes(&self.targets, &next.targets),
            notices: changes(&self.notices, &next.notices),
            failovers: changes(&self.failovers, &next.failovers),
            told: next.told,
            recent: next.recent,
        })
    }

    fn apply(&mut self, change: &NoticesChange) -> Result<(), ApplyError> {
        (self.last_id, self.since) = (change.last_id, change.since);
        (self.told, self.recent) = (change.told.clone(), change.recent.clone());
        set(&mut self.targets, &change.targets);
        set(&mut self.notices, &change.notices);
        set(&mut self.failovers, &change.failovers);
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        (query == Query::Notices).then(|| Ok(Reading::Notices(self.hidden())))
    }

    fn health(view: View<'_>, health: &mut Health) {
        let targets = view.state.services.notices.targets.iter();
        let failed = targets.filter_map(|(name, target)| Some((name, target.failure.as_ref()?)));
        let detail: Vec<String> = failed
            .filter(|(_, failure)| view.now.since_ms(failure.since) >= FAILED_AFTER_MS)
            .map(|(name, failure)| format!("notifications do not reach {name}: {}", failure.why))
            .collect();
        let summary = match &detail[..] {
            [one] => one.clone(),
            several => format!("notifications do not reach {}", count_of(several.len() as u64, "target")),
        };
        let step =
            "`cairn notify test NAME` tries again; to change the address, remove the target and add it anew";
        add(health, HealthCode::NotifyFailed, Severity::Warning, summary, detail, step);
    }
}

impl Command<NoticeMap> for NoticeCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, NoticeMap>) -> Result<Reply, Refusal> {
        if let NoticeCommand::Record { mgr, .. }
        | NoticeCommand::Sent { mgr, .. }
        | NoticeCommand::Failed { mgr, .. } = self
            && draft.base.mgr_map().active.as_ref().is_none_or(|(active, _)| active != mgr)
        {
            return Err(Refusal::StandbyMgr { mgr: mgr.clone() });
        }
        let now = draft.now;
        let map = &mut *draft.next;
        match self {
            NoticeCommand::Add { name, address } => {
                let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
                if !(1..=TARGET_NAME_LEN_MAX).contains(&name.len()) || !name.chars().all(is_plain) {
                    return Err(Rejected::BadName.into());
                }
                address
                    .check()
                    .map_err(|error| Refusal::OfService { code: ErrorCode::INVAL, why: error.to_string() })?;
                if map.targets.contains_key(name) {
                    return Err(Rejected::Exists { name: name.clone() }.into());
                }
                if map.targets.len() >= TARGETS_MAX {
                    return Err(Refusal::TooMany { what: "targets of notices", limit: TARGETS_MAX });
                }
                if map.targets.is_empty() {
                    map.since = now;
                }
                let target = Target { has: map.last_id, ..Target::new(address.clone()) };
                map.targets.insert(name.clone(), target);
            }
            NoticeCommand::Remove { name } => {
                map.targets.remove(name).ok_or_else(|| Rejected::NoTarget { name: name.clone() })?;
                if map.targets.is_empty() {
                    // Nobody knows anything any more.
                    *map = map.without_notices(map.last_id);
                }
                forget(map);
            }
            NoticeCommand::Test { name, asked_by } => {
                // Earlier failures do not delay it.
                if let Some(failure) = target(map, name)?.failure.as_mut() {
                    failure.tries = 0;
                }
                let event = NoticeEvent::Test { asked_by: asked_by.clone() };
                return Ok(keep(map, Notice { at: now, only: Some(name.clone()), events: vec![event] }));
            }
            NoticeCommand::Record { after, events, .. } => {
                if *after != map.last_id || map.targets.is_empty() {
                    return Err(Rejected::Late { after: *after }.into());
                }
                let steps = events.iter().map(steps).sum::<usize>();
                if !(1..=EVENTS_MAX).contains(&events.len()) || steps > STEPS_MAX {
                    return Err(Rejected::BadNotice.into());
                }
                *draft.work += events.len() + map.failovers.len();
                let vms = &draft.base.services.vms.ha.vms;
                map.failovers.retain(|vm, _| vms.contains_key(vm));
                events.iter().for_each(|event| remember(map, event));
                map.recent.retain(|at| now.since_ms(*at) < RECENT_MS);
                map.recent.push(now);
                let surplus = map.recent.len().saturating_sub(NOTICES_MAX);
                map.recent.drain(..surplus);
                return Ok(keep(
                    map,
                    Notice { at: now, only: None, events: events.iter().map(clipped).collect() },
                ));
            }
            NoticeCommand::Sent { name, id, .. } => {
                let last_id = map.last_id;
                let target = target(map, name)?;
                target.has = target.has.max((*id).min(last_id));
                (target.sent_at, target.lost, target.failure) = (Some(now), 0, None);
                forget(map);
            }
            NoticeCommand::Failed { name, why, .. } => {
                let target = target(map, name)?;
                let before = target.failure.take();
                target.failure = Some(Failure {
                    since: before.as_ref().map_or(now, |failure| failure.since),
                    last: now,
                    tries: before.map_or(0, |failure| failure.tries).saturating_add(1),
                    why: clip_to(why, EVENT_TEXT_LEN_MAX),
                });
            }
        }
        Ok(Reply::Done)
    }
}

fn target<'a>(map: &'a mut NoticeMap, name: &str) -> Result<&'a mut Target, Refusal> {
    map.targets
        .get_mut(name)
        .ok_or_else(|| Rejected::NoTarget { name: clip_to(name, TARGET_NAME_LEN_MAX) }.into())
}

fn steps(event: &NoticeEvent) -> usize {
    match event {
        NoticeEvent::Failover { timeline, .. } => timeline.len(),
        _ => 0,
    }
}

/// Returns an event with texts that keep the limits.
fn clipped(event: &NoticeEvent) -> NoticeEvent {
    let clip = |text: &String| clip_to(text, EVENT_TEXT_LEN_MAX);
    let mut event = event.clone();
    match &mut event {
        NoticeEvent::Health { summary, next_step, .. } => {
            (*summary, *next_step) = (clip(summary), clip(next_step));
        }
        NoticeEvent::Failover { timeline, .. } => {
            timeline.iter_mut().for_each(|(_, what)| *what = clip(what));
        }
        NoticeEvent::Test { .. } | NoticeEvent::Quorum(_) => {}
    }
    event
}

/// Records that the targets are told of an event.
fn remember(map: &mut NoticeMap, event: &NoticeEvent) {
    match event {
        NoticeEvent::Health { code, level: Some(level), .. } => drop(map.told.insert(*code, *level)),
        NoticeEvent::Health { code, level: None, .. } => drop(map.told.remove(code)),
        NoticeEvent::Failover { vm, incarnation, .. } => drop(map.failovers.insert(vm.clone(), *incarnation)),
        NoticeEvent::Test { .. } | NoticeEvent::Quorum(_) => {}
    }
}

/// Keeps a notice until its targets have it. If there are too many, the oldest is lost.
fn keep(map: &mut NoticeMap, notice: Notice) -> Reply {
    if map.notices.len() >= NOTICES_MAX
        && let Some((&oldest, _)) = map.notices.iter().next()
    {
        let names: Vec<String> = map.targets.keys().cloned().collect();
        for name in names {
            let misses = map.waiting(&name).any(|(id, _)| id == oldest);
            if let Some(target) = map.targets.get_mut(&name).filter(|_| misses) {
                target.lost = target.lost.saturating_add(1);
            }
        }
        map.notices.remove(&oldest);
    }
    map.last_id += 1;
    map.notices.insert(map.last_id, notice);
    Reply::Notice { id: map.last_id }
}

/// Drops the notices that no target waits for.
fn forget(map: &mut NoticeMap) {
    let wanted: Vec<u64> = map.targets.keys().flat_map(|name| map.waiting(name)).map(|(id, _)| id).collect();
    map.notices.retain(|id, _| wanted.contains(id));
}

#[cfg(test)]
mod tests;
