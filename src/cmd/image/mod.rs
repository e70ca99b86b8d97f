//! `cairn image`: manages disk images.

mod change;
pub mod clone;
mod diff;
mod mirror;
mod name;
mod show;
mod snap;
pub mod transfer;
mod trash;

pub use name::{ImageAt, ImageName, SnapName};

use super::Context;
use std::process::ExitCode;

/// Subcommands of `cairn image`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create an image
    Create(change::Create),
    /// List the images of a pool
    Ls(show::Ls),
    /// Show the properties of an image
    Info(show::Info),
    /// Change the size of an image
    Resize(change::Resize),
    /// Remove an image that is not in use
    Rm(change::Rm),
    /// Manage images that were removed and can be restored
    #[command(subcommand)]
    Trash(trash::Command),
    /// Rename an image that is not in use
    Rename(clone::Rename),
    /// Copy an image or a snapshot to a new image
    Cp(clone::Cp),
    /// Manage the snapshots of an image
    #[command(subcommand)]
    Snap(snap::Command),
    /// Create an image from a snapshot at once, without copying data
    Clone(clone::CloneImage),
    /// Copy what a clone still shares with its parent, so that it no longer needs it
    Flatten(clone::Flatten),
    /// List the clones of an image's snapshots
    Children(clone::Children),
    /// Create an image from a file, a device or the standard input
    Import(transfer::Import),
    /// Copy an image to a file, a device or the standard output
    Export(transfer::Export),
    /// Show the space that an image and its snapshots take
    Du(diff::Du),
    /// List the ranges of an image that differ from an older snapshot
    Diff(diff::Diff),
    /// Write what has changed since a snapshot to a file
    ExportDiff(diff::ExportDiff),
    /// Apply a file of export-diff to an image that is not in use
    ImportDiff(diff::ImportDiff),
    /// Merge two files of export-diff that follow each other
    MergeDiff(diff::MergeDiff),
    /// Make a copy from another cluster the image that is used
    Promote(mirror::Promote),
    /// Make an image a copy that follows the one in another cluster
    Demote(mirror::Demote),
}

/// Runs a subcommand of `cairn image`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(args) => change::create(context, &args)?,
        Command::Ls(args) => show::ls(context, &args)?,
        Command::Info(args) => show::info(context, &args)?,
        Command::Resize(args) => change::resize(context, &args)?,
        Command::Rm(args) => change::rm(context, &args)?,
        Command::Trash(command) => trash::run(context, command)?,
        Command::Rename(args) => clone::rename(context, &args)?,
        Command::Cp(args) => clone::cp(context, &args)?,
        Command::Snap(command) => snap::run(context, command)?,
        Command::Clone(args) => clone::clone(context, &args)?,
        Command::Flatten(args) => clone::flatten(context, &args)?,
        Command::Children(args) => clone::children(context, &args)?,
        Command::Import(args) => transfer::import(context, &args)?,
        Command::Export(args) => transfer::export(context, &args)?,
        Command::Du(args) => diff::du(context, &args)?,
        Command::Diff(args) => diff::diff(context, &args)?,
        Command::ExportDiff(args) => diff::export(context, &args)?,
        Command::ImportDiff(args) => diff::import(context, &args)?,
        Command::MergeDiff(args) => diff::merge(context, &args)?,
        Command::Promote(args) => mirror::promote(context, &args)?,
        Command::Demote(args) => mirror::demote(context, &args)?,
    }
    Ok(ExitCode::SUCCESS)
}
