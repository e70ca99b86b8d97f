//! `cairn down`.

use super::session::block_on;
use super::{Context, Format, print, print_json};
use anyhow::{Context as _, ensure};
use cairn_conf::{Layout, running};
use cairn_machine::DEFAULT_DIR;
use cairn_node::{Ended, stop_all, up_pid_file};
use cairn_types::EntityName;
use rustix::process::Signal;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Longest time for `cairn up` to end. If it was still starting daemons, it stops them first.
const UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Stop the daemons of a cluster on this machine
///
/// Prints the command that starts them again, with all data.
#[derive(clap::Args)]
pub struct Args {
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

/// Stops all daemons of the cluster.
pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let layout = cairn_machine::open_any_release(&context.dir(&args.dir)?)?;
    let ended = block_on(stop(&layout))?;
    end_up(&layout).context("cannot stop `cairn up` of this directory; press Ctrl-C in its terminal")?;
    let killed: Vec<String> =
        ended.iter().filter(|(_, how)| *how == Ended::Killed).map(|(name, _)| name.to_string()).collect();
    if context.format == Format::Json {
        let stopped: Vec<String> = ended.iter().map(|(name, _)| name.to_string()).collect();
        return print_json(&json!({"dir": layout.dir(), "stopped": stopped, "killed": killed}));
    }
    let (dir, start) = (layout.dir().display(), cairn_machine::start_command(&layout));
    match ended.len() {
        0 => print(&format!("No daemon of {dir} was running.\n"))?,
        1 => print(&format!("Stopped 1 daemon of {dir}. Start it again with `{start}`.\n"))?,
        count => print(&format!("Stopped {count} daemons of {dir}. Start them again with `{start}`.\n"))?,
    }
    if !killed.is_empty() {
        print(&format!("Killed {}, because they did not stop in time.\n", killed.join(", ")))?;
    }
    Ok(())
}

/// Stops the local nodes, and then the daemons that their guests need until then.
pub async fn stop(layout: &Layout) -> anyhow::Result<Vec<(EntityName, Ended)>> {
    let nodes = layout.local_nodes();
    if !nodes.is_empty() {
        cairn_machine::nodes::stop(&nodes, super::daemon::stopping::asked_to()?).await?;
    }
    Ok(stop_all(layout).await?)
}

/// Ends a `cairn up` in the foreground. Its lock would keep the next one from starting.
fn end_up(layout: &Layout) -> anyhow::Result<()> {
    if let Some(up) = running(&up_pid_file(layout))? {
        up.signal(Signal::TERM)?;
        ensure!(up.wait(UP_TIMEOUT)?, "process {} still runs after {UP_TIMEOUT:?}", up.pid);
    }
    Ok(())
}
