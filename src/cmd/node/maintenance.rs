//! `cairn node maintenance`.

use crate::cmd::ha::PLAN_TIMEOUT;
use crate::cmd::progress::spinner;
use crate::cmd::session::{Session, block_on};
use crate::cmd::{Context, print_line};
use cairn_ha::Leave;
use cairn_mon_api::{NodeCommand, Request};
use cairn_types::HostName;
use cairn_wire::ErrorCode;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Begin or end the maintenance of a machine
///
/// While a machine is in maintenance, its data is not copied elsewhere, however long it is off. `cairn status` shows it. Its
/// VMs move to other machines first, and return afterwards.
#[derive(clap::Args)]
pub struct Args {
    /// Whether it begins or ends
    state: State,
    /// Name of the machine
    node: HostName,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum State {
    /// The machine is about to be serviced
    On,
    /// The machine is back
    Off,
}

pub fn run(context: &Context, Args { state, node }: &Args) -> anyhow::Result<()> {
    let on = *state == State::On;
    let (check, stuck) = block_on(async {
        let session = context.session().await?;
        let command = NodeCommand::Maintenance { name: node.clone(), on };
        session.mon.change(Request::Node(command)).await?;
        let stuck = if on { wait_for_vms(&session, node).await? } else { Vec::new() };
        Ok((session.mon.node_stop_checks().await?.remove(node.as_str()).unwrap_or_default(), stuck))
    })?;
    let is_safe = check.is_safe() && stuck.is_empty();
    let mut line = match on {
        true => format!("{node} is in maintenance; `cairn node maintenance off {node}` ends it."),
        false => format!("{node} is no longer in maintenance."),
    };
    if on {
        line += match is_safe {
            true => " It may be switched off now.",
            false => " Do not switch it off yet:",
        };
        check.risks.iter().for_each(|risk| _ = write!(line, "\n  {risk}"));
        stuck.iter().for_each(|vm| _ = write!(line, "\n  {vm}"));
    }
    let document = json!({"name": node.as_str(), "maintenance": on, "safe": is_safe});
    print_line(context.format, &line, &document)
}

/// Time between two looks at the VMs.
const INTERVAL: Duration = Duration::from_millis(300);
/// Time after which VMs that have no other place are not waited for.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// Moves of a VM that fail before it is not waited for. The cluster goes on trying.
const FAILED_MOVES_MAX: u8 = 4;

/// Waits until the VMs of a machine have left it. Returns those that cannot, each with the reason.
async fn wait_for_vms(session: &Session, node: &HostName) -> anyhow::Result<Vec<String>> {
    let (progress, since) = (spinner(), Instant::now());
    let (mut failed_before, mut unknown) = (BTreeMap::new(), None);
    loop {
        let state = session.mon.vms().await?;
        let there = state.vms.iter().filter(|(_, vm)| vm.placement.occupies() == Some(node));
        let there: Vec<_> = there.collect();
        if there.is_empty() {
            return Ok(Vec::new());
        }
        for (name, vm) in &there {
            failed_before.entry((*name).clone()).or_insert(vm.placement.failed_moves);
        }
        let mut stuck = Vec::new();
        // One VM that may still leave is a reason to wait, so the monitors are not asked about the others.
        for (name, vm) in &there {
            if since.elapsed() < STUCK_AFTER || state.way_to_leave(name) == Leave::Stop {
                break;
            }
            if vm.placement.failed_moves >= failed_before[*name].saturating_add(FAILED_MOVES_MAX) {
                stuck.push(format!("VM {name} stays: its moves fail; see `cairn vm why {name}`"));
                continue;
            }
            let asked = session.mon.vm_destination(name, None).await;
            let unknown_since = unknown.take().unwrap_or_else(Instant::now);
            match asked {
                Ok(Err(why)) if vm.placement.migration.is_none() => {
                    stuck.push(format!("VM {name} stays: it {why}"));
                    continue;
                }
                Ok(_) => {}
                // The VM was removed.
                Err(error) if error.code() == ErrorCode::NOENT => {}
                // The leader is new.
                Err(error) if error.code() == ErrorCode::AGAIN && unknown_since.elapsed() <= PLAN_TIMEOUT => {
                    unknown = Some(unknown_since);
                }
                Err(error) => return Err(error.into()),
            }
            break;
        }
        if stuck.len() == there.len() {
            return Ok(stuck);
        }
        progress.set_message(format!("waiting until {} VMs have left {node}", there.len()));
        progress.tick();
        sleep(INTERVAL).await;
    }
}
