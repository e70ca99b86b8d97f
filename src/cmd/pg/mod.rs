//! `cairn pg`: manages placement groups.

mod ls;
pub mod scrub;
mod show;
mod unfound;

use super::Context;
use cairn_admin::placed;
use cairn_types::PgId;
use std::process::ExitCode;

/// Subcommands of `cairn pg`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List placement groups with their OSDs
    Ls(ls::Args),
    /// Show OSDs and state of a placement group
    Show(show::Args),
    Scrub(scrub::Args),
    LsUnfound(unfound::Ls),
    MarkUnfoundLost(unfound::MarkLost),
}

/// Runs a subcommand of `cairn pg`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Ls(args) => ls::run(context, &args)?,
        Command::Show(args) => show::run(context, &args)?,
        Command::Scrub(args) => scrub::run(context, &args)?,
        Command::LsUnfound(args) => unfound::ls(context, &args)?,
        Command::MarkUnfoundLost(args) => unfound::mark_lost(context, &args)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn parse_pg(text: &str) -> Result<PgId, String> {
    text.parse::<PgId>().map_err(|error| format!("'{text}': {error}"))
}
