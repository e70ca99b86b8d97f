//! `cairn ha`: how VMs survive the loss of machines.

use super::output::columns;
use super::session::{Session, block_on, unexpected};
use super::{Context, Format, print, print_json};
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::rule;
use cairn_admin::vm::actions::lifecycle::PLAN_TIMEOUT;
use cairn_mon_api::{Query, Reading, StopRisk, WhatIf};
use cairn_types::HostName;
use cairn_wire::ErrorCode;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const PLAN_INTERVAL: Duration = Duration::from_millis(300);

/// Subcommands of `cairn ha`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Show where the VMs of a machine or a room would fail over to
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
    /// Name of the machine, or of a room
    node: HostName,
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

fn lost_quorum(risks: &[StopRisk]) -> Option<&StopRisk> {
    risks.iter().find(|risk| matches!(risk, StopRisk::Quorum { .. }))
}

fn whatif(context: &Context, node: &HostName) -> anyhow::Result<()> {
    let (plan, risks, state, map) = block_on(async {
        let session = context.session().await?;
        let mon = &session.mon;
        let map = mon.osd_map().await?;
        let is_room = map.stretch.as_ref().is_some_and(|stretch| stretch.room_named(node.as_str()).is_some());
        if !is_room && !mon.nodes().await?.nodes.contains_key(node) {
            return Err(cairn_admin::missing(format!(
                "there is no machine {node}: `cairn node ls` lists them"
            )));
        }
        let plan = plan(&session, node).await?;
        let check = mon.stop_check(node.as_str()).await?.unwrap_or_default();
        Ok((plan, check.risks, mon.vms().await?, map))
    })?;
    let places = plan.iter().map(|(vm, place)| {
        let pools = state.vms.get(vm).into_iter().flat_map(|vm| &vm.spec.pools);
        let pools: Vec<&str> = pools.filter_map(|pool| Some(map.pools.get(pool)?.name.as_str())).collect();
        let place = match (place, StopRisk::against_restart(&risks, &pools)) {
            (Err(why), _) => Err(why.to_string()),
            (Ok(_), Some(risk)) => Err(format!("cannot start: {risk}")),
            (Ok(node), None) => Ok(node),
        };
        (vm, place)
    });
    if context.format == Format::Json {
        let all =
            places.map(|(vm, place)| json!({"name": vm, "node": place.as_ref().ok(), "reason": place.err()}));
        return print_json(&all.collect::<Vec<_>>());
    }
    let rows = places
        .map(|(vm, place)| [vm.to_string(), place.map_or_else(|why| why, |on| format!("starts on {on}"))]);
    let mut text = if plan.is_empty() {
        format!("No VM would have to leave {node}.\n")
    } else {
        columns(["NAME", "THEN"], rows)
    };
    if lost_quorum(&risks).is_some() {
        text += "The VMs of all machines would freeze without a quorum: start or add monitors, see `cairn mon ls`.\n";
    }
    print(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_needs_the_quorum_and_its_own_pools() {
        let pool = StopRisk::Pool { pool: "vms".to_owned(), pgs: 1, of: 8, min_size: 2 };
        let risks = [StopRisk::LastMgr, pool, StopRisk::Quorum { left: 1, needed: 2 }];
        assert_eq!(StopRisk::against_restart(&risks, &["other"]), Some(&risks[2]));
        assert_eq!(StopRisk::against_restart(&risks[..2], &["other", "vms"]), Some(&risks[1]));
        assert_eq!(StopRisk::against_restart(&risks[..2], &["other"]), None);
    }
}
