//! The work that machines do for the cluster.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::tasks::Task;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use cairn_admin::actions::node;
use cairn_mon_api::TaskId;
use serde_json::json;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::view("/tasks"), routes!(tasks)).add(Need::change("/tasks"), routes!(stop))
}

/// List the tasks that wait or run, and the last ones that have ended
#[utoipa::path(get, path = "/tasks", responses((status = 200, body = Vec<Task>)))]
async fn tasks(State(cluster): State<Cluster>) -> Result<Json<Vec<Task>>, Problem> {
    let tasks = cluster.mon.tasks(None).await?;
    Ok(Json(tasks.iter().map(|(id, task)| Task::new(*id, task)).collect()))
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
