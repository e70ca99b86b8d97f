//! The image that an action changes, with the references to it.

use super::prelude::*;
use crate::dependants::{Dependant, Guard, Operation, References, or_gone, refuse};
use crate::name::ImageName;
pub use crate::vm::copies::check_plain_pool;
use crate::vm::needed::spare_vm_snapshots;
use crate::vm::snapshots::Snapshot;
use cairn_client::image::{self, Image, ImageError, LockPolicy, OpenMode};
use cairn_client::{ObjectIo, Pool};
use cairn_ha::VmName;
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::schedules::{ImagePath, Schedule};
use cairn_mon_api::{NamedImage, PoolCommand};
use cairn_types::Timestamp;

pub struct Target<'a> {
    admin: &'a Admin,
    pub name: ImageName,
    pub pool: Pool,
    pub id: String,
    references: References,
}

impl<'a> Target<'a> {
    pub async fn find(admin: &'a Admin, name: &ImageName) -> anyhow::Result<Target<'a>> {
        let pool = admin.pool(&name.pool).await?;
        let id = image::id_of(&pool, &name.image).await?;
        let references = References::read(admin.mon()).await?;
        Ok(Target { admin, name: name.clone(), pool, id, references })
    }

    /// How VMs and schedules refer to it.
    pub fn reference(&self) -> ImageId {
        ImageId { pool: self.pool.id(), name: self.name.image.clone(), id: Some(self.id.clone()) }
    }

    pub fn vms(&self) -> Vec<VmName> {
        self.references.vms(&self.pool, &self.name.image, &self.id)
    }

    pub fn schedule(&self) -> Option<(&ImagePath, &Schedule)> {
        self.references.schedule(&self.pool, &self.name.image, &self.id)
    }

    /// The guard for an operation on it. `verb` is such as "shrink".
    pub fn guard(&self, operation: Operation, verb: &'static str) -> Guard<'_, Pool> {
        Guard::new(&self.pool, &self.name.image, operation, verb)
    }

    /// Names the user, where the image library knows only a session.
    pub async fn explain<T>(&self, outcome: Result<T, ImageError>) -> anyhow::Result<T> {
        self.guard(Operation::Attach, "change").explain(outcome).await
    }

    /// Fails if its removal would break something other than the VM `except`.
    pub async fn check_removal(&self, except: Option<&VmName>) -> anyhow::Result<()> {
        let mut dependants = self.references.of_removal(&self.pool, &self.name.image, &self.id).await?;
        dependants.retain(|dependant| !matches!(dependant, Dependant::Vm(vm) if Some(vm) == except));
        let what = format!("remove image {}", self.name);
        refuse(&what, &dependants)?;
        if or_gone(image::snapshots(&self.pool, &self.name.image).await)?.is_empty() {
            return Ok(());
        }
        self.check_writers().await?;
        let leaving = match except {
            Some(vm) => Some(self.admin.mon().vm(vm).await?.hardware.uuid),
            None => None,
        };
        let is_hit = |it: &Snapshot| {
            Some(it.record.vm.hardware.uuid) != leaving && it.part_of(&self.reference()).is_some()
        };
        spare_vm_snapshots(self.admin, &[], is_hit, |_| what.clone()).await
    }

    /// Comes before any advice to remove its snapshots, which would be in vain while it is written.
    pub async fn check_writers(&self) -> anyhow::Result<()> {
        self.guard(Operation::Freeze, "remove").check().await
    }

    /// Moves it to the trash for a time, or deletes it. Returns the time until which it is kept.
    pub async fn remove(&self, keep: Option<Duration>) -> anyhow::Result<Option<Timestamp>> {
        let (pool, name) = (&self.pool, &self.name.image);
        self.tell_name(Some(name)).await?;
        let until = match keep {
            None => None,
            Some(keep) => {
                match image::move_to_trash_by_id(pool, name, &self.id, Timestamp(now_ms()), keep).await {
                    // Nobody can use what is left of it.
                    Err(ImageError::Unfinished { .. }) => None,
                    moved => Some(self.explain(moved).await?),
                }
            }
        };
        if until.is_none() {
            let progress = progress::bar("removing", "objects");
            self.explain(image::remove_by_id(pool, name, &self.id, progress.counter()).await).await?;
        }
        self.tell_name(None).await?;
        Ok(until)
    }

    pub async fn rename(&self, to: &str) -> anyhow::Result<()> {
        // With the id, references are right even if this is killed before they have the new name.
        self.tell_name(Some(&self.name.image)).await?;
        self.explain(image::rename(&self.pool, &self.name.image, to).await).await?;
        self.tell_name(Some(&to.to_owned())).await
    }

    /// Tells the monitors its name, or that it has none. Its references get its id, so a namesake is never taken for it.
    pub async fn tell_name(&self, to: Option<&String>) -> anyhow::Result<()> {
        // The monitors would take it for its namesake in the default namespace.
        if !self.pool.namespace().is_empty() {
            return Ok(());
        }
        let from = self.name.image.clone();
        let named = NamedImage { pool: self.pool.id(), id: self.id.clone(), from, to: to.cloned() };
        self.admin.change(Request::Pool(PoolCommand::NameImage(named))).await?;
        Ok(())
    }
}

/// Opens an image for work that the client of a running VM may have to do, and closes it afterwards.
pub async fn shared<T>(
    pool: &Pool,
    name: &str,
    work: impl AsyncFnOnce(&Image<Pool>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let image = Image::open(pool, name, OpenMode::ReadWrite(LockPolicy::HandOver)).await?;
    let outcome = work(&image).await;
    let closed = image.close().await;
    outcome.and_then(|value| Ok(closed.map(|()| value)?))
}
