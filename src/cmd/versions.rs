//! `cairn versions`.

use super::output::columns;
use super::session::{Session, block_on};
use super::{Context, Format, print, print_json};
use crate::version;
use cairn_mon_api::{Process, Versions};
use cairn_types::{Build, EntityKind, Level};
use serde_json::json;
use std::fmt::Write;

/// Reads the builds of all processes, without this one, and without the second session that each mgr has as a client.
pub async fn read(session: &Session) -> anyhow::Result<Versions> {
    let mut versions = session.mon.builds(&[EntityKind::Mon, EntityKind::Mgr, EntityKind::Osd]).await?;
    let own =
        Process { name: session.name.clone(), host: cairn_net::host_name(), build: cairn_net::own_build() };
    let is_mgr = |process: &Process| !process.is_member() && process.build.role == EntityKind::Mgr.as_str();
    versions.processes.retain(|process| *process != own && !is_mgr(process));
    Ok(versions)
}

pub fn run(context: &Context) -> anyhow::Result<()> {
    let versions = block_on(async { read(&Session::open(context).await?).await })?;
    match context.format {
        Format::Text => print(&text(&versions)),
        Format::Json => print_json(&document(&versions)),
    }
}

fn role(process: &Process) -> &str {
    match process.name.kind() {
        EntityKind::Client => &process.build.role,
        kind => kind.as_str(),
    }
}

pub fn document(versions: &Versions) -> serde_json::Value {
    let process = |process: &Process| {
        let Process { name, host, build: Build { version, level, .. } } = process;
        json!({"name": name, "role": role(process), "host": host, "version": version, "level": level})
    };
    json!({
        "level": versions.levels.cluster,
        "client_level": versions.levels.clients,
        "program": {"version": version::build(), "level": Level::NEWEST},
        "processes": versions.processes.iter().map(process).collect::<Vec<_>>(),
        "unknown": versions.silent,
        "replaced": versions.replaced,
        "lists_all_clients": !versions.hides_clients(),
    })
}

fn text(versions: &Versions) -> String {
    let known = versions.processes.iter().map(|process| {
        let Process { name, host, build } = process;
        let host = host.as_ref().map_or("-".to_owned(), ToString::to_string);
        [name.to_string(), role(process).to_owned(), host, build.version.clone(), build.level.to_string()]
    });
    let silent = versions.silent.iter().map(|name| {
        let role = if name.kind() == EntityKind::Client { Build::AGENT } else { name.kind().as_str() };
        [&name.to_string(), role, "-", "no answer", "-"].map(str::to_owned)
    });
    let mut text = columns(["NAME", "ROLE", "HOST", "VERSION", ">LEVEL"], known.chain(silent));
    let (levels, own) = (versions.levels, version::build());
    let _ =
        writeln!(text, "\nThe cluster has level {}. Clients need level {}.", levels.cluster, levels.clients);
    let _ = writeln!(text, "This program is {own}, with level {}.", Level::NEWEST);
    if versions.hides_clients() {
        text += "VMs and other clients of old monitors are not listed.\n";
    }
    for node in &versions.replaced {
        let _ = writeln!(text, "The program on {node} was replaced: run `systemctl reload cairn` there.");
    }
    if versions.processes.iter().any(|process| process.is_member() && process.build.version != own) {
        text += "Install it on all machines and run `cairn upgrade`, or restart a cluster of `cairn up`.\n";
    } else if levels.cluster < Level::NEWEST {
        text += "`cairn upgrade finish` raises the level. After that there is no way back.\n";
    }
    text
}
