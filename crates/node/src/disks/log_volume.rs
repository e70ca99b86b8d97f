//! The LVM volume of an OSD on a hard disk with its log on flash: a partition of the flash disk, followed by the whole
//! hard disk. A store begins with its log and index, so it needs to know nothing of that.
//!
//! The volume group has the name of the partition. So either disk leads to what is left when the other has died.

use super::partitions::{self, Partition};
use super::{signatures, tool};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const PREFIX: &str = "cairn_";
/// End of the name of a partition until its volume is complete.
const UNFINISHED: &str = " new";
const TIMEOUT: Duration = Duration::from_secs(120);
/// Most bytes of a partition that LVM keeps for itself, or leaves unused.
pub const OVERHEAD_BYTES: u64 = 8 << 20;

/// A volume, by the name of its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Volume(String);

fn run(program: &str, arguments: &[&str], devices: &[&Path]) -> io::Result<String> {
    let output = tool::run(Command::new(program).args(arguments).args(devices), "lvm2", "", TIMEOUT)?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "{program}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Hard disks often have sectors of 4 KiB, and flash disks of 512 bytes.
fn change(command: &str, arguments: &[&str], devices: &[&Path]) -> io::Result<()> {
    let options =
        [command, "--yes", "--config", "devices/allow_mixed_block_sizes=1 backup/backup=0 backup/archive=0"];
    run("lvm", &[&options, arguments].concat(), devices).map(drop)
}

fn folder(device: &Path) -> Option<PathBuf> {
    Some(Path::new("/sys/class/block").join(device.canonicalize().ok()?.strip_prefix("/dev").ok()?))
}

fn linked(device: &Path, kind: &str) -> Vec<PathBuf> {
    let entries = folder(device).and_then(|folder| folder.join(kind).read_dir().ok());
    entries.into_iter().flatten().flatten().map(|entry| Path::new("/dev").join(entry.file_name())).collect()
}

/// The partitions of a flash disk, if all of them are logs.
///
/// # Errors
/// If the tools are missing.
pub fn logs_on(disk: &Path) -> io::Result<Option<partitions::Table>> {
    let is_log = |partition: &Partition| Volume::named(partition.name.trim_end_matches(UNFINISHED)).is_some();
    Ok(partitions::table(disk)?
        .filter(|table| !table.partitions.is_empty() && table.partitions.iter().all(is_log)))
}

impl Volume {
    fn named(name: &str) -> Option<Volume> {
        let number = name.strip_prefix(PREFIX)?;
        (number.len() == 16 && number.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .then(|| Volume(name.to_owned()))
    }

    /// The volume that a device is, or that a link leads to even if it is gone.
    pub fn at(path: &Path) -> Option<Volume> {
        let active = folder(path).and_then(|folder| std::fs::read_to_string(folder.join("dm/name")).ok());
        let name = active.or_else(|| Some(path.read_link().ok()?.file_name()?.to_str()?.to_owned()))?;
        Volume::named(name.trim().trim_start_matches("dm-name-").strip_suffix("-store")?)
    }

    /// The volume of which a hard disk is a part, active or not.
    ///
    /// # Errors
    /// If the tools are missing.
    pub fn over(disk: &Path) -> io::Result<Option<Volume>> {
        if !signatures::find(disk)?.iter().any(|kind| kind == "LVM2_member") {
            return Ok(None);
        }
        Ok(Volume::named(run("lvm", &["pvs", "--noheadings", "--options", "vg_name"], &[disk])?.trim()))
    }

    /// Its device.
    pub fn path(&self) -> PathBuf {
        format!("/dev/mapper/{}-store", self.0).into()
    }

    /// Its partition and its hard disk, while it is active.
    pub fn members(&self) -> Option<(PathBuf, PathBuf)> {
        let (logs, disks): (Vec<_>, Vec<_>) =
            linked(&self.path(), "slaves").into_iter().partition(|it| super::disk_of(it).is_some());
        let mut disk = disks.into_iter().next()?;
        // As for a disk with several paths.
        while let Some(below) = linked(&disk, "slaves").into_iter().min() {
            disk = below;
        }
        Some((logs.into_iter().next()?, disk))
    }

    /// Makes a volume of an empty hard disk and a new partition of `log_bytes`.
    ///
    /// # Errors
    /// If the tools are missing, the flash disk has no room, or a disk cannot be written.
    pub fn create(disk: &Path, flash: &Path, log_bytes: u64) -> io::Result<Volume> {
        let volume = Volume(format!("{PREFIX}{:016x}", cairn_net::random_u64()));
        let (group, store) = (volume.0.as_str(), format!("{}/store", volume.0));
        let log = partitions::append(flash, log_bytes, &format!("{group}{UNFINISHED}"))?;
        signatures::erase(&log.node)?;
        change("vgcreate", &[group], &[&log.node, disk])?;
        change("lvcreate", &["--name", "store", "--extents", "100%PVS", group], &[&log.node])?;
        change("lvextend", &["--extents", "+100%FREE", &store], &[disk])?;
        partitions::rename(flash, &log, group)?;
        Ok(volume)
    }

    /// Removes the volumes on a flash disk whose creation was interrupted. None may be in progress.
    ///
    /// # Errors
    /// If one cannot be removed, or LVM is missing. That shows here before any disk is changed.
    pub fn remove_unfinished(flash: &Path) -> io::Result<()> {
        run("lvm", &["formats"], &[])?;
        let names =
            logs_on(flash)?.into_iter().flat_map(|table| table.partitions).map(|partition| partition.name);
        names
            .filter_map(|name| Volume::named(name.strip_suffix(UNFINISHED)?))
            .try_for_each(|volume| volume.remove(&[flash.to_owned()]))
    }

    /// Makes its device appear.
    ///
    /// # Errors
    /// If one of its disks is missing.
    pub fn activate(&self) -> io::Result<()> {
        change("vgchange", &["--activate", "y", "--activationmode", "complete", &self.0], &[])
    }

    /// Frees its hard disk, and its partition if that is on one of `disks`. A dead disk is left as it is.
    ///
    /// # Errors
    /// If it is in use, or the tools are missing.
    pub fn remove(&self, disks: &[PathBuf]) -> io::Result<()> {
        let group = format!("vg_name={}", self.0);
        let members = run("lvm", &["pvs", "--noheadings", "--options", "pv_name", "--select", &group], &[])?;
        // LVM's own commands refuse a group that lacks a disk.
        if self.path().exists() {
            run("dmsetup", &["remove", "--retry"], &[&self.path()])?;
        }
        for member in members.split_whitespace().filter(|name| name.starts_with('/')) {
            if let Err(error) = signatures::erase(Path::new(member)) {
                tracing::warn!("{member} keeps the signature of LVM: {error}");
            }
        }
        for disk in disks {
            let all = logs_on(disk)?.into_iter().flat_map(|table| table.partitions);
            for partition in all.filter(|it| it.name.trim_end_matches(UNFINISHED) == self.0) {
                partitions::delete(disk, &partition)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_names_its_volume_also_when_that_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let at = |target: &str| {
            let link = dir.path().join(target.replace('/', "_"));
            std::os::unix::fs::symlink(target, &link).unwrap();
            Volume::at(&link).map(|volume| volume.0)
        };
        for target in [
            "/dev/disk/by-id/dm-name-cairn_00000000000000ab-store",
            "/dev/mapper/cairn_00000000000000ab-store",
        ] {
            assert_eq!(at(target).as_deref(), Some("cairn_00000000000000ab"));
        }
        assert_eq!(
            [at("/dev/mapper/cairn_own-store"), at("/dev/mapper/cairn_00000000000000ab-home")],
            [None, None]
        );
    }
}
