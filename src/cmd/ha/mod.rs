//! `cairn ha`: how VMs survive the loss of machines.

use super::output::columns;
use super::session::{Session, block_on, unexpected};
use super::{Context, Format, print, print_json};
use crate::cmd::act;
use anyhow::bail;
use cairn_admin::Call;
use cairn_admin::actions::{rule, vm::PLAN_TIMEOUT};
use cairn_mon_api::{Query, Reading, WhatIf};
use cairn_types::HostName;
use cairn_wire::ErrorCode;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const PLAN_INTERVAL: Duration = Duration::from_millis(300);

/// Subcommands of `cairn ha`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Show where the VMs of a machine would be started if it failed now
    Whatif(Machine),
    Lease(Call<rule::Lease>),
}

/// Runs a subcommand of `cairn ha`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Whatif(args) => whatif(context, &args.node),
        Command::Lease(call) => act(context, &call),
    }
}

#[derive(clap::Args)]
pub struct Machine {
    /// Name of the machine
    node: HostName,
}

/// Asks where the VMs of a machine would start if it failed now. A new leader knows after some seconds.
pub async fn plan(session: &Session, node: &HostName) -> anyhow::Result<WhatIf> {
    let since = Instant::now();
    loop {
        match session.mon.read(Query::VmWhatIf(node.clone())).await {
            Ok(Reading::VmWhatIf(plan)) => return Ok(plan),
            Ok(other) => return Err(unexpected(&other)),
            Err(error) if error.code() != ErrorCode::AGAIN || since.elapsed() > PLAN_TIMEOUT => {
                return Err(error.into());
            }
            Err(_) => sleep(PLAN_INTERVAL).await,
        }
    }
}

fn whatif(context: &Context, node: &HostName) -> anyhow::Result<()> {
    let plan = block_on(async {
        let session = context.session().await?;
        if !session.mon.nodes().await?.nodes.contains_key(node) {
            bail!("there is no machine {node}: `cairn node ls` lists them");
        }
        plan(&session, node).await
    })?;
    if context.format == Format::Json {
        let document = |(vm, place): &(_, Result<HostName, cairn_ha::NoPlace>)| {
            let why = place.as_ref().err().map(ToString::to_string);
            json!({"name": vm, "node": place.as_ref().ok(), "reason": why})
        };
        return print_json(&plan.iter().map(document).collect::<Vec<_>>());
    }
    if plan.is_empty() {
        return print(&format!("No VM would have to leave {node}.\n"));
    }
    let rows = plan.iter().map(|(vm, place)| {
        let place = match place {
            Ok(node) => format!("starts on {node}"),
            Err(why) => why.to_string(),
        };
        [vm.to_string(), place]
    });
    print(&columns(["NAME", "THEN"], rows))
}
