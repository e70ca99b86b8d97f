//! `cairn pool`: manages pools.

pub mod show;

use super::Context;
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::{limits, pool};
use cairn_types::{OsdMap, Pool, PoolId};

/// Subcommands of `cairn pool`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(Call<pool::Create>),
    /// List pools
    Ls,
    Show(show::Args),
    Set(Call<pool::Set>),
    Limit(Call<limits::OfPool>),
    Rm(Call<pool::Remove>),
}

/// Runs a subcommand of `cairn pool`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Create(call) => act(context, &call),
        Command::Ls => show::list(context),
        Command::Show(args) => show::run(context, &args),
        Command::Set(call) => act(context, &call),
        Command::Limit(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
    }
}

/// Finds a pool in a map by its name.
pub fn find<'a>(map: &'a OsdMap, name: &str) -> anyhow::Result<(PoolId, &'a Pool)> {
    map.pool_by_name(name).ok_or_else(|| {
        cairn_admin::missing(format!("pool '{name}' does not exist; `cairn pool ls` lists those that do"))
    })
}
