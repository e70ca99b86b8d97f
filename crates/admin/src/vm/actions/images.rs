//! The images that a VM gets: new ones, and those that exist.

use crate::actions::prelude::*;
use crate::actions::target::{Target, check_plain_pool, shared};
use crate::actions::transfer::{check_free, discard, steps};
use crate::dependants::{Guard, Operation, leads_to};
use crate::name::{ImageAt, ImageName};
use crate::vm::owner::{NOBODY, owner, set_owner};
use crate::vm::unclaimed;
use cairn_client::image::{self, CreateOptions, Image, ImageError, OpenMode};
use cairn_client::{ObjectIo, Pool};
use cairn_files::{Import, Origin, Treatment};
use cairn_ha::VmName;
use cairn_mon_api::hardware::{Disk, DiskKind, ImageId};

pub(super) enum Source {
    File(Origin),
    Image(ImageAt),
}

/// Returns a disk for a VM from an image that exists. What one VM writes, no other may have.
pub(super) async fn existing(
    admin: &Admin,
    vm: &VmName,
    name: &ImageName,
    kind: DiskKind,
) -> anyhow::Result<Disk> {
    // A VM shows its user what is on an image, as a download does.
    admin.require(POOLS, Some(&name.pool))?;
    check_plain_pool(&name.pool)?;
    let target = Target::find(admin, name).await?;
    image::info(&target.pool, &name.image).await?;
    let is_written = |disk: &Disk| {
        disk.kind == DiskKind::Disk && leads_to(&disk.image, &target.pool, &name.image, &target.id)
    };
    for other in target.vms() {
        let whole = admin.mon().vm(&other).await?;
        let writes = whole.hardware.disks.iter().chain(&whole.current().disks).any(is_written);
        let is_repeated = other == *vm && writes == (kind == DiskKind::Disk);
        if !is_repeated && (writes || kind == DiskKind::Disk) {
            return Err(crate::error::in_use(format!(
                "image {name} is in use by VM {other}; take it out there first, or use a clone"
            )));
        }
    }
    if !target.vms().contains(vm) {
        let operation = if kind == DiskKind::Disk { Operation::Attach } else { Operation::Freeze };
        target.guard(operation, "attach").check().await?;
    }
    if owner(&target.pool, &target.id).await?.is_none() && !target.vms().contains(vm) {
        set_owner(&target.pool, &target.id, NOBODY).await?;
    }
    // Older references to it then equal this one.
    target.tell_name(Some(&name.image)).await?;
    Ok(Disk::new(target.reference(), kind))
}

/// Images are finished together, when all are filled. Until they are released the next attempt replaces them, so a
/// creation that was killed can be repeated.
pub struct Images<'a> {
    admin: &'a Admin,
    pub pool: Pool,
    vm: &'a VmName,
    unfinished: Vec<Image<Pool>>,
    clone: Option<Image<Pool>>,
}

impl<'a> Images<'a> {
    pub async fn new(admin: &'a Admin, pool: &str, vm: &'a VmName) -> anyhow::Result<Images<'a>> {
        admin.require(POOLS, Some(pool))?;
        check_plain_pool(pool)?;
        let pool = admin.pool(pool).await?;
        Ok(Images { admin, pool, vm, unfinished: Vec::new(), clone: None })
    }

    /// The name of an image of this VM: `web`, `web.iso` and so on.
    pub fn name(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.vm)
    }

    fn reference(&self, image: &Image<Pool>) -> ImageId {
        let info = image.info();
        ImageId { pool: self.pool.id(), name: info.name, id: Some(info.id) }
    }

    /// Fails if an image has this name, unless a killed command has left it.
    pub async fn check_free(&self, suffix: &str) -> anyhow::Result<()> {
        unclaimed::make_way(&self.pool, &self.name(suffix)).await?;
        Ok(check_free(&self.pool, &self.name(suffix)).await?)
    }

    async fn make(
        &self,
        name: &str,
        create: impl Future<Output = Result<Image<Pool>, ImageError>>,
    ) -> anyhow::Result<Image<Pool>> {
        unclaimed::make(&self.pool, name, create).await
    }

    async fn fill(
        &mut self,
        suffix: &str,
        options: CreateOptions,
        copy: impl AsyncFnOnce(&Image<Pool>) -> anyhow::Result<()>,
    ) -> anyhow::Result<ImageId> {
        let name = self.name(suffix);
        let image = self.make(&name, image::begin(&self.pool, &name, options)).await?;
        self.unfinished.push(image.clone());
        self.admin.interruptible(copy(&image)).await?;
        Ok(self.reference(&image))
    }

    /// Takes an image that already has the name that it would get.
    pub async fn adopt(&self, suffix: &str, uuid: u128) -> anyhow::Result<ImageId> {
        let name = ImageName { pool: self.pool.pool_name().to_owned(), image: self.name(suffix) };
        let disk = existing(self.admin, self.vm, &name, DiskKind::Disk).await?;
        set_owner(&self.pool, &image::id_of(&self.pool, &name.image).await?, uuid).await?;
        Ok(disk.image)
    }

    /// Gives new UEFI variables an entry for the loader on a disk.
    pub async fn add_boot_entry(
        &self,
        disk: &ImageId,
        variables: &ImageId,
        has_secure_boot: bool,
    ) -> anyhow::Result<()> {
        let own = |wanted: &ImageId| {
            self.unfinished.iter().chain(&self.clone).find(|it| Some(it.info().id) == wanted.id)
        };
        let Some(variables) = own(variables) else { return Ok(()) };
        let disk = match own(disk) {
            Some(disk) => disk.clone(),
            None => Image::open(&self.pool, &disk.name, OpenMode::ReadOnly).await?,
        };
        if let Some(store) = crate::vm::boot_entry::variables_for(&[disk], has_secure_boot).await? {
            variables.write(0, store.into()).await?;
        }
        Ok(())
    }

    pub async fn empty(&mut self, suffix: &str, size: u64) -> anyhow::Result<ImageId> {
        self.fill(suffix, CreateOptions::of_size(size), async |_| Ok(())).await
    }

    /// Makes an empty image for a VM that exists. An image that was detached may still have the name, so a number may follow.
    pub async fn further(&mut self, suffix: &str, size: u64, owner: u128) -> anyhow::Result<ImageId> {
        let (mut free, mut number) = (suffix.to_owned(), 1);
        while check_free(&self.pool, &self.name(&free)).await.is_err() {
            number += 1;
            free = format!("{suffix}.{number}");
        }
        let image = self.empty(&free, size).await?;
        self.finish(owner).await?;
        // A running VM opens it as soon as the monitors have it.
        self.release().await.map(|()| image)
    }

    /// Removes all if it is certain that the VM has not got them.
    pub async fn keep_if<T>(self, edited: anyhow::Result<T>) -> anyhow::Result<T> {
        if edited.as_ref().is_err_and(super::change::has_no_effect) {
            self.discard().await;
        }
        edited
    }

    /// The image for the state of firmware or TPM. A VM that is made from its former disk gets its former state.
    pub async fn state(&mut self, suffix: &str, size: u64, heir: Option<u128>) -> anyhow::Result<ImageId> {
        match heir {
            Some(uuid) if image::info(&self.pool, &self.name(suffix)).await.is_ok() => {
                self.adopt(suffix, uuid).await
            }
            _ => self.empty(suffix, size).await,
        }
    }

    pub async fn bytes(&mut self, suffix: &str, content: Vec<u8>) -> anyhow::Result<ImageId> {
        self.fill(suffix, CreateOptions::of_size(content.len() as u64), async |image| {
            Ok(image.write(0, content.into()).await?)
        })
        .await
    }

    /// Copies a file to an image. `raw` keeps its bytes as they are.
    pub async fn file(
        &mut self,
        suffix: &str,
        origin: &Origin,
        size: Option<u64>,
        raw: bool,
    ) -> anyhow::Result<ImageId> {
        self.check_free(suffix).await?;
        let progress = progress::bar("importing", "bytes");
        let (name, told) = (format!("{}/{}", self.pool.pool_name(), self.name(suffix)), steps(&progress));
        let import = self
            .admin
            .interruptible(Import::open(origin, &name, size, Treatment::raw_if(raw), &told))
            .await?;
        crate::actions::transfer::note_if_packed(&import, origin);
        if import.has_definition() {
            progress::note(&format!(
                "only the disk of {origin} is used: `cairn vm import` also takes its firmware (BIOS or UEFI) and hardware"
            ));
        }
        self.fill(suffix, import.options(), async |image| import.copy_to(image, &told).await).await
    }

    /// Makes the disk of a container from its archive.
    pub(super) async fn template(&mut self, archive: &Source, size: u64) -> anyhow::Result<ImageId> {
        let progress = progress::bar("importing", "bytes");
        let (admin, told) = (self.admin, steps(&progress));
        let import = match archive {
            Source::File(origin) => admin.interruptible(Import::of_template(origin, size, &told)).await?,
            Source::Image(ImageAt { image, snap: None }) => {
                let pool = admin.pool(&image.pool).await?;
                Guard::new(&pool, &image.image, Operation::Freeze, "copy").check().await?;
                let image = Image::open(&pool, &image.image, OpenMode::ReadOnly).await?;
                admin.interruptible(Import::of_stored_template(&image, size, &told)).await?
            }
            Source::Image(snapshot) => {
                return Err(invalid(format!("a template is an image, not the snapshot {snapshot}")));
            }
        };
        self.fill("", import.options(), async |image| import.copy_to(image, &told).await).await
    }

    /// Copies an image that nobody writes to. A snapshot is cloned instead, which takes no time.
    pub async fn copy(&mut self, from: &ImageAt, size: Option<u64>) -> anyhow::Result<ImageId> {
        let pool = self.admin.pool(&from.image.pool).await?;
        let size_for = |source: &Image<Pool>| match size.unwrap_or(source.size()) {
            size if size < source.size() => {
                Err(invalid(format!("image {from} has {}, more than --disk", text::bytes(source.size()))))
            }
            size => Ok(size),
        };
        if let Some(snap) = &from.snap {
            let name = self.name("");
            let clone = self
                .make(&name, image::clone_locked(&pool, &from.image.image, snap, &self.pool, &name))
                .await?;
            self.clone = Some(clone.clone());
            clone.resize(size_for(&clone)?, false).await?;
            return Ok(self.reference(&clone));
        }
        // Several copies may be made at once: they pass the lock on. A VM keeps it.
        let guard = Guard::new(&pool, &from.image.image, Operation::Freeze, "copy");
        let copy = async |source: &Image<Pool>| {
            guard.lock(source).await?;
            let options = CreateOptions::of_size(size_for(source)?);
            let reference =
                self.fill("", options, async |image| Ok(image::copy(source, image, &|_| {}).await?)).await?;
            // A VM may have started with it meanwhile.
            guard.lock(source).await?;
            Ok(reference)
        };
        shared(&pool, &from.image.image, copy).await
    }

    pub async fn finish(&self, uuid: u128) -> anyhow::Result<()> {
        for image in &self.unfinished {
            image.finish().await?;
        }
        for image in self.unfinished.iter().chain(&self.clone) {
            set_owner(&self.pool, &image.info().id, uuid).await?;
        }
        Ok(())
    }

    /// Lets them stay.
    pub async fn release(&self) -> anyhow::Result<()> {
        let released = self.unfinished.iter().chain(&self.clone).map(|it| unclaimed::release(&self.pool, it));
        futures_util::future::join_all(released).await.into_iter().collect()
    }

    /// Removes all, because it is certain that the VM was not created.
    pub async fn discard(self) {
        for image in self.unfinished.iter().chain(&self.clone) {
            discard(self.admin, &self.pool, image).await;
        }
    }
}
