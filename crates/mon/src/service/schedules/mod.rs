//! The service for schedules of snapshots. The active mgr carries them out.

pub(super) mod backups;
pub(super) mod names;
pub(super) mod vms;

use super::draft::clip_to;
use super::health::{View, add, count_of};
use super::nodes::health::duration;
use super::services::{Command, Service, ServiceDraft};
use super::transaction::{changes, set};
use super::{ApplyError, Genesis, Refusal};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::schedules::{
    Destination, EVERY_MAX_MS, EVERY_MIN_MS, ImageCopy, ImagePath, KEPT_MAX, Keep, NAME_LEN_MAX,
    PEER_MONITORS_MAX, PEERS_MAX, PEM_LEN_MAX, Peer, SCHEDULES_MAX, Schedule, ScheduleFailure, SchedulePatch,
    WHY_LEN_MAX,
};
use cairn_mon_api::vm_schedules::{BackupJob, BackupState, BackupTarget, Plan, VmJob, VmSchedule};
use cairn_mon_api::{Publication, Query, Reading, Reply, ScheduleCommand, ScheduleMap};
use cairn_types::{EntityName, Health, HealthCode, PoolId, Severity, ShellWord, Since, Timestamp};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use thiserror::Error;

/// Failures in a row after which health reports a schedule. A single one happens when an OSD restarts.
const TRIES_MAX: u32 = 2;
/// Intervals without a snapshot after which a schedule is late.
const LATE_INTERVALS: u64 = 2;
/// The same for a copy, which first has to get what has changed.
const COPY_LATE_INTERVALS: u64 = 3;
/// Further time for the first transfer, once it has begun. It carries the whole image.
const FIRST_COPY_MS: u64 = 24 * 3_600_000;
/// Shortest time after which a schedule is late. Another mgr takes over sooner.
const LATE_MIN_MS: u64 = 60_000;

/// The reason a request about schedules was rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
enum Rejected {
    #[error("image {image} has no schedule; `cairn schedule ls` lists those that have one")]
    NoSchedule { image: ImagePath },
    #[error("the names of a pool and an image have 1 to {NAME_LEN_MAX} bytes")]
    BadName,
    #[error("invalid interval: must be 5 s to 7 days, in whole seconds")]
    BadInterval,
    #[error("image {image} has no schedule yet: give an interval, such as --every 15m")]
    NoInterval { image: ImagePath },
    #[error("nothing would be kept: give times such as 8h,7d,4w")]
    KeepsNothing,
    #[error(
        "{count} snapshots or backups would be kept: must be at most {KEPT_MAX}; give --every more time, or --keep fewer hours"
    )]
    KeepsTooMany { count: u64 },
    #[error("there is no cluster '{name}'; `cairn peer ls` lists them, and `cairn peer add` adds one")]
    NoPeer { name: String },
    #[error(
        "there is a cluster '{name}' already, and this is another one: use another name, or remove it first with `cairn peer rm {name}`"
    )]
    PeerExists { name: String },
    #[error("the name of a cluster has 1 to 64 letters, digits, '-' and '_'")]
    BadPeerName,
    #[error("the description of the other cluster is too long")]
    BadPeer,
    #[error("the mirror of {image} is in cluster '{name}': end its schedule first with `cairn schedule rm {}`", ShellWord(&.image.to_string()))]
    PeerUsed { name: String, image: ImagePath },
}

impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Refusal {
        let code = match rejected {
            Rejected::NoSchedule { .. } | Rejected::NoPeer { .. } => ErrorCode::NOENT,
            Rejected::PeerExists { .. } => ErrorCode::EXIST,
            Rejected::PeerUsed { .. } => ErrorCode::BUSY,
            Rejected::BadName
            | Rejected::NoInterval { .. }
            | Rejected::BadInterval
            | Rejected::KeepsNothing
            | Rejected::BadPeerName
            | Rejected::BadPeer => ErrorCode::INVAL,
            Rejected::KeepsTooMany { .. } => ErrorCode::RANGE,
        };
        Refusal::OfService { code, why: rejected.to_string() }
    }
}

/// What a transaction changes about schedules.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SchedulesChange {
    version: u64,
    /// Changed schedules. `None` removes one.
    schedules: BTreeMap<ImagePath, Option<Schedule>>,
    /// The same for other clusters.
    peers: BTreeMap<String, Option<Peer>>,
    #[serde(default, with = "Since::<2>")]
    vms: BTreeMap<VmJob, Option<VmSchedule>>,
    #[serde(default, with = "Since::<2>")]
    targets: BTreeMap<String, Option<BackupTarget>>,
    #[serde(default, with = "Since::<3>")]
    jobs: BTreeMap<BackupJob, Option<Plan>>,
    #[serde(default, with = "Since::<3>")]
    backups: BTreeMap<VmJob, Option<BackupState>>,
    /// Zero keeps [`ScheduleMap::last_job`].
    #[serde(default, with = "Since::<4>")]
    last_job: u32,
}

impl Service for ScheduleMap {
    type Draft = ScheduleMap;
    type Change = SchedulesChange;
    type Watch = ();

    fn new(_: &Genesis) -> Self {
        ScheduleMap::default()
    }

    fn absent() -> Option<Self> {
        Some(ScheduleMap::default())
    }

    fn draft(&self) -> ScheduleMap {
        self.clone()
    }

    fn changes(&self, next: ScheduleMap, _: Timestamp) -> Option<SchedulesChange> {
        // Each change to the other clusters or the targets also changes the version.
        let schedules = changes(&self.schedules, &next.schedules);
        let (vms, targets) = (changes(&self.vms, &next.vms), changes(&self.targets, &next.targets));
        let (jobs, backups) = (changes(&self.jobs, &next.jobs), changes(&self.backups, &next.backups));
        let is_same =
            next.version == self.version && schedules.is_empty() && vms.is_empty() && backups.is_empty();
        let peers = changes(&self.peers, &next.peers);
        (!is_same).then_some(SchedulesChange {
            version: next.version,
            schedules,
            peers,
            vms,
            targets,
            jobs,
            backups,
            last_job: if next.last_job == self.last_job { 0 } else { next.last_job },
        })
    }

    fn apply(&mut self, change: &SchedulesChange) -> Result<(), ApplyError> {
        self.version = change.version;
        set(&mut self.schedules, &change.schedules);
        set(&mut self.peers, &change.peers);
        set(&mut self.vms, &change.vms);
        set(&mut self.targets, &change.targets);
        set(&mut self.jobs, &change.jobs);
        set(&mut self.backups, &change.backups);
        self.last_job = self.last_job.max(change.last_job);
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        match query {
            Query::Schedules => Some(Ok(Reading::Schedules(self.hidden()))),
            Query::SchedulesToRun => Some(Ok(Reading::Schedules(self.clone()))),
            _ => None,
        }
    }

    fn publish(&self, _: &EntityName, wants: &mut MonSubscribe) -> Option<Publication> {
        let have = wants.schedules.as_mut().filter(|have| **have != self.version)?;
        *have = self.version;
        Some(Publication::Schedules(self.version))
    }

    fn health(view: View<'_>, health: &mut Health) {
        let schedules = view.state.services.schedules.schedules.iter();
        let failed: Vec<(&ImagePath, String)> = schedules
            .filter_map(|(image, schedule)| Some((image, problem(image, schedule, view.now)?)))
            .collect();
        let of_vms = view.state.services.schedules.vms.iter();
        let mut detail: Vec<String> =
            of_vms.filter_map(|(job, it)| vms::problem(job, it, view.now)).collect();
        let step = match failed.first().filter(|_| detail.is_empty()) {
            Some((image, _)) => format!(
                "`cairn schedule ls` shows what fails; if an image is gone for good, end its schedule: \
                 `cairn schedule rm {}`",
                ShellWord(&image.to_string())
            ),
            None => "`cairn vm schedule ls` shows what fails; the active mgr's machine must reach each backup target \
                     and each other cluster".to_owned(),
        };
        let images = failed.len();
        detail.extend(failed.into_iter().map(|(_, problem)| problem));
        let summary = match &detail[..] {
            [one] => one.clone(),
            all if all.len() == images => {
                format!("the schedules of {} fail", count_of(images as u64, "image"))
            }
            all => format!("{} scheduled snapshots or backups fail or are late", all.len()),
        };
        add(health, HealthCode::ScheduleFailed, Severity::Warning, summary, detail, &step);
        backups::health(&view.state.services.schedules, view.now, health);
    }
}

/// Returns what is wrong with a schedule.
fn problem(image: &ImagePath, schedule: &Schedule, now: Timestamp) -> Option<String> {
    let newest = match schedule.newest {
        Some(newest) => format!("its newest one is {} old", duration(now.since_ms(newest))),
        None => "it has none".to_owned(),
    };
    if let Some(why) = failure(schedule.failure.as_ref()) {
        return Some(format!("scheduled snapshots of {image} fail: {why}; {newest}"));
    }
    let since = schedule.last.map_or(schedule.since, |last| last.max(schedule.since));
    if is_late(schedule, since, LATE_INTERVALS, now) {
        return Some(format!("the active mgr makes no scheduled snapshots of {image}: {newest}"));
    }
    let ImageCopy { to, newest, sending, failure: failed, .. } = schedule.copy.as_ref()?;
    let state = match newest {
        Some(newest) => format!("its newest snapshot is {} old", duration(now.since_ms(*newest))),
        None => "it is incomplete".to_owned(),
    };
    if let Some(why) = failure(failed.as_ref()) {
        return Some(format!("mirroring of {image} to {to} has stalled: {why}; {state}"));
    }
    // An image that is a copy itself sends nothing.
    schedule.newest?;
    let since = match (newest, sending) {
        (Some(newest), _) => schedule.since.max(*newest),
        (None, Some(begun)) => schedule.since.max(*begun).plus_ms(FIRST_COPY_MS),
        (None, None) => schedule.since,
    };
    is_late(schedule, since, COPY_LATE_INTERVALS, now)
        .then(|| format!("mirroring of {image} to {to} is late: {state}"))
}

/// Returns why something fails again and again.
fn failure(failure: Option<&ScheduleFailure>) -> Option<&str> {
    failure.filter(|failure| failure.tries >= TRIES_MAX).map(|failure| failure.why.as_str())
}

fn is_late(schedule: &Schedule, since: Timestamp, intervals: u64, now: Timestamp) -> bool {
    now.since_ms(since) > (intervals * schedule.every_ms).max(LATE_MIN_MS)
}

impl Command<ScheduleMap> for ScheduleCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, ScheduleMap>) -> Result<Reply, Refusal> {
        let now = draft.now;
        let map = &mut *draft.next;
        let find = |image: &ImagePath| {
            let none = || Rejected::NoSchedule { image: clipped(image) };
            map.schedules.get(image).cloned().ok_or_else(none)
        };
        match self {
            ScheduleCommand::Set { image, every_ms, keep, to } => {
                // The sender means the image that has the name now. The next run finds its id.
                let to = to.clone().map(|to| (to, None));
                let known = map.schedules.remove(image);
                put(map, image, known, Settings { id: None, every_ms: *every_ms, keep: *keep, to }, now)?;
            }
            ScheduleCommand::Patch(changed) => {
                *draft.work += map.schedules.len();
                patch(map, changed, now)?;
            }
            ScheduleCommand::Vm(command) => {
                *draft.work += map.vms.len();
                vms::run(map, command, now)?;
            }
            ScheduleCommand::NamePool(named) => {
                *draft.work += map.schedules.len() + map.vms.len();
                check_name(&named.to)?;
                names::name_pool(map, named);
            }
            ScheduleCommand::Remove { image } => {
                find(image)?;
                map.schedules.remove(image);
                map.version += 1;
            }
            ScheduleCommand::Run { image } => {
                let known = find(image)?;
                let copy = known.copy.map(|copy| ImageCopy { failure: None, ..copy });
                let schedule = Schedule { since: now, last: None, failure: None, copy, ..known };
                map.schedules.insert(image.clone(), schedule);
                map.version += 1;
            }
            ScheduleCommand::Record { image, run, newest, failure } => {
                let known = find(image)?;
                let failure = failed(known.failure, failure.as_deref(), now);
                let newest = if run.is_some() { *newest } else { known.newest };
                let mut schedule = Schedule { last: run.or(known.last), newest, failure, ..known };
                if let Some(copy) = schedule.copy.as_mut().filter(|_| run.is_some() && newest.is_none()) {
                    // The image has become a copy itself.
                    (copy.sending, copy.failure) = (None, None);
                }
                map.schedules.insert(image.clone(), schedule);
            }
            ScheduleCommand::RecordCopy { image, newest, sending, failure } => {
                let mut schedule = find(image)?;
                let Some(copy) = &mut schedule.copy else {
                    return Err(Rejected::NoSchedule { image: clipped(image) }.into());
                };
                // The beginning of a transfer says nothing about its end.
                if failure.is_some() || sending.is_none() {
                    copy.failure = failed(copy.failure.take(), failure.as_deref(), now);
                }
                (copy.newest, copy.sending) = (newest.or(copy.newest), *sending);
                map.schedules.insert(image.clone(), schedule);
            }
            ScheduleCommand::AddPeer { name, peer } => {
                check_peer(name, peer)?;
                let known = map.peers.get(name);
                if known.is_some_and(|known| known.fsid != peer.fsid) {
                    return Err(Rejected::PeerExists { name: name.clone() }.into());
                }
                if known.is_none() && map.peers.len() >= PEERS_MAX {
                    return Err(Refusal::TooMany { what: "other clusters", limit: PEERS_MAX });
                }
                map.peers.insert(name.clone(), peer.clone());
                map.version += 1;
            }
            ScheduleCommand::RemovePeer { name } => {
                vms::check_peer_unused(map, name)?;
                *draft.work += map.schedules.len();
                let uses =
                    |schedule: &Schedule| schedule.copy.as_ref().is_some_and(|copy| copy.to.peer == *name);
                if let Some((image, _)) = map.schedules.iter().find(|(_, schedule)| uses(schedule)) {
                    return Err(Rejected::PeerUsed { name: name.clone(), image: image.clone() }.into());
                }
                let none = || Rejected::NoPeer { name: clip_to(name, NAME_LEN_MAX) };
                map.peers.remove(name).ok_or_else(none)?;
                map.version += 1;
            }
        }
        Ok(Reply::Done)
    }
}

/// What an operator decides about a schedule.
struct Settings {
    id: Option<ImageId>,
    every_ms: u64,
    keep: Keep,
    to: Option<(Destination, Option<PoolId>)>,
}

fn patch(map: &mut ScheduleMap, patch: &SchedulePatch, now: Timestamp) -> Result<(), Refusal> {
    let SchedulePatch { image, id, every_ms, keep, to } = patch;
    id.check().map_err(|_| Rejected::BadName)?;
    let known = names::take(map, id, image).map(|(_, known)| known);
    let no_interval = || Rejected::NoInterval { image: clipped(image) };
    let settings = Settings {
        id: Some(id.clone()).filter(|id| id.id.is_some()),
        every_ms: every_ms.or(known.as_ref().map(|known| known.every_ms)).ok_or_else(no_interval)?,
        keep: keep.or(known.as_ref().map(|known| known.keep)).unwrap_or(Keep::USUAL),
        to: match to {
            Some(to) => to.clone().map(|(to, pool)| (to, Some(pool))),
            None => known.as_ref().and_then(|known| known.copy.clone()).map(|copy| (copy.to, copy.pool)),
        },
    };
    put(map, image, known, settings, now)
}

/// Adds a schedule. `known` is the one that the image had, whose results stay.
fn put(
    map: &mut ScheduleMap,
    image: &ImagePath,
    known: Option<Schedule>,
    settings: Settings,
    now: Timestamp,
) -> Result<(), Refusal> {
    let Settings { id, every_ms, keep, to } = settings;
    check(image, every_ms, &keep)?;
    if let Some((to, _)) = &to {
        check_destination(map, to)?;
    }
    if !map.schedules.contains_key(image) && map.schedules.len() >= SCHEDULES_MAX {
        return Err(Refusal::TooMany { what: "schedules", limit: SCHEDULES_MAX });
    }
    let (newest, copied) = known.map_or((None, None), |known| (known.newest, known.copy));
    let copy = to.map(|(to, pool)| {
        let copied = copied.filter(|copy| names::is_in(copy, &to, pool));
        let (newest, sending) = copied.map_or((None, None), |copy| (copy.newest, copy.sending));
        ImageCopy { to, newest, sending, failure: None, pool }
    });
    let schedule = Schedule { every_ms, keep, since: now, last: None, newest, failure: None, copy, id };
    map.schedules.insert(image.clone(), schedule);
    map.version += 1;
    Ok(())
}

/// Returns the failures after one more attempt.
fn failed(before: Option<ScheduleFailure>, why: Option<&str>, now: Timestamp) -> Option<ScheduleFailure> {
    why.map(|why| ScheduleFailure {
        since: before.as_ref().map_or(now, |failure| failure.since),
        tries: before.map_or(0, |failure| failure.tries).saturating_add(1),
        why: clip_to(why, WHY_LEN_MAX),
    })
}

/// Returns names that are short enough for a message.
fn clipped(image: &ImagePath) -> ImagePath {
    ImagePath { pool: clip_to(&image.pool, NAME_LEN_MAX), image: clip_to(&image.image, NAME_LEN_MAX) }
}

fn check_name(name: &str) -> Result<(), Rejected> {
    let fits = (1..=NAME_LEN_MAX).contains(&name.len()) && !name.contains(char::is_control);
    if fits { Ok(()) } else { Err(Rejected::BadName) }
}

fn check_destination(map: &ScheduleMap, Destination { peer, pool }: &Destination) -> Result<(), Rejected> {
    if !map.peers.contains_key(peer) {
        return Err(Rejected::NoPeer { name: clip_to(peer, NAME_LEN_MAX) });
    }
    check_name(pool)
}

fn check_peer(name: &str, peer: &Peer) -> Result<(), Rejected> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if !(1..=64).contains(&name.len()) || !name.chars().all(is_plain) {
        return Err(Rejected::BadPeerName);
    }
    let texts = [&peer.ca_pem, &peer.cert_pem, &peer.key_pem.0];
    let fits = texts.iter().all(|text| text.len() <= PEM_LEN_MAX) && peer.monitors.len() <= PEER_MONITORS_MAX;
    if fits { Ok(()) } else { Err(Rejected::BadPeer) }
}

fn check(image: &ImagePath, every_ms: u64, keep: &Keep) -> Result<(), Rejected> {
    check_name(&image.pool)?;
    check_name(&image.image)?;
    check_times(every_ms, keep)
}

fn check_times(every_ms: u64, keep: &Keep) -> Result<(), Rejected> {
    if !(EVERY_MIN_MS..=EVERY_MAX_MS).contains(&every_ms) || !every_ms.is_multiple_of(1_000) {
        return Err(Rejected::BadInterval);
    }
    if *keep == Keep::default() {
        return Err(Rejected::KeepsNothing);
    }
    let count = keep.count_max(every_ms);
    if count > KEPT_MAX { Err(Rejected::KeepsTooMany { count }) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
