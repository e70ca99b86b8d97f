//! How guests are set up, and what running ones do.

use cairn_mon_api::load::{GuestReport, guests};
use cairn_mon_api::{Hardware, NodeStatus};
use cairn_types::HostName;
use serde::Serialize;
use utoipa::ToSchema;

/// A running guest, as of the last 20 s.
#[derive(Debug, Serialize, ToSchema)]
pub struct Guest {
    /// Name of its VM.
    pub name: String,
    /// Its machine.
    pub node: String,
    /// Whether its guest agent answers.
    pub agent: bool,
    /// Its operating system, as its agent says.
    pub os: Option<String>,
    /// Its IP addresses, as its agent says.
    pub addresses: Vec<String>,
    /// Use of all of its processors, 0 to 100.
    pub cpu_percent: f64,
    /// Size of its memory.
    pub memory_bytes: u64,
    /// Memory in use.
    pub memory_used_bytes: u64,
    /// Read from its disks.
    pub read_bytes_per_s: u64,
    /// Written to its disks.
    pub write_bytes_per_s: u64,
    /// Received by its network cards.
    pub net_in_bytes_per_s: u64,
    /// Sent by its network cards.
    pub net_out_bytes_per_s: u64,
}

fn texts(items: &[impl ToString]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}

/// All running guests, in the order of their names.
pub fn all(nodes: &[NodeStatus]) -> Vec<Guest> {
    let describe = |(node, guest): (&HostName, &GuestReport)| {
        let (agent, rates) = (guest.agent.clone().unwrap_or_default(), &guest.per_second);
        Guest {
            name: guest.vm.to_string(),
            node: node.to_string(),
            agent: guest.agent.is_some(),
            os: agent.os.map(String::from),
            addresses: texts(&agent.addresses),
            cpu_percent: rates.cpu_percent(),
            memory_bytes: guest.memory_bytes,
            memory_used_bytes: guest.memory_used_bytes,
            read_bytes_per_s: rates.read_bytes,
            write_bytes_per_s: rates.write_bytes,
            net_in_bytes_per_s: rates.net_in_bytes,
            net_out_bytes_per_s: rates.net_out_bytes,
        }
    };
    guests(nodes).into_values().map(describe).collect()
}

/// How a guest is set up, in the words of `cairn vm set`.
#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct GuestSetup {
    /// `restart` or `stay`.
    pub on_panic: String,
    /// Public keys that may log in.
    pub ssh_keys: Vec<String>,
    /// Static addresses, and `dhcp`, `dhcp6` or `slaac` beside them. Those of other cards than the first begin with the card, as in `net1=192.0.2.10/24`.
    pub ip: Vec<String>,
    /// Default routers.
    pub gateway: Vec<String>,
    /// Name servers.
    pub dns: Vec<String>,
    /// Domains in which short names are looked up.
    pub search: Vec<String>,
    /// Name of the default user, if it is not the image's.
    pub user: Option<String>,
    /// Whether that user is given a password.
    pub has_password: bool,
    /// Whether it has user data, which `cairn vm user-data` shows.
    pub has_user_data: bool,
}

impl GuestSetup {
    /// Describes the setup of a VM.
    pub fn new(hardware: &Hardware) -> GuestSetup {
        let (init, mut ip) = (hardware.guest.init.clone().unwrap_or_default(), Vec::new());
        for (index, (slot, net)) in hardware.net_slots().enumerate() {
            let card = if index == 0 { String::new() } else { format!("net{slot}=") };
            ip.extend(init.addresses_of(net.mac).map(|address| format!("{card}{address}")));
            let dynamic = init.dynamic.iter().filter(|(mac, _)| *mac == net.mac);
            ip.extend(dynamic.map(|(_, way)| format!("{card}{}", way.name())));
        }
        let on_panic = if hardware.guest.restarts_on_panic { "restart" } else { "stay" }.to_owned();
        GuestSetup {
            on_panic,
            user: hardware.cloud_init.user.clone(),
            has_password: hardware.cloud_init.password_hash.is_some(),
            has_user_data: crate::vm::first_boot::user_data(hardware).is_some(),
            ip,
            gateway: texts(&init.gateways),
            dns: texts(&init.dns),
            search: init.search,
            ssh_keys: init.ssh_keys,
        }
    }
}
