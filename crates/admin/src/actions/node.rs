//! Machines and their tasks.

use super::outage::refuse_during_reboot;
use super::prelude::*;
use crate::document::machines::machines;
use crate::vm::actions::wait::wait_for_vms;
use crate::{job, task};
use cairn_mon_api::{BLINK_MAX_S, NodeCommand, TaskCommand, TaskId, Work};
use cairn_node::plan::{DownOsds, RemoveNode, RestartNode};
use cairn_types::HostName;
use std::fmt::Write;

outputs! {
    /// A machine, and whether it may be switched off.
    Serviced { name: String, maintenance: bool, safe: bool }
    /// A machine whose daemons have restarted, or the task that restarts them.
    Restarted {
        restarted: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        task: Option<u64>,
    }
    /// The task that makes a light blink. Its step says which light.
    Blinking { task: u64, step: String }
    /// A task that was ended.
    Stopped { stopped: u64 }
}

/// Gives a machine a task for the current action.
pub(crate) async fn begin(admin: &Admin, node: &HostName, work: Work) -> anyhow::Result<TaskId> {
    task::create(&admin.session, node, work, admin.command()).await
}

/// Has a machine's agent carry out a job, since the API's own process may be restarted. Returns the task if it goes on.
pub(crate) async fn job_on(admin: &Admin, node: &HostName, work: Work) -> anyhow::Result<Option<u64>> {
    let task = begin(admin, node, work).await?;
    if admin.waits() { task::wait(&admin.session, task).await.map(|_| None) } else { Ok(Some(task.0)) }
}

/// Turn maintenance mode of a machine on or off
///
/// While a machine is in maintenance, its data is not copied elsewhere, however long it is off. `cairn status` shows it. Its
/// VMs move to other machines first, and return afterwards.
#[derive(clap::Args)]
pub struct Maintenance {
    /// Whether to enter or leave maintenance mode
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

impl Action for Maintenance {
    const COMMAND: &str = "node maintenance";
    const RIGHT: &str = NODES;
    type Output = Serviced;

    fn subject(&self) -> Option<String> {
        Some(self.node.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (node, on) = (&self.node, self.state == State::On);
        refuse_during_reboot(admin, node).await?;
        admin.change(Request::Node(NodeCommand::Maintenance { name: node.clone(), on })).await?;
        let stuck = match (on, admin.waits()) {
            (true, true) => wait_for_vms(&admin.session, node).await?,
            (true, false) => vec!["its VMs were not waited for".to_owned()],
            (false, _) => Vec::new(),
        };
        let check = admin.mon().node_stop_checks().await?.remove(node.as_str()).unwrap_or_default();
        let safe = check.is_safe() && stuck.is_empty();
        let mut text = format!("{node} is no longer in maintenance.");
        if on {
            let advice = if safe { "It may be switched off now." } else { "Do not switch it off yet:" };
            text = format!("{node} is in maintenance; `cairn node maintenance off {node}` ends it. {advice}");
            check.risks.iter().for_each(|risk| _ = write!(text, "\n  {risk}"));
            stuck.iter().for_each(|vm| _ = write!(text, "\n  {vm}"));
        }
        done(text, Serviced { name: node.to_string(), maintenance: on, safe })
    }
}

/// Restart the daemons of a machine, one by one
///
/// Each one waits until the cluster can do without it for a moment, so that no I/O stops. Use it after an update of
/// the program.
#[derive(clap::Args)]
pub struct Restart {
    /// Name of the machine
    node: HostName,
}

impl Action for Restart {
    const COMMAND: &str = "node restart";
    const RIGHT: &str = NODES;
    type Output = Restarted;

    fn subject(&self) -> Option<String> {
        Some(self.node.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (node, restarted) = (&self.node, self.node.to_string());
        if admin.is_local() {
            job::carry_out(&admin.session, &mut RestartNode::new(node.clone()), &admin.command()).await?;
        } else if let Some(task) = job_on(admin, node, Work::RestartNode(node.clone())).await? {
            return done(
                format!("Task {task} restarts the daemons of {node}."),
                Restarted { restarted, task: Some(task) },
            );
        }
        done(format!("The daemons of {node} have restarted."), Restarted { restarted, task: None })
    }
}

/// Remove a machine from the cluster
///
/// Its data moves to other machines first, and others take over its monitor. Then its daemons stop, and nothing of it may
/// connect any more, also if it is switched on again. A machine that is off is removed at once if nothing needs its data.
/// After Ctrl-C the same command goes on.
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the machine
    node: HostName,
    /// Remove it even if no other running machine has the CA key
    #[arg(long)]
    last_key: bool,
    /// Remove it even if it is off and has the last replica of placement groups
    #[arg(long)]
    force: bool,
    /// Keep its OSDs, so that `cairn osd adopt` can take over their disks; the machine must be off
    #[arg(long, conflicts_with = "force")]
    keep_osds: bool,
}

impl Action for Remove {
    const COMMAND: &str = "node rm";
    const RIGHT: &str = NODES;
    type Output = Removed;

    fn subject(&self) -> Option<String> {
        Some(self.node.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let node = &self.node;
        admin.require(OSDS, None)?;
        if admin.session.name.id() == node.as_str() {
            bail!("{node} is this machine, and would lose its rights on the way: run this on another one");
        }
        if !admin.mon().node_stop_checks().await?.contains_key(node.as_str()) {
            return Err(missing(format!("there is no machine '{node}': `cairn node ls` lists them")));
        }
        let of_key = super::auth::key_after_removal(admin, node, self.last_key).await?;
        let (down_osds, of_osds) = if self.keep_osds {
            (DownOsds::Kept, " `cairn osd adopt` takes over its OSDs, unless they are destroyed.".to_owned())
        } else {
            let machine =
                machines(admin.mon()).await?.into_iter().find(|(machine, _)| machine.name == node.as_str());
            let osds = machine.map(|(machine, _)| machine.osds).unwrap_or_default();
            (
                if self.force { DownOsds::Lost } else { DownOsds::Spare },
                crate::last_replicas::check_final(admin, &osds, self.force).await?,
            )
        };
        let was_sealed = admin.mon().nodes().await?.keys.policy.is_sealed();
        job::carry_out(&admin.session, &mut RemoveNode::new(node.clone()).with(down_osds), &admin.command())
            .await?;
        let is_exposed = was_sealed && !admin.mon().nodes().await?.keys.policy.is_sealed();
        let of_disks = if is_exposed {
            " With one machine, each disk has its key again, so a thief can read it."
        } else {
            ""
        };
        done(
            format!("{node} is removed. Nothing of it may connect any more.{of_key}{of_osds}{of_disks}"),
            Removed { removed: node.to_string() },
        )
    }
}

/// Blink a disk's locate LED
///
/// If the disk's slot has no locate LED, periodic reads blink its activity LED instead; that is hard to see
/// on a busy disk. The disk may be in use.
#[derive(clap::Args)]
pub struct Blink {
    /// Name of the machine
    node: HostName,
    /// Path of the disk there, such as /dev/sdb
    device: String,
    /// Serial number that the disk must have, as `cairn node disks` shows it
    #[arg(long)]
    serial: Option<String>,
    /// How long to blink, at most 1h
    #[arg(long = "for", value_name = "TIME", value_parser = text::parse_duration, default_value = "2m")]
    time: Duration,
}

impl Action for Blink {
    const COMMAND: &str = "node blink";
    const RIGHT: &str = NODES;
    type Output = Blinking;

    fn subject(&self) -> Option<String> {
        Some(self.node.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (node, seconds) = (&self.node, u32::try_from(self.time.as_secs()).unwrap_or(u32::MAX));
        if !(1..=BLINK_MAX_S).contains(&seconds) {
            return Err(invalid(format!("invalid time for --for: must be 1s to {} min", BLINK_MAX_S / 60)));
        }
        let blink = cairn_mon_api::Blink { path: self.device.clone(), serial: self.serial.clone(), seconds };
        let task = begin(admin, node, Work::BlinkDisk(blink)).await?;
        let step =
            if admin.waits() { task::wait_for_step(&admin.session, task).await? } else { String::new() };
        done(
            format!("{node}: {step}, for {seconds} s. `cairn task stop {task}` ends it."),
            Blinking { task: task.0, step },
        )
    }
}

/// Parses the number of a task.
pub fn parse_task(text: &str) -> Result<TaskId, String> {
    text.parse().map(TaskId).map_err(|_| format!("'{text}' is not the number of a task"))
}

/// Cancel a task; completed steps are not undone
#[derive(clap::Args)]
pub struct StopTask {
    /// Number of the task
    #[arg(value_name = "TASK", value_parser = parse_task)]
    task: TaskId,
}

impl Action for StopTask {
    const COMMAND: &str = "task stop";
    const RIGHT: &str = TASKS;
    type Output = Stopped;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.change(Request::Task(TaskCommand::Stop { task: self.task })).await?;
        done(format!("Task {} is stopped.", self.task), Stopped { stopped: self.task.0 })
    }
}
