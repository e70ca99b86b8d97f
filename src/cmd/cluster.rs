//! `cairn cluster`: acts on all machines at once.

use super::{Context, act};
use cairn_admin::Call;
use cairn_admin::actions::cluster;

/// Subcommands of `cairn cluster`.
#[derive(clap::Subcommand)]
pub enum Command {
    Shutdown(Call<cluster::Shutdown>),
}

/// Runs a subcommand of `cairn cluster`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Shutdown(call) => act(context, &call),
    }
}
