//! The images of a clone or of a restored VM. Nobody can open them before all are filled.

use super::owner::set_owner;
use super::{Found, unclaimed};
use crate::error::invalid;
use crate::io::{AdminIo, PoolIo};
use crate::progress;
use anyhow::{Context as _, bail};
use cairn_client::ObjectIo;
use cairn_client::image::{self, CreateOptions, Image, ImageError};
use cairn_ha::VmName;
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::{Request, VmCommand};
use cairn_mon_client::CallError;
use cairn_types::ShellWord;

/// Most names that are tried for one image.
const NAMES_MAX: u32 = 100;

/// The name for the copy of an image: `web.uefi` of VM `web` becomes `db.uefi` of VM `db`. After a rename, only the VM's
/// first disk has the name after which its images are called.
pub fn name_for(image: &str, from: &VmName, first_disk: Option<&str>, to: &VmName) -> String {
    let rest =
        |start: &str| image.strip_prefix(start).filter(|rest| !rest.starts_with(char::is_alphanumeric));
    match rest(&from.to_string()).or_else(|| rest(first_disk?.split('.').next()?)) {
        _ if from == to => image.to_owned(),
        Some(rest) => format!("{to}{rest}"),
        None => format!("{to}.{image}"),
    }
}

/// Fails for `POOL/NAMESPACE`: the references of VMs and schedules have no namespace.
pub fn check_plain_pool(pool: &str) -> anyhow::Result<()> {
    if pool.contains('/') {
        return Err(invalid(format!(
            "VMs and schedules cannot use images in the namespace {pool}; copy the image to the pool itself"
        )));
    }
    Ok(())
}

/// Removes an image that a failed action has created, but not a namesake.
pub(crate) async fn discard<A: AdminIo>(admin: &A, pool: &A::Pool, image: &Image<A::Pool>) {
    let info = image.info();
    let removed = admin.interruptible(async {
        // The removal says what is wrong, if this fails.
        let _ = image.close().await;
        match image::name_by_id(pool, &info.id).await? {
            Some(name) => image::remove(pool, &name, |_, _| {}).await,
            None => Ok(()),
        }
    });
    if let Err(why) = removed.await {
        let name = format!("{}/{}", pool.pool_name(), info.name);
        let word = ShellWord(&name);
        progress::note(&format!(
            "cannot remove the incomplete image {name} ({why}); remove it with `cairn image rm {word}`"
        ));
    }
}

struct NewImage<P: PoolIo> {
    found: Found<P>,
    image: Image<P>,
}

/// Images that are kept or removed together.
pub struct NewImages<'a, A: AdminIo = crate::Admin> {
    admin: &'a A,
    images: Vec<NewImage<A::Pool>>,
}

impl<'a, A: AdminIo> NewImages<'a, A> {
    pub fn new(admin: &'a A) -> NewImages<'a, A> {
        NewImages { admin, images: Vec::new() }
    }

    /// No image is ever replaced: a name that is taken gets a number.
    async fn free_name(&self, pool: &A::Pool, wanted: &str) -> anyhow::Result<String> {
        for name in std::iter::once(wanted.to_owned())
            .chain((2..NAMES_MAX).map(|number| format!("{wanted}.{number}")))
        {
            let is_own = self
                .images
                .iter()
                .any(|new| new.found.pool.pool_id() == pool.pool_id() && new.found.name == name);
            if is_own {
                continue;
            }
            unclaimed::make_way(pool, &name).await?;
            match image::info(pool, &name).await {
                Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) => return Ok(name),
                Err(error @ ImageError::Op(_)) => return Err(error.into()),
                _ => {}
            }
        }
        bail!("there are {NAMES_MAX} images named after {wanted}: remove some")
    }

    fn add(&mut self, pool: &A::Pool, image: &Image<A::Pool>) -> ImageId {
        let image::ImageInfo { name, id, .. } = image.info();
        let found = Found { pool: pool.clone(), name, id };
        let reference = found.reference();
        self.images.push(NewImage { found, image: image.clone() });
        reference
    }

    /// An empty image for the caller to fill.
    pub async fn begin(
        &mut self,
        pool: &A::Pool,
        wanted: &str,
        options: CreateOptions,
    ) -> anyhow::Result<(ImageId, Image<A::Pool>)> {
        let name = self.free_name(pool, wanted).await?;
        let image = unclaimed::make(pool, &name, image::begin(pool, &name, options)).await?;
        Ok((self.add(pool, &image), image))
    }

    /// An image with this content, which is padded with zeros to `size`.
    pub async fn store(
        &mut self,
        pool: &A::Pool,
        wanted: &str,
        size: u64,
        content: Vec<u8>,
    ) -> anyhow::Result<ImageId> {
        let (reference, image) = self.begin(pool, wanted, CreateOptions::of_size(size)).await?;
        if !content.is_empty() {
            image.write(0, content.into()).await?;
        }
        Ok(reference)
    }

    pub async fn copy(
        &mut self,
        from: &Image<A::Pool>,
        pool: &A::Pool,
        wanted: &str,
    ) -> anyhow::Result<ImageId> {
        let image::ImageInfo { name, size, order, .. } = from.info();
        let (reference, to) = self.begin(pool, wanted, CreateOptions { size, order }).await?;
        let progress = progress::bar(&format!("copying {name}"), "bytes");
        self.admin.interruptible(image::copy(from, &to, &|done| progress.counter()(done, size))).await?;
        Ok(reference)
    }

    /// A clone that shares the data of a snapshot.
    pub async fn link(
        &mut self,
        from: &Found<A::Pool>,
        snap: &str,
        pool: &A::Pool,
        wanted: &str,
    ) -> anyhow::Result<ImageId> {
        let name = self.free_name(pool, wanted).await?;
        let clone = image::clone_locked(&from.pool, &from.name, snap, pool, &name);
        Ok(self.add(pool, &unclaimed::make(pool, &name, clone).await?))
    }

    /// Makes them usable, as images that were made for a VM. They stay locked.
    pub async fn finish(&self, uuid: u128) -> anyhow::Result<()> {
        for NewImage { found, image } in &self.images {
            set_owner(&found.pool, &found.id, uuid).await?;
            if image.info().parent.is_none() {
                image.finish().await?;
            }
        }
        Ok(())
    }

    /// Lets them stay.
    pub async fn release(&self) -> anyhow::Result<()> {
        let released = self.images.iter().map(|new| unclaimed::release(&new.found.pool, &new.image));
        futures_util::future::join_all(released).await.into_iter().collect()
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
            answer => {
                let released = self.release().await;
                answer.with_context(|| {
                    format!("VM {vm} may have its new images or not, so they are kept; `cairn vm show {vm}` says which")
                })?;
                released.with_context(|| format!("VM {vm} has its new images, but they cannot be closed"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_named_after_their_vm() {
        let (web, db) = ("web".parse().unwrap(), "db".parse().unwrap());
        let names = ["web", "web.uefi", "web-log", "webshop"].map(|image| name_for(image, &web, None, &db));
        assert_eq!(names, ["db", "db.uefi", "db-log", "db.webshop"]);
        assert_eq!(name_for("data", &web, None, &web), "data");
        assert_eq!(name_for("old.uefi", &web, Some("old.2"), &db), "db.uefi");
    }
}
