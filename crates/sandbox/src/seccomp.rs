//! The filter of a program's system calls. It denies some, and leaves others to the broker.

use crate::checked;
use libc::{
    BPF_ABS, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W, SECCOMP_RET_ALLOW,
    SECCOMP_RET_ERRNO, SECCOMP_RET_KILL_PROCESS, SECCOMP_RET_USER_NOTIF, c_long, c_ulong, seccomp_data,
    sock_filter, sock_fprog,
};
use std::io;
use std::mem::offset_of;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

/// The kernel's `AUDIT_ARCH_*`. Other architectures have other numbers for their calls.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;
/// The calls of the x32 ABI have this bit.
const X32: u32 = 0x4000_0000;

const DENY: u32 = SECCOMP_RET_ERRNO | libc::EACCES as u32;
const MISSING: u32 = SECCOMP_RET_ERRNO | libc::ENOENT as u32;
const UNKNOWN: u32 = SECCOMP_RET_ERRNO | libc::ENOSYS as u32;

fn load(offset: usize) -> sock_filter {
    sock_filter { code: (BPF_LD | BPF_W | BPF_ABS) as u16, jt: 0, jf: 0, k: offset as u32 }
}

/// Skips `jt` instructions if the test holds, and `jf` otherwise.
fn jump(test: u32, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { code: (BPF_JMP | test) as u16, jt, jf, k }
}

fn finish(action: u32) -> sock_filter {
    sock_filter { code: BPF_RET as u16, jt: 0, jf: 0, k: action }
}

/// Decides a call. Others go on with their number loaded.
fn on_call(number: c_long, action: u32) -> [sock_filter; 2] {
    [jump(BPF_JEQ, number as u32, 0, 1), finish(action)]
}

/// Decides a call by a test of the low half of an argument.
fn on_argument(number: c_long, index: usize, test: (u32, u32), holds: u32, other: u32) -> [sock_filter; 5] {
    [
        jump(BPF_JEQ, number as u32, 0, 4),
        load(offset_of!(seccomp_data, args) + 8 * index),
        jump(test.0, test.1, 0, 1),
        finish(holds),
        finish(other),
    ]
}

pub struct Filter(Vec<sock_filter>);

impl Filter {
    pub fn new(has_network: bool, may_remove: bool) -> Filter {
        let mut code = vec![
            load(offset_of!(seccomp_data, arch)),
            jump(BPF_JEQ, ARCHITECTURE, 1, 0),
            finish(SECCOMP_RET_KILL_PROCESS),
            load(offset_of!(seccomp_data, nr)),
            jump(BPF_JGE, X32, 0, 1),
            finish(UNKNOWN),
        ];
        // A ring creates and connects sockets without these calls.
        code.extend(on_call(libc::SYS_io_uring_setup, UNKNOWN));
        // It would release a lock that the program shares with its parent.
        code.extend(on_call(libc::SYS_flock, DENY));
        // It would type into the terminal of a command.
        code.extend(on_argument(
            libc::SYS_ioctl,
            1,
            (BPF_JEQ, libc::TIOCSTI as u32),
            DENY,
            SECCOMP_RET_ALLOW,
        ));
        if !may_remove {
            // QEMU removes the name of a socket before it binds it, and accepts only this error.
            code.extend(on_call(libc::SYS_unlinkat, MISSING));
            #[cfg(target_arch = "x86_64")]
            code.extend(on_call(libc::SYS_unlink, MISSING));
        }
        for number in [libc::SYS_openat, libc::SYS_connect, libc::SYS_bind] {
            code.extend(on_call(number, SECCOMP_RET_USER_NOTIF));
        }
        if has_network {
            // `send` and `recv` are the same calls without an address.
            let none = (BPF_JEQ, 0);
            for number in [libc::SYS_sendto, libc::SYS_recvfrom] {
                code.extend(on_argument(number, 5, none, SECCOMP_RET_ALLOW, SECCOMP_RET_USER_NOTIF));
            }
            // It would open a connection without `connect`.
            let fast_open = (BPF_JSET, libc::MSG_FASTOPEN as u32);
            code.extend(on_argument(libc::SYS_sendmsg, 2, fast_open, DENY, SECCOMP_RET_ALLOW));
            code.extend(on_argument(libc::SYS_sendmmsg, 3, fast_open, DENY, SECCOMP_RET_ALLOW));
        } else {
            let unix = (BPF_JEQ, libc::AF_UNIX as u32);
            code.extend(on_argument(libc::SYS_socket, 0, unix, SECCOMP_RET_ALLOW, DENY));
        }
        code.push(finish(SECCOMP_RET_ALLOW));
        Filter(code)
    }

    /// Applies the filter to this thread. Returns the listener for the broker.
    pub fn install(&self) -> io::Result<OwnedFd> {
        // Since Linux 5.19, a signal does not repeat a call that the broker is carrying out.
        let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
        let listener = self
            .install_with(flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV)
            .or_else(|_| self.install_with(flags))?;
        // SAFETY: with this flag, the call returns a new descriptor.
        Ok(unsafe { OwnedFd::from_raw_fd(listener as RawFd) })
    }

    fn install_with(&self, flags: c_ulong) -> io::Result<i64> {
        let program = sock_fprog { len: self.0.len() as u16, filter: self.0.as_ptr().cast_mut() };
        // SAFETY: the kernel copies that many instructions.
        checked(unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &program) })
    }
}
