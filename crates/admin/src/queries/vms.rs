//! VMs with their rules, snapshots, schedules and mirrors.

use crate::dependants::schedules;
use crate::document::backups::{self, BackupJob};
use crate::document::firewall::{FirewallRule, of_tags};
use crate::document::guests::{self, Guest};
use crate::document::history::History;
use crate::document::rules::{self, HaRule};
use crate::document::vm_detail::{self, ListedVm, VmDetail};
use crate::document::vm_snapshots::{self, VmMirror, VmSchedule, VmSnapshot};
use crate::query::{Answer, Query, Reader};
use cairn_ha::VmName;
use cairn_mon_api::history::Subject;
use serde::Deserialize;
use utoipa::IntoParams;

#[derive(Deserialize, IntoParams)]
pub struct ListVms {}

impl Query for ListVms {
    const ROUTE: &str = "/vms";
    const SUMMARY: &str = "List the VMs that you may see";
    const RIGHT: &str = "/vms";
    const IS_FILTERED: bool = true;
    type Output = Vec<ListedVm>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(reader
            .visible(Self::RIGHT, vm_detail::list(&reader.mon).await?, |listed| listed.vm.name.to_string()))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ShowVm {
    /// Name of the VM.
    #[param(value_type = String)]
    pub name: VmName,
}

impl Query for ShowVm {
    const ROUTE: &str = "/vms/{name}";
    const SUMMARY: &str = "Show a VM with its hardware and its pending changes";
    const RIGHT: &str = "/vms/{name}";
    type Output = VmDetail;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let mut detail =
            VmDetail::new(&self.name, &reader.mon.vm(&self.name).await?, &reader.mon.osd_map().await?);
        detail.listed.add_addresses(&guests::all(&reader.mon.node_reports().await?));
        // The sizes of its disks may be missing, as when their OSDs do not answer.
        if let Ok(client) = reader.client().await {
            detail.add_sizes(client).await;
        }
        Ok(detail)
    }
}

impl Answer for VmDetail {
    type Document = Self;
}

#[derive(Deserialize, IntoParams)]
pub struct ListGuests {}

impl Query for ListGuests {
    const ROUTE: &str = "/guests";
    const SUMMARY: &str = "List the addresses and the load of the running VMs that you may see";
    const RIGHT: &str = "/vms";
    const IS_FILTERED: bool = true;
    type Output = Vec<Guest>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let all = guests::all(&reader.mon.node_reports().await?);
        Ok(reader.visible(Self::RIGHT, all, |guest| guest.name.clone()))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ShowHistory {
    /// Name of the VM.
    #[param(value_type = String)]
    pub name: VmName,
}

impl Query for ShowHistory {
    const ROUTE: &str = "/vms/{name}/history";
    const SUMMARY: &str = "Show the availability and the outages of a VM";
    const RIGHT: &str = "/vms/{name}";
    type Output = History;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(History::new(&reader.mon.history(Some(Subject::Vm(self.name.clone()))).await?))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListRules {}

impl Query for ListRules {
    const ROUTE: &str = "/rules";
    const SUMMARY: &str = "List the HA rules, each with those of its VMs that you may see";
    const RIGHT: &str = "/vms";
    const IS_FILTERED: bool = true;
    type Output = Vec<HaRule>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let all = rules::all(&reader.mon.vms().await?).into_iter();
        let own =
            all.map(|rule| HaRule { vms: reader.visible(Self::RIGHT, rule.vms, String::clone), ..rule });
        Ok(own.filter(|rule| !rule.vms.is_empty()).collect())
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListFirewallRules {}

impl Query for ListFirewallRules {
    const ROUTE: &str = "/firewall";
    const SUMMARY: &str = "List the firewall rules of all tags";
    const RIGHT: &str = "/vms";
    type Output = Vec<FirewallRule>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(of_tags(&reader.mon).await?)
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListSnapshots {
    /// Name of the VM.
    #[param(value_type = String)]
    pub name: VmName,
}

impl Query for ListSnapshots {
    const ROUTE: &str = "/vms/{name}/snapshots";
    const SUMMARY: &str = "List the snapshots of a VM, oldest first";
    const RIGHT: &str = "/vms/{name}";
    type Output = Vec<VmSnapshot>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        let hardware = reader.mon.vm(&self.name).await?.hardware;
        vm_snapshots::snapshots(reader.client().await?, &hardware).await
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListSchedulesOf {
    /// Name of the VM.
    #[param(value_type = String)]
    pub name: VmName,
}

impl Query for ListSchedulesOf {
    const ROUTE: &str = "/vms/{name}/schedules";
    const SUMMARY: &str = "List the schedules of a VM";
    const RIGHT: &str = "/vms/{name}";
    type Output = Vec<VmSchedule>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        reader.mon.vm(&self.name).await?;
        Ok(vm_snapshots::schedules(
            &schedules(&reader.mon, cairn_mon_api::Query::Schedules).await?,
            Some(&self.name),
        ))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListSchedules {}

impl Query for ListSchedules {
    const ROUTE: &str = "/vm-schedules";
    const SUMMARY: &str = "List the schedules of all VMs";
    const RIGHT: &str = "/vms";
    type Output = Vec<VmSchedule>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(vm_snapshots::schedules(&schedules(&reader.mon, cairn_mon_api::Query::Schedules).await?, None))
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListMirrors {}

impl Query for ListMirrors {
    const ROUTE: &str = "/mirrors";
    const SUMMARY: &str = "List the mirrors of VMs that this cluster could promote";
    const RIGHT: &str = "/vms";
    type Output = Vec<VmMirror>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        vm_snapshots::mirrors(reader.client().await?).await
    }
}

#[derive(Deserialize, IntoParams)]
pub struct ListBackupJobs {}

impl Query for ListBackupJobs {
    const ROUTE: &str = "/backup-jobs";
    const SUMMARY: &str = "List the backup jobs";
    const RIGHT: &str = "/vms";
    type Output = Vec<BackupJob>;

    async fn read(&self, reader: &Reader) -> anyhow::Result<Self::Output> {
        Ok(backups::jobs(&schedules(&reader.mon, cairn_mon_api::Query::Schedules).await?))
    }
}
