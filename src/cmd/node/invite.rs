//! `cairn node invite`.

use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line, text};
use anyhow::bail;
use cairn_conf::NodeConf;
use cairn_machine::DEFAULT_DIR;
use cairn_node::authority::invitation;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Print a join token for one machine
///
/// Run `cairn node join STRING` on that machine. The token is valid once. Anyone with it can join the
/// cluster, so treat it as a password.
#[derive(clap::Args)]
pub struct Args {
    /// Time until the token expires
    #[arg(long, value_name = "TIME", value_parser = text::parse_duration, default_value = "1h")]
    ttl: Duration,
    /// Directory of this machine
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let layout = cairn_migrate::detect::open(&context.dir(&args.dir)?)?;
    let Some(node) = NodeConf::load(&layout)? else {
        bail!(
            "{} is a cluster of `cairn up`, which runs on one machine: `cairn node init` creates one for several",
            layout.dir().display()
        );
    };
    let token = block_on(async { Ok(invitation(&layout, &node, args.ttl).await?) })?.to_string();
    print_line(context.format, &token, &json!({"join": token, "ttl_s": args.ttl.as_secs()}))
}
