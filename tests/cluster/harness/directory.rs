//! Directories of clusters. They are in memory if the machine is large enough: on a shared machine, a disk can take
//! ten times longer than an hour before, and OSDs with such a disk are marked down.

use std::path::Path;
use tempfile::TempDir;

/// Room for the tests that run at once: stores that are filled, and the files that fill them. In bytes.
const ROOM: u64 = 10 << 30;

/// Creates a directory that is removed when dropped. `TMPDIR` chooses another place.
pub fn create() -> TempDir {
    let memory = Path::new("/dev/shm");
    let dir = if std::env::var_os("TMPDIR").is_none() && has_room(memory) {
        tempfile::tempdir_in(memory)
    } else {
        tempfile::tempdir()
    };
    let dir = dir.unwrap();
    super::logs::print_when_hanging(dir.path());
    dir
}

/// Whether a file system in memory has room, and leaves as much to processes. What is in use at the moment does not
/// count, so that all tests of a machine use the same place.
fn has_room(memory: &Path) -> bool {
    let size = rustix::fs::statvfs(memory).map_or(0, |fs| fs.f_blocks * fs.f_frsize);
    let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"));
    let total = total.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or(0) << 10;
    size >= ROOM && total >= 2 * ROOM
}
