//! Gives the files on the volume of an unprivileged container the owners that they have inside it. All of this blocks.

use super::ext4;
use crate::spool::Spool;
use crate::vm::IdRange;
use anyhow::{Context, ensure};
use cairn_sandbox::path_of;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Read;

const ROOT: u32 = 2;
const DIRECTORY: u32 = 0o04;
const REGULAR: u32 = 0o10;
/// Bytes from which [`check`] tells the file system.
pub const START_LEN: usize = 2048;
/// Most files with capabilities. Each needs a descriptor.
const CAPABLE_MAX: usize = 512;

struct Inode {
    mode: u32,
    uid: u32,
    gid: u32,
}

/// Fails unless a volume begins as ext4.
pub fn check(start: &[u8]) -> anyhow::Result<()> {
    ensure!(
        start.get(0x438..0x43a) == Some(&[0x53, 0xef]),
        "it has no ext4 file system; import a vzdump archive of the container instead"
    );
    Ok(())
}

/// Copies a volume to a temporary file, and changes the owners there.
pub fn mapped(volume: &mut dyn Read, len: u64, map: &[IdRange], mut spool: Spool) -> anyhow::Result<File> {
    let (disk, dir) = (spool.save(volume, Some(len))?, spool.dir.clone());
    ext4::recover(&disk)?;
    let (mut inodes, mut level) = (BTreeMap::new(), vec![ROOT]);
    while !level.is_empty() {
        let commands: String = level.drain(..).map(|directory| format!("ls -p <{directory}>\n")).collect();
        for (number, inode) in
            entries(&ext4::query(&dir, &disk, &commands)?).context("debugfs has an unknown answer")?
        {
            let is_directory = inode.mode >> 12 == DIRECTORY;
            if number != 0 && inodes.insert(number, inode).is_none() && is_directory && number != ROOT {
                level.push(number);
            }
        }
    }
    // An owner outside the map, as that of lost+found, stays.
    let inside = |is_group, id: u32| {
        let mut ranges = map.iter().filter(|range| range.is_group == is_group);
        ranges.find_map(|range| {
            range.inside.checked_add(id.checked_sub(range.outside).filter(|at| *at < range.count)?)
        })
    };
    let (mut commands, mut staged) = (String::new(), Vec::new());
    for (number, Inode { uid, gid, .. }) in &inodes {
        for (field, id) in [("uid", inside(false, *uid)), ("gid", inside(true, *gid))] {
            id.iter().try_for_each(|id| writeln!(commands, "sif <{number}> {field} {id}"))?;
        }
    }
    let programs = inodes.iter().filter(|(_, inode)| inode.mode >> 12 == REGULAR && inode.mode & 0o111 != 0);
    let lists: String = programs.map(|(number, _)| format!("ea_list <{number}>\n")).collect();
    for (number, value) in capabilities(&String::from_utf8_lossy(&ext4::query(&dir, &disk, &lists)?)) {
        ensure!(
            staged.len() < CAPABLE_MAX,
            "more than {CAPABLE_MAX} files have capabilities; import a vzdump archive instead"
        );
        let file = spool.save(&mut &value[..], None)?;
        writeln!(commands, "ea_set -f {} <{number}> security.capability", path_of(&file))?;
        staged.push(file);
    }
    ext4::edit(&dir, &disk, commands.as_bytes(), &staged)?;
    Ok(disk)
}

/// Reads lines such as `/12/100644/0/0/name/5/`. A name may have any byte but the slash.
fn entries(listing: &[u8]) -> Option<Vec<(u32, Inode)>> {
    let fields: Vec<_> = listing.split(|byte| *byte == b'/').collect();
    let number = |field, radix| Some(i64::from_str_radix(str::from_utf8(field).ok()?, radix).ok()? as u32);
    let entry = |&[_, inode, mode, uid, gid, ..]: &[_; 7]| {
        Some((
            number(inode, 10)?,
            Inode { mode: number(mode, 8)?, uid: number(uid, 10)?, gid: number(gid, 10)? },
        ))
    };
    fields.as_chunks().0.iter().map(entry).collect()
}

/// Finds the capabilities of version 3, which hold only in their user namespace, and returns them as version 2.
fn capabilities(listing: &str) -> Vec<(u32, Vec<u8>)> {
    let of_inode = |part: &str| {
        let (number, attributes) = part.split_once('>')?;
        let line =
            attributes.lines().find_map(|line| line.trim().strip_prefix("security.capability (24) = "))?;
        let mut value = line
            .split(' ')
            .map(|byte| u8::from_str_radix(byte, 16).ok())
            .take(20)
            .collect::<Option<Vec<_>>>()?;
        *value.get_mut(3)? = 2;
        Some((number.parse().ok()?, value))
    };
    listing.split("ea_list <").filter_map(of_inode).collect()
}

/// The body of a fuzz target.
pub fn read_any(bytes: &[u8]) {
    let _ = (entries(bytes), capabilities(&String::from_utf8_lossy(bytes)));
}
