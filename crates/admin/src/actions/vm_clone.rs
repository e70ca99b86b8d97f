//! Clones and templates of whole VMs.

use super::prelude::*;
use super::vm::{Placed, placed};
use super::vm_guest::GuestOptions;
use super::vm_snap::conclude;
use crate::vm::copies::{NewImages, name_for, renew_identity};
use crate::vm::lease::Lease;
use crate::vm::owner::{is_named_after, owner};
use crate::vm::rollback::hardware_of;
use crate::vm::snapshots::{Kind, Snapshot, unique_name};
use crate::vm::{Found, Subject, vm_named};
use cairn_client::ObjectIo;
use cairn_client::image::{self, Image, OpenMode};
use cairn_ha::VmName;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::{Hardware, VmCommand};

/// Clone a VM, a template or a snapshot
///
/// A template or snapshot gives a linked clone, which shares its data. Any other VM gives a full clone, also
/// while it runs. The clone gets its own UUID and MAC addresses, and no forwarded ports.
#[derive(clap::Args)]
pub struct CloneVm {
    /// Name of the template or VM
    name: VmName,
    /// Name of the new VM
    new: VmName,
    /// Clone this snapshot of it
    #[arg(long)]
    snapshot: Option<String>,
    /// Make a full clone, which does not depend on a template or snapshot
    #[arg(long)]
    full: bool,
    /// Pool for its images [default: those of the original]
    #[arg(long)]
    pool: Option<String>,
    #[command(flatten)]
    guest: GuestOptions,
    /// Start it afterwards
    #[arg(long)]
    start: bool,
}

/// The snapshot of a template with its current settings, unless its disks were changed since.
async fn of_template(vm: &Subject<'_>) -> anyhow::Result<Option<Snapshot>> {
    let fits =
        |it: &Snapshot| it.record.kind == Kind::Template && it.is_complete() && vm.has_disks_of(&it.record);
    let found = vm.snapshots().await?.into_iter().rfind(fits).filter(|_| vm.hold() == Some(&Hold::Template));
    let Some(mut snapshot) = found else { return Ok(None) };
    for (disk, part) in snapshot.existing().await? {
        if image::info(&disk.pool, &disk.name).await?.size != part.size {
            return Ok(None);
        }
    }
    snapshot.record.vm = vm.definition().await?;
    Ok(Some(snapshot))
}

impl CloneVm {
    async fn make(&self, vm: &Subject<'_>, snapshot: &Snapshot, is_full: bool) -> anyhow::Result<()> {
        snapshot.parts().await?;
        let mut hardware = hardware_of(vm.client, snapshot, &vm.whole.hardware).await?;
        renew_identity(&mut hardware);
        self.guest.for_clone(vm.admin, &mut hardware).await?;
        let mut images = NewImages::new(vm.admin);
        let filled = self.fill(vm, snapshot, is_full, &mut hardware, &mut images).await;
        images.keep_if(filled).await?;
        let (uuid, spec) = (hardware.uuid, snapshot.record.vm.spec.clone());
        images
            .hand_over(
                &self.new,
                uuid,
                VmCommand::Create { vm: self.new.clone(), hardware: Box::new(hardware), spec },
            )
            .await
    }

    async fn fill(
        &self,
        vm: &Subject<'_>,
        snapshot: &Snapshot,
        is_full: bool,
        hardware: &mut Hardware,
        images: &mut NewImages<'_>,
    ) -> anyhow::Result<()> {
        let snap = &snapshot.record.name;
        let disks: Vec<_> = hardware.disks.iter().map(|disk| disk.image.clone()).collect();
        // Firmware state is small, and copied so that flattening the disks frees a clone.
        let is_linked = |image: &_| !is_full && snapshot.part_of(image).is_some() && disks.contains(image);
        let mut references: Vec<_> = hardware.images_mut().collect();
        // A linked image exists at once, so it comes after all that takes time.
        references.sort_by_key(|image| is_linked(image));
        for reference in references {
            let from = Found::get(vm.client, reference).await?;
            vm.admin.require(POOLS, Some(from.pool.pool_name()))?;
            let pool = vm.admin.pool(self.pool.as_deref().unwrap_or(from.pool.pool_name())).await?;
            let name = name_for(&from.name, &self.name, disks.first().map(|it| it.name.as_str()), &self.new);
            let owner = owner(&from.pool, &from.id).await?;
            if is_linked(reference) {
                *reference = images.link(&from, snap, &pool, &name).await?;
            } else if snapshot.part_of(reference).is_some() {
                *reference = images
                    .copy(&Image::open_snapshot(&from.pool, &from.name, snap).await?, &pool, &name)
                    .await?;
            } else if owner.map_or(is_named_after(&from.name, &self.name), |owner| owner == vm.uuid()) {
                // It is removed with the original. Other images that guests only read stay shared.
                *reference = images.copy(&from.open(OpenMode::ReadOnly).await?, &pool, &name).await?;
            }
        }
        Ok(())
    }
}

impl Action for CloneVm {
    const COMMAND: &str = "vm clone";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Placed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let CloneVm { name, new, .. } = self;
        if let Some(pool) = &self.pool {
            super::target::check_plain_pool(pool)?;
            admin.require(POOLS, Some(pool))?;
        }
        let vm = Subject::read(admin, name).await?;
        if vm_named(admin, new).await?.is_some() {
            bail!("VM {new} exists: choose another name");
        }
        let snapshot = match &self.snapshot {
            Some(snapshot) => Some(vm.snapshot(snapshot).await?),
            None => of_template(&vm).await?,
        };
        if snapshot.is_none() && !self.full && vm.hold() == Some(&Hold::Template) {
            progress::note(&format!(
                "the disks of {name} differ from its snapshot, so they are copied; `cairn vm template {name}` renews it"
            ));
        }
        let copy = async |vm: Subject<'_>| {
            let snapshot =
                vm.take(&unique_name("clone"), Kind::Clone, &format!("for VM {new}"), true).await?;
            let made = self.make(&vm, &snapshot, true).await;
            // With those of killed commands.
            made.and(vm.discard_all(|it| it.record.kind == Kind::Clone).await)
        };
        match &snapshot {
            Some(snapshot) => self.make(&vm, snapshot, self.full).await?,
            None => vm.alone(Lease::Clone, copy).await?,
        }
        let kind = if snapshot.is_some() && !self.full { "linked" } else { "full" };
        conclude(admin, new, format!("VM {new} is a {kind} clone of {name}."), self.start).await
    }
}

/// Convert a stopped VM to a template for linked clones
#[derive(clap::Args)]
pub struct Template {
    /// Name of the VM
    name: VmName,
    /// Convert the template back to a VM; its clones are not affected
    #[arg(long)]
    undo: bool,
}

impl Action for Template {
    const COMMAND: &str = "vm template";
    const RIGHT: &str = VMS;
    type Output = Placed;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let vm = Subject::read(admin, name).await?;
        let changed = vm.alone(Lease::Snapshots, async |vm| {
            vm.check_whole()?;
            vm.check_stopped()?;
            // First, so that no clone ever gets an outdated state.
            for mut former in vm.snapshots().await?.into_iter().filter(|it| it.record.kind == Kind::Template)
            {
                former.record.kind = Kind::Manual;
                if former.obstacle().await?.is_some() {
                    former.store().await?
                } else {
                    former.remove().await?
                }
            }
            vm.set_hold((!self.undo).then_some(Hold::Template)).await
        });
        let held = changed.await?;
        if self.undo {
            return conclude(admin, name, format!("VM {name} is not a template any more."), false).await;
        }
        if let Err(error) =
            held.take(&unique_name("template"), Kind::Template, "linked clones share it", false).await
        {
            held.set_hold(vm.hold().cloned()).await?;
            return Err(error);
        }
        done(
            format!("VM {name} is a template. `cairn vm clone {name} NAME` makes a VM from it."),
            placed(name, &held.whole.vm),
        )
    }
}
