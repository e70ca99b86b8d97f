//! Images that a command has made for a VM that does not have them yet.
//!
//! The command lists each image before it creates it, and keeps its lock until the monitors have answered. So a listed
//! image with the lock of its dead creator was never written by anybody else. Unless a VM has it, it is removed: when the
//! command is repeated, or by the active mgr. In any doubt it stays.

use super::canary::Canary;
use super::owner::{NOBODY, owner};
use super::records::RecordStore;
use crate::dependants::{if_allowed, leads_to};
use crate::io::{AdminIo, ClientIo, MonIo, PoolIo, within};
use crate::session::IMAGE_TIMEOUT;
use cairn_client::image::{self, Image, ImageError, LockPolicy, OpenMode};
use cairn_mon_api::hardware::ImageId;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Longer than a killed command seems to be alive, and than a living one takes to open an image that it has listed.
const PATIENCE: Duration = Duration::from_secs(10);
/// After the restart of an OSD, a killed command seems to be alive until its watch times out.
const LOOKS_MAX: usize = 5;

#[derive(PartialEq, Serialize, Deserialize)]
struct Entry {
    name: String,
    session: u64,
}

fn store<P: PoolIo>(pool: &P) -> RecordStore<P> {
    RecordStore::new(pool, "cairn_unclaimed")
}

/// Lists and locks the image that `create` makes.
pub async fn make<P: PoolIo>(
    pool: &P,
    name: &str,
    create: impl Future<Output = Result<Image<P>, ImageError>>,
) -> anyhow::Result<Image<P>> {
    make_way(pool, name).await?;
    store(pool).put(name, &Entry { name: name.to_owned(), session: pool.client_id() }).await?;
    let image = Box::pin(create).await?;
    image.acquire_lock().await?;
    Ok(image)
}

/// Closes an image, which then stays.
pub async fn release<P: PoolIo>(pool: &P, image: &Image<P>) -> anyhow::Result<()> {
    // Either of them is enough for that.
    let closed = image.close().await;
    store(pool).remove(&image.info().name).await.and(closed.map_err(Into::into))
}

/// Lets images stay that leave their VM. Their creator may have been killed before it released them.
pub async fn spare<'a, A: AdminIo>(admin: &A, images: impl Iterator<Item = &'a ImageId>) {
    let images: Vec<&ImageId> = images.filter(|image| image.id.is_some()).collect();
    if images.is_empty() {
        return;
    }
    let Ok(client) = admin.client().await else { return };
    let spared = async {
        for image in images {
            store(&client.pool_with_id(image.pool).await?).remove(&image.name).await?;
        }
        anyhow::Ok(())
    };
    // A VM must be able to get rid of a pool that does not answer.
    within(client, IMAGE_TIMEOUT, Box::pin(spared)).await;
}

fn is_in_use(outcome: &anyhow::Result<()>) -> bool {
    outcome.as_ref().is_err_and(|error| matches!(error.downcast_ref(), Some(ImageError::InUse { .. })))
}

/// Frees a name that a killed command has taken.
pub async fn make_way<P: PoolIo>(pool: &P, name: &str) -> anyhow::Result<()> {
    let mut waited = Duration::ZERO;
    while let Some(entry) = store(pool).get::<Entry>(name).await? {
        let settled = entry.settle(pool).await;
        if !is_in_use(&settled) || waited > PATIENCE {
            return settled;
        }
        pool.client().sleep(PATIENCE / 20).await;
        waited += PATIENCE / 20;
    }
    Ok(())
}

/// Removes the images that killed commands have left in a pool.
pub async fn remove_abandoned<P: PoolIo>(pool: &P) -> anyhow::Result<()> {
    let (mut earlier, mut outcome) = (store(pool).all::<Entry>("").await?, Ok(()));
    for _ in 0..LOOKS_MAX {
        if !earlier.is_empty() {
            pool.client().sleep(PATIENCE).await;
        }
        for entry in std::mem::take(&mut earlier) {
            if store(pool).get(&entry.name).await?.as_ref() == Some(&entry) {
                match entry.settle(pool).await {
                    settled if is_in_use(&settled) => earlier.push(entry),
                    settled => outcome = outcome.and(settled),
                }
            }
        }
    }
    outcome
}

impl Entry {
    /// Removes the entry, and its image if that is abandoned. [`ImageError::InUse`] while its command runs.
    async fn settle<P: PoolIo>(&self, pool: &P) -> anyhow::Result<()> {
        match image::id_of(pool, &self.name).await {
            Ok(id) if image::creator(&id) == Some(self.session) => Box::pin(self.remove(pool, &id)).await?,
            Ok(_) | Err(ImageError::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        store(pool).remove(&self.name).await
    }

    async fn remove<P: PoolIo>(&self, pool: &P, id: &str) -> anyhow::Result<()> {
        let name = &self.name;
        if let Some(&image::Opener { client, addr, .. }) = image::openers(pool, name).await?.first() {
            anyhow::ensure!(client != self.session, ImageError::InUse { name: name.clone(), client, addr });
            return Ok(());
        }
        match image::abandon(pool, name, id).await {
            Err(ImageError::NotBegun { .. }) => {}
            removed => return Ok(removed?),
        }
        let is_abandoned = match image::info(pool, name).await {
            // It has only its name.
            Err(ImageError::Unfinished { .. }) => true,
            Err(error) => return Err(error.into()),
            Ok(_) => self.is_abandoned(pool, id).await?,
        };
        if is_abandoned {
            image::remove_by_id(pool, name, id, |_, _| {}).await?;
        }
        Ok(())
    }

    /// For an image that is finished.
    async fn is_abandoned<P: PoolIo>(&self, pool: &P, id: &str) -> anyhow::Result<bool> {
        if image::locker(pool, id).await? != Some(self.session)
            || owner(pool, id).await? == Some(NOBODY)
            || self.may_have_vm(pool, id).await?
        {
            return Ok(false);
        }
        // Breaking the lock is a change at the monitors, which comes after the last request of the killed command.
        let image = Image::open_by_id(pool, id, &self.name, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
        image.acquire_lock().await.and(image.close().await)?;
        Ok(!self.may_have_vm(pool, id).await?)
    }

    async fn may_have_vm<P: PoolIo>(&self, pool: &P, id: &str) -> anyhow::Result<bool> {
        let all = if_allowed(pool.client().mon().vm_images().await)?;
        Ok(!Canary::RemoveClaimedImages.is_on()
            && all.is_none_or(|all| all.iter().any(|(_, image)| leads_to(image, pool, &self.name, id))))
    }
}
