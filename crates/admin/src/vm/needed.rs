//! Keeps commands for images and pools from breaking the snapshots of VMs.

use super::snapshots;
use crate::Admin;
use crate::dependants::{NAMED_MAX, if_allowed};
use anyhow::bail;
use cairn_ha::VmName;

/// Fails if the snapshot of a VM would lose a part. Any VM may once have had an image, but only the pools of its `users`
/// are waited for. `what` gets the name of the snapshot, and is as for [`crate::dependants::refuse`].
pub(crate) async fn spare_vm_snapshots(
    admin: &Admin,
    users: &[VmName],
    is_hit: impl Fn(&snapshots::Snapshot) -> bool,
    what: impl Fn(&str) -> String,
) -> anyhow::Result<()> {
    // A hypervisor's key may not read VMs.
    let vms = if_allowed(admin.mon().vm_outlines().await)?.unwrap_or_default();
    let client = admin.client().await?;
    let lists = vms.iter().map(async |vm| {
        let hardware = if users.contains(&vm.name) {
            admin.mon().vm(&vm.name).await?.hardware
        } else {
            cairn_mon_api::Hardware::new(vm.uuid)
        };
        anyhow::Ok((&vm.name, snapshots::with_uuid(client, &hardware).await?))
    });
    let lists = futures_util::future::try_join_all(lists).await?;
    let all = lists.iter().flat_map(|(vm, all)| all.iter().map(move |snapshot| (vm, snapshot)));
    let mut hit = all.filter(|(_, it)| is_hit(it)).map(|(vm, it)| (vm, &it.record.name));
    let Some((vm, snap)) = hit.next() else { return Ok(()) };
    let mut others: Vec<String> = hit.map(|(vm, snap)| format!("{snap} of VM {vm}")).collect();
    let verb = if others.len() == 1 { "does" } else { "do" };
    if others.len() > NAMED_MAX {
        let more = others.split_off(NAMED_MAX).len();
        others.push(format!("and {more} more"));
    }
    let others = if others.is_empty() { String::new() } else { format!(", as {verb} {}", others.join(", ")) };
    let (what, word) = (what(snap), cairn_types::ShellWord(snap));
    bail!(
        "cannot {what}: snapshot {snap} of VM {vm} needs it{others}; use `cairn vm snap rm {vm} {word}`, or add --force"
    )
}
