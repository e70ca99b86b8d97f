//! Measures the throughput of replication and of recovery on a cluster of three OSDs in `TMPDIR`:
//!
//! ```sh
//! cargo bench
//! CAIRN_PROGRAM=/usr/bin/cairn cargo bench --profile test -- --duration 10s
//! ```
//!
//! Further arguments go to `cairn bench cluster`.

use anyhow::{Context, ensure};
use std::process::Command;
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

/// A cluster that is stopped and removed when this is dropped.
struct Cluster(TempDir);

impl Cluster {
    fn run(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let program = std::env::var_os("CAIRN_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_cairn").into());
        let mut command = Command::new(std::path::absolute(&program)?);
        command.args(arguments).current_dir(self.0.path()).env("CAIRN_CONF", ".cairn/cairn.toml");
        let output = command.stderr(std::io::stderr()).output();
        let output = output.with_context(|| format!("cannot run {}", program.display()))?;
        ensure!(output.status.success(), "`cairn {}` failed", arguments.join(" "));
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = self.run(&["down"]) {
            eprintln!("{error:#}");
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let (flag, options): (Vec<_>, Vec<_>) = std::env::args().skip(1).partition(|word| word == "--bench");
    // `cargo test --all-targets` runs this program without the flag.
    if flag.is_empty() {
        return Ok(());
    }
    // Ctrl-C then ends only the running command, and the cluster is removed.
    let _interrupt = signal(SignalKind::interrupt())?;
    let cluster = Cluster(TempDir::with_prefix("cairn.")?);
    cluster.run(&["up", "--detach", "--mons", "1", "--osd-size", "5GiB"])?;
    let mut bench = vec!["bench", "cluster", "--recovery"];
    bench.extend(options.iter().map(String::as_str));
    print!("{}", cluster.run(&bench)?);
    Ok(())
}
