//! OSDs.

use super::Routes;
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use cairn_admin::actions::osd_disk;
use cairn_types::{HostName, OsdId};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::change("/osds"), routes!(create)).add(Need::change("/osds"), routes!(replace))
}

/// A disk for a new OSD.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateOsd {
    /// The machine that has the disk.
    #[schema(value_type = String)]
    node: HostName,
    /// Path of a disk there, as `/disks` has it, or of one of its partitions. The command also takes other devices.
    device: String,
    /// Serial number that the disk must have.
    serial: Option<String>,
    /// Whether to lose what is on the disk.
    #[serde(default)]
    wipe: bool,
    /// Path of a flash disk for its log and index.
    log_device: Option<String>,
}

/// Work that a machine has been given.
#[derive(Serialize, ToSchema)]
pub struct Begun {
    /// Number of the task.
    task: u64,
}

/// Create an OSD on a disk
#[utoipa::path(post, path = "/osds", request_body = CreateOsd, responses((status = 202, body = Begun)))]
async fn create(
    State(cluster): State<Cluster>,
    caller: Identity,
    Json(CreateOsd { node, device, serial, wipe, log_device }): Json<CreateOsd>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    let fields =
        json!({"node": node, "device": device, "serial": serial, "wipe": wipe, "log_device": log_device});
    begun(cluster.act::<osd_disk::Create>(&caller, fields).await?.task)
}

/// The new disk of an OSD.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ReplaceOsd {
    /// Path of the new disk on the OSD's machine. Without it, the work ends when the old one may be taken out.
    device: Option<String>,
    /// Serial number that the new disk must have.
    serial: Option<String>,
    /// Whether to lose what is on the new disk.
    #[serde(default)]
    wipe: bool,
    /// Whether to give up a working OSD whose data has no other place.
    #[serde(default)]
    allow_degraded: bool,
    /// Path of a flash disk for its log and index, or `none`. By default, the one that has them now.
    log_device: Option<String>,
}

/// Replace the disk of an OSD
#[utoipa::path(post, path = "/osds/{osd}/replace", params(("osd" = i32, Path)), request_body = ReplaceOsd, responses((status = 202, body = Begun)))]
async fn replace(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(osd): Path<OsdId>,
    Json(ReplaceOsd { device, serial, wipe, allow_degraded, log_device }): Json<ReplaceOsd>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    // Both say nothing without a disk.
    let (serial, wipe) = (serial.filter(|_| device.is_some()), wipe && device.is_some());
    let fields = json!({"osd": osd, "device": device, "serial": serial, "wipe": wipe, "allow_degraded": allow_degraded, "log_device": log_device});
    begun(cluster.act::<osd_disk::Replace>(&caller, fields).await?.task)
}

/// The answer to an action that was not waited for.
pub fn begun(task: Option<u64>) -> Result<(StatusCode, Json<Begun>), Problem> {
    let task =
        task.ok_or_else(|| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "no task was begun".to_owned()))?;
    Ok((StatusCode::ACCEPTED, Json(Begun { task })))
}
