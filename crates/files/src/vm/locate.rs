//! Finds the data that a definition names, without leaving its directory or archive.

use super::values::base_name;
use super::vma::Device;
use super::{Definition, DiskKind, DiskSource, Syntax};
use crate::format::ends_with;
use crate::unpack::Place;
use anyhow::ensure;

/// The name in a path that has no directory.
pub fn plain_name(path: &str) -> Option<&str> {
    let name = path.trim_start_matches("./").trim_start_matches(".\\");
    (name == base_name(name) && !matches!(name, "" | "." | "..")).then_some(name)
}

/// Also for Windows, and for VMware's `[datastore] vm/disk.vmdk`.
fn is_absolute(path: &str) -> bool {
    path.starts_with(['/', '\\', '[']) || matches!(path.get(1..3), Some(":\\" | ":/"))
}

pub fn in_directory(vm: &mut Definition, syntax: Syntax, place: &Place) {
    let exists = |name: &str| plain_name(name).is_some() && place.open_beside(name).is_ok();
    let find = |source: &DiskSource| match source {
        DiskSource::File { name, is_raw } => {
            let moved = (syntax != Syntax::Ovf && is_absolute(name)).then(|| base_name(name));
            plain_name(name).or(moved).filter(|name| exists(name)).map(|name| (name.to_owned(), *is_raw))
        }
        DiskSource::Volume { name, .. } => {
            let name = ["", ".raw", ".qcow2"]
                .into_iter()
                .map(|end| format!("{name}{end}"))
                .find(|name| exists(name))?;
            let is_raw = !ends_with(&name, &["qcow2", "vmdk"]);
            Some((name, is_raw))
        }
        _ => None,
    };
    let found: Vec<_> = vm.disks.iter().map(|disk| (disk.source.clone(), find(&disk.source))).collect();
    for (disk, (source, file)) in vm.disks.iter_mut().zip(&found) {
        // Disks on different storages often have the same name. One file must not stand in for both.
        let is_exact = matches!(source, DiskSource::File { name, .. } if plain_name(name).is_some());
        let is_shared = |name: &str| {
            found
                .iter()
                .any(|(other, file)| other != source && file.as_ref().is_some_and(|file| file.0 == name))
        };
        match (file, source) {
            (Some((name, is_raw)), _) if is_exact || !is_shared(name) => {
                disk.source = DiskSource::File { name: name.clone(), is_raw: *is_raw }
            }
            (_, DiskSource::File { name, .. }) => disk.source = DiskSource::Outside(name.clone()),
            _ => {}
        }
    }
}

pub fn in_ova(vm: &mut Definition) {
    for disk in &mut vm.disks {
        if let DiskSource::File { name, .. } = &disk.source {
            disk.source = plain_name(name)
                .map_or(DiskSource::Outside(name.clone()), |name| DiskSource::Member(name.into()));
        }
    }
}

pub fn in_vma<'a>(vm: &mut Definition, devices: impl Iterator<Item = &'a Device>) -> anyhow::Result<()> {
    in_directory(vm, Syntax::Proxmox, &Place::Alone(String::new()));
    for Device { name, size, .. } in devices {
        // The TPM's device is `drive-tpmstate0-backup`.
        let key = name.trim_start_matches("drive-").trim_end_matches("-backup");
        match vm.disks.iter_mut().find(|disk| disk.key == key) {
            Some(disk) => {
                ensure!(!disk.is_carried(), "the archive has the drive {key:?} twice");
                (disk.source, disk.size) = (DiskSource::Member(name.clone()), Some(*size));
            }
            None => vm.leave_out(format!("{name:?} of the archive")),
        }
    }
    Ok(())
}

pub fn in_container_backup(vm: &mut Definition) -> anyhow::Result<()> {
    let is_root = matches!(&vm.disks[..], [only] if only.kind == DiskKind::Disk);
    ensure!(vm.is_container && is_root, "its pct.conf must have one disk, rootfs");
    vm.disks[0].source = DiskSource::Member(".".into());
    // vzdump stores the owners as the container sees them.
    vm.id_map.clear();
    vm.leave_out("POSIX ACLs and device files, if it has any");
    Ok(())
}
