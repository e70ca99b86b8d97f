//! `cairn osd blocklist`: manages clients that OSDs must not serve.

use crate::cmd::act;
use crate::cmd::output::columns;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::{Context, Format, print, print_json};
use cairn_admin::Call;
use cairn_admin::actions::osd;
use cairn_types::{BlocklistEntry, Fenced, OsdMap};
use serde_json::{Value, json};

/// Subcommands of `cairn osd blocklist`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List blocklist entries with their expiry
    Ls,
    Add(Call<osd::Block>),
    Rm(Call<osd::Unblock>),
}

/// Runs a subcommand of `cairn osd blocklist`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls => ls(context),
        Command::Add(call) => act(context, &call),
        Command::Rm(call) => act(context, &call),
    }
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { Ok(context.session().await?.mon.osd_map().await?) })?;
    match context.format {
        Format::Json => {
            let entries: Vec<_> = map.blocklist.iter().map(|(who, entry)| document(who, entry)).collect();
            print_json(&json!({"epoch": map.epoch, "blocklist": entries}))
        }
        Format::Text => print(&text(&map, now_ms())),
    }
}

fn document(who: &Fenced, entry: &BlocklistEntry) -> Value {
    let (session, host) = match who {
        Fenced::Session(session) => (Some(session), None),
        Fenced::Host(host) => (None, Some(host)),
    };
    json!({"who": who, "session": session, "host": host, "addr": entry.addr, "until_ms": entry.until})
}

fn text(map: &OsdMap, now_ms: u64) -> String {
    if map.blocklist.is_empty() {
        return "Nobody is fenced.\n".to_owned();
    }
    let rows = map.blocklist.iter().map(|(who, entry)| {
        let left_s = entry.until.0.saturating_sub(now_ms).div_ceil(1000);
        let addr = entry.addr.map_or_else(|| "-".to_owned(), |addr| addr.to_string());
        [who.to_string(), addr, format!("{left_s} s")]
    });
    columns(["WHO", "SEEN AT", ">ENDS IN"], rows)
}
