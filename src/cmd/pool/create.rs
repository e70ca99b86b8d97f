//! `cairn pool create`.

use crate::cmd::session::{block_on, unexpected};
use crate::cmd::{Context, print_line};
use cairn_api::document::pools::{APPLICATION, NewPool};
use cairn_mon_api::{PoolCommand, Reply, Request};
use cairn_types::Pool;

/// Create a pool
#[derive(clap::Args)]
pub struct Args {
    /// Name of the pool
    name: String,
    /// Copies of each object [default: 3]
    #[arg(long, value_name = "N")]
    size: Option<u8>,
    /// Copies that must be available for I/O [default: half of --size, rounded up]
    #[arg(long, value_name = "N")]
    min_size: Option<u8>,
    /// Number of placement groups [default: from the number of OSDs]
    #[arg(long, value_name = "N")]
    pg_num: Option<u32>,
    /// CRUSH rule [default: the first one]
    #[arg(long)]
    rule: Option<String>,
    /// Application that uses the pool
    #[arg(long, value_name = "NAME", default_value = APPLICATION)]
    application: String,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let command = PoolCommand::Create {
        name: args.name.clone(),
        size: args.size,
        min_size: args.min_size,
        pg_num: args.pg_num,
        rule: args.rule.clone(),
        application: args.application.clone(),
    };
    let reply =
        block_on(async { anyhow::Ok(context.session().await?.mon.change(Request::Pool(command)).await?) })?;
    let Reply::Pool { pool, pg_num } = reply else { return Err(unexpected(&reply)) };
    let mut line = format!("Created pool '{}' (id {pool}, {pg_num} placement groups).", args.name);
    let min_size = args.min_size.or(args.size.map(Pool::default_min_size));
    if min_size == Some(1) && args.size != Some(1) {
        line += " It serves also with a single copy: what is written then is lost if that disk fails.";
    }
    let document = NewPool { name: args.name.clone(), id: pool, pg_num };
    print_line(context.format, &line, &document)
}
