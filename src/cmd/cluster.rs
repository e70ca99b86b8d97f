//! `cairn cluster`: acts on all machines at once.

use super::node::safe_to_stop::exit_code;
use super::{Context, act, output_of};
use cairn_admin::Call;
use cairn_admin::actions::{cluster, stretch};
use std::process::ExitCode;

/// Subcommands of `cairn cluster`.
#[derive(clap::Subcommand)]
pub enum Command {
    Shutdown(Call<cluster::Shutdown>),
    Stretch(Call<stretch::Stretch>),
}

/// Runs a subcommand of `cairn cluster`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Shutdown(call) => Ok(exit_code(output_of(context, &call)?.safe || call.request.cancel)),
        Command::Stretch(call) => act(context, &call).map(|()| ExitCode::SUCCESS),
    }
}
