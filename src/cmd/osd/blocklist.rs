//! `cairn osd blocklist`: manages clients that OSDs must not serve.

use crate::cmd::output::columns;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::text::parse_duration;
use crate::cmd::{Context, Format, print, print_json, print_line};
use cairn_mon_api::{ClusterCommand, Request, timing::BLOCKLIST_DEFAULT_MS};
use cairn_types::{BlocklistEntry, Fenced, OsdMap};
use serde_json::{Value, json};
use std::time::Duration;

/// Subcommands of `cairn osd blocklist`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List who is fenced, and for how long
    Ls,
    /// Fence a client: OSDs refuse it, and what it had under way
    ///
    /// A process that is fenced does not come back; one that is started anew is served. OSDs of a fenced host go on.
    Add {
        /// session:NUMBER for one run of a client, host:NAME for every client on a machine
        #[arg(value_name = "WHO")]
        who: Fenced,
        /// For how long
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "60m")]
        duration: Duration,
    },
    /// Serve a client again
    Rm {
        /// As `cairn osd blocklist ls` shows it
        #[arg(value_name = "WHO")]
        who: Fenced,
    },
}

const _: () = assert!(BLOCKLIST_DEFAULT_MS == 60 * 60_000, "the default of `--for`");

pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls => ls(context),
        Command::Add { who, duration } => {
            let for_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
            change(context, ClusterCommand::Block { who: who.clone(), addr: None, for_ms })?;
            let line = format!("{who} is fenced for {} s.", for_ms.div_ceil(1000));
            print_line(context.format, &line, &json!({"who": who, "for_ms": for_ms}))
        }
        Command::Rm { who } => {
            change(context, ClusterCommand::Unblock { who: who.clone() })?;
            print_line(context.format, &format!("{who} is served again."), &json!({"removed": who}))
        }
    }
}

fn change(context: &Context, command: ClusterCommand) -> anyhow::Result<()> {
    block_on(async {
        context.session().await?.mon.change(Request::Cluster(command)).await?;
        Ok(())
    })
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
