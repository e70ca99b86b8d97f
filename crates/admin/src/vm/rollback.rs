//! Makes a VM what it was at a snapshot. The monitors hold it meanwhile, so it never starts with disks of two moments.

use super::canary::Canary;
use super::identity::{self, claims};
use super::owner::owner;
use super::snapshots::Snapshot;
use super::{Found, Subject, first_boot};
use crate::dependants::{Guard, Operation, References, leads_to};
use crate::io::{AdminIo, ClientIo, PoolIo};
use crate::progress;
use anyhow::{Context as _, bail};
use cairn_client::{ObjectIo, image};
use cairn_mon_api::hardware::{DiskKind, Hold};
use cairn_mon_api::{Hardware, Request};
use cairn_types::ShellWord;

/// The hardware of a snapshot with the current names of its images. A CD that was removed since is left out, and a
/// kernel or user data is replaced by what the VM has `now`.
pub async fn hardware_of<P: PoolIo>(
    client: &impl ClientIo<Pool = P>,
    snapshot: &Snapshot<P>,
    now: &Hardware,
) -> anyhow::Result<Hardware> {
    let then = &snapshot.record.vm.hardware;
    snapshot.record.vm.check(client.refresh().await?.levels.cluster)?;
    let mut hardware = Hardware { hold: None, ..then.settled() };
    for image in then.images() {
        if Found::find(client, image).await?.is_some() {
            continue;
        }
        progress::note(&format!("image {} was removed after the snapshot, and is left out", image.name));
        let is_it =
            |disk: &cairn_mon_api::hardware::Disk| disk.image == *image && disk.kind != DiskKind::Disk;
        let slots: Vec<u8> =
            hardware.disk_slots().filter(|(_, disk)| is_it(disk)).map(|(slot, _)| slot).collect();
        for slot in slots {
            hardware.remove_disk(slot);
        }
        if then.kernel.as_ref().is_some_and(|it| it.image == *image || it.initrd.as_ref() == Some(image)) {
            hardware.kernel.clone_from(&now.kernel);
        } else if hardware.images().any(|other| other == image) {
            hardware.guest.clone_from(&now.guest);
        }
    }
    for image in hardware.images_mut() {
        *image = Found::get(client, image).await?.reference();
    }
    Ok(hardware)
}

impl<A: AdminIo> Subject<'_, A> {
    /// Checks that it may have images again that it has had. They may serve somebody else by now.
    async fn check_images(&self, hardware: &Hardware) -> anyhow::Result<()> {
        let references = References::read(self.admin.mon()).await?;
        for image in hardware.images() {
            let found = Found::get(self.client, image).await?;
            if !self.whole.hardware.images().any(|own| own.is_same(image))
                && owner(&found.pool, &found.id).await? != Some(self.uuid())
            {
                self.admin.require("/pools", Some(found.pool.pool_name()))?;
            }
            if hardware.written_images().any(|written| written == image) {
                found.check_promoted().await?;
                let users = references.vms(&found.pool, &found.name, &found.id);
                if let Some(other) = users.iter().find(|vm| **vm != self.name) {
                    bail!("cannot roll back image {found}: VM {other} has it now; take it out there first");
                }
                Guard::new(&found.pool, &found.name, Operation::Freeze, "roll back")
                    .of_vm(&self.name)
                    .check_before_lock()
                    .await?;
            }
        }
        Ok(())
    }

    /// Fails if a rollback would overwrite an image that has left the VM, and may hold other data by now.
    pub async fn spare_detached(&self, snapshot: &Snapshot<A::Pool>) -> anyhow::Result<()> {
        for part in snapshot.parts().await? {
            if !self.whole.hardware.images().any(|own| leads_to(own, &part.pool, &part.name, &part.id)) {
                bail!(
                    "the rollback would overwrite image {part}, which VM {} no longer has; attach it again, or add --force",
                    self.name
                );
            }
        }
        Ok(())
    }

    /// Rolls it back, or completes a rollback. `force` also overwrites detached disks, and accepts duplicate addresses.
    pub async fn roll_back_to(&self, snapshot: &str, force: bool) -> anyhow::Result<()> {
        let name = &self.name;
        match self.hold() {
            Some(Hold::Template) => {
                bail!("VM {name} is a template: run `cairn vm template {name} --undo` first")
            }
            Some(Hold::Rollback(_)) => {}
            _ => self.check_whole()?,
        }
        let found = self.snapshot(snapshot).await?;
        let force = force || matches!(self.hold(), Some(Hold::Rollback(begun)) if begun == snapshot);
        if !force {
            self.spare_detached(&found).await?;
        }
        let regained = &claims(&found.record.vm.hardware) - &claims(&self.whole.hardware);
        identity::check(self.admin, name, &regained, force).await?;
        self.roll_back(&found).await
    }

    /// The caller has the lease for snapshots.
    pub async fn roll_back(&self, snapshot: &Snapshot<A::Pool>) -> anyhow::Result<()> {
        let (name, snap) = (&self.name, &snapshot.record.name);
        self.check_stopped()?;
        let parts = snapshot.parts().await?;
        let hardware = hardware_of(self.client, snapshot, &self.whole.hardware).await?;
        // A backup job may depend on a newer tag.
        let mut hardware = hardware.with_labels_of(&self.whole.hardware);
        identity::renew_generation(self.client, &mut hardware);
        let incarnation = self.whole.vm.placement.incarnation;
        first_boot::follow_return(&snapshot.record.vm, &mut hardware, incarnation);
        self.check_images(&hardware).await?;
        super::unclaimed::spare(self.admin, self.whole.hardware.images()).await;
        let held =
            self.set_hold((!Canary::RollBackUnheld.is_on()).then(|| Hold::Rollback(snap.clone()))).await?;
        let rolled_back = self.admin.interruptible(async {
            for part in &parts {
                let progress = progress::bar(&format!("rolling back {part}"), "objects");
                let outcome = image::rollback(&part.pool, &part.name, snap, progress.counter()).await;
                Guard::new(&part.pool, &part.name, Operation::Revise, "roll back")
                    .of_vm(name)
                    .explain(outcome)
                    .await?;
            }
            let patch = held.again().await?.patch(hardware, snapshot.record.vm.spec.clone());
            anyhow::Ok(self.admin.change(Request::Vm(patch)).await.map(drop)?)
        });
        let again = || {
            format!(
                "VM {name} cannot start until `cairn vm snap rollback {name} {}` succeeds",
                ShellWord(snap)
            )
        };
        rolled_back.await.with_context(again)
    }
}
