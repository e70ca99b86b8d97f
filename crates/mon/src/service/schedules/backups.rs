//! Backup jobs, which give many VMs a schedule, and what is known of the backups in each target.

use super::vms::{check_plan, late_ms, no_target, refusal};
use crate::service::Refusal;
use crate::service::health::add;
use crate::service::nodes::health::duration;
use cairn_ha::VmName;
use cairn_mon_api::hardware::parse_tag;
use cairn_mon_api::vm_schedules::{BackupJob, BackupState, JOBS_MAX, NO_BACKUP, Plan, VmJob, VmSchedule};
use cairn_mon_api::{Hardware, ScheduleMap};
use cairn_types::{Health, HealthCode, Severity, Timestamp};
use cairn_wire::ErrorCode;

pub(super) fn set_job(map: &mut ScheduleMap, job: &BackupJob, plan: Option<&Plan>) -> Result<(), Refusal> {
    let Some(plan) = plan else {
        let none =
            || refusal(ErrorCode::NOENT, "there is no such backup job; `cairn backup job ls` lists all");
        return map.jobs.remove(job).map(drop).ok_or_else(none);
    };
    check_plan(map, Some(&job.target), plan)?;
    job.tag
        .as_deref()
        .map(parse_tag)
        .transpose()
        .map_err(|why| refusal(ErrorCode::INVAL, why.to_string()))?;
    if !map.jobs.contains_key(job) && map.jobs.len() >= JOBS_MAX {
        return Err(Refusal::TooMany { what: "backup jobs", limit: JOBS_MAX });
    }
    map.jobs.insert(job.clone(), plan.clone());
    Ok(())
}

/// Gives a VM the schedules that the jobs ask for, and ends those that they no longer do. A schedule of its own wins
/// over a job, a job for a tag over one for all VMs, and otherwise the shorter interval.
pub(in crate::service) fn follow_jobs(
    map: &mut ScheduleMap,
    vm: &VmName,
    hardware: &Hardware,
    now: Timestamp,
) {
    let covers = |job: &BackupJob| {
        !hardware.tags.contains(NO_BACKUP)
            && hardware.written_images().next().is_some()
            && job.tag.as_ref().is_none_or(|tag| hardware.tags.contains(tag))
    };
    for target in map.targets.clone().keys() {
        let jobs = map.jobs.iter().filter(|(job, _)| job.target == *target && covers(job));
        let wanted =
            jobs.min_by_key(|(job, plan)| (job.tag.is_none(), plan.every_ms)).map(|(_, plan)| plan.clone());
        let key = VmJob { vm: vm.clone(), backup: Some(target.clone()) };
        match (map.vms.get(&key).cloned(), wanted) {
            (None, Some(plan)) => {
                map.vms.insert(key, VmSchedule { is_of_job: true, ..VmSchedule::new(plan, now) })
            }
            (Some(known), None) if known.is_of_job => map.vms.remove(&key),
            (Some(known), Some(plan)) if known.is_of_job && known.plan != plan => {
                map.vms.insert(key, VmSchedule { plan, ..known })
            }
            _ => continue,
        };
        map.version += 1;
    }
}

pub(super) fn record(map: &mut ScheduleMap, job: &VmJob, state: BackupState) -> Result<(), Refusal> {
    let target = job.backup.as_deref().unwrap_or_default();
    if !map.targets.contains_key(target) {
        return Err(no_target(target));
    }
    map.backups.insert(job.clone(), state);
    Ok(())
}

pub(super) fn health(map: &ScheduleMap, now: Timestamp, health: &mut Health) {
    let (mut damaged, mut missing) = (Vec::new(), Vec::new());
    for (job @ VmJob { vm, backup }, state) in &map.backups {
        let target = backup.as_deref().unwrap_or_default();
        if state.damaged > 0 {
            damaged
                .push(format!("{} of the backups of VM {vm} in {target} cannot be restored", state.damaged));
        }
        // A schedule that makes no backups has a check of its own.
        let ran = map.vms.get(job).and_then(|it| Some((it.last?.at, late_ms(&it.plan))));
        match (state.newest, ran) {
            (None, ran) if ran.is_some() || state.damaged > 0 => {
                missing.push(format!("VM {vm} has no restorable backup in {target}"));
            }
            (Some(newest), Some((at, late_ms)))
                if state.checked >= at && at.since_ms(newest) > late_ms / 2 =>
            {
                let age = duration(now.since_ms(newest));
                missing.push(format!("the newest restorable backup of VM {vm} in {target} is {age} old"));
            }
            _ => {}
        }
    }
    let mut warn = |code, detail: Vec<String>, many: &str, step: &str| {
        let summary =
            if let [one] = &detail[..] { one.clone() } else { format!("{} VMs {many}", detail.len()) };
        add(health, code, Severity::Warning, summary, detail, step);
    };
    let step = "`cairn backup ls` shows which: check the target's disks; then repair the files and run \
                `cairn backup verify`, or run `cairn backup rm VM --damaged`";
    warn(HealthCode::BackupDamaged, damaged, "have backups that cannot be restored", step);
    warn(
        HealthCode::BackupMissing,
        missing,
        "have no recent restorable backup",
        "`cairn backup create VM` makes one",
    );
}
