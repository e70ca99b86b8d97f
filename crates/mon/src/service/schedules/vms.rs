//! Schedules of whole VMs, and backup targets.

use super::{LATE_INTERVALS, LATE_MIN_MS, backups, check_destination, check_times, failed, failure};
use crate::service::Refusal;
use crate::service::draft::clip_to;
use crate::service::nodes::health::duration;
use cairn_ha::VmName;
use cairn_mon_api::schedules::NAME_LEN_MAX;
use cairn_mon_api::vm_schedules::{
    PATH_LEN_MAX, Plan, TARGETS_MAX, VM_SCHEDULES_MAX, VmJob, VmSchedule, VmScheduleCommand,
    parse_target_name,
};
use cairn_mon_api::{ScheduleMap, VmMap};
use cairn_types::{DAY_MS, Timestamp};
use cairn_wire::ErrorCode;

pub(super) fn refusal(code: ErrorCode, why: impl Into<String>) -> Refusal {
    Refusal::OfService { code, why: why.into() }
}

pub(super) fn no_target(name: &str) -> Refusal {
    let name = clip_to(name, NAME_LEN_MAX);
    refusal(
        ErrorCode::NOENT,
        format!("there is no backup target '{name}'; `cairn backup target ls` lists them"),
    )
}

fn no_schedule(VmJob { vm, .. }: &VmJob) -> Refusal {
    refusal(ErrorCode::NOENT, format!("VM {vm} has no such schedule; `cairn vm schedule ls` lists all"))
}

pub(super) fn run(map: &mut ScheduleMap, command: &VmScheduleCommand, now: Timestamp) -> Result<(), Refusal> {
    match command {
        VmScheduleCommand::Set(job, plan) => set(map, job, plan, now)?,
        VmScheduleCommand::Job((job, plan)) => backups::set_job(map, job, plan.as_ref())?,
        VmScheduleCommand::Checked((job, state)) => return backups::record(map, job, *state),
        VmScheduleCommand::Remove(job)
            if map
                .vms
                .get(job)
                .or(map.siblings(job).next().map(|(_, it)| it))
                .is_some_and(|it| it.is_of_job) =>
        {
            let why = format!(
                "a backup job covers VM {}: give it the tag no-backup, or see `cairn backup job ls`",
                job.vm
            );
            return Err(refusal(ErrorCode::BUSY, why));
        }
        VmScheduleCommand::Remove(job) => drop(map.vms.remove(job).ok_or_else(|| no_schedule(job))?),
        VmScheduleCommand::Run(job) => {
            let schedule = map.vms.get_mut(job).ok_or_else(|| no_schedule(job))?;
            schedule.requests = schedule.requests.wrapping_add(1);
        }
        VmScheduleCommand::Record(job, run, why) => {
            let schedule = map.vms.get_mut(job).ok_or_else(|| no_schedule(job))?;
            schedule.last = run.or(schedule.last);
            schedule.failure = failed(schedule.failure.take(), why.as_deref(), now);
            // Results do not change the version.
            return Ok(());
        }
        VmScheduleCommand::SetTarget(name, target) => {
            parse_target_name(name).map_err(|why| refusal(ErrorCode::INVAL, why))?;
            let path = &target.path;
            if !path.starts_with('/') || path.len() > PATH_LEN_MAX || path.contains(char::is_control) {
                let why =
                    format!("invalid path: must be absolute, on one line, and at most {PATH_LEN_MAX} bytes");
                return Err(refusal(ErrorCode::INVAL, why));
            }
            if target.nfs.as_ref().is_some_and(|export| !export.is_valid()) {
                return Err(refusal(ErrorCode::INVAL, "invalid NFS export: must be SERVER:/PATH"));
            }
            if target.key.as_ref().is_some_and(|key| key.0.len() != 64) {
                return Err(refusal(ErrorCode::INVAL, "invalid backup key: must have 64 hexadecimal digits"));
            }
            if map.targets.get(name).is_some_and(|known| known.id != target.id) {
                forget_backups(map, name);
            }
            // Two schedules in one directory would prune each other's backups.
            if let Some((other, _)) =
                map.targets.iter().find(|(other, it)| it.id == target.id && *other != name)
            {
                return Err(refusal(
                    ErrorCode::EXIST,
                    format!("{path} is backup target '{other}', or a copy of it"),
                ));
            }
            if map.targets.insert(name.clone(), target.clone()).is_none() && map.targets.len() > TARGETS_MAX {
                return Err(Refusal::TooMany { what: "backup targets", limit: TARGETS_MAX });
            }
        }
        VmScheduleCommand::RemoveTarget(name) => {
            if map.jobs.keys().any(|job| job.target == *name) {
                let why =
                    format!("a backup job uses '{name}': end it first; `cairn backup job ls` lists all");
                return Err(refusal(ErrorCode::BUSY, why));
            }
            if let Some(VmJob { vm, .. }) = map.vms.keys().find(|job| job.backup.as_ref() == Some(name)) {
                let why = format!(
                    "VM {vm} is backed up to '{name}': end that first with `cairn vm schedule rm {vm} --backup {name}`"
                );
                return Err(refusal(ErrorCode::BUSY, why));
            }
            map.targets.remove(name).ok_or_else(|| no_target(name))?;
            forget_backups(map, name);
        }
    }
    map.version += 1;
    Ok(())
}

fn forget_backups(map: &mut ScheduleMap, target: &str) {
    for job in map.backups.clone().keys().filter(|job| job.backup.as_deref() == Some(target)) {
        map.backups.remove(job);
    }
}

pub(super) fn check_plan(map: &ScheduleMap, target: Option<&String>, plan: &Plan) -> Result<(), Refusal> {
    check_times(plan.every_ms, &plan.keep)?;
    if plan.at_ms >= DAY_MS || !plan.at_ms.is_multiple_of(60_000) {
        return Err(refusal(ErrorCode::INVAL, "invalid time of day: must be 00:00 to 23:59"));
    }
    match (target, &plan.to) {
        (Some(_), Some(_)) => return Err(refusal(ErrorCode::INVAL, "a schedule of backups has no mirror")),
        (Some(name), None) if !map.targets.contains_key(name) => return Err(no_target(name)),
        (None, Some((to, _))) => check_destination(map, to)?,
        _ => {}
    }
    Ok(())
}

fn set(map: &mut ScheduleMap, job: &VmJob, plan: &Plan, now: Timestamp) -> Result<(), Refusal> {
    check_plan(map, job.backup.as_ref(), plan)?;
    if job.job.is_some() || job.images.is_some() {
        return Err(refusal(
            ErrorCode::INVAL,
            "this schedule is a backup job's: `cairn backup job set` changes it",
        ));
    }
    let new = VmSchedule::new(plan.clone(), now);
    let schedule = match map.vms.get(job) {
        // Results say nothing about another mirror.
        Some(known) if known.plan.to == plan.to => {
            VmSchedule { plan: plan.with_series_of(&known.plan), is_of_job: false, ..known.clone() }
        }
        None if map.vms.values().filter(|it| !it.is_of_job).count() >= VM_SCHEDULES_MAX => {
            return Err(Refusal::TooMany { what: "schedules of VMs", limit: VM_SCHEDULES_MAX });
        }
        _ => new,
    };
    map.vms.insert(job.clone(), schedule);
    Ok(())
}

/// Refuses a schedule for a VM that does not exist.
pub(in crate::service) fn check_vm(vms: &VmMap, command: &VmScheduleCommand) -> Result<(), Refusal> {
    match command {
        VmScheduleCommand::Set(VmJob { vm, .. }, _)
        | VmScheduleCommand::Checked((VmJob { vm, images: None, .. }, _))
            if !vms.hardware.contains_key(vm) =>
        {
            Err(refusal(ErrorCode::NOENT, cairn_ha::Refusal::NoVm { vm: vm.clone() }.to_string()))
        }
        _ => Ok(()),
    }
}

pub(super) fn check_peer_unused(map: &ScheduleMap, name: &str) -> Result<(), Refusal> {
    let user = map.vms.iter().find(|(_, it)| it.plan.to.as_ref().is_some_and(|(to, _)| to.peer == name));
    let Some((VmJob { vm, .. }, _)) = user else { return Ok(()) };
    let why =
        format!("VM {vm} is mirrored to cluster '{name}': end that first with `cairn vm schedule rm {vm}`");
    Err(refusal(ErrorCode::BUSY, why))
}

/// Moves the schedules of a VM to its new name, or ends them.
pub(in crate::service) fn move_vm(map: &mut ScheduleMap, from: &VmName, to: Option<&VmName>) {
    let jobs: Vec<VmJob> =
        map.vms.keys().filter(|job| job.vm == *from && job.images.is_none()).cloned().collect();
    for job in jobs {
        if let Some((schedule, to)) = map.vms.remove(&job).zip(to) {
            map.vms.insert(VmJob { vm: to.clone(), ..job }, schedule);
        }
        map.version += 1;
    }
    for job in map.backups.clone().keys().filter(|job| job.vm == *from && job.images.is_none()) {
        if let Some((state, to)) = map.backups.remove(job).zip(to) {
            map.backups.insert(VmJob { vm: to.clone(), ..job.clone() }, state);
        }
    }
}

/// Returns what is wrong with a schedule.
pub(super) fn problem(
    key @ VmJob { vm, backup, job, .. }: &VmJob,
    schedule: &VmSchedule,
    now: Timestamp,
) -> Option<String> {
    let by = job.map(|number| format!(" by job {number}")).unwrap_or_default();
    let what = match (backup, &schedule.plan.to) {
        (Some(target), _) => format!("the backup of {} to {target}{by}", key.subject()),
        (None, Some((to, _))) => format!("the mirror of VM {vm} in {to}"),
        (None, None) => format!("the scheduled snapshot of VM {vm}"),
    };
    let age_ms = now.since_ms(schedule.last.map_or(schedule.since, |last| last.at));
    let newest = match schedule.last {
        Some(_) => format!("the last good run began {} ago", duration(age_ms)),
        None => "no run has completed".to_owned(),
    };
    if let Some(why) = failure(schedule.failure.as_ref()) {
        return Some(format!("{what} fails: {why}; {newest}"));
    }
    (age_ms > late_ms(&schedule.plan)).then(|| format!("{what} is late: {newest}"))
}

/// A weekly backup must not be missing for another week before anybody is told.
pub(super) fn late_ms(Plan { every_ms, .. }: &Plan) -> u64 {
    (LATE_INTERVALS * every_ms).min(every_ms + DAY_MS / 2).max(LATE_MIN_MS)
}
