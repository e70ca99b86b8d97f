//! `cairn image`: manages disk images.

mod children;
mod diff;
mod export;
mod show;
mod snap;
mod top;
mod trash;

use super::Context;
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::{clone, image, limits, mirror, transfer};

pub use cairn_admin::name::{ImageAt, ImageName};

/// Subcommands of `cairn image`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(Call<image::Create>),
    /// List the images of a pool
    Ls(show::Ls),
    Info(show::Info),
    Top(top::Top),
    Limit(Call<limits::OfImage>),
    Resize(Call<image::Resize>),
    Rm(Call<image::Remove>),
    /// Manage the trash, from which removed images can be restored
    #[command(subcommand)]
    Trash(trash::Command),
    Rename(Call<image::Rename>),
    Cp(Call<clone::CopyImage>),
    /// Manage the snapshots of an image
    #[command(subcommand)]
    Snap(snap::Command),
    Clone(Call<clone::CloneImage>),
    Flatten(Call<clone::Flatten>),
    Children(children::Children),
    Import(Call<transfer::Import>),
    Download(Call<transfer::Download>),
    Pull(Call<cairn_admin::actions::pull::Pull>),
    Export(export::Export),
    Du(diff::Du),
    Diff(diff::Diff),
    ExportDiff(diff::ExportDiff),
    ImportDiff(Call<transfer::ImportDiff>),
    MergeDiff(diff::MergeDiff),
    Promote(Call<mirror::Promote>),
    Demote(Call<mirror::Demote>),
    AcceptHoles(Call<cairn_admin::actions::loss::AcceptHoles>),
}

/// Runs a subcommand of `cairn image`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Create(call) => act(context, &call),
        Command::Ls(args) => show::ls(context, &args),
        Command::Info(args) => show::info(context, &args),
        Command::Top(args) => top::run(context, args),
        Command::Limit(call) => act(context, &call),
        Command::Resize(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
        Command::Trash(command) => trash::run(context, command),
        Command::AcceptHoles(call) => act(context, &call),
        Command::Rename(call) => act(context, &call),
        Command::Cp(call) => act(context, &call),
        Command::Snap(command) => snap::run(context, command),
        Command::Clone(call) => act(context, &call),
        Command::Flatten(call) => act(context, &call),
        Command::Children(args) => children::children(context, &args),
        Command::Import(call) => act(context, &call),
        Command::Download(call) => act(context, &call),
        Command::Pull(call) => act(context, &call),
        Command::Export(args) => export::export(context, &args),
        Command::Du(args) => diff::du(context, &args),
        Command::Diff(args) => diff::diff(context, &args),
        Command::ExportDiff(args) => diff::export(context, &args),
        Command::ImportDiff(call) => act(context, &call),
        Command::MergeDiff(args) => diff::merge(context, &args),
        Command::Promote(call) => act(context, &call),
        Command::Demote(call) => act(context, &call),
    }
}
