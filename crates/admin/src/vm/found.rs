//! Finds the images that a VM refers to.

use crate::io::{ClientIo, PoolIo};
use crate::session::OPERATION_TIMEOUT;
use anyhow::{Context as _, ensure};
use aws_lc_rs::digest::{Context, SHA256};
use cairn_backup::State;
use cairn_client::image::{self, Image, ImageError, OpenMode};
use cairn_mon_api::hardware::ImageId;
use cairn_types::ShellWord;
use std::fmt;

/// An image that exists, under its current name.
pub(crate) struct Found<P = cairn_client::Pool> {
    pub pool: P,
    pub name: String,
    pub id: String,
}

impl<P: PoolIo> fmt::Display for Found<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.pool.pool_name(), self.name)
    }
}

impl<P: PoolIo> Found<P> {
    /// `None` if the image or its pool was removed.
    pub async fn find(client: &impl ClientIo<Pool = P>, image: &ImageId) -> anyhow::Result<Option<Found<P>>> {
        if client.map().is_some_and(|map| image.pool <= map.pool_max && !map.pools.contains_key(&image.pool))
        {
            return Ok(None);
        }
        let pool = client.pool_with_id(image.pool).await?.with_timeout(OPERATION_TIMEOUT);
        let found = match &image.id {
            Some(id) => image::name_by_id(&pool, id).await?.map(|name| (name, id.clone())),
            None => match image::id_of(&pool, &image.name).await {
                Err(ImageError::NotFound { .. }) => None,
                id => Some((image.name.clone(), id?)),
            },
        };
        Ok(found.map(|(name, id)| Found { pool, name, id }))
    }

    pub async fn get(client: &impl ClientIo<Pool = P>, image: &ImageId) -> anyhow::Result<Found<P>> {
        let gone = || {
            format!("image {} was removed: restore it from the trash, or take it out of the VM", image.name)
        };
        Found::find(client, image).await?.with_context(gone)
    }

    pub fn reference(&self) -> ImageId {
        ImageId { pool: self.pool.pool_id(), name: self.name.clone(), id: Some(self.id.clone()) }
    }

    pub async fn open(&self, mode: OpenMode) -> Result<Image<P>, ImageError> {
        Image::open_by_id(&self.pool, &self.id, &self.name, mode).await
    }

    pub async fn is_mirror(&self) -> Result<bool, ImageError> {
        Ok(image::standing(&self.pool, &self.name).await?.mirror.is_some())
    }

    /// For work that holds a VM first, and could then never end.
    pub async fn check_promoted(&self) -> anyhow::Result<()> {
        ensure!(
            !self.is_mirror().await?,
            "image {self} is a mirror: `cairn image promote {}` makes it usable here",
            ShellWord(&self.to_string())
        );
        Ok(())
    }

    /// Names the content of an image that guests only read. Those get no snapshots, since many VMs share them.
    pub async fn state(&self) -> Result<State, ImageError> {
        let mut digest = Context::new(&SHA256);
        self.open(OpenMode::ReadOnly).await?.revision(|bytes| digest.update(bytes)).await?;
        Ok(State::of(digest.finish().as_ref()))
    }
}
