//! `cairn peer`: other clusters, in which this one makes copies of images.

use super::output::columns;
use super::session::block_on;
use super::{Context, Format, print, print_json};
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::peer;
use cairn_admin::dependants::schedules;
use cairn_mon_api::Query;
use cairn_mon_api::schedules::Peer;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Subcommands of `cairn peer`.
#[derive(clap::Subcommand)]
pub enum Command {
    Invite(Call<peer::Invite>),
    Add(Call<peer::Add>),
    /// List peer clusters
    Ls,
    Rm(Call<peer::Remove>),
}

/// Runs a subcommand of `cairn peer`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Invite(call) => act(context, &call),
        Command::Add(call) => act(context, &call),
        Command::Ls => ls(context),
        Command::Rm(call) => act(context, &call),
    }
}

fn ls(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { schedules(&context.session().await?.mon, Query::Schedules).await })?;
    let document =
        |(name, peer): (&String, &Peer)| json!({"name": name, "fsid": peer.fsid, "monitors": peer.monitors});
    match context.format {
        Format::Json => print_json(&map.peers.iter().map(document).collect::<Vec<Value>>()),
        Format::Text => print(&columns(
            ["NAME", "CLUSTER", "MONITORS"],
            map.peers.iter().map(|(name, peer)| {
                let monitors: Vec<String> = peer.monitors.iter().map(SocketAddr::to_string).collect();
                [name.clone(), peer.fsid.to_string(), monitors.join(", ")]
            }),
        )),
    }
}
