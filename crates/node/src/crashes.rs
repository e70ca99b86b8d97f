//! Crashes of daemons that the monitors do not know yet. Each waits in a file, since the quorum may be down with it.

use cairn_conf::Layout;
use cairn_types::{EntityName, Timestamp};
use std::path::PathBuf;
use std::{fs, io};

/// Crashes that may wait. The first ones tell most about the cause.
const PENDING_MAX: usize = 32;

/// A crash that has to be reported. Its file is `crashes/MILLISECONDS-DAEMON`, and contains the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pending {
    /// The file, to be removed when the monitors have the crash.
    pub path: PathBuf,
    /// The daemon that crashed.
    pub daemon: EntityName,
    /// When it did.
    pub time: Timestamp,
    /// Its panic, its last error, or the signal.
    pub reason: String,
}

fn dir(layout: &Layout) -> PathBuf {
    layout.dir().join("crashes")
}

pub(crate) fn save(layout: &Layout, daemon: &EntityName, time: Timestamp, reason: &str) -> io::Result<()> {
    let dir = dir(layout);
    fs::create_dir_all(&dir)?;
    if pending(layout).len() < PENDING_MAX {
        fs::write(dir.join("new"), reason)?;
        fs::rename(dir.join("new"), dir.join(format!("{}-{daemon}", time.0)))?;
    }
    Ok(())
}

/// The crashes to report, oldest first.
pub fn pending(layout: &Layout) -> Vec<Pending> {
    let read = |entry: io::Result<fs::DirEntry>| {
        let path = entry.ok()?.path();
        let (time, daemon) = path.file_name()?.to_str()?.split_once('-')?;
        let reason = String::from_utf8_lossy(&fs::read(&path).ok()?).into_owned();
        Some(Pending { daemon: daemon.parse().ok()?, time: Timestamp(time.parse().ok()?), reason, path })
    };
    let mut found: Vec<Pending> = fs::read_dir(dir(layout)).into_iter().flatten().filter_map(read).collect();
    found.sort_by_key(|crash| crash.time);
    found
}

/// The place and the first line of the last panic in a log.
pub(crate) fn last_panic(log: &str) -> Option<String> {
    let mut lines = log[log.rfind(" panicked at ")? + 1..].lines();
    Some(format!("{} {}", lines.next()?, lines.next().unwrap_or_default()))
}

/// Number of processes that the kernel has killed for lack of memory.
pub(crate) fn oom_kills() -> u64 {
    let counters = fs::read_to_string("/proc/vmstat").unwrap_or_default();
    counters.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_crashes_wait_in_order_with_their_panic() {
        let log =
            "INFO starting\n\nthread 'store' (77) panicked at src/a.rs:1:2:\nno such block\nnote: run with\n";
        let reason = last_panic(log).unwrap();
        assert_eq!(reason, "panicked at src/a.rs:1:2: no such block");
        let dir = tempfile::tempdir().unwrap();
        let (layout, daemon) = (Layout::new(dir.path()), "mon.rack-1".parse().unwrap());
        (0..50).for_each(|time| save(&layout, &daemon, Timestamp(time), &reason).unwrap());
        let found = pending(&layout);
        assert!(found.iter().map(|crash| crash.time.0).eq(0..32));
        assert_eq!((&found[0].daemon, &found[0].reason), (&daemon, &reason));
    }
}
