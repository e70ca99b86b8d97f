//! `cairn vm ls`, `show` and `why`.

use crate::cmd::output::columns;
use crate::cmd::pool_client::client;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::{Context, Format, print, print_json, table, text};
use cairn_admin::actions::vm::IMAGE_TIMEOUT;
use cairn_admin::name::ImageName;
use cairn_admin::sentence;
use cairn_api::document::vms;
use cairn_ha::{Phase, Reason, VmName};
use cairn_mon_api::WholeVm;
use cairn_mon_api::hardware::{DiskKind, Link};
use cairn_types::Timestamp;
use serde_json::{Value, json};

/// Selects a VM.
#[derive(clap::Args)]
pub struct One {
    /// Name of the VM
    name: VmName,
}

pub fn ls(context: &Context) -> anyhow::Result<()> {
    let state = block_on(async { Ok(context.session().await?.mon.vms().await?) })?;
    if context.format == Format::Json {
        return print_json(&vms::all(&state));
    }
    let now = Timestamp(now_ms());
    print(&columns(
        ["NAME", "STATE", "NODE", ">SINCE", "CONDITION", "REASON"],
        state.vms.iter().map(|(name, vm)| {
            [
                name.to_string(),
                vm.placement.phase.to_string(),
                vm.placement.occupies().map_or("-".to_owned(), ToString::to_string),
                text::age(now.since_ms(vm.placement.since)),
                vm.condition().to_owned(),
                vm.describe(),
            ]
        }),
    ))
}

pub fn show(context: &Context, One { name }: &One) -> anyhow::Result<()> {
    let (WholeVm { vm, hardware, .. }, map) = block_on(async {
        let session = context.session().await?;
        Ok((session.mon.vm(name).await?, session.mon.osd_map().await?))
    })?;
    let spec = &vm.spec;
    let cpu = hardware.cpu.name();
    let [panic_device, vhost_net] =
        [hardware.has_panic_device, hardware.has_vhost_net].map(|is_on| if is_on { "on" } else { "off" });
    let disks: Vec<(String, &str)> = hardware
        .disks
        .iter()
        .map(|disk| (ImageName::of(&disk.image, &map).to_string(), kind(disk.kind)))
        .collect();
    let nets: Vec<(String, String)> =
        hardware.nets.iter().map(|net| (net.mac.to_string(), link(&net.link))).collect();
    let shown = vms::Vm::new(name, &vm);
    if context.format == Format::Json {
        let mut shown = serde_json::to_value(shown)?;
        let more = json!({
            "cpus": hardware.cpus,
            "cpu": cpu,
            "panic_device": panic_device,
            "disk_transport": hardware.disk_transport.name(),
            "physical_block_bytes": hardware.physical_block_bytes(),
            "vhost_net": vhost_net,
            "memory_bytes": hardware.memory_mib << 20,
            "machine": hardware.machine.to_string(),
            "disks": disks.iter().map(|(image, kind)| json!({"image": image, "kind": kind})).collect::<Vec<_>>(),
            "nets": nets.iter().map(|(mac, link)| json!({"mac": mac, "link": link})).collect::<Vec<_>>(),
            "priority": spec.priority,
            "max_restart": spec.max_restart,
            "max_relocate": spec.max_relocate,
        });
        if let (Some(shown), Value::Object(more)) = (shown.as_object_mut(), more) {
            shown.extend(more);
        }
        return print_json(&shown);
    }
    let lines = |pairs: Vec<String>| if pairs.is_empty() { "-".to_owned() } else { pairs.join(", ") };
    print(&table(&[
        ("name", name.to_string()),
        ("state", format!("{}: {}", vm.placement.phase, vm.describe())),
        ("condition", vm.condition().to_owned()),
        ("machine", vm.placement.occupies().map_or("-".to_owned(), ToString::to_string)),
        ("processors", hardware.cpus.to_string()),
        ("processor model", cpu.to_owned()),
        ("machine type", hardware.machine.to_string()),
        ("panic device", panic_device.to_owned()),
        ("memory", text::size(hardware.memory_mib << 20)),
        ("disks", lines(disks.iter().map(|(image, kind)| format!("{image} ({kind})")).collect())),
        ("disk transport", hardware.disk_transport.name().to_owned()),
        ("physical block", text::size(hardware.physical_block_bytes().into())),
        ("vhost-net", vhost_net.to_owned()),
        ("network", lines(nets.iter().map(|(mac, link)| format!("{link} as {mac}")).collect())),
        (
            "restart",
            format!(
                "{}, {} in place, then on {} others",
                shown.restart.as_str(),
                spec.max_restart,
                spec.max_relocate
            ),
        ),
        ("priority", spec.priority.to_string()),
        ("maintenance", shown.maintenance.as_str().to_owned()),
    ]))
}

fn kind(kind: DiskKind) -> &'static str {
    match kind {
        DiskKind::Disk => "disk",
        DiskKind::ReadOnly => "read-only",
        DiskKind::Cdrom => "cdrom",
    }
}

fn link(link: &Link) -> String {
    match link {
        Link::Bridge(bridge) => format!("bridge {bridge}"),
        Link::User { forwards } => {
            let ports =
                forwards.iter().map(|f| format!(", {} {} to {}", f.protocol, f.host_port, f.guest_port));
            format!("user{}", ports.collect::<String>())
        }
    }
}

pub fn why(context: &Context, One { name }: &One) -> anyhow::Result<()> {
    let WholeVm { vm, hardware, .. } = block_on(async { Ok(context.session().await?.mon.vm(name).await?) })?;
    let mut timeline = vm.placement.describe_timeline();
    if let Some(cause) = vm.placement.cause() {
        // If it runs again, the failure is the first step.
        let first = timeline.first().filter(|_| vm.placement.phase == Phase::Started);
        let (index, at) = first.map_or((timeline.len(), vm.placement.since), |(at, _)| (1, *at));
        timeline.insert(index, (at, format!("cause: {cause}")));
    } else if vm.placement.was_cut_off() && !matches!(vm.placement.why, Reason::Failed(_)) {
        timeline.push((vm.placement.since, "it did not shut down: its power was cut".to_owned()));
    }
    let start = timeline.first().map_or(Timestamp(0), |(at, _)| *at);
    if context.format == Format::Json {
        let steps = timeline
            .iter()
            .map(|(at, what)| json!({"time_ms": at, "after_ms": at.since_ms(start), "what": what}));
        return print_json(&steps.collect::<Vec<_>>());
    }
    let now = Timestamp(now_ms());
    let mut head = match timeline.is_empty() {
        true => format!("VM {name} has not been started yet.\n"),
        false => format!("The last change of VM {name} began {} ago.\n", text::age(now.since_ms(start))),
    };
    let status = &vm.placement.status;
    head.extend(status.halt.map(|halt| format!("Now {halt}: {}.\n", halt.next_step(name))));
    head.extend(status.network.iter().map(|fault| format!("Its network: {fault}.\n")));
    if matches!(vm.placement.why, Reason::Failed(_) | Reason::NotMoved(_)) && vm.placement.cause().is_none() {
        head += &format!("Reason: {}.\n", vm.describe());
    }
    if vm.placement.phase != Phase::Started {
        let unusable = block_on(async {
            Ok(cairn_vm::unusable_images(&client(context).await?, &hardware, IMAGE_TIMEOUT).await)
        })?;
        head.extend(unusable.into_iter().map(|error| format!("Checked now: {}.\n", sentence(&error.into()))));
    }
    let rows = timeline
        .iter()
        .map(|(at, what)| [format!("{:.3} s", at.since_ms(start) as f64 / 1_000.0), what.clone()]);
    print(&format!(
        "{head}{}",
        if timeline.is_empty() { String::new() } else { columns([">AFTER", "WHAT"], rows) }
    ))
}
