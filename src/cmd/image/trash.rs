//! `cairn image trash`: images that were removed and can be restored.

use crate::cmd::act;
use crate::cmd::output::columns;
use crate::cmd::pool_client::pool;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::text::age;
use crate::cmd::{Context, Format, print, print_json};
use cairn_admin::Call;
use cairn_admin::actions::trash;
use cairn_client::image::{self, InTrash};
use cairn_types::Timestamp;
use serde_json::{Value, json};

/// Subcommands of `cairn image trash`.
#[derive(clap::Subcommand)]
pub enum Command {
    Mv(Call<trash::Move>),
    /// List the images in the trash of a pool
    Ls(Of),
    Restore(Call<trash::Restore>),
    Rm(Call<trash::Remove>),
    Purge(Call<trash::Purge>),
}

/// Runs a subcommand of `cairn image trash`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Mv(call) => act(context, &call),
        Command::Ls(args) => ls(context, &args.pool),
        Command::Restore(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
        Command::Purge(call) => act(context, &call),
    }
}

/// The pool.
#[derive(clap::Args)]
pub struct Of {
    /// Name of the pool
    pool: String,
}

/// Formats the time until a moment. A week that has just begun is still one.
fn left(until: Timestamp) -> String {
    age((until.0 + 1_000).saturating_sub(now_ms()))
}

fn document(entry: &InTrash) -> Value {
    json!({
        "name": entry.image.name,
        "id": entry.id,
        "removed_ms": entry.image.removed,
        "kept_until_ms": entry.image.kept_until,
    })
}

fn ls(context: &Context, name: &str) -> anyhow::Result<()> {
    let found = block_on(async { Ok(image::trash(&pool(context, name).await?).await?) })?;
    match context.format {
        Format::Json => print_json(&found.iter().map(document).collect::<Vec<_>>()),
        Format::Text => print(&columns(
            ["NAME", ">REMOVED", ">KEPT FOR", "ID"],
            found.into_iter().map(|InTrash { id, image, .. }| {
                let since = age(now_ms().saturating_sub(image.removed.0));
                [image.name, since, left(image.kept_until), id]
            }),
        )),
    }
}
