//! `cairn node interfaces` and the commands that change interfaces.

use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::{Context, act};
use cairn_admin::Call;
use cairn_admin::actions::{bridge, network};
use cairn_admin::document::interfaces::Interface;
use cairn_admin::queries::nodes::ListInterfaces;
use cairn_types::HostName;

/// Subcommands of `cairn node bridge`.
#[derive(clap::Subcommand)]
pub enum Bridge {
    Create(Call<bridge::Create>),
    Convert(Call<bridge::Convert>),
    Rm(Call<bridge::Remove>),
}

/// Subcommands of `cairn node interface`.
#[derive(clap::Subcommand)]
pub enum Edit {
    Set(Call<network::Set>),
    Rm(Call<network::Remove>),
}

/// Subcommands of `cairn node bond`.
#[derive(clap::Subcommand)]
pub enum Bond {
    Create(Call<network::CreateBond>),
}

/// Subcommands of `cairn node vlan`.
#[derive(clap::Subcommand)]
pub enum Vlan {
    Create(Call<network::CreateVlan>),
}

pub fn change(context: &Context, command: Bridge) -> anyhow::Result<()> {
    match command {
        Bridge::Create(call) => act(context, &call),
        Bridge::Convert(call) => act(context, &call),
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
            list(&it.gateways),
        ]
    };
    ask(context, &ListInterfaces { node: args.node.clone() }, |all| {
        columns(
            ["NODE", "NAME", "KIND", "STATE", ">MTU", "PORTS", "ADDRESSES", "GATEWAY"],
            all.into_iter().map(row),
        )
    })
}
