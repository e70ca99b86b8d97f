//! Makes a VM from a backup. It fills new images, and changes the cluster's VMs in one last request.

use super::copies::{NewImages, check_plain_pool, name_for};
use super::identity::{self, claims};
use super::{Subject, first_boot, unclaimed, vm_named};
use crate::io::{AdminIo, ClientIo, PoolIo};
use crate::{progress, text};
use anyhow::{Context as _, ensure};
use cairn_backup::{Manifest, Reader, SavedImage};
use cairn_client::image::{CreateOptions, Image, fill_from_diff, set_metadata};
use cairn_ha::VmName;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::vm_schedules::{Plan, VmJob, VmScheduleCommand};
use cairn_mon_api::{Hardware, VmCommand};

/// The options of `cairn backup restore`.
pub struct Restoring<'o> {
    /// The name that the VM gets.
    pub name: &'o VmName,
    /// Whether that was given with `--as`.
    pub is_beside: bool,
    pub replace: bool,
    pub pool: Option<&'o str>,
    pub unique: bool,
    pub force: bool,
}

pub(super) async fn fill<P: PoolIo>(
    reader: &Reader,
    saved: &SavedImage,
    image: &Image<P>,
) -> anyhow::Result<()> {
    let (chain, name) = (reader.contents.chain(saved)?, image.info().name);
    for (index, layer) in chain.iter().enumerate() {
        let progress = progress::bar(&format!("restoring {name}, {} of {}", index + 1, chain.len()), "bytes");
        let applied = reader.read(layer, async |diff| {
            let header = fill_from_diff(image, diff, &|done| progress.counter()(done, image.size())).await?;
            layer.check_header(header)
        });
        applied.await.with_context(|| crate::error::Fault(format!("cannot fill image {name}")))?;
    }
    ensure!(
        image.size() == saved.size,
        "the files of image {name} do not give it its size of {} bytes",
        saved.size
    );
    Ok(())
}

impl Restoring<'_> {
    /// Returns a remark for the result. What the VM loses is told in notes.
    pub async fn run<A: AdminIo>(
        &self,
        admin: &A,
        reader: &Reader,
        manifest: &Manifest,
    ) -> anyhow::Result<String> {
        let saved = manifest.vm()?;
        let replaced = self.replaced(admin, saved.hardware.uuid).await?;
        self.identify(admin, &mut saved.hardware.clone(), replaced.as_ref()).await?;
        let mut images = NewImages::new(admin);
        let prepared = async {
            let mut hardware = self.add_images(admin, reader, manifest, &mut images).await?;
            // Hours may have passed.
            let replaced = self.replaced(admin, saved.hardware.uuid).await?;
            unclaimed::spare(admin, replaced.iter().flat_map(|vm| vm.whole.hardware.images())).await;
            let left_out = self.identify(admin, &mut hardware, replaced.as_ref()).await?;
            let incarnation =
                replaced.as_ref().map(|vm| vm.whole.vm.placement.incarnation).unwrap_or_default();
            if hardware.uuid == saved.hardware.uuid {
                first_boot::follow_return(saved, &mut hardware, incarnation)
            } else {
                first_boot::follow_copy(saved, &mut hardware, false)
            }
            anyhow::Ok((hardware, replaced, left_out))
        };
        let prepared = prepared.await;
        let (hardware, replaced, mut left_out) = images.keep_if(prepared).await?;
        let (uuid, spec) = (hardware.uuid, saved.spec.clone());
        if let Some(vm) = replaced {
            images
                .hand_over(self.name, uuid, vm.patch(hardware.with_labels_of(&vm.whole.hardware), spec))
                .await?;
            return vm.detached().await;
        }
        let command = VmCommand::Create { vm: self.name.clone(), hardware: Box::new(hardware), spec };
        images.hand_over(self.name, uuid, command).await?;
        // Notes, so that the web UI and `--format json` show them too.
        let is_original = uuid == saved.hardware.uuid;
        if !is_original && !self.unique {
            let addresses = if self.force { "" } else { " and new MAC addresses" };
            progress::note(&format!(
                "the original or its mirror exists, so VM {} has a new UUID{addresses}",
                self.name
            ));
        }
        left_out.extend(self.add_schedules(admin, manifest).await);
        if !left_out.is_empty() {
            progress::note(&format!("VM {} is restored without {}", self.name, left_out.join(", ")));
        }
        let remark = if self.unique {
            " It has a new UUID and new MAC addresses."
        } else if is_original && self.is_beside {
            " It has the UUID and the addresses of the original; --unique gives a copy new ones."
        } else {
            ""
        };
        Ok(remark.to_owned())
    }

    /// Decides on UUID and addresses. Returns the settings that it loses, in words.
    async fn identify<A: AdminIo>(
        &self,
        admin: &A,
        hardware: &mut Hardware,
        replaced: Option<&Subject<'_, A>>,
    ) -> anyhow::Result<Vec<String>> {
        let client = admin.client().await?;
        identity::renew_generation(client, hardware);
        if replaced.is_none() && (self.unique || identity::is_uuid_taken(admin, hardware.uuid).await?) {
            hardware.uuid = identity::new_uuid(client);
            if self.unique || !self.force {
                let mut lost = identity::renew_addresses(client, hardware);
                let gateways = hardware.guest.init.iter_mut().flat_map(|init| init.gateways.drain(..));
                lost.extend(gateways.map(|gateway| format!("gateway {gateway}")));
                return Ok(lost);
            }
        }
        let own = replaced.map(|vm| claims(&vm.whole.hardware)).unwrap_or_default();
        let checked = identity::check(admin, self.name, &(&claims(hardware) - &own), self.force).await;
        checked.map(|()| Vec::new()).context(if self.replace {
            "it keeps its addresses"
        } else {
            "it keeps its addresses without --unique"
        })
    }

    /// Gives a VM that takes the original's place its schedules. Returns what it does not get, in words.
    async fn add_schedules<A: AdminIo>(&self, admin: &A, manifest: &Manifest) -> Vec<String> {
        let Some(surroundings) = &manifest.surroundings else {
            return vec!["schedules and placement rules, which this backup does not record".to_owned()];
        };
        // Another cluster may only try a restore, and must not add its backups to the original's.
        let map = admin.client().await.ok().and_then(ClientIo::map);
        let is_heir = !self.is_beside && map.is_some_and(|map| map.fsid.to_string() == manifest.cluster);
        let mut left_out = Vec::new();
        for (backup, plan) in &surroundings.schedules {
            // The mirror follows the former images.
            left_out.extend(plan.to.as_ref().map(|(to, _)| format!("the mirror in {to}")));
            let job = VmJob::own(self.name.clone(), backup.clone());
            let set = VmScheduleCommand::Set(job, Plan { to: None, ..plan.clone() });
            if !is_heir || admin.change(set.into()).await.is_err() {
                let what = backup
                    .as_ref()
                    .map_or("snapshots".to_owned(), |it| format!("backups to {}", it.escape_debug()));
                left_out.push(format!("the schedule of {what}"));
            }
        }
        left_out.extend(
            (surroundings.rules > 0).then(|| text::counted(surroundings.rules as u64, "placement rule")),
        );
        left_out
    }

    /// The VM that the backup replaces.
    async fn replaced<'a, A: AdminIo>(
        &self,
        admin: &'a A,
        uuid: u128,
    ) -> anyhow::Result<Option<Subject<'a, A>>> {
        let name = self.name;
        if vm_named(admin, name).await?.is_none() {
            return Ok(None);
        }
        ensure!(!self.is_beside, "VM {name} exists: choose another name for --as");
        ensure!(
            self.replace,
            "VM {name} exists: restore beside it with --as NAME, or in its place with --replace"
        );
        let vm = Subject::read(admin, name).await?;
        ensure!(vm.uuid() == uuid, "the backup is of an earlier VM named {name}: restore it with --as NAME");
        if vm.hold() == Some(&Hold::Mirror) {
            vm.check_whole()?;
        }
        vm.check_stopped().map(|()| Some(vm))
    }

    /// Returns the hardware with its new images.
    async fn add_images<A: AdminIo>(
        &self,
        admin: &A,
        reader: &Reader,
        manifest: &Manifest,
        images: &mut NewImages<'_, A>,
    ) -> anyhow::Result<Hardware> {
        // What fails quickly comes first.
        let mut pools = Vec::new();
        for saved in &manifest.images {
            let pool = self.pool.unwrap_or(&saved.pool);
            check_plain_pool(pool)?;
            admin.require("/pools", Some(pool))?;
            pools.push(admin.pool(pool).await.context("choose a pool with --pool")?);
            reader.contents.chain(saved)?;
        }
        let vm = manifest.vm()?;
        let first_disk = vm.hardware.disks.first().map(|disk| disk.image.name.as_str());
        let mut restored = std::collections::BTreeMap::new();
        for (saved, pool) in manifest.images.iter().zip(pools) {
            let name = name_for(&saved.image.name, &vm.name, first_disk, self.name);
            let (reference, image) =
                images.begin(&pool, &name, CreateOptions { size: saved.size, order: saved.order }).await?;
            set_metadata(&pool, &image.info().id, &saved.metadata.0).await?;
            admin.interruptible(fill(reader, saved, &image)).await?;
            restored.insert(&saved.image, reference);
        }
        let mut hardware = Hardware { hold: None, ..vm.hardware.settled() };
        for image in hardware.images_mut() {
            *image = restored.get(&*image).context("the backup lacks one of the VM's images")?.clone();
        }
        Ok(hardware)
    }
}
