//! References to images, and those that dangle. The monitors cannot read pools: commands and the active mgr tell them.

use super::misfit;
use crate::service::health::{add, count_of};
use crate::service::{ClusterState, Refusal};
use cairn_ha::{Machines, NoPlace, VmName};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::{Dangling, Hardware, ImageCheck, NamedImage, VmMap, WhatIf};
use cairn_types::{Health, HealthCode, HostName, Severity};

pub(super) fn all(map: &VmMap) -> impl Iterator<Item = (&VmName, &ImageId)> {
    map.hardware.iter().flat_map(|(vm, next)| {
        // A disk that waits to be unplugged is still in use.
        let running = map.running.get(vm).into_iter().flat_map(|running| running.hardware.images());
        let leaving = running.filter(|image| !next.images().any(|it| it.is_same(image)));
        next.images().chain(leaving).map(move |image| (vm, image))
    })
}

/// Returns `new` with the ids that `known` has. An older command writes hardware back without them.
pub(super) fn with_ids_of(known: &Hardware, new: &Hardware) -> Hardware {
    let mut new = new.clone();
    for image in new.images_mut().filter(|image| image.id.is_none()) {
        let same = known.images().find(|known| known.pool == image.pool && known.name == image.name);
        image.id = same.and_then(|known| known.id.clone());
    }
    new
}

/// The reference that an image has after the request.
pub(in crate::service) fn reference(named: &NamedImage) -> ImageId {
    let name = named.to.as_ref().unwrap_or(&named.from).clone();
    ImageId { pool: named.pool, name, id: Some(named.id.clone()) }
}

pub(in crate::service) fn check_named(named: &NamedImage) -> Result<(), Refusal> {
    reference(named).check().map_err(misfit)
}

pub(in crate::service) fn name(map: &mut VmMap, named: &NamedImage) {
    let is_it = |image: &ImageId| {
        image.pool == named.pool && image.id.as_ref().map_or(image.name == named.from, |id| *id == named.id)
    };
    let new = reference(named);
    let users: Vec<VmName> = all(map).filter(|(_, image)| is_it(image)).map(|(vm, _)| vm.clone()).collect();
    for vm in &users {
        let running = map.running.get_mut(vm).map(|running| &mut running.hardware);
        let images = map.hardware.get_mut(vm).into_iter().chain(running).flat_map(Hardware::images_mut);
        images.filter(|image| is_it(image)).for_each(|image| image.clone_from(&new));
    }
    let Dangling { images, orphans } = &mut map.dangling;
    let is_orphan = orphans.iter().any(is_it);
    images.retain(|image| !is_it(image));
    orphans.retain(|image| !is_it(image));
    if named.to.is_some() {
        orphans.extend(is_orphan.then_some(new));
    } else if !users.is_empty() && images.len() < Dangling::ENTRIES_MAX {
        images.insert(new);
    }
}

pub(super) fn checked(map: &mut VmMap, ImageCheck { pool, found }: &ImageCheck) -> Result<(), Refusal> {
    let Dangling { images, orphans } = &mut map.dangling;
    for (known, found) in [(images, &found.images), (orphans, &found.orphans)] {
        known.retain(|image| image.pool != *pool);
        let room = Dangling::ENTRIES_MAX.saturating_sub(known.len());
        for image in found.iter().take(room).filter(|image| image.pool == *pool) {
            image.check().map_err(misfit)?;
            known.insert(image.clone());
        }
    }
    Ok(())
}

/// Forgets missing images that no VM names any more.
pub(super) fn prune(map: &mut VmMap) {
    let missing = &map.dangling.images;
    if !missing.is_empty() {
        map.dangling.images =
            all(map).map(|(_, image)| image).filter(|image| missing.contains(image)).cloned().collect();
    }
}

fn is_missing(state: &ClusterState, image: &ImageId) -> bool {
    let Dangling { images, orphans } = &state.services.vms.dangling;
    !state.osd_map().pools.contains_key(&image.pool) || images.contains(image) || orphans.contains(image)
}

/// Fails if a VM lacks an image, so that it can start on no machine.
pub fn check_present(state: &ClusterState, vm: &VmName) -> Result<(), NoPlace> {
    let mut images = state.services.vms.hardware.get(vm).into_iter().flat_map(Hardware::images);
    match images.find(|image| is_missing(state, image)) {
        None => Ok(()),
        Some(image) => Err(NoPlace::Image((image.pool, image.name.clone()))),
    }
}

/// Returns where the VMs of a machine or a room would start if it were lost now.
pub fn whatif(state: &ClusterState, machines: &Machines, lost: &HostName) -> WhatIf {
    let plan = cairn_ha::placement::whatif(&state.services.vms.ha, machines, lost);
    plan.into_iter().map(|(vm, place)| (vm.clone(), check_present(state, &vm).and(place))).collect()
}

pub(super) fn health(state: &ClusterState, health: &mut Health) {
    let (vms, map) = (&state.services.vms, state.osd_map());
    let path = |image: &ImageId| match map.pools.get(&image.pool) {
        Some(pool) => format!("{}/{}", pool.name, image.name),
        None => format!("{} of the removed pool {}", image.name, image.pool),
    };
    let orphans = &vms.dangling.orphans;
    let lacking = all(vms).filter(|(_, image)| is_missing(state, image) && !orphans.contains(image));
    let mut detail: Vec<String> =
        lacking.map(|(vm, image)| format!("VM {vm} lacks its image {}", path(image))).collect();
    detail.extend(orphans.iter().map(|clone| format!("clone {} has lost its parent", path(clone))));
    let scheduled =
        state.services.schedules.schedules.keys().filter(|image| map.pool_by_name(&image.pool).is_none());
    detail.extend(scheduled.map(|image| format!("{image} has a schedule, but its pool does not exist")));
    let summary = match &detail[..] {
        [one] => one.clone(),
        several => format!("{} are missing", count_of(several.len() as u64, "image")),
    };
    let step = "restore the image from the trash, take it out of the VM with `cairn vm set`, or remove what refers to it";
    add(health, HealthCode::ImageMissing, Severity::Warning, summary, detail, step);
}
