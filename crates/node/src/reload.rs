//! Replaces the program of the node agent within its process. A restart by systemd would use up a part of the VMs'
//! lease.

use rustix::process::{Pid, WaitOptions, getpid, waitpid};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// With the value `exec`, SIGHUP replaces the agent instead of ending it. The service sets it.
const ON_HANGUP: &str = "CAIRN_ON_HANGUP";
const REAP_INTERVAL: Duration = Duration::from_millis(500);

/// The way to the next agent.
#[derive(Debug)]
pub struct Reload {
    /// Read at the start: after an update the kernel only knows the deleted file.
    program: PathBuf,
    dir: PathBuf,
}

impl Reload {
    /// Returns `None` if the agent of `dir` is to end instead. Call it before this process starts another.
    pub fn prepare(dir: &Path) -> Option<Reload> {
        std::env::var_os(ON_HANGUP).filter(|how| how == "exec")?;
        reap(children());
        let called = std::env::args_os().next().map(PathBuf::from).filter(|path| path.is_absolute());
        Some(Reload { program: called.or_else(|| std::env::current_exe().ok())?, dir: dir.to_owned() })
    }

    /// Returns only if the program cannot be run. This process should end then.
    pub fn exec(self) {
        tracing::info!("reloading {}", self.program.display());
        let error = Command::new(&self.program).args(["node", "run", "--dir"]).arg(&self.dir).exec();
        tracing::error!("cannot run {}: {error}", self.program.display());
    }
}

/// The daemons and VMs that earlier programs of this process have started.
fn children() -> Vec<Pid> {
    let child = |entry: std::fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // After the name, which may have any character, come the state and the parent.
        let parent = String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?;
        (Pid::from_raw(parent) == Some(getpid())).then_some(pid)
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child).collect()
}

/// Nothing else waits for these, so they would stay as zombies.
fn reap(mut children: Vec<Pid>) {
    let reap = move || {
        while !children.is_empty() {
            std::thread::sleep(REAP_INTERVAL);
            children.retain(|child| matches!(waitpid(Some(*child), WaitOptions::NOHANG), Ok(None)));
        }
    };
    if let Err(error) = std::thread::Builder::new().name("reap".to_owned()).spawn(reap) {
        tracing::warn!(%error, "cannot wait for the processes of the former agent");
    }
}
