//! OSDs.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::machines::machines;
use crate::document::osds::{NO_STATISTICS, Osds};
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use cairn_mon_api::{NewDisk, Reply, Request, TaskCommand, Work};
use cairn_mon_client::CallError;
use cairn_types::{HostName, OsdId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::view("/osds"), routes!(osds))
        .add(Need::change("/osds"), routes!(create))
        .add(Need::change("/osds"), routes!(replace))
}

/// Show how full each OSD is
#[utoipa::path(get, path = "/osds", responses((status = 200, body = Osds)))]
async fn osds(State(cluster): State<Cluster>) -> Result<Json<Osds>, Problem> {
    let digest = cluster.mon.digest().await?;
    let digest =
        digest.ok_or_else(|| Problem::new(StatusCode::SERVICE_UNAVAILABLE, NO_STATISTICS.to_owned()))?;
    Ok(Json(Osds::new(&cluster.mon.osd_map().await?, &digest)))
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
    Json(CreateOsd { node, device, serial, wipe }): Json<CreateOsd>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    check_is_disk(&cluster, &node, &device).await?;
    let disk = NewDisk::Device { path: device, serial, wipe };
    let command = format!("cairn osd create --node {node}{}", disk.options());
    begin(&cluster, &caller, node, Work::CreateOsd { id: None, disk }, command).await
}

/// Refuses what is neither a disk of a machine nor a partition of one. The machine would overwrite any of its files.
async fn check_is_disk(cluster: &Cluster, node: &HostName, device: &str) -> Result<(), Problem> {
    let nodes = cluster.mon.node_reports().await?;
    let known = nodes.iter().find(|found| found.name == *node);
    if known.is_some_and(|node| node.report.is_none()) {
        let why = format!("{node} has not said lately which disks it has: try it again in a moment");
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, why));
    }
    let mut disks = known.iter().flat_map(|node| &node.report).flat_map(|report| &report.disks);
    let is_partition =
        |rest: &str| rest.strip_prefix('p').unwrap_or(rest).bytes().all(|byte| byte.is_ascii_digit());
    if disks.any(|disk| device.strip_prefix(&disk.path).is_some_and(is_partition)) {
        return Ok(());
    }
    let why = format!("{node} has no disk '{}': `cairn node disks` lists all", device.escape_debug());
    Err(Problem::new(StatusCode::NOT_FOUND, why))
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
}

/// Replace the disk of an OSD
#[utoipa::path(post, path = "/osds/{osd}/replace", params(("osd" = i32, Path)), request_body = ReplaceOsd, responses((status = 202, body = Begun)))]
async fn replace(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(osd): Path<OsdId>,
    Json(ReplaceOsd { device, serial, wipe }): Json<ReplaceOsd>,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    let machines = machines(&cluster.mon).await?;
    let node = machines.into_iter().find(|(machine, _)| machine.osds.contains(&osd));
    let node = node.and_then(|(machine, _)| machine.name.parse().ok());
    let missing =
        || Problem::new(StatusCode::NOT_FOUND, format!("there is no {osd}: `cairn osd tree` lists all"));
    let node = node.ok_or_else(missing)?;
    if let Some(device) = &device {
        check_is_disk(&cluster, &node, device).await?;
    }
    let disk = device.map(|path| NewDisk::Device { path, serial, wipe });
    let options = disk.as_ref().map(NewDisk::options).unwrap_or_default();
    let command = format!("cairn osd replace {}{options}", osd.0);
    begin(&cluster, &caller, node, Work::ReplaceOsd { osd, disk }, command).await
}

/// Gives a machine a task.
pub async fn begin(
    cluster: &Cluster,
    caller: &Identity,
    node: HostName,
    work: Work,
    command: String,
) -> Result<(StatusCode, Json<Begun>), Problem> {
    let asked_by = cluster.options.identity.name().clone();
    let create = TaskCommand::Create { node, work, asked_by, command: command.clone() };
    match cluster.change(caller, &command, Request::Task(create)).await? {
        Reply::Task { task } => Ok((StatusCode::ACCEPTED, Json(Begun { task: task.0 }))),
        other => Err(CallError::unexpected(&other).into()),
    }
}
