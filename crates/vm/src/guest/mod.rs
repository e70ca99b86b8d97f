//! The inside of a guest: what it is told when it starts, and what is known of it while it runs.
//!
//! | what | module |
//! |---|---|
//! | the guest agent: addresses, frozen file systems | `agent` |
//! | use of processors, memory, disks and network | `meter` |
//! | the socket at which the node agent asks for both | [`remote`], `service` |
//! | the disk for cloud-init | `seed` |
//! | the start of a container | `container` |

pub(crate) mod agent;
mod container;
pub(crate) mod meter;
pub mod remote;
pub(crate) mod seed;
pub(crate) mod service;

use crate::error::StartError;
use crate::qemu::command::INITRD;
use crate::run_dir::{RunDir, Start};
use cairn_client::Client;
use cairn_mon_api::Hardware;
use std::io::Write;

/// The disk for cloud-init, in the directory of the VM.
pub(crate) const SEED: &str = "seed";
/// QEMU's id of the device through which a guest reports its memory.
pub(crate) const BALLOON: &str = "balloon";

pub(crate) fn has_seed(hardware: &Hardware) -> bool {
    hardware.guest.init.is_some() && !hardware.is_container
}

/// Writes what the guest is told. It follows from the VM's definition, so a change, a clone or a rollback needs no
/// second step.
pub(crate) async fn prepare(client: &Client, start: &Start, run: &RunDir) -> Result<(), StartError> {
    if start.hardware.is_container {
        let path = run.file(INITRD);
        let file = std::fs::File::options().append(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(&container::archive(start)));
        return written.map_err(|source| StartError::File { path, source });
    }
    let Some(init) = &start.hardware.guest.init else { return Ok(()) };
    let path = run.file(SEED);
    let image = init.user_data.as_ref().filter(|_| !start.hardware.cloud_init.skips_user_data);
    if let Some(image) = image {
        crate::disks::copy(client, image, &path).await?;
    }
    let write = || {
        let user_data = match image {
            Some(_) => seed::user_data(std::fs::File::open(&path)?)?,
            None => b"#cloud-config\n{}\n".to_vec(),
        };
        std::fs::write(&path, seed::disk(start, init, &user_data)?)
    };
    write().map_err(|source| StartError::File { path, source })
}
