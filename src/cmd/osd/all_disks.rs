//! `cairn osd create --all-empty-disks`.

use crate::cmd::node::disks::{list, rows};
use crate::cmd::{Context, Format, print, print_json, sentence, task};
use anyhow::{Context as _, bail};
use cairn_mon_api::{Content, Disk, NewDisk, Output, Work};
use cairn_types::HostName;
use serde_json::json;
use std::io::{IsTerminal, Write, stdin};

/// Creates an OSD on each empty disk of one machine, or of all.
pub async fn create(context: &Context, node: Option<&HostName>, yes: bool) -> anyhow::Result<()> {
    let session = context.session().await?;
    let mut disks = list(&session, node).await?;
    disks.retain(|(_, disk)| disk.content == Content::Empty);
    if disks.is_empty() {
        bail!("there is no empty disk: `cairn node disks` shows what is on each");
    }
    if !yes {
        confirm(&disks)?;
    }
    // All machines work at the same time.
    let mut tasks = Vec::new();
    for (node, disk) in &disks {
        let Disk { path, serial, .. } = disk.clone();
        let new = NewDisk::Device { path, serial, wipe: false };
        let command = super::create::command(node, None, &new);
        let task = task::create(&session, node, Work::CreateOsd { id: None, disk: new }, command).await?;
        tasks.push((node, disk, task));
    }
    let (mut made, mut failed) = (Vec::new(), 0);
    for (node, disk, task) in tasks {
        match task::wait(&session, task).await {
            Ok(Output::Osd(osd)) => {
                if context.format == Format::Text {
                    print(&format!("{osd} is made on {}, {node}.\n", disk.path))?;
                }
                made.push(json!({"osd": osd, "node": node, "device": disk.path}));
            }
            Ok(Output::Nothing | Output::Note(_)) => bail!("task {task} made no OSD: update cairn on {node}"),
            Err(error) => {
                eprintln!("{}, {node}: {}", disk.path, sentence(&error));
                failed += 1;
            }
        }
    }
    if context.format == Format::Json {
        print_json(&made)?;
    }
    if failed > 0 {
        bail!("{failed} of {} disks have no OSD: `cairn task ls` has the reasons", disks.len());
    }
    Ok(())
}

/// Shows the disks, and asks whether to go on.
fn confirm(disks: &[(HostName, Disk)]) -> anyhow::Result<()> {
    if !stdin().is_terminal() {
        bail!(
            "add --yes to create an OSD on each empty disk: `cairn node disks` lists them, {} now",
            disks.len()
        );
    }
    let mut out = std::io::stderr().lock();
    write!(out, "{}", rows(disks.iter().map(|(node, disk)| (node.as_str(), disk))))?;
    write!(out, "Create an OSD on each of these disks? [y/N] ")?;
    out.flush()?;
    let mut answer = String::new();
    stdin().read_line(&mut answer).context("cannot read the answer")?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => bail!("nothing was changed"),
    }
}
