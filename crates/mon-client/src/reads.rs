//! Queries with the type of their answer.

use crate::{CallError, MonClient};
use cairn_ha::{NoPlace, VmName};
use cairn_mon_api::activity::ActivityLog;
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::history::{Record, Subject};
use cairn_mon_api::iscsi::{IscsiMap, IscsiStatus};
use cairn_mon_api::keys::{ClusterKey, KeyPolicy, OsdKey};
use cairn_mon_api::log::{self, LogQuery};
use cairn_mon_api::provider::ProviderMap;
use cairn_mon_api::users::UserMap;
use cairn_mon_api::{
    NodeId, NodeMap, NodeStatus, Query, REPORT_INTERVAL, REPORTS_PER_ANSWER, Reading, Status, StopCheck,
    Task, TaskId, TreeNode, Versions, WholeVm,
};
use cairn_types::{Digest, Health, HostName, MgrMap, MonMap, OsdId, OsdMap};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Sends a query whose answer is this variant of [`Reading`].
macro_rules! read {
    ($client:expr, $query:expr, $variant:path) => {
        match $client.read($query).await? {
            $variant(answer) => Ok(answer),
            other => Err(CallError::unexpected(&other)),
        }
    };
}

impl MonClient {
    /// Reads the newest OSD map.
    pub async fn osd_map(&self) -> Result<OsdMap, CallError> {
        read!(self, Query::OsdMap(None), Reading::OsdMap)
    }

    /// Reads the newest monitor map.
    pub async fn mon_map(&self) -> Result<MonMap, CallError> {
        read!(self, Query::MonMap, Reading::MonMap)
    }

    /// Reads which mgr is active.
    pub async fn mgr_map(&self) -> Result<MgrMap, CallError> {
        read!(self, Query::MgrMap, Reading::MgrMap)
    }

    /// Reads the tree of CRUSH buckets and OSDs.
    pub async fn osd_tree(&self) -> Result<Vec<TreeNode>, CallError> {
        read!(self, Query::OsdTree, Reading::OsdTree)
    }

    /// Reads the results of the health checks.
    pub async fn health(&self) -> Result<Health, CallError> {
        read!(self, Query::Health, Reading::Health)
    }

    /// Reads the builds of all processes.
    pub async fn versions(&self) -> Result<Versions, CallError> {
        read!(self, Query::Versions, Reading::Versions)
    }

    /// Reads the status summary.
    pub async fn status(&self) -> Result<Status, CallError> {
        read!(self, Query::Status, Reading::Status)
    }

    /// Reads the mgr's statistics; `None` while no mgr is active.
    pub async fn digest(&self) -> Result<Option<Digest>, CallError> {
        read!(self, Query::Digest, Reading::Digest)
    }

    /// Reads the list of machines.
    pub async fn nodes(&self) -> Result<NodeMap, CallError> {
        read!(self, Query::Nodes, Reading::Nodes)
    }

    /// Reads the policy for disk keys, and the record of an OSD.
    pub async fn key_policy(&self, osd: OsdId) -> Result<(KeyPolicy, Option<OsdKey>), CallError> {
        read!(self, Query::KeyPolicy(osd), Reading::KeyPolicy)
    }

    /// Reads the secret keys of basic protection. That needs level 4, and the rights of an operator.
    pub async fn cluster_keys(&self) -> Result<Vec<ClusterKey>, CallError> {
        read!(self, Query::ClusterKeys, Reading::ClusterKeys)
    }

    /// Reads entries of the cluster log with their numbers, the oldest first. That needs level 4.
    pub async fn log(&self, mut query: LogQuery) -> Result<Vec<(u64, log::Entry)>, CallError> {
        let mut all = Vec::new();
        loop {
            let page = read!(self, Query::Log(query), Reading::Log)?;
            let is_end = page.len() < log::PAGE_MAX as usize || page.len() >= query.count as usize;
            query.count = query.count.saturating_sub(log::PAGE_MAX);
            query.before = page.first().map_or(0, |(id, _)| *id);
            all.splice(..0, page);
            if is_end {
                return Ok(all);
            }
        }
    }

    /// Reads the newest reports of all machines.
    pub async fn node_reports(&self) -> Result<Vec<NodeStatus>, CallError> {
        let mut all: Vec<NodeStatus> = Vec::new();
        loop {
            let last = all.last().map_or(NodeId(0), |node| node.id);
            let some = read!(self, Query::NodeStatus(last), Reading::NodeStatus)?;
            let is_end = some.len() < REPORTS_PER_ANSWER;
            all.extend(some);
            if is_end {
                return Ok(all);
            }
        }
    }

    /// The same for a decision. A new leader has no reports, so this waits until each machine's next one was due.
    pub async fn awaited_node_reports(&self) -> Result<Vec<NodeStatus>, CallError> {
        const PATIENCE: Duration = REPORT_INTERVAL.saturating_add(Duration::from_secs(5));
        let is_due = |it: &NodeStatus| it.report.is_none() && Duration::from_millis(it.silent_ms) < PATIENCE;
        let until = Instant::now() + PATIENCE;
        loop {
            let machines = self.node_reports().await?;
            if !machines.iter().any(is_due) || Instant::now() >= until {
                return Ok(machines);
            }
            sleep(Duration::from_millis(250)).await;
        }
    }

    /// Asks whether each machine may be stopped now, by name.
    pub async fn node_stop_checks(&self) -> Result<BTreeMap<String, StopCheck>, CallError> {
        read!(self, Query::NodeStopChecks, Reading::NodeStopChecks)
    }

    /// Asks whether the machine or the room with this name may be stopped now. `None` if there is neither.
    pub async fn stop_check(&self, name: &str) -> Result<Option<StopCheck>, CallError> {
        let is_room = self.osd_map().await?.stretch.is_some_and(|stretch| stretch.room_named(name).is_some());
        let query = if is_room { Query::RoomStopChecks } else { Query::NodeStopChecks };
        let checks: Result<BTreeMap<_, _>, CallError> = read!(self, query, Reading::NodeStopChecks);
        Ok(checks?.remove(name))
    }

    /// Asks whether these OSDs may be stopped now, all at once.
    pub async fn osd_stop_check(&self, osds: Vec<OsdId>) -> Result<StopCheck, CallError> {
        read!(self, Query::OsdStopCheck(osds), Reading::OsdStopCheck)
    }

    /// Reads one task, or all. There is none in the answer if it does not exist.
    pub async fn tasks(&self, only: Option<TaskId>) -> Result<Vec<(TaskId, Task)>, CallError> {
        read!(self, Query::Tasks(only), Reading::Tasks)
    }

    /// Reads where all VMs run, and by which rules.
    pub async fn vms(&self) -> Result<cairn_ha::State, CallError> {
        read!(self, Query::Vms, Reading::Vms)
    }

    /// Asks where a running VM would move: to `node`, or to the machine that it would get if it were started now.
    pub async fn vm_destination(
        &self,
        name: &VmName,
        node: Option<HostName>,
    ) -> Result<Result<HostName, NoPlace>, CallError> {
        read!(self, Query::VmDestination(name.clone(), node), Reading::VmDestination)
    }

    /// Reads all of a VM.
    pub async fn vm(&self, name: &VmName) -> Result<WholeVm, CallError> {
        read!(self, Query::Vm(name.clone()), Reading::Vm).map(|vm| *vm)
    }

    /// Reads the size and kind of each VM.
    pub async fn vm_outlines(&self) -> Result<Vec<cairn_mon_api::VmOutline>, CallError> {
        read!(self, Query::VmOutlines, Reading::VmOutlines)
    }

    /// Reads the firewall rules of all tags.
    pub async fn tag_rules(&self) -> Result<cairn_mon_api::firewall::TagRules, CallError> {
        read!(self, Query::TagRules, Reading::TagRules)
    }

    /// Reads all images that VMs name. A hypervisor gets those in its own pools.
    pub async fn vm_images(&self) -> Result<Vec<(VmName, ImageId)>, CallError> {
        read!(self, Query::VmImages, Reading::VmImages)
    }

    /// Reads all users, groups and tokens, without secrets.
    pub async fn users(&self) -> Result<UserMap, CallError> {
        read!(self, Query::Users, Reading::Users).map(Option::unwrap_or_default)
    }

    /// Reads them with the hashes of passwords and tokens. `None` if the version `known` is still the newest.
    pub async fn users_to_check(&self, known: u64) -> Result<Option<UserMap>, CallError> {
        read!(self, Query::UsersToCheck(known), Reading::Users)
    }

    /// Reads the availability and the events of one VM or machine, or of all with only the newest events.
    pub async fn history(&self, only: Option<Subject>) -> Result<Vec<Record>, CallError> {
        read!(self, Query::History(only), Reading::History)
    }

    /// Reads the newest changes that were made by the API.
    pub async fn activity(&self) -> Result<ActivityLog, CallError> {
        read!(self, Query::Activity, Reading::Activity)
    }

    /// Reads the iSCSI targets without secrets, and what their gateways say.
    pub async fn iscsi(&self) -> Result<IscsiStatus, CallError> {
        read!(self, Query::Iscsi, Reading::Iscsi)
    }

    /// Reads them with the secrets, unless `known` is still their version.
    pub async fn iscsi_to_serve(&self, known: u64) -> Result<Option<IscsiMap>, CallError> {
        read!(self, Query::IscsiToServe(known), Reading::IscsiToServe)
    }

    /// Reads the provider of identities, without its secret.
    pub async fn provider(&self) -> Result<ProviderMap, CallError> {
        read!(self, Query::Provider, Reading::Provider)
    }

    /// Reads it with the secret, to ask it.
    pub async fn provider_to_ask(&self) -> Result<ProviderMap, CallError> {
        read!(self, Query::ProviderToAsk, Reading::Provider)
    }
}
