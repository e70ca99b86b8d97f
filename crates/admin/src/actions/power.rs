//! Reboots machines and powers them off. A node agent runs the job, since the caller's machine may be among them.

use super::node::begin;
use super::outage::outage_under_way;
use super::prelude::*;
use crate::document::machines::machines;
use crate::task;
use crate::vm::actions::wait::other_processor;
use cairn_ha::Leave;
use cairn_mon_api::power::{PowerJob, TURNS_MAX, Turn};
use cairn_mon_api::{NodeStatus, REPORT_INTERVAL, SILENT_MAX, StopRisk, Work};
use cairn_node::plan::STALLED_MAX;
use cairn_types::HostName;
use cairn_wire::ErrorCode;

/// Longest wait for a state that a new leader or a new mgr lacks at first.
const SETTLE_MAX: Duration = REPORT_INTERVAL.saturating_mul(2);
const INTERVAL: Duration = Duration::from_millis(500);

outputs! {
    /// The machines in their order, and the task that reboots them or powers them off.
    Powered { nodes: Vec<String>, task: u64 }
}

fn is_up(status: &NodeStatus) -> bool {
    status.report.is_some() && Duration::from_millis(status.silent_ms) <= SILENT_MAX
}

async fn reports_again(admin: &Admin, status: &NodeStatus) -> anyhow::Result<bool> {
    let begun = Instant::now();
    while Duration::from_millis(status.silent_ms) + begun.elapsed() < SETTLE_MAX {
        sleep(INTERVAL).await;
        let waited = begun.elapsed();
        let is_new = |it: &NodeStatus| {
            it.name == status.name && it.report.is_some() && Duration::from_millis(it.silent_ms) < waited
        };
        if admin.mon().node_reports().await?.iter().any(is_new) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The machines as they are now. The caller's own comes last.
async fn turns(admin: &Admin, only: Option<&HostName>) -> anyhow::Result<(Vec<Turn>, Vec<NodeStatus>)> {
    let is_chosen = |status: &&NodeStatus| only.is_none_or(|node| *node == status.name);
    let reports = admin.mon().awaited_node_reports().await?;
    let (machines, map, mut turns) = (machines(admin.mon()).await?, admin.mon().osd_map().await?, Vec::new());
    let checks = admin.mon().node_stop_checks().await?;
    for status in reports.iter().filter(is_chosen) {
        let node = status.name.clone();
        // The last report of a machine that was just switched off is still fresh.
        let is_off = checks.get(node.as_str()).is_some_and(|check| check.is_down)
            && !reports_again(admin, status).await?;
        let boot = status.report.as_ref().filter(|_| is_up(status) && !is_off).and_then(|report| report.boot);
        let boot = boot.with_context(|| {
            format!("{node} is down, or its node agent does not report: see `cairn node show {node}`")
        })?;
        anyhow::ensure!(
            boot.is_service,
            "the node agent of {node} is no service of systemd, and would not return: use `cairn node maintenance on {node}`, and shut it down yourself"
        );
        let (machine, _) = machines
            .iter()
            .find(|(it, _)| it.name == node.as_str())
            .with_context(|| format!("{node} was removed"))?;
        let osds = machine.osds.iter().copied().filter(|osd| map.is_up(*osd)).collect();
        turns.push(Turn {
            node,
            boot: boot.id,
            osds,
            was_in_maintenance: machine.state == Some("maintenance"),
        });
    }
    anyhow::ensure!(
        turns.len() <= TURNS_MAX,
        "a rolling reboot takes at most {TURNS_MAX} machines: name them one by one"
    );
    // Room by room, so that a bad update leaves one of them whole for as long as possible.
    let room = |name: &str| map.stretch.as_ref().and_then(|stretch| stretch.room_of(name));
    let own = admin.session.name.id();
    turns.sort_by_key(|turn| {
        (room(turn.node.as_str()) == room(own), room(turn.node.as_str()), turn.node.as_str() == own)
    });
    Ok((turns, reports))
}

/// Refuses at once what the job would wait for in vain.
async fn check(admin: &Admin, turns: &[Turn]) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        let checks = admin.mon().node_stop_checks().await?;
        let risk_of = |turn: &Turn| {
            Some((
                turn.node.clone(),
                checks.get(turn.node.as_str())?.risks.iter().find(|it| !matches!(it, StopRisk::Vm(_)))?,
            ))
        };
        match turns.iter().find_map(risk_of) {
            None => break,
            Some((node, risk)) if matches!(risk, StopRisk::Quorum { .. }) || begun.elapsed() > SETTLE_MAX => {
                bail!(
                    "the cluster cannot do without {node}: {risk}. See `cairn health`; for one machine, --force accepts the outage"
                )
            }
            Some(_) => sleep(INTERVAL).await,
        }
    }
    let state = admin.mon().vms().await?;
    for (name, vm) in state.vms.iter().filter(|(_, vm)| vm.placement.migration.is_none()) {
        let Some(Turn { node, .. }) = turns.iter().find(|turn| vm.placement.occupies() == Some(&turn.node))
        else {
            continue;
        };
        let way = state.way_to_leave(name);
        if way != Leave::Stop {
            match admin.mon().vm_destination(name, None).await {
                Ok(Err(why)) if other_processor(&why).is_some() => anyhow::ensure!(
                    way == Leave::Restart,
                    "VM {name} cannot migrate live: it {why}. `cairn vm set {name} --maintenance restart` lets it restart elsewhere"
                ),
                Ok(Err(why)) => bail!("VM {name} cannot leave {node}: it {why}. Shut it down first"),
                Err(error) if ![ErrorCode::AGAIN, ErrorCode::NOENT].contains(&error.code()) => {
                    return Err(error.into());
                }
                _ => {}
            }
        }
        if way != Leave::Migrate {
            progress::note(&format!("VM {name} does not migrate live: it is shut down before {node} is"));
        }
    }
    Ok(())
}

async fn run(admin: &Admin, only: Option<&HostName>, stays_off: bool, is_forced: bool) -> Outcome<Reboot> {
    let (turns, reports) = turns(admin, only).await?;
    let Some(last) = turns.last() else {
        return Err(missing("there is no such machine: `cairn node ls` lists them".to_owned()));
    };
    if !is_forced {
        if let Some(other) = outage_under_way(admin).await? {
            bail!(other);
        }
        check(admin, &turns).await?;
    }
    // Another machine can tell if this one does not return.
    let others = reports.iter().filter(|it| is_up(it) && turns.iter().all(|turn| turn.node != it.name));
    let runner = others
        .map(|it| &it.name)
        .max_by_key(|name| name.as_str() == admin.session.name.id())
        .unwrap_or(&last.node)
        .clone();
    let (nodes, is_own): (Vec<String>, _) = (
        turns.iter().map(|turn| turn.node.to_string()).collect(),
        last.node.as_str() == admin.session.name.id(),
    );
    let task = begin(admin, &runner, Work::Power(PowerJob { turns, stays_off, is_forced })).await?;
    let names = nodes.join(", ");
    let text = if is_own || is_forced || !admin.waits() {
        // The wait would end with this machine, or with the quorum.
        format!(
            "Task {task} {} {names}: `cairn task show {task}` follows it.",
            if stays_off { "powers off" } else { "reboots" }
        )
    } else {
        progress::show(&format!("Task {task} has begun. It goes on after Ctrl-C."));
        task::wait_through_outage(&admin.session, task, STALLED_MAX).await?;
        if stays_off {
            format!("{names} is off. After you switch it on, run `cairn node maintenance off {names}`.")
        } else {
            format!("Rebooted {names}.")
        }
    };
    done(text, Powered { nodes, task: task.0 })
}

/// Reboot a machine through maintenance, or all of them in turn
///
/// Its VMs migrate first, and return afterwards. The next machine waits until all placement groups are clean. If this machine
/// is among them, it comes last, and the command returns at once with a task.
#[derive(clap::Args)]
pub struct Reboot {
    /// Name of the machine
    #[arg(required_unless_present = "all")]
    node: Option<HostName>,
    /// Rolling reboot of all machines
    #[arg(long, conflicts_with_all = ["node", "force"])]
    all: bool,
    /// Do not wait for its VMs to migrate, and go on even if I/O stops meanwhile
    #[arg(long)]
    force: bool,
}

impl Action for Reboot {
    const COMMAND: &str = "node reboot";
    const RIGHT: &str = NODES;
    const IS_LONG: bool = true;
    type Output = Powered;

    fn subject(&self) -> Option<String> {
        self.node.as_ref().map(ToString::to_string)
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        run(admin, self.node.as_ref(), false, self.force).await
    }
}

/// Power a machine off through maintenance, in which it stays
#[derive(clap::Args)]
pub struct PowerOff {
    /// Name of the machine
    node: HostName,
    /// Do not wait for its VMs to migrate, and go on even if I/O stops
    #[arg(long)]
    force: bool,
}

impl Action for PowerOff {
    const COMMAND: &str = "node poweroff";
    const RIGHT: &str = NODES;
    const IS_LONG: bool = true;
    type Output = Powered;

    fn subject(&self) -> Option<String> {
        Some(self.node.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        run(admin, Some(&self.node), true, self.force).await
    }
}
