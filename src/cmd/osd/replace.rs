//! `cairn osd replace`.

use super::parse_osd;
use crate::cmd::job::carry_out;
use crate::cmd::session::block_on;
use crate::cmd::{Context, print_line, text};
use cairn_mon_api::NewDisk;
use cairn_node::plan::ReplaceOsd;
use cairn_types::OsdId;
use serde_json::json;

/// Replace the disk of an OSD, from any machine
///
/// Moves its data away where there is room for it, waits until the cluster can do without the OSD, and gives up the old
/// store. With --device or --size it then creates the OSD anew and waits until it is filled. Without them it ends when the
/// disk may be taken out; run it again with the new one. After Ctrl-C the same command goes on, or says why not.
#[derive(clap::Args)]
pub struct Args {
    /// Its number, as 3 or osd.3
    #[arg(value_name = "OSD", value_parser = parse_osd)]
    osd: OsdId,
    /// Path of the new disk on the OSD's machine, such as /dev/sdb
    #[arg(long, value_name = "PATH")]
    device: Option<String>,
    /// Lose whatever is on the new disk; its serial number has to be given as well
    #[arg(long, requires = "device")]
    wipe: bool,
    /// Serial number that the new disk must have, as `cairn node disks` shows it
    #[arg(long, requires = "device")]
    serial: Option<String>,
    /// Use a new file of this size instead of a disk
    #[arg(long, value_parser = text::parse_size, conflicts_with = "device")]
    size: Option<u64>,
}

pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    let Args { osd, device, wipe, serial, size } = args;
    let disk = match (device, size) {
        (Some(path), _) => Some(NewDisk::Device { path: path.clone(), serial: serial.clone(), wipe: *wipe }),
        (None, size) => size.map(|size_bytes| NewDisk::File { size_bytes }),
    };
    let options = disk.as_ref().map(NewDisk::options).unwrap_or_default();
    let command = format!("cairn osd replace {}{options}", osd.0);
    let is_filled = disk.is_some();
    block_on(async {
        let session = context.session().await?;
        carry_out(&session, &mut ReplaceOsd::new(*osd, disk), &command).await
    })?;
    let line = match is_filled {
        true => format!("{osd} has a new disk, and all its data."),
        false => format!(
            "The disk of {osd} may be taken out. When the new one is in: `cairn osd replace {} --device /dev/sdb`, with its path.",
            osd.0
        ),
    };
    print_line(context.format, &line, &json!({"osd": osd, "filled": is_filled}))
}
