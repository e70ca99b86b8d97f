//! Runs a program that examines or changes a disk, and may hang with it.

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::io::{self, Write};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// Runs a program with a short input, and kills it after `timeout`.
pub fn run(command: &mut Command, packages: &str, input: &str, timeout: Duration) -> io::Result<Output> {
    let program = command.get_program().display().to_string();
    let missing = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot run {program}: {error}; install {packages}"))
    };
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(missing)?;
    // Its number may belong to another process once the thread has reaped it.
    let process = pidfd_open(Pid::from_child(&child), PidfdFlags::empty());
    // If it does not read, its complaint says why.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    // A killed program ends only when the disk answers, so a thread waits for it.
    let (sender, ended) = std::sync::mpsc::channel();
    std::thread::Builder::new().spawn(move || sender.send(child.wait_with_output()))?;
    ended.recv_timeout(timeout).map_err(|_| {
        let _ = process.and_then(|process| pidfd_send_signal(process, Signal::KILL));
        let text =
            format!("{program} has not ended within {} s: check the disk with dmesg", timeout.as_secs());
        io::Error::new(io::ErrorKind::TimedOut, text)
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_hangs_is_killed() {
        // The program inherits the lock, and holds it until it ends.
        let file = tempfile::NamedTempFile::new().unwrap();
        let held = file.reopen().unwrap();
        held.lock().unwrap();
        rustix::io::fcntl_setfd(&held, rustix::io::FdFlags::empty()).unwrap();
        let error = run(Command::new("sleep").arg("600"), "coreutils", "", Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        drop(held);
        let pause = |_: &u32| std::thread::sleep(Duration::from_millis(10));
        assert!((0..6_000).inspect(pause).any(|_| file.as_file().try_lock().is_ok()));
    }
}
