//! Changes of hardware. Each is one transaction, and every start uses its result: so a failover finds a change complete
//! or absent. Until the guest has it, the monitors also keep the hardware that it runs with.

use super::{images, misfit, refused, spec_of};
use crate::service::Refusal;
use crate::service::services::ServiceDraft;
use cairn_ha::{Command, Incarnation, Phase, Spec, Vm, VmName};
use cairn_mon_api::hardware::{Change, Disk, DiskKind};
use cairn_mon_api::{Hardware, MovedDisk, Running, VmMap};
use cairn_wire::ErrorCode;
use std::collections::BTreeSet;

fn find(map: &VmMap, name: &VmName) -> Result<(Vm, Hardware), Refusal> {
    let found = map.ha.vms.get(name).cloned().zip(map.hardware.get(name).cloned());
    found.ok_or_else(|| refused(cairn_ha::Refusal::NoVm { vm: name.clone() }))
}

fn find_newest(map: &VmMap, name: &VmName, incarnation: Incarnation) -> Result<(Vm, Hardware), Refusal> {
    let found = Some(find(map, name)?).filter(|(vm, _)| vm.placement.incarnation == incarnation);
    found.ok_or_else(|| refused(cairn_ha::Refusal::Over { vm: name.clone(), incarnation }))
}

pub(super) fn set(
    draft: &mut ServiceDraft<'_, VmMap>,
    name: &VmName,
    hardware: &Hardware,
    spec: &Spec,
) -> Result<(), Refusal> {
    let map = &mut *draft.next;
    let (Vm { placement, .. }, known) = find(map, name)?;
    if hardware.hold.is_some() && !matches!(placement.phase, Phase::Stopped | Phase::Error) {
        return Err(refused(cairn_ha::Refusal::NotStopped { vm: name.clone(), phase: placement.phase }));
    }
    let set = Command::Set { vm: name.clone(), spec: spec_of(hardware, spec)? };
    map.ha.run(&set, &BTreeSet::new(), draft.now).map_err(refused)?;
    map.hardware.insert(name.clone(), images::with_ids_of(&known, hardware));
    let hardware = map.running.get(name).map_or_else(|| known.settled(), |it| it.hardware.clone());
    keep(
        map,
        name,
        Running { incarnation: placement.incarnation, hardware, note: None, moved_percent: None },
    );
    Ok(())
}

fn keep(map: &mut VmMap, name: &VmName, running: Running) {
    if map.hardware.get(name).is_none_or(|next| running.hardware.changes_to(next).is_empty()) {
        map.running.remove(name)
    } else {
        map.running.insert(name.clone(), running)
    };
}

pub(super) fn report(map: &mut VmMap, name: &VmName, mut running: Running) -> Result<(), Refusal> {
    let (_, next) = find_newest(map, name, running.incarnation)?;
    running.hardware.check().map_err(misfit)?;
    running.hardware.take_names_of(&next);
    if next.cpu_extras != running.hardware.cpu_extras {
        map.hardware
            .insert(name.clone(), Hardware { cpu_extras: running.hardware.cpu_extras.clone(), ..next });
    }
    keep(map, name, running);
    Ok(())
}

pub(super) fn finish_move(draft: &mut ServiceDraft<'_, VmMap>, moved: &MovedDisk) -> Result<(), Refusal> {
    let MovedDisk { vm: name, incarnation, from, to } = moved;
    let (vm, mut next) = find_newest(draft.next, name, *incarnation)?;
    let running = draft.next.running.get(name).map_or(&next, |running| &running.hardware);
    // The answer was lost.
    if running.settled().images().any(|image| image.is_same(to)) {
        return Ok(());
    }
    // Nothing copies the other images while a guest runs, so their moves are not announced.
    let is_disk = next.disks.iter().any(|disk| disk.kind == DiskKind::Disk && disk.image.is_same(from));
    if !is_disk && next.hold.is_none() && next.settled().images().any(|image| image.is_same(from)) {
        let phase = vm.placement.phase;
        if !matches!(phase, Phase::Stopped | Phase::Error) {
            return Err(refused(cairn_ha::Refusal::NotStopped { vm: name.clone(), phase }));
        }
        next.images_mut().filter(|image| image.is_same(from)).for_each(|image| image.clone_from(to));
        return set(draft, name, &next, &vm.spec);
    }
    let target = |disk: &Disk| disk.moves_to.clone().filter(|it| it.is_same(to) && disk.image.is_same(from));
    let Some((slot, to)) = next.disk_slots().find_map(|(slot, disk)| Some((slot, target(disk)?))) else {
        let why = format!("the move of a disk of VM {name} was cancelled");
        return Err(Refusal::OfService { code: ErrorCode::STALE, why });
    };
    next.apply(&Change::MoveDisk(slot, to.clone()));
    set(draft, name, &next, &vm.spec)?;
    if let Some(mut running) = draft.next.running.get(name).cloned() {
        running
            .hardware
            .images_mut()
            .filter(|image| image.is_same(from))
            .for_each(|image| image.clone_from(&to));
        keep(draft.next, name, running);
    }
    Ok(())
}

/// Has the hardware follow an accepted command.
pub(super) fn follow(map: &mut VmMap, command: &Command) {
    match command {
        Command::Remove { vm } => drop(map.hardware.remove(vm)),
        Command::Rename((from, to)) => {
            if let Some(hardware) = map.hardware.get(from).cloned() {
                map.hardware.remove(from);
                map.hardware.insert(to.clone(), hardware);
            }
        }
        // A guest that migrates takes its hardware along.
        Command::Register { vm, incarnation, .. } => {
            if let Some(running) = map.running.get_mut(vm) {
                running.incarnation = *incarnation;
            }
        }
        _ => {}
    }
}

/// Forgets the hardware of guests that have ended.
pub(super) fn prune(map: &mut VmMap) {
    for (name, running) in &map.running.clone() {
        let runs = |vm: &Vm| !vm.placement.is_gone && vm.placement.incarnation == running.incarnation;
        if !map.ha.vms.get(name).is_some_and(runs) {
            map.running.remove(name);
        }
    }
}

/// A guest migrates with the hardware that it has, and may restart at any time with the next one. So it needs both.
pub(super) fn set_needs(vm: &mut Vm, next: &Hardware, running: Option<&Running>) {
    let running = running.filter(|_| matches!(vm.placement.phase, Phase::Started | Phase::Migrate));
    vm.spec.needs = next.needs();
    vm.spec.ports = next.host_ports();
    vm.spec.startup = next.startup;
    vm.spec.cpu = running.map_or(next, |it| &it.hardware).cpu_use();
    if let Some(Running { hardware, .. }) = running {
        vm.spec.memory_mib = vm.spec.memory_mib.max(hardware.total_memory_mib());
        vm.spec.bridges.extend(hardware.bridges());
        vm.spec.needs.extend(hardware.needs());
        vm.spec.ports.extend(hardware.host_ports());
    }
}
