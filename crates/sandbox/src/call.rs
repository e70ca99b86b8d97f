//! A system call that waits for the broker: its arguments, and the ways to answer it.

use crate::checked;
use libc::{iovec, seccomp_notif, seccomp_notif_addfd, seccomp_notif_resp};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{SockAddr, SockAddrStorage, Socket};
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Child;

/// Bytes that are read of a path. No name that a program is given is longer.
const PATH_LEN_MAX: usize = 256;
/// Readable memory may end at each multiple of this.
const PAGE_LEN: u64 = 4096;

/// The calls of one program.
pub struct Listener {
    calls: OwnedFd,
    process: OwnedFd,
}

pub struct Call<'a> {
    listener: &'a Listener,
    notice: seccomp_notif,
}

pub enum Answer {
    /// The kernel carries the call out.
    Continue,
    /// The broker has, and the call returns this.
    Done(i64),
}

impl Listener {
    /// `calls` comes from the filter of `child`.
    pub fn new(calls: OwnedFd, child: &Child) -> io::Result<Listener> {
        if read_memory(child.id(), 0, &mut [0]).is_err_and(|error| error.raw_os_error() == Some(libc::EPERM))
        {
            return Err(io::Error::other(
                "its sandbox must read its memory: set kernel.yama.ptrace_scope to at most 1, or to 2 for root",
            ));
        }
        Ok(Listener { calls, process: pidfd_open(Pid::from_child(child), PidfdFlags::empty())? })
    }

    /// Waits for a call; `None` when the program has ended.
    pub fn next(&self) -> Option<Call<'_>> {
        loop {
            let mut watched = [&self.calls, &self.process].map(|file| PollFd::new(file, PollFlags::IN));
            match poll(&mut watched, None) {
                Err(Errno::INTR) => continue,
                Ok(_) if watched[0].revents() == PollFlags::IN && watched[1].revents().is_empty() => {}
                _ => return None,
            }
            // SAFETY: the structure has only numbers.
            let mut notice: seccomp_notif = unsafe { std::mem::zeroed() };
            // It fails if a signal has interrupted the call.
            // SAFETY: the request writes this structure.
            if unsafe { libc::ioctl(self.calls.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &mut notice) }
                == 0
            {
                return Some(Call { listener: self, notice });
            }
        }
    }
}

impl Call<'_> {
    pub fn number(&self) -> i64 {
        self.notice.data.nr.into()
    }

    pub fn argument(&self, index: usize) -> u64 {
        self.notice.data.args[index]
    }

    /// The path to which an argument points.
    pub fn path(&self, index: usize) -> io::Result<PathBuf> {
        let mut bytes = [0; PATH_LEN_MAX];
        read_memory(self.notice.pid, self.argument(index), &mut bytes)?;
        Ok(until_zero(OsStr::from_bytes(&bytes).as_ref()).to_owned())
    }

    /// The address of a socket to which an argument points. The next argument has its length.
    pub fn address(&self, index: usize) -> io::Result<SockAddr> {
        let mut storage = SockAddrStorage::zeroed();
        let len = storage.size_of().min(self.argument(index + 1) as u32);
        // SAFETY: any bytes are valid for the storage, which has this size.
        let bytes = unsafe { storage.view_as::<[u8; size_of::<libc::sockaddr_storage>()]>() };
        read_memory(self.notice.pid, self.argument(index), &mut bytes[..len as usize])?;
        // SAFETY: all of the storage is initialised, so an address that is too short for its family ends in zeros.
        Ok(unsafe { SockAddr::new(storage, len) })
    }

    /// A copy of the descriptor in the first argument.
    pub fn socket(&self) -> io::Result<Socket> {
        Ok(pidfd_getfd(&self.listener.process, self.argument(0) as i32, PidfdGetfdFlags::empty())?.into())
    }

    /// Gives the program a descriptor, in place of the one with the number `replaced`. Returns its number.
    pub fn add_descriptor(&self, file: impl AsFd, replaced: Option<u32>) -> io::Result<i64> {
        let request = seccomp_notif_addfd {
            id: self.notice.id,
            flags: replaced.map_or(0, |_| libc::SECCOMP_ADDFD_FLAG_SETFD as u32),
            srcfd: file.as_fd().as_raw_fd() as u32,
            newfd: replaced.unwrap_or(0),
            newfd_flags: libc::O_CLOEXEC as u32,
        };
        // SAFETY: the request reads this structure.
        checked(unsafe {
            libc::ioctl(self.listener.calls.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_ADDFD, &request)
        })
    }

    pub fn answer(self, answer: io::Result<Answer>) {
        let mut response = seccomp_notif_resp { id: self.notice.id, val: 0, error: 0, flags: 0 };
        match answer {
            Ok(Answer::Continue) => response.flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
            Ok(Answer::Done(value)) => response.val = value,
            Err(error) => response.error = -error.raw_os_error().unwrap_or(libc::EINVAL),
        }
        // It fails if the program has ended.
        // SAFETY: the request reads this structure.
        unsafe { libc::ioctl(self.listener.calls.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &response) };
    }
}

/// Fills `bytes` from a thread's memory, as far as that can be read.
fn read_memory(thread: u32, address: u64, bytes: &mut [u8]) -> io::Result<()> {
    let first_len = bytes.len().min((PAGE_LEN - address % PAGE_LEN) as usize);
    let local = iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: bytes.len() };
    let remote = [(address, first_len), (address.wrapping_add(first_len as u64), bytes.len() - first_len)]
        .map(|(at, iov_len)| iovec { iov_base: at as *mut _, iov_len });
    // SAFETY: the kernel writes only to `bytes`. The other addresses are not those of this process.
    let read = unsafe { libc::process_vm_readv(thread as i32, &local, 1, remote.as_ptr(), 2, 0) };
    checked(read as i64).map(drop)
}

/// The part of a path before its first zero.
pub fn until_zero(path: &Path) -> &Path {
    OsStr::from_bytes(path.as_os_str().as_bytes().split(|byte| *byte == 0).next().unwrap_or_default())
        .as_ref()
}
