//! `cairn node disks`.

use crate::cmd::output::columns;
use crate::cmd::session::{Session, block_on};
use crate::cmd::{Context, Format, print, print_json, text};
use anyhow::bail;
use cairn_api::document::disks as document;
use cairn_mon_api::{Content, Disk};
use cairn_types::HostName;

/// List the disks of the cluster, and what is on them
///
/// An OSD can have those that are empty: `cairn osd create --node NAME --device PATH`.
#[derive(clap::Args)]
pub struct Args {
    /// Only those of this machine
    #[arg(value_name = "NAME")]
    node: Option<HostName>,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let disks = block_on(async { list(&context.session().await?, args.node.as_ref()).await })?;
    let disks = disks.iter().map(|(node, disk)| (node.as_str(), disk));
    match context.format {
        Format::Json => {
            print_json(&disks.map(|(node, disk)| document::Disk::new(node, disk)).collect::<Vec<_>>())
        }
        Format::Text => print(&rows(disks)),
    }
}

/// The disks of one machine, or of all, as last reported.
pub async fn list(session: &Session, only: Option<&HostName>) -> anyhow::Result<Vec<(HostName, Disk)>> {
    let mut found = Vec::new();
    let mut is_known = only.is_none();
    for node in session
        .mon
        .node_reports()
        .await?
        .into_iter()
        .filter(|node| only.is_none_or(|only| *only == node.name))
    {
        is_known |= node.report.is_some();
        let disks = node.report.into_iter().flat_map(|report| report.disks);
        found.extend(disks.map(|disk| (node.name.clone(), disk)));
    }
    match only {
        Some(name) if !is_known => {
            bail!("{name} has not reported its disks: `cairn node ls` shows whether it is up")
        }
        _ => Ok(found),
    }
}

/// A table of disks, each with the name of its machine.
pub fn rows<'a>(disks: impl Iterator<Item = (&'a str, &'a Disk)>) -> String {
    let or_none = |text: &Option<String>| text.clone().unwrap_or("-".to_owned());
    let row = |(node, disk): (&str, &Disk)| {
        [
            node.to_owned(),
            disk.path.clone(),
            text::size(disk.size_bytes),
            if disk.is_rotational { "hdd" } else { "ssd" }.to_owned(),
            or_none(&disk.model),
            or_none(&disk.serial),
            match &disk.content {
                Content::Empty => "empty".to_owned(),
                Content::Data(what) => format!("has data: {what}"),
                Content::InUse(why) => format!("in use: {why}"),
            },
        ]
    };
    columns(["NODE", "DISK", ">SIZE", "KIND", "MODEL", "SERIAL", "CONTENT"], disks.map(row))
}
