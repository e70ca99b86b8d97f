//! `cairn osd crush`: reads and edits the CRUSH map of a running cluster.

use crate::cmd::ask;
use crate::cmd::{Context, act};
use cairn_admin::Call;
use cairn_admin::actions::crush;
use cairn_admin::queries::cluster::ShowCrush;

/// Subcommands of `cairn osd crush`.
#[derive(clap::Subcommand)]
pub enum Command {
    Class(Call<crush::Class>),
    Rack(Call<crush::Rack>),
    Weight(Call<crush::SetWeight>),
    /// Print the CRUSH map as text, with its version
    Get,
    Set(Call<crush::Set>),
}

/// Runs a subcommand of `cairn osd crush`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Class(call) => act(context, &call),
        Command::Rack(call) => act(context, &call),
        Command::Weight(call) => act(context, &call),
        Command::Get => ask(context, &ShowCrush {}, |crush| crush.map),
        Command::Set(call) => act(context, &call),
    }
}
