//! Clones and copies of images.

use super::image::{SizedImage, sized};
use super::prelude::*;
use super::target::shared;
use super::transfer::{check_free, fill};
use crate::name::{ImageAt, ImageName, SnapName};
use crate::text::bytes;
use cairn_client::image::{self, CreateOptions};

outputs! {
    /// A former clone.
    Flattened { pool: String, name: String, snapshots_with_parent: Vec<String> }
}

/// Create a copy-on-write clone of a snapshot
///
/// Both share the data until it is written. The snapshot cannot be removed as long as it has clones.
#[derive(clap::Args)]
pub struct CloneImage {
    /// The snapshot, such as vms/debian@12.5
    #[arg(value_name = "POOL/NAME@SNAPSHOT")]
    from: SnapName,
    /// Pool and name of the new image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

impl Action for CloneImage {
    const COMMAND: &str = "image clone";
    const RIGHT: &str = POOLS;
    type Output = SizedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let CloneImage { from, name } = self;
        // Who sees that a disk exists need not see the secrets on it.
        admin.require(POOLS, Some(&from.image.pool))?;
        let (to, parent) = (admin.pool(&name.pool).await?, admin.pool(&from.image.pool).await?);
        image::clone(&parent, &from.image.image, &from.snap, &to, &name.image).await?;
        let size = image::info(&to, &name.image).await?.size;
        done(format!("Created image {name} ({}) from snapshot {from}.", bytes(size)), sized(name, size))
    }
}

/// Flatten a clone: copy the shared data, so that it no longer depends on its parent
///
/// A VM can use the image meanwhile. If this is interrupted, the next call continues.
#[derive(clap::Args)]
pub struct Flatten {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

impl Action for Flatten {
    const COMMAND: &str = "image flatten";
    const RIGHT: &str = POOLS;
    type Output = Flattened;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, pool) = (&self.name, admin.pool(&self.name.pool).await?);
        let progress = progress::bar("flattening", "objects");
        shared(&pool, &name.image, async |image| {
            admin.interruptible(image.flatten(progress.counter())).await
        })
        .await?;
        let snaps = image::snapshots(&pool, &name.image).await?.into_iter();
        let snaps: Vec<String> =
            snaps.filter(|snap| snap.parent_overlap.is_some()).map(|snap| snap.name).collect();
        let text = match &snaps[..] {
            [] => format!("Image {name} no longer needs its parent."),
            _ => format!(
                "Image {name} no longer needs its parent, but older snapshots do: {}.",
                snaps.join(", ")
            ),
        };
        done(
            text,
            Flattened { pool: name.pool.clone(), name: name.image.clone(), snapshots_with_parent: snaps },
        )
    }
}

/// Copy an image or a snapshot to a new image
///
/// The copy has the disk as it was at the start, also if a VM writes to it.
#[derive(clap::Args)]
pub struct CopyImage {
    /// The image, such as vms/disk1, or a snapshot, such as vms/disk1@monday
    #[arg(value_name = "POOL/NAME[@SNAPSHOT]")]
    from: ImageAt,
    /// Pool and name of the new image
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

impl Action for CopyImage {
    const COMMAND: &str = "image cp";
    const RIGHT: &str = POOLS;
    type Output = SizedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let CopyImage { from, name } = self;
        admin.require(POOLS, Some(&from.image.pool))?;
        let pool = admin.pool(&from.image.pool).await?;
        check_free(&admin.pool(&name.pool).await?, &name.image).await?;
        let progress = progress::bar("copying", "bytes");
        let moment = admin.interruptible(from.moment(&pool)).await?;
        let source = moment.image();
        progress.set_length(source.size());
        let options = CreateOptions { size: source.size(), order: source.info().order };
        let size = fill(admin, name, options, async |to| {
            Ok(image::copy(source, to, &|done| progress.set_position(done)).await?)
        })
        .await;
        from.note_leftover(admin.interruptible(moment.close()).await);
        let size = size?;
        done(format!("Copied {from} to image {name} ({}).", bytes(size)), sized(name, size))
    }
}
