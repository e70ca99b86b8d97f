//! `cairn node log` and `cairn node shell`.

use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use anyhow::Context as _;
use cairn_admin::host::{self, LINES_MAX};
use cairn_machine::DEFAULT_DIR;
use cairn_types::HostName;
use std::path::PathBuf;

/// Show the end of a machine's log
#[derive(clap::Args)]
pub struct LogArgs {
    /// Name of the machine
    node: HostName,
    /// A daemon such as osd.3, or node (the agent), system or kernel [default: node]
    source: Option<String>,
    /// Number of lines
    #[arg(long, short = 'n', default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(LINES_MAX)))]
    lines: u32,
}

pub fn log(context: &Context, args: LogArgs) -> anyhow::Result<()> {
    let log = block_on(async {
        host::log(&context.session().await?.mon, &args.node, args.source, args.lines).await
    })?;
    print_line(context.format, &log.lines.join("\n"), &log)
}

/// Allow or forbid a shell on this machine in the web UI
///
/// It is off at first, and only this command on the machine itself turns it on. Then each user with the role admin on everything
/// is root here. The audit log has the begin and end of each session. Turning it off ends open sessions.
#[derive(clap::Args)]
pub struct ShellArgs {
    /// The new state [default: show the present one]
    #[arg(value_parser = ["on", "off"])]
    state: Option<String>,
    /// Directory of this machine's daemons
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

pub fn shell(context: &Context, args: &ShellArgs) -> anyhow::Result<()> {
    let layout = cairn_migrate::detect::open(&context.dir(&args.dir)?)?;
    let switch = host::shell_switch(&layout);
    let changed = match (args.state.as_deref(), switch.try_exists()?) {
        (Some("on"), false) => cairn_conf::replace_file(&switch, b"", 0o600),
        (Some("off"), true) => {
            std::fs::remove_file(&switch).and_then(|()| std::fs::File::open(layout.dir())?.sync_all())
        }
        _ => Ok(()),
    };
    changed.with_context(|| format!("cannot change {}", switch.display()))?;
    let who = if switch.exists() { "Administrators" } else { "Nobody" };
    print_line(
        context.format,
        &format!("{who} can open a shell on this machine in the web UI."),
        &serde_json::json!({"enabled": switch.exists()}),
    )
}
