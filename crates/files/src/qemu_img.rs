//! Runs `qemu-img` in a sandbox: it parses files that anybody may have written.

use crate::foreign::DiskFiles;
use anyhow::Context;
use cairn_sandbox::{Access, Identity, Sandbox, find};
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::time::sleep;

/// Time between two checks whether the program has ended, after it has closed its output.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub struct Ended {
    pub status: ExitStatus,
    /// The first error message, or else the status.
    pub why: String,
}

/// Where the program may write.
#[derive(Clone, Copy)]
pub enum Target<'a> {
    /// To the NBD server at this socket.
    Nbd(&'a Path),
    File(&'a File),
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // If the future was dropped, the program may still be running.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs the program to its end, or kills it if the future is dropped. `each` gets the lines of its output.
pub async fn run(
    arguments: &[&str],
    files: &DiskFiles,
    target: Option<Target<'_>>,
    each: &mut (dyn FnMut(&str) + Send),
) -> anyhow::Result<Ended> {
    let ((output, to_output), (errors, to_errors)) = (io::pipe()?, io::pipe()?);
    let program = find("qemu-img")
        .context("cannot run qemu-img, which converts this format; install it (Debian: qemu-utils)")?;
    let identity = Identity::reserve().context("cannot run qemu-img")?;
    let mut sandbox = Sandbox::new(&identity, &program)?;
    for file in files.extents.iter().chain([&files.main]) {
        sandbox.allow_open_file(file, Access::Read)?;
    }
    match target {
        Some(Target::Nbd(socket)) => sandbox.allow_connecting(socket),
        Some(Target::File(file)) => sandbox.allow_open_file(file, Access::Write)?,
        None => {}
    }
    sandbox.command().args(arguments).stdin(Stdio::null()).stdout(to_output).stderr(to_errors);
    let mut running = Running(sandbox.spawn().context("cannot run qemu-img")?);
    // Lines of progress overwrite each other.
    let end = if arguments.contains(&"-p") { b'\r' } else { b'\n' };
    let mut why = None;
    let mut keep_first = |line: &str| {
        // The path in "Could not open 'PATH': …" means nothing to the user.
        why.get_or_insert_with(|| line.rsplit("': ").next().unwrap_or(line).to_owned());
    };
    tokio::try_join!(lines(output, end, each), lines(errors, b'\n', &mut keep_first))?;
    loop {
        if let Some(status) = running.0.try_wait()? {
            return Ok(Ended { status, why: why.unwrap_or_else(|| status.to_string()) });
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn lines(from: io::PipeReader, end: u8, each: &mut (dyn FnMut(&str) + Send)) -> io::Result<()> {
    let mut lines = BufReader::new(pipe::Receiver::from_owned_fd(from.into())?).split(end);
    while let Some(line) = lines.next_segment().await? {
        each(String::from_utf8_lossy(&line).trim());
    }
    Ok(())
}
