//! The work that machines do for the cluster.

use super::Routes;
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use cairn_admin::actions::node;
use cairn_mon_api::TaskId;
use serde_json::json;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::change("/tasks"), routes!(stop))
}

/// Cancel a task; completed steps are not undone
#[utoipa::path(post, path = "/tasks/{task}/stop", params(("task" = u64, Path)), responses((status = 204)))]
async fn stop(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(task): Path<TaskId>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"task": task});
    cluster.act::<node::StopTask>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}
