//! Schedules of whole VMs, and backup targets.

use super::{LATE_INTERVALS, LATE_MIN_MS, check_destination, check_times, failed, failure};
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
use cairn_types::Timestamp;
use cairn_wire::ErrorCode;

const DAY_MS: u64 = 86_400_000;

fn refusal(code: ErrorCode, why: impl Into<String>) -> Refusal {
    Refusal::OfService { code, why: why.into() }
}

fn no_target(name: &str) -> Refusal {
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
            if let Some(VmJob { vm, .. }) = map.vms.keys().find(|job| job.backup.as_ref() == Some(name)) {
                let why = format!(
                    "VM {vm} is backed up to '{name}': end that first with `cairn vm schedule rm {vm} --backup {name}`"
                );
                return Err(refusal(ErrorCode::BUSY, why));
            }
            map.targets.remove(name).ok_or_else(|| no_target(name))?;
        }
    }
    map.version += 1;
    Ok(())
}

fn set(map: &mut ScheduleMap, job: &VmJob, plan: &Plan, now: Timestamp) -> Result<(), Refusal> {
    check_times(plan.every_ms, &plan.keep)?;
    if plan.at_ms >= DAY_MS || !plan.at_ms.is_multiple_of(60_000) {
        return Err(refusal(ErrorCode::INVAL, "invalid time of day: must be 00:00 to 23:59"));
    }
    match (&job.backup, &plan.to) {
        (Some(_), Some(_)) => return Err(refusal(ErrorCode::INVAL, "a schedule of backups has no mirror")),
        (Some(name), None) if !map.targets.contains_key(name) => return Err(no_target(name)),
        (None, Some((to, _))) => check_destination(map, to)?,
        _ => {}
    }
    let new = VmSchedule { plan: plan.clone(), since: now, requests: 0, last: None, failure: None };
    let schedule = match map.vms.get(job) {
        // Results say nothing about another mirror.
        Some(known) if known.plan.to == plan.to => VmSchedule { plan: new.plan, ..known.clone() },
        None if map.vms.len() >= VM_SCHEDULES_MAX => {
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
        VmScheduleCommand::Set(VmJob { vm, .. }, _) if !vms.hardware.contains_key(vm) => {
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
    let jobs: Vec<VmJob> = map.vms.keys().filter(|job| job.vm == *from).cloned().collect();
    for job in jobs {
        if let Some((schedule, to)) = map.vms.remove(&job).zip(to) {
            map.vms.insert(VmJob { vm: to.clone(), ..job }, schedule);
        }
        map.version += 1;
    }
}

/// Returns what is wrong with a schedule.
pub(super) fn problem(VmJob { vm, backup }: &VmJob, schedule: &VmSchedule, now: Timestamp) -> Option<String> {
    let what = match (backup, &schedule.plan.to) {
        (Some(target), _) => format!("the backup of VM {vm} to {target}"),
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
    // A weekly backup must not be missing for another week before anybody is told.
    let every_ms = schedule.plan.every_ms;
    let late_ms = (LATE_INTERVALS * every_ms).min(every_ms + DAY_MS / 2).max(LATE_MIN_MS);
    (age_ms > late_ms).then(|| format!("{what} is late: {newest}"))
}
