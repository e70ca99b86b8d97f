//! What people and programs have changed.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::operations::{self, Operation};
use crate::rights::{Need, require};
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use cairn_admin::Refused;
use cairn_admin::queries::users::sees_command;
use cairn_mon_api::Request;
use cairn_mon_api::activity::ActivityCommand;
use cairn_mon_api::rights::Right;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::Nothing, routes!(newest_operations))
        .add(Need::ChangeSomeOf("/"), routes!(stop_operation))
}

/// Selects actions.
#[derive(serde::Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// Only so many of the newest.
    last: Option<usize>,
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
    let reader = cluster.reader_for(&caller);
    let (mut all, sees_others) =
        (operations::all(&log, &tasks, cairn_net::clock::now().wall), reader.sees("/tasks"));
    all.retain(|it| (sees_others || it.user == caller.name) && sees_command(&reader, &it.command));
    all.truncate(last.unwrap_or(usize::MAX));
    Ok(Json(all))
}

/// Stop an upload or a download from a URL, at whichever machine it runs; it leaves no image
///
/// The action of another user takes the right to change the tasks.
#[utoipa::path(post, path = "/operations/{run}/stop", params(("run" = String, Path)), responses((status = 204)))]
async fn stop_operation(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(run): Path<String>,
) -> Result<StatusCode, Problem> {
    let all = operations::all(&cluster.mon.activity().await?, &[], cairn_net::clock::now().wall);
    let found = all.into_iter().find(|it| it.run.as_ref() == Some(&run)).zip(run.parse().ok());
    let (Operation { user, .. }, run) =
        found.ok_or_else(|| Refused::Missing("no such action runs: it may have ended".to_owned()))?;
    if user != caller.name {
        require(&caller, Right::Change, &"/tasks".parse().map_err(Refused::Invalid)?)?;
    }
    if cluster.mon.osd_map().await?.levels.cluster < ActivityCommand::STOP_LEVEL {
        let why = "actions can be stopped only after `cairn upgrade finish`".to_owned();
        return Err(Problem::new(StatusCode::CONFLICT, why));
    }
    tracing::info!(user = caller.name, of = user, run, "stop of an action");
    cluster.mon.change(Request::Activity(ActivityCommand::Stop((user, run)))).await?;
    Ok(StatusCode::NO_CONTENT)
}
