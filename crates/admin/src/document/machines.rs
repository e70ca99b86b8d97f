//! What is known of the machines of a cluster: by the list of machines, by their own reports, and by their daemons.

use cairn_mon_api::{Content, Disk, NodeMap, NodeStatus, SILENT_MAX, Status, TreeNode};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::{IpAddrs, MonMap, OsdId, OsdMap};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A machine.
#[derive(Default, Debug, Serialize, ToSchema)]
pub struct Machine {
    /// Name of the machine.
    pub name: String,
    /// `up`, `down`, `maintenance`, or `unknown` for the first seconds of a new leader of the monitors; `None` if it
    /// is not a node.
    pub state: Option<&'static str>,
    /// Whether it is a local node of `cairn up`. These share one computer, and have no disks of their own.
    pub local: bool,
    /// Its room in a stretched cluster.
    pub room: Option<String>,
    /// Whether it is a witness, which votes and runs no VMs.
    pub witness: bool,
    /// Addresses for clients.
    #[schema(value_type = Option<String>)]
    pub address: Option<IpAddrs>,
    /// Addresses for traffic between OSDs, if they differ.
    #[schema(value_type = Option<String>)]
    pub cluster_address: Option<IpAddrs>,
    /// Version of cairn.
    pub version: Option<String>,
    /// `leader`, `in quorum` or `out of quorum`; `None` without a monitor.
    pub mon: Option<&'static str>,
    /// `active` or `standby`; `None` without a mgr that runs.
    pub mgr: Option<&'static str>,
    /// Numbers of its OSDs.
    #[schema(value_type = Vec<i32>)]
    pub osds: Vec<OsdId>,
    /// How many of them are up.
    pub osds_up: usize,
    /// Missing if its node agent has sent none.
    #[serde(flatten)]
    pub report: Option<Report>,
}

/// The newest report of a machine, without its disks.
#[derive(Debug, Serialize, ToSchema)]
pub struct Report {
    /// Age of the report.
    pub silent_ms: u64,
    /// By how much the machine's clock is ahead of the leading monitor's.
    pub clock_ahead_ms: i64,
    /// Version of the kernel.
    pub kernel: String,
    /// Seconds since its boot.
    pub uptime_s: Option<u64>,
    /// Number of processors.
    pub processors: u32,
    /// Mean number of processes that ran or waited in the last minute.
    pub load: f64,
    /// Memory of the machine.
    pub memory_bytes: u64,
    /// Memory that processes could still get.
    pub memory_available_bytes: u64,
    /// Number of disks.
    pub disk_count: usize,
    /// Disks that an OSD can have.
    pub disks_empty: usize,
}

/// Everything about all machines, by name.
pub async fn machines(mon: &MonClient) -> Result<Vec<(Machine, Vec<Disk>)>, CallError> {
    let (mons, status, osds) = (mon.mon_map().await?, mon.status().await?, mon.osd_map().await?);
    let (nodes, tree) = (mon.nodes().await?, mon.osd_tree().await?);
    let mut machines = by_daemons(&mons, &status, &tree, &osds);
    let mut disks = add_reports(&mut machines, &nodes, mon.node_reports().await?);
    let with_disks = |(name, machine): (String, Machine)| {
        let disks = disks.remove(&name).unwrap_or_default();
        let room = osds
            .stretch
            .as_ref()
            .and_then(|stretch| Some(stretch.rooms[stretch.room_of(&name)?].name.clone()));
        (Machine { name, room, ..machine }, disks)
    };
    Ok(machines.into_iter().map(with_disks).collect())
}

/// Adds what the list of machines and their reports say. Returns the disks.
fn add_reports(
    machines: &mut BTreeMap<String, Machine>,
    nodes: &NodeMap,
    reports: Vec<NodeStatus>,
) -> BTreeMap<String, Vec<Disk>> {
    for (name, node) in &nodes.nodes {
        let machine = machines.entry(name.to_string()).or_default();
        machine.local = node.is_local();
        machine.witness = node.labels.contains_key(cairn_mon_api::NodeInfo::WITNESS_LABEL);
        machine.address = IpAddrs::of(&node.public);
        machine.cluster_address = IpAddrs::of(&node.cluster);
        machine.version = Some(node.version.clone());
    }
    let mut disks = BTreeMap::new();
    for status in reports {
        let name = status.name.to_string();
        let Some(machine) = machines.get_mut(&name) else { continue };
        let is_serviced = nodes.nodes.get(&status.name).is_some_and(|node| node.maintenance_since.is_some());
        machine.state = Some(match () {
            () if is_serviced => "maintenance",
            () if u128::from(status.silent_ms) > SILENT_MAX.as_millis() => "down",
            () if status.report.is_none() => "unknown",
            () => "up",
        });
        if let Some(report) = status.report {
            machine.report = Some(Report {
                silent_ms: status.silent_ms,
                clock_ahead_ms: status.clock_ahead_ms,
                kernel: report.kernel,
                uptime_s: report.boot.map(|boot| boot.uptime_s),
                processors: report.processors,
                load: f64::from(report.load_percent) / 100.0,
                memory_bytes: report.memory_bytes,
                memory_available_bytes: report.memory_available_bytes,
                disk_count: report.disks.len(),
                disks_empty: report.disks.iter().filter(|disk| disk.content == Content::Empty).count(),
            });
            disks.insert(name, report.disks);
        }
    }
    disks
}

/// Brings the daemons of each machine together. Monitors and mgrs have its name, and CRUSH has its OSDs below it.
fn by_daemons(mons: &MonMap, status: &Status, tree: &[TreeNode], osds: &OsdMap) -> BTreeMap<String, Machine> {
    let (mon, mgr) = (&status.mon, &status.mgr);
    let mut machines: BTreeMap<String, Machine> = BTreeMap::new();
    for (name, info) in &mons.mons {
        let machine = machines.entry(name.clone()).or_default();
        machine.address = info.addrs.first().map(|addr| addr.socket.ips());
        machine.mon = Some(match () {
            () if mon.leader.as_ref() == Some(name) => "leader",
            () if mon.quorum.contains(name) => "in quorum",
            () => "out of quorum",
        });
    }
    let mgrs = mgr.active.iter().map(|name| (name, "active"));
    for (name, state) in mgrs.chain(mgr.standbys.iter().map(|name| (name, "standby"))) {
        machines.entry(name.clone()).or_default().mgr = Some(state);
    }
    let mut host = None;
    for item in tree {
        match osds.osds.get(&OsdId(item.id)) {
            None => host = (item.kind == "host").then_some(&item.name),
            Some(info) => {
                let Some(name) = host else { continue };
                let machine = machines.entry(name.clone()).or_default();
                machine.osds.push(OsdId(item.id));
                machine.osds_up += usize::from(info.up);
                machine.address = machine.address.or(info.public.map(|addr| addr.socket.ips()));
            }
        }
    }
    machines
}
