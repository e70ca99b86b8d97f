//! Keeps the writer and the readers of a medium apart.
//!
//! A file has an `flock`. On a block device that lock belongs to udev, which takes it after each writer's close, and
//! holds back the disk's events while somebody else has it exclusively. So a block device has an open file description
//! lock, which udev does not use.

use super::file::Access;
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Fails with [`io::ErrorKind::WouldBlock`] if the medium is in use.
pub(super) fn take(file: &File, is_block_device: bool, access: Access) -> io::Result<()> {
    match (is_block_device, access) {
        (false, Access::ReadWrite) => Ok(flock(file, FlockOperation::NonBlockingLockExclusive)?),
        (false, Access::ReadOnly) => Ok(flock(file, FlockOperation::NonBlockingLockShared)?),
        (true, Access::ReadWrite) => set(file, libc::F_WRLCK),
        (true, Access::ReadOnly) => {
            // OSDs of older releases have only this lock. udev shares it.
            flock(file, FlockOperation::NonBlockingLockShared)?;
            set(file, libc::F_RDLCK)
        }
    }
}

/// Releases the locks of a file that is closed next, so failures are ignored.
pub(super) fn release(file: &File) {
    let _ = flock(file, FlockOperation::NonBlockingUnlock);
    let _ = set(file, libc::F_UNLCK);
}

/// Sets the open file description lock of the whole file.
fn set(file: &File, kind: libc::c_int) -> io::Result<()> {
    let lock = libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    // SAFETY: this command reads one `flock` at its argument, and keeps no pointer.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
