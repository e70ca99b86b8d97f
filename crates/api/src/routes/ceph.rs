//! The Ceph protocol.

use super::Routes;
use crate::Problem;
use crate::cluster::Cluster;
use crate::document::ceph::CephStatus;
use crate::rights::Need;
use axum::Json;
use axum::extract::State;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::view("/settings"), routes!(ceph))
}

/// Show whether the Ceph protocol is on, where its clients connect, and which have a key
#[utoipa::path(get, path = "/ceph", responses((status = 200, body = CephStatus)))]
async fn ceph(State(cluster): State<Cluster>) -> Result<Json<CephStatus>, Problem> {
    Ok(Json(CephStatus::read(&cluster.mon).await?))
}
