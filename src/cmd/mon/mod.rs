//! `cairn mon`: manages the monitors.

mod ls;
mod rebuild;

use super::Context;
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::mon;

/// Subcommands of `cairn mon`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List the monitors
    Ls,
    Add(Call<mon::Add>),
    Rm(Call<mon::Remove>),
    Rebuild(rebuild::Args),
}

/// Runs a subcommand of `cairn mon`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls => ls::run(context),
        Command::Add(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
        Command::Rebuild(args) => rebuild::run(context, &args),
    }
}
