//! The first UEFI variables of a VM whose disks have a system already.

use crate::progress;
use anyhow::Context as _;
use cairn_client::Pool;
use cairn_client::image::Image;
use cairn_files::efi::{self, Loaders};
use cairn_vm::qemu::command::uefi_files;

/// Variables with an entry for each loader on the disks. `None` if the firmware's own will do, or nothing would.
pub async fn variables_for(disks: &[Image<Pool>], has_secure_boot: bool) -> anyhow::Result<Option<Vec<u8>>> {
    for disk in disks {
        match efi::loaders(disk).await {
            Some(Loaders::Default) => return Ok(None),
            Some(Loaders::Others(paths)) if !paths.is_empty() => {
                let [_, template] = uefi_files(has_secure_boot);
                let unreadable =
                    || format!("its boot entry needs {template} on this machine: apt install ovmf");
                let mut store = std::fs::read(template).with_context(unreadable)?;
                efi::add_boot_entries(&mut store, &paths).with_context(unreadable)?;
                progress::note(&format!("it boots {}", paths[0].replace(char::is_control, " ")));
                return Ok(Some(store));
            }
            _ => {}
        }
    }
    if !disks.is_empty() {
        progress::note(
            "no disk has a known UEFI loader: if the VM stops in the UEFI shell, start its loader there",
        );
    }
    Ok(None)
}
