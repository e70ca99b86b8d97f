//! Divides a disk among several OSDs, with `sfdisk`. The names of the partitions tell such a table from any other.

use serde::Deserialize;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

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

/// The partitions of a disk, if [`create`] has made them with this count.
///
/// # Errors
/// If the tools are missing, or the kernel does not take the partitions.
pub fn find(disk: &Path, count: u8) -> io::Result<Option<Vec<PathBuf>>> {
    // It fails without a table.
    let Ok(listed) = run("sfdisk", &["--json"], disk, "")? else { return Ok(None) };
    let found = serde_json::from_slice::<Listing>(&listed)?.partitiontable.partitions;
    if !found.iter().map(|partition| partition.name.clone()).eq(names(count)) {
        return Ok(None);
    }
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
    command.args(options).arg(disk).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let missing = |error| {
        io::Error::other(format!("cannot run {program}: {error}; install the packages fdisk and util-linux"))
    };
    let mut child = command.spawn().map_err(missing)?;
    // If it does not read, its complaint says why.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    // A program that waits for a dead disk cannot even be killed, so a thread waits for it.
    let (sender, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let hangs = |_| {
        io::Error::other(format!(
            "{program} has not ended within {} s: check the disk with dmesg",
            TIMEOUT.as_secs()
        ))
    };
    let output = ended.recv_timeout(TIMEOUT).map_err(hangs)??;
    Ok(match output.status.success() {
        true => Ok(output.stdout),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    })
}
