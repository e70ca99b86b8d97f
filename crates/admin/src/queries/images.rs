//! Images and their snapshots.

use crate::document::images::{self, Image, Listed, Parent, Snapshot};
use crate::query::{Query, Reader};
use crate::session::OPERATION_TIMEOUT;
use cairn_client::image;
use serde::Deserialize;
use std::time::Duration;
use utoipa::IntoParams;

/// Longest wait for one operation while the API lists images, so that one pool cannot hold up the page.
const LIST_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Deserialize, IntoParams)]
pub struct ListImages {
    /// Only those of this pool.
    pub pool: Option<String>,
}

impl Query for ListImages {
    const ROUTE: &str = "/images";
    const SUMMARY: &str = "List the images of all pools that you may see";
    const RIGHT: &str = "/pools";
    const IS_FILTERED: bool = true;
    type Output = Vec<Listed>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let client = reader.client().await?;
        let map = client.refresh().await?;
        let names = map.pools.values().map(|pool| pool.name.clone());
        let pools = names.filter(|name| self.pool.as_ref().is_none_or(|only| only == name)).collect();
        let pools = reader.visible(Self::RIGHT, pools, String::clone);
        let timeout = if reader.is_local() { OPERATION_TIMEOUT } else { LIST_TIMEOUT };
        let mut all = images::of_pools(client, &pools, timeout).await?;
        for listed in &mut all {
            if let Listed::Whole(image) = listed {
                hide_others(reader, image);
            }
        }
        Ok(all)
    }
}

/// Leaves that an image has a parent or a VM, but not the names that the caller may not see.
fn hide_others(reader: &Reader, image: &mut Image) {
    if let Some(Parent { pool, name, snapshot, .. }) = &mut image.parent {
        let without_namespace = pool.split('/').next().unwrap_or_default();
        if !reader.sees(&format!("/pools/{without_namespace}")) {
            [*pool, *name, *snapshot] = ["(hidden)"; 3].map(str::to_owned);
        }
    }
    for user in &mut image.used_by {
        if user.strip_prefix("VM ").is_some_and(|vm| !reader.sees(&format!("/vms/{vm}"))) {
            *user = "VM with a hidden name".to_owned();
        }
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListSnapshots {
    /// Name of the pool.
    pub pool: String,
    /// Name of the image.
    pub name: String,
}

impl Query for ListSnapshots {
    const ROUTE: &str = "/images/{pool}/{name}/snapshots";
    const SUMMARY: &str = "List the snapshots of an image";
    const RIGHT: &str = "/pools/{pool}";
    type Output = Vec<Snapshot>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let found = image::snapshots(&reader.pool(&self.pool).await?, &self.name).await?;
        Ok(found.into_iter().map(Snapshot::from).collect())
    }
}
