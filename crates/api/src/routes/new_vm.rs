//! Creation of VMs with their images.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::vms::Vm;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use cairn_admin::vm::actions::create;
use cairn_ha::VmName;
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::change("/vms"), routes!(create))
}

/// A new VM. Its images have its name. Sizes are in bytes.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateVm {
    /// Name of the VM.
    #[schema(value_type = String)]
    name: VmName,
    /// Pool for its images.
    pool: String,
    /// Size of its disk.
    disk: Option<u64>,
    /// A snapshot, such as `vms/debian@12`, of which the disk is a clone.
    from: Option<String>,
    /// An image with a CD to install from, such as `vms/debian.iso`.
    iso: Option<String>,
    /// Memory of the guest.
    memory: u64,
    /// Number of processors.
    cpus: u16,
    /// Whether to use UEFI instead of a BIOS.
    #[serde(default)]
    uefi: bool,
}

/// Create a VM and start it
#[utoipa::path(post, path = "/vms", request_body = CreateVm, responses((status = 202, body = Vm)))]
async fn create(
    State(cluster): State<Cluster>,
    caller: Identity,
    Json(asked): Json<CreateVm>,
) -> Result<(StatusCode, Json<Vm>), Problem> {
    let CreateVm { name, pool, disk, from, iso, memory, cpus, uefi } = asked;
    let fields = json!({
        "name": name, "pool": pool, "from": from, "iso": iso, "cpus": cpus, "uefi": uefi,
        "disk": disk.map(|bytes| format!("{bytes}B")), "memory": format!("{memory}B"),
    });
    cluster.act::<create::Create>(&caller, fields).await?;
    super::vms::accepted(&cluster, &name).await
}
