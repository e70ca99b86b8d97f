//! Renames the images that a VM adopts: its former hypervisor would delete them with its own VM.
//!
//! The renames come first, so that the VM never has a disk under the former name. Until the VM exists, the pool has a
//! record of each, by which a repeated import finds the image.

use crate::dependants::{Guard, Operation};
use crate::name::ImageName;
use crate::vm::Found;
use crate::vm::records::RecordStore;
use crate::{Admin, progress};
use anyhow::{Context as _, bail};
use cairn_client::image::{self, ImageError};
use cairn_client::{ObjectIo, Pool};
use cairn_ha::VmName;
use cairn_mon_api::hardware::ImageId;
use cairn_types::ShellWord;

use crate::actions::target::Target;

/// Most names that are tried for one image.
const NAMES_MAX: u32 = 100;

fn store(pool: &Pool) -> RecordStore {
    RecordStore::new(pool, "cairn_adoptions")
}

fn key(vm: &VmName, former: &str) -> String {
    format!("{vm}/{former}")
}

/// The name that an image has now. An interrupted import of this VM may have changed it.
pub async fn current_name(admin: &Admin, vm: &VmName, former: &ImageName) -> anyhow::Result<ImageName> {
    let pool = admin.pool(&former.pool).await?;
    let mut name = former.clone();
    if let Err(ImageError::NotFound { .. }) = image::id_of(&pool, &former.image).await
        && let Some(id) = store(&pool).get::<String>(&key(vm, &former.image)).await?
        && let Some(now) = image::name_by_id(&pool, &id).await?
    {
        name.image = now;
    }
    Ok(name)
}

/// An image that becomes a disk.
pub struct Adoption {
    pub found: Found,
    /// The name by which its former hypervisor knows it.
    pub former: String,
    /// The name that it gets.
    pub new: String,
}

impl Adoption {
    /// Chooses the new name: `wanted`, with a number if another image has that.
    pub async fn choose_name(&mut self, wanted: &str) -> anyhow::Result<()> {
        let numbered = (2..NAMES_MAX).map(|number| format!("{wanted}.{number}"));
        // A VM of libvirt may have a disk of its own name.
        for name in std::iter::once(wanted.to_owned()).chain(numbered).filter(|name| *name != self.former) {
            match image::id_of(&self.found.pool, &name).await {
                Ok(id) if id != self.found.id => continue,
                Ok(_) | Err(ImageError::NotFound { .. }) => self.new = name,
                Err(error) => return Err(error.into()),
            }
            return Ok(());
        }
        bail!("there are {NAMES_MAX} images named after {wanted}: remove some")
    }

    pub fn full_name(&self, image: &str) -> ImageName {
        ImageName { pool: self.found.pool.pool_name().to_owned(), image: image.to_owned() }
    }

    pub fn reference(&self) -> ImageId {
        ImageId { name: self.new.clone(), ..self.found.reference() }
    }

    /// The command that gives the image its former name.
    pub fn way_back(&self) -> String {
        let [new, former] = [&self.new, &self.former].map(|name| self.full_name(name).to_string());
        format!("cairn image rename {} {}", ShellWord(&new), ShellWord(&former))
    }

    async fn rename(&self, admin: &Admin, from: &str, to: &str) -> anyhow::Result<()> {
        if from == to {
            return Ok(());
        }
        Target::find(admin, &self.full_name(from)).await?.rename(to).await
    }

    async fn begin(&self, admin: &Admin, vm: &VmName) -> anyhow::Result<()> {
        let Found { pool, name, id } = &self.found;
        // The copies of other disks may have taken hours.
        Guard::new(pool, name, Operation::Attach, "adopt").check().await?;
        image::id_of(pool, name)
            .await
            .ok()
            .filter(|now| now == id)
            .context("another image has its name now")?;
        store(pool).put(&key(vm, &self.former), id).await?;
        self.rename(admin, name, &self.new).await
    }

    /// Removes the record: the former hypervisor may give the name to another disk.
    pub async fn end(&self, vm: &VmName) -> anyhow::Result<()> {
        store(&self.found.pool).remove(&key(vm, &self.former)).await
    }
}

/// Renames all images, or none.
pub async fn begin(admin: &Admin, vm: &VmName, all: &[&Adoption]) -> anyhow::Result<()> {
    for (done, adoption) in all.iter().enumerate() {
        if let Err(error) = adoption.begin(admin, vm).await {
            undo(admin, vm, &all[..done]).await;
            return Err(error.context(format!("cannot rename image {}", adoption.found)));
        }
    }
    Ok(())
}

/// Gives the images their former names, because it is certain that the VM was not created.
pub async fn undo(admin: &Admin, vm: &VmName, all: &[&Adoption]) {
    for adoption in all {
        let undone = async {
            adoption.rename(admin, &adoption.new, &adoption.former).await?;
            adoption.end(vm).await
        };
        if let Err(why) = undone.await {
            progress::note(&format!(
                "an image may keep its new name ({why}); `{}` undoes that",
                adoption.way_back()
            ));
        }
    }
}
