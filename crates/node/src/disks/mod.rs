//! The disks of this machine.
//!
//! | what | module |
//! |---|---|
//! | which disks there are and what is on them, by `lsblk`; without I/O | `lsblk` |
//! | lights by which somebody finds a disk | `light` |
//! | partitions for several OSDs on one disk | `partitions` |
//! | a hard disk with its log on flash | `log_volume` |
//! | signatures of former users of a disk | `signatures` |
//! | health, also behind RAID controllers | `smart`, `raid` |
//! | asks `lsblk`; whether an OSD may have a disk | here |

pub mod light;
pub mod log_volume;
mod lsblk;
pub mod partitions;
mod raid;
pub mod signatures;
pub mod smart;
mod tool;

use crate::NodeError;
use cairn_mon_api::{Content, Disk};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Lists the disks of this machine. What `lsblk` does not know, such as the store of an OSD, counts as empty.
pub fn disks() -> Result<Vec<Disk>, NodeError> {
    list(lsblk::parse)
}

/// Lists the disks and partitions that may have the store of an OSD: those that the system does not use.
pub fn unused_devices() -> Result<Vec<PathBuf>, NodeError> {
    list(lsblk::unused)
}

fn list<T>(parse: fn(&[u8]) -> serde_json::Result<T>) -> Result<T, NodeError> {
    let output = Command::new("lsblk").args(lsblk::ARGUMENTS).stdin(Stdio::null()).output();
    let output = output.map_err(|source| NodeError::Disks(source.to_string()))?;
    if !output.status.success() {
        return Err(NodeError::Disks(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    parse(&output.stdout).map_err(|error| NodeError::Disks(error.to_string()))
}

/// Returns the disk that a device is a partition of.
pub fn disk_of(partition: &Path) -> Option<PathBuf> {
    disk_in(Path::new("/sys/class/block"), partition)
}

/// `devices` has a link for each block device. That of a partition leads into the folder of its disk.
fn disk_in(devices: &Path, partition: &Path) -> Option<PathBuf> {
    let folder = devices.join(partition.strip_prefix("/dev").ok()?).canonicalize().ok()?;
    let disk = folder.parent()?.file_name()?;
    folder.join("partition").exists().then(|| Path::new("/dev").join(disk))
}

/// Checks whether an OSD may have a disk. To `wipe` it, its serial number must be given, because the paths of disks
/// change when others are added. Returns a sentence with the reason if not.
pub fn check(disk: &Disk, serial: Option<&str>, wipe: bool) -> Result<(), String> {
    let path = &disk.path;
    if let Content::InUse(why) = &disk.content {
        return Err(format!("{path} is in use: {why}"));
    }
    match (serial, disk.serial.as_deref()) {
        (Some(wanted), found) if found != Some(wanted) => {
            let found = found.map_or("no serial number".to_owned(), |found| format!("serial number {found}"));
            Err(format!("{path} has {found}, not {wanted}: `cairn node disks` shows where that disk is now"))
        }
        (None, Some(_)) if wipe => Err(format!(
            "to wipe {path}, name its serial number as well, with --serial: `cairn node disks` shows it"
        )),
        _ => match &disk.content {
            Content::Data(what) if !wipe && what.starts_with("store of osd.") => Err(format!(
                "{path} is not empty, it has {what}: take that over with `cairn osd adopt`, or erase it with --wipe and --serial"
            )),
            Content::Data(what) if !wipe => Err(format!(
                "{path} is not empty, it has {what}: name another disk, or erase it with --wipe and --serial"
            )),
            _ => Ok(()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_has_a_disk() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("pci0/sdb/sdb1")).unwrap();
        std::fs::write(dir.path().join("pci0/sdb/sdb1/partition"), "1").unwrap();
        for (name, folder) in [("sdb", "pci0/sdb"), ("sdb1", "pci0/sdb/sdb1")] {
            std::os::unix::fs::symlink(folder, dir.path().join(name)).unwrap();
        }
        let disk = |path: &str| disk_in(dir.path(), Path::new(path));
        assert_eq!(disk("/dev/sdb1"), Some(PathBuf::from("/dev/sdb")));
        assert_eq!((disk("/dev/sdb"), disk("/dev/sdc1"), disk("/root/sdb1")), (None, None, None));
    }

    #[test]
    fn a_disk_is_wiped_only_by_its_serial_number() {
        let disk = |serial: Option<&str>, content| Disk {
            path: "/dev/sdb".to_owned(),
            size_bytes: 1 << 40,
            model: None,
            serial: serial.map(str::to_owned),
            smart: None,
            is_rotational: false,
            logs: Vec::new(),
            osds: Vec::new(),
            content,
        };
        let data = || Content::Data("ext4".to_owned());
        let known = disk(Some("WD-1"), data());
        assert_eq!(check(&known, Some("WD-1"), true), Ok(()));
        assert!(check(&known, None, true).unwrap_err().contains("--serial"));
        assert!(check(&known, Some("WD-2"), true).unwrap_err().contains("has serial number WD-1, not WD-2"));
        assert!(check(&known, Some("WD-1"), false).unwrap_err().contains("is not empty, it has ext4"));
        assert_eq!(check(&disk(None, data()), None, true), Ok(()), "it has none to name");
        assert_eq!(check(&disk(Some("WD-1"), Content::Empty), None, false), Ok(()));
        assert!(check(&disk(None, data()), Some("WD-1"), false).unwrap_err().contains("no serial number"));
        let mounted = disk(Some("WD-1"), Content::InUse("mounted at /".to_owned()));
        assert_eq!(check(&mounted, Some("WD-1"), true), Err("/dev/sdb is in use: mounted at /".to_owned()));
    }
}
