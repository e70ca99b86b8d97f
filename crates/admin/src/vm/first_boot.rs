//! Lets user data run once. cloud-init applies new keys and addresses only to what it takes for a new instance, and then
//! repeats everything else, too. So a guest that has booted gets its next instance without the user data.

use crate::error::invalid;
use crate::progress;
use cairn_backup::Definition;
use cairn_ha::{Incarnation, VmName};
use cairn_mon_api::hardware::{DiskKind, ImageId};
use cairn_mon_api::{Hardware, WholeVm};

/// [`Hardware::unbooted_at`] of disks that have booted. `None` stands for the incarnation of a VM that never started.
pub const BOOTED: Option<Incarnation> = Some(Incarnation(u64::MAX));

/// No other command gives a VM a read-only disk, unless it is a container.
fn seed_disk(hardware: &Hardware) -> Option<(u8, &ImageId)> {
    let seed =
        hardware.disk_slots().find(|(_, disk)| disk.kind == DiskKind::ReadOnly && !hardware.is_container);
    seed.map(|(slot, disk)| (slot, &disk.image))
}

/// The content of an image with user data.
pub fn seed(vm: &VmName, hardware: &Hardware, user_data: &[u8]) -> anyhow::Result<Vec<u8>> {
    if hardware.is_container {
        return Err(invalid("a container has no cloud-init, so it takes no user data"));
    }
    cairn_vm::cloud_init::disk(vm, hardware.uuid, user_data).map_err(invalid)
}

pub fn user_data(hardware: &Hardware) -> Option<&ImageId> {
    hardware
        .guest
        .init
        .as_ref()
        .and_then(|init| init.user_data.as_ref())
        .or(seed_disk(hardware).map(|(_, it)| it))
}

/// Takes over the disk of `--user-data`, because cloud-init reads only one.
pub fn adopt_seed_disk(hardware: &mut Hardware) {
    if hardware.guest.init.as_ref().is_some_and(|init| init.user_data.is_none())
        && let Some((slot, image)) = seed_disk(hardware).map(|(slot, image)| (slot, image.clone()))
    {
        hardware.remove_disk(slot);
        hardware.guest.init.get_or_insert_default().user_data = Some(image);
    }
}

/// Gives it user data that run at its next start, or none.
pub fn set_user_data(hardware: &mut Hardware, image: Option<ImageId>) {
    if image.is_some() || user_data(hardware).is_some() {
        hardware.guest.init.get_or_insert_default();
        adopt_seed_disk(hardware);
        let init = hardware.guest.init.get_or_insert_default();
        init.generation = init.generation.wrapping_add(image.is_some().into());
        (init.user_data, hardware.cloud_init.skips_user_data) = (image, false);
    }
}

/// Whether the guest has started since it got the user data of `hardware`, which is its current or its next one.
pub fn has_booted(whole: &WholeVm, hardware: &Hardware) -> bool {
    // A live migration also begins an incarnation.
    let is_pending = whole.current().unbooted_at != hardware.unbooted_at;
    !is_pending && hardware.unbooted_at.unwrap_or_default() != whole.vm.placement.incarnation
}

fn had_booted(saved: &Definition) -> bool {
    // Records of a retired level do not say.
    saved.level.is_retired() || saved.hardware.unbooted_at.is_some()
}

fn skip_user_data(hardware: &mut Hardware) {
    if user_data(hardware).is_some() && !hardware.cloud_init.skips_user_data {
        hardware.cloud_init.skips_user_data = true;
        progress::note(
            "the user data have run, and do not run again; `--user-data FILE` runs them at the next start",
        );
    }
}

/// Completes a change of a VM.
pub fn follow_change(whole: &WholeVm, after: &mut Hardware) {
    let before = &whole.hardware;
    let is_reverted = after.guest.init == whole.current().guest.init;
    if after.is_container || after.guest.init == before.guest.init || is_reverted {
        return;
    }
    let has_booted = has_booted(whole, before);
    after.cloud_init.is_in_service |= has_booted;
    if user_data(after).is_some() && user_data(after) != user_data(before) {
        after.unbooted_at = Some(whole.vm.placement.incarnation);
    } else if has_booted {
        skip_user_data(after);
    }
}

/// Completes the hardware with which a VM of this incarnation returns to a snapshot or a backup.
pub fn follow_return(saved: &Definition, hardware: &mut Hardware, incarnation: Incarnation) {
    hardware.unbooted_at = if had_booted(saved) { BOOTED } else { Some(incarnation) };
}

/// Completes the hardware of a copy with a new UUID. `runs_again`: its user data are meant for each new machine.
pub fn follow_copy(saved: &Definition, hardware: &mut Hardware, runs_again: bool) {
    (hardware.unbooted_at, hardware.cloud_init.is_in_service) = (None, false);
    if hardware.is_container || hardware.guest.init.is_none() && seed_disk(hardware).is_none() {
        return;
    }
    hardware.guest.init.get_or_insert_default();
    adopt_seed_disk(hardware);
    hardware.cloud_init.is_copy = true;
    if runs_again {
        hardware.cloud_init.skips_user_data = false;
    } else if had_booted(saved) {
        skip_user_data(hardware);
    }
}
