//! The switch of the Ceph protocol.

use super::prelude::*;
use crate::completion;
use crate::document::ceph::CephStatus;
use cairn_mon_api::ceph::{CephCommand, Key};

/// Enable the Ceph protocol for Proxmox, libvirt, QEMU, `rbd` and Linux
///
/// Clones that were made without it then get the rest of the objects that they have written. Until then, Ceph's clients
/// refuse them. Nothing changes if that would not fit. If this is interrupted, run it again.
#[derive(clap::Args)]
pub struct Enable {}

impl Action for Enable {
    const COMMAND: &str = "ceph enable";
    const RIGHT: &str = SETTINGS;
    type Output = CephStatus;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        completion::check_room(admin).await?;
        admin.change(Request::Ceph(CephCommand::Enable(Key(cairn_net::random_bytes())))).await?;
        completion::complete_clones(admin).await.context(
            "the Ceph protocol is on, but its clients cannot open all clones yet; run `cairn ceph enable` again",
        )?;
        let text = "The Ceph protocol is on. Give a hypervisor its key with\n\n    \
                    cairn auth create NAME --kind hypervisor --pool POOL --ceph";
        done(text, CephStatus::read(admin.mon()).await?)
    }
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
