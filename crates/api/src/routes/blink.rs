//! Lights of disks.

use super::Routes;
use super::osds::{Begun, begun};
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use cairn_admin::actions::node;
use cairn_types::HostName;
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::change("/nodes/{name}"), routes!(blink))
}

/// A disk to find.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct FindDisk {
    /// Path of the disk, such as `/dev/sdb`.
    device: String,
    /// Serial number that the disk must have.
    serial: Option<String>,
    /// Time after which it ends, in seconds: 1 to 3600.
    #[serde(default = "two_minutes")]
    seconds: u32,
}

fn two_minutes() -> u32 {
    120
}

/// Blink a disk's locate LED
///
/// The step of the task says which LED it is.
#[utoipa::path(post, path = "/nodes/{name}/blink", params(("name" = String, Path)), request_body = FindDisk, responses((status = 202, body = Begun)))]
async fn blink(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(name): Path<HostName>,
    Json(FindDisk { device, serial, seconds }): Json<FindDisk>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    let fields = json!({"node": name, "device": device, "serial": serial, "for": format!("{seconds}s")});
    begun(Some(cluster.act::<node::Blink>(&caller, fields).await?.task))
}
