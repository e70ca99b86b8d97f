//! What people and programs have changed.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::activity::{self, Change};
use crate::document::operations::{self, Operation};
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Query, State};
use cairn_mon_api::rights::Right;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::view("/tasks"), routes!(activity)).add(Need::Nothing, routes!(newest_operations))
}

/// Selects changes.
#[derive(serde::Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// Only so many of the newest.
    last: Option<usize>,
}

/// List the newest entries of the audit log
///
/// Changes of users, groups and tokens are only for those who may see these.
#[utoipa::path(get, path = "/activity", params(Selection), responses((status = 200, body = Vec<Change>)))]
async fn activity(
    State(cluster): State<Cluster>,
    caller: Identity,
    Query(Selection { last }): Query<Selection>,
) -> Result<Json<Vec<Change>>, Problem> {
    let mut changes = activity::all(&cluster.mon.activity().await?);
    changes.retain(|change| is_shown(&caller, &change.command));
    changes.drain(..last.map_or(0, |last| changes.len().saturating_sub(last)));
    Ok(Json(changes))
}

fn sees(caller: &Identity, path: &str) -> bool {
    path.parse().is_ok_and(|path| caller.may(Right::View, &path))
}

fn is_shown(caller: &Identity, command: &str) -> bool {
    !matches!(command.split(' ').nth(1), Some("user" | "group" | "token" | "auth")) || sees(caller, "/users")
}

/// List the actions that run and the newest that have ended, with their progress, output and tasks
///
/// Who may not see the tasks gets only their own actions.
#[utoipa::path(get, path = "/operations", params(Selection), responses((status = 200, body = Vec<Operation>)))]
async fn newest_operations(
    State(cluster): State<Cluster>,
    caller: Identity,
    Query(Selection { last }): Query<Selection>,
) -> Result<Json<Vec<Operation>>, Problem> {
    let (log, tasks) = tokio::try_join!(cluster.mon.activity(), cluster.mon.tasks(None))?;
    let (mut all, sees_others) =
        (operations::all(&log, &tasks, cairn_clock::now().wall), sees(&caller, "/tasks"));
    all.retain(|it| (sees_others || it.user == caller.name) && is_shown(&caller, &it.command));
    all.truncate(last.unwrap_or(usize::MAX));
    Ok(Json(all))
}
