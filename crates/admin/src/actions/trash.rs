//! Images that were removed and can be restored.

use super::image::{NamedImage, RemovedImage, named, remove};
use super::prelude::*;
use super::target::Target;
use crate::dependants::check_deletion;
use crate::name::ImageName;
use cairn_client::Pool;
use cairn_client::image::{self, InTrash};
use cairn_types::Timestamp;

outputs! {
    /// The images that were deleted.
    Purged { pool: String, removed: Vec<String> }
}

/// Move an image that is not in use to the trash, with its snapshots
#[derive(clap::Args)]
pub struct Move {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Time after which the cluster deletes it
    #[arg(long, value_name = "TIME", value_parser = text::parse_retention, default_value = "7d")]
    keep: Duration,
    /// Move it even if a VM, a mirror or a protected snapshot needs it
    #[arg(long)]
    force: bool,
}

impl Action for Move {
    const COMMAND: &str = "image trash mv";
    const RIGHT: &str = POOLS;
    type Output = RemovedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let target = Target::find(admin, &self.name).await?;
        // The rest of an image would be deleted instead.
        image::info(&target.pool, &self.name.image).await?;
        remove(&target, Some(self.keep), self.force).await
    }
}

/// Restore an image from the trash
#[derive(clap::Args)]
pub struct Restore {
    /// Pool, and former name or id of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// New name of the image, such as disk2 [default: its former name]
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
}

impl Action for Restore {
    const COMMAND: &str = "image trash restore";
    const RIGHT: &str = POOLS;
    type Output = NamedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let pool = admin.pool(&self.name.pool).await?;
        let entry = image::find_in_trash(&pool, &self.name.image).await?;
        let name = ImageName {
            pool: self.name.pool.clone(),
            image: self.new_name.as_ref().unwrap_or(&entry.image.name).clone(),
        };
        if image::id_of(&pool, &name.image).await.is_ok_and(|id| id != entry.id) {
            return Err(crate::error::exists(format!(
                "image '{name}' already exists; choose another name with --as"
            )));
        }
        entry.restore(&pool, &name.image).await?;
        Target::find(admin, &name).await?.tell_name(Some(&name.image)).await?;
        done(format!("Restored image {name}."), named(&name))
    }
}

async fn delete(pool: &Pool, entry: &InTrash, force: bool) -> anyhow::Result<()> {
    let progress = progress::bar("deleting", "objects");
    if force {
        return Ok(entry.delete_forced(pool, progress.counter()).await?);
    }
    check_deletion(pool, entry).await?;
    Ok(entry.delete(pool, progress.counter()).await?)
}

/// Delete an image in the trash, with its snapshots
#[derive(clap::Args)]
pub struct Remove {
    /// Pool, and former name or id of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Delete it even if a VM has it, or a snapshot is protected
    #[arg(long)]
    force: bool,
}

impl Action for Remove {
    const COMMAND: &str = "image trash rm";
    const RIGHT: &str = POOLS;
    type Output = RemovedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, pool) = (&self.name, admin.pool(&self.name.pool).await?);
        delete(&pool, &image::find_in_trash(&pool, &name.image).await?, self.force).await?;
        let removed =
            RemovedImage { pool: name.pool.clone(), removed: name.image.clone(), kept_until_ms: None };
        done(format!("Deleted image {name} from the trash."), removed)
    }
}

/// Delete expired images from the trash
///
/// The cluster does this by itself every hour.
#[derive(clap::Args)]
pub struct Purge {
    /// Name of the pool
    pool: String,
    /// Delete all images in the trash
    #[arg(long)]
    all: bool,
    /// Also delete those that a VM has, or with a protected snapshot
    #[arg(long)]
    force: bool,
}

impl Action for Purge {
    const COMMAND: &str = "image trash purge";
    const RIGHT: &str = POOLS;
    type Output = Purged;

    fn subject(&self) -> Option<String> {
        Some(self.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (pool, now) = (admin.pool(&self.pool).await?, Timestamp(now_ms()));
        let (mut removed, mut failed) = (Vec::new(), None);
        for entry in image::trash(&pool).await?.into_iter().filter(|entry| self.all || entry.is_due(now)) {
            // One image that cannot be deleted must not keep the others.
            match delete(&pool, &entry, self.force).await {
                Ok(()) => removed.push(entry.image.name),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        if let Some(error) = failed {
            bail!("{} images were deleted, and one or more were not: {error}", removed.len());
        }
        let text = format!("Deleted {} images from the trash of pool {}.", removed.len(), self.pool);
        done(text, Purged { pool: self.pool.clone(), removed })
    }
}
