//! The switch of the Ceph protocol.

use super::prelude::*;
use crate::document::ceph::CephStatus;
use cairn_client::{ObjectIo, image};
use cairn_mon_api::ceph::{CephCommand, Key};

/// Longest wait for one request. Many copies of 4 MiB run at once, maybe on busy hard disks.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// Enable the Ceph protocol for Proxmox, libvirt, QEMU, `rbd` and Linux
///
/// Clones that were made without it then get the rest of the objects that they have written. Until then, Ceph's clients
/// refuse them. If this is interrupted, run it again.
#[derive(clap::Args)]
pub struct Enable {}

impl Action for Enable {
    const COMMAND: &str = "ceph enable";
    const RIGHT: &str = SETTINGS;
    type Output = CephStatus;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.change(Request::Ceph(CephCommand::Enable(Key(cairn_net::random_bytes())))).await?;
        complete_clones(admin).await.context(
            "the Ceph protocol is on, but its clients cannot open all clones yet; run `cairn ceph enable` again",
        )?;
        let text = "The Ceph protocol is on. Give a hypervisor its key with\n\n    \
                    cairn auth create NAME --kind hypervisor --pool POOL --ceph";
        done(text, CephStatus::read(admin.mon()).await?)
    }
}

async fn complete_clones(admin: &Admin) -> anyhow::Result<()> {
    let map = admin.mon().osd_map().await?;
    let mut failed = Vec::new();
    for (id, pool) in &map.pools {
        let io = admin.client().await?.pool_with_id(*id).await?.with_timeout(COPY_TIMEOUT);
        // OSDs must refuse new gaps from now on.
        io.catch_up(map.epoch).await?;
        for io in image::namespaces(&io).await.with_context(|| format!("cannot list pool {}", pool.name))? {
            let told = |name: &str| tracing::info!(pool = pool.name, name, "completing a clone");
            for (name, error) in image::complete_clones(&io, told).await? {
                failed.push(format!("{}/{name}: {error}", pool.name));
            }
        }
    }
    if failed.is_empty() { Ok(()) } else { bail!("{}", failed.join("; ")) }
}

/// Disable the Ceph protocol; the I/O of its clients blocks until it is enabled again
#[derive(clap::Args)]
pub struct Disable {}

impl Action for Disable {
    const COMMAND: &str = "ceph disable";
    const RIGHT: &str = SETTINGS;
    type Output = CephStatus;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        if CephStatus::read(admin.mon()).await?.enabled {
            admin.change(Request::Ceph(CephCommand::Disable)).await?;
        }
        let text = "The Ceph protocol is off. Its clients keep their keys, and their I/O waits for `cairn ceph enable`.";
        done(text, CephStatus::read(admin.mon()).await?)
    }
}
