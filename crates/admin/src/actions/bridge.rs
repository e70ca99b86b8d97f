//! The bridges of machines.

use super::network::{ChangedInterface, IpOptions, On, on_a_machine, parse_name};
use super::prelude::*;
use cairn_mon_api::network_edit::{ALL_TAGGED, Device, NetworkEdit, Operation, Settings};

outputs! {
    /// A bridge that was changed, or the task that changes it.
    ChangedBridge {
        node: String,
        bridge: String,
        tool: String,
        diff: String,
        restarts: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        task: Option<u64>,
    }
}

fn parse_vlans(text: &str) -> Result<(u16, u16), &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    first.parse().ok().zip(last.parse().ok()).ok_or("must be a range such as 10-99")
}

async fn change(admin: &Admin, on: &On, edit: NetworkEdit) -> Outcome<Create> {
    let Done { text, output } = on.edit(admin, &edit.name, edit.operation, edit.settings).await?;
    let ChangedInterface { node, interface: bridge, tool, diff, restarts, task } = output;
    done(text, ChangedBridge { node, bridge, tool, diff, restarts, task })
}

/// Create a persistent network bridge for VMs on a machine
///
/// The bridge takes over the addresses, routes and name servers of its card. The machine rolls the change back if it loses
/// the cluster, its gateway or name resolution. A VM can run on each machine that has a bridge of the same name.
#[derive(clap::Args)]
pub struct Create {
    #[command(flatten)]
    on: On,
    /// Name of the bridge, such as br0
    #[arg(value_parser = parse_name)]
    name: String,
    /// Uplink NIC, bond or VLAN interface; without one, the bridge connects only the VMs of this machine
    #[arg(long, value_name = "CARD", value_parser = parse_name)]
    port: Option<String>,
    /// Allow VLAN tags on the NICs of VMs; the port becomes a trunk
    #[arg(long)]
    vlan_aware: bool,
    /// The VLANs of that trunk; some cards hold only about 120 [default: 2-4094]
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_vlans, requires = "vlan_aware")]
    vlans: Option<(u16, u16)>,
    #[command(flatten)]
    ip: IpOptions,
}

impl Action for Create {
    on_a_machine!("node bridge create");
    type Output = ChangedBridge;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (name, port) = (self.name.clone(), self.port.clone());
        let device = Device::Bridge {
            port: port.clone(),
            vlans: self.vlan_aware.then(|| self.vlans.unwrap_or(ALL_TAGGED)),
        };
        let edit = NetworkEdit {
            name: name.clone(),
            operation: Operation::Create(device),
            settings: self.ip.settings(),
        };
        change(admin, &self.on, edit).await
    }
}

/// Move a bridge that the node agent keeps into the configuration of ifupdown or systemd-networkd
#[derive(clap::Args)]
pub struct Convert {
    #[command(flatten)]
    on: On,
    /// Name of the bridge, such as br0
    #[arg(value_parser = parse_name)]
    name: String,
}

impl Action for Convert {
    on_a_machine!("node bridge convert");
    type Output = ChangedBridge;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let edit = NetworkEdit {
            name: self.name.clone(),
            operation: Operation::Convert,
            settings: Settings::default(),
        };
        change(admin, &self.on, edit).await
    }
}

/// Remove a bridge; its card gets the addresses and routes back
#[derive(clap::Args)]
pub struct Remove {
    #[command(flatten)]
    on: On,
    /// Name of the bridge, such as br0
    #[arg(value_parser = parse_name)]
    name: String,
}

impl Action for Remove {
    on_a_machine!("node bridge rm");
    type Output = ChangedBridge;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (node, name) = (&self.on.node, &self.name);
        let state = admin.mon().vms().await?;
        let mut here = state.vms.iter().filter(|(_, vm)| vm.placement.occupies() == Some(node));
        if let Some((vm, _)) = here.find(|(_, vm)| vm.spec.bridges.contains(name)) {
            bail!("VM {vm} uses bridge {name} of {node}: migrate or stop it first");
        }
        let reports = admin
            .mon()
            .awaited_node_reports()
            .await?
            .into_iter()
            .filter(|it| it.name == *node)
            .filter_map(|it| it.report);
        if reports
            .flat_map(|it| it.interfaces)
            .any(|it| it.name == *name && !it.is_managed && it.kind != "bridge")
        {
            bail!("{name} of {node} is no bridge: `cairn node interface rm` removes bonds and VLANs");
        }
        let edit =
            NetworkEdit { name: name.clone(), operation: Operation::Remove, settings: Settings::default() };
        change(admin, &self.on, edit).await
    }
}
