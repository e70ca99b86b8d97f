//! Machines with their disks, network interfaces and tasks.

use crate::Refused;
use crate::document::disks::Disk;
use crate::document::history::History;
use crate::document::interfaces::{self, Interface};
use crate::document::machines::{Machine, machines};
use crate::document::stop::StopAnswer;
use crate::document::tasks::Task;
use crate::query::{Answer, Query, Reader};
use cairn_mon_api::NodeStatus;
use cairn_mon_api::history::Subject;
use cairn_types::HostName;
use serde::Deserialize;
use utoipa::IntoParams;

/// The last reports of the machines that the caller may see, or of one of them. `what` is wanted of it.
async fn reports(reader: &Reader, only: Option<&HostName>, what: &str) -> anyhow::Result<Vec<NodeStatus>> {
    let mut nodes = reader.visible("/nodes", reader.mon.node_reports().await?, |node| node.name.to_string());
    if let Some(name) = only {
        nodes.retain(|node| node.name == *name && node.report.is_some());
        if nodes.is_empty() {
            let why = format!("{name} has not reported its {what}: `cairn node ls` shows whether it is up");
            return Err(Refused::Missing(why).into());
        }
    }
    Ok(nodes)
}

#[derive(Deserialize, IntoParams)]
pub struct ListNodes {}

impl Query for ListNodes {
    const ROUTE: &str = "/nodes";
    const SUMMARY: &str = "List the machines that you may see";
    const RIGHT: &str = "/nodes";
    const IS_FILTERED: bool = true;
    type Output = Vec<Machine>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let all = machines(&reader.mon).await?.into_iter().map(|(machine, _)| machine);
        Ok(reader.visible(Self::RIGHT, all.collect(), |machine| machine.name.clone()))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListDisks {
    /// Only those of this machine.
    #[param(value_type = Option<String>)]
    pub node: Option<HostName>,
}

impl Query for ListDisks {
    const ROUTE: &str = "/disks";
    const SUMMARY: &str = "List the disks of all machines that you may see";
    const RIGHT: &str = "/nodes";
    const IS_FILTERED: bool = true;
    type Output = Vec<Disk>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let mut disks = Vec::new();
        for node in reports(reader, self.node.as_ref(), "disks").await? {
            let found = node.report.iter().flat_map(|report| &report.disks);
            disks.extend(found.map(|disk| Disk::new(node.name.as_str(), disk)));
        }
        Ok(disks)
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListInterfaces {
    /// Only those of this machine.
    #[param(value_type = Option<String>)]
    pub node: Option<HostName>,
}

impl Query for ListInterfaces {
    const ROUTE: &str = "/interfaces";
    const SUMMARY: &str = "List the network cards and bridges of all machines that you may see";
    const RIGHT: &str = "/nodes";
    const IS_FILTERED: bool = true;
    type Output = Vec<Interface>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(reports(reader, self.node.as_ref(), "interfaces").await?.iter().flat_map(interfaces::of).collect())
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListStopChecks {}

impl Query for ListStopChecks {
    const ROUTE: &str = "/safe-to-stop";
    const SUMMARY: &str = "Tell which machines may be switched off now, of those that you may see";
    const RIGHT: &str = "/nodes";
    const IS_FILTERED: bool = true;
    type Output = Vec<StopAnswer>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let checks = reader.mon.node_stop_checks().await?.into_iter().collect();
        let checks = reader.visible(Self::RIGHT, checks, |(name, _)| name.clone());
        Ok(checks.iter().map(|(name, check)| StopAnswer::new(name, check)).collect())
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ShowHistory {
    /// Name of the machine.
    #[param(value_type = String)]
    pub name: HostName,
}

impl Query for ShowHistory {
    const ROUTE: &str = "/nodes/{name}/history";
    const SUMMARY: &str = "Show the availability and the outages of a machine";
    const RIGHT: &str = "/nodes/{name}";
    type Output = History;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(History::new(&reader.mon.history(Some(Subject::Node(self.name.clone()))).await?))
    }
}

impl Answer for History {
    type Document = Self;
}

#[derive(Deserialize, IntoParams)]
pub struct ListTasks {
    /// Only those of this machine.
    #[param(value_type = Option<String>)]
    pub node: Option<HostName>,
    /// Only those that wait or run.
    pub open: Option<bool>,
}

impl Query for ListTasks {
    const ROUTE: &str = "/tasks";
    const SUMMARY: &str = "List the tasks that wait or run, and the last ones that have ended";
    const RIGHT: &str = "/tasks";
    type Output = Vec<Task>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let mut tasks = reader.mon.tasks(None).await?;
        tasks.retain(|(_, task)| {
            self.node.as_ref().is_none_or(|node| *node == task.node)
                && (task.is_open() || self.open != Some(true))
        });
        Ok(tasks.iter().map(|(id, task)| Task::new(*id, task)).collect())
    }
}
