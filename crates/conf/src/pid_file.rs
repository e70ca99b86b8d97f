//! Pid files. A daemon keeps its file locked as long as it runs.
//!
//! The process id alone is not reliable: a killed daemon does not remove its file, and the system may reuse
//! the id for another process. The system releases the lock however the process ends.

use crate::PidFileError;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Time for which locking is retried. A process that only checks the file holds the lock briefly.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_INTERVAL: Duration = Duration::from_millis(10);

/// A pid file held by this process. Dropping it removes the file.
#[derive(Debug)]
pub struct PidFile {
    path: PathBuf,
    _lock: File,
}

/// A running process. The handle never refers to a later process with the same id.
#[derive(Debug)]
pub struct Held {
    /// Process id of the daemon.
    pub pid: i32,
    handle: OwnedFd,
}

impl PidFile {
    /// Locks the file and writes the id of this process. Fails if another process runs as `name`.
    pub fn take(path: &Path, name: &str) -> Result<Self, PidFileError> {
        make_room(&path.with_file_name(".."));
        let failed = |source| PidFileError::Io { path: path.to_owned(), source };
        let open = || File::options().read(true).write(true).create(true).truncate(false).open(path);
        let mut file = open().map_err(failed)?;
        let until = Instant::now() + LOCK_TIMEOUT;
        loop {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                // The holder before may have removed the file that it had locked: nobody would find this daemon.
                Ok(()) if is_at(&file, path).map_err(failed)? => break,
                Ok(()) => file = open().map_err(failed)?,
                Err(Errno::WOULDBLOCK) if Instant::now() < until => sleep(LOCK_INTERVAL),
                Err(Errno::WOULDBLOCK) => {
                    let pid = read_pid(&mut file).map_err(failed)?.unwrap_or_default();
                    return Err(PidFileError::Running { name: name.to_owned(), pid });
                }
                Err(error) => return Err(failed(error.into())),
            }
        }
        let write = |file: &mut File| {
            file.set_len(0)?;
            file.rewind()?;
            writeln!(file, "{}", std::process::id())
        };
        write(&mut file).map_err(failed)?;
        Ok(PidFile { path: path.to_owned(), _lock: file })
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // Remove the file before the lock is released.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Returns the daemon that holds this pid file, or `None` if it is not running.
pub fn running(path: &Path) -> Result<Option<Held>, PidFileError> {
    find(path).map_err(|source| PidFileError::Io { path: path.to_owned(), source })
}

fn find(path: &Path) -> io::Result<Option<Held>> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    if !is_locked(&file)? {
        return Ok(None);
    }
    // Locked but still empty: the daemon is just starting and does not count as running yet.
    let Some(pid) = read_pid(&mut file)?.and_then(Pid::from_raw) else { return Ok(None) };
    let handle = match pidfd_open(pid, PidfdFlags::empty()) {
        Err(Errno::SRCH) => return Ok(None),
        opened => opened?,
    };
    // While the lock is held, the id is that of the holder. It still is, so the handle refers to the holder. A daemon
    // that has just locked the file of a killed one replaces the id first.
    if !is_locked(&file)? || read_pid(&mut file)? != Some(pid.as_raw_nonzero().get()) {
        return Ok(None);
    }
    Ok(Some(Held { pid: pid.as_raw_nonzero().get(), handle }))
}

/// Returns whether the path still leads to this file.
fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    let opened = file.metadata()?;
    match std::fs::metadata(path) {
        Ok(found) => Ok((found.dev(), found.ino()) == (opened.dev(), opened.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Releases the space that the monitors of a directory keep for a start on a full file system.
fn make_room(dir: &Path) {
    if rustix::fs::statvfs(dir).is_ok_and(|space| space.f_bavail * space.f_frsize < 1 << 20) {
        let dirs = dir.read_dir().into_iter().flatten().flatten();
        for dir in dirs.filter(|dir| dir.file_name().as_encoded_bytes().starts_with(b"mon.")) {
            let _ = std::fs::remove_file(dir.path().join("data/reserve.start"));
        }
    }
}

fn is_locked(file: &File) -> io::Result<bool> {
    match flock(file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => {
            flock(file, FlockOperation::Unlock)?;
            Ok(false)
        }
        Err(Errno::WOULDBLOCK) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

fn read_pid(file: &mut File) -> io::Result<Option<i32>> {
    let mut text = String::new();
    file.rewind()?;
    file.take(32).read_to_string(&mut text)?;
    Ok(text.trim().parse().ok())
}

impl Held {
    /// A child of this process. It must not have been waited for, since its id would be free then.
    pub fn of_child(child: &Child) -> io::Result<Held> {
        let pid = Pid::from_child(child);
        Ok(Held { pid: pid.as_raw_nonzero().get(), handle: pidfd_open(pid, PidfdFlags::empty())? })
    }

    /// A handle that becomes readable when the process ends.
    pub fn handle(&self) -> io::Result<OwnedFd> {
        self.handle.try_clone()
    }

    /// Sends a signal. Succeeds if the process has already ended.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.handle, signal) {
            Err(Errno::SRCH) => Ok(()),
            sent => Ok(sent?),
        }
    }

    /// Waits until the process has ended. Returns false after `timeout`.
    pub fn wait(&self, timeout: Duration) -> io::Result<bool> {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let until = Instant::now() + timeout;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let left = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: left.subsec_nanos().into() };
            match poll(&mut [PollFd::new(&self.handle, PollFlags::IN)], Some(&left)) {
                Err(Errno::INTR) => {}
                ready => return Ok(ready? > 0),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_file_has_one_holder_and_is_released_when_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("osd.0.pid");
        assert!(running(&path).unwrap().is_none());
        let held = PidFile::take(&path, "osd.0").unwrap();
        let pid = i32::try_from(std::process::id()).unwrap();
        assert_eq!(running(&path).unwrap().map(|held| held.pid), Some(pid));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{pid}\n"));
        let error = PidFile::take(&path, "osd.0").unwrap_err();
        assert_eq!(error.to_string(), format!("osd.0 is already running (process {pid})"));
        drop(held);
        assert!(!path.exists());
    }

    #[test]
    fn the_next_holder_of_a_pid_file_is_found_by_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("osd.0.pid");
        let held = PidFile::take(&path, "osd.0").unwrap();
        std::thread::scope(|scope| {
            let next = scope.spawn(|| PidFile::take(&path, "osd.0").unwrap());
            sleep(5 * LOCK_INTERVAL);
            drop(held);
            let _next = next.join().unwrap();
            assert!(running(&path).unwrap().is_some());
            assert!(PidFile::take(&path, "osd.0").is_err(), "one daemon has one file");
        });
    }

    #[test]
    fn a_reused_process_id_is_not_taken_for_the_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("osd.0.pid");
        // The file of a killed daemon. Its process id is in use by another process, here the test itself.
        std::fs::write(&path, format!("{}\n", std::process::id())).unwrap();
        assert!(running(&path).unwrap().is_none());
        for text in ["", "x", "0", "-1", "99999999999999999999"] {
            std::fs::write(&path, text).unwrap();
            assert!(running(&path).unwrap().is_none(), "{text:?}");
        }
        // A new daemon can take over the file.
        let _held = PidFile::take(&path, "osd.0").unwrap();
        assert!(running(&path).unwrap().is_some());
    }
}
