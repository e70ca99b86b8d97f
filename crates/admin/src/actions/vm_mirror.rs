//! Which of two clusters runs a VM. Both actions hold the VM first, and can be repeated after any step.

use super::prelude::*;
use super::vm::Placed;
use super::vm_snap::{conclude, detached};
use crate::dependants::schedules;
use crate::vm::demotions::Demotion;
use crate::vm::lease::Lease;
use crate::vm::mirror::{Head, Link, Origin, has_twin};
use crate::vm::owner::{owner, set_owner};
use crate::vm::records::Shelf;
use crate::vm::rollback::hardware_of;
use crate::vm::snapshots::{Kind, Snapshot, part, remove_part, with_uuid};
use crate::vm::{Found, Subject, name_of, promotions, require_level, vm_named};
use anyhow::ensure;
use cairn_client::image::{self, ImageError};
use cairn_client::{ObjectIo, Pool};
use cairn_ha::VmName;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::schedules::{snapshot_line, snapshot_name, snapshot_time};
use cairn_mon_api::vm_schedules::{VmJob, VmScheduleCommand};
use cairn_mon_api::{Hardware, Query, VmCommand};
use cairn_types::Timestamp;

outputs! {
    /// A VM that is a mirror now. `arrived` says whether the other cluster has its last state.
    DemotedVm { name: String, snapshot: String, arrived: bool }
}

/// Demote a stopped VM to a mirror, and send its last changes to the other cluster
///
/// It cannot start here until it is promoted again. If the changes do not arrive, repeat the command.
#[derive(clap::Args)]
pub struct Demote {
    /// Name of the VM
    name: VmName,
}

/// Returns the last snapshot of a VM. Its name is stored before any image has it, so all get the same one.
async fn last_snapshot(vm: &Subject<'_>, disks: &[Found]) -> anyhow::Result<Snapshot> {
    let head = Head::all(vm.client).await?.into_iter().rfind(|(_, head)| head.uuid == vm.uuid());
    if let Some((pool, head)) = head.filter(|_| vm.hold() == Some(&Hold::Mirror)) {
        ensure!(
            head.origin == Origin::DemotedHere,
            "VM {} is a mirror already, and follows the other cluster",
            vm.name
        );
        if let Some(begun) = Snapshot::load(&Shelf::of_vm(&pool, vm.uuid()), &head.snapshot).await? {
            return Ok(begun);
        }
    }
    let mut at = Timestamp(now_ms());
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
    Head::of(&snapshot.record, Origin::DemotedHere).store(&snapshot.shelf.pool).await?;
    Ok(snapshot)
}

async fn demote(vm: Subject<'_>) -> anyhow::Result<Snapshot> {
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
        vm.admin.require(POOLS, Some(disk.pool.pool_name()))?;
        if !is_repeated {
            disk.check_promoted().await?;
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

impl Action for Demote {
    const COMMAND: &str = "vm demote";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = DemotedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let map = schedules(admin.mon(), Query::Schedules).await?;
        let to = map.vms.get(&VmJob { vm: name.clone(), backup: None }).and_then(|it| it.plan.to.as_ref());
        let work = async |vm: Subject<'_>| {
            let snapshot = vm.alone(Lease::Snapshots, demote).await?;
            let (arrived, next) = match to {
                None => (false, "No schedule sends it to another cluster.".to_owned()),
                Some(to) => match async { vm.send(&snapshot, &vm.shelf_in(to).await?, Origin::Demoted).await }.await {
                    Ok(()) => (true, format!("{} has it: next, `cairn vm promote {name}` there.", to.0.peer)),
                    Err(error) => match error.downcast_ref() {
                        Some(ImageError::GivenUp { since, .. } | ImageError::SplitBrain { since, .. }) => {
                            (false, format!("{} runs the VM, and replaces what was changed here since {since}.", to.0.peer))
                        }
                        _ => return Err(error.context(format!(
                            "VM {name} is a mirror now, but its last changes have not arrived (`cairn vm demote {name}` tries again)"
                        ))),
                    },
                },
            };
            let snapshot = snapshot.record.name;
            let text = format!("VM {name} is a mirror now. Its last state is snapshot {snapshot}. {next}");
            done(text, DemotedVm { name: name.to_string(), snapshot, arrived })
        };
        Subject::read(admin, name).await?.alone(Lease::Mirror, work).await
    }
}

/// Promote the mirror of another cluster's VM, and start it here (failover)
///
/// The VM gets the definition that it has there, with its MAC addresses. First use `cairn vm demote` in the other
/// cluster, so that nothing is lost.
#[derive(clap::Args)]
pub struct Promote {
    /// Name of the VM, as `cairn vm mirror ls` shows it
    name: VmName,
    /// Promote without the other cluster, from the newest complete snapshot; or cancel a demotion
    #[arg(long)]
    force: bool,
    /// The pool of the mirror, if there are several of this name
    #[arg(long)]
    pool: Option<String>,
    /// The UUID of the mirror, if several VMs had this name; NAME may then be a new one
    #[arg(long, value_parser = parse_uuid)]
    uuid: Option<String>,
    /// Leave it stopped
    #[arg(long)]
    no_start: bool,
}

fn parse_uuid(text: &str) -> Result<String, String> {
    text::parse_fsid(text).map(|_| text.replace('-', "").to_ascii_lowercase())
}

impl Promote {
    async fn find(&self, admin: &Admin, heads: &[(Pool, Head)]) -> anyhow::Result<Snapshot> {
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
        admin.require(POOLS, Some(pool.pool_name()))?;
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
            text::age(Timestamp(now_ms()).since_ms(head.created))
        );
        let snapshot =
            Snapshot::load(&Shelf::of_vm(pool, head.uuid), &head.snapshot).await?.ok_or_else(none)?;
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
                && hardware.images().all(|image| image.pool == pool.id() || is_own(image)),
            "the mirror of VM {name} names an image outside pool {}, so it is not used",
            pool.pool_name()
        );
        Ok(snapshot)
    }

    /// Returns the VM that was demoted here, or creates one that cannot start yet.
    async fn held<'a>(&self, admin: &'a Admin, snapshot: &Snapshot) -> anyhow::Result<Subject<'a>> {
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

async fn promote(vm: &Subject<'_>, snapshot: &Snapshot, heads: &[(Pool, Head)]) -> anyhow::Result<()> {
    let (snap, line) = (&snapshot.record.name, cairn_net::random_u64() as u32);
    let rollback = Hold::Rollback(snap.clone());
    ensure!(
        [Some(&Hold::Mirror), Some(&rollback)].contains(&vm.hold()),
        "VM {} is in use in this cluster: remove it first, if its mirror is to replace it",
        vm.name
    );
    let recorded = with_uuid(vm.client, &vm.whole.hardware).await?;
    for disk in snapshot.parts().await? {
        if disk.is_mirror().await? {
            let newest = image::promote(&disk.pool, &disk.name, true, line).await?;
            // It has a snapshot that another image lacks, and that no record would ever prune.
            if newest != *snap && recorded.iter().all(|it| it.record.name != newest) {
                remove_part(&disk, &newest).await?;
            }
        }
        if owner(&disk.pool, &disk.id).await?.is_none() {
            set_owner(&disk.pool, &disk.id, vm.uuid()).await?;
        }
    }
    Link::arrived(&snapshot.shelf, snap).await?;
    // From here on it is a rollback like any other, so no head is left that could undo later writes.
    let vm = vm.set_hold(Some(rollback)).await?;
    for (pool, _) in heads.iter().filter(|(_, head)| head.uuid == vm.uuid()) {
        promotions::record(pool, vm.uuid(), snap).await?;
        Head::clear(pool, vm.uuid()).await?;
    }
    vm.roll_back(snapshot).await
}

impl Action for Promote {
    const COMMAND: &str = "vm promote";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Placed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        require_level(admin).await?;
        crate::local::nodes::require(admin).await?;
        let heads = Head::all(admin.client().await?).await?;
        let snapshot = self.find(admin, &heads).await?;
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
            let _ = admin
                .change(VmScheduleCommand::Run(VmJob { vm: vm.name.clone(), backup: None }).into())
                .await;
        }
        for (pool, head) in own {
            if head.origin != Origin::DemotedHere && pool.id() != snapshot.shelf.pool.id() {
                let pool = pool.pool_name();
                progress::note(&format!(
                    "the images of its other mirror stay: `cairn image ls {pool}` lists them"
                ));
            }
        }
        let text = format!(
            "VM {} is promoted, as it was at snapshot {}.{}",
            vm.name,
            snapshot.record.name,
            detached(&vm).await?
        );
        conclude(admin, &vm.name, text, !self.no_start).await
    }
}
