//! The cluster log, and the daemons' logs of a test that has failed or hangs.

use super::hosts::Host;
use super::{Cluster, SOON, pause};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::{Duration, Instant};

/// Time after which a test is about to be ended by nextest (`.config/nextest.toml`), which runs no destructors.
const HANGS_AFTER: Duration = Duration::from_secs(290);
/// Lines from the end of each log.
const LINES: usize = 20;

/// Prints the logs below `dir` if it is still in use when the test hangs.
pub fn print_when_hanging(dir: &Path) {
    let dir = dir.to_owned();
    std::thread::spawn(move || {
        std::thread::sleep(HANGS_AFTER);
        print(&dir);
    });
}

/// Prints the end of each log of the clusters and machines in `dir`.
pub fn print(dir: &Path) {
    let entries =
        |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let folders = entries(dir).flat_map(|place| [place.join("log"), place.join("cluster/log")]);
    let mut logs: Vec<PathBuf> = folders.flat_map(|folder| entries(&folder)).collect();
    logs.sort();
    for log in logs {
        let text = std::fs::read(&log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        eprintln!("--- {}", log.display());
        lines[lines.len().saturating_sub(LINES)..].iter().for_each(|line| eprintln!("{line}"));
    }
}

impl Cluster {
    /// Waits until the cluster log has these texts, in this order.
    #[track_caller]
    pub fn log_tells(&self, texts: &[&str]) {
        tells(|arguments| self.run(arguments), texts);
    }
}

impl Host {
    /// As [`Cluster::log_tells`].
    #[track_caller]
    pub fn log_tells(&self, texts: &[&str]) {
        tells(|arguments| self.run(arguments), texts);
    }
}

#[track_caller]
fn tells(run: impl Fn(&[&str]) -> Output, texts: &[&str]) {
    let begun = Instant::now();
    loop {
        let log = String::from_utf8(run(&["log", "--since", "1d"]).stdout).unwrap();
        if texts.iter().try_fold(log.as_str(), |rest, text| Some(rest.split_once(text)?.1)).is_some() {
            return eprintln!("the log tells {texts:?}:\n{log}");
        }
        assert!(begun.elapsed() < SOON, "the log does not tell {texts:?}:\n{log}");
        pause(begun);
    }
}
