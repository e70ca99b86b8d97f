//! Maintenance, restarts and logs of machines.

use super::Routes;
use super::osds::{Begun, begun};
use crate::cluster::Cluster;
use crate::rights::Need;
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
        .add(Need::change("/nodes/{name}"), routes!(maintenance))
        .add(Need::change("/nodes/{name}"), routes!(restart))
        // A journal tells more than a viewer may know.
        .add(Need::change("/nodes/{name}"), routes!(node_log))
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
