//! The images of a clone or of a restored VM. Nobody can open them before all are filled. Those of a killed command are
//! replaced when it is repeated, or removed by the active mgr.

use super::Found;
use super::records::Shelf;
use crate::Admin;
use crate::actions::transfer::discard;
use crate::actions::vm_owner::set_owner;
use crate::local::device::random_uuid;
use anyhow::{Context as _, bail};
use cairn_client::Pool;
use cairn_client::image::{self, CreateOptions, Image, ImageError, OpenMode};
use cairn_ha::VmName;
use cairn_mon_api::hardware::{ImageId, Link, Mac};
use cairn_mon_api::{Hardware, Request, VmCommand};
use cairn_mon_client::CallError;
use std::time::{Duration, Instant};

/// The object that lists images while they are filled.
const UNFINISHED: &str = "cairn_unfinished";
/// Most names that are tried for one image.
const NAMES_MAX: u32 = 100;
/// Longer than a killed command keeps its images.
const KILLED_PATIENCE: Duration = Duration::from_secs(10);

/// The name for the copy of an image: `web.uefi` of VM `web` becomes `db.uefi` of VM `db`.
pub fn name_for(image: &str, from: &VmName, to: &VmName) -> String {
    match image.strip_prefix(&from.to_string()) {
        _ if from == to => image.to_owned(),
        Some(rest) if !rest.starts_with(char::is_alphanumeric) => format!("{to}{rest}"),
        _ => format!("{to}.{image}"),
    }
}

/// Lets a copy run beside its original.
pub fn renew_identity(hardware: &mut Hardware) {
    hardware.uuid = u128::from_le_bytes(random_uuid());
    for net in &mut hardware.nets {
        net.mac = Mac::from_random(cairn_net::random_u64());
        if let Link::User { forwards } = &mut net.link {
            forwards.clear();
        }
    }
}

struct NewImage {
    found: Found,
    image: Image<Pool>,
}

/// Images that are kept or removed together.
pub struct NewImages<'a> {
    admin: &'a Admin,
    images: Vec<NewImage>,
}

impl<'a> NewImages<'a> {
    pub fn new(admin: &'a Admin) -> NewImages<'a> {
        NewImages { admin, images: Vec::new() }
    }

    /// No image is ever replaced: a name that is taken gets a number.
    async fn free_name(&self, pool: &Pool, wanted: &str) -> anyhow::Result<String> {
        for name in std::iter::once(wanted.to_owned())
            .chain((2..NAMES_MAX).map(|number| format!("{wanted}.{number}")))
        {
            let is_own =
                self.images.iter().any(|new| new.found.pool.id() == pool.id() && new.found.name == name);
            match image::info(pool, &name).await {
                Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) if !is_own => {
                    return Ok(name);
                }
                Err(error @ ImageError::Op(_)) => return Err(error.into()),
                _ => {}
            }
        }
        bail!("there are {NAMES_MAX} images named after {wanted}: remove some")
    }

    fn add(&mut self, pool: &Pool, image: &Image<Pool>) -> ImageId {
        let image::ImageInfo { name, id, .. } = image.info();
        let found = Found { pool: pool.clone(), name, id };
        let reference = found.reference();
        self.images.push(NewImage { found, image: image.clone() });
        reference
    }

    /// An empty image for the caller to fill.
    pub async fn begin(
        &mut self,
        pool: &Pool,
        wanted: &str,
        options: CreateOptions,
    ) -> anyhow::Result<(ImageId, Image<Pool>)> {
        let (name, begun) = (self.free_name(pool, wanted).await?, Instant::now());
        let image = loop {
            match image::begin(pool, &name, options).await {
                Err(ImageError::InUse { .. }) if begun.elapsed() < KILLED_PATIENCE => {
                    tokio::time::sleep(KILLED_PATIENCE / 20).await;
                }
                image => break image?,
            }
        };
        let (reference, id) = (self.add(pool, &image), image.info().id);
        // The lock tells the mgr that it is not abandoned.
        image.acquire_lock().await?;
        Shelf::new(pool, UNFINISHED).put(&id, &(&name, &id)).await?;
        Ok((reference, image))
    }

    pub async fn copy(&mut self, from: &Image<Pool>, pool: &Pool, wanted: &str) -> anyhow::Result<ImageId> {
        let image::ImageInfo { name, size, order, .. } = from.info();
        let (reference, to) = self.begin(pool, wanted, CreateOptions { size, order }).await?;
        let progress = crate::progress::bar(&format!("copying {name}"), "bytes");
        self.admin.interruptible(image::copy(from, &to, &|done| progress.counter()(done, size))).await?;
        Ok(reference)
    }

    /// A clone that shares the data of a snapshot.
    pub async fn link(
        &mut self,
        from: &Found,
        snap: &str,
        pool: &Pool,
        wanted: &str,
    ) -> anyhow::Result<ImageId> {
        let name = self.free_name(pool, wanted).await?;
        image::clone(&from.pool, &from.name, snap, pool, &name).await?;
        Ok(self.add(pool, &Image::open(pool, &name, OpenMode::ReadOnly).await?))
    }

    /// Makes them usable, as images that were made for a VM.
    pub async fn finish(&self, uuid: u128) -> anyhow::Result<()> {
        let finished = self.images.iter().map(async |NewImage { found, image }| {
            if !image.is_read_only() {
                image.finish().await?;
                Shelf::new(&found.pool, UNFINISHED).remove(&found.id).await?;
            }
            set_owner(&found.pool, &found.id, uuid).await?;
            Ok(image.close().await?)
        });
        futures_util::future::join_all(finished).await.into_iter().collect()
    }

    /// Passes an outcome on. After an error it removes the images.
    pub async fn keep_if<T>(&self, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        for NewImage { found, image } in self.images.iter().filter(|_| outcome.is_err()) {
            discard(self.admin, &found.pool, image).await;
        }
        outcome
    }

    /// Finishes them, and sends the request that gives them to their VM.
    pub async fn hand_over(self, vm: &VmName, uuid: u128, command: VmCommand) -> anyhow::Result<()> {
        self.keep_if(self.finish(uuid).await).await?;
        match self.admin.change(Request::Vm(command)).await {
            Err(error @ CallError::Refused { .. }) => self.keep_if(Err(error.into())).await,
            answer => answer.map(drop).with_context(|| {
                format!("VM {vm} may have its new images or not, so they are kept; `cairn vm show {vm}` says which")
            }),
        }
    }
}

/// Removes the incomplete images that killed clones and restores have left in a pool.
pub async fn remove_abandoned(pool: &Pool) -> anyhow::Result<()> {
    let shelf = Shelf::new(pool, UNFINISHED);
    for (name, id) in shelf.all::<(String, String)>("").await? {
        match image::abandon(pool, &name, &id).await {
            Ok(()) | Err(ImageError::NotBegun { .. }) => shelf.remove(&id).await?,
            Err(ImageError::InUse { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_named_after_their_vm() {
        let (web, db) = ("web".parse().unwrap(), "db".parse().unwrap());
        let names = ["web", "web.uefi", "web-log", "webshop"].map(|image| name_for(image, &web, &db));
        assert_eq!(names, ["db", "db.uefi", "db-log", "db.webshop"]);
        assert_eq!(name_for("data", &web, &web), "data");
    }
}
