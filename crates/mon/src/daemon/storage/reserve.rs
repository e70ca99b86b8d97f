//! Space that a monitor sets aside, so that the cluster can still delete when its file system is full.
//!
//! It consists of blocks behind the end of a file, so no content changes. A file system that cannot allocate those has no
//! reserve.

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Two empty files with the reserve. The monitor removes the first. OSDs that still take writes may use that up and
/// stop, so the second is left to the next daemon that starts (`cairn_conf::PidFile`).
const FILES: [&str; 2] = ["reserve", "reserve.start"];
const BYTES_MAX: u64 = 64 << 20;
/// Most of the file system (1 / n) that the reserve takes.
const SHARE: u64 = 16;
/// Space ahead of the log's end, which no other program can take.
const LOG_AHEAD_BYTES: u64 = 1 << 20;

/// Gives the reserve up if a write of `bytes` would about fill the file system, and takes it when there is plenty.
pub(super) fn before_write(dir: &Path, bytes: usize) {
    let Ok(space) = statvfs(dir) else { return };
    let free = (space.f_bavail * space.f_frsize).saturating_sub(bytes as u64);
    let size = BYTES_MAX.min(space.f_blocks * space.f_frsize / SHARE);
    if free < size / 4 && std::fs::remove_file(dir.join(FILES[0])).is_ok() {
        tracing::warn!(dir = %dir.display(), "the file system is full: the monitor uses its reserve");
    }
    for path in FILES.map(|name| dir.join(name)) {
        if free > 4 * size
            && !path.metadata().is_ok_and(|found| found.blocks() > 0)
            && let Ok(file) = File::create(&path)
        {
            let _ = fallocate(file, FallocateFlags::KEEP_SIZE, 0, size / 2);
        }
    }
}

/// Keeps the space for the next frames of a log.
pub(super) fn extend_log(log: &File) {
    let Ok(found) = log.metadata() else { return };
    if found.blocks() * 512 < found.len() + LOG_AHEAD_BYTES {
        let _ = fallocate(log, FallocateFlags::KEEP_SIZE, found.len(), 2 * LOG_AHEAD_BYTES);
    }
}
