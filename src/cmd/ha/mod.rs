//! `cairn ha`: how VMs survive the loss of machines.

use super::output::columns;
use super::session::{Session, block_on, unexpected};
use super::{Context, Format, print, print_json, print_line, text};
use anyhow::bail;
use cairn_ha::Command as HaCommand;
use cairn_mon_api::{Query, Reading, Request, VmCommand, WhatIf};
use cairn_types::HostName;
use cairn_wire::ErrorCode;
use serde_json::json;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Longest time until a new leader knows the machines: the longest lease.
pub const PLAN_TIMEOUT: Duration = Duration::from_secs(35);
const PLAN_INTERVAL: Duration = Duration::from_millis(300);

/// Subcommands of `cairn ha`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Show where the VMs of a machine would be started if it failed now
    Whatif {
        /// Name of the machine
        node: HostName,
    },
    /// Set how long a machine may be silent before its VMs are started elsewhere: 3s to 30s
    Lease {
        /// The time
        #[arg(value_parser = text::parse_duration)]
        time: Duration,
    },
}

/// Runs a subcommand of `cairn ha`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Whatif { node } => whatif(context, &node)?,
        Command::Lease { time } => {
            let lease_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            let command = VmCommand::Ha(HaCommand::SetLease { lease_ms });
            block_on(async { Ok(context.session().await?.mon.change(Request::Vm(command)).await?) })?;
            let line = format!("The lease of machines is {} s.", lease_ms as f64 / 1_000.0);
            print_line(context.format, &line, &json!({"lease_ms": lease_ms}))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Asks where the VMs of a machine would start if it failed now. A new leader knows after some seconds.
async fn plan(session: &Session, node: &HostName) -> anyhow::Result<WhatIf> {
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
