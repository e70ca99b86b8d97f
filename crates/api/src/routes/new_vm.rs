//! Creation of VMs with their images.

use super::Routes;
use crate::cluster::Cluster;
use crate::document::vms::Vm;
use crate::rights::{Need, require};
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use cairn_client::Pool;
use cairn_client::image::{self, CreateOptions, Image, LockPolicy, OpenMode};
use cairn_ha::{Command, Spec, VmName};
use cairn_mon_api::hardware::{Disk, DiskKind, Firmware, ImageId, Link, Mac, Net, UEFI_VARIABLES_LEN};
use cairn_mon_api::rights::Right;
use cairn_mon_api::{Hardware, Request, VmCommand};
use cairn_mon_client::CallError;
use cairn_types::ShellWord;
use serde::Deserialize;
use std::fmt::Write;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::change("/vms"), routes!(create))
}

/// Size of a disk that is not a clone.
const DISK_LEN: u64 = 20 << 30;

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

impl CreateVm {
    /// The command that does the same.
    fn command(&self) -> String {
        let CreateVm { name, pool, disk, from, iso, memory, cpus, uefi } = self;
        let mut command = format!("cairn vm create {name} --memory {memory} --cpus {cpus}");
        // Writing to a `String` cannot fail.
        let _ = disk.map(|disk| write!(command, " --disk {disk}"));
        for (option, value) in [("from", from), ("iso", iso)] {
            let _ = value.as_ref().map(|value| write!(command, " --{option} {}", ShellWord(value)));
        }
        if pool != "vms" {
            let _ = write!(command, " --pool {}", ShellWord(pool));
        }
        command + if *uefi { " --uefi" } else { "" }
    }
}

/// Create a VM and start it
#[utoipa::path(post, path = "/vms", request_body = CreateVm, responses((status = 202, body = Vm)))]
async fn create(
    State(cluster): State<Cluster>,
    caller: Identity,
    Json(asked): Json<CreateVm>,
) -> Result<(StatusCode, Json<Vm>), Problem> {
    // A VM shows its user what is on these images, as a download does.
    let from = asked.from.as_deref().map(|from| from.split_once('@').unwrap_or((from, "")).0);
    let mut pools = vec![asked.pool.as_str()];
    for image in from.into_iter().chain(asked.iso.as_deref()) {
        pools.push(name_of(image)?.0);
    }
    for pool in pools {
        let path = format!("/pools/{pool}").parse().map_err(invalid)?;
        require(&caller, Right::Change, &path)?;
    }
    let (name, command, there) = (asked.name.clone(), asked.command(), cluster.clone());
    cluster.work(&caller, Some(command), async move { make(&there, asked).await }).await?;
    Ok((StatusCode::ACCEPTED, Json(Vm::new(&name, &cluster.mon.vm(&name).await?.vm))))
}

fn invalid(why: impl ToString) -> Problem {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, why.to_string())
}

/// Pool and name of an image.
fn name_of(image: &str) -> Result<(&str, &str), Problem> {
    let name = image.split_once('/').filter(|(pool, name)| !pool.is_empty() && !name.contains('/'));
    name.ok_or_else(|| {
        invalid(format!("invalid image '{}': must be such as vms/disk1", image.escape_debug()))
    })
}

async fn make(cluster: &Cluster, asked: CreateVm) -> Result<(), Problem> {
    if cluster.mon.nodes().await?.nodes.is_empty() {
        let why = "VMs need a cluster of several machines: `cairn node init` creates one".to_owned();
        return Err(Problem::new(StatusCode::CONFLICT, why));
    }
    let [uuid, more, mac] = std::array::from_fn(|_| cairn_net::random_u64());
    let mut hardware = Hardware {
        cpus: asked.cpus,
        memory_mib: asked.memory >> 20,
        nets: vec![Net { mac: Mac::from_random(mac), link: Link::User { forwards: Vec::new() } }],
        ..Hardware::new(u128::from(uuid) << 64 | u128::from(more))
    };
    hardware.check().map_err(invalid)?;
    let pool = cluster.pool(&asked.pool).await?;
    let mut made = Vec::new();
    let vm = asked.name.clone();
    let created = match add_images(cluster, &pool, asked, &mut hardware, &mut made).await {
        Ok(()) => {
            let create =
                VmCommand::Create { vm: vm.clone(), hardware: Box::new(hardware), spec: Spec::default() };
            cluster.mon.change(Request::Vm(create)).await.map_err(|error| {
                // Without an answer, the VM may exist, and these are its disks.
                if !matches!(error, CallError::Refused { .. }) {
                    made.clear();
                }
                Problem::from(error)
            })
        }
        Err(problem) => Err(problem),
    };
    if let Err(problem) = created {
        for name in made {
            if let Err(error) = image::remove(&pool, &name, |_, _| {}).await {
                tracing::warn!(name, %error, "cannot remove an image of a VM that was not created");
            }
        }
        return Err(problem);
    }
    cluster.mon.change(Request::Vm(VmCommand::Ha(Command::Start { vm }))).await?;
    Ok(())
}

/// Creates the images. `made` has those that are to be removed if the VM is not created.
async fn add_images(
    cluster: &Cluster,
    pool: &Pool,
    asked: CreateVm,
    hardware: &mut Hardware,
    made: &mut Vec<String>,
) -> Result<(), Problem> {
    let name = asked.name.to_string();
    let mut id = |name: &str| {
        made.push(name.to_owned());
        ImageId { pool: pool.id(), name: name.to_owned(), id: None }
    };
    match asked.from.as_deref() {
        None => {
            let size = asked.disk.unwrap_or(DISK_LEN);
            image::create(pool, &name, CreateOptions::of_size(size)).await?;
        }
        Some(from) => {
            let (parent, snapshot) = from.split_once('@').ok_or_else(|| {
                invalid("a disk is made from a snapshot, such as vms/debian@12: `cairn image snap create` makes one")
            })?;
            let (parent_pool, parent) = name_of(parent)?;
            image::clone(&cluster.pool(parent_pool).await?, parent, snapshot, pool, &name).await?;
        }
    }
    hardware.disks.push(Disk { image: id(&name), kind: DiskKind::Disk });
    if asked.from.is_some()
        && let Some(size) = asked.disk
    {
        let clone = Image::open(pool, &name, OpenMode::ReadWrite(LockPolicy::Keep)).await?;
        let resized = clone.resize(size, false).await;
        clone.close().await?;
        resized?;
    }
    if let Some(iso) = &asked.iso {
        let (iso_pool, iso) = name_of(iso)?;
        let iso_pool = cluster.pool(iso_pool).await?;
        image::info(&iso_pool, iso).await?;
        let image = ImageId { pool: iso_pool.id(), name: iso.to_owned(), id: None };
        hardware.disks.push(Disk { image, kind: DiskKind::Cdrom });
    }
    if asked.uefi {
        let name = format!("{name}.uefi");
        image::create(pool, &name, CreateOptions::of_size(UEFI_VARIABLES_LEN)).await?;
        hardware.firmware = Firmware::Uefi { variables: id(&name) };
    }
    Ok(())
}
