//! Demotes and promotes VMs. Both hold the VM first, and can be repeated after any step.

use super::canary::Canary;
use super::demotions::Demotion;
use super::heads::{Head, Link, Origin};
use super::lease::Lease;
use super::owner::{owner, set_owner};
use super::records::RecordStore;
use super::rollback::hardware_of;
use super::snapshots::{Kind, Snapshot, has_twin, part, remove_part, with_uuid};
use super::subject::name_of;
use super::{Found, Subject, identity, promotions, vm_named};
use crate::dependants::{Guard, Operation};
use crate::error::missing;
use crate::io::{AdminIo, ClientIo, PoolIo};
use crate::{progress, text};
use anyhow::{Context as _, ensure};
use cairn_client::ObjectIo;
use cairn_client::image;
use cairn_ha::VmName;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::schedules::{snapshot_line, snapshot_name, snapshot_time};
use cairn_mon_api::vm_schedules::{VmJob, VmScheduleCommand};
use cairn_mon_api::{Hardware, Request, VmCommand};

/// Returns the last snapshot of a VM. Its name is stored before any image has it, so all get the same one.
async fn last_snapshot<A: AdminIo>(
    vm: &Subject<'_, A>,
    disks: &[Found<A::Pool>],
) -> anyhow::Result<Snapshot<A::Pool>> {
    let head = Head::all(vm.client).await?.into_iter().rfind(|(_, head)| head.uuid == vm.uuid());
    if let Some((pool, head)) = head.filter(|_| vm.hold() == Some(&Hold::Mirror)) {
        ensure!(
            head.origin == Origin::DemotedHere,
            "VM {} is a mirror already, and follows the other cluster",
            vm.name
        );
        if let Some(begun) = Snapshot::load(&RecordStore::of_vm(&pool, vm.uuid()), &head.snapshot).await? {
            return Ok(begun);
        }
    }
    let mut at = vm.client.now();
    for disk in disks {
        let times = image::snapshots(&disk.pool, &disk.name)
            .await?
            .into_iter()
            .filter_map(|it| snapshot_time(&it.name));
        at = times.fold(at, |at, taken| at.max(taken.plus_ms(1_000)));
    }
    let name = snapshot_name(at, Some(vm.line().await?));
    let snapshot = vm.draft(&name, Kind::Scheduled, "the last state before a demotion").await?;
    snapshot.store().await?;
    snapshot.record.head(Origin::DemotedHere).store(&snapshot.store.pool).await?;
    Ok(snapshot)
}

pub async fn demote<A: AdminIo>(vm: Subject<'_, A>) -> anyhow::Result<Snapshot<A::Pool>> {
    vm.check_stopped()?;
    let is_repeated = vm.hold() == Some(&Hold::Mirror);
    if !is_repeated {
        vm.check_whole()?;
        ensure!(
            !has_twin(&vm.whole.hardware, &with_uuid(vm.client, &vm.whole.hardware).await?).await?,
            "VM {0} already has a mirror here, with other images: `cairn vm rm {0}` gives this VM up and keeps the mirror",
            vm.name
        );
    }
    let mut disks = Vec::new();
    for image in vm.whole.hardware.written_images() {
        let disk = Found::get(vm.client, image).await?;
        vm.admin.require("/pools", Some(disk.pool.pool_name()))?;
        if !is_repeated {
            disk.check_promoted().await?;
            Guard::new(&disk.pool, &disk.name, Operation::Freeze, "demote")
                .of_vm(&vm.name)
                .check_before_lock()
                .await?;
        }
        disks.push(disk);
    }
    let mut snapshot = last_snapshot(&vm, &disks).await?;
    vm.set_hold(Some(Hold::Mirror)).await?;
    let name = snapshot.record.name.clone();
    let (at, line) =
        snapshot_time(&name).zip(snapshot_line(&name)).context("the record of the mirror is damaged")?;
    for disk in &disks {
        if !disk.is_mirror().await? {
            if part(disk, &name).await?.is_some() {
                remove_part(disk, &name).await?;
            }
            image::demote(&disk.pool, &disk.name, at, line).await?;
        }
    }
    snapshot.complete().await?;
    promotions::end(vm.client, vm.uuid()).await;
    Ok(snapshot)
}

/// The options of `cairn vm promote`.
pub struct Promotion {
    pub name: VmName,
    pub force: bool,
    pub pool: Option<String>,
    pub uuid: Option<String>,
}

impl Promotion {
    /// Returns the VM as it was before, and the name of the snapshot that it has now.
    pub async fn run<'a, A: AdminIo>(&self, admin: &'a A) -> anyhow::Result<(Subject<'a, A>, String)> {
        let heads = Head::all(admin.client().await?).await?;
        let snapshot = self.find(admin, &heads).await?;
        let own = name_of(admin, snapshot.record.vm.hardware.uuid).await?;
        let claims = identity::claims(&snapshot.record.vm.hardware);
        identity::check(admin, own.as_ref().unwrap_or(&self.name), &claims, self.force).await?;
        let vm = self.held(admin, &snapshot).await?;
        let (own, last) = (heads.iter().filter(|(_, head)| head.uuid == vm.uuid()), &snapshot.record.name);
        let mut is_told = true;
        if own.clone().all(|(_, head)| head.origin == Origin::DemotedHere) {
            is_told = Demotion { vm: Some(vm.uuid()), images: &snapshot.parts().await?, last }
                .cancel(admin)
                .await?;
        }
        vm.alone(Lease::Snapshots, async |vm| promote(&vm, &snapshot, &heads).await).await?;
        if !is_told {
            // It may have no schedule.
            let _ = admin.change(VmScheduleCommand::Run(VmJob::own(vm.name.clone(), None)).into()).await;
        }
        for (pool, head) in own {
            if head.origin != Origin::DemotedHere && pool.pool_id() != snapshot.store.pool.pool_id() {
                let pool = pool.pool_name();
                progress::note(&format!(
                    "the images of its other mirror stay: `cairn image ls {pool}` lists them"
                ));
            }
        }
        Ok((vm, snapshot.record.name))
    }

    async fn find<A: AdminIo>(
        &self,
        admin: &A,
        heads: &[(A::Pool, Head)],
    ) -> anyhow::Result<Snapshot<A::Pool>> {
        let name = &self.name;
        let own = vm_named(admin, name).await?.map(|vm| vm.hardware.uuid);
        let mut found = heads.iter().filter(|(pool, head)| {
            let is_it = match (&self.uuid, own) {
                (Some(uuid), _) => *uuid == format!("{:032x}", head.uuid),
                (None, Some(own)) if heads.iter().any(|(_, it)| it.uuid == own) => head.uuid == own,
                _ => head.name == *name,
            };
            is_it && !head.is_superseded(heads) && self.pool.as_ref().is_none_or(|it| it == pool.pool_name())
        });
        let wanted = self.uuid.clone().unwrap_or_else(|| name.to_string());
        let none =
            || missing(format!("there is no complete mirror of VM {wanted}; `cairn vm mirror ls` lists all"));
        let (pool, head) = found.next_back().ok_or_else(none)?;
        ensure!(
            found.all(|(_, it)| it.uuid == head.uuid),
            "several mirrors are named {name}: choose one of `cairn vm mirror ls` with --uuid"
        );
        admin.require("/pools", Some(pool.pool_name()))?;
        ensure!(
            self.force || head.origin != Origin::DemotedHere,
            "VM {name} was demoted here, and another cluster may have promoted it since; --force cancels the demotion"
        );
        // Its schedule may have had another pool before.
        let is_newest = heads.iter().all(|(_, it)| {
            it.uuid != head.uuid || it.origin == Origin::DemotedHere || it.created <= head.created
        });
        ensure!(
            self.force || (head.origin == Origin::Demoted && is_newest),
            "VM {name} may run in the other cluster: demote it there first; if that cluster is lost, \
             --force takes the state of {} ago",
            text::age(pool.client().now().since_ms(head.created))
        );
        let snapshot =
            Snapshot::load(&RecordStore::of_vm(pool, head.uuid), &head.snapshot).await?.ok_or_else(none)?;
        ensure!(
            snapshot.is_complete(),
            "a demotion was interrupted: complete it first with `cairn vm demote {name}`"
        );
        // Another cluster has written this record, and has a right only to this pool.
        let hardware = &snapshot.record.vm.hardware;
        let own = vm_named(admin, name).await?.filter(|vm| vm.hardware.uuid == head.uuid);
        let is_own = |image| own.iter().flat_map(|vm| vm.hardware.images()).any(|own| own.is_same(image));
        ensure!(
            hardware.uuid == head.uuid
                && hardware.images().all(|image| image.pool == pool.pool_id() || is_own(image)),
            "the mirror of VM {name} names an image outside pool {}, so it is not used",
            pool.pool_name()
        );
        Ok(snapshot)
    }

    /// Returns the VM that was demoted here, or creates one that cannot start yet.
    async fn held<'a, A: AdminIo>(
        &self,
        admin: &'a A,
        snapshot: &Snapshot<A::Pool>,
    ) -> anyhow::Result<Subject<'a, A>> {
        let definition = &snapshot.record.vm;
        if let Some(name) = name_of(admin, definition.hardware.uuid).await? {
            return Subject::read(admin, &name).await;
        }
        ensure!(
            vm_named(admin, &self.name).await?.is_none(),
            "another VM has the name {}: rename it, or give the mirror another name with `cairn vm promote NEW --uuid {:032x}`",
            self.name,
            definition.hardware.uuid
        );
        for disk in snapshot.parts().await? {
            ensure!(
                disk.is_mirror().await?,
                "image {disk} was promoted by itself: demote it first, which gives its changes up"
            );
        }
        let hardware = hardware_of(admin.client().await?, snapshot, &definition.hardware).await?;
        let hardware = Box::new(Hardware { hold: Some(Hold::Mirror), ..hardware });
        admin
            .change(Request::Vm(VmCommand::Create {
                vm: self.name.clone(),
                hardware,
                spec: definition.spec.clone(),
            }))
            .await?;
        Subject::read(admin, &self.name).await
    }
}

async fn promote<A: AdminIo>(
    vm: &Subject<'_, A>,
    snapshot: &Snapshot<A::Pool>,
    heads: &[(A::Pool, Head)],
) -> anyhow::Result<()> {
    let (snap, line) = (&snapshot.record.name, vm.client.random() as u32);
    let rollback = Hold::Rollback(snap.clone());
    ensure!(
        [Some(&Hold::Mirror), Some(&rollback)].contains(&vm.hold()),
        "VM {} is in use in this cluster: remove it first, if its mirror is to replace it",
        vm.name
    );
    let recorded = with_uuid(vm.client, &vm.whole.hardware).await?;
    for disk in snapshot.parts().await? {
        let newest = if disk.is_mirror().await? {
            Some(image::promote(&disk.pool, &disk.name, true, line).await?)
        } else {
            // An interrupted command has promoted it. Snapshots that were taken here have another line.
            let names = image::snapshots(&disk.pool, &disk.name).await?.into_iter().map(|it| it.name);
            names
                .filter(|name| snapshot_line(name).is_some_and(|line| Some(line) == snapshot_line(snap)))
                .max()
        };
        // It has a snapshot that another image lacks, and that no record would ever prune.
        if let Some(newest) =
            newest.filter(|name| name != snap && recorded.iter().all(|it| it.record.name != *name))
        {
            remove_part(&disk, &newest).await?;
        }
        if owner(&disk.pool, &disk.id).await?.is_none() {
            set_owner(&disk.pool, &disk.id, vm.uuid()).await?;
        }
    }
    Link::arrived(&snapshot.store, snap).await?;
    // From here on it is a rollback like any other, so no head is left that could undo later writes.
    let vm = vm.set_hold(Some(rollback)).await?;
    for (pool, _) in heads.iter().filter(|(_, head)| head.uuid == vm.uuid()) {
        promotions::record(pool, vm.uuid(), snap).await?;
        Head::clear(pool, vm.uuid()).await?;
    }
    if Canary::PromoteWithoutRollback.is_on() {
        return vm.set_hold(None).await.map(drop);
    }
    vm.roll_back(snapshot).await
}
