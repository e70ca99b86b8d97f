//! Pools.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::pools::NewPool;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use cairn_admin::actions::pool;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::change("/pools"), routes!(create)).add(Need::change("/pools/{name}"), routes!(remove))
}

/// Settings of a new pool. Those that are missing have the defaults of `cairn pool create`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreatePool {
    /// Name of the pool.
    name: String,
    /// Copies of each object.
    size: Option<u8>,
    /// Copies that must be available for I/O.
    min_size: Option<u8>,
    /// Number of placement groups.
    pg_num: Option<u32>,
    /// Name of the CRUSH rule.
    rule: Option<String>,
    /// Device class of its OSDs, instead of a rule.
    class: Option<String>,
    /// What no two replicas may share: `host`, `rack` or `osd`.
    failure_domain: Option<String>,
    /// The application that uses it.
    application: Option<String>,
}

/// Create a pool
#[utoipa::path(post, path = "/pools", request_body = CreatePool, responses((status = 201, body = NewPool)))]
async fn create(
    State(cluster): State<Cluster>,
    caller: Identity,
    Json(asked): Json<CreatePool>,
) -> Result<(StatusCode, Json<NewPool>), Problem> {
    Ok((StatusCode::CREATED, Json(cluster.act::<pool::Create>(&caller, json!(asked)).await?)))
}

/// Confirms a removal.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Confirmation {
    /// The name of the pool again.
    confirm: String,
}

/// Remove a pool with all its data; nothing may need its images
#[utoipa::path(delete, path = "/pools/{name}", params(("name" = String, Path), Confirmation), responses((status = 204)))]
async fn remove(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<String>,
    Query(Confirmation { confirm }): Query<Confirmation>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": name, "confirm": confirm});
    cluster.act::<pool::Remove>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}
