//! `cairn osd crush`: reads and edits the CRUSH map of a running cluster.

use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, act, print, print_json};
use cairn_admin::Call;
use cairn_admin::actions::crush;
use cairn_admin::document::crush::Crush;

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
        Command::Get => get(context),
        Command::Set(call) => act(context, &call),
    }
}

fn get(context: &Context) -> anyhow::Result<()> {
    let crush = block_on(async { Crush::of(&context.session().await?.mon.osd_map().await?) })?;
    match context.format {
        Format::Json => print_json(&crush),
        Format::Text => print(&crush.map),
    }
}
