//! Machines with their disks and network interfaces.

use super::Routes;
use super::osds::{Begun, begun};
use crate::cluster::Cluster;
use crate::document::disks::Disk;
use crate::document::interfaces::{self, Interface};
use crate::document::machines::{Machine, machines};
use crate::document::stop::StopAnswer;
use crate::rights::{Need, visible};
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use cairn_admin::actions::node;
use cairn_admin::host::{self, Log};
use cairn_mon_api::rights::Grant;
use cairn_types::HostName;
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::list("/nodes"), routes!(nodes))
        .add(Need::list("/nodes"), routes!(disks))
        .add(Need::list("/nodes"), routes!(network_interfaces))
        .add(Need::list("/nodes"), routes!(safe_to_stop))
        .add(Need::change("/nodes/{name}"), routes!(maintenance))
        .add(Need::change("/nodes/{name}"), routes!(restart))
        // A journal tells more than a viewer may know.
        .add(Need::change("/nodes/{name}"), routes!(node_log))
}

/// List the machines that you may see
#[utoipa::path(get, path = "/nodes", responses((status = 200, body = Vec<Machine>)))]
async fn nodes(State(cluster): State<Cluster>, caller: Identity) -> Result<Json<Vec<Machine>>, Problem> {
    let all = machines(&cluster.mon).await?.into_iter().map(|(machine, _)| machine);
    Ok(Json(visible(&caller, "/nodes", all.collect(), |machine| machine.name.clone())))
}

/// List the disks of all machines that you may see
#[utoipa::path(get, path = "/disks", responses((status = 200, body = Vec<Disk>)))]
async fn disks(State(cluster): State<Cluster>, caller: Identity) -> Result<Json<Vec<Disk>>, Problem> {
    let mut disks = Vec::new();
    for node in visible(&caller, "/nodes", cluster.mon.node_reports().await?, |node| node.name.to_string()) {
        let found = node.report.iter().flat_map(|report| &report.disks);
        disks.extend(found.map(|disk| Disk::new(node.name.as_str(), disk)));
    }
    Ok(Json(disks))
}

/// List the network cards and bridges of all machines that you may see
#[utoipa::path(get, path = "/interfaces", responses((status = 200, body = Vec<Interface>)))]
async fn network_interfaces(
    State(cluster): State<Cluster>,
    caller: Identity,
) -> Result<Json<Vec<Interface>>, Problem> {
    let nodes = visible(&caller, "/nodes", cluster.mon.node_reports().await?, |node| node.name.to_string());
    Ok(Json(nodes.iter().flat_map(interfaces::of).collect()))
}

/// Tell which machines may be switched off now, of those that you may see
#[utoipa::path(get, path = "/safe-to-stop", responses((status = 200, body = Vec<StopAnswer>)))]
async fn safe_to_stop(
    State(cluster): State<Cluster>,
    caller: Identity,
) -> Result<Json<Vec<StopAnswer>>, Problem> {
    let checks = cluster.mon.node_stop_checks().await?.into_iter().collect();
    let checks = visible(&caller, "/nodes", checks, |(name, _)| name.clone());
    Ok(Json(checks.iter().map(|(name, check)| StopAnswer::new(name, check)).collect()))
}

/// Whether a machine is in maintenance.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Maintenance {
    /// Whether it begins or ends.
    on: bool,
}

/// Begin or end the maintenance of a machine; its VMs begin to move
#[utoipa::path(put, path = "/nodes/{name}/maintenance", params(("name" = String, Path)), request_body = Maintenance, responses((status = 204)))]
async fn maintenance(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<HostName>,
    Json(Maintenance { on }): Json<Maintenance>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"state": if on { "on" } else { "off" }, "node": name});
    cluster.act::<node::Maintenance>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Restart the daemons of a machine one by one, each while the cluster can do without it
#[utoipa::path(post, path = "/nodes/{name}/restart", params(("name" = String, Path)), responses((status = 202, body = Begun)))]
async fn restart(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<HostName>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    let fields = json!({"node": name});
    begun(cluster.act::<node::Restart>(&caller, fields).await?.task)
}

/// Selects the end of a log.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Tail {
    /// One of the answer's `sources`. Default: `node`, the log of the node agent.
    source: Option<String>,
    /// Number of lines, at most 5000. Default: 200.
    lines: Option<u32>,
}

/// Show the end of a machine's log
#[utoipa::path(get, path = "/nodes/{name}/log", params(("name" = String, Path), Tail), responses((status = 200, body = Log)))]
async fn node_log(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<HostName>,
    Query(Tail { source, lines }): Query<Tail>,
) -> Result<Json<Log>, Problem> {
    // It has the command lines of sudo, with any secrets in them.
    let is_allowed = |source: &String| source != "system" || caller.grants.contains(&Grant::everything());
    if !source.iter().all(is_allowed) {
        return Err(Problem::new(
            StatusCode::FORBIDDEN,
            format!("{} may not read the whole journal: ask an admin", caller.name),
        ));
    }
    let mut log = host::log(&cluster.mon, &name, source, lines.unwrap_or(200)).await?;
    log.sources.retain(is_allowed);
    Ok(Json(log))
}
