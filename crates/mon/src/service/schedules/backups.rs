//! Backup jobs, which give many VMs a schedule, and what is known of the backups in each target.

use super::vms::{check_plan, late_ms, no_target, refusal};
use crate::service::Refusal;
use crate::service::health::add;
use crate::service::nodes::health::duration;
use cairn_ha::VmName;
use cairn_mon_api::hardware::parse_tag;
use cairn_mon_api::vm_schedules::{
    BackupJob, BackupState, IMAGES_LEN_MAX, JOBS_MAX, NO_BACKUP, Plan, SIBLING_JOBS_MAX, Series, VmJob,
    VmSchedule,
};
use cairn_mon_api::{Hardware, ScheduleMap, VmMap};
use cairn_types::{Health, HealthCode, Severity, Timestamp};
use cairn_wire::ErrorCode;
use std::collections::BTreeMap;

/// Most images whose damaged backups health knows.
const DAMAGED_IMAGES_MAX: usize = 1_024;

pub(super) fn set_job(map: &mut ScheduleMap, job: &BackupJob, plan: Option<&Plan>) -> Result<(), Refusal> {
    let none = || refusal(ErrorCode::NOENT, "there is no such backup job; `cairn backup job ls` lists all");
    let Some(plan) = plan else { return map.jobs.remove(job).map(drop).ok_or_else(none) };
    check_plan(map, Some(&job.target), plan)?;
    job.tag
        .as_deref()
        .map(parse_tag)
        .transpose()
        .map_err(|why| refusal(ErrorCode::INVAL, why.to_string()))?;
    check_images(job.images.as_ref())?;
    if let Some(known) = map.jobs.get_mut(job) {
        *known = plan.with_series_of(known);
        return Ok(());
    }
    if job.number.is_some() {
        return Err(none());
    }
    let siblings =
        || map.jobs.iter().filter(|(other, _)| BackupJob { number: None, ..(*other).clone() } == *job);
    // A script that runs twice adds one job.
    if siblings().any(|(_, other)| other.is_like(plan)) {
        return Ok(());
    }
    if siblings().count() >= SIBLING_JOBS_MAX {
        return Err(Refusal::TooMany { what: "backup jobs for the same VMs", limit: SIBLING_JOBS_MAX });
    }
    if map.jobs.len() >= JOBS_MAX {
        return Err(Refusal::TooMany { what: "backup jobs", limit: JOBS_MAX });
    }
    map.jobs.insert(job.clone(), plan.with_series_of(&Plan::default()));
    Ok(())
}

fn check_images(images: Option<&String>) -> Result<(), Refusal> {
    if images.is_some_and(|name| name.len() > IMAGES_LEN_MAX || name.contains(char::is_control)) {
        return Err(refusal(
            ErrorCode::INVAL,
            format!("invalid name: must be one line of at most {IMAGES_LEN_MAX} bytes"),
        ));
    }
    Ok(())
}

/// Gives each job for images its one schedule, and ends those of other jobs.
pub(in crate::service) fn follow_image_jobs(map: &mut ScheduleMap, now: Timestamp) {
    let key_of = |job: &BackupJob| {
        Some(VmJob { job: job.number, ..VmJob::of_images(0, job.images.as_ref()?, &job.target) })
    };
    let wanted = map.jobs.iter().filter_map(|(job, plan)| Some((key_of(job)?, plan.clone()))).collect();
    let known = map.vms.keys().filter(|key| key.images.is_some()).cloned().collect();
    set_schedules(map, known, wanted, now);
}

/// Replaces schedules that jobs have added.
fn set_schedules(map: &mut ScheduleMap, known: Vec<VmJob>, wanted: BTreeMap<VmJob, Plan>, now: Timestamp) {
    for key in known.iter().filter(|key| !wanted.contains_key(key)) {
        map.vms.remove(key);
        map.version += 1;
    }
    for (key, plan) in wanted {
        let schedule = match map.vms.get(&key) {
            None => VmSchedule { is_of_job: true, ..VmSchedule::new(plan, now) },
            Some(known) if known.is_of_job && !known.plan.is_like(&plan) => {
                VmSchedule { plan: plan.with_series_of(&known.plan), ..known.clone() }
            }
            Some(_) => continue,
        };
        map.vms.insert(key, schedule);
        map.version += 1;
    }
}

fn covering<'a>(
    map: &'a ScheduleMap,
    target: &str,
    hardware: &Hardware,
) -> impl Iterator<Item = (&'a BackupJob, &'a Plan)> {
    let is_covered = !hardware.tags.contains(NO_BACKUP) && hardware.written_images().next().is_some();
    map.jobs.iter().filter(move |(job, _)| {
        is_covered
            && job.images.is_none()
            && job.target == target
            && job.tag.as_ref().is_none_or(|tag| hardware.tags.contains(tag))
    })
}

/// Among jobs without numbers a VM follows only one: a job for a tag before one for all, then the shorter interval.
fn followed<'a>(
    map: &'a ScheduleMap,
    target: &str,
    hardware: &Hardware,
) -> Option<(&'a BackupJob, &'a Plan)> {
    covering(map, target, hardware)
        .filter(|(job, _)| job.number.is_none())
        .min_by_key(|(job, plan)| (job.tag.is_none(), plan.every_ms))
}

/// Gives a number and a series to each job that lacks them. A VM's earlier backups stay with the job that it followed.
pub(in crate::service) fn number_jobs(map: &mut ScheduleMap, vms: &VmMap, now: Timestamp) {
    let (before, mut numbers) = (map.clone(), BTreeMap::new());
    for (job, plan) in before.jobs.iter().filter(|(job, _)| job.number.is_none()) {
        map.last_job += 1;
        let number = Some(map.last_job);
        let series = Some(Series { since: now, job: number });
        map.jobs.remove(job);
        map.jobs.insert(BackupJob { number, ..job.clone() }, Plan { series, ..plan.clone() });
        map.version += 1;
        numbers.insert(job, series);
    }
    for (key, schedule) in before.vms.iter().filter(|(key, it)| it.is_of_job && key.job.is_none()) {
        map.vms.remove(key);
        let place = key.backup.as_ref().zip(vms.hardware.get(&key.vm));
        let job = place.and_then(|(target, hardware)| followed(&before, target, hardware));
        if let Some(series) = job.and_then(|(job, _)| numbers[job]) {
            let plan = Plan { series: Some(series), owns_unmarked: true, ..schedule.plan.clone() };
            map.vms.insert(VmJob { job: series.job, ..key.clone() }, VmSchedule { plan, ..schedule.clone() });
        }
    }
}

/// Gives a series to a backup schedule that was just added. That of a restored VM has one already.
pub(in crate::service) fn begin_series(map: &mut ScheduleMap, key: &VmJob, now: Timestamp) {
    if let Some(schedule) = map.vms.get_mut(key).filter(|it| key.backup.is_some() && it.since == now) {
        schedule.plan.series.get_or_insert(Series { since: now, job: None });
    }
}

/// Gives a VM a schedule for each job that covers it, and ends those of other jobs.
pub(in crate::service) fn follow_jobs(
    map: &mut ScheduleMap,
    vm: &VmName,
    hardware: &Hardware,
    now: Timestamp,
) {
    for target in map.targets.clone().keys() {
        let own = VmJob::own(vm.clone(), Some(target.clone()));
        let numbered = covering(map, target, hardware).filter(|(job, _)| job.number.is_some());
        let wanted: BTreeMap<VmJob, Plan> = numbered
            .chain(followed(map, target, hardware))
            .map(|(job, plan)| (VmJob { job: job.number, ..own.clone() }, plan.clone()))
            .collect();
        let known = map.siblings(&own).filter(|(_, it)| it.is_of_job).map(|(key, _)| key.clone()).collect();
        set_schedules(map, known, wanted, now);
    }
}

pub(super) fn record(map: &mut ScheduleMap, job: &VmJob, state: BackupState) -> Result<(), Refusal> {
    let target = job.backup.as_deref().unwrap_or_default();
    if !map.targets.contains_key(target) {
        return Err(no_target(target));
    }
    if job.images.is_some() {
        check_images(job.images.as_ref())?;
        // Images are too many to know all of them, and may have been renamed.
        let same = map
            .backups
            .keys()
            .filter(|key| key.images.is_some() && key.vm == job.vm && key.backup == job.backup);
        same.cloned().collect::<Vec<_>>().iter().for_each(|key| _ = map.backups.remove(key));
        if state.damaged == 0
            || map.backups.keys().filter(|key| key.images.is_some()).count() >= DAMAGED_IMAGES_MAX
        {
            return Ok(());
        }
    }
    map.backups.insert(job.without_job(), state);
    Ok(())
}

pub(super) fn health(map: &ScheduleMap, now: Timestamp, health: &mut Health) {
    let (mut damaged, mut missing) = (Vec::new(), Vec::new());
    for (job, state) in &map.backups {
        let (vm, target) = (job.subject(), job.backup.as_deref().unwrap_or_default());
        if state.damaged > 0 {
            damaged.push(format!("{} of the backups of {vm} in {target} cannot be restored", state.damaged));
        }
        // A schedule that makes no backups has a check of its own.
        let ran = map.siblings(job).filter_map(|(_, it)| Some((it.last?.at, late_ms(&it.plan)))).max();
        match (state.newest, ran) {
            (None, ran) if ran.is_some() || state.damaged > 0 => {
                missing.push(format!("{vm} has no restorable backup in {target}"));
            }
            (Some(newest), Some((at, late_ms)))
                if state.checked >= at && at.since_ms(newest) > late_ms / 2 =>
            {
                let age = duration(now.since_ms(newest));
                missing.push(format!("the newest restorable backup of {vm} in {target} is {age} old"));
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
