//! `cairn auth replace-authority`.

use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use anyhow::bail;
use cairn_conf::{NodeConf, read_ca};
use cairn_machine::DEFAULT_DIR;
use cairn_node::authority::{left_behind, publish_ca};
use serde_json::json;
use std::path::PathBuf;
use std::time::SystemTime;

/// Rotate the key of the cluster's certificate authority (CA)
///
/// Run it on a machine with a monitor when that key may have been stolen, or before it expires. Nothing stops: the cluster
/// trusts both keys until you run it again with --finish. In between, machines renew their certificates by themselves.
#[derive(clap::Args)]
pub struct Args {
    /// Stop trusting the old CA key
    #[arg(long)]
    finish: bool,
    /// Finish even if certificates signed by the old key are still in use
    #[arg(long, requires = "finish")]
    force: bool,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let layout = cairn_migrate::detect::open(&context.dir(&args.dir)?)?;
    let Some(node) = NodeConf::load(&layout)?.filter(|_| layout.ca_key().exists()) else {
        bail!(
            "run this in a cluster of several machines, on one that has the key: `cairn auth signers` lists them"
        );
    };
    let publish = |ca| {
        for name in block_on(async { Ok(publish_ca(&layout, &node, &ca).await?) })? {
            eprintln!("{name} does not answer. It follows when it is back.");
        }
        anyhow::Ok(())
    };
    let ca = read_ca(&layout)?;
    let is_under_way = !ca.chain_pem().is_empty();
    match args.finish {
        false if is_under_way => {
            bail!("the key is being replaced: end that first with `cairn auth replace-authority --finish`")
        }
        false => {
            publish(ca.successor(SystemTime::now())?)?;
            let line = "The cluster has a new CA key. Machines renew theirs within minutes: then run \
                        `cairn auth replace-authority --finish`.";
            print_line(context.format, line, &json!({"state": "both"}))
        }
        true if !is_under_way => bail!("the key is not being replaced"),
        true => {
            let left = block_on(async { Ok(left_behind(&layout, &node).await?) })?;
            if !left.is_empty() && !args.force {
                bail!(
                    "certificates by the old key are left: {}. Machines that run renew theirs within minutes; replace those of \
                     clients with `cairn auth rotate NAME`, or revoke them. --force cuts them off",
                    left.join(", ")
                );
            }
            publish(ca.without_predecessors())?;
            print_line(
                context.format,
                "Only the new CA key is trusted from now on.",
                &json!({"state": "new"}),
            )
        }
    }
}
