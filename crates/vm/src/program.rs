//! Short runs of other programs.

use cairn_conf::Held;
use rustix::process::Signal;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// A program that takes longer is killed.
pub const RUN_MAX: Duration = Duration::from_secs(30);

/// Error from running a program.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The program is not installed.
    #[error("{program} is not installed on this machine: apt install {package}")]
    Missing {
        program: &'static str,
        /// Debian's package with it.
        package: &'static str,
    },
    /// The program could not be run.
    #[error("cannot run {program}: {source}")]
    Run {
        program: &'static str,
        /// The error of the system.
        source: io::Error,
    },
    #[error("{program} failed: {why}")]
    Failed {
        program: &'static str,
        /// What it wrote.
        why: String,
    },
}

impl ProgramError {
    /// Explains why a program could not be started.
    pub fn from_start(program: &'static str, package: &'static str, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::NotFound => ProgramError::Missing { program, package },
            _ => ProgramError::Run { program, source },
        }
    }
}

/// Says how a process has ended, for a sentence that begins with its name.
pub fn describe_end(status: io::Result<ExitStatus>) -> String {
    match status {
        Ok(status) if status.signal() == Some(libc::SIGKILL) => {
            "was killed (SIGKILL); `journalctl -k` on its machine shows whether memory ran out".to_owned()
        }
        Ok(status) => format!("ended with {status}"),
        Err(error) => format!("cannot be watched: {error}"),
    }
}

/// Returns the path of a program if it is installed.
pub fn find(program: &str) -> Option<PathBuf> {
    cairn_sandbox::find(program).ok()
}

/// Runs a program of this package with some input, without blocking this thread.
pub async fn run(
    program: &'static str,
    package: &'static str,
    arguments: &'static [&'static str],
    input: String,
) -> Result<(), ProgramError> {
    output(program, package, arguments, input).await.map(drop)
}

/// Runs a program with this input, and returns what it has printed.
pub async fn output(
    program: &'static str,
    package: &'static str,
    arguments: &[&str],
    input: String,
) -> Result<String, ProgramError> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let (started, mut held) = oneshot::channel();
    let work = move || {
        let mut child =
            command.spawn().map_err(|source| ProgramError::from_start(program, package, source))?;
        let failed = |source| ProgramError::Run { program, source };
        let _ = started.send(Held::of_child(&child));
        if let Some(mut stdin) = child.stdin.take() {
            // A program that ends early says why.
            let _ = stdin.write_all(input.as_bytes());
        }
        let output = child.wait_with_output().map_err(failed)?;
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else {
            let why = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
            Err(ProgramError::Failed { program, why })
        }
    };
    match timeout(RUN_MAX, tokio::task::spawn_blocking(work)).await {
        Ok(Ok(done)) => done,
        Ok(Err(error)) => Err(ProgramError::Run { program, source: error.into() }),
        Err(elapsed) => {
            if let Ok(Ok(held)) = held.try_recv() {
                // It may have ended meanwhile.
                let _ = held.signal(Signal::KILL);
            }
            Err(ProgramError::Run { program, source: elapsed.into() })
        }
    }
}
