//! Usable space, and the balancer.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::balancer::Balancer;
use crate::document::space::Space;
use crate::rights::{Need, visible};
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use cairn_mon_api::rights::Right;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::list("/pools"), routes!(df)).add(Need::view("/osds"), routes!(balancer))
}

/// Show what each pool that you may see can still take, and whether it heals after a loss
#[utoipa::path(get, path = "/df", responses((status = 200, body = Space)))]
async fn df(State(cluster): State<Cluster>, caller: Identity) -> Result<Json<Space>, Problem> {
    // The overview needs an answer also without a mgr.
    let digest = cluster.mon.digest().await?.unwrap_or_default();
    let map = cluster.mon.osd_map().await?;
    let space = tokio::task::spawn_blocking(move || Space::new(&map, &digest)).await;
    let failed = |error| {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, format!("cannot estimate the space: {error}"))
    };
    let mut space = space.unwrap_or_else(|error| Err(error.into())).map_err(failed)?;
    if !"/".parse().is_ok_and(|all| caller.may(Right::View, &all)) {
        space.pools = visible(&caller, "/pools", space.pools, |pool| pool.name.clone());
        space.hide_cluster();
    }
    Ok(Json(space))
}

/// Show what the balancer does, or why it waits
#[utoipa::path(get, path = "/balancer", responses((status = 200, body = Balancer)))]
async fn balancer(State(cluster): State<Cluster>) -> Result<Json<Balancer>, Problem> {
    Ok(Json(Balancer::read(&cluster.mon).await?))
}
