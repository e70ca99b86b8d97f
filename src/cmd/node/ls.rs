//! `cairn node ls` and `cairn node show`.

use super::disks::rows;
use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::session::block_on;
use crate::cmd::{Context, Format, print, print_json, table, text};
use anyhow::Context as _;
use cairn_admin::queries::nodes::ListNodes;
use cairn_api::document::disks::Disk;
use cairn_api::document::machines::{Machine, Report, machines};
use cairn_types::HostName;
use std::collections::BTreeSet;

pub fn ls(context: &Context) -> anyhow::Result<()> {
    ask(context, &ListNodes {}, |machines| {
        let table = columns(
            [
                "NAME", "STATE", "ADDRESS", "MONITOR", "MGR", ">OSDS UP", "VERSION", ">LOAD", ">DISKS",
                ">EMPTY", ">CLOCK",
            ],
            machines.iter().map(|machine| {
                let report = machine.report.as_ref();
                let of_report = |show: fn(&Report) -> String| report.map_or("-".to_owned(), show);
                [
                    machine.name.clone(),
                    machine.state.unwrap_or("-").to_owned(),
                    machine.address.map_or("-".to_owned(), |address| address.to_string()),
                    machine.mon.unwrap_or("-").to_owned(),
                    machine.mgr.unwrap_or("-").to_owned(),
                    osds_up(machine),
                    machine.version.clone().unwrap_or("-".to_owned()),
                    of_report(|report| format!("{:.2}", report.load)),
                    of_report(|report| report.disk_count.to_string()),
                    of_report(|report| report.disks_empty.to_string()),
                    of_report(|report| clock(report.clock_ahead_ms)),
                ]
            }),
        );
        table + &rooms(&machines)
    })
}

/// The machines of each room, if there are rooms.
fn rooms(machines: &[Machine]) -> String {
    let names = |test: &dyn Fn(&Machine) -> bool| {
        Vec::from_iter(machines.iter().filter(|it| test(it)).map(|it| it.name.as_str())).join(", ")
    };
    let rooms: BTreeSet<&String> = machines.iter().filter_map(|machine| machine.room.as_ref()).collect();
    if rooms.is_empty() {
        return String::new();
    }
    let lines =
        rooms.iter().map(|room| format!("Room {room}: {}\n", names(&|it| it.room.as_ref() == Some(room))));
    format!("\n{}Witness: {}\n", lines.collect::<String>(), names(&|it| it.witness))
}

pub fn show(context: &Context, name: &HostName) -> anyhow::Result<()> {
    let machines = block_on(async { Ok(machines(&context.session().await?.mon).await?) })?;
    let found = machines.into_iter().find(|(machine, _)| machine.name == name.as_str());
    let (machine, disks) =
        found.with_context(|| format!("there is no machine {name}; `cairn node ls` lists them"))?;
    let disks: Vec<Disk> = disks.iter().map(|disk| Disk::new(&machine.name, disk)).collect();
    if context.format == Format::Json {
        let mut shown = serde_json::to_value(&machine)?;
        shown["disks"] = serde_json::to_value(disks)?;
        return print_json(&shown);
    }
    let or_none = |text: Option<String>| text.unwrap_or("-".to_owned());
    let osds: Vec<String> = machine.osds.iter().map(ToString::to_string).collect();
    let mut lines = vec![
        ("name", machine.name.clone()),
        ("state", or_none(machine.state.map(str::to_owned))),
        ("address", or_none(machine.address.map(|address| address.to_string()))),
        (
            "between OSDs",
            or_none(machine.cluster_address.or(machine.address).map(|address| address.to_string())),
        ),
        ("monitor", or_none(machine.mon.map(str::to_owned))),
        ("mgr", or_none(machine.mgr.map(str::to_owned))),
        ("OSDs", if osds.is_empty() { "-".to_owned() } else { osds.join(", ") }),
        ("OSDs up", osds_up(&machine)),
        ("version", or_none(machine.version.clone())),
    ];
    lines.extend(machine.room.clone().map(|room| ("room", room)));
    if let Some(report) = &machine.report {
        let memory = [report.memory_available_bytes, report.memory_bytes].map(text::size);
        lines.extend([
            ("kernel", report.kernel.clone()),
            ("load", format!("{:.2} on {} processors", report.load, report.processors)),
            ("memory", format!("{} of {} available", memory[0], memory[1])),
            ("clock", format!("{} ahead of the monitors", clock(report.clock_ahead_ms))),
            ("last heard", format!("{} ago", text::age(report.silent_ms))),
        ]);
    }
    print(&format!("{}\n{}", table(&lines), rows(&disks)))
}

fn osds_up(machine: &Machine) -> String {
    format!("{} of {}", machine.osds_up, machine.osds.len())
}

/// A difference of clocks, such as `-0.2 s`.
fn clock(ahead_ms: i64) -> String {
    // A report is some milliseconds old when it comes.
    format!("{:.1} s", (ahead_ms / 100) as f64 / 10.0)
}
