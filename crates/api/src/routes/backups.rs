//! Backups of VMs. Unlike a command, the server must bound the threads that wait for a target.

use super::Routes;
use crate::Problem;
use crate::cluster::Cluster;
use crate::document::backups::Backups;
use crate::rights::Need;
use axum::Json;
use axum::extract::{Path, State};
use cairn_admin::vm::targets::{self, Selection};
use cairn_ha::VmName;
use cairn_mon_api::vm_schedules::{BackupTarget, TARGETS_MAX};
use futures_util::future::join_all;
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::Semaphore;
use utoipa_axum::routes;

/// Longest wait for the listing of a target.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// Threads that read each target. A NAS that hangs keeps them for as long as it does.
static READERS: [Semaphore; TARGETS_MAX] = [const { Semaphore::const_new(2) }; TARGETS_MAX];

pub fn add(routes: Routes) -> Routes {
    routes
        .add(Need::view("/vms/{name}"), routes!(backups_of_vm))
        .add(Need::view("/vms"), routes!(all_backups))
}

/// Selects a VM.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
struct One {
    /// Name of the VM.
    #[param(value_type = String)]
    name: VmName,
}

type Answer<T> = Result<Json<T>, Problem>;

/// List the backups of a VM, and the targets
#[utoipa::path(get, path = "/vms/{name}/backups", params(One), responses((status = 200, body = Backups)))]
async fn backups_of_vm(State(cluster): State<Cluster>, Path(One { name }): Path<One>) -> Answer<Backups> {
    let uuid = Some(cluster.mon.vm(&name).await?.hardware.uuid);
    list(&cluster, Selection { uuid, ..Selection::default() }).await
}

/// List all backups, also those of VMs that were removed, and the targets
#[utoipa::path(get, path = "/backups", responses((status = 200, body = Backups)))]
async fn all_backups(State(cluster): State<Cluster>) -> Answer<Backups> {
    list(&cluster, Selection::default()).await
}

async fn list(cluster: &Cluster, selection: Selection) -> Answer<Backups> {
    let (targets, mut reads) = (targets::all(&cluster.mon).await?, Vec::new());
    for ((name, target), readers) in targets.iter().zip(&READERS) {
        reads.push(read(name.clone(), target.clone(), selection.clone(), readers));
    }
    Ok(Json(Backups::from_iter(join_all(reads).await).with_names(&cluster.mon.vm_outlines().await?)))
}

async fn read(
    name: String,
    target: BackupTarget,
    selection: Selection,
    readers: &'static Semaphore,
) -> Backups {
    let why = format!("it was not read within {} s: check its server", LIST_TIMEOUT.as_secs());
    let silent = Backups::unreadable(&name, &target.path, why);
    let read = async {
        let place = readers.acquire().await.ok()?;
        tokio::task::spawn_blocking(move || (Backups::of(&name, &target, Some(&selection)), place).0)
            .await
            .ok()
    };
    tokio::time::timeout(LIST_TIMEOUT, read).await.ok().flatten().unwrap_or(silent)
}
