//! `cairn config`: the settings that the monitors keep.

use super::output::columns;
use super::session::{block_on, unexpected};
use super::{Context, Format, act, print, print_json};
use cairn_admin::Call;
use cairn_admin::actions::config::{self, spellings};
use cairn_mon_api::{OPTIONS, Query, Reading};
use serde_json::json;

/// Subcommands of `cairn config`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List the settings with their defaults
    Ls,
    Set(Call<config::Set>),
    Rm(Call<config::Remove>),
    Ratios(Call<config::Ratios>),
}

/// Runs a subcommand of `cairn config`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls => ls(context),
        Command::Set(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
        Command::Ratios(call) => act(context, &call),
    }
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let reading = block_on(async { Ok(context.session().await?.mon.read(Query::Config).await?) })?;
    let Reading::Config(set) = reading else { return Err(unexpected(&reading)) };
    let all = OPTIONS.iter().map(|option| {
        (option, spellings(option, set.of_monitors(option.name)), spellings(option, option.default))
    });
    if context.format == Format::Json {
        let all = all.map(|(option, (value, _), (default, _))| json!({"option": option.name, "value": value, "default": default}));
        return print_json(&all.collect::<Vec<_>>());
    }
    let rows = all.map(|(option, (_, value), (_, default))| {
        [option.name.to_owned(), value, default, option.about.to_owned()]
    });
    print(&columns(["OPTION", "VALUE", "DEFAULT", "MEANING"], rows))
}
