//! The room that a store in a sparse file has on its file system.

use super::file::FileMedium;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Space that stores leave to monitors, logs and their own indexes: this share (1 / n), up to so many bytes.
const RESERVE: (u64, u64) = (10, 1 << 30);
/// Time after which the stores that share the file system are counted again.
const RECOUNT_AFTER: Duration = Duration::from_secs(10);

/// Watches the file system of a store.
#[derive(Debug)]
pub(crate) struct Sparse {
    stores: u64,
    counted_at: Instant,
}

impl Sparse {
    /// `None` for a block device, and on a file system that does not tell its size.
    pub fn of(medium: &FileMedium) -> Option<Sparse> {
        let is_sized = medium.path().is_file() && rustix::fs::fstatvfs(medium.fd()).ok()?.f_blocks > 0;
        is_sized.then(|| Sparse { stores: count_stores(medium.path()), counted_at: Instant::now() })
    }

    /// Bytes by which the file may grow; `None` if all its holes can be filled.
    pub fn room_bytes(&mut self, medium: &FileMedium) -> Option<u64> {
        if self.counted_at.elapsed() >= RECOUNT_AFTER {
            (self.stores, self.counted_at) = (count_stores(medium.path()), Instant::now());
        }
        let (space, file) = (rustix::fs::fstatvfs(medium.fd()).ok()?, rustix::fs::fstat(medium.fd()).ok()?);
        let reserve = (space.f_blocks * space.f_frsize / RESERVE.0).min(RESERVE.1);
        let room = (space.f_bavail * space.f_frsize).saturating_sub(reserve) / self.stores;
        (room + 512 * (file.st_blocks as u64) < file.st_size as u64).then_some(room)
    }
}

/// Number of files on the same file system that have this one's name, in the directories beside its own.
fn count_stores(path: &Path) -> u64 {
    let count = || {
        let (name, device) = (path.file_name()?, path.metadata().ok()?.dev());
        let dirs = path.parent()?.parent()?.read_dir().ok()?.flatten();
        let files = dirs.filter_map(|dir| dir.path().join(name).metadata().ok());
        Some(files.filter(|file| file.is_file() && file.dev() == device).count() as u64)
    };
    count().unwrap_or(0).max(1)
}
