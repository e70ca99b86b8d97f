//! `cairn osd`: manages the OSDs.

mod blocklist;
mod create;
mod crush;
pub mod df;
mod ls;
pub mod safe_to_stop;
mod slow_ops;
mod tree;

use super::Context;
use crate::cmd::act;
use crate::cmd::done;
use cairn_admin::Call;
use cairn_admin::actions::{osd, osd_disk, pg};
use std::process::ExitCode;

pub use osd::parse_osd;

/// Subcommands of `cairn osd`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List the OSDs with their state, addresses and disk health
    Ls,
    /// Show the CRUSH hierarchy with weights
    Tree,
    /// Show the disk usage of each OSD
    Df,
    SlowOps(slow_ops::Args),
    Create(create::Args),
    Adopt(Call<osd_disk::Adopt>),
    Out(Call<osd::Out>),
    In(Call<osd::In>),
    Down(Call<osd::Down>),
    Destroy(Call<osd::Destroy>),
    Replace(Call<osd_disk::Replace>),
    Lost(Call<osd::Lost>),
    Reweight(Call<osd::Reweight>),
    /// Check whether OSDs are safe to stop together; exit code 3 if not
    SafeToStop(safe_to_stop::OsdList),
    Scrub(Call<pg::ScrubOsd>),
    Set(Call<osd::Set>),
    Unset(Call<osd::Unset>),
    /// Set device classes, racks and weights, or edit the whole CRUSH map
    #[command(subcommand)]
    Crush(crush::Command),
    /// Manage the blocklist of fenced clients
    #[command(subcommand)]
    Blocklist(blocklist::Command),
}

/// Runs a subcommand of `cairn osd`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    done(match command {
        Command::Ls => ls::run(context),
        Command::Tree => tree::run(context),
        Command::Df => df::run(context),
        Command::SlowOps(args) => slow_ops::run(context, &args),
        Command::Create(args) => create::run(context, &args),
        Command::Adopt(call) => act(context, &call),
        Command::Out(call) => act(context, &call),
        Command::In(call) => act(context, &call),
        Command::Down(call) => act(context, &call),
        Command::Destroy(call) => act(context, &call),
        Command::Replace(call) => act(context, &call),
        Command::Lost(call) => act(context, &call),
        Command::Reweight(call) => act(context, &call),
        Command::SafeToStop(args) => return safe_to_stop::run(context, &args),
        Command::Scrub(call) => act(context, &call),
        Command::Set(call) => act(context, &call),
        Command::Unset(call) => act(context, &call),
        Command::Crush(command) => crush::run(context, command),
        Command::Blocklist(command) => blocklist::run(context, command),
    })
}
