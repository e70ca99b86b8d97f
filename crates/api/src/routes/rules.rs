//! Where VMs may run.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::rules::{self, HaRule};
use crate::rights::{Need, visible};
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::State;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::list("/vms"), routes!(ha_rules))
}

/// List the HA rules, each with those of its VMs that you may see
#[utoipa::path(get, path = "/rules", responses((status = 200, body = Vec<HaRule>)))]
async fn ha_rules(State(cluster): State<Cluster>, caller: Identity) -> Result<Json<Vec<HaRule>>, Problem> {
    let all = rules::all(&cluster.mon.vms().await?).into_iter();
    let own = all.map(|rule| HaRule { vms: visible(&caller, "/vms", rule.vms, String::clone), ..rule });
    Ok(Json(own.filter(|rule| !rule.vms.is_empty()).collect()))
}
