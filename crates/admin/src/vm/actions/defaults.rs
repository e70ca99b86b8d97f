//! The hardware of a new VM: the best that all machines can give it.

use crate::actions::prelude::*;
use cairn_ha::Processor;
use cairn_machine::device::random_uuid;
use cairn_mon_api::hardware::{CPU_EXTRAS, CpuModel, DiskTransport, Need};
use cairn_mon_api::{Hardware, NodeStatus};

const CPUS: u16 = 2;

/// The highest level that all machines with QEMU have. One that has not reported may be the oldest.
fn shared_cpu(machines: &[NodeStatus]) -> CpuModel {
    let best = machines
        .iter()
        .filter_map(|it| it.report.as_ref().map_or(Some(CpuModel::Common), |report| report.best_cpu));
    best.min_by_key(|model| model.flags().count()).unwrap_or_default()
}

/// The machines with QEMU that lack something, or have not reported.
fn lacking(machines: &[NodeStatus], need: Need) -> Vec<String> {
    let feature = need.into();
    let lacks = |it: &&NodeStatus| {
        it.report.as_ref().is_none_or(|it| it.best_cpu.is_some() && !it.guest_features.contains(&feature))
    };
    machines.iter().filter(lacks).map(|it| it.name.to_string()).collect()
}

fn shared_extras(machines: &[NodeStatus]) -> impl Iterator<Item = &'static str> {
    let has_qemu = machines.iter().flat_map(|it| &it.report).any(|it| it.best_cpu.is_some());
    CPU_EXTRAS
        .iter()
        .copied()
        .filter(move |flag| has_qemu && lacking(machines, Need::CpuFlag(flag)).is_empty())
}

/// Gives a VM the processor and the devices of a new one. The guest's disks and cards keep their names and block sizes.
pub(crate) async fn renew(admin: &Admin, hardware: &mut Hardware) -> anyhow::Result<()> {
    let machines = admin.mon().awaited_node_reports().await?;
    (hardware.has_panic_device, hardware.has_guest_agent, hardware.has_watchdog) = (true, true, true);
    (hardware.disk_transport, hardware.has_vhost_net) = (DiskTransport::VhostUser, true);
    if let Some(silent) = machines.iter().find(|it| it.report.is_none()) {
        progress::note(&format!(
            "{} has not reported its processor, so the VM gets no newer one; `--renew-hardware` of `cairn vm set` does that later",
            silent.name
        ));
    } else if hardware.cpu != CpuModel::Host {
        hardware.cpu = shared_cpu(&machines);
    }
    hardware.generation_id.get_or_insert(u128::from_le_bytes(random_uuid()));
    Ok(())
}

/// A new VM without disks and cards.
pub(crate) async fn new_hardware(admin: &Admin) -> anyhow::Result<Hardware> {
    let mut hardware = Hardware { cpus: CPUS, ..Hardware::new(u128::from_le_bytes(random_uuid())) };
    (hardware.guest.restarts_on_panic, hardware.has_4k_blocks, hardware.has_hotplug) = (true, true, true);
    renew(admin, &mut hardware).await?;
    hardware.cpu_extras =
        shared_extras(&admin.mon().awaited_node_reports().await?).map(str::to_owned).collect();
    Ok(hardware)
}

/// Refuses the name of a flag that no machine has. QEMU would not start with a misspelt one.
pub(crate) async fn check_cpu_flag(admin: &Admin, flag: &str) -> anyhow::Result<()> {
    let machines = admin.mon().awaited_node_reports().await?;
    let mut processors =
        machines.iter().flat_map(|it| &it.report).flat_map(|it| Processor::among(&it.guest_features));
    if processors.any(|processor| processor.flags().contains(flag)) {
        return Ok(());
    }
    Err(invalid(format!(
        "no machine offers the CPU flag '{}', so no VM has it; if it is misspelt, see `qemu-system-x86_64 -cpu help`",
        flag.escape_debug()
    )))
}

/// For a VM with Secure Boot that gets its variables from the machine on which it first starts.
pub(crate) async fn warn_of_old_certificates(admin: &Admin) -> anyhow::Result<()> {
    let machines = lacking(&admin.mon().awaited_node_reports().await?, Need::SecureBoot2023);
    if !machines.is_empty() {
        progress::note(&format!(
            "the package ovmf on {} lacks Microsoft's certificates of 2023, so Secure Boot may refuse new boot loaders: \
             update it before the VM first starts",
            machines.join(", ")
        ));
    }
    Ok(())
}

#[test]
fn a_new_vm_gets_the_processor_of_the_oldest_machine() {
    use CpuModel::{Common, V3, V4};
    let machine = |best: Option<Option<CpuModel>>| NodeStatus {
        id: cairn_mon_api::NodeId(1),
        name: "n1".parse().unwrap(),
        silent_ms: 0,
        clock_ahead_ms: 0,
        report: best.map(|best_cpu| cairn_mon_api::NodeReport { best_cpu, ..Default::default() }),
    };
    assert_eq!(shared_cpu(&[Some(Some(V4)), Some(Some(V3)), Some(None)].map(machine)), V3);
    let with = |flags: &[&'static str]| {
        let mut status = machine(Some(Some(V3)));
        status.report.as_mut().unwrap().guest_features =
            flags.iter().map(|flag| Need::CpuFlag(flag).into()).collect();
        status
    };
    let machines = [with(&["smep", "spec-ctrl"]), with(&["smep", "ibpb"]), machine(Some(None))];
    assert_eq!(Vec::from_iter(shared_extras(&machines)), ["smep"]);
    assert_eq!(shared_extras(&machines[2..]).count(), 0);
    assert_eq!(shared_cpu(&[Some(Some(V4)), None].map(machine)), Common);
}
