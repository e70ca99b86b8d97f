//! Mounts the NFS exports of backup targets on the machine that needs them.

use anyhow::{Context as _, bail, ensure};
use cairn_mon_api::vm_schedules::NfsExport;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// With `soft`, a dead server fails a backup after about a minute, instead of holding it for ever. A backup is listed only
/// after its files are synced, so no error is missed.
const OPTIONS: &str = "soft,timeo=150,retrans=3,retry=0,nosuid,nodev,noexec";
const PATIENCE: Duration = Duration::from_secs(30);
/// Exit status of `timeout`.
const TIMED_OUT: i32 = 124;

/// What is mounted at a path, and whether by NFS.
fn mounted(path: &str) -> anyhow::Result<Option<(String, bool)>> {
    let (path, table) = (Path::new(path), std::fs::read("/proc/self/mounts")?);
    // Looking at the mount point itself would ask the server.
    let Ok(parent) = path.with_file_name("").canonicalize() else { return Ok(None) };
    let path = parent.join(path.file_name().unwrap_or_default());
    let plain = |field: &str| field.replace("\\040", " ").replace("\\043", "#").replace("\\134", "\\");
    Ok(String::from_utf8_lossy(&table).lines().rev().find_map(|line| {
        let [source, at, kind, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        (Path::new(&plain(at)) == path).then(|| (plain(source), kind.starts_with("nfs")))
    }))
}

fn run(command: &[&str]) -> anyhow::Result<()> {
    let output = Command::new("timeout")
        .args(["-k", "5", &PATIENCE.as_secs().to_string()])
        .args(command)
        .stdin(Stdio::null())
        .output()?;
    ensure!(output.status.code().is_some_and(|code| code != TIMED_OUT), "the server does not answer");
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "));
    Ok(())
}

fn lock_file(path: &str) -> String {
    format!("{path}.lock~")
}

/// Detaches an export for good, and removes its mount point if that is empty.
pub fn remove(path: &str) -> anyhow::Result<()> {
    unmount(path)?;
    if std::fs::remove_dir(path).is_ok() {
        let _ = std::fs::remove_file(lock_file(path));
    }
    Ok(())
}

/// Detaches an export. Open files stay usable.
fn unmount(path: &str) -> anyhow::Result<()> {
    match mounted(path)? {
        Some((_, true)) => run(&["umount", "--lazy", "--no-canonicalize", "--internal-only", path]),
        _ => Ok(()),
    }
}

fn is_current(export: &NfsExport, path: &str) -> anyhow::Result<bool> {
    match mounted(path)? {
        Some((other, false)) => bail!("{other} is mounted at {path}: unmount it"),
        Some((source, true)) => Ok(Path::new(&source) == Path::new(&export.source)
            && !rustix::fs::statvfs(path)
                .is_err_and(|error| error.kind() == ErrorKind::StaleNetworkFileHandle)),
        None => Ok(false),
    }
}

/// Mounts an export unless it is there. A former or stale one is replaced.
pub fn mount(export: &NfsExport, path: &str) -> anyhow::Result<()> {
    let attempt = || {
        if is_current(export, path)? {
            return Ok(());
        }
        ensure!(rustix::process::geteuid().is_root(), "this needs root");
        ensure!(
            Path::new("/sbin/mount.nfs").exists(),
            "the NFS client is not installed: apt install nfs-common"
        );
        std::fs::create_dir_all(Path::new(path).with_file_name(""))?;
        let (lock, begun) = (File::create(lock_file(path))?, Instant::now());
        while lock.try_lock().is_err() {
            ensure!(begun.elapsed() < PATIENCE, "another process still waits for the server");
            std::thread::sleep(PATIENCE / 300);
        }
        if is_current(export, path)? {
            return Ok(());
        }
        unmount(path)?;
        std::fs::create_dir_all(path)?;
        ensure!(
            std::fs::read_dir(path)?.next().is_none(),
            "it would hide the files in {path}: move them away"
        );
        let version = export.version.as_ref().map(|version| format!(",vers={version}")).unwrap_or_default();
        run(&["/sbin/mount.nfs", &export.source, path, "-o", &format!("{OPTIONS}{version}")])
    };
    attempt().with_context(|| format!("cannot mount {}", export.source))
}
