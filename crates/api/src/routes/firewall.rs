//! The firewall rules of tags. Those of a VM are part of the VM.

use super::Routes;
use crate::Problem;
use crate::cluster::Cluster;
use crate::document::firewall::{FirewallRule, of_tags};
use crate::rights::Need;
use axum::Json;
use axum::extract::State;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::view("/vms"), routes!(firewall_rules))
}

/// List the firewall rules of all tags
#[utoipa::path(get, path = "/firewall", responses((status = 200, body = Vec<FirewallRule>)))]
async fn firewall_rules(State(cluster): State<Cluster>) -> Result<Json<Vec<FirewallRule>>, Problem> {
    Ok(Json(of_tags(&cluster.mon).await?))
}
