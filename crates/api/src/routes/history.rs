//! When VMs and machines were up.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::history::{self, HistoryEvent};
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Query, State};
use cairn_mon_api::rights::Right;
use serde::Deserialize;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::list("/"), routes!(newest_events))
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
