//! Disk images and their snapshots.

use super::Routes;
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use cairn_admin::actions::{self, snap};
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::routes;

/// Who may change a pool may change its images.
pub const POOL: &str = "/pools/{pool}";

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::change(POOL), routes!(create))
        .add(Need::change(POOL), routes!(resize, remove))
        .add(Need::change(POOL), routes!(create_snapshot))
        .add(Need::change(POOL), routes!(remove_snapshot))
        .add(Need::change(POOL), routes!(roll_back))
}

/// Selects an image.
#[derive(Clone, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub struct One {
    /// Name of the pool.
    pub pool: String,
    /// Name of the image.
    pub name: String,
}

/// Selects a snapshot.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub struct OneSnapshot {
    /// Name of the pool.
    pool: String,
    /// Name of the image.
    name: String,
    /// Name of the snapshot.
    snapshot: String,
}

impl One {
    fn full_name(&self) -> String {
        format!("{}/{}", self.pool, self.name)
    }
}

impl OneSnapshot {
    fn full_name(&self) -> String {
        format!("{}/{}@{}", self.pool, self.name, self.snapshot)
    }

    /// The image and the name of the snapshot.
    pub fn split(self) -> (One, String) {
        (One { pool: self.pool, name: self.name }, self.snapshot)
    }
}

/// A new image.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateImage {
    /// Name of the image.
    name: String,
    /// Size in bytes.
    size: u64,
}

/// Create an empty image
#[utoipa::path(post, path = "/pools/{pool}/images", params(("pool" = String, Path)), request_body = CreateImage, responses((status = 204)))]
async fn create(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(pool): Path<String>,
    Json(CreateImage { name, size }): Json<CreateImage>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": One { pool, name }.full_name(), "size": size});
    cluster.act::<actions::image::Create>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// A new size.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Resize {
    /// Size in bytes.
    size: u64,
    /// Whether data beyond a smaller size may be lost.
    #[serde(default)]
    allow_shrink: bool,
}

/// Resize an image
#[utoipa::path(patch, path = "/images/{pool}/{name}", params(One), request_body = Resize, responses((status = 204)))]
async fn resize(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(one): Path<One>,
    Json(Resize { size, allow_shrink }): Json<Resize>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": one.full_name(), "size": format!("{size}B"), "allow_shrink": allow_shrink});
    cluster.act::<actions::image::Resize>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove an image; it goes to the trash if its pool has one
#[utoipa::path(delete, path = "/images/{pool}/{name}", params(One), responses((status = 204)))]
async fn remove(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(one): Path<One>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": one.full_name()});
    cluster.act::<actions::image::Remove>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// A new snapshot.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateSnapshot {
    /// Name of the snapshot.
    name: String,
}

/// Create a snapshot of an image
#[utoipa::path(post, path = "/images/{pool}/{name}/snapshots", params(One), request_body = CreateSnapshot, responses((status = 204)))]
async fn create_snapshot(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(one): Path<One>,
    Json(CreateSnapshot { name }): Json<CreateSnapshot>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"names": format!("{}@{name}", one.full_name())});
    cluster.act::<snap::Create>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a snapshot
#[utoipa::path(delete, path = "/images/{pool}/{name}/snapshots/{snapshot}", params(OneSnapshot), responses((status = 204)))]
async fn remove_snapshot(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(one): Path<OneSnapshot>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": one.full_name()});
    cluster.act::<snap::Remove>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Roll an image back to a snapshot; it must not be in use
#[utoipa::path(post, path = "/images/{pool}/{name}/snapshots/{snapshot}/rollback", params(OneSnapshot), responses((status = 204)))]
async fn roll_back(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(one): Path<OneSnapshot>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": one.full_name()});
    cluster.act::<snap::Rollback>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}
