//! The bridges of machines.

use super::node::job_on;
use super::prelude::*;
use cairn_mon_api::Work;
use cairn_mon_api::network::{BridgeChange, is_interface_name};
use cairn_types::HostName;

outputs! {
    /// A bridge that was changed, or the task that changes it.
    ChangedBridge {
        node: String,
        bridge: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        task: Option<u64>,
    }
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    match is_interface_name(text) {
        true => Ok(text.to_owned()),
        false => Err("must start with a letter, and have at most 15 letters, digits, '-', '_' or '.'"),
    }
}

/// A bridge of a machine.
#[derive(clap::Args)]
struct Which {
    /// Name of the machine
    node: HostName,
    /// Name of the bridge, such as br0
    #[arg(value_parser = parse_name)]
    name: String,
}

impl Which {
    async fn change(&self, admin: &Admin, change: BridgeChange, result: &str) -> Outcome<Create> {
        let Which { node, name } = self;
        if admin.mon().nodes().await?.nodes.get(node).is_some_and(cairn_mon_api::NodeInfo::is_local) {
            bail!(
                "{node} is a node of `cairn up`, which leaves the network alone: use a bridge of the system"
            );
        }
        let task = job_on(admin, node, Work::ChangeBridge(change)).await?;
        let text = match task {
            Some(task) => format!("Task {task} changes bridge {name} of {node}."),
            None => format!("Bridge {name} of {node} is {result}."),
        };
        done(text, ChangedBridge { node: node.to_string(), bridge: name.clone(), task })
    }
}

/// Create a persistent network bridge for VMs on a machine
///
/// The bridge takes over the addresses and routes of its card. If the machine then has no contact with the cluster for 10 s,
/// it rolls the change back. A VM can run on each machine that has a bridge of the same name.
#[derive(clap::Args)]
pub struct Create {
    #[command(flatten)]
    bridge: Which,
    /// Uplink NIC, bond or VLAN interface; without one, the bridge connects only the VMs of this machine
    #[arg(long, value_name = "CARD", value_parser = parse_name)]
    port: Option<String>,
    /// Allow VLAN tags on the NICs of VMs; the port becomes a trunk for all VLANs
    #[arg(long)]
    vlan_aware: bool,
}

impl Action for Create {
    const COMMAND: &str = "node bridge create";
    const RIGHT: &str = NODES;
    type Output = ChangedBridge;

    fn subject(&self) -> Option<String> {
        Some(self.bridge.node.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let change = BridgeChange::Create {
            name: self.bridge.name.clone(),
            port: self.port.clone(),
            is_vlan_aware: self.vlan_aware,
        };
        self.bridge.change(admin, change, "created").await
    }
}

/// Remove a bridge that cairn has created; its card gets the addresses and routes back
#[derive(clap::Args)]
pub struct Remove {
    #[command(flatten)]
    bridge: Which,
}

impl Action for Remove {
    const COMMAND: &str = "node bridge rm";
    const RIGHT: &str = NODES;
    type Output = ChangedBridge;

    fn subject(&self) -> Option<String> {
        Some(self.bridge.node.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let Which { node, name } = &self.bridge;
        let state = admin.mon().vms().await?;
        let mut here = state.vms.iter().filter(|(_, vm)| vm.placement.occupies() == Some(node));
        if let Some((vm, _)) = here.find(|(_, vm)| vm.spec.bridges.contains(name)) {
            bail!("VM {vm} uses bridge {name} of {node}: migrate or stop it first");
        }
        self.bridge.change(admin, BridgeChange::Remove { name: name.clone() }, "removed").await
    }
}
