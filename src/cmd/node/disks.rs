//! `cairn node disks`.

use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::{Context, text};
use cairn_admin::document::disks::Disk;
use cairn_admin::queries::nodes::ListDisks;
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
    ask(context, &ListDisks { node: args.node.clone() }, |disks| rows(&disks))
}

/// A table of disks, each with the name of its machine.
pub fn rows(disks: &[Disk]) -> String {
    let or_none = |text: &Option<String>| text.clone().unwrap_or("-".to_owned());
    let row = |disk: &Disk| {
        let state = if disk.state == "data" { "has data" } else { disk.state };
        [
            disk.node.clone(),
            disk.path.clone(),
            text::size(disk.size_bytes),
            if disk.rotational { "hdd" } else { "ssd" }.to_owned(),
            or_none(&disk.model),
            or_none(&disk.serial),
            disk.content.as_ref().map_or(state.to_owned(), |content| format!("{state}: {content}")),
        ]
    };
    columns(["NODE", "DISK", ">SIZE", "KIND", "MODEL", "SERIAL", "CONTENT"], disks.iter().map(row))
}
