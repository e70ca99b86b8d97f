//! The CRUSH map. Its edits are actions.

use super::Routes;
use crate::Problem;
use crate::cluster::Cluster;
use crate::document::crush::Crush;
use crate::rights::Need;
use axum::Json;
use axum::extract::State;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::view("/osds"), routes!(crush))
}

/// Show the CRUSH map as text, with its version
#[utoipa::path(get, path = "/crush", responses((status = 200, body = Crush)))]
async fn crush(State(cluster): State<Cluster>) -> Result<Json<Crush>, Problem> {
    Ok(Json(Crush::of(&cluster.mon.osd_map().await?)?))
}
