//! Renames a VM.

use super::lifecycle::{Placed, ask, placed};
use crate::actions::prelude::*;
use crate::name::ImageName;
use crate::vm::owner::{NOBODY, is_named_after, owner, set_owner};
use cairn_client::image;
use cairn_ha::{Command, VmName};

/// Rename a VM that is stopped
///
/// Its rules and the roles on it follow. Its images keep their names, and so do its earlier backups.
#[derive(clap::Args)]
pub struct Rename {
    /// Name of the VM
    name: VmName,
    /// Its new name
    new_name: VmName,
}

impl Action for Rename {
    const COMMAND: &str = "vm rename";
    const RIGHT: &str = VMS;
    type Output = Placed;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let new = &self.new_name;
        admin.require(VMS, Some(&new.to_string()))?;
        let (hardware, map) = (admin.mon().vm(name).await?.hardware, admin.mon().osd_map().await?);
        // Only their names say which images an older release has made for it.
        for reference in hardware.images() {
            if let Ok(pool) = admin.pool(&ImageName::of(reference, &map).pool).await
                && let Ok(id) = image::id_of(&pool, &reference.name).await
                && reference.id.as_ref().is_none_or(|known| *known == id)
                && owner(&pool, &id).await?.is_none()
            {
                if is_named_after(&reference.name, name) {
                    set_owner(&pool, &id, hardware.uuid).await?;
                } else if is_named_after(&reference.name, new) {
                    set_owner(&pool, &id, NOBODY).await?;
                }
            }
        }
        ask(admin, Command::Rename((name.clone(), new.clone()))).await?;
        done(format!("VM {name} is now {new}."), placed(new, &admin.mon().vm(new).await?.vm))
    }
}
