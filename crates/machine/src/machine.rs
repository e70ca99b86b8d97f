//! Addresses for the daemons of this machine.

use anyhow::bail;
use cairn_conf::{DaemonPlan, Layout, NodeConf, free_ports};
use cairn_types::{EntityKind, IpAddrs, SocketAddrs};
use std::net::{IpAddr, Ipv4Addr};
use std::time::SystemTime;

/// Where new daemons of a directory listen, and the host on which CRUSH has them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Machine {
    /// Addresses for clients and daemons.
    pub address: IpAddrs,
    /// Addresses for other OSDs.
    pub cluster_address: IpAddrs,
    /// Address on which daemons listen instead, if the others only lead to it.
    pub bind: Option<IpAddr>,
    /// Name of the machine; `None` for a cluster of `cairn up`, where each OSD has a host of its own.
    pub name: Option<String>,
    /// Whether the machine keeps no data.
    pub is_witness: bool,
}

impl Machine {
    /// The machine of this directory.
    pub fn of(layout: &Layout) -> anyhow::Result<Self> {
        let local = IpAddrs::from(IpAddr::V4(Ipv4Addr::LOCALHOST));
        Ok(match NodeConf::load(layout)? {
            Some(NodeConf { name, address, cluster_address, bind, witness: is_witness, .. }) => {
                Machine { address, cluster_address, bind, name: Some(name), is_witness }
            }
            None => {
                Machine { address: local, cluster_address: local, bind: None, name: None, is_witness: false }
            }
        })
    }

    /// Finds free addresses for a daemon of this kind.
    pub fn listen(&self, kind: EntityKind) -> anyhow::Result<Vec<SocketAddrs>> {
        if kind == EntityKind::Osd && self.is_witness {
            bail!("this machine is a witness and keeps no data: create the OSD on another one");
        }
        let wanted = DaemonPlan::ports(kind);
        let mut listen = self.free_ports(wanted)?;
        if kind == EntityKind::Osd && self.cluster_address != self.address {
            listen[1] = match self.bind {
                // Another search might find the port of the first address.
                Some(_) => self.cluster_address.at(listen[1].port()),
                None => free_ports(self.cluster_address, 1, now_ns())?[0],
            };
        }
        Ok(listen)
    }

    /// Finds free ports on the address for clients and daemons.
    pub fn free_ports(&self, wanted: usize) -> anyhow::Result<Vec<SocketAddrs>> {
        let free = free_ports(self.bind.map_or(self.address, IpAddrs::from), wanted, now_ns())?;
        Ok(free.iter().map(|addrs| self.address.at(addrs.port())).collect())
    }
}

/// A seed for choosing ports.
fn now_ns() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}
