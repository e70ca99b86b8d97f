//! Daemons as processes of this machine.

use crate::NodeError;
use crate::crashes::{last_panic, oom_kills};
use crate::directory::{hold, node_pid_file, release, up_pid_file};
use crate::service::LOOK_INTERVAL;
use cairn_conf::{Held, Layout, running};
use cairn_types::{EntityKind, EntityName};
use rustix::process::Signal;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Longest time until a daemon has written its pid file.
pub const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a node agent that has not started a daemon is probably waiting, since the daemon has
/// failed before. It starts the daemon at once after it has seen it stopped by an operator.
const PAUSE_SUSPECTED: Duration = Duration::from_secs(3);
/// Time between two checks for the pid file.
pub(crate) const START_INTERVAL: Duration = Duration::from_millis(5);
/// Time for which a daemon that was started by itself is watched. Errors in its files or ports show within
/// it.
const GRACE: Duration = Duration::from_millis(300);
/// Most bytes at the end of a log that are searched for the reason of a failure.
const LOG_TAIL_BYTES: u64 = 16 << 10;
/// A daemon that ends with an error sooner has failed to start, which is no crash.
const STARTED_AFTER: Duration = Duration::from_secs(2);

/// Settings for mimalloc, unless the environment has them already.
///
/// The first is the time in milliseconds for which unused memory is kept before it is returned to the system.
/// With the default of 10 ms, or with one second, a daemon under load needs the memory again and pays for
/// each page. The second disables huge pages, since the kernel would clear 2 MiB when the first byte of each
/// is used.
const ALLOCATOR: [(&str, &str); 2] = [("MIMALLOC_PURGE_DELAY", "10000"), ("MIMALLOC_ALLOW_THP", "0")];

/// Starts daemons.
#[derive(Clone, Debug)]
pub struct Launcher {
    layout: Layout,
    /// Path of this program. It is read once: after an update it leads to the new version.
    program: PathBuf,
    /// Process with which the daemons end.
    follow: Option<u32>,
}

impl Launcher {
    /// Starts daemons of this directory. If `follow` is given, they end with that process.
    pub fn new(layout: Layout, follow: Option<u32>) -> Result<Self, NodeError> {
        let program = std::env::current_exe().map_err(NodeError::Program)?;
        Ok(Launcher { layout, program, follow })
    }

    /// The directory of the daemons.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Starts a daemon without waiting for it.
    pub fn start(&self, name: &EntityName) -> Result<Process, NodeError> {
        let failed = |source| NodeError::Start { name: name.clone(), source };
        let dir = std::path::absolute(self.layout.entity_dir(name)).map_err(failed)?;
        let path = self.layout.log_file(name);
        let open = File::options().append(true).create(true).open(&path);
        let log = open.map_err(|source| NodeError::Log { path, source })?;
        let log_from = log.metadata().map_or(0, |metadata| metadata.len());
        let mut command = Command::new(&self.program);
        command.arg("daemon").arg(name.kind().as_str()).arg("--dir").arg(dir);
        if let Some(pid) = self.follow {
            command.arg("--follow").arg(pid.to_string());
        }
        command.stdin(Stdio::null()).stdout(log.try_clone().map_err(failed)?).stderr(log);
        for (name, value) in ALLOCATOR {
            if std::env::var_os(name).is_none() {
                command.env(name, value);
            }
        }
        // Ctrl-C in the terminal must reach only the process that watches the daemon.
        if name.kind() == EntityKind::Mon {
            // With autogroups, a monitor can have priority over VMs only in a session of its own.
            // SAFETY: the function only makes a system call. It allocates nothing and takes no locks.
            unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
        } else {
            command.process_group(0);
        }
        let child = command.spawn().map_err(failed)?;
        let held = Held::of_child(&child).map_err(failed)?;
        Ok(Process {
            name: name.clone(),
            held,
            child: Some(child),
            log: self.layout.log_file(name),
            log_from,
            since: (Instant::now(), oom_kills()),
        })
    }

    /// Returns the process of a daemon that runs already.
    pub fn find(&self, name: &EntityName) -> Result<Option<Process>, NodeError> {
        let Some(held) = running(&self.layout.pid_file(name))? else { return Ok(None) };
        let log = self.layout.log_file(name);
        let log_from = std::fs::metadata(&log).map_or(0, |metadata| metadata.len());
        Ok(Some(Process {
            name: name.clone(),
            held,
            child: None,
            log,
            log_from,
            since: (Instant::now(), oom_kills()),
        }))
    }
}

/// The process of a daemon.
#[derive(Debug)]
pub struct Process {
    name: EntityName,
    held: Held,
    /// `None` if another process has started the daemon.
    child: Option<Child>,
    log: PathBuf,
    /// Offset in the log at which this run begins, or at which the process was found.
    log_from: u64,
    /// When the process was started or found, and the count of [`oom_kills`] then.
    since: (Instant, u64),
}

impl Process {
    /// Name of the daemon.
    pub fn name(&self) -> &EntityName {
        &self.name
    }

    /// Process id.
    pub fn pid(&self) -> i32 {
        self.held.pid
    }

    /// Handle of the process.
    pub(crate) fn held(&self) -> &Held {
        &self.held
    }

    /// Whether another process has started the daemon.
    pub fn is_taken_over(&self) -> bool {
        self.child.is_none()
    }

    /// Sends a signal. Succeeds if the process has ended.
    pub fn signal(&self, signal: Signal) -> Result<(), NodeError> {
        send(&self.name, &self.held, signal)
    }

    /// Returns a sentence about why the process has ended, or `None` while it runs.
    pub fn why_ended(&mut self) -> Result<Option<String>, NodeError> {
        let failed = |source| NodeError::Watch { name: self.name.clone(), pid: self.held.pid, source };
        let status = match &mut self.child {
            Some(child) => match child.try_wait().map_err(failed)? {
                Some(status) => Some(status),
                None => return Ok(None),
            },
            None if self.held.wait(Duration::ZERO).map_err(failed)? => None,
            None => return Ok(None),
        };
        Ok(Some(self.describe(status)))
    }

    /// Why a process that has ended has crashed. `None` if it was stopped or killed, or never got going for
    /// another reason than its disk.
    pub(crate) fn crash(&mut self) -> Option<String> {
        let status = self.child.as_mut().and_then(|child| child.try_wait().ok()?);
        let signal = status.and_then(|status| status.signal());
        let panic = log_tail(&self.log, self.log_from).and_then(|log| last_panic(&log));
        let has_run = self.child.is_none() || self.since.0.elapsed() >= STARTED_AFTER;
        let oom = (oom_kills() > self.since.1).then(|| "killed, probably for lack of memory".to_owned());
        match signal.map(|number| (Signal::from_named_raw(number), number)) {
            _ if status.is_some_and(|status| status.success()) => None,
            _ if panic.is_some() => panic,
            Some((Some(Signal::KILL), _)) => oom,
            Some((Some(Signal::TERM | Signal::INT | Signal::HUP), _)) => None,
            Some((_, number)) => Some(format!("ended by signal {number}")),
            None => last_error(&self.log, self.log_from)
                .filter(|why| has_run || why.contains(cairn_store::DISK_FAULT))
                .or(oom.filter(|_| status.is_none())),
        }
    }

    fn describe(&self, status: Option<ExitStatus>) -> String {
        let (name, log) = (&self.name, self.log.display());
        let error = || last_error(&self.log, self.log_from);
        match status {
            Some(status) => match (status.signal(), error()) {
                (Some(signal), _) => format!("{name} was ended by signal {signal}"),
                (None, Some(why)) if !status.success() => format!("{name} did not start: {why}"),
                (None, _) if status.success() => format!("{name} has stopped"),
                (None, _) => format!("{name} has ended ({status}): see {log}"),
            },
            // Only the parent of a process is told how it has ended.
            None => match error() {
                Some(why) => format!("{name} has ended: {why}"),
                None => format!("{name} has ended: see {log}"),
            },
        }
    }
}

/// Sends a signal to a daemon.
fn send(name: &EntityName, held: &Held, signal: Signal) -> Result<(), NodeError> {
    held.signal(signal).map_err(|source| NodeError::Signal { name: name.clone(), pid: held.pid, source })
}

/// Starts one daemon, and returns its process id when other commands can find it.
///
/// Where a node agent runs, the agent starts it. Otherwise it ends with `cairn up`, if that runs in the
/// foreground, like the others.
pub fn start_one(layout: &Layout, name: &EntityName) -> Result<i32, NodeError> {
    release(layout, name)?;
    let by_agent = running(&node_pid_file(layout))?.is_some();
    let mut started = if by_agent {
        None
    } else {
        let up = running(&up_pid_file(layout))?;
        Some(Launcher::new(layout.clone(), up.map(|held| held.pid.unsigned_abs()))?.start(name)?)
    };
    let own = started.as_ref().map(Process::pid);
    let begun = Instant::now();
    let until = begun + START_TIMEOUT;
    let mut may_pause = by_agent;
    let mut check = || match started.as_mut().map(Process::why_ended).transpose()?.flatten() {
        Some(why) => Err(NodeError::Ended(why)),
        None => Ok(()),
    };
    let pid = loop {
        check()?;
        // A daemon that was killed before may still have its file.
        let is_new = |held: &Held| {
            own.is_none_or(|pid| pid == held.pid) && matches!(held.wait(Duration::ZERO), Ok(false))
        };
        if let Some(held) = running(&layout.pid_file(name))?.filter(is_new) {
            break held.pid;
        }
        if may_pause && begun.elapsed() > PAUSE_SUSPECTED {
            may_pause = false;
            hold(layout, name)?;
            sleep(2 * LOOK_INTERVAL);
            release(layout, name)?;
        }
        if Instant::now() > until {
            return Err(NodeError::Silent { name: name.clone(), log: layout.log_file(name) });
        }
        sleep(START_INTERVAL);
    };
    sleep(GRACE);
    check()?;
    Ok(pid)
}

/// Restarts one daemon under a node agent, and returns its new process id. The daemon is not marked as
/// stopped, so that it comes back even if this process ends in between.
pub fn restart_one(layout: &Layout, name: &EntityName) -> Result<i32, NodeError> {
    if let Some(held) = running(&layout.pid_file(name))? {
        let wait = |timeout| {
            let failed = |source| NodeError::Watch { name: name.clone(), pid: held.pid, source };
            held.wait(timeout).map_err(failed)
        };
        send(name, &held, Signal::TERM)?;
        // A paused process handles SIGTERM only after it is resumed.
        send(name, &held, Signal::CONT)?;
        if !wait(crate::core::STOP_TIMEOUT)? {
            send(name, &held, Signal::KILL)?;
            if !wait(crate::core::KILL_TIMEOUT)? {
                return Err(NodeError::Stuck { name: name.clone() });
            }
        }
    }
    start_one(layout, name)
}

/// Starts the node agent of a directory in the background, and returns when it runs.
pub fn start_agent(layout: &Layout) -> Result<(), NodeError> {
    start_agent_following(layout, None)
}

/// Like [`start_agent`]. If `follow` is given, the agent ends with that process.
pub fn start_agent_following(layout: &Layout, follow: Option<u32>) -> Result<(), NodeError> {
    let failed = NodeError::StartAgent;
    let path = layout.log_dir().join("node.log");
    let open = File::options().append(true).create(true).open(&path);
    let log = open.map_err(|source| NodeError::Log { path: path.clone(), source })?;
    let log_from = log.metadata().map_or(0, |metadata| metadata.len());
    let mut command = Command::new(std::env::current_exe().map_err(NodeError::Program)?);
    command.args(["node", "run", "--dir"]).arg(std::path::absolute(layout.dir()).map_err(failed)?);
    command.args(follow.map(|pid| format!("--follow={pid}")));
    command.stdin(Stdio::null()).stdout(log.try_clone().map_err(failed)?).stderr(log).process_group(0);
    let mut child = command.spawn().map_err(failed)?;
    let until = Instant::now() + START_TIMEOUT;
    while running(&node_pid_file(layout))?.is_none_or(|held| held.pid.unsigned_abs() != child.id()) {
        if let Some(status) = child.try_wait().map_err(failed)? {
            let why = last_error(&path, log_from);
            let why = why.unwrap_or_else(|| format!("{status}; see {}", path.display()));
            return Err(NodeError::Ended(format!("the node agent did not start: {why}")));
        }
        if Instant::now() > until {
            return Err(NodeError::Ended(format!("the node agent does not come up: see {}", path.display())));
        }
        sleep(START_INTERVAL);
    }
    Ok(())
}

/// Kills one daemon, and returns its process id when it is gone. A node agent does not start it again.
pub fn kill_one(layout: &Layout, name: &EntityName) -> Result<Option<i32>, NodeError> {
    let Some(held) = running(&layout.pid_file(name))? else { return Ok(None) };
    hold(layout, name)?;
    send(name, &held, Signal::KILL)?;
    let failed = |source| NodeError::Watch { name: name.clone(), pid: held.pid, source };
    if held.wait(crate::core::KILL_TIMEOUT).map_err(failed)? {
        Ok(Some(held.pid))
    } else {
        Err(NodeError::Stuck { name: name.clone() })
    }
}

/// Sends a signal to one daemon, and returns its process id.
pub fn signal_one(layout: &Layout, name: &EntityName, signal: Signal) -> Result<Option<i32>, NodeError> {
    let Some(held) = running(&layout.pid_file(name))? else { return Ok(None) };
    send(name, &held, signal)?;
    Ok(Some(held.pid))
}

/// The last error that `main` has written to a log, from offset `from` on.
fn last_error(path: &Path, from: u64) -> Option<String> {
    log_tail(path, from)?.lines().rev().find_map(|line| line.strip_prefix("cairn: ")).map(str::to_owned)
}

fn log_tail(path: &Path, from: u64) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let len = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(from.max(len.saturating_sub(LOG_TAIL_BYTES)))).ok()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_an_end_is_the_last_error_of_this_run() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("osd.0.log");
        let before = "cairn: an earlier run's\n";
        std::fs::write(&path, format!("{before}2026 INFO starting\ncairn: cannot listen\nmore\n")).unwrap();
        assert_eq!(last_error(&path, before.len() as u64).as_deref(), Some("cannot listen"));
        std::fs::write(&path, before).unwrap();
        assert_eq!(last_error(&path, before.len() as u64), None);
        assert_eq!(last_error(&dir.path().join("none"), 0), None);
    }
}
