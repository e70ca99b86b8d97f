//! `cairn pg`: manages placement groups.

mod ls;
mod show;
mod unfound;

use super::Context;
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::pg::{self, parse_pg};
use cairn_admin::placed;

/// Subcommands of `cairn pg`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List placement groups with their OSDs
    Ls(ls::Args),
    /// Show OSDs and state of a placement group
    Show(show::Args),
    Scrub(Call<pg::Scrub>),
    LsUnfound(unfound::Ls),
    MarkUnfoundLost(Call<cairn_admin::actions::unfound::MarkLost>),
    GiveUp(Call<cairn_admin::actions::loss::GiveUp>),
}

/// Runs a subcommand of `cairn pg`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls(args) => ls::run(context, &args),
        Command::Show(args) => show::run(context, &args),
        Command::GiveUp(call) => act(context, &call),
        Command::Scrub(call) => act(context, &call),
        Command::LsUnfound(args) => unfound::ls(context, &args),
        Command::MarkUnfoundLost(call) => act(context, &call),
    }
}
