//! What guests do now, and when VMs and machines were up.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::guests::{self, Guest};
use crate::document::history::{self, History, HistoryEvent};
use crate::rights::{Need, visible};
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, Query, State};
use cairn_ha::VmName;
use cairn_mon_api::history::Subject;
use cairn_mon_api::rights::Right;
use cairn_types::HostName;
use serde::Deserialize;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::list("/vms"), routes!(running_guests))
        .add(Need::list("/"), routes!(newest_events))
        .add(Need::view("/vms/{name}"), routes!(vm_history))
        .add(Need::view("/nodes/{name}"), routes!(node_history))
}

/// List the addresses and the load of the running VMs that you may see
#[utoipa::path(get, path = "/guests", responses((status = 200, body = Vec<Guest>)))]
async fn running_guests(
    State(cluster): State<Cluster>,
    caller: Identity,
) -> Result<Json<Vec<Guest>>, Problem> {
    let all = guests::all(&cluster.mon.node_reports().await?);
    Ok(Json(visible(&caller, "/vms", all, |guest| guest.name.clone())))
}

/// Limits a list.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Newest {
    /// Number of events. There are at most 200.
    last: Option<u32>,
}

/// List the newest events of the VMs and machines that you may see
#[utoipa::path(get, path = "/history", params(Newest), responses((status = 200, body = Vec<HistoryEvent>)))]
async fn newest_events(
    State(cluster): State<Cluster>,
    caller: Identity,
    Query(Newest { last }): Query<Newest>,
) -> Result<Json<Vec<HistoryEvent>>, Problem> {
    let mut events = history::events(&cluster.mon.history(None).await?);
    events.retain(|event| {
        format!("/{}s/{}", event.kind, event.name).parse().is_ok_and(|path| caller.may(Right::View, &path))
    });
    events.truncate(last.unwrap_or(u32::MAX) as usize);
    Ok(Json(events))
}

/// Show the availability and the outages of a VM
#[utoipa::path(get, path = "/vms/{name}/history", params(("name" = String, Path, description = "Name of the VM.")),
    responses((status = 200, body = History)))]
async fn vm_history(
    State(cluster): State<Cluster>,
    Path(name): Path<VmName>,
) -> Result<Json<History>, Problem> {
    Ok(Json(History::new(&cluster.mon.history(Some(Subject::Vm(name))).await?)))
}

/// Show the availability and the outages of a machine
#[utoipa::path(get, path = "/nodes/{name}/history", params(("name" = String, Path, description = "Name of the machine.")),
    responses((status = 200, body = History)))]
async fn node_history(
    State(cluster): State<Cluster>,
    Path(name): Path<HostName>,
) -> Result<Json<History>, Problem> {
    Ok(Json(History::new(&cluster.mon.history(Some(Subject::Node(name))).await?)))
}
