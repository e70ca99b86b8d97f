//! Runs other programs that the tests need.

use rustix::process::{Pid, Signal, kill_process};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// Longest time for a program. It is shorter than the limit of a whole test, which ends without a word of where it was.
const PATIENCE: Duration = Duration::from_secs(240);

/// A folder of Debian's files that `./test` fetches once. The environment variable can name another one.
pub fn cached(variable: &str, name: &str) -> PathBuf {
    let folder = std::env::var_os(variable).map(PathBuf::from).unwrap_or_else(|| {
        let home = || PathBuf::from(std::env::var_os("HOME").expect("HOME is set")).join(".cache");
        std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).unwrap_or_else(home).join("cairn").join(name)
    });
    assert!(folder.exists(), "this test needs {}: ./test creates it", folder.display());
    folder
}

/// Waits for the end of a program, and returns what it has printed to its pipes.
#[track_caller]
pub fn ended(mut child: Child) -> Output {
    super::soon("the program ends", || child.try_wait().unwrap().is_some());
    child.wait_with_output().unwrap()
}

/// Like [`Command::output`], but kills a program that does not end, and panics with its name.
pub fn output(command: &mut Command) -> std::io::Result<Output> {
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let pid = Pid::from_child(&child);
    let (sender, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    ended.recv_timeout(PATIENCE).unwrap_or_else(|_| {
        let _ = kill_process(pid, Signal::KILL);
        panic!("{command:?} has not ended after {PATIENCE:?}")
    })
}

/// Runs a program and waits for its end.
pub fn run(tool: &str, arguments: &[&str]) -> Output {
    output(Command::new(tool).args(arguments)).unwrap_or_else(|error| {
        panic!("this test needs `{tool}` ({error}): ./test installs it when run as root, and else says what to install")
    })
}

/// Runs a program that must succeed, and returns its output.
#[track_caller]
pub fn succeed(tool: &str, arguments: &[&str]) -> String {
    let output = run(tool, arguments);
    assert!(
        output.status.success(),
        "{tool} {arguments:?} ended with {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Sets how far the wall clock is ahead in processes that preload `library`. The first call builds it.
pub fn move_clock(library: &std::path::Path, seconds: u64) {
    let path = library.with_file_name("clock-ahead");
    let mut file = std::fs::File::options().write(true).create(true).truncate(false).open(&path).unwrap();
    std::io::Write::write_all(&mut file, &seconds.to_ne_bytes()).unwrap();
    if !library.exists() {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/clock_ahead.c");
        let file = format!("-DAHEAD_FILE={path:?}");
        succeed("cc", &["-shared", "-fPIC", &file, "-o", library.to_str().unwrap(), source]);
    }
}
