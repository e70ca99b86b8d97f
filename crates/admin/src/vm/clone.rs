//! Clones a VM, a template or a snapshot.

use super::copies::{NewImages, name_for};
use super::lease::Lease;
use super::owner::{is_named_after, owner};
use super::rollback::hardware_of;
use super::snapshots::{Kind, Snapshot, unique_name};
use super::{Found, Subject, first_boot, identity, vm_named};
use crate::io::{AdminIo, MonIo};
use crate::progress;
use anyhow::ensure;
use cairn_client::ObjectIo;
use cairn_client::image::{self, Image, OpenMode};
use cairn_ha::VmName;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::{Hardware, VmCommand};

/// The snapshot of a template with its current settings, unless its disks were changed since.
async fn of_template<A: AdminIo>(vm: &Subject<'_, A>) -> anyhow::Result<Option<Snapshot<A::Pool>>> {
    let fits = |it: &Snapshot<A::Pool>| {
        it.record.kind == Kind::Template && it.is_complete() && vm.has_disks_of(&it.record)
    };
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

/// The options of `cairn vm clone`.
pub struct Cloning<'a> {
    pub new: &'a VmName,
    pub snapshot: Option<&'a str>,
    pub is_full: bool,
    pub pool: Option<&'a str>,
    /// Other user data than the original's, or none.
    pub user_data: Option<Option<&'a [u8]>>,
    pub force: bool,
}

impl Cloning<'_> {
    /// `adapt` gets the hardware with its new identity. Returns whether the clone is linked.
    pub async fn run<A: AdminIo>(
        &self,
        vm: &Subject<'_, A>,
        adapt: impl AsyncFn(&mut Hardware) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let (name, new) = (&vm.name, self.new);
        ensure!(vm_named(vm.admin, new).await?.is_none(), "VM {new} exists: choose another name");
        let snapshot = match self.snapshot {
            Some(snapshot) => Some(vm.snapshot(snapshot).await?),
            None => of_template(vm).await?,
        };
        if let Some(snapshot) = snapshot {
            return self.make(vm, &snapshot, self.is_full, &adapt).await.map(|()| !self.is_full);
        }
        if !self.is_full && vm.hold() == Some(&Hold::Template) {
            progress::note(&format!(
                "the disks of {name} differ from its snapshot, so they are copied; `cairn vm template {name}` renews it"
            ));
        }
        let copied = vm.alone(Lease::Clone, async |vm| {
            let snapshot = vm
                .take(&unique_name(vm.client, "clone"), Kind::Clone, &format!("for VM {new}"), true)
                .await?;
            let made = self.make(&vm, &snapshot, true, &adapt).await;
            // With those of killed commands.
            made.and(vm.discard_all(|it| it.record.kind == Kind::Clone).await)
        });
        copied.await.map(|()| false)
    }

    async fn make<A: AdminIo>(
        &self,
        vm: &Subject<'_, A>,
        snapshot: &Snapshot<A::Pool>,
        is_full: bool,
        adapt: &impl AsyncFn(&mut Hardware) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        snapshot.parts().await?;
        let (saved, uuid) = (&snapshot.record.vm, identity::new_uuid(vm.client));
        let mut hardware = Hardware { uuid, ..hardware_of(vm.client, snapshot, &vm.whole.hardware).await? };
        identity::renew_generation(vm.client, &mut hardware);
        identity::renew_addresses(vm.client, &mut hardware);
        let generated = identity::claims(&hardware);
        adapt(&mut hardware).await?;
        let mut seed = None;
        if let Some(user_data) = self.user_data {
            seed = user_data.map(|it| first_boot::seed(self.new, &hardware, it)).transpose()?;
            first_boot::set_user_data(&mut hardware, None);
        }
        if seed.is_some() {
            hardware.guest.init.get_or_insert_default();
        }
        let is_template = vm.hold() == Some(&Hold::Template);
        first_boot::follow_copy(saved, &mut hardware, is_template);
        hardware.firewall.protect_new_vm(vm.admin.mon().level().await?);
        identity::check(vm.admin, self.new, &(&identity::claims(&hardware) - &generated), self.force).await?;
        let mut images = NewImages::new(vm.admin);
        let filled = async {
            self.fill(vm, snapshot, is_full, &mut hardware, &mut images).await?;
            if let Some(seed) = seed {
                let pool = vm.admin.pool(self.pool.unwrap_or(snapshot.store.pool.pool_name())).await?;
                let image =
                    images.store(&pool, &format!("{}.seed", self.new), seed.len() as u64, seed).await?;
                first_boot::set_user_data(&mut hardware, Some(image));
            }
            Ok(())
        };
        let filled = filled.await;
        images.keep_if(filled).await?;
        let command = VmCommand::Create {
            vm: self.new.clone(),
            hardware: Box::new(hardware),
            spec: saved.spec.clone(),
        };
        images.hand_over(self.new, uuid, command).await
    }

    async fn fill<A: AdminIo>(
        &self,
        vm: &Subject<'_, A>,
        snapshot: &Snapshot<A::Pool>,
        is_full: bool,
        hardware: &mut Hardware,
        images: &mut NewImages<'_, A>,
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
            vm.admin.require("/pools", Some(from.pool.pool_name()))?;
            let pool = vm.admin.pool(self.pool.unwrap_or(from.pool.pool_name())).await?;
            let name = name_for(&from.name, &vm.name, disks.first().map(|it| it.name.as_str()), self.new);
            let owner = owner(&from.pool, &from.id).await?;
            if is_linked(reference) {
                *reference = images.link(&from, snap, &pool, &name).await?;
            } else if snapshot.part_of(reference).is_some() {
                *reference = images
                    .copy(&Image::open_snapshot(&from.pool, &from.name, snap).await?, &pool, &name)
                    .await?;
            } else if owner.map_or(is_named_after(&from.name, &vm.name), |owner| owner == vm.uuid()) {
                // It is removed with the original. Other images that guests only read stay shared.
                *reference = images.copy(&from.open(OpenMode::ReadOnly).await?, &pool, &name).await?;
            }
        }
        Ok(())
    }
}
