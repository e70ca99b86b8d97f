//! What people and programs have changed.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::activity::{self, Change};
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Query, State};
use cairn_mon_api::rights::Right;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::view("/tasks"), routes!(activity))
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
    if !"/users".parse().is_ok_and(|users| caller.may(Right::View, &users)) {
        let is_of_users = |change: &Change| {
            matches!(change.command.split(' ').nth(1), Some("user" | "group" | "token" | "auth"))
        };
        changes.retain(|change| !is_of_users(change));
    }
    changes.drain(..last.map_or(0, |last| changes.len().saturating_sub(last)));
    Ok(Json(changes))
}
