//! `cairn vm migrate`.

use super::change::ask;
use crate::cmd::progress::spinner;
use crate::cmd::session::{Session, block_on, unexpected};
use crate::cmd::{Context, print_line};
use anyhow::bail;
use cairn_ha::{Command, Phase, Reason, Vm, VmName};
use cairn_mon_api::hardware::Link;
use cairn_mon_api::{Query, Reading, VmCommand, WholeVm};
use cairn_mon_client::CallError;
use cairn_types::HostName;
use cairn_wire::ErrorCode;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time between two looks at a VM.
const INTERVAL: Duration = Duration::from_millis(100);
/// A new leader of the monitors knows all machines after this time.
const LEADER_PATIENCE: Duration = Duration::from_secs(10);

/// Move a running VM to another machine without interrupting it
///
/// The VM keeps its memory and its connections; it stands still for about a tenth of a second. VMs that a rule keeps
/// together move together. If anything fails, the VM goes on where it was.
///
/// Ctrl-C ends only this command, and the VM moves on. `--cancel` ends the move.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the VM
    name: VmName,
    /// The machine; without it, the one that the VM would get if it were started now
    #[arg(long, value_name = "NODE")]
    to: Option<HostName>,
    /// End the move in progress: the VM goes on where it is
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
}

pub fn run(context: &Context, Args { name, to, cancel }: &Args) -> anyhow::Result<()> {
    let (from, vm, took) = block_on(async {
        let session = context.session().await?;
        if *cancel {
            ask(&session, VmCommand::Ha(Command::Stay { vm: name.clone() })).await?;
        }
        let WholeVm { vm, hardware } = session.mon.vm(name).await?;
        let Some(from) = vm.placement.occupies().cloned() else {
            bail!("VM {name} does not run: `cairn vm start {name}` starts it");
        };
        if *cancel {
            return Ok((from, vm, Duration::ZERO));
        }
        let to = destination(&session, name, to.as_ref(), &from).await?;
        if hardware.nets.iter().any(|net| matches!(net.link, Link::User { .. })) {
            eprintln!(
                "note: connections through the user-mode network of VM {name} will be cut; a bridge keeps them"
            );
        }
        let begun = Instant::now();
        ask(&session, VmCommand::Ha(Command::Migrate { vm: name.clone(), to: to.clone() })).await?;
        let vm = until_it_has_moved(&session, name, &to).await?;
        Ok((from, vm, begun.elapsed()))
    })?;
    let node = vm.placement.occupies();
    let here = node.map(ToString::to_string).unwrap_or_default();
    let line = match cancel {
        true => format!("VM {name} is on {here}."),
        false => format!("VM {name} has moved from {from} to {here} in {:.1} s.", took.as_secs_f64()),
    };
    let document = json!({
        "name": name, "state": vm.placement.phase, "node": node, "from": from, "took_ms": took.as_millis() as u64,
    });
    print_line(context.format, &line, &document)
}

/// Has the monitors choose the machine, or check the one that was asked for.
async fn destination(
    session: &Session,
    name: &VmName,
    to: Option<&HostName>,
    from: &HostName,
) -> anyhow::Result<HostName> {
    if to == Some(from) {
        bail!("VM {name} is on {from} already");
    }
    let since = Instant::now();
    loop {
        match session.mon.read(Query::VmDestination(name.clone(), to.cloned())).await {
            Ok(Reading::VmDestination(Ok(node))) => return Ok(node),
            Ok(Reading::VmDestination(Err(why))) => {
                let there = to.map(|to| format!(" to {to}")).unwrap_or_default();
                bail!("VM {name} cannot move{there} and stays on {from}: it {why}")
            }
            Ok(other) => return Err(unexpected(&other)),
            Err(CallError::Refused { code: ErrorCode::AGAIN, .. }) if since.elapsed() < LEADER_PATIENCE => {
                sleep(INTERVAL).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

async fn until_it_has_moved(session: &Session, name: &VmName, to: &HostName) -> anyhow::Result<Vm> {
    let progress = spinner();
    loop {
        let vm = session.mon.vm(name).await?.vm;
        let placement = &vm.placement;
        let is_there = placement.occupies() == Some(to);
        match (placement.phase, &placement.migration) {
            (Phase::Started, _) if is_there => return Ok(vm),
            (Phase::Starting, _) if is_there => progress.set_message(format!("VM {name} goes on on {to}")),
            (_, Some(migration)) => {
                progress.set_message(format!("VM {name} moves to {to}: {} %", migration.percent));
            }
            (Phase::Started, None) if placement.why == Reason::Asked => {
                bail!("VM {name} goes on where it was: the move was cancelled")
            }
            (phase, None) => bail!("VM {name} has not moved, and is {phase}: {}", vm.describe()),
        }
        progress.tick();
        sleep(INTERVAL).await;
    }
}
