//! Finds and erases what makes other software take a disk for its own, with libblkid's `wipefs`. RAID metadata and the
//! second GPT lie at the end of a disk, where a new store writes nothing.

use super::tool;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

fn wipefs(options: &[&str], device: &Path) -> io::Result<String> {
    let output =
        tool::run(Command::new("wipefs").args(options).arg("--").arg(device), "util-linux", "", TIMEOUT)?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The kinds of signatures on a device, such as `linux_raid_member`.
///
/// # Errors
/// If `wipefs` is missing, or cannot read the device.
pub fn find(device: &Path) -> io::Result<Vec<String>> {
    // Without `--force`, it overlooks a GPT whose first half is gone.
    let listed = wipefs(&["--force", "--noheadings", "--output", "TYPE"], device)?;
    let mut kinds: Vec<String> = listed.split_whitespace().map(str::to_owned).collect();
    kinds.sort();
    kinds.dedup();
    Ok(kinds)
}

/// Erases all signatures of a device that nothing uses.
///
/// # Errors
/// If `wipefs` is missing, or the device is in use or cannot be written.
pub fn erase(device: &Path) -> io::Result<()> {
    wipefs(&["--all"], device).map(drop)
}
