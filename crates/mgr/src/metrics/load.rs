//! Metrics of the load and the availability of machines and VMs.

use super::list::*;
use super::page::Page;
use cairn_mon_api::NodeStatus;
use cairn_mon_api::history::{PERIODS, Record, Subject};
use cairn_mon_api::load::{Counters, guests};

pub(super) fn add(page: &mut Page, nodes: &[NodeStatus], history: &[Record]) {
    for (node, load) in nodes.iter().filter_map(|node| Some((node.name.as_str(), node.load()?))) {
        add_rates(page, [&NODE_CPU, &NODE_DISK_RATE, &NODE_NETWORK_RATE], node, &load.per_second);
    }
    for (vm, (_, guest)) in guests(nodes) {
        let vm = &vm.to_string();
        add_rates(page, [&VM_CPU, &VM_DISK_RATE, &VM_NETWORK_RATE], vm, &guest.per_second);
        page.add(&VM_MEMORY_BYTES, [vm], guest.memory_bytes);
        page.add(&VM_MEMORY_USED_BYTES, [vm], guest.memory_used_bytes);
        page.add(&VM_AGENT_UP, [vm], guest.agent.is_some());
    }
    for record in history {
        let (metric, name) = match &record.subject {
            Subject::Vm(vm) => (&VM_AVAILABILITY, vm.to_string()),
            Subject::Node(node) => (&NODE_AVAILABILITY, node.to_string()),
        };
        for ((last, _), availability) in PERIODS.iter().zip(&record.availability) {
            if let Some(ratio) = availability.ratio() {
                page.add(metric, [&name, last], ratio);
            }
        }
    }
}

fn add_rates(page: &mut Page, [cpu, disk, network]: [&Metric; 3], name: &str, rates: &Counters) {
    page.add(cpu, [name], rates.cpu_percent() / 100.0);
    page.add(disk, [name, "read"], rates.read_bytes);
    page.add(disk, [name, "write"], rates.write_bytes);
    page.add(network, [name, "in"], rates.net_in_bytes);
    page.add(network, [name, "out"], rates.net_out_bytes);
}
