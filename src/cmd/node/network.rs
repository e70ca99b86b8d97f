//! `cairn node interfaces` and `cairn node bridge`.

use crate::cmd::output::columns;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, act, print, print_json};
use anyhow::bail;
use cairn_admin::Call;
use cairn_admin::actions::bridge;
use cairn_admin::document::interfaces::{self, Interface};
use cairn_types::{HostName, Level};

/// Subcommands of `cairn node bridge`.
#[derive(clap::Subcommand)]
pub enum Bridge {
    Create(Call<bridge::Create>),
    Rm(Call<bridge::Remove>),
}

pub fn change(context: &Context, command: Bridge) -> anyhow::Result<()> {
    match command {
        Bridge::Create(call) => act(context, &call),
        Bridge::Rm(call) => act(context, &call),
    }
}

/// List the network cards and bridges of the machines
#[derive(clap::Args)]
pub struct Args {
    /// Only those of this machine
    #[arg(value_name = "NAME")]
    node: Option<HostName>,
}

pub fn list(context: &Context, args: &Args) -> anyhow::Result<()> {
    let mut nodes = block_on(async {
        let session = context.session().await?;
        if session.mon.osd_map().await?.levels.cluster == Level::FIRST {
            bail!("machines report their interfaces from cluster level 2: run `cairn upgrade finish` first");
        }
        Ok(session.mon.node_reports().await?)
    })?;
    if let Some(name) = &args.node {
        nodes.retain(|node| node.name == *name && node.report.is_some());
        if nodes.is_empty() {
            bail!("{name} has not reported its interfaces: `cairn node ls` shows whether it is up");
        }
    }
    let all: Vec<Interface> = nodes.iter().flat_map(interfaces::of).collect();
    let list = |words: &[String]| if words.is_empty() { "-".to_owned() } else { words.join(", ") };
    let row = |it: Interface| {
        let kind = if it.managed { format!("{} (cairn)", it.kind) } else { it.kind };
        [
            it.node,
            it.name,
            kind,
            it.state.to_owned(),
            it.mtu.to_string(),
            list(&it.ports),
            list(&it.addresses),
        ]
    };
    match context.format {
        Format::Json => print_json(&all),
        Format::Text => print(&columns(
            ["NODE", "NAME", "KIND", "STATE", ">MTU", "PORTS", "ADDRESSES"],
            all.into_iter().map(row),
        )),
    }
}
