//! VMs.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::vms::{LeaveHow, RestartWhen, Vm};
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use cairn_admin::vm::actions::{lifecycle, settings};
use cairn_ha::VmName;
use cairn_types::HostName;
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::change("/vms/{name}"), routes!(start))
        .add(Need::change("/vms/{name}"), routes!(shutdown))
        .add(Need::change("/vms/{name}"), routes!(stop))
        .add(Need::change("/vms/{name}"), routes!(migrate))
        .add(Need::change("/vms/{name}"), routes!(set, remove))
}

/// Selects a VM.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
struct One {
    /// Name of the VM.
    #[param(value_type = String)]
    name: VmName,
}

/// What is known of a VM after a change. It is not finished yet.
type Accepted = Result<(StatusCode, Json<Vm>), Problem>;

/// Start a VM, and keep it running
#[utoipa::path(post, path = "/vms/{name}/start", params(One), responses((status = 202, body = Vm)))]
async fn start(State(cluster): State<Cluster>, caller: Identity, Path(One { name }): Path<One>) -> Accepted {
    cluster.act::<lifecycle::Start>(&caller, json!({"name": name})).await?;
    accepted(&cluster, &name).await
}

/// Shut down a VM gracefully; if it has not done so after 2 min, it keeps running
#[utoipa::path(post, path = "/vms/{name}/shutdown", params(One), responses((status = 202, body = Vm)))]
async fn shutdown(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(One { name }): Path<One>,
) -> Accepted {
    cluster.act::<lifecycle::Shutdown>(&caller, json!({"name": name})).await?;
    accepted(&cluster, &name).await
}

/// Power off a VM at once, without a guest shutdown
#[utoipa::path(post, path = "/vms/{name}/stop", params(One), responses((status = 202, body = Vm)))]
async fn stop(State(cluster): State<Cluster>, caller: Identity, Path(One { name }): Path<One>) -> Accepted {
    cluster.act::<lifecycle::Stop>(&caller, json!({"name": name})).await?;
    accepted(&cluster, &name).await
}

/// Where a VM is to move.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Move {
    /// The machine. Without it, the one that the VM would get if it were started now.
    #[schema(value_type = Option<String>)]
    to: Option<HostName>,
}

/// Live-migrate a running VM to another machine
#[utoipa::path(post, path = "/vms/{name}/migrate", params(One), request_body = Move, responses((status = 202, body = Vm)))]
async fn migrate(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(One { name }): Path<One>,
    Json(Move { to }): Json<Move>,
) -> Accepted {
    cluster.act::<lifecycle::Migrate>(&caller, json!({"name": name, "to": to})).await?;
    accepted(&cluster, &name).await
}

/// Settings of a VM. Those that are missing stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SetVm {
    /// Whether it is started again after a failure.
    restart: Option<RestartWhen>,
    /// What happens when its machine goes into maintenance.
    maintenance: Option<LeaveHow>,
}

/// Change the settings of a VM
#[utoipa::path(patch, path = "/vms/{name}", params(One), request_body = SetVm, responses((status = 200, body = Vm)))]
async fn set(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(One { name }): Path<One>,
    Json(SetVm { restart, maintenance }): Json<SetVm>,
) -> Result<Json<Vm>, Problem> {
    cluster
        .act::<settings::Set>(&caller, json!({"name": name, "restart": restart, "maintenance": maintenance}))
        .await?;
    Ok(accepted(&cluster, &name).await?.1)
}

/// Remove a VM that is stopped; its images stay
#[utoipa::path(delete, path = "/vms/{name}", params(One), responses((status = 204)))]
async fn remove(
    State(cluster): State<Cluster>,
    caller: Identity,
    Path(One { name }): Path<One>,
) -> Result<StatusCode, Problem> {
    let fields = json!({"name": name});
    cluster.act::<lifecycle::Remove>(&caller, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn accepted(cluster: &Cluster, name: &VmName) -> Accepted {
    Ok((StatusCode::ACCEPTED, Json(Vm::new(name, &cluster.mon.vm(name).await?.vm))))
}
