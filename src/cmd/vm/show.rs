//! `cairn vm ls`, `show` and `why`.

use crate::cmd::answer_to;
use crate::cmd::output::columns;
use crate::cmd::pool_client::client;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::{Context, Format, print, print_json, table, text};
use cairn_admin::queries::vms::{ListVms, ShowVm};
use cairn_admin::query::Query;
use cairn_admin::sentence;
use cairn_admin::vm::actions::lifecycle::IMAGE_TIMEOUT;
use cairn_api::document::vm_detail::{ListedVm, VmDisk};
use cairn_ha::{Phase, Reason, VmName};
use cairn_mon_api::WholeVm;
use cairn_mon_api::hardware::Link;
use cairn_types::Timestamp;
use serde_json::{Value, json};

/// Selects a VM.
#[derive(clap::Args)]
pub struct One {
    /// Name of the VM
    name: VmName,
}

/// Selects VMs.
#[derive(clap::Args)]
pub struct Filter {
    /// Only VMs with this tag; may be repeated
    #[arg(long, value_parser = cairn_mon_api::hardware::parse_tag)]
    tag: Vec<String>,
    /// Only VMs on this machine
    #[arg(long)]
    node: Option<cairn_types::HostName>,
}

pub fn ls(context: &Context, Filter { tag, node }: &Filter) -> anyhow::Result<()> {
    let mut all = answer_to(context, &ListVms {})?;
    all.retain(|it| tag.iter().all(|tag| it.tags.contains(tag)) && (node.is_none() || *node == it.vm.node));
    if context.format == Format::Json {
        return print_json(&all);
    }
    let now = Timestamp(now_ms());
    print(&columns(
        ["NAME", "STATE", "NODE", ">SINCE", "CONDITION", "ADDRESS", "REASON"],
        all.into_iter().map(|ListedVm { vm, hold, addresses, tags, .. }| {
            [
                vm.name.to_string(),
                vm.state.to_string(),
                vm.node.map_or("-".to_owned(), |node| node.to_string()),
                text::age(now.since_ms(vm.since_ms)),
                hold.map_or(vm.condition, str::to_owned),
                addresses.into_iter().next().unwrap_or("-".to_owned()),
                if tags.is_empty() { vm.reason } else { format!("{} [{}]", vm.reason, tags.join(", ")) },
            ]
        }),
    ))
}

fn switch(is_on: bool) -> String {
    if is_on { "on" } else { "off" }.to_owned()
}

pub fn show(context: &Context, One { name }: &One) -> anyhow::Result<()> {
    let (whole, detail) = block_on(async {
        let reader = context.reader().await?;
        Ok((reader.mon.vm(name).await?, ShowVm { name: name.clone() }.read(&reader).await?))
    })?;
    let (hardware, now, listed) = (whole.current(), &detail.current, &detail.listed);
    if context.format == Format::Json {
        let mut shown = serde_json::to_value(&detail)?;
        let disks = now.disks.iter().map(|disk| json!({"image": disk.image, "kind": disk.kind}));
        let nets =
            hardware.nets.iter().map(|net| json!({"mac": net.mac.to_string(), "link": link(&net.link)}));
        let more = json!({
            "cpu": now.cpu,
            "panic_device": switch(now.panic_device),
            "disk_transport": now.disk_transport,
            "physical_block_bytes": hardware.physical_block_bytes(),
            "vhost_net": switch(hardware.has_vhost_net),
            "memory_bytes": now.memory,
            "machine": now.machine_type,
            "disks": disks.collect::<Value>(),
            "nets": nets.collect::<Value>(),
        });
        if let (Some(shown), Value::Object(more)) = (shown.as_object_mut(), more) {
            shown.extend(more);
        }
        return print_json(&shown);
    }
    let ListedVm { vm, max_restart, max_relocate, .. } = listed;
    let mut rows = vec![
        ("name", name.to_string()),
        ("state", format!("{}: {}", vm.state, vm.reason)),
        ("condition", listed.hold.unwrap_or(&vm.condition).to_owned()),
        ("machine", vm.node.as_ref().map_or("-".to_owned(), ToString::to_string)),
        ("system", if now.container { "container" } else { now.os }.to_owned()),
        ("processors", now.cpus.to_string()),
        ("processor model", now.cpu.to_owned()),
        ("memory", text::size(now.memory)),
        ("machine type", now.machine_type.clone()),
        ("firmware", now.firmware.to_uppercase() + if now.secure_boot { " with Secure Boot" } else { "" }),
        ("TPM", now.tpm.clone().unwrap_or(switch(false))),
    ];
    rows.extend(now.disks.iter().map(|it| (it.id.as_str(), disk(it))));
    rows.extend((0..now.empty_drives).map(|_| ("CD drive", "empty".to_owned())));
    rows.extend(now.nets.iter().map(|card| (card.id.as_str(), card.spec.clone())));
    rows.push(("source filter", switch(detail.firewall.source_filter)));
    let rules = whole.hardware.firewall.ordered(&whole.tag_rules);
    rows.extend(rules.iter().map(|listed| {
        let origin = listed.tag.map(|tag| format!(" (tag {tag})")).unwrap_or_default();
        ("firewall", format!("{}{origin}", listed.rule))
    }));
    let setup = &now.guest;
    let lists = [
        ("addresses", &listed.addresses),
        ("static addresses", &setup.ip),
        ("allowed sources", &detail.firewall.allowed_sources),
        ("gateway", &setup.gateway),
        ("DNS", &setup.dns),
        ("CPU flags", &now.cpu_flags),
        ("removed flags", &now.cpu_flags_off),
        ("tags", &listed.tags),
    ];
    rows.extend(
        lists.into_iter().filter(|(_, list)| !list.is_empty()).map(|(name, list)| (name, list.join(", "))),
    );
    rows.extend((!setup.ssh_keys.is_empty()).then(|| ("SSH keys", setup.ssh_keys.len().to_string())));
    rows.extend(setup.user.clone().map(|user| ("user", user)));
    rows.extend(setup.has_password.then(|| ("password", "set".to_owned())));
    rows.extend(setup.has_user_data.then(|| ("user data", format!("see `cairn vm user-data {name}`"))));
    rows.extend(
        listed.start_order.map(|order| ("start order", format!("{order}, then {} s", listed.start_delay_s))),
    );
    let outcome =
        detail.listed.vm.service_fault.as_ref().map(|fault| format!("; {fault}")).unwrap_or_default();
    rows.extend(detail.probe.as_ref().map(|probe| ("probe", format!("{probe}{outcome}"))));
    rows.extend(detail.notes.lines().map(|line| ("notes", line.to_owned())));
    rows.extend(now.kernel.clone().map(|kernel| ("kernel", kernel)));
    rows.extend([
        ("disk transport", now.disk_transport.to_owned()),
        ("physical block", text::size(hardware.physical_block_bytes().into())),
        ("vhost-net", switch(hardware.has_vhost_net)),
        ("hotplug", switch(now.hotplug)),
        ("guest agent", switch(now.guest_agent)),
        ("watchdog", switch(now.watchdog)),
        ("panic device", switch(now.panic_device)),
        ("on panic", setup.on_panic.clone()),
        (
            "restart",
            format!("{}, {max_restart} in place, then on {max_relocate} others", vm.restart.as_str()),
        ),
        ("priority", listed.priority.to_string()),
        ("maintenance", vm.maintenance.as_str().to_owned()),
    ]);
    rows.extend(detail.pending.iter().map(|change| ("pending", change.clone())));
    rows.extend(detail.moved_percent.map(|percent| ("moved", format!("{percent} %"))));
    rows.extend(detail.pending_reason.clone().map(|why| ("cause", why)));
    print(&table(&rows))
}

fn disk(disk: &VmDisk) -> String {
    let mut parts = vec![format!("{} ({})", disk.image, disk.kind), disk.bus.to_owned()];
    parts.extend(disk.size.map(text::bytes));
    parts.extend(disk.iops.map(|iops| format!("at most {iops} IOPS")));
    parts.extend(disk.bandwidth.map(|bytes| format!("at most {}/s", text::bytes(bytes))));
    parts.join(", ")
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
    let mut head = if timeline.is_empty() {
        format!("VM {name} has not been started yet.\n")
    } else {
        format!("The last change of VM {name} began {} ago.\n", text::age(now.since_ms(start)))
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
