//! One run of the schedule of a VM.

use super::backup::{Made, Options, last_full};
use super::disks::DiskSet;
use super::heads::{Link, Origin};
use super::lease::Lease;
use super::snapshots::{self, Kind, Snapshot, one_side};
use super::{Found, Subject, targets};
use crate::Admin;
use crate::dependants::{References, schedules};
use crate::session::now_ms;
use anyhow::{Context as _, anyhow, bail};
use cairn_backup::{Backup, Folder, Writer};
use cairn_client::image::ImageError;
use cairn_mon_api::Query;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::schedules::snapshot_name;
use cairn_mon_api::vm_schedules::{Plan, Upkeep, VmJob};
use cairn_types::{ShellWord, Timestamp};
use std::collections::BTreeSet;

/// Most snapshots or backups that a run removes. A clock that is far ahead must not cost all of them.
const REMOVED_MAX: usize = 4;

/// Returns those of some times that no rule keeps, oldest first.
pub type Surplus<'a> = &'a dyn Fn(&BTreeSet<Timestamp>) -> Vec<Timestamp>;

/// The outcome of pruning, after a snapshot or backup was made.
pub type Pruned = anyhow::Result<()>;

/// Makes the snapshot or backup for the time `at`, and prunes older ones.
pub async fn run(
    admin: &Admin,
    job: &VmJob,
    plan: &Plan,
    at: Timestamp,
    surplus: Surplus<'_>,
) -> anyhow::Result<Pruned> {
    if let (Some(scope), Some(target)) = (&job.images, &job.backup) {
        admin.set_command(format!("cairn backup create {} --target {target}", ShellWord(scope)));
        return back_up_disks(admin, scope, target, plan, at, surplus).await;
    }
    admin.set_command(match &job.backup {
        Some(target) => format!("cairn backup create {} --target {target}", job.vm),
        None => format!("cairn vm snap create {}", job.vm),
    });
    let vm = Subject::read(admin, &job.vm).await?;
    let mut keeps_all = false;
    for image in vm.whole.hardware.images() {
        keeps_all |=
            crate::forbids_pruning(vm.client, image.pool, image.id.as_deref().unwrap_or_default()).await?;
    }
    let surplus: Surplus<'_> = if keeps_all { &|_| Vec::new() } else { surplus };
    match &job.backup {
        // The other cluster has the VM, and its own schedules.
        _ if vm.hold() == Some(&Hold::Mirror) => Ok(Ok(())),
        Some(name) => {
            let (_, target) = targets::named(admin.mon(), Some(name)).await?;
            let folder =
                targets::open_to_write(admin, name, &target).await?.folder_for(&vm.name, vm.uuid())?;
            let known = schedules(admin.mon(), Query::Schedules).await?.backups;
            let have_vanished = known.get(&job.without_job()).is_some_and(|it| it.newest.is_some())
                && folder.contents()?.backups.is_empty();
            let make = async |writer: &Writer, options: &Options<'_>| vm.back_up(writer, options).await;
            let outcome = back_up(admin, make, (name, target.id), &folder, plan, surplus).await;
            targets::report_with(admin, name, &folder, None, have_vanished.into()).await;
            match outcome? {
                _ if have_vanished => {
                    Ok(Err(anyhow!("the backup is made, but all earlier ones have vanished from {name}")))
                }
                pruned => Ok(pruned),
            }
        }
        None => {
            let made = vm.alone(Lease::Mirror, async |vm| snapshot(&vm, plan, at, surplus).await).await;
            // Also after a failure: old snapshots may be what fills the cluster.
            let pruned = vm.alone(Lease::Snapshots, async |vm| {
                vm.check_whole()?;
                prune(vm.snapshots().await?, &Link::load(&vm.store().await?).await?, surplus).await
            });
            let pruned = pruned.await;
            Ok(made?.and(pruned).context("cannot remove old snapshots"))
        }
    }
}

/// The schedule of an image would prune the snapshots of its VM, which have the same names.
pub(crate) async fn check_images(vm: &Subject<'_>) -> anyhow::Result<()> {
    let references = References::read(vm.admin.mon()).await?;
    for image in vm.whole.hardware.written_images() {
        let found = Found::get(vm.client, image).await?;
        if let Some((path, _)) = references.schedule(&found.pool, &found.name, &found.id) {
            bail!(
                "image {found} has a schedule of its own: end it with `cairn schedule rm {}`",
                ShellWord(&path.to_string())
            );
        }
    }
    Ok(())
}

async fn snapshot(
    vm: &Subject<'_>,
    plan: &Plan,
    at: Timestamp,
    surplus: Surplus<'_>,
) -> anyhow::Result<Pruned> {
    vm.check_whole()?;
    check_images(vm).await?;
    let name = snapshot_name(at, if plan.to.is_some() { Some(vm.line().await?) } else { None });
    let snapshot = match Snapshot::load(&vm.store().await?, &name).await?.filter(Snapshot::is_complete) {
        Some(earlier) => earlier,
        None => vm.take(&name, Kind::Scheduled, "", true).await?,
    };
    let Some(to) = &plan.to else { return Ok(Ok(())) };
    let there = vm.shelf_in(to).await?;
    let sent = vm.send(&snapshot, &there, Origin::Running).await;
    match sent.as_ref().map_err(|error| error.downcast_ref::<ImageError>()) {
        Err(Some(ImageError::SplitBrain { since, .. })) => Err(anyhow!(
            "both clusters have used the VM since {since}: `cairn vm demote {}` in one of them gives its changes up",
            vm.name
        )),
        Err(error) if error.is_none_or(|error| error.code() != cairn_wire::ErrorCode::NOSPC) => sent.map(Ok),
        // Old snapshots may be what fills the other cluster.
        _ => {
            let mirrored = one_side(snapshots::on(&there).await?, true).await?;
            let pruned = prune(mirrored, &Link::load(&there).await?, surplus).await;
            sent.map(|()| pruned)
        }
    }
}

async fn prune(mut all: Vec<Snapshot>, link: &Link, surplus: Surplus<'_>) -> Pruned {
    all.retain(|it| it.record.kind == Kind::Scheduled);
    let old = surplus(&all.iter().filter(|it| it.is_complete()).map(|it| it.record.created).collect());
    all.retain(|it| (old.contains(&it.record.created) || !it.is_complete()) && !link.needs(&it.record.name));
    let mut left = REMOVED_MAX;
    for snapshot in all {
        if left > 0 && snapshot.obstacle().await?.is_none() {
            snapshot.remove().await?;
            left -= 1;
        }
    }
    Ok(())
}

/// Backs up what a job for images covers. One that fails does not keep the others from their backups.
async fn back_up_disks(
    admin: &Admin,
    scope: &str,
    name: &str,
    plan: &Plan,
    at: Timestamp,
    surplus: Surplus<'_>,
) -> anyhow::Result<Pruned> {
    let (_, target) = targets::named(admin.mon(), Some(name)).await?;
    let (directory, sets) =
        (targets::open_to_write(admin, name, &target).await?, DiskSet::covered_by(admin, scope).await?);
    let every_ms = plan.every_ms.max(1);
    let interval_began = at.0.saturating_sub((at.0 + every_ms - plan.at_ms % every_ms) % every_ms);
    let (mut failures, mut pruned) = (Vec::new(), Ok(()));
    for set in &sets {
        let one = async {
            let folder = set.folder_in(&directory)?;
            let contents = folder.contents()?;
            // The run is repeated if another image has failed.
            let is_done = |it: &Backup| {
                it.id.time().0 >= interval_began
                    && it.manifest.as_ref().is_ok_and(|it| it.series == plan.series)
                    && contents.problem(it).is_none()
            };
            if contents.backups.iter().any(is_done) {
                return Ok(Ok(()));
            }
            let mut keeps_all = false;
            for found in &set.images {
                keeps_all |=
                    crate::forbids_pruning(admin.client().await?, found.pool.id(), &found.id).await?;
            }
            let surplus: Surplus<'_> = if keeps_all { &|_| Vec::new() } else { surplus };
            let make =
                async |writer: &Writer, options: &Options<'_>| set.back_up(admin, writer, options).await;
            let outcome = back_up(admin, make, (name, target.id), &folder, plan, surplus).await;
            targets::report(admin, name, &folder, None).await;
            outcome
        };
        match one.await {
            Ok(outcome) => pruned = pruned.and(outcome),
            Err(error) => failures.push(error),
        }
    }
    let count = failures.len();
    match failures.into_iter().next() {
        Some(first) => Err(first.context(format!("{count} of {} backups have failed", sets.len()))),
        None => Ok(pruned),
    }
}

async fn back_up(
    admin: &Admin,
    make: impl AsyncFn(&Writer, &Options<'_>) -> anyhow::Result<Made>,
    (name, target): (&str, u64),
    folder: &Folder,
    plan: &Plan,
    surplus: Surplus<'_>,
) -> anyhow::Result<Pruned> {
    let (writer, now) = (folder.writer()?, Timestamp(now_ms()));
    let Upkeep { full_every_ms, verify_every_ms } = plan.upkeep;
    // The nearest run does it, even if that begins a little early.
    let is_due =
        |every_ms: Option<u64>, last| every_ms.is_some_and(|ms| now.since_ms(last) + plan.every_ms / 2 >= ms);
    let before = writer.contents()?;
    let is_full = last_full(&before).is_some_and(|last| is_due(full_every_ms, last));
    let options = Options { target, note: "", is_full, schedule: Some(plan), freezes: true };
    // Without a new backup, no old one is removed.
    let mut made = make(&writer, &options).await?;
    let is_stale = |it: &Backup| {
        before.problem(it).is_none() && is_due(verify_every_ms, it.verified.unwrap_or(it.id.time()))
    };
    if before.backups.iter().any(is_stale) {
        let reader = folder.reader()?;
        let damaged = reader.verify(&Vec::from_iter(&reader.contents.backups), now, |_, _| {}).await;
        if damaged.iter().any(|(id, _)| *id == made.id) {
            targets::report(admin, name, folder, None).await;
            made = make(&writer, &Options { is_full: true, ..options }).await?;
        }
    }
    // The older ones may be the last with all data.
    if made.has_holes {
        return Ok(Ok(()));
    }
    Ok(prune_backups(&writer, &made, plan, surplus)
        .await
        .context("the backup is made, but old ones cannot be pruned"))
}

async fn prune_backups(writer: &Writer, made: &Made, plan: &Plan, surplus: Surplus<'_>) -> Pruned {
    let contents = writer.contents()?;
    // A cluster into which the VM was restored for a test must not prune the backups of the original.
    let is_own = |it: &&Backup| {
        it.manifest
            .as_ref()
            .is_ok_and(|it| it.scheduled && plan.owns(it.series) && it.cluster == made.manifest.cluster)
    };
    // A damaged backup must not take the place of an intact one, and stays until the operator has seen it.
    let own: Vec<&Backup> =
        contents.backups.iter().filter(is_own).filter(|it| contents.problem(it).is_none()).collect();
    let old = surplus(&own.iter().map(|backup| backup.id.time()).collect());
    for backup in own.iter().filter(|it| it.id != made.id && old.contains(&it.id.time())).take(REMOVED_MAX) {
        writer.remove(backup)?;
    }
    writer.compact().await
}
