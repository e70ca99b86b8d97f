//! Keeps a reload from putting this program's agent beside daemons of a retired level. It could not reach their
//! monitors, so the machine's VMs would lose their lease.

use anyhow::Context;
use cairn_conf::Layout;
use cairn_types::{Level, Levels};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::time::timeout;

/// A part of the VMs' lease, which nobody renews meanwhile.
const VERSION_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the agent of the daemons' own program in this process, if they have a retired level. Returns if they have not.
pub async fn leave_to_old_agent(layout: &Layout) -> anyhow::Result<()> {
    let file = |path: &Path| path.metadata().map(|found| (found.dev(), found.ino())).ok();
    let mut known = vec![None, file(Path::new("/proc/self/exe"))];
    for (name, held) in cairn_node::all_running(layout)? {
        // The kernel keeps a program while it runs, also after an update has replaced its file.
        let program = Path::new("/proc").join(held.pid.to_string()).join("exe");
        if known.contains(&file(&program)) {
            continue;
        }
        known.push(file(&program));
        if level_of(&program).await.is_some_and(Level::is_retired) {
            eprintln!(
                "cairn: the old agent stays, because {name} runs a release before 0.3.0. Put that program back. \
                 For this cluster, {}",
                Levels::WAY_FROM_RETIRED
            );
            // With the installed name, the next reload takes whatever is installed then.
            let installed = std::env::args_os().next().unwrap_or_default();
            let error = Command::new(&program)
                .arg0(installed)
                .args(["node", "run", "--dir"])
                .arg(layout.dir())
                .exec();
            return Err(error).with_context(|| format!("cannot run the program of {name}"));
        }
    }
    Ok(())
}

/// `None` if the program does not answer.
async fn level_of(program: &Path) -> Option<Level> {
    let asked = tokio::process::Command::new(program).arg("--version").kill_on_drop(true).output();
    let output = timeout(VERSION_TIMEOUT, asked).await.ok()?.ok().filter(|output| output.status.success())?;
    match String::from_utf8_lossy(&output.stdout).split_once("level ") {
        Some((_, rest)) => rest.trim_end_matches([')', '\n']).parse().ok().map(Level),
        // Release 0.1.1 prints none.
        None => Some(Level::FIRST),
    }
}
