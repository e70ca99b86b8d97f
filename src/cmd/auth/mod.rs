//! `cairn auth`: manages who may connect, and what each may do.

mod authority;
mod ls;
mod recover;
mod signers;

use super::Context;
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::auth;

/// Subcommands of `cairn auth`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List clients and daemons with their permissions
    Ls,
    Create(Call<auth::Create>),
    Set(Call<auth::Set>),
    Rotate(Call<auth::Rotate>),
    Revoke(Call<auth::Revoke>),
    Rm(Call<auth::Remove>),
    ReplaceAuthority(authority::Args),
    /// List the machines that have the CA key
    Signers,
    Recover(recover::Args),
}

/// Runs a subcommand of `cairn auth`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls => ls::run(context),
        Command::Create(call) => act(context, &call),
        Command::Set(call) => act(context, &call),
        Command::Rotate(call) => act(context, &call),
        Command::Revoke(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
        Command::ReplaceAuthority(args) => authority::run(context, &args),
        Command::Signers => signers::run(context),
        Command::Recover(args) => recover::run(context, &args),
    }
}
