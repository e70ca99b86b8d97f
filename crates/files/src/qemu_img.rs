//! Runs `qemu-img`.

use anyhow::Context;
use std::io;
use std::process::{Child, Command, ExitStatus, Stdio};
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

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // If the future was dropped, the program may still be running.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs the program to its end, or kills it if the future is dropped. `each` gets the lines of its output.
pub async fn run(arguments: &[&str], each: &mut (dyn FnMut(&str) + Send)) -> anyhow::Result<Ended> {
    let ((output, to_output), (errors, to_errors)) = (io::pipe()?, io::pipe()?);
    let child = Command::new("qemu-img")
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(to_output)
        .stderr(to_errors)
        .spawn();
    let mut running = Running(
        child.context("cannot run qemu-img, which converts this format; install it (Debian: qemu-utils)")?,
    );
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
