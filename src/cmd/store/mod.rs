//! `cairn store`: works on the store of one OSD, while the OSD is not running.

mod create;
mod dump;
mod fsck;
mod info;

use crate::local::device::{about, open};
use crate::local::unlock::{RecoveryArg, key_for_tool};

use super::{Format, ignore_broken_pipe, print, print_json, table, text};
use std::process::ExitCode;

/// Subcommands of `cairn store`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(create::Args),
    Info(info::Args),
    Fsck(fsck::Args),
    Dump(dump::Args),
    Bench(cairn_bench::store::Args),
}

/// Runs a subcommand of `cairn store`.
pub fn run(format: Format, command: Command) -> anyhow::Result<ExitCode> {
    let outcome = match command {
        Command::Create(args) => create::run(&args),
        Command::Info(args) => info::run(&args),
        Command::Fsck(args) => return fsck::run(&args),
        Command::Dump(args) => dump::run(&args),
        Command::Bench(args) => match format {
            Format::Text => cairn_bench::store::run(&args, &print).map(drop),
            Format::Json => print_json(&cairn_bench::store::run(&args, &|_| Ok(()))?),
        },
    };
    outcome.or_else(ignore_broken_pipe)?;
    Ok(ExitCode::SUCCESS)
}
