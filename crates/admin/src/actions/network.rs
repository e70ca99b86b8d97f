//! Addresses, bonds and VLANs of machines, and the network for migrations.

use super::node::begin;
use super::outage::outage_under_way;
use super::prelude::*;
use crate::host::{self, HostRequest};
use crate::task;
use cairn_mon_api::network::is_interface_name;
use cairn_mon_api::network_edit::{BOND_MODES, Cidr, Device, NetworkEdit, Operation, Preview, Settings};
use cairn_mon_api::{NodeCommand, NodeInfo, StopRisk, Work};
use cairn_types::HostName;
use std::net::IpAddr;

/// Longest time for a change, its check and its rollback.
const OUTAGE_MAX: Duration = Duration::from_secs(5 * 60);

outputs! {
    /// A change of a machine's network, as it was made or would be made.
    ChangedInterface {
        node: String,
        interface: String,
        tool: String,
        diff: String,
        restarts: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        task: Option<u64>,
    }
    /// The subnet for live migrations, if one is chosen, and the machines without an address in it.
    ChosenNetwork { network: Option<String>, outside: Vec<String> }
}

pub(super) fn parse_name(text: &str) -> Result<String, &'static str> {
    if is_interface_name(text) {
        Ok(text.to_owned())
    } else {
        Err("must start with a letter, and have at most 15 letters, digits, '-', '_' or '.'")
    }
}

// A doc comment would replace the help of the commands that have these options.
#[derive(clap::Args)]
pub(super) struct On {
    /// Name of the machine
    pub node: HostName,
    /// Only show the change
    #[arg(long)]
    pub dry_run: bool,
    /// Go on although VMs may pause or fail over
    #[arg(long)]
    force: bool,
}

#[derive(clap::Args)]
pub(super) struct IpOptions {
    /// Static address with its prefix length, such as 10.0.0.5/24; those given replace all others
    #[arg(long, value_name = "IP/LEN", value_delimiter = ',')]
    address: Vec<Cidr>,
    /// Default gateway, one for each IP version
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    gateway: Vec<IpAddr>,
    /// Name server; those given replace all others
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    dns: Vec<IpAddr>,
    /// MTU in bytes; the interfaces below it follow
    #[arg(long)]
    mtu: Option<u32>,
}

fn given<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}

impl IpOptions {
    pub fn settings(&self) -> Settings {
        Settings {
            addresses: given(&self.address),
            gateways: given(&self.gateway),
            dns: given(&self.dns),
            mtu: self.mtu,
        }
    }
}

impl On {
    pub async fn refuse_local(&self, admin: &Admin) -> anyhow::Result<()> {
        if admin.mon().nodes().await?.nodes.get(&self.node).is_some_and(NodeInfo::is_local) {
            bail!(
                "{} is a node of `cairn up`, which leaves the network alone: use a bridge of the system",
                self.node
            );
        }
        Ok(())
    }

    /// What the cluster risks while the machine is out of reach.
    async fn check_outage(&self, admin: &Admin) -> anyhow::Result<()> {
        let (node, checks) = (&self.node, admin.mon().node_stop_checks().await?);
        if checks.len() == 1 {
            return Ok(());
        }
        let mut risks = checks.get(node.as_str()).into_iter().flat_map(|check| &check.risks);
        let (risk, state) = (
            risks.find(|risk| matches!(risk, StopRisk::Pool { .. } | StopRisk::Quorum { .. })),
            admin.mon().vms().await?,
        );
        let outage = format!("{node} would be off the cluster's network for some seconds");
        let why = if let Some(other) = outage_under_way(admin).await? {
            format!("{outage}, and {other}, or add --force")
        } else if let Some((vm, _)) = state.vms.iter().find(|(_, vm)| vm.placement.occupies() == Some(node)) {
            format!(
                "{outage}, so VM {vm} may fail over: run `cairn node maintenance on {node}` first, or add --force"
            )
        } else if let Some(risk) =
            risk.filter(|_| state.vms.values().any(|vm| vm.placement.occupies().is_some()))
        {
            format!("{outage}, and {risk}: see `cairn health`, or add --force")
        } else {
            risk.iter().for_each(|risk| progress::note(&format!("{outage}, and {risk}")));
            return Ok(());
        };
        if self.dry_run {
            progress::note(&why);
        }
        anyhow::ensure!(self.force || self.dry_run, why);
        Ok(())
    }

    /// Both machines would answer for such an address. On a bridge without a port they do not meet.
    async fn check_addresses(&self, admin: &Admin, settings: &Settings) -> anyhow::Result<()> {
        for other in admin.mon().awaited_node_reports().await?.iter().filter(|it| it.name != self.node) {
            let Some(report) = &other.report else { continue };
            let has_port =
                |name: &String| report.interfaces.iter().any(|it| it.master.as_ref() == Some(name));
            let connected = report.interfaces.iter().filter(|it| it.kind != "bridge" || has_port(&it.name));
            for taken in connected.flat_map(|it| &it.addresses).filter_map(|it| it.parse::<Cidr>().ok()) {
                if settings.addresses.iter().flatten().any(|it| it.address == taken.address) {
                    bail!(
                        "{} has the address {}: choose another, or add --force if the networks are separate",
                        other.name,
                        taken.address
                    );
                }
            }
        }
        Ok(())
    }

    /// Shows a change, and has the machine make it.
    pub async fn edit(
        &self,
        admin: &Admin,
        name: &str,
        operation: Operation,
        settings: Settings,
    ) -> Outcome<Set> {
        let (node, edit) = (&self.node, NetworkEdit { name: name.to_owned(), operation, settings });
        edit.check().map_err(invalid)?;
        self.refuse_local(admin).await?;
        if !self.force {
            self.check_addresses(admin, &edit.settings).await?;
        }
        let (preview, _): (Preview, _) =
            host::ask(admin.mon(), node, &HostRequest::Preview(edit.clone())).await?;
        if preview.interrupts_cluster {
            self.check_outage(admin).await?;
        }
        let Preview { tool, diff, restarts, warnings, .. } = preview;
        warnings.iter().for_each(|warning| progress::note(warning));
        let down = if restarts.is_empty() {
            String::new()
        } else {
            format!(" It restarts {}.", restarts.join(", "))
        };
        let shown = format!("On {node}, {tool} applies this change.{down}\n{diff}");
        let mut output = ChangedInterface {
            node: node.to_string(),
            interface: name.to_owned(),
            tool,
            diff,
            restarts,
            task: None,
        };
        if edit.operation == Operation::Set && output.diff.is_empty() {
            return done(format!("{name} of {node} has these settings already."), output);
        }
        if self.dry_run {
            return done(format!("{shown}Nothing was changed."), output);
        }
        progress::show(shown.trim_end());
        let result = match &edit.operation {
            Operation::Create(_) => "created",
            Operation::Set => "configured",
            Operation::Remove => "removed",
            Operation::Convert => "converted",
        };
        let task = begin(admin, node, Work::EditNetwork(Box::new(edit))).await?;
        if !admin.waits() {
            output.task = Some(task.0);
            return done(format!("Task {task} changes {name} of {node}."), output);
        }
        task::wait_through_outage(&admin.session, task, OUTAGE_MAX).await?;
        done(format!("{name} of {node} is {result}."), output)
    }
}

/// The items of an [`Action`] whose field `on` is an [`On`].
macro_rules! on_a_machine {
    ($command:literal) => {
        const COMMAND: &str = $command;
        const RIGHT: &str = NODES;
        const IS_LONG: bool = true;

        fn subject(&self) -> Option<String> {
            Some(self.on.node.to_string())
        }

        fn only_shows(&self) -> bool {
            self.on.dry_run
        }
    };
}
pub(super) use on_a_machine;

/// Bond network cards of a machine
///
/// The bond takes over the addresses, routes and name servers of its cards. The machine rolls the change back if it loses
/// the cluster, its gateway or name resolution.
#[derive(clap::Args)]
pub struct CreateBond {
    #[command(flatten)]
    on: On,
    /// Name of the bond, such as bond0
    #[arg(value_parser = parse_name)]
    name: String,
    /// Its cards, such as eno1,eno2
    #[arg(long, value_name = "CARD", value_parser = parse_name, value_delimiter = ',', required = true)]
    port: Vec<String>,
    /// Bonding mode; 802.3ad (LACP) must be set up at the switch too
    #[arg(long, value_parser = BOND_MODES, default_value = BOND_MODES[0])]
    mode: String,
    #[command(flatten)]
    ip: IpOptions,
}

impl Action for CreateBond {
    on_a_machine!("node bond create");
    type Output = ChangedInterface;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let device = Device::Bond { ports: self.port.clone(), mode: self.mode.clone() };
        self.on.edit(admin, &self.name, Operation::Create(device), self.ip.settings()).await
    }
}

/// Create the VLAN interface PARENT.ID on a machine
#[derive(clap::Args)]
pub struct CreateVlan {
    #[command(flatten)]
    on: On,
    /// The card, bond or bridge that carries it
    #[arg(value_parser = parse_name)]
    parent: String,
    /// VLAN tag, 1 to 4094
    id: u16,
    /// Move the addresses, routes and name servers of the parent into the VLAN
    #[arg(long)]
    take_addresses: bool,
    #[command(flatten)]
    ip: IpOptions,
}

impl Action for CreateVlan {
    on_a_machine!("node vlan create");
    type Output = ChangedInterface;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let device =
            Device::Vlan { parent: self.parent.clone(), id: self.id, takes_addresses: self.take_addresses };
        self.on
            .edit(
                admin,
                &format!("{}.{}", self.parent, self.id),
                Operation::Create(device),
                self.ip.settings(),
            )
            .await
    }
}

/// Set the addresses, gateway, name servers or MTU of a machine's interface
///
/// The machine rolls the change back if it loses the cluster, its gateway or name resolution.
#[derive(clap::Args)]
pub struct Set {
    #[command(flatten)]
    on: On,
    /// Name of the interface, as `cairn node interfaces` shows it
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    ip: IpOptions,
    /// Remove all addresses, and turn DHCP off
    #[arg(long, conflicts_with_all = ["address", "gateway"])]
    no_address: bool,
    /// Remove the default gateways
    #[arg(long, conflicts_with = "gateway")]
    no_gateway: bool,
}

impl Action for Set {
    on_a_machine!("node interface set");
    type Output = ChangedInterface;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let mut settings = self.ip.settings();
        settings.addresses = settings.addresses.or(self.no_address.then(Vec::new));
        settings.gateways = settings.gateways.or(self.no_gateway.then(Vec::new));
        if settings == Settings::default() {
            return Err(invalid("nothing to change: give --address, --gateway, --dns or --mtu"));
        }
        self.on.edit(admin, &self.name, Operation::Set, settings).await
    }
}

/// Remove a bond, VLAN interface or bridge; a port gets the addresses and routes back
#[derive(clap::Args)]
pub struct Remove {
    #[command(flatten)]
    on: On,
    /// Name of the interface
    #[arg(value_parser = parse_name)]
    name: String,
}

impl Action for Remove {
    on_a_machine!("node interface rm");
    type Output = ChangedInterface;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        self.on.edit(admin, &self.name, Operation::Remove, Settings::default()).await
    }
}

/// Show or choose the network for live migrations
///
/// If a machine cannot be reached there, a migration uses the network between OSDs, and then the public one.
#[derive(clap::Args)]
pub struct MigrationNetwork {
    /// The subnet, such as 10.30.0.0/24
    network: Option<Cidr>,
    /// Return to the default
    #[arg(long, conflicts_with = "network")]
    unset: bool,
}

impl Action for MigrationNetwork {
    const COMMAND: &str = "node migration-network";
    const RIGHT: &str = SETTINGS;
    type Output = ChosenNetwork;

    fn only_shows(&self) -> bool {
        self.network.is_none() && !self.unset
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (nodes, reports) = (admin.mon().nodes().await?, admin.mon().awaited_node_reports().await?);
        let network = if self.only_shows() { nodes.migration_network } else { self.network };
        let is_inside = |name: &HostName, node: &NodeInfo, subnet: Cidr| {
            let mut own = reports.iter().filter(|it| it.name == *name).flat_map(|it| &it.report);
            node.public.iter().chain(&node.cluster).any(|it| subnet.contains(*it))
                || own.any(|it| it.address_in(subnet).is_some())
        };
        let outside = nodes
            .nodes
            .iter()
            .filter(|(name, node)| network.is_some_and(|subnet| !is_inside(name, node, subnet)));
        let outside: Vec<String> = outside.map(|(name, _)| name.to_string()).collect();
        if let Some(subnet) = self.network.filter(|_| outside.len() == nodes.nodes.len()) {
            bail!("no machine has an address in {subnet}: `cairn node interfaces` lists them");
        }
        if !self.only_shows() {
            admin.change(Request::Node(NodeCommand::MigrationNetwork(network))).await?;
        }
        let text = match network {
            None => "Live migrations use the network between OSDs, or else the public one.".to_owned(),
            Some(subnet) if outside.is_empty() => format!("Live migrations use {subnet}."),
            Some(subnet) => {
                format!("Live migrations use {subnet}. Without an address there: {}.", outside.join(", "))
            }
        };
        done(text, ChosenNetwork { network: network.map(|it| it.to_string()), outside })
    }
}
