//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! Runs programs that handle untrusted input, such as QEMU and `qemu-img`, without the rights of cairn.
//!
//! | layer | needs | module |
//! |---|---|---|
//! | a user id of its own | root | `identity` |
//! | no capabilities, and no way to gain some | | this one |
//! | only the system's programs and libraries, and the files that it was given | Landlock, else it is left out | `paths` |
//! | only the sockets and addresses that it was given | | `seccomp`, `call`, `broker` |
//!
//! QEMU and its tools take most files only by name, and their user id may open none of them. So the broker opens the
//! files that a program was given, and hands it the descriptors. `docs/internals/sandbox.md` has the reasons.

mod broker;
mod call;
pub mod descriptor;
mod identity;
mod paths;
mod seccomp;
#[cfg(test)]
mod tests;

pub use identity::Identity;

use broker::{Broker, GivenFile};
use call::Listener;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, getpid, getppid, set_parent_process_death_signal};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;

/// The variables that a program inherits. Others may hold secrets.
const ENVIRONMENT: [&str; 3] = ["PATH", "LD_LIBRARY_PATH", "TZ"];

/// What a program may do with a file, or in a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Only read.
    Read,
    /// Read and write.
    Write,
}

/// The way in which a program addresses another computer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// With a connection.
    Tcp,
    /// With single datagrams. A ping counts as one.
    Udp,
}

/// Decides what a program may do with IP. A program that runs an attacker's code can still send datagrams in other ways.
pub trait Network: Send + Sync {
    /// Whether it may send to this address. It may always answer a datagram that came to a port at which it listens.
    fn may_reach(&self, protocol: Protocol, to: SocketAddr) -> bool;

    /// Whether it may listen at this port, also if that is one of root.
    fn may_listen(&self, port: u16) -> bool;
}

/// A program that is about to start, with all that it may use.
pub struct Sandbox {
    command: Command,
    user_id: Option<u32>,
    broker: Broker,
    directories: Vec<(PathBuf, Access)>,
    /// Descriptors that it inherits.
    passed: Vec<RawFd>,
    /// The process with which it ends.
    parent: Option<Pid>,
}

impl Sandbox {
    /// Prepares the program at this path. Keep `identity` until the program has ended.
    pub fn new(identity: &Identity, program: &Path) -> io::Result<Self> {
        // The program's user may not be able to follow a link.
        let mut command = Command::new(program.canonicalize()?);
        command.arg0(program.file_name().unwrap_or_default()).current_dir("/").env_clear();
        command.envs(ENVIRONMENT.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        Ok(Sandbox {
            command,
            user_id: identity.user_id(),
            broker: Broker::default(),
            directories: Vec::new(),
            passed: Vec::new(),
            parent: None,
        })
    }

    /// The command, for its arguments and its standard files.
    pub fn command(&mut self) -> &mut Command {
        &mut self.command
    }

    /// Says where the files and sockets are that the program is given by relative names.
    pub fn resolve_in(&mut self, dir: &Path) {
        dir.clone_into(&mut self.broker.dir);
    }

    /// Lets the program open a file by exactly this name, whoever owns it. It must be unable to replace the file.
    pub fn allow_file(&mut self, name: impl Into<PathBuf>, access: Access) {
        self.broker.files.push(GivenFile { name: name.into(), access, open: None });
    }

    /// Lets the program open a file by the name that [`path_of`] returns. Keep it open until the program has started.
    pub fn allow_open_file(&mut self, file: &impl AsFd, access: Access) -> io::Result<()> {
        let open = Some(file.as_fd().try_clone_to_owned()?);
        self.broker.files.push(GivenFile { name: path_of(file).into(), access, open });
        // Programs ask for the type of a file before they open it.
        self.pass(file);
        Ok(())
    }

    /// Lets the program use a directory, as far as the permissions of its user do.
    pub fn allow_directory(&mut self, path: impl Into<PathBuf>, access: Access) {
        self.directories.push((path.into(), access));
    }

    /// Lets the program connect to the Unix socket with exactly this name, whoever owns it.
    pub fn allow_connecting(&mut self, name: impl Into<PathBuf>) {
        self.broker.servers.push(name.into());
    }

    /// Lets the program listen at the Unix socket with exactly this name. This process owns the socket's file.
    pub fn allow_listening(&mut self, name: impl Into<PathBuf>) {
        self.broker.listeners.push(name.into());
    }

    /// Lets the program use IP.
    pub fn allow_network(&mut self, network: Arc<dyn Network>) {
        self.broker.network = Some(network);
    }

    /// Lets the program inherit a descriptor under the same number. Keep it open until the program has started.
    pub fn pass(&mut self, file: &impl AsFd) {
        self.passed.push(file.as_fd().as_raw_fd());
    }

    /// Has the kernel kill the program when the thread that starts it ends.
    pub fn end_with_thread(&mut self) {
        self.parent = Some(getpid());
    }

    /// Starts the program.
    pub fn spawn(self) -> io::Result<Child> {
        let Sandbox { mut command, user_id, broker, directories, passed, parent } = self;
        let program = PathBuf::from(command.get_program());
        let may_remove = directories.iter().any(|(_, access)| *access == Access::Write);
        let (to_child, to_parent) = UnixStream::pair()?;
        let entry = Entry {
            user_id,
            passed,
            parent,
            rules: paths::Rules::new(&program, &directories).map_err(io::Error::other)?,
            filter: seccomp::Filter::new(broker.network.is_some(), may_remove),
            to_parent: to_parent.into(),
        };
        // SAFETY: the function only makes system calls. It allocates nothing and takes no locks.
        unsafe { command.pre_exec(move || entry.enter()) };
        let spawned = command.spawn();
        // It has this process's copies of the program's descriptors.
        drop(command);
        let mut child = spawned.map_err(|error| explain(error, &program))?;
        if let Err(error) = start_broker(broker, &child, &to_child) {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
            return Err(error);
        }
        Ok(child)
    }
}

fn start_broker(broker: Broker, child: &Child, to_child: &UnixStream) -> io::Result<()> {
    let calls = descriptor::receive(to_child, &mut [0])?.1.ok_or(io::ErrorKind::UnexpectedEof)?;
    let listener = Listener::new(calls, child)?;
    std::thread::Builder::new().name("sandbox".to_owned()).spawn(move || broker.serve(&listener)).map(drop)
}

fn explain(error: io::Error, program: &Path) -> io::Error {
    let cause = match error.raw_os_error() {
        Some(libc::EACCES) => {
            format!("it runs without privileges, so all users must be able to run {}", program.display())
        }
        Some(libc::EBUSY | libc::EINVAL | libc::ENOSYS) => {
            "its sandbox needs seccomp with a listener, which this kernel or container does not offer"
                .to_owned()
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{cause} ({error})"))
}

/// The steps between `fork` and `exec`.
struct Entry {
    user_id: Option<u32>,
    passed: Vec<RawFd>,
    /// The process with which it ends.
    parent: Option<Pid>,
    rules: Option<paths::Rules>,
    filter: seccomp::Filter,
    to_parent: OwnedFd,
}

impl Entry {
    fn enter(&self) -> io::Result<()> {
        // Whoever has started cairn may have left descriptors open. Linux before 5.11 lacks this call.
        // SAFETY: it takes no pointers, and closes nothing before `exec`.
        unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
        for number in &self.passed {
            // SAFETY: the caller keeps the descriptor open. Otherwise this fails.
            fcntl_setfd(unsafe { BorrowedFd::borrow_raw(*number) }, FdFlags::empty())?;
        }
        for capability in 0..64 as libc::c_ulong {
            // Only root may do this, and it fails for numbers that the kernel does not have.
            // SAFETY: it takes no pointers.
            unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability) };
        }
        self.user_id.map_or(Ok(()), identity::assume)?;
        let none = CapabilitySet::empty();
        set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
        set_no_new_privs(true)?;
        // A change of the user id would undo this.
        if self.parent.is_some() {
            set_parent_process_death_signal(Some(Signal::KILL))?;
            // The parent may have ended before the call.
            if getppid() != self.parent {
                return Err(rustix::io::Errno::SRCH.into());
            }
        }
        self.rules.as_ref().map_or(Ok(()), paths::Rules::enforce)?;
        descriptor::send(&self.to_parent, &[0], self.filter.install()?).map(drop)
    }
}

/// The name by which a program opens a file after [`Sandbox::allow_open_file`], even one without a name.
pub fn path_of(file: &impl AsFd) -> String {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd())
}

/// Returns the path of a program, or an error of the kind `NotFound`.
pub fn find(program: &str) -> io::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let runs =
        |file: &PathBuf| file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    std::env::split_paths(&path)
        .map(|folder| folder.join(program))
        .find(runs)
        .ok_or(io::ErrorKind::NotFound.into())
}

/// The result of a system call that returns -1 for an error.
fn checked(returned: impl Into<i64>) -> io::Result<i64> {
    match returned.into() {
        -1 => Err(io::Error::last_os_error()),
        value => Ok(value),
    }
}
