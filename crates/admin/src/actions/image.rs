//! Creates, resizes, renames and removes images.

use super::prelude::*;
use super::target::{Target, shared};
use crate::dependants::Operation;
use crate::name::ImageName;
use crate::text::{Size, bytes};
use cairn_client::image::{self, CreateOptions};
use cairn_types::ShellWord;

outputs! {
    /// An image with its size.
    SizedImage { pool: String, name: String, size: u64 }
    /// An image under its new name.
    NamedImage { pool: String, name: String }
    /// An image that was deleted, or moved to the trash.
    RemovedImage {
        pool: String,
        removed: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        kept_until_ms: Option<u64>,
    }
}

pub(super) fn sized(name: &ImageName, size: u64) -> SizedImage {
    SizedImage { pool: name.pool.clone(), name: name.image.clone(), size }
}

pub(super) fn named(name: &ImageName) -> NamedImage {
    NamedImage { pool: name.pool.clone(), name: name.image.clone() }
}

/// Create an image
///
/// Images are thin-provisioned: only written data uses space.
#[derive(clap::Args)]
pub struct Create {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Size of the image, such as 10GiB; rounded up to 512 bytes
    #[arg(long, value_parser = text::parse_disk_size)]
    size: u64,
    /// Size of the image's objects, a power of two
    #[arg(long, value_name = "SIZE", value_parser = parse_order, default_value = "4MiB")]
    object_size: u8,
}

/// Parses a size that must be a power of two, and returns the exponent.
fn parse_order(text: &str) -> Result<u8, String> {
    let size = text::parse_size(text)?;
    if size.is_power_of_two() {
        Ok(size.ilog2() as u8)
    } else {
        Err("must be a power of two, such as 4MiB".to_owned())
    }
}

impl Action for Create {
    const COMMAND: &str = "image create";
    const RIGHT: &str = POOLS;
    type Output = SizedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Create { name, size, object_size } = self;
        let options = CreateOptions { size: *size, order: *object_size };
        image::create(&admin.pool(&name.pool).await?, &name.image, options).await?;
        done(format!("Created image {name} ({}).", bytes(*size)), sized(name, *size))
    }
}

/// Resize an image
#[derive(clap::Args)]
pub struct Resize {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// New size, such as 20GiB, or +10GiB for more; rounded up to 512 bytes
    #[arg(long, value_parser = text::parse_typed_size)]
    size: Size,
    /// Allow a smaller size; data beyond it is lost
    #[arg(long)]
    allow_shrink: bool,
    /// Shrink it even if a VM or a reader uses it
    #[arg(long)]
    force: bool,
}

impl Resize {
    fn new_size(&self, current: u64) -> anyhow::Result<u64> {
        let Resize { name, size, .. } = self;
        let new = text::whole_sectors(size.bytes.saturating_add(if size.is_relative { current } else { 0 }));
        // `rbd` reads a bare number as MiB.
        let may_be_mib = size.bytes < Size::PLAUSIBLE_MIN || size.bytes <= current >> 20;
        if new < current && !self.allow_shrink {
            let why = "a smaller size destroys data: use --allow-shrink to allow it";
            return Err(invalid(format!(
                "image {name} has {}, more than {}; {why}",
                bytes(current),
                bytes(new)
            )));
        }
        if size.is_bare && may_be_mib && new > 0 && (new < current || size.is_relative) {
            return Err(invalid(format!("image {name} keeps its size: {}", size.ask_for_unit())));
        }
        Ok(new)
    }
}

impl Action for Resize {
    const COMMAND: &str = "image resize";
    const RIGHT: &str = POOLS;
    type Output = SizedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, target) = (&self.name, Target::find(admin, &self.name).await?);
        let current = image::info(&target.pool, &name.image).await?.size;
        let size = self.new_size(current)?;
        if size < current {
            target.guard(Operation::Overwrite, "shrink").with_force(self.force).check().await?;
        }
        shared(&target.pool, &name.image, async |image| {
            target.explain(image.resize(size, size < current).await).await
        })
        .await?;
        done(format!("Resized image {name} to {}.", bytes(size)), sized(name, size))
    }
}

/// Remove an image that is not in use
///
/// It goes to the trash if its pool has one: `cairn pool set POOL trash 7d`.
#[derive(clap::Args)]
pub struct Remove {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// Delete it now, even if the pool has a trash
    #[arg(long)]
    now: bool,
    /// Remove it even if a VM, a mirror or a protected snapshot needs it
    #[arg(long)]
    force: bool,
}

impl Action for Remove {
    const COMMAND: &str = "image rm";
    const RIGHT: &str = POOLS;
    type Output = RemovedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let target = Target::find(admin, &self.name).await?;
        let keep = if self.now { None } else { image::trash_keeps(&target.pool).await? };
        remove(&target, keep, self.force).await
    }
}

pub(super) async fn remove(
    target: &Target<'_>,
    keep: Option<Duration>,
    force: bool,
) -> anyhow::Result<Done<RemovedImage>> {
    if !force {
        target.check_removal(None).await?;
    }
    let removed = target.remove(keep).await;
    if let Err(error) = &removed
        && matches!(error.downcast_ref(), Some(image::ImageError::HasSnapshots { .. }))
    {
        target.check_writers().await?;
    }
    let (name, until) = (&target.name, removed?);
    let mut text = match until.and(keep) {
        Some(keep) => format!(
            "Image {name} is in the trash for {}; `cairn image trash restore {}` brings it back.",
            text::age(text::millis(keep)),
            ShellWord(&name.to_string())
        ),
        None => format!("Removed image {name}."),
    };
    if target.schedule().is_some() {
        text += " Its schedule has ended.";
    }
    let kept_until_ms = until.map(|until| until.0);
    done(text, RemovedImage { pool: name.pool.clone(), removed: name.image.clone(), kept_until_ms })
}

/// Rename an image that is not in use
///
/// Its VMs, clones, schedule and mirror keep it.
#[derive(clap::Args)]
pub struct Rename {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
    /// New name, in the same pool
    #[arg(value_name = "POOL/NAME")]
    to: ImageName,
}

impl Action for Rename {
    const COMMAND: &str = "image rename";
    const RIGHT: &str = POOLS;
    type Output = NamedImage;

    fn subject(&self) -> Option<String> {
        Some(self.name.pool.clone())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Rename { name, to } = self;
        if name.pool != to.pool {
            return Err(invalid("an image stays in its pool; `cairn image cp` copies it to another one"));
        }
        let target = Target::find(admin, name).await?;
        target.rename(&to.image).await?;
        done(format!("Renamed image {name} to {to}."), named(to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_of_objects_are_powers_of_two() {
        assert_eq!(parse_order("4MiB"), Ok(22));
        assert_eq!(parse_order("4096"), Ok(12));
        for bad in ["0", "3MiB", "many"] {
            assert!(parse_order(bad).is_err(), "{bad}");
        }
    }
}
