//! The state of the cluster, its OSDs and its pools.

use crate::Refused;
use crate::document::balancer::Balancer;
use crate::document::ceph::CephStatus;
use crate::document::crush::Crush;
use crate::document::iscsi::Iscsi;
use crate::document::osds::{NO_STATISTICS, Osds};
use crate::document::pools::{self, Pool};
use crate::document::space::Space;
use crate::query::{Answer, Query, Reader};
use anyhow::Context as _;
use cairn_mon_api::Status;
use serde::Deserialize;
use utoipa::IntoParams;

fn no_statistics() -> Refused {
    Refused::Later(NO_STATISTICS.to_owned())
}

#[derive(Deserialize, IntoParams)]
pub struct ShowStatus {}

impl Query for ShowStatus {
    const ROUTE: &str = "/status";
    const SUMMARY: &str = "Show cluster status";
    const RIGHT: &str = "/";
    type Output = Status;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(reader.mon.status().await?)
    }
}

impl Answer for Status {
    type Document = serde_json::Value;
}

#[derive(Deserialize, IntoParams)]
pub struct ShowSpace {}

impl Query for ShowSpace {
    const ROUTE: &str = "/df";
    const SUMMARY: &str =
        "Show what each pool that you may see can still take, and whether it heals after a loss";
    const RIGHT: &str = "/pools";
    const IS_FILTERED: bool = true;
    type Output = Space;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let digest = match reader.mon.digest().await? {
            Some(digest) => digest,
            None if reader.is_local() => return Err(no_statistics().into()),
            // The overview of the web UI needs an answer also without a mgr.
            None => Default::default(),
        };
        let map = reader.mon.osd_map().await?;
        let space = tokio::task::spawn_blocking(move || Space::new(&map, &digest)).await;
        let mut space = space?.context("cannot estimate the space")?;
        if !reader.sees("/") {
            space.pools = reader.visible(Self::RIGHT, space.pools, |pool| pool.name.clone());
            space.hide_cluster();
        }
        Ok(space)
    }
}

impl Answer for Space {
    type Document = Self;
}

#[derive(Deserialize, IntoParams)]
pub struct ListPools {}

impl Query for ListPools {
    const ROUTE: &str = "/pools";
    const SUMMARY: &str = "List the pools that you may see";
    const RIGHT: &str = "/pools";
    const IS_FILTERED: bool = true;
    type Output = Vec<Pool>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let map = reader.mon.osd_map().await?;
        let digest = reader.mon.digest().await?.unwrap_or_default();
        Ok(reader.visible(Self::RIGHT, pools::all(&map, &digest), |pool| pool.name.clone()))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ShowOsds {}

impl Query for ShowOsds {
    const ROUTE: &str = "/osds";
    const SUMMARY: &str = "Show how full each OSD is";
    const RIGHT: &str = "/osds";
    type Output = Osds;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let digest = reader.mon.digest().await?.ok_or_else(no_statistics)?;
        let osds = Osds::new(&reader.mon.osd_map().await?, &digest);
        Ok(osds.with_devices(&reader.mon.node_reports().await?))
    }
}

impl Answer for Osds {
    type Document = Self;
}

#[derive(Deserialize, IntoParams)]
pub struct ShowBalancer {}

impl Query for ShowBalancer {
    const ROUTE: &str = "/balancer";
    const SUMMARY: &str = "Show what the balancer does, or why it waits";
    const RIGHT: &str = "/osds";
    type Output = Balancer;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(Balancer::read(&reader.mon).await?)
    }
}

impl Answer for Balancer {
    type Document = Self;
}

#[derive(Deserialize, IntoParams)]
pub struct ShowCrush {}

impl Query for ShowCrush {
    const ROUTE: &str = "/crush";
    const SUMMARY: &str = "Show the CRUSH map as text, with its version";
    const RIGHT: &str = "/osds";
    type Output = Crush;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Crush::of(&reader.mon.osd_map().await?)
    }
}

impl Answer for Crush {
    type Document = Self;
}

#[derive(Deserialize, IntoParams)]
pub struct ShowCeph {}

impl Query for ShowCeph {
    const ROUTE: &str = "/ceph";
    const SUMMARY: &str =
        "Show whether the Ceph protocol is on, where its clients connect, and which have a key";
    const RIGHT: &str = "/settings";
    type Output = CephStatus;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let mut status = CephStatus::read(&reader.mon).await?;
        if status.enabled {
            let count = async {
                crate::completion::count(reader.client().await?, &reader.mon.osd_map().await?).await
            };
            // The addresses are also needed while OSDs are down.
            let counted = tokio::time::timeout(std::time::Duration::from_secs(5), count).await;
            status.incomplete_clones = counted.ok().and_then(Result::ok);
        }
        Ok(status)
    }
}

impl Answer for CephStatus {
    type Document = Self;
}

#[derive(Deserialize, IntoParams)]
pub struct ShowIscsi {}

impl Query for ShowIscsi {
    const ROUTE: &str = "/iscsi";
    const SUMMARY: &str = "List iSCSI gateways, targets, LUNs and initiators";
    const RIGHT: &str = "/pools";
    type Output = Iscsi;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let (status, map) = tokio::try_join!(reader.mon.iscsi(), reader.mon.osd_map())?;
        Ok(Iscsi::new(&status, &map))
    }
}

impl Answer for Iscsi {
    type Document = Self;
}
