//! `cairn mon add`.

use super::parse_name;
use crate::cmd::session::{Session, block_on};
use crate::cmd::{Context, print_line};
pub use crate::local::mon::{add, remove};
use crate::local::{self, DEFAULT_DIR};
use cairn_conf::ClientConf;
use cairn_types::{EntityKind, EntityName};
use serde_json::json;
use std::path::PathBuf;

/// Create and start a monitor on this machine
///
/// Add two, one after the other: an even number of monitors tolerates no more failures than the odd number
/// below it.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the monitor, such as d
    #[arg(value_parser = parse_name)]
    name: String,
    /// Directory of the cluster
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let layout = local::open(&args.dir)?;
    let name = EntityName::new(EntityKind::Mon, &args.name)?;
    let addr = block_on(async {
        let session = Session::start(&ClientConf::load(&layout.client_conf())?).await?;
        add(&session, &layout, &name).await
    })?;
    let line = format!("Added {name} at {}; it has joined the quorum.", addr.socket);
    print_line(context.format, &line, &json!({"name": args.name, "addr": addr.socket}))
}
