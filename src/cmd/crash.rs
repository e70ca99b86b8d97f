//! `cairn crash`: the crashes of daemons.

use super::output::columns;
use super::session::block_on;
use super::{Context, Format, act, print, print_json};
use cairn_admin::Call;
use cairn_admin::actions::crash;
use cairn_mon_api::CrashRecord;
use serde_json::json;

/// Subcommands of `cairn crash`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List the crashes of daemons with their reasons
    Ls,
    Archive(Call<crash::Archive>),
}

/// Runs a subcommand of `cairn crash`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls => {
            block_on(async { list(context, &context.session().await?.mon.nodes().await?.crashes) })
        }
        Command::Archive(call) => act(context, &call),
    }
}

fn list(context: &Context, records: &[CrashRecord]) -> anyhow::Result<()> {
    if context.format == Format::Json {
        let document = |CrashRecord { id, last, count, is_archived }: &CrashRecord| {
            json!({"id": id, "daemon": last.daemon, "node": last.node, "time": last.time, "count": count,
                   "reason": last.reason, "archived": is_archived})
        };
        return print_json(&records.iter().map(document).collect::<Vec<_>>());
    }
    if records.is_empty() {
        return print("No daemon has crashed.\n");
    }
    let rows = records.iter().map(|CrashRecord { id, last, count, is_archived }| {
        let state = if *is_archived { "archived" } else { "new" };
        let cells: [&dyn ToString; 7] =
            [id, &last.daemon, &last.node, &last.time, count, &state, &last.reason];
        cells.map(ToString::to_string)
    });
    print(&columns(["ID", "DAEMON", "NODE", "LAST", "COUNT", "STATE", "REASON"], rows))
}
