//! What this machine offers to VMs.

use cairn_conf::{DaemonConf, Layout, Role};
use cairn_ha::Capacity;
use cairn_vm::host::{Findings, bridges};
use cairn_vm::qemu::command::is_installed;

/// Largest share of the memory for VMs, in percent.
const MEMORY_PERCENT: u64 = 80;
/// Share of the memory for VMs and OSDs together, in percent. The rest is for the system and the other daemons.
const WITH_OSDS_PERCENT: u64 = 90;

pub fn read(layout: &Layout, findings: &Findings) -> Capacity {
    let memory_bytes = cairn_node::load::report(cairn_net::clock::now().wall).memory_bytes;
    // Local nodes share the memory, and two of them take over the VMs of the third.
    let memory_bytes = if layout.local_cluster().is_some() { memory_bytes / 2 } else { memory_bytes };
    // Machines without QEMU only store data.
    let memory_mib = if is_installed() { for_vms(memory_bytes >> 20, osds_mib(layout)) } else { 0 };
    let bridges = if findings.host.is_some() { findings.bridges.clone() } else { bridges() };
    Capacity { memory_mib, bridges, host: findings.host.clone() }
}

fn for_vms(machine_mib: u64, osds_mib: u64) -> u64 {
    (machine_mib * WITH_OSDS_PERCENT / 100).saturating_sub(osds_mib).min(machine_mib * MEMORY_PERCENT / 100)
}

/// Sum of the memory targets of this machine's OSDs. One whose configuration cannot be read cannot start.
fn osds_mib(layout: &Layout) -> u64 {
    let target = |name| match DaemonConf::load(&layout.daemon_conf(&name)).ok()?.role {
        Role::Osd(own) => Some(cairn_machine::store::memory(&own).total_bytes() >> 20),
        _ => None,
    };
    layout.daemons().unwrap_or_default().into_iter().filter_map(target).sum()
}

#[cfg(test)]
mod tests {
    #[test]
    fn vms_get_what_the_osds_leave() {
        assert_eq!(
            [0, 1_000, 4_000, 20_000].map(|osds| super::for_vms(10_000, osds)),
            [8_000, 8_000, 5_000, 0]
        );
    }
}
