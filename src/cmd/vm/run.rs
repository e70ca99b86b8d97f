//! `cairn vm run`: the process of one VM. The node agent starts it.

use crate::cmd::daemon::log;
use crate::cmd::pool_client::options;
use crate::cmd::{Context, session};
use cairn_vm::process;
use cairn_vm::run_dir::RunDir;
use std::path::PathBuf;

/// Run one VM in the foreground, as ordered by the node agent
#[derive(clap::Args)]
pub struct Args {
    /// Directory of this run, which the node agent has prepared
    dir: PathBuf,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    log::start();
    if let Ok(name) = RunDir::at(&args.dir).name() {
        crate::version::act_as(&cairn_types::Build::vm_role(&name.vm));
    }
    let options = options(context)?;
    // The runtime has only this thread, which stays until the process ends.
    session::block_on(async {
        process::run(RunDir::at(&args.dir), options).await?;
        Ok(())
    })
}
