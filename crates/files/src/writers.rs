//! Refuses a disk file or block device that another program writes: its copy would be a disk that never existed.

use anyhow::{anyhow, bail};
use rustix::fs::{Mode, OFlags, major, minor};
use rustix::io::Errno;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// QEMU has a shared lock on this byte while it may write a file.
const QEMU_WRITES: i64 = 101;
/// QEMU does not open a file for writing while another program has a lock on this byte.
const QEMU_FORBIDS_WRITES: i64 = 201;

/// Says who writes a file.
#[derive(Debug)]
pub struct Written(String);

impl std::fmt::Display for Written {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Written {}

/// Fails if another program writes a file or a block device. Until `file` is closed, no QEMU begins to.
pub fn exclude(file: &File) -> anyhow::Result<()> {
    lock_out(file).map_err(|why| Written(why.to_string()).into())
}

fn lock_out(file: &File) -> anyhow::Result<()> {
    // Before the test, so that a QEMU that starts now sees this lock, or is seen. Some file systems have no locks.
    lock_call(file, libc::F_OFD_SETLK, libc::F_RDLCK, QEMU_FORBIDS_WRITES, 1);
    let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default();
    let written = |who: &str| anyhow!("another program writes to it ({who}); stop its VM first");
    if let Some(process) = writing_process(&path) {
        return Err(written(&process));
    }
    // These also show programs of other users, containers and machines.
    if is_locked(file, libc::F_RDLCK, 0, 0) {
        return Err(written("it is locked"));
    }
    if is_locked(file, libc::F_WRLCK, QEMU_WRITES, 1) {
        return Err(written("QEMU has its \"write\" lock"));
    }
    // swtpm replaces its state file with each change, and locks the directory.
    if path.extension().is_some_and(|end| end == "permall")
        && path.with_file_name(".lock").is_file()
        && File::open(path.with_file_name(".lock")).is_ok_and(|lock| is_locked(&lock, libc::F_RDLCK, 0, 0))
    {
        return Err(written("swtpm has locked its directory"));
    }
    if let Some(lock) = vmware_lock(&path) {
        bail!("VMware has locked it; shut its VM down, or remove {} if that is off", lock.display());
    }
    if let Some(device) = loop_device(&path) {
        bail!("it is written through /dev/{device}; detach that first with `losetup --detach`");
    }
    let metadata = file.metadata()?;
    if metadata.file_type().is_block_device() && is_claimed(&path, metadata.rdev()) {
        bail!(
            "it is in use by a mount, an OSD, LVM, RAID or swap; end that first, or import a snapshot of it"
        );
    }
    Ok(())
}

/// Sets or tests a lock of the open file description. A length of 0 reaches to the end. Returns the type in the answer.
fn lock_call(file: &File, command: i32, kind: i32, start: i64, len: i64) -> Option<i32> {
    let mut lock = libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: start,
        l_len: len,
        l_pid: 0,
    };
    // SAFETY: the descriptor is open, and both commands take a pointer to a `flock`, which outlives the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) };
    (result == 0).then_some(lock.l_type.into())
}

/// Whether another lock is in the way of one of this kind.
fn is_locked(file: &File, kind: i32, start: i64, len: i64) -> bool {
    lock_call(file, libc::F_OFD_GETLK, kind, start, len).is_some_and(|found| found != libc::F_UNLCK)
}

/// The value of a line such as `PPid: 1` in a file of `/proc`.
fn field(path: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
}

fn entries(dir: impl AsRef<Path>) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

/// A process that has a path open for writing. A script that waits for this command may have made the file, so this
/// process and its ancestors do not count.
fn writing_process(path: &Path) -> Option<String> {
    let proc = Path::new("/proc");
    let parent = |pid: &String| field(&proc.join(pid).join("status"), "PPid:");
    let own: Vec<String> = std::iter::successors(Some(std::process::id().to_string()), parent).collect();
    entries(proc).find_map(|process| {
        let (pid, dir) = (process.file_name().into_string().ok()?, process.path());
        if pid.parse::<u32>().is_err() || own.contains(&pid) {
            return None;
        }
        // Only names are compared: `stat` would hang on a dead NFS mount.
        let writes = entries(dir.join("fd")).any(|fd| {
            fs::read_link(fd.path()).is_ok_and(|target| target == path)
                && field(&dir.join("fdinfo").join(fd.file_name()), "flags:")
                    .and_then(|flags| i32::from_str_radix(&flags, 8).ok())
                    .is_some_and(|flags| flags & libc::O_ACCMODE != libc::O_RDONLY)
        });
        let name = || field(&dir.join("status"), "Name:").unwrap_or_default();
        writes.then(|| format!("{}, process {pid}", name().escape_debug()))
    })
}

/// Workstation keeps its locks in a directory, and ESXi has a file.
fn vmware_lock(path: &Path) -> Option<PathBuf> {
    let mut lock = path.as_os_str().to_owned();
    lock.push(".lck");
    Some(PathBuf::from(lock)).filter(|lock| lock.is_file() || entries(lock).next().is_some())
}

fn is_read_only(sys: &Path) -> bool {
    fs::read_to_string(sys.join("ro")).is_ok_and(|flag| flag.trim() == "1")
}

/// The name of a writable loop device of this file.
fn loop_device(path: &Path) -> Option<String> {
    let is_it = |device: &fs::DirEntry| {
        let file = fs::read_to_string(device.path().join("loop/backing_file"));
        file.is_ok_and(|file| Path::new(file.trim_end()) == path) && !is_read_only(&device.path())
    };
    entries("/sys/block").find(is_it)?.file_name().into_string().ok()
}

/// Whether the kernel has given a writable device to a user of its own.
fn is_claimed(path: &Path, number: u64) -> bool {
    let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC;
    !is_read_only(Path::new(&format!("/sys/dev/block/{}:{}", major(number), minor(number))))
        && matches!(rustix::fs::open(path, flags, Mode::empty()), Err(Errno::BUSY))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    fn refusal(path: &Path) -> String {
        exclude(&File::open(path).unwrap()).err().map(|error| error.to_string()).unwrap_or_default()
    }

    fn locked(path: &Path, kind: i32, start: i64, len: i64) -> File {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap();
        lock_call(&file, libc::F_OFD_SETLK, kind, start, len).unwrap();
        file
    }

    #[test]
    fn each_sign_of_a_writer_refuses_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| {
            fs::write(dir.path().join(name), "data").unwrap();
            dir.path().join(name)
        };
        // The byte of a QEMU that reads.
        let _reader = locked(&file("read"), libc::F_RDLCK, 100, 1);
        assert_eq!(refusal(&dir.path().join("read")), "");
        let _qemu = locked(&file("qemu"), libc::F_RDLCK, QEMU_WRITES, 1);
        assert!(refusal(&dir.path().join("qemu")).contains("QEMU"));
        let _other = locked(&file("other"), libc::F_WRLCK, 0, 0);
        assert!(refusal(&dir.path().join("other")).contains("it is locked"));
        let _swtpm = locked(&dir.path().join(".lock"), libc::F_WRLCK, 0, 0);
        assert!(refusal(&file("tpm2-00.permall")).contains("swtpm"));

        fs::create_dir(dir.path().join("web.vmdk.lck")).unwrap();
        assert_eq!(refusal(&file("web.vmdk")), "");
        file("web.vmdk.lck/M1.lck");
        assert!(refusal(&dir.path().join("web.vmdk")).contains("VMware"));

        let output = File::create(file("plain")).unwrap();
        let mut writer = Command::new("cat").stdin(Stdio::piped()).stdout(output).spawn().unwrap();
        let said = refusal(&dir.path().join("plain"));
        assert!(said.contains(&format!("process {}", writer.id())), "{said}");
        writer.wait().unwrap();
    }
}
