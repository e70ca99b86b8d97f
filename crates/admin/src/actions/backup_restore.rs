//! Makes a VM from a backup. It fills new images, and changes the cluster's VMs in one last request.

use super::prelude::*;
use super::vm::Placed;
use super::vm_guest::GuestOptions;
use super::vm_snap::{conclude, detached};
use crate::vm::copies::{NewImages, name_for, renew_identity};
use crate::vm::mirror::Head;
use crate::vm::targets::{Place, Selection};
use crate::vm::{Subject, name_of, require_level, unclaimed, vm_named};
use anyhow::ensure;
use cairn_backup::{BackupId, Manifest, Reader, SavedImage};
use cairn_client::Pool;
use cairn_client::image::{CreateOptions, Image, fill_from_diff};
use cairn_ha::VmName;
use cairn_mon_api::hardware::Hold;
use cairn_mon_api::{Hardware, VmCommand};

/// Restore a VM from a backup, in this cluster or a new one
///
/// It gets its former UUID and MAC addresses, unless it is restored beside the original or its mirror.
/// No image is overwritten.
#[derive(clap::Args)]
pub struct Restore {
    /// Name of the VM, as `cairn backup ls` shows it
    name: VmName,
    /// The backup [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<BackupId>,
    #[command(flatten)]
    place: Place,
    /// Restore it under another name
    #[arg(long = "as", value_name = "NAME")]
    new: Option<VmName>,
    /// Replace the stopped VM; its current images are detached and kept
    #[arg(long, conflicts_with = "new")]
    replace: bool,
    /// Pool for its images [default: those of the same names as before]
    #[arg(long)]
    pool: Option<String>,
    /// Start it afterwards
    #[arg(long)]
    start: bool,
}

async fn fill(reader: &Reader, saved: &SavedImage, image: &Image<Pool>) -> anyhow::Result<()> {
    let (chain, name) = (reader.contents.chain(saved)?, image.info().name);
    for (index, layer) in chain.iter().enumerate() {
        let progress = progress::bar(&format!("restoring {name}, {} of {}", index + 1, chain.len()), "bytes");
        let applied = reader.read(layer, async |diff| {
            let header = fill_from_diff(image, diff, &|done| progress.counter()(done, image.size())).await?;
            let is_it = (header.from, header.to) == (layer.from.snapshot(), layer.to.snapshot());
            ensure!(is_it, "it has other changes than its name says");
            Ok(())
        });
        applied.await?;
    }
    ensure!(
        image.size() == saved.size,
        "the files of image {name} do not give it its size of {} bytes",
        saved.size
    );
    Ok(())
}

async fn is_taken(admin: &Admin, uuid: u128) -> anyhow::Result<bool> {
    // A fault in another pool must not cost a restore. A mirror that is missed here is spared later, as a twin.
    let heads = Head::all(admin.client().await?).await.unwrap_or_else(|error| {
        progress::note(&format!("cannot look for a mirror of the VM: {}", crate::sentence(&error)));
        Vec::new()
    });
    Ok(name_of(admin, uuid).await?.is_some() || heads.iter().any(|(_, head)| head.uuid == uuid))
}

impl Restore {
    fn new_name(&self) -> &VmName {
        self.new.as_ref().unwrap_or(&self.name)
    }

    /// The VM that the backup replaces.
    async fn replaced<'a>(&self, admin: &'a Admin, uuid: u128) -> anyhow::Result<Option<Subject<'a>>> {
        let name = self.new_name();
        if vm_named(admin, name).await?.is_none() {
            return Ok(None);
        }
        ensure!(self.new.is_none(), "VM {name} exists: choose another name for --as");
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
    async fn add_images(
        &self,
        admin: &Admin,
        reader: &Reader,
        manifest: &Manifest,
        images: &mut NewImages<'_>,
    ) -> anyhow::Result<Hardware> {
        // What fails quickly comes first.
        let mut pools = Vec::new();
        for saved in &manifest.images {
            let pool = self.pool.as_ref().unwrap_or(&saved.pool);
            super::target::check_plain_pool(pool)?;
            admin.require(POOLS, Some(pool))?;
            pools.push(admin.pool(pool).await.context("choose a pool with --pool")?);
            reader.contents.chain(saved)?;
        }
        let first_disk = manifest.vm.hardware.disks.first().map(|disk| disk.image.name.as_str());
        let mut restored = std::collections::BTreeMap::new();
        for (saved, pool) in manifest.images.iter().zip(pools) {
            let name = name_for(&saved.image.name, &manifest.vm.name, first_disk, self.new_name());
            let (reference, image) =
                images.begin(&pool, &name, CreateOptions { size: saved.size, order: saved.order }).await?;
            admin.interruptible(fill(reader, saved, &image)).await?;
            restored.insert(&saved.image, reference);
        }
        let mut hardware = Hardware { hold: None, ..manifest.vm.hardware.settled() };
        for image in hardware.images_mut() {
            *image = restored.get(&*image).context("the backup lacks one of the VM's images")?.clone();
        }
        Ok(hardware)
    }
}

impl Action for Restore {
    const COMMAND: &str = "backup restore";
    const RIGHT: &str = VMS;
    const IS_LONG: bool = true;
    type Output = Placed;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, new) = (&self.name, self.new_name());
        require_level(admin).await?;
        crate::local::nodes::require(admin).await?;
        let (folder, backup) =
            Selection::of(admin, name, self.backup).await?.newest(&self.place.open(admin).await?, name)?;
        let (manifest, reader, id) = (backup.described()?, folder.reader()?, backup.id);
        let map = admin.mon().osd_map().await?;
        manifest.vm.check(map.levels.cluster)?;
        // Another cluster may have run the VM after a failover, or only have tried a restore.
        let is_own = |manifest: &Manifest| manifest.cluster == map.fsid.to_string();
        if self.backup.is_none()
            && !is_own(manifest)
            && let Some(own) =
                reader.contents.backups.iter().rfind(|it| it.manifest.as_ref().is_ok_and(is_own))
        {
            bail!(
                "another cluster made the newest backup of VM {name}: choose it with --backup {id}, \
                 or the newest of this cluster with --backup {}",
                own.id
            );
        }
        self.replaced(admin, folder.uuid).await?;
        let mut images = NewImages::new(admin);
        let prepared = async {
            let mut hardware = self.add_images(admin, &reader, manifest, &mut images).await?;
            // Hours may have passed.
            let replaced = self.replaced(admin, folder.uuid).await?;
            unclaimed::spare(admin, replaced.iter().flat_map(|vm| vm.whole.hardware.images())).await;
            if replaced.is_none() && is_taken(admin, folder.uuid).await? {
                renew_identity(&mut hardware);
                GuestOptions::default().for_clone(admin, &mut hardware).await?;
            }
            anyhow::Ok((hardware, replaced))
        };
        let prepared = prepared.await.with_context(|| format!("cannot restore backup {id} of VM {name}"));
        let (hardware, replaced) = images.keep_if(prepared).await?;
        let (uuid, spec) = (hardware.uuid, manifest.vm.spec.clone());
        let command = match &replaced {
            Some(vm) => vm.patch(hardware, spec),
            None => VmCommand::Create { vm: new.clone(), hardware: Box::new(hardware), spec },
        };
        images.hand_over(new, uuid, command).await?;
        let remark = match &replaced {
            Some(vm) => detached(vm).await?,
            None if uuid != folder.uuid => {
                " The original or its mirror exists, so it has a new UUID and new MAC addresses.".to_owned()
            }
            None => String::new(),
        };
        conclude(admin, new, format!("Restored backup {id} as VM {new}.{remark}"), self.start).await
    }
}
