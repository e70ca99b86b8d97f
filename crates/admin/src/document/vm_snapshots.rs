//! Snapshots, schedules and mirrors of whole VMs.

use crate::dependants::or_gone;
use crate::name::ImageName;
use crate::vm::Found;
use crate::vm::heads::{Head, Origin};
pub use crate::vm::snapshots::Kind;
use crate::vm::snapshots::{Record, Snapshot, list};
use cairn_client::{Client, ObjectIo, image};
use cairn_ha::VmName;
use cairn_mon_api::{Hardware, ScheduleMap};
use serde::Serialize;
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// A snapshot of a VM.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmSnapshot {
    /// Its name, also on each image.
    pub name: String,
    /// Its time, milliseconds since 1970.
    pub created_ms: u64,
    /// What it was made for.
    #[schema(inline)]
    pub kind: Kind,
    /// A remark about it.
    pub note: String,
    /// Whether the guest's file systems were frozen.
    pub frozen: bool,
    /// False while it is made or removed, and after an interruption of that.
    pub complete: bool,
    /// Its images, by the names that they had.
    pub images: Vec<String>,
    /// Those of them that were removed, or have lost this snapshot. It cannot be used then.
    pub lost: Vec<String>,
    /// Those of them that the VM no longer has.
    pub detached: Vec<String>,
}

/// The snapshots of a VM, oldest first.
pub async fn snapshots(client: &Client, hardware: &Hardware) -> anyhow::Result<Vec<VmSnapshot>> {
    let (all, map) = (list(client, hardware).await?, client.refresh().await?);
    // Once for each image, however many snapshots it has.
    let mut kept = BTreeSet::new();
    for image in BTreeSet::from_iter(all.iter().flat_map(|it| &it.record.parts).map(|(image, _)| image)) {
        if let Some(found) = Found::find(client, image).await? {
            let parts = or_gone(image::snapshots(&found.pool, &found.name).await)?.into_iter();
            kept.extend(parts.filter(|it| it.is_users()).map(|it| (image.clone(), it.id, it.name)));
        }
    }
    let describe = |snapshot: Snapshot| {
        let (mut lost, mut detached) = (Vec::new(), Vec::new());
        for (image, snap) in &snapshot.record.parts {
            if !kept.contains(&(image.clone(), *snap, snapshot.record.name.clone())) {
                lost.push(ImageName::of(image, &map).to_string());
            } else if !hardware.images().any(|own| own.is_same(image)) {
                detached.push(ImageName::of(image, &map).to_string());
            }
        }
        let (complete, Record { name, kind, created, note, frozen, vm, .. }) =
            (snapshot.is_complete(), snapshot.record);
        let images =
            vm.hardware.written_images().map(|image| ImageName::of(image, &map).to_string()).collect();
        VmSnapshot { name, created_ms: created.0, kind, note, frozen, complete, images, lost, detached }
    };
    Ok(all.into_iter().map(describe).collect())
}

/// A schedule of a VM.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmSchedule {
    /// Name of the VM.
    pub vm: String,
    /// The target of its backups; none for snapshots.
    pub backup: Option<String>,
    /// Cluster and pool of its mirror.
    pub to: Option<String>,
    /// Time between two runs, milliseconds.
    pub every_ms: u64,
    /// Time of day in UTC from which intervals count, such as 02:30.
    pub at: String,
    /// Its retention, such as 8h,7d,4w.
    pub keep: String,
    /// Start time of the last successful run, milliseconds since 1970.
    pub newest_ms: Option<u64>,
    /// Why the last run failed.
    pub failure: Option<String>,
    /// Whether it comes from a backup job.
    pub job: bool,
    /// The number of that job.
    pub job_id: Option<u32>,
    /// Time between two full backups, milliseconds; none for never.
    pub full_every_ms: Option<u64>,
    /// Time between two verifications of its backups, likewise.
    pub verify_every_ms: Option<u64>,
}

pub(super) fn time_of_day(ms: u64) -> String {
    format!("{:02}:{:02}", ms / 3_600_000, ms / 60_000 % 60)
}

/// The schedules of one VM, or of all.
pub fn schedules(map: &ScheduleMap, vm: Option<&VmName>) -> Vec<VmSchedule> {
    let all = map.vms.iter().filter(|(job, _)| job.images.is_none() && vm.is_none_or(|vm| *vm == job.vm));
    all.map(|(job, schedule)| VmSchedule {
        vm: job.vm.to_string(),
        backup: job.backup.clone(),
        to: schedule.plan.to.as_ref().map(|(to, _)| to.to_string()),
        every_ms: schedule.plan.every_ms,
        at: time_of_day(schedule.plan.at_ms),
        keep: schedule.plan.keep.to_string(),
        newest_ms: schedule.last.map(|last| last.at.0),
        failure: schedule.failure.as_ref().map(|failure| failure.why.clone()),
        job: schedule.is_of_job,
        job_id: job.job,
        full_every_ms: schedule.plan.upkeep.full_every_ms,
        verify_every_ms: schedule.plan.upkeep.verify_every_ms,
    })
    .collect()
}

/// The mirror of a VM, which this cluster could promote.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmMirror {
    /// Name of the VM.
    pub vm: String,
    /// Its UUID, which tells namesakes apart.
    pub uuid: String,
    /// The pool with its images.
    pub pool: String,
    /// The newest snapshot of which all parts are here.
    pub snapshot: String,
    /// The time of that snapshot, milliseconds since 1970.
    pub created_ms: u64,
    /// Whether the other cluster has demoted the VM, so that a promotion loses nothing.
    pub demoted: bool,
}

/// The mirrors in all pools, by name.
pub async fn mirrors(client: &Client) -> anyhow::Result<Vec<VmMirror>> {
    let (heads, mut all) = (Head::all(client).await?, Vec::new());
    for (pool, head) in heads.iter().filter(|(_, head)| !head.is_superseded(&heads)) {
        let Head { name, snapshot, created, origin, uuid } = head.clone();
        let (vm, pool) = (name.to_string(), pool.pool_name().to_owned());
        let uuid = format!("{uuid:032x}");
        all.push(VmMirror {
            vm,
            uuid,
            pool,
            snapshot,
            created_ms: created.0,
            demoted: origin == Origin::Demoted,
        });
    }
    all.sort_by(|one, other| one.vm.cmp(&other.vm));
    Ok(all)
}
