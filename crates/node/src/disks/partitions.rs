//! Divides a disk among several OSDs or logs, with `sfdisk`. The names of the partitions tell such a table from any other.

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

/// A partition table. Places are in sectors.
#[derive(Debug, Deserialize)]
pub struct Table {
    /// Its entries.
    #[serde(default)]
    pub partitions: Vec<Partition>,
    #[serde(default)]
    lastlba: u64,
    sectorsize: u64,
}

/// An entry of a partition table.
#[derive(Debug, Deserialize)]
pub struct Partition {
    /// Its device.
    pub node: PathBuf,
    /// Its name in a GPT.
    #[serde(default)]
    pub name: String,
    start: u64,
    size: u64,
}

impl Table {
    /// Start and length of the largest free range, in bytes and whole MiB.
    pub fn largest_gap(&self) -> (u64, u64) {
        let bytes = |sectors: u64| sectors * self.sectorsize;
        let mut taken: Vec<_> =
            self.partitions.iter().map(|it| (bytes(it.start), bytes(it.start + it.size))).collect();
        taken.extend([(0, MIB), (bytes(self.lastlba + 1), u64::MAX)]);
        taken.sort_unstable();
        let gaps = taken.array_windows().map(|[(_, end), (next, _)]| {
            let start = end.next_multiple_of(MIB);
            (start, next.saturating_sub(start) / MIB * MIB)
        });
        gaps.max_by_key(|(_, len)| *len).unwrap_or_default()
    }
}

impl Partition {
    fn number(&self) -> String {
        let node = self.node.to_string_lossy();
        node[node.trim_end_matches(|c: char| c.is_ascii_digit()).len()..].to_owned()
    }
}

/// The partition table of a disk, if it has one.
///
/// # Errors
/// If the tools are missing.
pub fn table(disk: &Path) -> io::Result<Option<Table>> {
    // It fails without a table.
    let Ok(listed) = run("sfdisk", &["--json"], disk, "")? else { return Ok(None) };
    Ok(Some(serde_json::from_slice::<Listing>(&listed)?.partitiontable))
}

/// Changes the table of a disk whose other partitions may be in use.
fn edit(disk: &Path, option: &[&str], after: &[&str], script: &str) -> io::Result<()> {
    let mut command = Command::new("sfdisk");
    command.args(["--quiet", "--no-reread", "--no-tell-kernel"]).args(option).arg(disk).args(after);
    outcome(super::tool::run(&mut command, "fdisk", script, TIMEOUT)?)?;
    settle();
    Ok(())
}

/// udev removes and adds the partitions of a disk that was written. Containers have no udev.
fn settle() {
    let _ = Command::new("udevadm").args(["settle", "--timeout", "30"]).output();
}

/// Adds a partition. A disk without a table gets one.
///
/// # Errors
/// If the disk has no room, or cannot be written.
pub fn append(disk: &Path, len_bytes: u64, name: &str) -> io::Result<Partition> {
    let (option, head, start) = match table(disk)? {
        Some(table) => (&["--append"][..], "", table.largest_gap().0),
        None => (&[][..], "label: gpt\n", MIB),
    };
    edit(
        disk,
        option,
        &[],
        &format!("{head}start={}MiB, size={}MiB, type=lvm, name=\"{name}\"\n", start / MIB, len_bytes / MIB),
    )?;
    run("partx", &["--update"], disk, "")??;
    settle();
    let made = table(disk)?.into_iter().flat_map(|table| table.partitions).find(|it| it.name == name);
    made.ok_or_else(|| io::Error::other("the new partition table cannot be read"))
}

/// Gives a partition another name.
///
/// # Errors
/// If the disk cannot be written.
pub fn rename(disk: &Path, partition: &Partition, name: &str) -> io::Result<()> {
    edit(disk, &["--part-label"], &[&partition.number(), name], "")
}

/// Removes a partition, and with the last one the table.
///
/// # Errors
/// If it is in use, or the disk cannot be written.
pub fn delete(disk: &Path, partition: &Partition) -> io::Result<()> {
    if partition.node.exists() {
        run("partx", &["--delete", "--nr", &partition.number()], disk, "")??;
    }
    edit(disk, &["--delete"], &[&partition.number()], "")?;
    if table(disk)?.is_some_and(|table| table.partitions.is_empty()) {
        super::signatures::erase(disk)?;
        let file = std::fs::File::options().write(true).open(disk)?;
        file.write_all_at(&vec![0; MIB as usize], 0)?;
        file.sync_all()?;
    }
    Ok(())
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
    let Some(Table { partitions: found, .. }) = table(disk)? else { return Ok(None) };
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
    settle();
    find(disk, count)?.ok_or_else(|| io::Error::other("the new partition table cannot be read"))
}

/// Returns the output of a program, or its complaint. The outer error is that it did not run.
fn run(program: &str, options: &[&str], disk: &Path, input: &str) -> io::Result<io::Result<Vec<u8>>> {
    let mut command = Command::new(program);
    Ok(outcome(super::tool::run(command.args(options).arg(disk), "fdisk and util-linux", input, TIMEOUT)?))
}

fn outcome(output: std::process::Output) -> io::Result<Vec<u8>> {
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_of_a_removed_partition_is_found() {
        let partition = |start: u64, size: u64| Partition {
            node: "/dev/nvme0n1p12".into(),
            name: String::new(),
            start: start << 11,
            size: size << 11,
        };
        let table = |partitions| Table { partitions, lastlba: (1_000 << 11) - 34, sectorsize: 512 };
        assert_eq!(table(vec![partition(1, 300)]).largest_gap(), (301 * MIB, 698 * MIB));
        assert_eq!(table(vec![partition(701, 200), partition(1, 300)]).largest_gap(), (301 * MIB, 400 * MIB));
        assert_eq!(partition(1, 1).number(), "12");
    }
}
