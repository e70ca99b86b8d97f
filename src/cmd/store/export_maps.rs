//! `cairn store export-maps`.

use super::{RecoveryArg, key_for_tool};
use crate::cmd::new_file::{Existing, NewFile};
use crate::cmd::{Context, print_line};
use anyhow::Context as _;
use serde_json::json;
use std::io::Write;
use std::path::PathBuf;

/// Write the cluster maps of an OSD to a file, to rebuild lost monitors while that OSD cannot run
///
/// `cairn mon rebuild` and `cairn node init` take the file with --maps. The disk can then be adopted.
#[derive(clap::Args)]
pub struct Args {
    /// File or block device
    device: PathBuf,
    /// File to create
    file: PathBuf,
    #[command(flatten)]
    recovery: RecoveryArg,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let key = key_for_tool(context, &args.device, &args.recovery)?;
    let maps = cairn_machine::exported::of_disk(&args.device, key.as_ref())?;
    let (file, path) = (NewFile::create(&args.file)?, args.file.display());
    file.file().write_all(&maps.encode()).with_context(|| format!("cannot write {path}"))?;
    file.publish(Existing::Keep)?;
    let epoch = maps.increments.last().map_or(maps.first.epoch, |change| change.epoch);
    let line = format!("{path} has the maps of {}, up to epoch {epoch}.", maps.osd);
    print_line(context.format, &line, &json!({"osd": maps.osd.0, "epoch": epoch}))
}
