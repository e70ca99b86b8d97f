//! Waits for VMs.

use crate::actions::prelude::*;
use crate::progress::spinner;
use crate::session::Session;
use cairn_ha::timing::SHUTDOWN_MAX;
use cairn_ha::{Halt, Leave, NoPlace, Phase, Reason, State, Vm, VmName};
use cairn_mon_api::{Query, Reading};
use cairn_mon_client::CallError;
use cairn_types::HostName;
use cairn_wire::ErrorCode;
use std::collections::BTreeMap;

/// Longest time until a new leader knows the machines: the longest lease.
pub const PLAN_TIMEOUT: Duration = Duration::from_secs(35);
/// A new leader of the monitors knows all machines after this time.
const LEADER_PATIENCE: Duration = Duration::from_secs(10);
/// Longest wait for live migrations. The cluster goes on with them afterwards.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Time after which VMs that have no other place are not waited for.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// Moves of a VM that fail before it is not waited for. The cluster goes on trying.
const FAILED_MOVES_MAX: u8 = 4;
/// Time between two looks at a VM.
const INTERVAL: Duration = Duration::from_millis(200);
/// Longest time until a VM runs. Some machines have to be asked first, and disks may wait for their pool.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A VM that lacks something is not waited for longer than this.
const LACK_TIMEOUT: Duration = Duration::from_secs(8);
/// Longest time from a guest's timeout until its VM has stopped.
const KILL_TIMEOUT: Duration = Duration::from_secs(45);

/// Waits until the monitors would have missed the machine of a started VM, if it has just failed.
pub async fn confirm_machine(session: &Session) -> anyhow::Result<()> {
    sleep(Duration::from_millis(session.mon.vms().await?.lease_ms) / 2).await;
    Ok(())
}

/// Waits until a VM runs.
pub async fn until_it_runs(session: &Session, name: &VmName) -> anyhow::Result<Vm> {
    let (progress, since) = (spinner(), Instant::now());
    let mut timeout = START_TIMEOUT;
    if let Some(order) = session.mon.vm(name).await?.hardware.startup.order {
        let earlier = session
            .mon
            .vm_outlines()
            .await?
            .into_iter()
            .filter(|it| it.startup.order.is_some_and(|it| it < order));
        timeout += earlier
            .map(|it| START_TIMEOUT + Duration::from_secs(it.startup.delay_s.into()))
            .max()
            .unwrap_or_default();
    }
    loop {
        let vm = session.mon.vm(name).await?.vm;
        let (phase, why) = (vm.placement.phase, vm.describe());
        let is_started = matches!(phase, Phase::Started | Phase::Migrate);
        match vm.placement.status.halt {
            None if is_started => return Ok(vm),
            // The cluster settles these by itself.
            Some(Halt::MachineSilent | Halt::Frozen | Halt::WaitsForStorage) => {}
            Some(Halt::MachineLost) if vm.spec.restart == cairn_ha::Restart::Always => {}
            Some(halt) if is_started => {
                bail!("VM {name} {}: {halt}; {}", halt.effect(), halt.next_step(name))
            }
            _ => {}
        }
        let phase = phase.in_words();
        match vm.placement.phase {
            Phase::Error | Phase::Stopped => {
                bail!("VM {name} is {phase}: {why}; `cairn vm why {name}` shows more")
            }
            _ if vm.placement.waits_for.is_some() && since.elapsed() > LACK_TIMEOUT => {
                bail!("VM {name} does not run yet, and starts as soon as it can: {why}")
            }
            _ if since.elapsed() > timeout => {
                bail!("VM {name} does not run yet: {why}; `cairn vm why {name}` shows how far it is")
            }
            _ => progress.set_message(format!("VM {name} is {phase}: {why}")),
        }
        progress.tick();
        sleep(INTERVAL).await;
    }
}

/// Waits until a VM has stopped.
pub async fn until_it_stops(session: &Session, name: &VmName, timeout: Duration) -> anyhow::Result<Vm> {
    let (progress, since) = (spinner(), Instant::now());
    loop {
        let vm = session.mon.vm(name).await?.vm;
        match vm.placement.phase {
            Phase::Stopped | Phase::Error => return Ok(vm),
            Phase::Started | Phase::Migrate if vm.placement.was_spared() => bail!(
                "VM {name} did not shut down in time, and keeps running: retry with a longer --timeout, \
                 or cut its power afterwards with --force"
            ),
            _ if vm.is_wanted() => bail!("VM {name} was started again by another request"),
            phase if since.elapsed() > timeout.max(SHUTDOWN_MAX) + KILL_TIMEOUT => {
                bail!("VM {name} is still {phase}; `cairn vm stop {name}` powers it off")
            }
            phase => progress.set_message(format!("VM {name} is {phase}")),
        }
        progress.tick();
        sleep(INTERVAL).await;
    }
}

/// Waits until no guest runs in a cluster that is shut down.
pub async fn until_all_stop(session: &Session, timeout: Duration) -> anyhow::Result<State> {
    let (progress, since) = (spinner(), Instant::now());
    loop {
        let state = session.mon.vms().await?;
        if state.shutdown.is_none() && !state.vms.is_empty() {
            bail!("the shutdown was cancelled, and the VMs start again: do not switch the machines off");
        }
        let runs = |vm: &Vm| !vm.placement.is_gone && vm.placement.status.halt != Some(Halt::MachineLost);
        let left: Vec<&VmName> = state.vms.iter().filter(|(_, vm)| runs(vm)).map(|(name, _)| name).collect();
        let Some(first) = left.first() else { return Ok(state) };
        // A process of an older release knows only the default.
        if since.elapsed() > timeout.max(SHUTDOWN_MAX) + KILL_TIMEOUT {
            bail!(
                "VM {first} still runs: do not switch the machines off yet; `cairn vm stop {first}` powers it off"
            );
        }
        progress.set_message(format!("VMs that are still shutting down: {}", left.len()));
        sleep(INTERVAL).await;
    }
}

/// What keeps a VM from a live migration, although it could restart on another machine.
pub fn other_processor(why: &NoPlace) -> Option<&cairn_ha::Feature> {
    match why {
        NoPlace::Feature(feature) if cairn_ha::Processor::is_named_by(feature) => Some(feature),
        _ => None,
    }
}

/// Has the monitors choose the machine, or check the one that was asked for.
pub async fn destination(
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
            Ok(Reading::VmDestination(Err(NoPlace::Flawed((node, flaw))))) if to.is_some() => {
                progress::note(&format!("VM {name} moves to {node} as requested, where {flaw}"));
                return Ok(node);
            }
            Ok(Reading::VmDestination(Err(why))) => {
                let there = to.map(|to| format!(" to {to}")).unwrap_or_default();
                if let Some(needed) = other_processor(&why) {
                    bail!(
                        "VM {name} cannot migrate live{there}: its guest has booted with {needed}; shut it down to move it"
                    );
                }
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

pub async fn until_it_has_moved(session: &Session, name: &VmName, to: &HostName) -> anyhow::Result<Vm> {
    let (progress, since) = (spinner(), Instant::now());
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
            (phase, None) => bail!("VM {name} has not moved, and is {}: {}", phase.in_words(), vm.describe()),
        }
        if since.elapsed() > MOVE_TIMEOUT {
            bail!(
                "VM {name} still moves to {to} after an hour; `cairn vm migrate {name} --cancel` ends that"
            );
        }
        sleep(INTERVAL).await;
    }
}

/// Waits until the VMs of a machine have left it. Returns those that cannot, each with the reason.
pub async fn wait_for_vms(session: &Session, node: &HostName) -> anyhow::Result<Vec<String>> {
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
            if !failed_before.contains_key(*name)
                && state.way_to_leave(name) == Leave::Migrate
                && let Ok(Err(why)) = session.mon.vm_destination(name, None).await
                && let Some(needed) = other_processor(&why)
            {
                progress::note(&format!(
                    "VM {name} is shut down and restarted elsewhere: no machine with room has {needed}"
                ));
            }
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
                Ok(Err(why)) if other_processor(&why).is_some() => {}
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
        if since.elapsed() > MOVE_TIMEOUT {
            return Ok(there
                .iter()
                .map(|(name, vm)| format!("VM {name} is still here after an hour: {}", vm.describe()))
                .collect());
        }
        sleep(INTERVAL).await;
    }
}
