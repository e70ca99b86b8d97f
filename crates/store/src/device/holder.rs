//! Finds out who keeps a disk or file from being opened, for the error.

use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Who uses a medium.
#[derive(Clone, PartialEq, Eq, Debug, Default, thiserror::Error)]
#[non_exhaustive]
pub enum Holder {
    /// A RAID array, a logical volume or the like, by its name in the kernel.
    #[error(
        "{0}, a RAID array or a volume; `lsblk` shows it, and `mdadm --stop` or `dmsetup remove` ends it"
    )]
    Device(String),
    /// A file system, by its mount point.
    #[error("the file system at {0}; unmount that first")]
    Mount(String),
    /// A process, by its number and name.
    #[error("another process; stop that process first: {0} ({1})")]
    Process(u32, String),
    /// One that this process cannot see.
    #[default]
    #[error("another process; stop that process first")]
    Unknown,
}

fn entries(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

impl Holder {
    pub(super) fn of(path: &Path) -> Holder {
        let Ok(medium) = path.metadata() else { return Holder::Unknown };
        let in_kernel = medium.file_type().is_block_device().then(|| {
            let folder =
                format!("/sys/dev/block/{}:{}", libc::major(medium.rdev()), libc::minor(medium.rdev()));
            in_kernel(Path::new(&folder), &fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())
        });
        in_kernel.flatten().or_else(|| process(&medium)).unwrap_or_default()
    }
}

/// `folder` is that of the device in sysfs. A user of one of its partitions holds it too.
fn in_kernel(folder: &Path, mountinfo: &str) -> Option<Holder> {
    let partitions = entries(folder).filter(|entry| entry.join("partition").exists());
    std::iter::once(folder.to_owned()).chain(partitions).find_map(|part| {
        if let Some(holder) = entries(part.join("holders")).next() {
            return Some(Holder::Device(format!("/dev/{}", holder.file_name()?.display())));
        }
        let number = fs::read_to_string(part.join("dev")).ok()?;
        let mount = mountinfo.lines().find(|line| line.split(' ').nth(2) == Some(number.trim()))?;
        Some(Holder::Mount(mount.split(' ').nth(4)?.to_owned()))
    })
}

fn process(medium: &Metadata) -> Option<Holder> {
    let is_same = |open: &Metadata| (open.dev(), open.ino()) == (medium.dev(), medium.ino());
    entries("/proc").find_map(|folder| {
        let pid = folder.file_name()?.to_str()?.parse().ok().filter(|pid| *pid != std::process::id())?;
        entries(folder.join("fd")).find(|link| link.metadata().is_ok_and(|open| is_same(&open)))?;
        Some(Holder::Process(
            pid,
            fs::read_to_string(folder.join("comm")).ok()?.trim().escape_debug().to_string(),
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_or_a_mount_of_a_partition_holds_its_disk() {
        let disk = tempfile::tempdir().unwrap();
        fs::create_dir_all(disk.path().join("sdb1/holders")).unwrap();
        for (file, content) in [("dev", "8:16\n"), ("sdb1/dev", "8:17\n"), ("sdb1/partition", "1\n")] {
            fs::write(disk.path().join(file), content).unwrap();
        }
        assert_eq!(in_kernel(disk.path(), "36 35 8:1 / / rw - ext4 /dev/sda1 rw\n"), None);
        let mounted = "37 36 8:17 / /srv rw - ext4 /dev/sdb1 rw\n";
        assert_eq!(in_kernel(disk.path(), mounted), Some(Holder::Mount("/srv".into())));
        fs::create_dir(disk.path().join("sdb1/holders/md127")).unwrap();
        assert_eq!(in_kernel(disk.path(), ""), Some(Holder::Device("/dev/md127".into())));
    }

    #[test]
    fn a_process_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut child =
            std::process::Command::new("sleep").arg("600").stdin(file.reopen().unwrap()).spawn().unwrap();
        let holder = Holder::of(file.path());
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(matches!(holder, Holder::Process(pid, _) if pid == child.id()), "{holder}");
    }
}
