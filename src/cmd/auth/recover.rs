//! `cairn auth recover`.

use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use anyhow::{Context as _, bail};
use cairn_conf::{NodeConf, read_ca};
use cairn_machine::DEFAULT_DIR;
use cairn_net::JoinToken;
use cairn_node::NodeError;
use cairn_node::authority::{recover, recover_from, restore_key};
use serde_json::json;
use std::path::PathBuf;

/// Replace this machine's expired certificates, or restore a saved CA key
///
/// If all certificates of the cluster have expired, run it on each machine with a monitor. The other machines follow by
/// themselves. Keys and data stay, and no daemon needs a restart.
#[derive(clap::Args)]
pub struct Args {
    /// What `cairn node invite` prints on another machine; needed if the CA or all monitors were replaced while this one
    /// was off
    #[arg(value_name = "STRING", conflicts_with_all = ["key", "trust_clock"])]
    token: Vec<String>,
    /// A saved ca.key, or - for the standard input; the other machines with a monitor then fetch it from this one
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Sign even if no quorum can confirm this machine's clock
    #[arg(long)]
    trust_clock: bool,
    /// Directory of this machine
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let layout = cairn_migrate::detect::open(&context.dir(&args.dir)?)?;
    if let Some(path) = &args.key {
        let restored = restore_key(&layout, &cairn_files::text::read(path)?);
        restored.with_context(|| format!("cannot use {} as this cluster's ca.key", path.display()))?;
    }
    let renewed = block_on(async {
        if !args.token.is_empty() {
            // Parsed here, since the error of a wrong argument would repeat the secret.
            let token: JoinToken = args.token.concat().parse()?;
            let node = NodeConf::load(&layout)?
                .context("a cluster of `cairn up` needs no join token: leave it out")?;
            return Ok(recover_from(&layout, &node, &token).await?);
        }
        match recover(&layout, args.trust_clock).await {
            Err(
                error @ (NodeError::Unreachable { .. }
                | NodeError::Handshake { .. }
                | NodeError::Unavailable(_)),
            ) if read_ca(&layout).is_err() => {
                bail!(
                    "no machine signs for this one ({error}): if the cluster runs, give a string of `cairn node invite`; if \
                     not, give a copy of ca/ca.key with --key"
                )
            }
            renewed => Ok(renewed?),
        }
    })?;
    let (names, signs) =
        (renewed.iter().map(ToString::to_string).collect::<Vec<_>>(), read_ca(&layout).is_ok());
    let mut line = if names.is_empty() {
        "No certificate of this machine has expired.".to_owned()
    } else {
        format!("Renewed the certificates of {}. Running daemons use them within seconds.", names.join(", "))
    };
    if args.key.is_some() {
        line += " This machine has the CA key; the others with a monitor fetch it.";
    }
    print_line(context.format, &line, &json!({"renewed": names, "signs": signs}))
}
