//! `cairn store`: works on the store of one OSD, while the OSD is not running.

mod create;
mod dump;
mod export_maps;
mod export_share;
mod fsck;
mod info;

use cairn_machine::device::{about, open};
use cairn_machine::opener::RecoveryArg;
use cairn_machine::unlock;

use super::{Context, Format, ignore_broken_pipe, print, print_json, table, text};
use cairn_store::keys::DiskKey;
use std::path::Path;
use std::process::ExitCode;

/// Subcommands of `cairn store`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(create::Args),
    Info(info::Args),
    Fsck(fsck::Args),
    Dump(dump::Args),
    ExportMaps(export_maps::Args),
    ExportShare(export_share::Args),
    Bench(cairn_bench::store::Args),
}

/// Runs a subcommand of `cairn store`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    let outcome = match command {
        Command::Create(args) => create::run(&args),
        Command::Info(args) => info::run(context, &args),
        Command::Fsck(args) => return fsck::run(context, &args),
        Command::Dump(args) => dump::run(context, &args),
        Command::ExportMaps(args) => export_maps::run(context, &args),
        Command::ExportShare(args) => export_share::run(context, &args),
        Command::Bench(args) => {
            let measured = match context.format {
                Format::Text => cairn_bench::store::run(&args, &print).map(drop),
                Format::Json => print_json(&cairn_bench::store::run(&args, &|_| Ok(()))?),
            };
            measured.inspect(|()| super::bench::warn_of_slow_build())
        }
    };
    outcome.or_else(ignore_broken_pipe)?;
    Ok(ExitCode::SUCCESS)
}

/// The key of a protected store.
fn key_for_tool(context: &Context, device: &Path, recovery: &RecoveryArg) -> anyhow::Result<Option<DiskKey>> {
    // These commands also work without any cluster.
    let dir = context.dir(Path::new(cairn_machine::DEFAULT_DIR)).ok();
    unlock::key_for_tool(dir.as_deref(), device, recovery)
}
