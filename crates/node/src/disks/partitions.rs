//! Divides a disk among several OSDs, with `sfdisk`. The names of the partitions tell such a table from any other.

use serde::Deserialize;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

const MIB: u64 = 1 << 20;
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
/// Smallest partition, in bytes.
const SIZE_MIN_BYTES: u64 = 256 * MIB;

#[derive(Deserialize)]
struct Listing {
    partitiontable: Table,
}

#[derive(Deserialize)]
struct Table {
    #[serde(default)]
    partitions: Vec<Partition>,
}

#[derive(Deserialize)]
struct Partition {
    node: PathBuf,
    #[serde(default)]
    name: String,
}

fn names(count: u8) -> impl Iterator<Item = String> {
    (1..=count).map(move |number| format!("cairn osd {number}/{count}"))
}

/// Size of each of `count` equal partitions, in bytes. The first and the last MiB of the disk are for the table.
///
/// # Errors
/// A sentence, if they would be too small.
pub fn size_bytes(disk_bytes: u64, count: u8) -> Result<u64, String> {
    match (disk_bytes / MIB).saturating_sub(2) / u64::from(count.max(1)) * MIB {
        each @ SIZE_MIN_BYTES.. => Ok(each),
        _ => Err(format!(
            "a disk of {} MiB is too small for {count} OSDs: each needs {} MiB",
            disk_bytes / MIB,
            SIZE_MIN_BYTES / MIB
        )),
    }
}

fn own_table(disk: &Path) -> io::Result<Option<Vec<Partition>>> {
    // It fails without a table.
    let Ok(listed) = run("sfdisk", &["--json"], disk, "")? else { return Ok(None) };
    let found = serde_json::from_slice::<Listing>(&listed)?.partitiontable.partitions;
    let is_own =
        found.len() > 1 && found.iter().map(|partition| partition.name.clone()).eq(names(found.len() as u8));
    Ok(is_own.then_some(found))
}

/// The number of partitions of a disk, if [`create`] has made them.
///
/// # Errors
/// If the tools are missing.
pub fn count(disk: &Path) -> io::Result<Option<u8>> {
    Ok(own_table(disk)?.map(|found| found.len() as u8))
}

/// The partitions of a disk, if [`create`] has made them with this count.
///
/// # Errors
/// If the tools are missing, or the kernel does not take the partitions.
pub fn find(disk: &Path, count: u8) -> io::Result<Option<Vec<PathBuf>>> {
    let Some(found) = own_table(disk)?.filter(|found| found.len() == usize::from(count)) else {
        return Ok(None);
    };
    // The kernel may still have another table, if a creation was interrupted.
    run("partx", &["--update"], disk, "")??;
    Ok(Some(found.into_iter().map(|partition| partition.node).collect()))
}

/// Replaces the content of a disk by equal, empty partitions.
///
/// # Errors
/// If the disk is too small, in use, or cannot be written.
pub fn create(disk: &Path, disk_bytes: u64, count: u8) -> io::Result<Vec<PathBuf>> {
    let each = size_bytes(disk_bytes, count).map_err(io::Error::other)?;
    let exclusive = rustix::fs::OFlags::EXCL.bits() as i32;
    let (file, mut script) =
        (std::fs::File::options().write(true).custom_flags(exclusive).open(disk)?, "label: gpt\n".to_owned());
    for (start, name) in (0..).map(|at| MIB + at * each).zip(names(count)) {
        file.write_all_at(&vec![0; MIB as usize], start)?;
        script += &format!("start={}MiB, size={}MiB, name=\"{name}\"\n", start / MIB, each / MIB);
    }
    file.sync_all()?;
    drop(file);
    // It fails if there are none. The kernel would refuse new ones that overlap them.
    let _ = run("partx", &["--delete"], disk, "")?;
    run("sfdisk", &["--quiet", "--wipe", "always", "--no-reread", "--no-tell-kernel"], disk, &script)??;
    // udev removes and adds the partitions of a disk that was written. Containers have no udev.
    let _ = Command::new("udevadm").args(["settle", "--timeout", "30"]).output();
    find(disk, count)?.ok_or_else(|| io::Error::other("the new partition table cannot be read"))
}

/// Returns the output of a program, or its complaint. The outer error is that it did not run.
fn run(program: &str, options: &[&str], disk: &Path, input: &str) -> io::Result<io::Result<Vec<u8>>> {
    let mut command = Command::new(program);
    let output = super::tool::run(command.args(options).arg(disk), "fdisk and util-linux", input, TIMEOUT)?;
    Ok(if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    })
}
