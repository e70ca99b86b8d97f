//! `cairn image snap`: manages the snapshots of an image.

use super::ImageName;
use crate::cmd::Context;
use crate::cmd::act;
use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::session::now_ms;
use crate::cmd::text::{age, bytes};
use cairn_admin::Call;
use cairn_admin::actions::snap;
use cairn_admin::queries::images::ListSnapshots;

/// Subcommands of `cairn image snap`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(Call<snap::Create>),
    /// List the snapshots of an image, oldest first
    Ls(Ls),
    Rm(Call<snap::Remove>),
    Rollback(Call<snap::Rollback>),
    Protect(Call<snap::Protect>),
    Unprotect(Call<snap::Unprotect>),
    Rename(Call<snap::Rename>),
}

/// Runs a subcommand of `cairn image snap`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Create(call) => act(context, &call),
        Command::Ls(args) => ls(context, &args.name),
        Command::Rm(call) => act(context, &call),
        Command::Rollback(call) => act(context, &call),
        Command::Protect(call) => act(context, &call),
        Command::Unprotect(call) => act(context, &call),
        Command::Rename(call) => act(context, &call),
    }
}

/// The image whose snapshots are listed.
#[derive(clap::Args)]
pub struct Ls {
    /// Pool and name of the image, such as vms/disk1
    #[arg(value_name = "POOL/NAME")]
    name: ImageName,
}

fn ls(context: &Context, name: &ImageName) -> anyhow::Result<()> {
    ask(context, &ListSnapshots { pool: name.pool.clone(), name: name.image.clone() }, |snaps| {
        let rows = snaps.into_iter().map(|snap| {
            let protected = if snap.protected { "yes" } else { "" };
            let since = age(now_ms().saturating_sub(snap.created_ms.0));
            [snap.snapshot, bytes(snap.size), since, snap.clones.to_string(), protected.to_owned()]
        });
        columns(["NAME", ">SIZE", ">AGE", ">CLONES", "PROTECTED"], rows)
    })
}
