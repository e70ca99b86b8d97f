//! `cairn pool rm`.

use crate::cmd::pool_client::pool;
use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line};
use anyhow::Context as _;
use cairn_client::image::check_unused;
use cairn_mon_api::{PoolCommand, Request};
use cairn_types::ShellWord;
use serde_json::json;

/// Remove a pool with all its data
///
/// It must not have images that are open, such as the disk of a running VM.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the pool
    name: String,
    /// Name of the pool again, to confirm that its data is destroyed
    #[arg(long, value_name = "NAME")]
    confirm: Option<String>,
    /// Remove it even if images are open, or if its OSDs do not answer
    #[arg(long)]
    force: bool,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let name = args.name.clone();
    if args.confirm.as_ref() != Some(&name) {
        anyhow::bail!("this destroys all data in pool '{name}'; confirm with --confirm {name}");
    }
    block_on(async {
        if !args.force {
            let (pool, word) = (pool(context, &name).await?, ShellWord(&name));
            check_unused(&pool).await.with_context(|| {
                format!("pool '{name}' stays; `cairn pool rm {word} --confirm {word} --force` removes it all the same")
            })?;
        }
        let command = PoolCommand::Remove { confirm: name.clone(), name: name.clone() };
        anyhow::Ok(context.session().await?.mon.change(Request::Pool(command)).await?)
    })?;
    print_line(context.format, &format!("Removed pool '{name}'."), &json!({"removed": name}))
}
