//! The Ceph protocol, and the keys of clients.

use super::Routes;
use crate::Problem;
use crate::cluster::Cluster;
use crate::document::ceph::CephStatus;
use crate::document::clients::KeyOwner;
use crate::rights::Need;
use axum::Json;
use axum::extract::State;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::view("/settings"), routes!(ceph)).add(Need::view("/users"), routes!(clients))
}

/// Show whether the Ceph protocol is on, where its clients connect, and which have a key
#[utoipa::path(get, path = "/ceph", responses((status = 200, body = CephStatus)))]
async fn ceph(State(cluster): State<Cluster>) -> Result<Json<CephStatus>, Problem> {
    Ok(Json(CephStatus::read(&cluster.mon).await?))
}

/// List clients and daemons with their permissions
#[utoipa::path(get, path = "/clients", responses((status = 200, body = Vec<KeyOwner>)))]
async fn clients(State(cluster): State<Cluster>) -> Result<Json<Vec<KeyOwner>>, Problem> {
    Ok(Json(KeyOwner::all(&cluster.mon).await?))
}
