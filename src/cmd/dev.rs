//! `cairn dev`: controls single daemons of a cluster on this machine, to try out failures.

mod node;

use super::session::block_on;
use super::{Context, print_line};
use anyhow::{anyhow, bail};
use cairn_conf::{LOCAL_NODES, Layout, running};
use cairn_machine::DEFAULT_DIR;
use cairn_node::Ended;
use cairn_types::{EntityName, ParseEntityNameError};
use rustix::process::Signal;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// Subcommands of `cairn dev`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Start a daemon
    Start(Args),
    /// Stop a daemon
    Stop(Args),
    /// Kill a daemon (SIGKILL)
    Kill(Args),
    /// Pause a daemon, as if its machine hung (SIGSTOP)
    Pause(Args),
    /// Resume a paused daemon (SIGCONT)
    Resume(Args),
}

/// A daemon of a cluster on this machine.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the daemon, such as mon.a, mgr.a or osd.0; or a node with its VMs and OSDs: n1, n2 or n3
    #[arg(value_parser = parse_target)]
    name: Target,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

#[derive(Clone)]
enum Target {
    Daemon(EntityName),
    Node(&'static str),
}

fn parse_target(text: &str) -> Result<Target, ParseEntityNameError> {
    match LOCAL_NODES.into_iter().find(|name| *name == text) {
        Some(name) => Ok(Target::Node(name)),
        None => text.parse().map(Target::Daemon),
    }
}

/// An action on a daemon. Returns the daemon's new state and its process id.
type Act = fn(&Layout, &EntityName) -> anyhow::Result<(&'static str, i32)>;

/// Runs a subcommand of `cairn dev`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    let (args, act): (&Args, Act) = match &command {
        Command::Start(args) => (args, start_one),
        Command::Stop(args) => (args, stop_one),
        Command::Kill(args) => (args, kill_one),
        Command::Pause(args) => (args, |layout, name| signal(layout, name, Signal::STOP, "paused")),
        Command::Resume(args) => (args, |layout, name| signal(layout, name, Signal::CONT, "resumed")),
    };
    let layout = cairn_migrate::detect::open(&context.dir(&args.dir)?)?;
    let (name, (state, pid)) = match &args.name {
        Target::Daemon(name) => {
            cairn_machine::check_known(&layout, name)?;
            (name.to_string(), act(&layout, name)?)
        }
        Target::Node(name) => (name.to_string(), node::act(&layout, name, &command, act)?),
    };
    let line = format!("{name} is {state} (process {pid}).");
    print_line(context.format, &line, &json!({"name": name, "state": state, "pid": pid}))?;
    Ok(ExitCode::SUCCESS)
}

fn start_one(layout: &Layout, name: &EntityName) -> anyhow::Result<(&'static str, i32)> {
    if let Some(held) = running(&layout.pid_file(name))? {
        bail!("{name} is already running (process {})", held.pid);
    }
    Ok(("running", cairn_node::start_one(layout, name)?))
}

fn stop_one(layout: &Layout, name: &EntityName) -> anyhow::Result<(&'static str, i32)> {
    let pid = running(&layout.pid_file(name))?.map(|held| held.pid);
    let ended = block_on(async { Ok(cairn_node::stop_one(layout, name).await?) })?;
    match (ended, pid) {
        (Some(Ended::Killed), Some(pid)) => Ok(("killed, because it did not stop", pid)),
        (Some(Ended::Stopped), Some(pid)) => Ok(("stopped", pid)),
        _ => Err(not_running(layout, name)),
    }
}

fn kill_one(layout: &Layout, name: &EntityName) -> anyhow::Result<(&'static str, i32)> {
    let killed = cairn_node::kill_one(layout, name)?;
    killed.map(|pid| ("killed", pid)).ok_or_else(|| not_running(layout, name))
}

fn signal(
    layout: &Layout,
    name: &EntityName,
    signal: Signal,
    state: &'static str,
) -> anyhow::Result<(&'static str, i32)> {
    let signalled = cairn_node::signal_one(layout, name, signal)?;
    signalled.map(|pid| (state, pid)).ok_or_else(|| not_running(layout, name))
}

fn not_running(layout: &Layout, name: &EntityName) -> anyhow::Error {
    let dir = cairn_machine::dir_option(layout.dir());
    anyhow!("{name} is not running; start it with `cairn dev start {name}{dir}`")
}
