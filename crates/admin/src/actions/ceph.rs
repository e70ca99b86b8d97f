//! The switch of the Ceph protocol.

use super::prelude::*;
use super::upgrade::below;
use crate::document::ceph::CephStatus;
use cairn_mon_api::ceph::{CephCommand, Key};
use cairn_types::Level;

/// Enable the Ceph protocol for Proxmox, libvirt, QEMU, `rbd` and Linux
///
/// From then on the cluster refuses cairn's own clients of level 1, also older clusters that mirror to this one: they
/// would misread what librbd writes.
#[derive(clap::Args)]
pub struct Enable {}

impl Action for Enable {
    const COMMAND: &str = "ceph enable";
    const RIGHT: &str = SETTINGS;
    type Output = CephStatus;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let versions = crate::versions::read(&admin.session).await?.versions;
        let old = below(&versions, Level(2), |_| true);
        if versions.levels.cluster == Level::FIRST {
            bail!(
                "the Ceph protocol needs level 2, but the cluster has level 1: `cairn upgrade finish` raises it"
            );
        } else if versions.levels.clients == Level::FIRST && !old.is_empty() {
            bail!(
                "{} would misread what librbd writes: restart them with this cairn, or refuse them with \
                 `cairn upgrade require-clients --level 2`",
                old.join(", ")
            );
        }
        admin.change(Request::Ceph(CephCommand::Enable(Key(cairn_net::random_bytes())))).await?;
        let text = "The Ceph protocol is on, and cairn's own clients need level 2. Give a hypervisor its key with\n\n    \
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
