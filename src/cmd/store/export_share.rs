//! `cairn store export-share`.

use crate::cmd::new_file::{Existing, NewFile};
use crate::cmd::{Context, print_line};
use anyhow::Context as _;
use serde_json::json;
use std::io::Write;
use std::path::PathBuf;

/// Write a disk's share of the cluster key to a file, to unlock the disks of other machines
///
/// It needs no key. Commands take the file with --unlock-with when all system disks are lost. It does not open the disks of
/// its own machine.
#[derive(clap::Args)]
pub struct Args {
    /// File or block device
    device: PathBuf,
    /// File to create
    file: PathBuf,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let share = cairn_machine::opener::share_of(&args.device)?;
    let (file, path) = (NewFile::create(&args.file)?, args.file.display());
    file.file().write_all(&share).with_context(|| format!("cannot write {path}"))?;
    file.publish(Existing::Keep)?;
    let line = format!("{path} unlocks the disks of all other machines: delete it afterwards.");
    print_line(context.format, &line, &json!({"file": args.file}))
}
