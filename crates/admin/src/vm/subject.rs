//! The VM that a procedure works on.

use super::records::RecordStore;
use super::{Found, first_boot};
use crate::io::{AdminIo, ClientIo, MonIo};
use anyhow::{Context as _, bail, ensure};
use cairn_backup::Definition;
use cairn_ha::{Spec, VmName};
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::{Hardware, Request, VmCommand, VmPatch, WholeVm};
use cairn_wire::ErrorCode;

/// A VM as the monitors had it when it was read.
pub(crate) struct Subject<'a, A: AdminIo = crate::Admin> {
    pub admin: &'a A,
    pub client: &'a A::Client,
    pub name: VmName,
    pub whole: WholeVm,
}

/// `None` if no VM has this name.
pub(crate) async fn vm_named<A: AdminIo>(admin: &A, name: &VmName) -> anyhow::Result<Option<WholeVm>> {
    match admin.mon().vm(name).await {
        Err(error) if error.code() == ErrorCode::NOENT => Ok(None),
        found => Ok(Some(found?)),
    }
}

pub(crate) async fn name_of<A: AdminIo>(admin: &A, uuid: u128) -> anyhow::Result<Option<VmName>> {
    Ok(admin.mon().vm_outlines().await?.into_iter().find(|vm| vm.uuid == uuid).map(|vm| vm.name))
}

impl<'a, A: AdminIo> Subject<'a, A> {
    pub async fn read(admin: &'a A, name: &VmName) -> anyhow::Result<Subject<'a, A>> {
        let whole = admin.mon().vm(name).await?;
        Ok(Subject { admin, client: admin.client().await?, name: name.clone(), whole })
    }

    /// The same VM as it is now.
    pub async fn again(&self) -> anyhow::Result<Subject<'a, A>> {
        let whole = self.admin.mon().vm(&self.name).await?;
        ensure!(
            whole.hardware.uuid == self.uuid(),
            "another VM has got the name {} meanwhile; retry",
            self.name
        );
        Ok(Subject { whole, name: self.name.clone(), ..*self })
    }

    pub fn uuid(&self) -> u128 {
        self.whole.hardware.uuid
    }

    pub fn hold(&self) -> Option<&Hold> {
        self.whole.hardware.hold.as_ref()
    }

    /// Where its new records go.
    pub async fn store(&self) -> anyhow::Result<RecordStore<A::Pool>> {
        let first_pool = |hardware: &Hardware| hardware.written_images().map(|image| image.pool).min();
        let pool = first_pool(&self.whole.hardware).or(first_pool(self.whole.current()));
        let pool = pool.with_context(|| format!("VM {} has no disk: add one first", self.name))?;
        Ok(RecordStore::of_vm(&self.client.pool_with_id(pool).await?, self.uuid()))
    }

    /// What a snapshot or backup keeps of it: what its guest has, without pending changes. Images get their ids, so
    /// that no namesake is taken for them later.
    pub async fn definition(&self) -> anyhow::Result<Definition> {
        let current = self.whole.current();
        let mut hardware = Hardware { hold: None, ..current.settled().with_labels_of(&self.whole.hardware) };
        for image in hardware.images_mut() {
            *image = Found::get(self.client, image).await?.reference();
        }
        let level = self.client.refresh().await?.levels.cluster;
        let has_booted = first_boot::has_booted(&self.whole, current);
        hardware.unbooted_at = first_boot::BOOTED.filter(|_| has_booted);
        Ok(Definition { name: self.name.clone(), level, hardware, spec: self.whole.vm.spec.clone() })
    }

    pub fn check_stopped(&self) -> anyhow::Result<()> {
        let (name, placement) = (&self.name, &self.whole.vm.placement);
        let state = placement.phase.in_words();
        ensure!(
            placement.occupies().is_none(),
            "VM {name} is {state}; stop it first: `cairn vm shutdown {name}`"
        );
        Ok(())
    }

    /// Fails if its images may show different moments.
    pub fn check_whole(&self) -> anyhow::Result<()> {
        let name = &self.name;
        match self.hold() {
            None | Some(Hold::Template) => Ok(()),
            Some(hold) => bail!(hold.explain(name)),
        }
    }

    /// A request that gives it another definition.
    pub fn patch(&self, hardware: Hardware, spec: Spec) -> VmCommand {
        let before = (self.whole.hardware.clone(), self.whole.vm.spec.clone());
        VmCommand::Patch(Box::new(VmPatch { vm: self.name.clone(), before, after: (hardware, spec) }))
    }

    /// Names the images that a VM has lost since it was read.
    pub async fn detached(&self) -> anyhow::Result<String> {
        let (now, map) = (self.again().await?.whole.hardware, self.client.refresh().await?);
        let lost = self.whole.hardware.images().filter(|image| !now.images().any(|kept| kept.is_same(image)));
        let lost: Vec<String> =
            lost.map(|image| crate::name::ImageName::of(image, &map).to_string()).collect();
        Ok(if lost.is_empty() {
            String::new()
        } else {
            format!(" These images are detached and kept: {}.", lost.join(", "))
        })
    }

    /// The monitors hold only a VM that is stopped, and never start one that they hold.
    pub async fn set_hold(&self, hold: Option<Hold>) -> anyhow::Result<Subject<'a, A>> {
        let hardware = Hardware { hold, ..self.whole.hardware.clone() };
        self.admin.change(Request::Vm(self.patch(hardware, self.whole.vm.spec.clone()))).await?;
        self.again().await
    }
}
